//! Tests `baton init` with the real binary and scripted findings. The PostgreSQL tutorial's test uses real servers.

use std::{fs, net::IpAddr};

use baton_model::{
    discovery::{DiscoveredPgServer, DiscoveredPgStandby, DiscoveryResponse, HostDiscovery},
    outcome::Fault,
};

use crate::{baton::CliProcessOutput, coordinator::CliFixture, text::assert_contains};

const ORDERS: &str = "# Written by \"baton init\". \"baton product show postgresql@3\" lists all settings.
group: orders
# Synchronous standbys fence the primary, so it keeps running when Baton fails. Without them, a failover from an
# unreachable host needs you to make sure that it is off. For stricter fencing: lease: { lasts: 5s, stop_within: 2s }
use: postgresql@3
primary: pg2
members:
  pg1: { hosts: { database: pg1 } }
  pg2: { hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.1 }
  pg2: { address: 10.0.0.2 }
vars:
  version: 15  # discovered on pg1, pg2
";

fn address(last: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last])
}

/// The findings on a standby, pg1, and on its primary, pg2. The coordinators are in another network.
fn healthy_pair() -> [HostDiscovery; 2] {
    let primary = DiscoveredPgServer {
        version: 15,
        cluster: Some("main".to_owned()),
        data: "/var/lib/postgresql/15/main".to_owned(),
        arguments_contain_data: true,
        service: Some("postgresql@15-main".to_owned()),
        program: "postgres".to_owned(),
        bin_dir: "/usr/lib/postgresql/15/bin".to_owned(),
        port: 5432,
        system: "7001".to_owned(),
        standby: None,
        downstream: vec![address(1)],
        replication_address: Some(address(2)),
    };
    let (upstream, user) = (Some("10.0.0.2:5432".to_owned()), Some("repl".to_owned()));
    let standby = DiscoveredPgServer {
        standby: Some(DiscoveredPgStandby { upstream, user, verifies_host_name: false }),
        downstream: Vec::new(),
        replication_address: Some(address(1)),
        ..primary.clone()
    };
    [(1, standby), (2, primary)].map(|(last, server)| HostDiscovery {
        address: Some(IpAddr::from([192, 0, 2, last])),
        postgresql: vec![server],
        ..HostDiscovery::default()
    })
}

struct InitTest(CliFixture);

impl InitTest {
    /// The mock reports `hosts` as pg1 and pg2, and a refusal for pg3.
    fn new(hosts: [HostDiscovery; 2]) -> Self {
        let refusal = DiscoveryResponse::Error(Fault::new("BTN-0413", "not allowed", "Add discovery = true."));
        let responses = hosts.map(DiscoveryResponse::Found).into_iter().chain([refusal]);
        let discoveries = ["pg1", "pg2", "pg3"].map(str::to_owned).into_iter().zip(responses).collect();
        Self(CliFixture::with(|state| state.discoveries = discoveries))
    }

    fn run(&self, arguments: &[&str]) -> CliProcessOutput {
        self.0.run(arguments)
    }

