//! Simulated SQL Server instances for tests. Each instance is a separate process started from the test binary, so that
//! a test can kill it in the middle of a statement.

use std::{
    net::TcpListener as StdListener,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use baton_action_kit::ActionTestFixture;
use baton_sqlserver::{
    control::{
        AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerInstanceSpec, SqlServerSimulationController,
        StatementFault, StatementFaultKind,
    },
    instance::{SimulatedSqlServerProcess, system_clock},
    listening, tds,
    world::{
        SimulationState, SimulationTimings, SqlServerBehaviorAssumptions,
        group::{AvailabilityGroupClusterType, ReplicaFailoverMode, ReplicaRole},
        server::SqlLoginAccount,
    },
};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

pub const PASSWORD: &str = "Geheim-1";
const DIRECTORY_VARIABLE: &str = "BATON_TRIAL_DIRECTORY";
const INSTANCE_VARIABLE: &str = "BATON_TRIAL_INSTANCE";
static NEXT_FIXTURE_NUMBER: AtomicU32 = AtomicU32::new(0);
const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Configuration of a simulated availability group: S1 is primary, S2 synchronous and S3 asynchronous.
pub struct SqlServerFixtureConfig {
    pub cluster: AvailabilityGroupClusterType,
    pub doubts: SqlServerBehaviorAssumptions,
    pub accounts: Vec<SqlLoginAccount>,
}

impl SqlServerFixtureConfig {
    pub fn new(cluster: AvailabilityGroupClusterType) -> Self {
        Self { cluster, doubts: SqlServerBehaviorAssumptions::default(), accounts: Vec::new() }
    }
    pub fn doubts(mut self, doubts: SqlServerBehaviorAssumptions) -> Self {
        self.doubts = doubts;
        self
    }
}

pub const INSTANCE_NAMES: [&str; 3] = ["S1", "S2", "S3"];

pub struct SqlServerFixture {
    pub fixture: ActionTestFixture,
    pub control: SqlServerSimulationController,
    directory: PathBuf,
    host: String,
    /// The connect timeout. It is generous so that a busy machine does not look like a dead instance.
    pub connect_timeout: &'static str,
    processes: Mutex<Vec<(String, Child)>>,
    addresses: Vec<(String, u16)>,
}

impl Drop for SqlServerFixture {
    fn drop(&mut self) {
        for (_, process) in self.processes.get_mut().expect("not poisoned") {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Not a test: the entry point of a simulated instance's process.
#[tokio::test]
#[ignore = "started by other tests as a process"]
async fn child_process_runs_simulated_sql_server_instance() {
    let (Ok(directory), Ok(name)) = (std::env::var(DIRECTORY_VARIABLE), std::env::var(INSTANCE_VARIABLE)) else {
        return;
    };
    let stopping = CancellationToken::new();
    let instance = SimulatedSqlServerProcess::start(&PathBuf::from(directory), &name, system_clock(), stopping.clone())
        .expect("start the simulated instance");
    let address = instance.address().expect("an address");
    let listener = tokio::net::TcpListener::bind(address).await.expect("the port is free");
    tokio::spawn(Arc::clone(&instance).tick());
    let options =
        tds::TdsServerOptions { encryption: tds::ServerEncryptionMode::None, ..tds::TdsServerOptions::default() };
    let _ = listening::serve(instance, listener, options, stopping).await;
}

impl SqlServerFixture {
    pub async fn start(config: SqlServerFixtureConfig) -> Self {
        let fixture = ActionTestFixture::new();
        let directory = fixture.path("world");
        // Derive a unique loopback address from the process id. Each test runs in its own process, so no other test can
        // take the ports on that address.
        let number = std::process::id() * 16 + NEXT_FIXTURE_NUMBER.fetch_add(1, Ordering::Relaxed);
        let host = format!("127.{}.{}.{}", 10 + (number >> 16) % 200, (number >> 8) & 0xff, 1 + (number & 0xff) % 254);
        let ports = INSTANCE_NAMES.map(|_| StdListener::bind((host.as_str(), 0)).expect("a port"));
        let addresses: Vec<(String, u16)> = INSTANCE_NAMES
            .iter()
            .zip(&ports)
            .map(|(name, port)| ((*name).to_owned(), port.local_addr().expect("an address").port()))
            .collect();
        let mut builder = baton_sqlserver::control::SqlServerSimulationBuilder::new()
            .options(SimulationTimings::quick())
            .doubts(config.doubts);
        for (name, port) in &addresses {
            let mut logins = config.accounts.clone();
            logins.push(SqlLoginAccount::administrator("baton", PASSWORD));
            let address = format!("{host}:{port}");
            builder = builder.instance_with(SqlServerInstanceSpec {
                name: name.clone(),
                address,
                logins,
                ..SqlServerInstanceSpec::default()
            });
        }
        let failover = if config.cluster == AvailabilityGroupClusterType::External {
            ReplicaFailoverMode::External
        } else {
            ReplicaFailoverMode::Manual
        };
        let replicas = INSTANCE_NAMES.map(|name| match name {
            "S3" => AvailabilityReplicaSpec {
                failover,
                session_timeout_seconds: 2,
                ..AvailabilityReplicaSpec::asynchronous(name)
            },
            _ => AvailabilityReplicaSpec {
                failover,
                session_timeout_seconds: 2,
                ..AvailabilityReplicaSpec::synchronous(name)
            },
        });
        let builder = builder.group(AvailabilityGroupSpec {
            name: "ag1".to_owned(),
            cluster: config.cluster,
            databases: vec!["db1".to_owned(), "db2".to_owned()],
            replicas: replicas.to_vec(),
            listener: None,
            required_synchronized: 0,
        });
        let control = builder.create(&directory, system_clock()()).expect("create the simulation");
        control.set_load("db1", 20).expect("a load");
        drop(ports);
        let servers =
            Self { fixture, control, directory, host, connect_timeout: "15s", processes: Mutex::default(), addresses };
        for name in INSTANCE_NAMES {
            servers.start_instance(name);
        }
        servers.wait_until_healthy().await;
        servers
    }

    /// Waits until S1 is primary and the secondaries are replicating.
    pub async fn wait_until_healthy(&self) {
        self.wait_until("the availability group is healthy", |simulation| {
            let group = &simulation.groups["ag1"];
            let moves = |name: &str| {
                let copies = ["db1", "db2"].map(|database| simulation.copy(name, "ag1", database));
                copies.iter().all(|copy| {
                    copy.and_then(|copy| copy.hadr.as_ref()).is_some_and(|hadr| hadr.movement.is_receiving_log())
                })
            };
            let is_listening = INSTANCE_NAMES.iter().all(|name| {
                let port = self.port(name);
                std::net::TcpStream::connect((self.host.as_str(), port)).is_ok()
            });
            is_listening
                && group.replicas["S1"].is_primary()
                && moves("S2")
                && moves("S3")
                && group.replicas["S1"].known.all_ready("S2")
        })
        .await;
    }

    pub fn port(&self, name: &str) -> u16 {
        self.addresses.iter().find(|(other, _)| other == name).expect("a known instance name").1
    }

    /// Starts an instance's process.
    pub fn start_instance(&self, name: &str) {
        self.processes
            .lock()
            .expect("not poisoned")
            .retain_mut(|(other, process)| other != name || process.try_wait().ok().flatten().is_none());
        let program = std::env::current_exe().expect("this program");
        // Compute this module's path at run time, because it differs between the test binaries that include the module.
        let (_, here) = module_path!().split_once("::").expect("below a crate");
        let process = Command::new(program)
            .args([
                &format!("{here}::child_process_runs_simulated_sql_server_instance"),
                "--exact",
                "--ignored",
                "--nocapture",
            ])
            .env(DIRECTORY_VARIABLE, &self.directory)
            .env(INSTANCE_VARIABLE, name)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("started");
        self.processes.lock().expect("not poisoned").push((name.to_owned(), process));
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&self, name: &str) {
        self.processes.lock().expect("not poisoned").retain_mut(|(other, process)| {
            if other == name {
                let _ = process.kill();
                let _ = process.wait();
            }
            other != name
        });
    }

    /// Waits for the process to exit, then restarts it.
    pub async fn restart_after_exit(&self, name: &str) {
        let is_running = || {
            let mut all = self.processes.lock().expect("not poisoned");
            all.iter_mut().any(|(other, process)| other == name && process.try_wait().is_ok_and(|end| end.is_none()))
        };
        while is_running() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.start_instance(name);
    }

    /// Makes the named instance fail once, on the next statement that contains the text `statement`.
    pub fn inject_fault(&self, instance: &str, statement: &str, kind: StatementFaultKind) {
        let fault = StatementFault {
            instance: Some(instance.to_owned()),
            statement: statement.to_owned(),
            times: Some(1),
            what: kind,
        };
        self.control.add_fault(fault).expect("added");
    }

    pub async fn wait_until(&self, description: &str, condition: impl Fn(&SimulationState) -> bool) {
        let end = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let simulation = self.control.world().expect("read the simulation state");
            if condition(&simulation) {
                return;
            }
            assert!(
                tokio::time::Instant::now() < end,
                "timed out waiting until {description}: {:?}",
                simulation.groups
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn role(&self, name: &str) -> ReplicaRole {
        self.control.world().expect("read the simulation state").groups["ag1"].replicas[name].role
    }

    /// Counts the statements containing this text that all instances received.
    pub fn statement_count(&self, text: &str) -> usize {
        let text = text.to_lowercase();
        INSTANCE_NAMES
            .iter()
            .flat_map(|name| self.control.received(name))
            .filter(|received| received.text.to_lowercase().contains(&text))
            .count()
    }

    pub fn connection(&self, name: &str) -> Value {
        json!({ "kind": "sqlserver", "host": self.host, "port": self.port(name), "database": "master", "user": "baton",
            "password": PASSWORD, "server_name": name, "connect_timeout": self.connect_timeout })
    }

    /// Builds the parameters of an availability group action that targets the instance `name`, and adds the fields in
    /// `extra_params`.
    pub fn params_for(&self, name: &str, extra_params: Value) -> Value {
        let replicas: Vec<Value> = self.addresses.iter().map(|(name, _)| self.connection(name)).collect();
        let mut params = json!({ "group": "ag1", "connection": self.connection(name), "replicas": replicas });
        for (key, value) in extra_params.as_object().into_iter().flatten() {
            params[key] = value.clone();
        }
        params
    }
}
