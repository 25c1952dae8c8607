//! Checks that the bundled sample configuration is usable, and that it shows the real defaults.

#[path = "samples/process.rs"]
mod process;

use std::path::Path;

use baton_coordinator::config::{AgentTimingConfig, CoordinatorConfig, RaftConfig};

const SAMPLE: &str = include_str!("../../deploy/samples/coordinator.toml");

fn read(text: &str) -> CoordinatorConfig {
    baton_platform::config::parse(text, Path::new("coordinator.toml")).expect("the sample is read")
}

#[test]
fn sample_config_lists_three_members_including_local_node() {
    let config = read(SAMPLE);
    assert_eq!(config.members.len(), 3);
    assert!(config.members.contains_key(&config.id.to_string()));
    for member in config.members.values() {
        member.address.parse::<baton_platform::address::HostPort>().expect("an address that can be dialled");
    }
}

#[test]
fn sample_config_defaults_match_real_defaults() {
    let config = read(SAMPLE);
    assert_eq!(format!("{:?}", config.raft), format!("{:?}", RaftConfig::default()));
    assert_eq!(format!("{:?}", config.delivery), format!("{:?}", AgentTimingConfig::default()));
}

#[test]
fn sample_config_disables_http_listener() {
    assert!(read(SAMPLE).http.is_none());
}

#[test]
fn sample_config_documents_all_keys() {
    let offered = ["site =", "[http]", "listen =", "metrics =", "[notices]", "programs =", "ca_file =", "proxy ="];
    let offered = offered.into_iter().chain(["proxy_login =", "no_proxy =", "ehlo_name =", "heartbeat_ms ="]);
    let offered = offered.chain(["[secrets]", "directory =", "command ="]);
    let all = offered.fold(SAMPLE.to_owned(), |text, line| text.replace(&format!("# {line}"), line));
    assert!(read(&all).http.is_some_and(|http| http.metrics));
    let open = baton_test_kit::config::tables_accepting_unknown_keys::<CoordinatorConfig>(&all);
    assert!(open.is_empty(), "{open:?}");
    // The sample must list every key, because it also serves as the reference documentation for `coordinator.toml`.
    assert_eq!(baton_test_kit::config::keys_missing_from_sample::<CoordinatorConfig>(&all), [""; 0]);
}
