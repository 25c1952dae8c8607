//! Tests the discovery of replication by `baton init` with scripted rows. The system test `discovery` uses servers.

use std::fs;

use baton_model::discovery::{DiscoveryResponse, HostDiscovery};
use serde_json::{Value, json};

use crate::{coordinator::CliFixture, text::assert_contains};

/// The host, a text that identifies the query, and the data of its action.
type Script = Vec<(&'static str, &'static str, Value)>;

/// Runs `baton init` for db1 and db2. Returns its messages and the group file, which is empty if there is none.
fn init(script: Script, arguments: &[&str], exit: i32) -> (String, String) {
    let found = DiscoveryResponse::Found(HostDiscovery { address: Some([192, 0, 2, 1].into()), ..Default::default() });
    let discoveries = ["db1", "db2"].map(|host| (host.to_owned(), found.clone())).into();
    let cli = CliFixture::with(|state| (state.discoveries, state.discovery_queries) = (discoveries, script));
    let output = cli.run(&[&["init", "--group", "g"], arguments].concat()).expect(exit);
    (output.stderr, fs::read_to_string(cli.path().join("g.yaml")).unwrap_or_default())
}

/// db1 is the primary of the availability group A, and db2 of B.
fn two_availability_groups() -> Script {
    let script = [("db1", ["PRIMARY", "SECONDARY"]), ("db2", ["SECONDARY", "PRIMARY"])].map(|(host, [a, b])| {
        let replicas = json!([{ "ag": "A", "instance": host, "role": a }, { "ag": "B", "instance": host, "role": b }]);
        [
            ("sql_server_instance", json!([{ "name": host.to_uppercase(), "backup_directory": "D:\\Backup" }])),
            ("availability_replicas", replicas),
            ("availability_databases", json!([{ "ag": "A", "name": "a" }, { "ag": "B", "name": "${b}" }])),
            ("availability_listeners", json!([])),
        ]
        .map(|(query, rows)| (host, query, json!({ "rows": rows })))
    });
    script.concat()
}

#[test]
fn set_option_selects_one_of_several_availability_groups() {
    let (messages, file) = init(two_availability_groups(), &["genesys-framework", "db1", "db2"], 0);
    assert!(messages.contains("A, B. Select one with --set ag=NAME") && file.contains("primary:  #"), "{messages}");

    let arguments = ["genesys-framework", "db1=db1.example.com", "db2", "--set", "ag=B", "--connection", "tls=trust"];
    let (_, file) = init(two_availability_groups(), &arguments, 0);
    let expected = [
        "primary: db2\n",
        "      database: db1\n",
        "      dns_name: db1.example.com\n      instance: DB1\n      backups: \"D:\\\\Backup\\\\\"\n",
        "  databases: [\"$${b}\"]  # discovered on db2\n",
        "connections:\n  db1: { tls: trust }\n",
    ];
    assert_contains(&file, &expected);
}

#[test]
fn primary_option_that_names_a_secondary_is_refused() {
    let arguments = ["avaya-pom", "db1", "db2", "--set", "ag=A", "--primary", "db2"];
    let (messages, file) = init(two_availability_groups(), &arguments, 5);
    assert!(messages.contains("--primary db2 is a standby") && file.is_empty(), "{messages}");
}

#[test]
fn uninspected_server_leaves_the_primary_empty() {
    let mut script = two_availability_groups();
    script.retain(|(host, ..)| *host == "db1");
    let (messages, file) = init(script, &["avaya-pom", "db1", "db2", "--set", "ag=A"], 0);
    assert!(messages.contains("secrets = [\"pom-sql\"]"), "{messages}");
    assert!(file.contains("primary:  #") && file.contains("instance: DB1") && file.contains("instance:  #"), "{file}");
}

#[test]
fn slony_sets_with_different_origins_leave_the_primary_empty() {
    let script = [("db1", 1), ("db2", 2)].map(|(host, node)| {
        let set = |id: i32| json!({ "id": id, "origin": id, "local_node": node, "is_subscribed": id != node });
        [
            ("postgres_databases", json!([{ "name": "fdb" }])),
            ("slony_clusters", json!([{ "name": "desktone" }])),
            ("slony_sets", json!([set(1), set(2)])),
        ]
        .map(|(query, rows)| (host, query, json!({ "rows": rows })))
    });
    let (messages, file) = init(script.concat(), &["horizon-daas", "db1", "db2"], 0);
    assert!(messages.contains("db1 is not the origin of all Slony sets"), "{messages}");
    assert!(file.contains("primary:  #") && file.contains("  cluster: desktone"), "{file}");
}

#[test]
fn invalid_addresses_and_connection_keys_are_explained() {
    for (arguments, text) in [
        (["mariadb", "db1=10.0.0.1:3307", "db2"], "without a port"),
        (["mariadb", "db1=", "db2"], "not a DNS name"),
        (["mariadb", "db1", "--connection=tls=trust"], "uses no connection"),
        (["avaya-pom", "db1", "--connection=password=x"], "one of the keys tls, ca_file"),
        (["avaya-pom", "db1", "--connection=tls=yes"], "`trust`"),
        (["avaya-pom", "db1", "--connection=port=70000"], "too large"),
        (["persistent-chat", "db1", "--connection=port=1533"], "--set sql_port=1533"),
    ] {
        let hosts = if arguments[2] == "db2" { &[][..] } else { &["db2"] };
        let (messages, file) = init(Vec::new(), &[&arguments[..], hosts].concat(), 2);
        assert!(messages.contains(text) && file.is_empty(), "{messages}");
    }
}
