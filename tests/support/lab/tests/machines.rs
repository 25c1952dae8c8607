//! Tests the simulated machines. Their services, including SQL Server, must be real processes that log their own starts
//! and stops.

use std::{
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use baton_lab::{
    horizon::{self, LoopbackAddressRange},
    machine::{ServiceDependency, SimulatedMachineFleet, SimulatedServiceDefinition},
    processes::{TestChildProcess, TestProcessRegistry, registry},
    sqlserver::{
        self, AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerEndpoint, SqlServerInstances,
        SqlServerSimulationBuilder, SqlServerWriter, world,
    },
};
use baton_test_kit::poll::block_until;

const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
const PASSWORD: &str = "a Password 1";
/// The environment variable that passes the lab directory to the child process.
const CHILD_DIR_VARIABLE: &str = "BATON_LAB_TEST_KILLED";

fn temp_dir() -> tempfile::TempDir {
    let open = std::fs::Permissions::from_mode(0o755);
    tempfile::Builder::new()
        .prefix("baton-machines-")
        .permissions(open)
        .tempdir()
        .expect("create a temporary directory")
}

fn fleet(directory: &Path) -> SimulatedMachineFleet {
    baton_platform::tls::install_crypto_provider();
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    SimulatedMachineFleet::build(
        &directory.join("world"),
        LoopbackAddressRange::claim_any().expect("addresses"),
        helper,
    )
    .expect("a fleet")
}

fn journal_entries(fleet: &SimulatedMachineFleet, machine: &str) -> Vec<String> {
    let effects = fleet.effects(machine).expect("effects");
    effects.into_iter().map(|effect| format!("{} {}", effect.subject, effect.verb)).collect()
}

/// This is a helper, not a real test. `killing_test_process_also_kills_its_daemons` runs it as a child process and
/// kills it.
#[test]
#[ignore = "run by the next test, in a process of its own"]
fn child_process_starts_daemon_and_waits_for_kill() {
    let Some(directory) = std::env::var_os(CHILD_DIR_VARIABLE) else { return };
    let directory = Path::new(&directory);
    let (registry, _) = TestProcessRegistry::create_with_cleanup(directory).expect("a registry");
    let mut command = Command::new("sleep");
    command.arg("600");
    let _daemon =
        TestChildProcess::start(&registry, "a sleeper", None, command, &directory.join("log")).expect("started");
    println!("\nit has started");
    loop {
        std::thread::park();
    }
}

/// Regression test: Ctrl-C in tests/run used to leave coordinators running.
#[test]
fn killing_test_process_also_kills_its_daemons() {
    let directory = temp_dir();
    let mut killed = Command::new(std::env::current_exe().expect("this program"))
        .args(["--exact", "child_process_starts_daemon_and_waits_for_kill", "--ignored", "--nocapture"])
        .env(CHILD_DIR_VARIABLE, directory.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("started");
    let mut lines = BufReader::new(killed.stdout.take().expect("the child's stdout is piped")).lines();
    assert!(lines.any(|line| line.expect("a line") == "it has started"));
    let started = registry::survivors(&directory.path().join("processes")).expect("a registry");
    killed.kill().expect("killed");
    killed.wait().expect("gone");
    assert_eq!(started.len(), 1, "{started:?}");
    block_until("the end of the daemon", || !started[0].id.alive());
}

#[test]
fn killed_lab_leaves_no_files() {
    let directory = temp_dir();
    let mut lab = Command::new(env!("CARGO_BIN_EXE_baton-lab"))
        .args(["bare", "--agents", "1"])
        .env("TMPDIR", directory.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("started");
    let mut lines = BufReader::new(lab.stdout.take().expect("the lab's stdout is piped")).lines();
    assert!(lines.any(|line| line.expect("a line").contains("export BATON_COORDINATORS")));
    let count_files = || directory.path().read_dir().expect("a directory").count();
    assert_eq!(count_files(), 1);
    lab.kill().expect("killed");
    lab.wait().expect("gone");
    block_until("the removal of the lab's files", || count_files() == 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simulated_service_starts_once_despite_concurrent_start_commands() {
    let directory = temp_dir();
    let mut fleet = fleet(directory.path());
    let pom = SimulatedServiceDefinition::application("POM", 8080).with_parts(&["director", "manager"], 50);
    fleet.add("pom1", 1, &[pom]).expect("a machine");
    let stopped = fleet.service("pom1", "POM", "status").await.expect_err("the service is not running yet");
    assert!(stopped.to_string().contains("exit status: 3"), "{stopped:#}");

    // Run two start commands concurrently. Only one service process may be started.
    let (first, second) = tokio::join!(fleet.service("pom1", "POM", "start"), fleet.service("pom1", "POM", "start"));
    first.expect("started");
    second.expect("running");
    assert_eq!(fleet.wait_until_healthy("pom1", 8080, EVENT_TIMEOUT).await.expect("healthy"), "POM works");
    fleet.service("pom1", "manager", "status").await.expect("the sub-service is running");
    let refused =
        fleet.service("pom1", "manager", "start").await.expect_err("a sub-service cannot be started on its own");
    assert!(refused.to_string().contains("exit status: 5"), "{refused:#}");
    let unknown = fleet.service("pom1", "nobody", "status").await.expect_err("the service does not exist");
    assert!(unknown.to_string().contains("exit status: 4"), "{unknown:#}");

    assert!(fleet.kill("pom1", "POM").expect("killed"));
    let dead = fleet.service("pom1", "POM", "status").await.expect_err("the service was killed");
    assert!(dead.to_string().contains("exit status: 1"), "{dead:#}");
    assert!(fleet.service("pom1", "manager", "status").await.is_err());
    fleet.service("pom1", "POM", "start").await.expect("started again");
    fleet.service("pom1", "POM", "stop").await.expect("stopped");
    fleet.service("pom1", "POM", "stop").await.expect("stopped already");
    let part =
        fleet.service("pom1", "manager", "status").await.expect_err("the sub-service stopped with its parent service");
    assert!(part.to_string().contains("exit status: 3"), "{part:#}");
    // The two concurrent start commands are logged as `start` and `start-again` in either order, so sort those two
    // entries.
    let mut counts = journal_entries(&fleet, "pom1");
    counts[..2].sort();
    assert_eq!(counts, ["POM start", "POM start-again", "POM start", "POM stop", "POM stop-again"]);

    fleet.service("pom1", "POM", "start").await.expect("started");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let process = fleet.process("pom1", "POM").expect("the service is running");
    drop(fleet);
    assert!(!process.alive(), "dropping the fleet kills its processes");
    // A new fleet can reuse the directory.
    SimulatedMachineFleet::build(
        &directory.path().join("world"),
        LoopbackAddressRange::claim_any().expect("addresses"),
        helper,
    )
    .expect("a fleet");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simulated_application_is_healthy_only_while_database_is_writable() {
    let directory = temp_dir();
    let mut fleet = fleet(directory.path());
    let network = fleet.network();
    let address = |host: u8| std::net::SocketAddr::from((network.address(host), sqlserver::PORT));
    let (first, second) = (address(1), address(2));
    let plan = SqlServerSimulationBuilder::new()
        .options(world::SimulationTimings::quick())
        .instance("SQL1", &first.to_string(), PASSWORD)
        .instance("SQL2", &second.to_string(), PASSWORD)
        .group(AvailabilityGroupSpec {
            name: "ag".to_owned(),
            cluster: world::group::AvailabilityGroupClusterType::Wsfc,
            databases: vec!["pom".to_owned()],
            replicas: vec![AvailabilityReplicaSpec::synchronous("SQL1"), AvailabilityReplicaSpec::synchronous("SQL2")],
            listener: None,
            required_synchronized: 0,
        });
    let instances = SqlServerInstances::create(&directory.path().join("sql"), &plan).expect("instances");
    fleet.add("db1", 1, &[instances.service("SQL1")]).expect("db1");
    fleet.add("db2", 2, &[instances.service("SQL2")]).expect("db2");
    let need = ServiceDependency::Writable {
        any_of: vec![first, second],
        database: "pom".to_owned(),
        user: "sa".to_owned(),
        password: PASSWORD.to_owned(),
    };
    fleet.add("app", 3, &[SimulatedServiceDefinition::application("app", 8080).with_dependency(need)]).expect("app");
    for machine in ["db1", "db2"] {
        fleet.service(machine, sqlserver::SERVICE, "start").await.expect("started");
    }
    fleet.service("app", "app", "start").await.expect("started");
    let health = fleet.wait_until_healthy("app", 8080, EVENT_TIMEOUT).await.expect("healthy");
    assert!(health.contains(&first.to_string()), "{health}");

    let endpoint = |address, database: &str| SqlServerEndpoint {
        address,
        database: database.to_owned(),
        user: "sa".to_owned(),
        password: PASSWORD.to_owned(),
    };
    sqlserver::writer::prepare(&endpoint(first, "pom")).await.expect("a table");
    let writer =
        SqlServerWriter::start(vec![endpoint(first, "pom"), endpoint(second, "pom")], Duration::from_millis(5));
    writer.wait_for_writes(10, EVENT_TIMEOUT).await.expect("written");
    let mut session = endpoint(second, "master").connect().await.expect("a session");
    session.run("ALTER AVAILABILITY GROUP [ag] FAILOVER").await.expect("failed over");
    writer.wait_for_writes(10, EVENT_TIMEOUT).await.expect("written to the new primary");
    let health = fleet.wait_until_healthy("app", 8080, EVENT_TIMEOUT).await.expect("healthy");
    assert!(health.contains(&second.to_string()), "{health}");
    let record = writer.stop().await;
    let hardened = sqlserver::writer::hardened(instances.control(), "SQL2", "pom").expect("rows");
    let lost: Vec<_> = record.acknowledged.difference(&hardened).collect();
    assert!(lost.is_empty(), "a planned failover lost {lost:?}");
    assert_eq!(instances.requests_containing("SQL2", "availability group [ag] failover").len(), 1);

    assert!(fleet.kill("db2", sqlserver::SERVICE).expect("killed"));
    let (status, body) = fleet.health("app", 8080, "").await.expect("the health endpoint responds");
    assert_eq!(status, 503, "{body}");
    fleet.service("db2", sqlserver::SERVICE, "start").await.expect("started again");
    fleet.wait_until_healthy("app", 8080, EVENT_TIMEOUT).await.expect("healthy again");
    fleet.service("db2", sqlserver::SERVICE, "stop").await.expect("stopped");
    assert_eq!(journal_entries(&fleet, "db2"), ["mssqlserver start", "mssqlserver start", "mssqlserver stop"]);
}
