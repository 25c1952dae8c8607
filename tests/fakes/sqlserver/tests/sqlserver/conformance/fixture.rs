//! The fixture for one conformance case: a simulation with real processes, and helpers to query it.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use baton_sqlserver::control::{
    AvailabilityGroupSpec, AvailabilityReplicaSpec, LogShippingSpec, SqlServerSimulationBuilder,
    SqlServerSimulationController,
};
use baton_sqlserver::instance::system_clock;
use baton_sqlserver::world::group::{AvailabilityGroupClusterType, ReplicaAvailabilityMode, ReplicaFailoverMode};
use baton_sqlserver::world::{SimulationTimings, SqlError, SqlServerBehaviorAssumptions};
use serde_json::Value as Json;

use crate::clients::{ClientQueryResult, SqlClientDriver, SqlClientError, SqlConnectionSettings, run};

pub const PASSWORD: &str = "Simulated-1";
const DEADLINE: Duration = Duration::from_secs(30);

/// The topology that a conformance case needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConformanceCaseTopology {
    /// A WSFC availability group: instance S1 is the primary, S2 is synchronous with automatic failover, and S3 is
    /// asynchronous.
    Wsfc,
    /// The same availability group as `Wsfc`, but with automatic failover turned off.
    Manual,
    External,
    NoCluster,
    /// Log shipping of the database `mgc` from the primary instance P to the secondary instance L.
    Shipping,
    /// The same log shipping setup as `Shipping`, but the secondary database is in read-only STANDBY mode.
    Standby,
}

pub struct ConformanceFixture {
    pub client: SqlClientDriver,
    pub behavior: SqlServerBehaviorAssumptions,
    pub control: SqlServerSimulationController,
    /// The running simulator processes. This field is declared before `directory`, so that the processes are killed
    /// before their directory is deleted.
    processes: Mutex<BTreeMap<String, KillOnDropChild>>,
    directory: tempfile::TempDir,
    addresses: BTreeMap<String, SocketAddr>,
}

struct KillOnDropChild(Child);

impl Drop for KillOnDropChild {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A unique loopback address for one instance, on the standard SQL Server port.
fn address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let process = std::process::id();
    let next = NEXT.fetch_add(1, Ordering::SeqCst);
    let bytes =
        [127, 192 + (process / 250 % 32) as u8, (process % 250) as u8, u8::try_from(next % 250 + 1).unwrap_or(1)];
    (bytes, 1433 + next / 250).into()
}

fn group_spec(kind: ConformanceCaseTopology) -> Option<AvailabilityGroupSpec> {
    let external = |name: &str, mode| AvailabilityReplicaSpec::new(name, mode, ReplicaFailoverMode::External);
    let (cluster, replicas) = match kind {
        ConformanceCaseTopology::Wsfc => (
            AvailabilityGroupClusterType::Wsfc,
            vec![
                AvailabilityReplicaSpec::automatic("S1"),
                AvailabilityReplicaSpec::automatic("S2"),
                AvailabilityReplicaSpec::asynchronous("S3"),
            ],
        ),
        ConformanceCaseTopology::Manual => (
            AvailabilityGroupClusterType::Wsfc,
            vec![
                AvailabilityReplicaSpec::synchronous("S1"),
                AvailabilityReplicaSpec::synchronous("S2"),
                AvailabilityReplicaSpec::asynchronous("S3"),
            ],
        ),
        ConformanceCaseTopology::External => (
            AvailabilityGroupClusterType::External,
            vec![
                external("S1", ReplicaAvailabilityMode::Synchronous),
                external("S2", ReplicaAvailabilityMode::Synchronous),
                external("S3", ReplicaAvailabilityMode::Asynchronous),
            ],
        ),
        ConformanceCaseTopology::NoCluster => (
            AvailabilityGroupClusterType::None,
            vec![
                AvailabilityReplicaSpec::synchronous("S1"),
                AvailabilityReplicaSpec::synchronous("S2"),
                AvailabilityReplicaSpec::asynchronous("S3"),
            ],
        ),
        ConformanceCaseTopology::Shipping | ConformanceCaseTopology::Standby => return None,
    };
    let databases = vec!["db1".to_owned(), "db2".to_owned()];
    Some(AvailabilityGroupSpec {
        name: "ag1".into(),
        cluster,
        databases,
        replicas,
        listener: None,
        required_synchronized: 0,
    })
}

