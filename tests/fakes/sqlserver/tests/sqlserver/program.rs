//! Tests the simulator binary with one process per instance, all sharing one state directory.
//!
//! Unlike the protocol tests, these use the simulator's real engine and kill processes.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use baton_sqlserver::control::{
    AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerInstanceSpec, SqlServerSimulationBuilder,
    SqlServerSimulationController,
};
use baton_sqlserver::instance::system_clock;
use baton_sqlserver::world::fault::ClientConnectionMode;
use baton_sqlserver::world::group::{AvailabilityGroupClusterType, AvailabilityGroupListener};
use baton_sqlserver::world::server::SqlLoginAccount;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::clients::{
    ALL, ClientQueryResult, SqlClientDriver, SqlClientError, SqlClientStatement, SqlConnectionSettings, run,
};
use crate::test_ca::TestCertificateAuthority;

const PASSWORD: &str = "Simulated-1";
const DEADLINE: Duration = Duration::from_secs(30);

/// Returns a loopback address unique to this test, on the default port 1433.
fn address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let process = std::process::id();
    let bytes = [127, 64 + (process / 250 % 128) as u8, (process % 250) as u8, NEXT.fetch_add(1, Ordering::SeqCst)];
    (bytes, 1433).into()
}

/// A simulator process that is killed when dropped.
struct InstanceProcess {
    child: Child,
    address: SocketAddr,
}

impl InstanceProcess {
    fn command(directory: &Path, instance: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_baton-sqlserver"));
        command.arg("--directory").arg(directory).args(["--instance", instance]).stdout(Stdio::piped());
        command
    }

    fn start(directory: &Path, instance: &str) -> Self {
        Self::spawn(instance, &mut Self::command(directory, instance))
    }

    fn spawn(instance: &str, command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().strip_prefix("ready ").unwrap_or_else(|| panic!("{instance} printed {line:?}"));
        Self { address: address.parse().unwrap(), child }
    }

    fn target(&self) -> SqlConnectionSettings {
        SqlConnectionSettings::new(self.address, "sa", PASSWORD)
    }

    fn signal(&mut self, signal: Signal) -> std::process::ExitStatus {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        self.child.wait().unwrap()
    }
}

impl Drop for InstanceProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct SimulatorFixture {
    directory: tempfile::TempDir,
    control: SqlServerSimulationController,
}

impl SimulatorFixture {
    fn create(builder: &SqlServerSimulationBuilder) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let control = builder.create(&directory.path().join("world"), system_clock()()).unwrap();
        Self { directory, control }
    }

    fn with_one_instance() -> Self {
        Self::create(&SqlServerSimulationBuilder::new().instance("S1", &address().to_string(), PASSWORD))
    }

    fn start(&self, instance: &str) -> InstanceProcess {
        InstanceProcess::start(&self.directory.path().join("world"), instance)
    }
}

async fn query(
    client: SqlClientDriver,
    target: &SqlConnectionSettings,
    sql: &str,
) -> Result<ClientQueryResult, SqlClientError> {
    run(client, target, [sql]).await?.remove(0)
}

