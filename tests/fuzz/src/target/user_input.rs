//! Fuzz targets for command-line and configuration input: names, addresses, times, inputs, URLs, and configuration and
//! policy files.

use std::{fmt::Display, path::Path, str::FromStr};

use baton_agent::{action::wait::http, policy::Policy};
use baton_cli::values::{HostPortList, KeyValueArg};
use baton_model::{
    group::MaintenanceWindow,
    ids::{GroupName, HostName, RunId, RunbookName},
    runbook::{HostSelector, RunbookInput, RunbookInputType},
    time::{Moment, TimeSpan},
};
use baton_platform::{address::HostPort, config, identity};

use super::{FuzzTarget, combine_shapes, shape_of, text};
use crate::corpus::texts;

pub(super) const ALL: &[FuzzTarget] = &[
    FuzzTarget {
        name: "typed",
        description: "names, addresses, times, inputs and URLs",
        corpus: sample_values,
        feed: parse_user_input,
    },
    FuzzTarget {
        name: "window",
        description: "maintenance windows, and when they open",
        corpus: windows,
        feed: window,
    },
    FuzzTarget {
        name: "configuration",
        description: "configuration and policy files",
        corpus: files,
        feed: parse_config_files,
    },
    FuzzTarget {
        name: "certificate",
        description: "identities in certificates",
        corpus: certificates,
        feed: certificate,
    },
];

fn sample_values() -> Vec<Vec<u8>> {
    [
        "500ms",
        "1h30m",
        "0s",
        "18446744073709551615ms",
        "pom-17",
        "desktone-provider-1",
        "db1.example.org:7400",
        "[::1]:7400",
        "10.0.0.1:65535",
        "10.0.0.1:1433/master",
        "a:1,b:2",
        "name=value",
        "active_servers=a,b",
        "window=the night shift",
        "old.database",
        "new.pom-primary",
        "host:${input.x}",
        "others.chat",
        "host:h1",
        "22:00",
        "24:00",
        "Europe/Berlin",
        "true",
        "-3",
        "9223372036854775808",
        "http://[::1]:8080/a?b=c#d",
        "https://h/",
        "baton://host/pomdb1",
        "baton://operator/alice?role=admin",
        "baton://coordinator/c1",
        "viewer",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

/// Asserts that a parsed value round-trips through `Display` and `FromStr`.
fn check_round_trip<T: FromStr<Err: Display> + Display + PartialEq>(text: &str) -> u64 {
    let read = text.parse::<T>();
    if let Ok(value) = &read {
        let written = value.to_string();
        let back = written.parse::<T>();
        assert!(
            back.as_ref().is_ok_and(|back| back == value),
            "{text:?} is formatted as {written:?}, which does not parse to the same value"
        );
    }
    shape_of(read.map(|_| ()))
}

fn parse_user_input(case: &[u8]) -> u64 {
    let text = text(case);
    let kinds = [
        RunbookInputType::String,
        RunbookInputType::Integer,
        RunbookInputType::Boolean,
        RunbookInputType::List,
        RunbookInputType::Choice,
        RunbookInputType::Member,
    ];
    let inputs = kinds.map(|kind| {
        let choices =
            if kind == RunbookInputType::Choice { vec!["full".to_owned(), "data".to_owned()] } else { Vec::new() };
        let input = RunbookInput { kind, required: false, default: None, description: String::new(), choices };
        shape_of(input.parse_value(&text))
    });
    combine_shapes([
        check_round_trip::<TimeSpan>(&text),
        check_round_trip::<RunId>(&text),
        check_round_trip::<GroupName>(&text),
        check_round_trip::<HostName>(&text),
        check_round_trip::<RunbookName>(&text),
        check_round_trip::<HostSelector>(&text),
        check_round_trip::<HostPort>(&text),
        check_round_trip::<identity::Identity>(&text),
        shape_of(text.parse::<identity::OperatorRole>()),
        shape_of(text.parse::<HostPortList>()),
        shape_of(text.parse::<KeyValueArg>()),
        shape_of(http::ParsedHttpUrl::parse(&text)),
        combine_shapes(inputs),
    ])
}

fn windows() -> Vec<Vec<u8>> {
    [
        r#"{"days":["sat","sun"],"from":"22:00","to":"04:00","time_zone":"Europe/Berlin"}"#,
        r#"{"from":"02:30","to":"02:30","time_zone":"America/New_York"}"#,
        r#"{"days":["sun"],"from":"02:00","to":"03:00","time_zone":"Australia/Lord_Howe"}"#,
        r#"{"from":"00:00","to":"23:59","time_zone":"Pacific/Apia"}"#,
        r#"{"from":"23:59","to":"00:00","time_zone":"Africa/Casablanca"}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn window(case: &[u8]) -> u64 {
    let read: Result<MaintenanceWindow, _> = serde_json::from_slice(case);
    let Ok(window) = &read else { return shape_of(read.map(drop)) };
    // Test timestamps from 1970 to beyond the year 10000. Some are derived from the fuzz input.
    let seed = case.iter().fold(7_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(u64::from(*byte)));
    for at in [0, seed % 253_402_300_800_000, u64::MAX, 1_774_746_000_000 + seed % 86_400_000] {
        let at = Moment(at);
        let next = window.next_opening(at);
        drop((window.closing(at), window.format_time(at)));
        if let Some(next) = next {
            assert!(window.is_open(next), "the window is open at its next opening: {next:?}");
        }
        for (opens, closes) in window.openings(at, 4) {
            assert!(opens < closes, "the window closes after it opens: {opens:?} {closes:?}");
        }
    }
    shape_of(read)
}

fn files() -> Vec<Vec<u8>> {
    texts("deploy", ".toml")
}

fn parse_config_files(case: &[u8]) -> u64 {
    let decoded = baton_encoding::decode(case.to_vec());
    let (text, path) = (decoded.unwrap_or_else(|_| text(case)), Path::new("/case.toml"));
    let agent = config::parse::<baton_agent::config::AgentConfig>(&text, path);
    let checked = agent.as_ref().ok().map(baton_agent::config::AgentConfig::check);
    combine_shapes([
        shape_of(agent.map(drop)),
        shape_of(checked.unwrap_or(Ok(()))),
        shape_of(config::parse::<baton_coordinator::config::CoordinatorConfig>(&text, path).map(drop)),
        shape_of(Policy::parse(path, &text).map(drop)),
    ])
}

fn certificates() -> Vec<Vec<u8>> {
    let names = ["baton://host/pomdb1", "baton://operator/alice?role=admin", "baton://coordinator/c1"];
    let made = names.iter().filter_map(|name| {
        let mut params = rcgen::CertificateParams::new(vec!["pomdb1".to_owned()]).ok()?;
        params.subject_alt_names.push(rcgen::SanType::URI((*name).try_into().ok()?));
        let key = rcgen::KeyPair::generate().ok()?;
        Some(params.self_signed(&key).ok()?.der().to_vec())
    });
    made.collect()
}

fn certificate(case: &[u8]) -> u64 {
    shape_of(identity::of_certificate(case))
}
