//! Discovery of real MariaDB servers.

use std::{collections::BTreeMap, fs};

use baton_lab::{cluster::TestAgentConfig, mariadb};
use baton_planner::discovery::DiscoveryQuery;
use baton_platform::identity::OperatorRole;
use baton_proto::v1::GetRequest;
use baton_system_tests::{TestInstallation, calls, eventually};
use serde_json::{Value, json};

use crate::site::{WrittenGroup, replace_policy, run_isolated};

const PASSWORD: &str = "never-shown";
const LOGIN_POLICY: &str = r#"commands = [{ argv = ["/usr/bin/mariadb"], only_for = "mysql.*", environment = { MYSQL_PWD = "${secret('mariadb')}" } }]
secrets = ["mariadb"]
"#;

#[test]
fn mariadb_is_discovered_only_as_the_policy_allows() {
    run_isolated(async {
        let mut world = TestInstallation::start(&[]);
        let secrets = BTreeMap::from([("mariadb".to_owned(), PASSWORD.to_owned())]);
        let agent = TestAgentConfig { policy: "discovery = true\n".to_owned(), secrets, ..TestAgentConfig::default() };
        let coordinator = world.cluster.coordinator_address(0).ip().to_string();
        let (network, _) = coordinator.rsplit_once('.').expect("an IPv4 address");
        let addresses = [1, 2].map(|last| format!("{network}.{last}"));
        // The replica comes first, so that the order does not decide.
        let hosts = [("h2", addresses[1].clone()), ("h1", addresses[0].clone())];
        for (host, _) in &hosts {
            world.cluster.add_agent(&world.registry, host, &agent).expect("an agent");
        }
        world.wait_for_agents(&["h1", "h2"]);
        let servers = mariadb::build_pair(&world.registry, &world.path(""), addresses, PASSWORD).expect("two servers");
        eventually("the replica replicates", || servers[1].upstream().ok().flatten().ok_or_else(String::new));
        let dump = format!("dump={}", world.path("rejoin.sql").display());
        let init = |world: &TestInstallation| {
            let group = WrittenGroup::init(&world.cluster, "mariadb", &hosts, &["--set", &dump]);
            assert!(!group.messages.contains(PASSWORD) && !group.text.contains(PASSWORD));
            group
        };

        let denied = init(&world);
        let entry = LOGIN_POLICY.lines().next().expect("a line");
        assert!(denied.values["primary"].is_null() && denied.messages.contains(entry));

        replace_policy(&mut world.cluster, &world.registry, "h1", LOGIN_POLICY);
        assert_eq!(query_directly(&world, "h1", &hosts[1].1).await["Err"]["code"], "BTN-0413");

        for (host, _) in &hosts {
            replace_policy(&mut world.cluster, &world.registry, host, &format!("discovery = true\n{LOGIN_POLICY}"));
        }
        let healthy = init(&world);
        assert!(healthy.values["primary"] == "h1" && !healthy.messages.contains("warning"));

        let faults = "SET sql_log_bin = 0; SET GLOBAL gtid_strict_mode = 0, read_only = 0;
                      GRANT READ_ONLY ADMIN ON *.* TO app@'127.%'";
        servers[1].sql(faults).expect("the settings change");
        let unfit = init(&world);
        assert!(unfit.values["primary"].is_null());
        for warning in ["several servers are primary", "h2: add gtid-strict-mode to", "h2: 'app'@'127.%' can write"] {
            assert!(unfit.messages.contains(warning), "{warning}");
        }
        servers[1].sql("SET GLOBAL gtid_strict_mode = 1, read_only = 1").expect("the settings change");

        for (host, _) in &hosts {
            let policy = fs::read_to_string(healthy.directory.path().join(format!("policy/{host}.toml")));
            replace_policy(&mut world.cluster, &world.registry, host, &policy.expect("init wrote the policy"));
        }
        healthy.complete_and_apply(&world.cluster, "{}", "h2");
        assert!(servers[0].order_client().insert("after init").expect("the client runs"));
    });
}

/// Sends a query without first asking whether the host allows discovery, as `baton init` does.
async fn query_directly(world: &TestInstallation, host: &str, address: &str) -> Value {
    let (user, secret) = ("baton".to_owned(), "mariadb".to_owned());
    let query = DiscoveryQuery::MySqlState {
        flavor: baton_model::database::mysql::MySqlFlavor::MariaDb,
        bin_dir: None,
        host: address.to_owned(),
        port: None,
        user,
        secret,
    };
    let request =
        GetRequest { kind: "discovery".to_owned(), name: format!("{host} {}", json!(query)), allow_stale: false };
    let mut client =
        calls::operator(&world.cluster, &world.cluster.operator("operator", OperatorRole::Admin).expect("an identity"));
    let reply = client.get(request).await.expect("a response");
    serde_json::from_slice(&reply.into_inner().json).expect("JSON")
}
