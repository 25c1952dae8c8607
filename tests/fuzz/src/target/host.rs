//! Fuzz targets for the agent's inputs: property files, shell replies, database samples and action
//! parameters.

use std::sync::Arc;

use baton_agent::{
    action::powershell::reply::PowershellReply,
    secrets::{
        Secret,
        redaction::{RedactingStream, SecretRedactor},
    },
};
use baton_agent_files::{escapes, properties::PropertiesDocument, structured::StructuredFileEdit};
use baton_agent_sqlserver::chain::SqlServerLsn;
use baton_model::{
    action::Action,
    data_loss::{DataLossEstimate, FailoverHosts, GroupSamples, HostSamples, TimestampedHostSample},
    database::{AvailabilityGroup, Database, PostgreSql},
    parse::parse_runbook,
    time::Moment,
};
use serde_json::{Value, json};

use super::{FuzzTarget, combine_shapes, shape, shape_of, text};
use crate::corpus::shipped_files;

pub(super) const ALL: &[FuzzTarget] = &[
    FuzzTarget {
        name: "properties",
        description: "parsing and editing of property files",
        corpus: property_files,
        feed: properties,
    },
    FuzzTarget {
        name: "file-edit",
        description: "parsing and editing of JSON, YAML, XML and INI files",
        corpus: structured_files,
        feed: structured_file,
    },
    FuzzTarget { name: "reply", description: "shell replies and LSNs", corpus: replies, feed: reply },
    FuzzTarget { name: "action", description: "actions and their parameters", corpus: actions, feed: action },
    FuzzTarget {
        name: "sample",
        description: "database samples and the data-loss estimate",
        corpus: samples,
        feed: sample,
    },
    FuzzTarget { name: "redaction", description: "redaction of secrets in output", corpus: outputs, feed: redacted },
];