    fn init(&self, more: &[&str]) -> CliProcessOutput {
        self.run(&[&["init", "postgresql", "--group", "orders", "pg1", "pg2"], more].concat())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    #[track_caller]
    fn expect_refusal(&self, more: &[&str], exit: i32, text: &str) {
        let refused = self.init(more).expect(exit);
        assert!(refused.stderr.contains(text), "{}", refused.stderr);
        assert!(!self.0.path().join("orders.yaml").exists());
    }
}

#[test]
fn three_servers_yield_valid_group_file() {
    let [standby, mut primary] = healthy_pair();
    primary.postgresql[0].downstream.push(address(3));
    let mut third = HostDiscovery { address: Some(address(3)), ..standby.clone() };
    third.postgresql[0].replication_address = Some(address(3));
    let test = InitTest::new([standby, primary]);
    test.0.state().discoveries.insert("pg3".to_owned(), DiscoveryResponse::Found(third));
    test.init(&["pg3"]).expect(0);
    test.run(&["check", "orders.yaml"]).expect(0);
}

#[test]
fn healthy_pair_yields_valid_group_file_and_policies() {
    let test = InitTest::new(healthy_pair());
    let output = test.init(&["--to", "site"]).expect(0);
    assert!(output.stderr.contains("baton apply site/orders.yaml"), "{}", output.stderr);
    assert_eq!(test.read("site/orders.yaml"), ORDERS);
    test.run(&["check", "site/orders.yaml"]).expect(0);
    assert!(test.read("site/policy/pg1.toml").contains("\"15/main\""));
    assert!(test.0.state().applied.is_empty());
}

#[test]
fn init_writes_nothing_if_one_file_exists() {
    let test = InitTest::new(healthy_pair());
    fs::create_dir(test.0.path().join("policy")).unwrap();
    fs::write(test.0.path().join("policy/pg2.toml"), "ours").unwrap();
    test.expect_refusal(&[], 2, "already exists");
    assert_eq!(test.read("policy/pg2.toml"), "ours");
}

#[test]
fn inconclusive_findings_require_the_primary_option() {
    type Change = fn(&mut [HostDiscovery; 2]);
    let cases: [(&str, Change); 8] = [
        ("several servers accept writes: pg1, pg2", |[pg1, _]| pg1.postgresql[0].standby = None),
        ("none of the inspected", |[pg1, pg2]| pg2.postgresql[0].standby = pg1.postgresql[0].standby.clone()),
        ("not replicas of each other", |[pg1, _]| pg1.postgresql[0].system = "7002".to_owned()),
        ("patroni is running on pg1", |[pg1, _]| pg1.failover_managers.push("patroni".to_owned())),
        ("no PostgreSQL server is running on pg1", |[pg1, _]| pg1.postgresql.clear()),
        ("is not streaming", |[pg1, _]| pg1.postgresql[0].standby.as_mut().unwrap().upstream = None),
        ("no inspected server lists it", |[_, pg2]| pg2.postgresql[0].downstream.clear()),
        ("cannot inspect a server", |[pg1, _]| pg1.postgresql_errors.push(Fault::new("BTN-0832", "refused", ""))),
    ];
    for (problem, change) in cases {
        let mut hosts = healthy_pair();
        change(&mut hosts);
        let test = InitTest::new(hosts);
        test.expect_refusal(&[], 5, problem);
        let warned = test.init(&["--primary", "pg2"]).expect(0);
        assert!(warned.stderr.contains(problem) && test.read("orders.yaml").contains("primary: pg2\n"), "{problem}");
    }
}

#[test]
fn host_that_refuses_discovery_gets_an_empty_address() {
    let test = InitTest::new(healthy_pair());
    test.expect_refusal(&["pg3"], 5, "Add discovery = true.");
    test.init(&["pg3", "--primary", "pg2"]).expect(0);
    assert!(test.read("orders.yaml").contains("  pg3:\n    address:  # "));
    test.run(&["check", "orders.yaml"]).expect(2);
}

#[test]
fn verify_full_leaves_the_addresses_to_the_operator() {
    let mut hosts = healthy_pair();
    hosts[0].postgresql[0].standby.as_mut().unwrap().verifies_host_name = true;
    let test = InitTest::new(hosts);
    test.init(&[]).expect(0);
    assert_eq!(test.read("orders.yaml").matches("address:  # a name in this server's certificate").count(), 2);
}

#[test]
fn set_option_selects_one_of_several_servers() {
    let test = InitTest::new(healthy_pair().map(|mut host| {
        host.postgresql.push(DiscoveredPgServer {
            cluster: Some("shop".to_owned()),
            port: 5433,
            ..host.postgresql[0].clone()
        });
        host
    }));
    test.expect_refusal(&[], 5, "pg1 runs several PostgreSQL servers (found: 15/main on port 5432, 15/shop on");
    test.expect_refusal(&["--set", "cluster=shp"], 5, "no PostgreSQL server on pg1 matches");
    test.init(&["--set", "cluster=shop"]).expect(0);
    let file = test.read("orders.yaml");
    assert!(file.contains("  cluster: shop\n") && file.contains("  port: 5433  # discovered"), "{file}");
}

#[test]
fn servers_without_debian_tools_get_directory_and_service() {
    let mut hosts = healthy_pair();
    for server in hosts.iter_mut().map(|host| &mut host.postgresql[0]) {
        (server.cluster, server.service) = (None, Some("postgresql-15".to_owned()));
        (server.data, server.bin_dir) = ("/srv/pg/a".to_owned(), "/usr/pgsql-15/bin".to_owned());
    }
    let test = InitTest::new(hosts.clone());
    test.init(&[]).expect(0);
    let file = test.read("orders.yaml");
    let expected =
        ["server: { data: /srv/pg/a, service: postgresql-15 }", "process_match: /srv/pg/a", "bin_dir: /usr/pgsql"];
    assert_contains(&file, &expected);

    hosts[1].postgresql[0].data = "/srv/pg/b".to_owned();
    let test = InitTest::new(hosts);
    test.expect_refusal(&[], 5, "the hosts differ: /srv/pg/a on pg1, /srv/pg/b on pg2");
    test.init(&["--set", "process_match=/srv/pg/"]).expect(0);
    assert!(test.read("policy/pg2.toml").contains("/srv/pg/b") && !test.read("policy/pg1.toml").contains("/srv/pg/b"));
}

#[test]
fn invalid_init_arguments_are_explained() {
    let test = InitTest::new(healthy_pair());
    test.expect_refusal(&["--primary", "pg1"], 5, "--primary pg1 is a standby");
    test.expect_refusal(&["--primary", "pg4"], 2, "is not one of the hosts");
    test.expect_refusal(&["pg1"], 2, "host pg1 is given twice");
    test.expect_refusal(&["--set", "prot=5432"], 2, "Did you mean port?");
    test.expect_refusal(&["--set", "port=high"], 2, "not a valid value of type integer");
    test.expect_refusal(&["--set", "port"], 2, "NAME=VALUE");
    assert!(test.run(&["init", "pgbouncer", "pg1", "pg2"]).expect(2).stderr.contains("is an add-on"));
    assert!(test.run(&["init", "postgresql", "pg1"]).expect(2).stderr.contains("at least two hosts"));
}

#[test]
fn other_products_list_required_settings_to_fill_in() {
    let test = InitTest::new(healthy_pair());
    for (product, line) in [
        ("avaya-pom", "\n      instance:  # the result of SELECT @@SERVERNAME (string)\n"),
        ("genesys-framework", "\n    config-backup:  # the backup Master Configuration Server (string)\n"),
        ("horizon-daas", "\n  kind:  # the owner of the appliances: provider or tenant (one of [provider, tenant])\n"),
        ("mariadb", "\n  pg1: { address: 192.0.2.1 }\n"),
        ("persistent-chat", "\n  pool:  # the pool's FQDN (string)\n"),
        ("teradata-data-mover", "\n      activemq:  # the member's hosts with this role\n"),
    ] {
        test.run(&["init", product, "pg1", "pg2"]).expect(0);
        let name = format!("{product}.yaml");
        assert!(test.read(&name).contains(line), "{}", test.read(&name));
        let checked = test.run(&["check", &name]).expect(2);
        assert!(checked.stdout.contains("is required"), "{}", checked.stdout);
        assert!(!checked.stdout.contains("unknown setting"), "{}", checked.stdout);
        let lacks_role = checked.stdout.contains("hosts.pg1.vars.instance is only for hosts with the role database");
        assert_eq!(lacks_role, test.read(&name).contains(" instance:"), "{}", checked.stdout);
    }
    assert!(!test.0.path().join("policy").exists());
    let filled =
        test.read("mariadb.yaml").replace("primary: ", "primary: pg1").replace("dump: ", "dump: /srv/dump.sql");
    fs::write(test.0.path().join("mariadb.yaml"), filled).unwrap();
    test.run(&["check", "mariadb.yaml"]).expect(0);
}