impl ConformanceFixture {
    pub fn create(
        client: SqlClientDriver,
        behavior: SqlServerBehaviorAssumptions,
        kind: ConformanceCaseTopology,
    ) -> ConformanceFixture {
        let directory = tempfile::tempdir().unwrap();
        // Use a long hang timeout, because a slow process on a busy machine could otherwise be mistaken for a hung one.
        let options = SimulationTimings { hung_after_ms: 60_000, ..SimulationTimings::quick() };
        let mut builder = SqlServerSimulationBuilder::new().options(options).doubts(behavior.clone());
        let names: &[&str] = if group_spec(kind).is_some() { &["S1", "S2", "S3"] } else { &["P", "L"] };
        let mut addresses = BTreeMap::new();
        for name in names {
            let address = address();
            builder = builder.instance(name, &address.to_string(), PASSWORD);
            addresses.insert((*name).to_owned(), address);
        }
        match group_spec(kind) {
            Some(group) => builder = builder.group(group),
            None => {
                let path_of = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
                builder = builder.shipping(LogShippingSpec {
                    primary: "P".into(),
                    secondary: "L".into(),
                    database: "mgc".into(),
                    share: path_of("share"),
                    destination: path_of("copied"),
                    standby: kind == ConformanceCaseTopology::Standby,
                });
            }
        }
        let control = builder.create(&directory.path().join("world"), system_clock()()).unwrap();
        let fixture = ConformanceFixture {
            client,
            behavior,
            control,
            directory,
            addresses,
            processes: Mutex::new(BTreeMap::new()),
        };
        for name in names {
            fixture.start(name);
        }
        fixture
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn start(&self, instance: &str) {
        let mut child = Command::new(env!("CARGO_BIN_EXE_baton-sqlserver"))
            .arg("--directory")
            .arg(self.directory.path().join("world"))
            .args(["--instance", instance])
            .env("BATON_LOG", "warn")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(line.starts_with("ready "), "{instance} printed {line:?} instead of its ready line");
        self.processes.lock().unwrap().insert(instance.to_owned(), KillOnDropChild(child));
    }

    /// Kills the instance's process with SIGKILL.
    pub fn kill(&self, instance: &str) {
        self.processes.lock().unwrap().remove(instance);
    }

    pub fn target(&self, instance: &str) -> SqlConnectionSettings {
        SqlConnectionSettings::new(self.addresses[instance], "sa", PASSWORD)
    }

    /// Executes the statements in order on one connection of the case's client.
    pub async fn execute(&self, instance: &str, statements: &[&str]) -> Vec<Result<ClientQueryResult, SqlClientError>> {
        run(self.client, &self.target(instance), statements.iter().copied()).await.unwrap()
    }

    /// Runs the statements on `instance` with the client under test. Asserts that the last statement fails with the
    /// error numbers in `errors`, or succeeds if `errors` is empty.
    pub async fn expect(&self, instance: &str, statements: &[&str], errors: &[i32]) {
        let last = self.execute(instance, statements).await.pop().unwrap();
        self.check(&last, errors, statements);
    }

    pub fn check(&self, outcome: &Result<ClientQueryResult, SqlClientError>, errors: &[i32], statements: &[&str]) {
        let classed: Vec<(i32, u8)> =
            errors.iter().map(|number| (*number, SqlError::new(*number, &[]).class)).collect();
        let expected = self.client.reported_errors(&classed);
        let actual = match outcome {
            Ok(_) => Vec::new(),
            Err(failure) => failure.numbers(),
        };
        assert_eq!(actual, expected, "{:?}: {statements:?}: {outcome:?}", self.client);
    }

    /// Returns the result as one line per row, with a dash for NULL, or `None` if the query fails.
    pub async fn query_lines(&self, instance: &str, sql: &str) -> Option<Vec<String>> {
        tokio::net::TcpStream::connect(self.addresses[instance]).await.ok()?;
        let answers = run(SqlClientDriver::Tiberius, &self.target(instance), [sql]).await.ok()?;
        let answer = answers.into_iter().next()?.ok()?;
        let write = |value: &Json| match value {
            Json::Null => "-".to_owned(),
            Json::Bool(bit) => u8::from(*bit).to_string(),
            Json::String(text) => text.clone(),
            other => other.to_string(),
        };
        let rows = answer.sets.first().map(|set| set.rows.clone()).unwrap_or_default();
        Some(rows.iter().map(|row| row.iter().map(write).collect::<Vec<_>>().join(" ")).collect())
    }

    pub async fn wait_for_rows(&self, instance: &str, sql: &str, expected: &[&str]) {
        let begin = Instant::now();
        loop {
            let actual = self.query_lines(instance, sql).await;
            if actual.as_ref().is_some_and(|actual| actual == expected) {
                return;
            }
            assert!(begin.elapsed() < DEADLINE, "{instance}: {sql}: expected {expected:?}, got {actual:?}");
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }
}

/// A query for the role and operational state of the local replica.
pub const ROLE: &str = "SELECT role, operational_state FROM sys.dm_hadr_availability_replica_states WHERE is_local = 1";

/// A query for the name, synchronization state, suspension flag, suspend reason and database state of each local
/// database copy.
pub const COPIES: &str = "SELECT c.database_name, d.synchronization_state, d.is_suspended, d.suspend_reason, d.database_state \
     FROM sys.dm_hadr_database_replica_states d \
     JOIN sys.availability_databases_cluster c ON c.group_database_id = d.group_database_id \
     WHERE d.is_local = 1 ORDER BY c.database_name";