/// Polls until the query returns the expected value. On timeout, shows the last result.
async fn wait_for_value(target: &SqlConnectionSettings, sql: &str, expected: &str) {
    let started = Instant::now();
    loop {
        // Check the port first, so that a server that is not listening yet is not reported as a client failure.
        let listens = tokio::net::TcpStream::connect(target.address).await.is_ok();
        let result = if listens { Some(query(SqlClientDriver::Tiberius, target, sql).await) } else { None };
        if let Some(Ok(result)) = &result
            && result.value() == &json!(expected)
        {
            return;
        }
        assert!(started.elapsed() < DEADLINE, "{sql} at {} is not {expected} but {result:?}", target.address);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn instance_answers_all_client_drivers_before_and_after_restart() {
    let simulator = SimulatorFixture::with_one_instance();
    for _ in 0..2 {
        let mut process = simulator.start("S1");
        for client in ALL {
            let result = query(client, &process.target(), "SELECT @@SERVERNAME").await;
            assert_eq!(result.unwrap().value(), &json!("S1"), "{client:?}");
            let unknown = query(client, &process.target(), "FROBNICATE THE SERVER").await.unwrap_err();
            assert_ne!(unknown.numbers(), [0], "{client:?}: {unknown:?}");
        }
        let status = process.signal(Signal::TERM);
        assert!(status.success(), "{status}");
        assert!(tokio::net::TcpStream::connect(process.address).await.is_err());
    }
}

#[tokio::test]
async fn clients_work_with_default_driver_settings() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    for client in ALL {
        let target = process.target().defaults();
        let results = run(client, &target, ["SELECT @@SERVERNAME", "SELECT 1"]).await.unwrap();
        assert_eq!(results[0].as_ref().unwrap().value(), &json!("S1"), "{client:?}");
        assert_eq!(results[1].as_ref().unwrap().value(), &json!(1), "{client:?}");
    }
}

#[tokio::test]
async fn second_process_for_same_instance_fails_to_start() {
    let simulator = SimulatorFixture::with_one_instance();
    let mut first = simulator.start("S1");
    let second = InstanceProcess::command(&simulator.directory.path().join("world"), "S1")
        .stderr(Stdio::piped())
        .output()
        .unwrap();
    assert!(!second.status.success());
    assert!(String::from_utf8_lossy(&second.stderr).contains("S1"), "{second:?}");
    // A killed process leaves no stale lock that blocks the next start.
    first.signal(Signal::KILL);
    let again = simulator.start("S1");
    query(SqlClientDriver::Tiberius, &again.target(), "SELECT 1").await.unwrap();
}

#[tokio::test]
async fn forced_encryption_rejects_plaintext_clients() {
    let instance = SqlServerInstanceSpec {
        name: "S1".into(),
        address: address().to_string(),
        force_encryption: true,
        logins: vec![SqlLoginAccount::administrator("sa", PASSWORD)],
        ..SqlServerInstanceSpec::default()
    };
    let simulator = SimulatorFixture::create(&SqlServerSimulationBuilder::new().instance_with(instance));
    let process = simulator.start("S1");
    // python-tds connects without TLS here, so the server rejects it.
    assert!(query(SqlClientDriver::PyTds, &process.target(), "SELECT 1").await.is_err());
    // FreeTDS encrypts when the server requires it.
    query(SqlClientDriver::PyMsSql, &process.target(), "SELECT 1").await.unwrap();
}

#[tokio::test]
async fn instance_presents_configured_certificate() {
    let authority = TestCertificateAuthority::new();
    let simulator = SimulatorFixture::with_one_instance();
    let mut command = InstanceProcess::command(&simulator.directory.path().join("world"), "S1");
    command.args(["--listen", "127.0.0.1:0", "--encryption", "forced"]);
    command.arg("--certificate").arg(authority.server_chain.path()).arg("--key").arg(authority.server_key.path());
    let process = InstanceProcess::spawn("S1", &mut command);
    for client in ALL {
        let target = process.target().ca_file(authority.certificate.path());
        let result = query(client, &target, "SELECT @@SERVERNAME").await;
        assert_eq!(result.unwrap().value(), &json!("S1"), "{client:?}");
    }
    assert!(query(SqlClientDriver::Tiberius, &process.target(), "SELECT 1").await.is_err());
}

#[tokio::test]
async fn availability_group_listener_routes_to_new_primary_after_failover() {
    let (first, second, listener) = (address(), address(), address());
    let builder = SqlServerSimulationBuilder::new()
        .instance("S1", &first.to_string(), PASSWORD)
        .instance("S2", &second.to_string(), PASSWORD)
        .group(AvailabilityGroupSpec {
            name: "ag1".into(),
            cluster: AvailabilityGroupClusterType::Wsfc,
            databases: vec!["db1".into()],
            replicas: vec![AvailabilityReplicaSpec::synchronous("S1"), AvailabilityReplicaSpec::synchronous("S2")],
            listener: Some(AvailabilityGroupListener { name: "ag1-listener".into(), address: listener.to_string() }),
            required_synchronized: 0,
        });
    let simulator = SimulatorFixture::create(&builder);
    let (_one, two) = (simulator.start("S1"), simulator.start("S2"));
    let listening = SqlConnectionSettings::new(listener, "sa", PASSWORD);
    wait_for_value(&listening, "SELECT @@SERVERNAME", "S1").await;
    let synchronized = "SELECT synchronization_state_desc FROM sys.dm_hadr_database_replica_states WHERE is_local = 1";
    wait_for_value(&two.target(), synchronized, "SYNCHRONIZED").await;
    query(SqlClientDriver::Tiberius, &two.target(), "ALTER AVAILABILITY GROUP [ag1] FAILOVER").await.unwrap();
    wait_for_value(&listening, "SELECT @@SERVERNAME", "S2").await;
}

#[tokio::test]
async fn injected_connection_fault_makes_server_refuse_or_ignore_clients() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    let target = process.target();
    wait_for_value(&target, "SELECT @@SERVERNAME", "S1").await;
    for clients in [ClientConnectionMode::Refused, ClientConnectionMode::Silent] {
        simulator.control.set_clients("S1", clients).unwrap();
        let started = Instant::now();
        // Open connections until the fault takes effect. The server then either closes the connection or lets the read
        // time out.
        loop {
            assert!(started.elapsed() < DEADLINE, "{clients:?}");
            let mut socket = std::net::TcpStream::connect(process.address).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            std::io::Write::write_all(&mut socket, &[0x12, 1, 0, 26, 0, 0, 1, 0]).unwrap();
            let prelogin = [0, 0, 11, 0, 6, 1, 0, 17, 0, 1, 0xFF, 16, 0, 0, 0, 0, 0, 2];
            let written = std::io::Write::write_all(&mut socket, &prelogin);
            let read = written.and_then(|()| socket.read(&mut [0; 64]));
            let observed = match read {
                Ok(0) => ClientConnectionMode::Refused,
                Ok(_) => ClientConnectionMode::Served,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => ClientConnectionMode::Silent,
                Err(_) => ClientConnectionMode::Refused,
            };
            if observed == clients {
                break;
            }
        }
        simulator.control.heal().unwrap();
        wait_for_value(&target, "SELECT @@SERVERNAME", "S1").await;
    }
}