fn structured_files() -> Vec<Vec<u8>> {
    [
        "{\"a\": {\"b\": \"x\", // c\n \"c\": [1, null], /* é */ \"e\": {},}}",
        "# é\na:\n  b: 'x' # c\n  c: |\n    text\n  e: &e [1, {f: }]\ng:\n- *e\n- ? h\n  : !t i\n",
        "<?xml version='1.0' encoding='latin1'?>\n<a k='>'>\n <b><![CDATA[x]]></b> <!-- c -->\n <c/>\n</a>",
        "\u{feff}top=1\r\n[a] ; c\r\nb = \"x\" ; c\r\nc: 1\r\ne = 1 \\\r\n  2\r\nflag",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn structured_file(case: &[u8]) -> u64 {
    let values = [Secret::new("new <&> value".to_owned()), Secret::new("1".to_owned())];
    combine_shapes(["json", "yaml", "xml", "ini"].map(|format| {
        let set = json!({ "/a/b": values[0].expose(), "/a/d": 1 });
        let params = json!({ "path": "/f", "format": format, "set": set, "unset": ["/a/c"], "create": true });
        let edit = StructuredFileEdit::new(&serde_json::from_value(params).expect("parameters")).expect("key paths");
        match edit.apply(case, &values) {
            Ok(edited) => {
                let again = edit.apply(&edited.bytes, &values).expect("an edited file can be edited again");
                assert_eq!(again.bytes, edited.bytes, "a repeated edit changes nothing");
                shape(&edited.summary)
            }
            Err(fault) => shape(&fault.message),
        }
    }))
}

fn property_files() -> Vec<Vec<u8>> {
    [
        "# comment\ndb.host=10.0.0.1\ndb.port : 5432\n  list = a, b,c\n! other\nlong = one \\\n    two\nkey\\ with\\=signs value\nunicode=\\u00e9\\ud83d\\ude00\n\nlast=no end",
        "a=1\r\na=2\r\n",
        "\\\n",
        "k\\\\=v\\\\\r",
        "=\n:\n \n#\\\nx",
        "\u{feff}größe=groß\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn properties(case: &[u8]) -> u64 {
    let document = PropertiesDocument::parse(case);
    assert_eq!(document.to_bytes(), case, "an unedited document is preserved byte for byte");
    // Edit the document with an arbitrary key and value taken from the fuzz input, and then with two ordinary keys.
    let third = text(&case[..case.len() / 3]);
    let (key, value) = third.split_at(third.char_indices().nth(third.chars().count() / 2).map_or(0, |(at, _)| at));
    for (key, value) in [(key, value), ("db.host", "10.0.0.2"), ("list", third.as_str())] {
        let mut edited = document.clone();
        edited.set(key, value);
        let read = PropertiesDocument::parse(&edited.to_bytes());
        assert_eq!(read.get(key).as_deref(), Some(value), "the value set for {key:?} is read back");
        let mut gone = edited.clone();
        gone.unset(key);
        assert_eq!(PropertiesDocument::parse(&gone.to_bytes()).get(key), None, "{key:?} is gone");
        edited.add_to_list(key, "item");
        edited.remove_from_list(key, "item");
        edited.remove_from_list("*", value);
        drop(PropertiesDocument::parse(&edited.to_bytes()));
    }
    shape(&escapes::decode(case).chars().filter(|c| !c.is_alphanumeric()).take(60).collect::<String>())
}

fn replies() -> Vec<Vec<u8>> {
    [
        "WARNING: old\r\n{\"baton\":2,\"outcome\":{\"errors\":[]}}\r\n{\"baton\":2,\"result\":{\"depth\":5,\"value\":{\"A\":1}}}",
        "{\"baton\":2,\"outcome\":{\"errors\":[{\"message\":\"no\\r\\n such pool\",\"id\":\"E,X\"}]}}",
        "\x05\x18\0InstanceName;RTC;tcp;7;;",
        "34000000025600001",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn reply(case: &[u8]) -> u64 {
    let text = text(case);
    let (output, reply) = PowershellReply::find(&text);
    let errors: Vec<String> = reply.iter().flat_map(|reply| &reply.errors).map(|error| error.to_string()).collect();
    assert!(errors.iter().all(|error| !error.contains('\n')), "each error is a single line");
    if let Some(lsn) = SqlServerLsn::parse(&text) {
        assert_eq!(SqlServerLsn::parse(&lsn.to_string()), Some(lsn));
    }
    combine_shapes([
        output.len().min(4) as u64,
        shape(&format!("{:?}", reply.map(|reply| (reply.errors.is_empty(), reply.result.is_ok())))),
        u64::from(baton_agent_sqlserver::client::browser::parse_response(case, "RTC").is_ok()),
    ])
}

/// Returns one seed input for each action in the shipped runbooks. The input has the action's name on the first line
/// and its JSON parameters on the second.
fn actions() -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for text in shipped_files() {
        let Ok(runbook) = parse_runbook("r.yaml", &String::from_utf8_lossy(&text)) else { continue };
        for (_, action) in runbook.all_actions() {
            let mut params = action.params.clone();
            // Replace the `connection` parameter with the resolved connection settings that the planner would produce.
            if let Some(connection) = params.get_mut("connection") {
                *connection = json!({ "kind": "sqlserver", "host": "10.0.0.1", "database": "master", "user": "b", "password": "${secret('s')}", "tls": "trust" });
            }
            params.as_object_mut().map(|fields| fields.remove("replicas"));
            found.push(format!("{}\n{params}", action.name).into_bytes());
        }
    }
    found
}

fn action(case: &[u8]) -> u64 {
    let text = text(case);
    let (name, params) = text.split_once('\n').unwrap_or((&text, "{}"));
    let Ok(params) = serde_json::from_str::<Value>(params) else { return 0 };
    let action = Action::parse(name, &params);
    let bound = action.as_ref().ok().map(|action| {
        // Work out what the host's policy must allow for this action before binding the action. The real agent uses the
        // same order.
        let needs = baton_agent::policy::policy_requirements(action);
        combine_shapes([shape(&format!("{needs:?}")), shape_of(baton_agent::bind(action).map(drop))])
    });
    combine_shapes([shape_of(action.map(drop)), bound.unwrap_or_default()])
}

fn samples() -> Vec<Vec<u8>> {
    let row = |name: &str, replica: &str, log: u64, second: u64| {
        json!({
            "name": name, "replica": replica, "is_local": true, "synchronization_state": "SYNCHRONIZING", "is_failover_ready": false,
            "is_suspended": false, "end_of_log_lsn": log.to_string(), "last_hardened_lsn": log.to_string(),
            "last_commit_time": format!("2026-11-21T10:00:{second:02}.500"), "recovery_lsn": null, "log_send_queue_kb": 12,
        })
    };
    let output = |replica: &str, role: &str, rows: Vec<Value>| json!({ "taken_ms": 1, "replica": replica, "role": role, "databases": rows });
    let mut real = Vec::new();
    for ours in [900_u64, 700] {
        let old = output(
            "SQL1",
            "PRIMARY",
            vec![row("a", "SQL1", 900, 7), row("b", "SQL1", 900, 7), row("a", "SQL2", 800, 5)],
        );
        let new = output("SQL2", "SECONDARY", vec![row("a", "SQL2", ours, 5), row("c", "SQL2", 100, 5)]);
        real.push(json!({ "old": old, "new": new }).to_string().into_bytes());
    }
    real
}

fn sample(case: &[u8]) -> u64 {
    let Ok(both) = serde_json::from_slice::<Value>(case) else { return 0 };
    let [old, new] = ["old", "new"].map(|side| {
        let mut data = both[side].clone();
        for database in [&PostgreSql as &dyn Database, &AvailabilityGroup] {
            database.shrink_if_too_large(&mut data);
        }
        data
    });
    let sampled = |observed_ms: u64, data: Value| TimestampedHostSample::new(Moment(observed_ms), data);
    let mut old = HostSamples::new(sampled(1_790_000_000_000, old));
    old.update(sampled(1_790_000_001_000, json!({ "role": "RESOLVING" })));
    let new = HostSamples::new(sampled(1_790_000_000_500, new));
    let hosts = [("h1", old), ("h2", new)];
    let hosts = hosts.map(|(host, stored)| (host.parse().expect("a host"), stored)).into();
    let samples: GroupSamples = [("ag".parse().expect("a name"), hosts)].into();
    let parties = FailoverHosts {
        databases: Default::default(),
        sampled_hosts: [(
            "ag".parse().expect("a name"),
            ["h1", "h2"].map(|host| host.parse().expect("a host")).to_vec(),
        )]
        .into(),
        old: ["h1".parse().expect("a host")].into(),
        target: ["h2".parse().expect("a host")].into(),
    };
    let estimate = DataLossEstimate::from_samples(&samples, &parties, Moment(1_790_000_060_000));
    assert!(
        estimate.worse_than(&estimate).is_empty(),
        "an estimate must not be worse than itself: {:?}",
        estimate.worse_than(&estimate)
    );
    let written = serde_json::to_vec(&estimate).expect("the estimate serializes");
    assert_eq!(serde_json::from_slice::<DataLossEstimate>(&written).expect("the estimate deserializes"), estimate);
    combine_shapes([
        shape(&estimate.verdict()),
        shape(&baton_cli::output::data_loss::render(&estimate, &super::rendering::terminal_style(80))),
    ])
}

const SECRET: &str = "hunter2-hunter2";

fn outputs() -> Vec<Vec<u8>> {
    vec![
        format!("connecting with {SECRET}\nhunter2-hunter\n{SECRET}{SECRET}\n").into_bytes(),
        b"aHVudGVyMi1odW50ZXIy".to_vec(),
    ]
}

fn redacted(case: &[u8]) -> u64 {
    let redactor = Arc::new(SecretRedactor::default());
    redactor.remember("fdb", &Secret::new(SECRET.to_owned()));
    let mut stream = RedactingStream::new(redactor.clone());
    let mut written = Vec::new();
    for part in case.chunks(1 + case.len() % 13) {
        written.extend(stream.push(part));
    }
    written.extend(stream.finish());
    let leaks = |bytes: &[u8]| bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes());
    assert!(!leaks(&written), "the secret leaked into the stream");
    let text = redactor.redact(&text(case));
    assert!(!leaks(text.as_bytes()), "the secret leaked into the text");
    shape(if written.len() == case.len() { "as it was" } else { "shorter or longer" }) ^ u64::from(case.is_empty())
}
