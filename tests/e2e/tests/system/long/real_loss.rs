//! Tests a forced failover that loses data, using real agents and simulated SQL Server processes that take writes and
//! crash. The data-loss estimate uses the figures that those servers report.

use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
};

use baton_lab::cluster::TestAgentConfig;
use baton_model::data_loss::{DataLossEstimate, EstimatedLoss};
use baton_sqlserver::control::{
    AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerSimulationBuilder, SqlServerSimulationController,
};
use baton_sqlserver::instance::system_clock;
use baton_sqlserver::world::group::AvailabilityGroupClusterType;
use baton_system_tests::{TestInstallation, eventually};
use serde_json::Value;

const PASSWORD: &str = "Simulated-1";

/// A simulated SQL Server process, which is killed on drop.
struct SqlServerProcess(Child);

impl SqlServerProcess {
    fn start(directory: &Path, name: &str) -> Self {
        let program =
            baton_lab::horizon::find_lab_binary().expect("baton-lab is built").with_file_name("baton-sqlserver");
        let mut command = Command::new(&program);
        command.arg("--directory").arg(directory).args(["--instance", name]).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped"))
            .read_line(&mut line)
            .expect("the server prints its ready line");
        assert!(line.starts_with("ready "), "{name} printed {line:?}");
        Self(child)
    }
}

impl Drop for SqlServerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("an address").to_string()
}

fn servers(directory: &Path, addresses: &[String; 2]) -> SqlServerSimulationController {
    let group = AvailabilityGroupSpec {
        name: "SHOP_AG".to_owned(),
        cluster: AvailabilityGroupClusterType::None,
        databases: vec!["orders".to_owned(), "stock".to_owned()],
        replicas: vec![AvailabilityReplicaSpec::asynchronous("SQL1"), AvailabilityReplicaSpec::asynchronous("SQL2")],
        listener: None,
        required_synchronized: 0,
    };
    let builder = SqlServerSimulationBuilder::new().instance("SQL1", &addresses[0], PASSWORD).instance(
        "SQL2",
        &addresses[1],
        PASSWORD,
    );
    builder.group(group).create(directory, system_clock()()).expect("create the simulation")
}

fn group(addresses: &[String; 2]) -> String {
    let connection = |name: &str, address: &str| {
        let (host, port) = address.split_once(':').expect("host:port");
        format!(
            "  {name}: {{ kind: sqlserver, host: {host}, port: {port}, database: master, user: sa, \
             password: \"${{secret('sa')}}\", tls: trust, server_name: {} }}\n",
            name.to_uppercase()
        )
    };
    format!(
        "group: shop\nprimary: a\n\
         members:\n  a: {{ hosts: {{ database: db1 }} }}\n  b: {{ hosts: {{ database: db2 }} }}\n\
         hosts:\n  db1: {{ address: 127.0.0.1, vars: {{ connection: sql1 }} }}\n  db2: {{ address: 127.0.0.1, vars: {{ connection: sql2 }} }}\n\
         connections:\n{}{}\
         samples:\n  ag: {{ on: database, every: 1s, action: {{ mssql.ag.sample: {{ group: SHOP_AG, connection: \"${{host.vars.connection}}\" }} }} }}\n\
         runbooks: {{ failover: failover.yaml }}\n",
        connection("sql1", &addresses[0]),
        connection("sql2", &addresses[1]),
    )
}

const FAILOVER: &str = "runbook: failover
kind: forced
steps:
  - name: Force it
    on: new.database
    mssql.ag.force_failover: { group: SHOP_AG, connection: \"${host.vars.connection}\", accept_data_loss: \"${accepted_data_loss}\" }
  - role.transfer: {}
";

fn data_loss_estimate(world: &TestInstallation) -> DataLossEstimate {
    let view: Value = world.json(&["plan", "shop", "failover", "--to", "b"]);
    serde_json::from_value(view["bill"].clone()).unwrap_or_else(|error| panic!("{error}: {view}"))
}

#[test]
fn data_loss_estimate_uses_last_sample_of_crashed_primary() {
    let mut world = TestInstallation::start(&[]);
    let directory = world.root().join("sqlserver");
    let addresses = [free_address(), free_address()];
    let control = servers(&directory, &addresses);
    let primary = SqlServerProcess::start(&directory, "SQL1");
    let _target = SqlServerProcess::start(&directory, "SQL2");
    let setting = TestAgentConfig {
        policy: "databases = ['**']\nsecrets = ['*']\n".to_owned(),
        secrets: [("sa".to_owned(), PASSWORD.to_owned())].into(),
        ..TestAgentConfig::default()
    };
    for host in ["db1", "db2"] {
        world.cluster.add_agent(&world.registry, host, &setting).expect("an agent");
    }
    world.wait_for_agents(&["db1", "db2"]);
    world.write("shop.yaml", &group(&addresses));
    world.write("failover.yaml", FAILOVER);
    world.apply("shop");
    control.set_load("orders", 20).expect("a load");

    // While both instances are running, the estimate must include the LSNs of both replicas and the target's last
    // commit time.
    let alive = eventually("a complete data-loss estimate", || {
        let estimate = data_loss_estimate(&world);
        let known = |database: &baton_model::data_loss::DatabaseLossEstimate| {
            database.old.log.value().is_some()
                && database.target.log.value().is_some()
                && database.target.last_commit.value().is_some()
        };
        if estimate.databases.len() == 2 && estimate.databases.iter().all(known) {
            Ok(estimate)
        } else {
            Err(format!("{estimate:?}"))
        }
    });
    let orders = |estimate: &DataLossEstimate| {
        estimate.databases.iter().find(|database| database.name == "orders").cloned().expect("orders")
    };
    assert_eq!(orders(&alive).old.display_name().as_deref(), Some("SQL1"));
    assert_eq!(orders(&alive).target.display_name().as_deref(), Some("SQL2"));

    // Cut the replication link while the primary keeps running, so that its writes are no longer replicated.
    control.cut_link("SQL1", "SQL2").expect("cut");
    eventually("the target falls behind by seconds", || {
        let estimate = data_loss_estimate(&world);
        match orders(&estimate).loss {
            EstimatedLoss::AtMost { commits, .. } if commits.0 >= 2000 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let last = orders(&data_loss_estimate(&world));
    drop(primary);
    world.cluster.kill_agent("db1");
    let dead = data_loss_estimate(&world);
    let orders_now = orders(&dead);
    assert!(orders_now.old.log.value() >= last.old.log.value(), "{orders_now:?} after {last:?}");
    assert!(orders_now.old.log.value() > orders_now.target.log.value(), "{orders_now:?}");
    assert!(matches!(orders_now.loss, EstimatedLoss::AtMost { commits, .. } if commits.0 >= 2000), "{orders_now:?}");
    assert_eq!(dead.databases[0].name, "orders", "the database under load must be listed first: {dead:?}");

    let failover = ["failover", "shop", "--to", "b", "--yes", "--override", "lease=it is off"];
    world.baton(&failover).assert_refused("BTN-0170", &["orders: at most "]);
    assert_eq!(
        control.primaries("SHOP_AG").expect("the simulation lists its primaries"),
        Vec::<String>::new(),
        "nothing was forced"
    );
    let done = world.baton(&[&failover[..], &["--accept-data-loss=shop"]].concat());
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(control.primaries("SHOP_AG").expect("the simulation lists its primaries"), ["SQL2"]);
    assert_eq!(world.show("shop-1")["accepted_loss"]["typed"], "shop");
}