#[tokio::test]
async fn session_killed_by_another_session_receives_error_596() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    for client in ALL {
        let target = process.target();
        let waits = run(client, &target, ["WAITFOR DELAY '00:05:00'", "SELECT 1"]);
        let kills = async {
            let others =
                "SELECT session_id FROM sys.dm_exec_requests WHERE session_id <> @@SPID AND command = 'WAITFOR'";
            let started = Instant::now();
            loop {
                let result = query(SqlClientDriver::Tiberius, &target, others).await.unwrap();
                if let [row] = result.sets[0].rows.as_slice() {
                    return query(SqlClientDriver::Tiberius, &target, &format!("KILL {}", row[0])).await;
                }
                assert!(started.elapsed() < DEADLINE, "{client:?} is not in WAITFOR: {result:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let (results, killed) = tokio::join!(waits, kills);
        killed.unwrap();
        let failure = results.unwrap().remove(0).unwrap_err();
        assert_eq!(failure.numbers(), [596], "{client:?}: {failure:?}");
    }
}

#[tokio::test]
async fn long_running_statement_can_be_cancelled() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    let target = process.target().timeout_s(5);
    let results = run(SqlClientDriver::PyTds, &target, ["WAITFOR DELAY '00:05:00'", "SELECT 1"]).await.unwrap();
    assert!(results[0].is_err());
    assert_eq!(results[1].as_ref().unwrap().value(), &json!(1));
}

#[tokio::test]
async fn failed_login_returns_sql_server_error_messages() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    for client in ALL {
        let failure = run(client, &process.target().database("nodb"), ["SELECT 1"]).await.unwrap_err();
        let expected = match client {
            // The pytds exception contains only the last of the login errors.
            SqlClientDriver::PyTds => vec![18456],
            _ => client.reported_errors(&[(4060, 11), (18456, 14)]),
        };
        assert_eq!(failure.numbers(), expected, "{client:?}: {failure:?}");
        let wrong = SqlConnectionSettings::new(process.address, "sa", "wrong");
        let failure = run(client, &wrong, ["SELECT 1"]).await.unwrap_err();
        assert_eq!((failure.numbers(), failure.errors[0].class), (vec![18456], 14), "{client:?}: {failure:?}");
        assert_eq!(failure.errors[0].message, "Login failed for user 'sa'.", "{client:?}");
    }
}

#[tokio::test]
async fn query_parameters_are_passed_to_sql_engine() {
    let simulator = SimulatorFixture::with_one_instance();
    let process = simulator.start("S1");
    let values = vec![json!(7), json!("größer"), json!(true)];
    for (client, sql) in [
        (SqlClientDriver::Tiberius, "SELECT @P1, @P2, @P3"),
        (SqlClientDriver::PyTds, "SELECT %s, %s, %s"),
        (SqlClientDriver::PyMsSql, "SELECT %s, %s, %s"),
    ] {
        let statement = SqlClientStatement::Parameters(sql.into(), values.clone());
        let results = run(client, &process.target(), [statement]).await.unwrap();
        let row = &results[0].as_ref().unwrap().sets[0].rows[0];
        // pymssql sends a boolean parameter as an integer, whereas the other clients send it as a `bit`.
        let bit = if client == SqlClientDriver::PyMsSql { json!(1) } else { json!(true) };
        assert_eq!(row, &vec![values[0].clone(), values[1].clone(), bit], "{client:?}");
    }
}

#[test]
fn create_flag_initializes_simulator_from_json_file() {
    let directory = tempfile::tempdir().unwrap();
    let (file, simulator) = (directory.path().join("world.json"), directory.path().join("world"));
    let builder = SqlServerSimulationBuilder::new().instance("S1", &address().to_string(), PASSWORD);
    std::fs::write(&file, serde_json::to_string(&builder).unwrap()).unwrap();
    let make = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_baton-sqlserver"));
        command.arg("--directory").arg(&simulator).arg("--create").arg(&file).stderr(Stdio::null()).status().unwrap()
    };
    assert!(make().success());
    assert!(SqlServerSimulationController::open(&simulator).world().unwrap().server("S1").is_some());
    // Existing simulator state is not overwritten.
    assert!(!make().success());
}

/// FreeTDS has its own implementation of NTLMv2, which it uses for a user name with a backslash.
#[tokio::test]
async fn windows_login_needs_ntlm_proof_of_its_password() {
    let builder = SqlServerSimulationBuilder::new()
        .instance("SQL1", &address().to_string(), PASSWORD)
        .login(&SqlLoginAccount::administrator(r"CORP\baton", PASSWORD));
    let fixture = SimulatorFixture::create(&builder);
    let instance = fixture.start("SQL1");
    let log_in = async |client, password| {
        query(client, &SqlConnectionSettings::new(instance.address, r"corp\baton", password), "SELECT 1 AS one").await
    };
    log_in(SqlClientDriver::PyMsSql, PASSWORD).await.unwrap();
    assert_eq!(fixture.control.received("SQL1").last().unwrap().login, r"CORP\baton");
    let refused = log_in(SqlClientDriver::PyMsSql, "wrong").await.unwrap_err();
    assert!(format!("{refused:?}").contains("untrusted domain"), "{refused:?}");
    let refused = log_in(SqlClientDriver::Tiberius, PASSWORD).await.unwrap_err();
    assert_eq!(refused.errors[0].number, 18456, "SQL Server authentication cannot use a Windows login");
}

#[test]
fn third_party_clients_find_named_instance_through_browser() {
    let host = address().ip();
    let builder = SqlServerSimulationBuilder::new().instance("SQL1", &format!("{host}:0"), PASSWORD);
    let fixture = SimulatorFixture::create(&builder);
    let mut command = InstanceProcess::command(&fixture.directory.path().join("world"), "SQL1");
    let _instance = InstanceProcess::spawn("SQL1", command.args(["--browser", "RTC"]));
    let script = "import sys, pymssql, pytds
for connection in pytds.connect(sys.argv[1], user='sa', password=sys.argv[2]), pymssql.connect(sys.argv[1], 'sa', sys.argv[2]):
    cursor = connection.cursor()
    cursor.execute('SELECT @@SERVERNAME')
    print(cursor.fetchone()[0])";
    let output =
        Command::new("/usr/bin/python3").args(["-c", script, &format!(r"{host}\rtc"), PASSWORD]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "SQL1\nSQL1\n", "{}", String::from_utf8_lossy(&output.stderr));
}
