//! Test fixture for log shipping: simulated primary and secondary SQL Server instances, a backup share, and the
//! secondary's local backup directory.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use baton_agent_actions::bind;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess, HostAction, ProgressNote},
    policy::Policy,
    secrets::{Secret, SecretProvider},
    system::deadline::DeadlineAndCancellation,
};
use baton_agent_sqlserver::client::{
    SqlServerConnectionTarget, SqlServerEncryptionMode, SqlServerRow, SqlServerSession,
};
use baton_model::{
    action::Action,
    ids::{HostName, StepId, TaskId},
    outcome::{DryRunObservation, Fault},
};
use baton_sqlserver::{
    control::SqlServerSimulationBuilder,
    directory::SimulationStateDirectory,
    instance::{SimulatedSqlServerProcess, system_clock},
    tds,
    world::{
        SimulationState, SimulationTimings,
        fault::{InjectedStatementFault, StatementFaultKind},
        server::{ServerPermission, SqlLoginAccount},
    },
};
use baton_test_kit::poll::wait_for;
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;

const CHILD: &str = "BATON_TEST_INSTANCE";
const PORT: u16 = 21433;
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub const PRIMARY: &str = "SQLA";
pub const SECONDARY: &str = "SQLB";
pub const DATABASE: &str = "mgc";

/// Simulated primary and secondary SQL Server instances, with their backup directories.
pub struct LogShippingFixture {
    home: tempfile::TempDir,
    hosts: BTreeMap<&'static str, String>,
    processes: Mutex<BTreeMap<&'static str, Child>>,
}

struct FixedPasswordProvider;

#[async_trait]
impl SecretProvider for FixedPasswordProvider {
    async fn secret(&self, _name: &str) -> Result<Secret, Fault> {
        Ok(Secret::new("Secret-1".to_owned()))
    }
}

/// Entry point of the child process: serves one simulated SQL Server instance until the process is killed.
pub fn serve_instance() {
    let Ok(value) = std::env::var(CHILD) else { return };
    let (directory, name) = value.split_once('|').expect("directory and name");
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let token = CancellationToken::new();
        let instance = SimulatedSqlServerProcess::start(Path::new(directory), name, system_clock(), token.clone())
            .expect("started");
        let address = instance.address().expect("an address");
        let listener = tokio::net::TcpListener::bind(&address).await.expect("its address is free");
        tokio::spawn(instance.clone().tick());
        let options = tds::TdsServerOptions { encryption: tds::ServerEncryptionMode::None, ..Default::default() };
        tds::serve(listener, instance, options, token).await.expect("served");
    });
}

impl LogShippingFixture {
    /// Starts both instances. Each has the logins `sa` and `baton` with all permissions.
    pub async fn start() -> Self {
        let home = tempfile::tempdir().expect("a directory");
        // Give each instance its own IP address. On a shared address, an outgoing connection could take an instance's
        // port while that instance is down.
        static WORLDS: AtomicU32 = AtomicU32::new(0);
        let (world, process) = (WORLDS.fetch_add(1, Ordering::Relaxed), std::process::id());
        let mut hosts = BTreeMap::new();
        let mut plan = SqlServerSimulationBuilder::new().seed(7).options(SimulationTimings::quick());
        for (number, name) in [PRIMARY, SECONDARY].into_iter().enumerate() {
            let host =
                format!("127.{}.{}.{}", 20 + (world * 2 + number as u32) % 200, (process >> 8) & 255, process & 255);
            plan = plan.instance(name, &format!("{host}:{PORT}"), "Secret-1");
            hosts.insert(name, host);
        }
        let rights = [ServerPermission::ViewServerState, ServerPermission::AlterAnyDatabase];
        let plan = plan
            .login(&SqlLoginAccount::administrator("baton", "Secret-1"))
            .login(&SqlLoginAccount::with_permissions("weak", "Secret-1", &rights))
            .login(&SqlLoginAccount::with_permissions(
                "blind",
                "Secret-1",
                &[ServerPermission::AlterAnyConnection, ServerPermission::AlterAnyDatabase],
            ));
        let world = Self { home, hosts, processes: Mutex::default() };
        for directory in ["share", "own", "agent/runs/g/1"] {
            fs::create_dir_all(world.path(directory)).expect("made");
        }
        plan.create(&world.path("world"), system_clock()()).expect("a world");
        for name in [PRIMARY, SECONDARY] {
            world.start_instance(name).await;
        }
        world
    }

    /// Starts the process of an instance, and returns when it answers.
    pub async fn start_instance(&self, name: &'static str) {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["instance_process", "--exact", "--ignored", "--nocapture", "--test-threads=1"]);
        command
            .env(CHILD, format!("{}|{name}", self.path("world").display()))
            .stdout(Stdio::null())
            .stderr(Stdio::inherit());
        // SAFETY: one system call between fork and exec.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        let child = command.spawn().expect("started");
        if let Some(mut old) = self.processes.lock().expect("not poisoned").insert(name, child) {
            let _ = old.wait();
        }
        let deadline = Instant::now() + TEST_TIMEOUT;
        while let Err(error) = self.session(name, "master").await {
            assert!(Instant::now() < deadline, "{name} never answered: {error}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub fn kill(&self, name: &'static str) {
        if let Some(mut child) = self.processes.lock().expect("not poisoned").remove(name) {
            child.kill().expect("killed");
            child.wait().expect("gone");
        }
    }

    /// Waits until the process has exited on its own, after an injected fault, and starts it again.
    pub async fn restart_after_exit(&self, name: &'static str) {
        let has_exited = |child: &mut Child| child.try_wait().expect("the process status").is_some();
        wait_for(|| self.processes.lock().expect("not poisoned").get_mut(name).is_none_or(has_exited)).await;
        self.start_instance(name).await;
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }
    pub fn path_string(&self, name: &str) -> String {
        self.path(name).to_str().expect("text").to_owned()
    }

    pub async fn session(&self, name: &str, database: &str) -> Result<SqlServerSession, String> {
        let target = SqlServerConnectionTarget {
            host: self.hosts[name].clone(),
            port: PORT,
            database: database.to_owned(),
            instance_name: None,
            authentication: baton_agent_sqlserver::client::SqlServerAuthentication::SqlLogin,
            user: "sa".to_owned(),
            password: Some(Secret::new("Secret-1".to_owned())),
            encryption: SqlServerEncryptionMode::Off,
            instance: None,
            connect_timeout: Duration::from_secs(15),
        };
        let limits = DeadlineAndCancellation::detached(TEST_TIMEOUT);
        SqlServerSession::open(&target, &limits).await.map_err(|error| error.to_string())
    }

    /// Executes each batch separately, in master.
    pub async fn sql(&self, name: &str, batches: &[&str]) {
        let mut session = self.session(name, "master").await.expect("a session");
        for batch in batches {
            session.batch(batch).await.unwrap_or_else(|error| panic!("{batch}: {error}"));
        }
    }

    pub async fn rows(&self, name: &str, database: &str, sql: &str) -> Vec<SqlServerRow> {
        let mut session = self.session(name, database).await.expect("a session");
        session.rows(sql, &[]).await.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    pub async fn query_scalar(&self, name: &str, database: &str, sql: &str) -> String {
        let rows = self.rows(name, database, sql).await;
        let row = rows.first().unwrap_or_else(|| panic!("{sql}: no row"));
        let column = row.0.first().expect("a column").0.clone();
        row.text(&column).unwrap_or_default()
    }

    pub async fn state(&self, name: &str) -> String {
        self.query_scalar(
            name,
            "master",
            &format!("SELECT state_desc AS state FROM sys.databases WHERE name = N'{DATABASE}'"),
        )
        .await
    }

    /// Returns the statements with this prefix that the instance has received.
    pub fn statements(&self, name: &str, beginning: &str) -> Vec<String> {
        let log = SimulationStateDirectory::new(self.path("world")).statement_log(name);
        let text = fs::read_to_string(log).unwrap_or_default();
        let statement = |line: &str| -> Option<String> {
            let line: Value = serde_json::from_str(line).expect("JSON");
            let found =
                line.as_object()?.values().filter_map(Value::as_str).find(|text| text.trim().starts_with(beginning))?;
            Some(found.to_owned())
        };
        text.lines().filter_map(statement).collect()
    }

    /// Waits until the secondary receives a RESTORE LOG statement that contains `file`.
    pub async fn wait_for_restore(&self, file: &str) {
        wait_for(|| self.statements(SECONDARY, "RESTORE LOG").iter().any(|sql| sql.contains(file))).await;
    }

    pub fn inject_fault(&self, name: &str, statement: &str, times: Option<u32>, effect: StatementFaultKind) {
        self.update_simulation(|state| {
            state.faults.push(InjectedStatementFault {
                instance: Some(name.to_owned()),
                statement: statement.to_owned(),
                times,
                what: effect,
            });
        });
    }

    /// Makes the next statement that contains this text fail with this error number.
    pub fn refuse_once(&self, name: &str, statement: &str, number: i32) {
        self.inject_fault(name, statement, Some(1), StatementFaultKind::Refuse { number, text: None });
    }

    pub fn update_simulation(&self, modify: impl FnOnce(&mut SimulationState)) {
        let directory = SimulationStateDirectory::new(self.path("world"));
        let _lock = directory.lock().expect("locked");
        let (_, mut state) = directory.load().expect("a world");
        modify(&mut state);
        directory.save(&state).expect("saved");
    }

    pub fn connection(&self, name: &str) -> Value {
        json!({
            "kind": "sqlserver", "host": self.hosts[name], "port": PORT, "database": "master", "user": "baton",
            "password": { "pieces": [{ "secret": "sql" }] }, "server_name": name,
        })
    }

    pub fn context(&self, step: &str, timeout: Duration) -> ActionContext {
        self.context_with_notes(step, timeout, None)
    }

    pub fn context_with_notes(
        &self,
        step: &str,
        timeout: Duration,
        progress: Option<mpsc::Sender<ProgressNote>>,
    ) -> ActionContext {
        let directory = self.path("agent/task").join(step.replace('/', "_"));
        fs::create_dir_all(&directory).expect("made");
        let policy = "paths = ['/**']\ndatabases = ['*']\nsecrets = ['*']";
        ActionContext::new(ActionContextOptions {
            task: Some(TaskId {
                run: "g-1".parse().expect("a run"),
                step: StepId(step.to_owned()),
                host: HostName::new("h1").expect("a name"),
                attempt: 1,
            }),
            directory: Some(directory),
            run_directory: Some(self.path("agent/runs/g/1")),
            policy: Arc::new(Policy::parse(Path::new("policy.toml"), policy).expect("a policy")),
            secrets: Arc::new(FixedPasswordProvider),
            host: Default::default(),
            timeout,
            cancel: CancellationToken::new(),
            progress,
        })
        .expect("a context")
    }

    /// Builds the action `name` for the test database on `instance`. `more` holds additional parameters. Returns an
    /// error if the parameters are invalid.
    pub fn try_action(&self, name: &str, instance: &str, more: Value) -> Result<Box<dyn HostAction>, Fault> {
        let mut parameters = json!({ "connection": self.connection(instance), "database": DATABASE });
        for (key, value) in more.as_object().expect("a map") {
            parameters[key] = value.clone();
        }
        bind(&Action::parse(name, &parameters).unwrap_or_else(|error| panic!("{error}")))
    }

    /// As [`Self::try_action`], for valid parameters.
    pub fn action(&self, name: &str, instance: &str, more: Value) -> Box<dyn HostAction> {
        self.try_action(name, instance, more).unwrap_or_else(|fault| panic!("{fault}"))
    }

    pub async fn observe(&self, action: &dyn HostAction) -> Result<DryRunObservation, Fault> {
        action.observe(&self.context("1", TEST_TIMEOUT)).await
    }

    pub async fn act(&self, action: &dyn HostAction) -> Result<ActionSuccess, ActionFailure> {
        let context = self.context("1", TEST_TIMEOUT);
        let result = action.act(&context).await;
        let (output, _) = context.output().finish();
        eprintln!("{result:?}\n{}{}", output.head, output.tail);
        result
    }

    /// Runs the action and asserts that it was needed, that it reached the desired state, and that running it again
    /// changes nothing.
    pub async fn assert_changes(&self, action: &dyn HostAction) -> ActionSuccess {
        let before = self.observe(action).await;
        assert!(matches!(before, Ok(DryRunObservation::Differs { .. })), "before: {before:?}");
        let effect = self.act(action).await.unwrap_or_else(|failure| panic!("{failure}"));
        assert_ne!(effect.changed, Some(false), "{effect:?}");
        self.assert_unchanged(action).await;
        effect
    }

    pub async fn assert_unchanged(&self, action: &dyn HostAction) -> Value {
        let after = self.observe(action).await;
        assert!(matches!(after, Ok(DryRunObservation::InPlace { .. })), "after: {after:?}");
        let again = self.act(action).await.unwrap_or_else(|failure| panic!("again: {failure}"));
        assert_eq!(again.changed, Some(false), "again: {again:?}");
        action.unchanged_data(&self.context("1", TEST_TIMEOUT)).await.expect("data")
    }

    pub async fn assert_fails_with(&self, action: &dyn HostAction, code: &str) -> Fault {
        match self.act(action).await {
            Err(ActionFailure::Failed(fault)) if fault.code == code => fault,
            other => panic!("it should be refused with {code}: {other:?}"),
        }
    }

    /// Creates a fixture in which the primary has the database `mgc` with one table, and the secondary has restored its
    /// full backup.
    pub async fn with_seeded_secondary() -> Self {
        let world = Self::start().await;
        let full = world.path_string("full.bak");
        world.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
        world.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
        world.insert(0).await;
        world.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}'")]).await;
        world.sql(SECONDARY, &[&format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{full}' WITH NORECOVERY")]).await;
        world
    }

    pub async fn write(&self, name: &str, sql: &str) {
        let mut session = self.session(name, DATABASE).await.expect("a session");
        session.batch(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    pub async fn insert(&self, id: u32) {
        self.write(PRIMARY, &format!("INSERT INTO note (id, text) VALUES ({id}, N'note {id}')")).await;
    }

    /// Inserts a row and backs up the log into a directory.
    pub async fn log_backup(&self, id: u32, directory: &str, file: &str) {
        self.insert(id).await;
        let path = self.path_string(&format!("{directory}/{file}"));
        self.sql(PRIMARY, &[&format!("BACKUP LOG [{DATABASE}] TO DISK = N'{path}'")]).await;
    }

    /// Creates five log backups on the share, with file names that do not sort in backup order.
    pub async fn create_five_log_backups(&self) -> [&'static str; 5] {
        let files = ["mgc_20240105.trn", "mgc_20240101.trn", "zz.trn", "mgc (copy).trn", "a.trn"];
        for (number, file) in files.iter().enumerate() {
            self.log_backup(number as u32 + 1, "share", file).await;
        }
        files
    }

    pub async fn ids(&self, name: &str) -> Vec<i64> {
        let rows = self.rows(name, DATABASE, "SELECT id FROM note ORDER BY id").await;
        rows.iter().filter_map(|row| row.int("id")).collect()
    }

    pub fn copy(&self, more: Value) -> Box<dyn HostAction> {
        let mut parameters = json!({ "source": self.path_string("share"), "destination": self.path_string("own") });
        for (key, value) in more.as_object().expect("a map") {
            parameters[key] = value.clone();
        }
        self.action("mssql.log_shipping.copy", SECONDARY, parameters)
    }

    pub fn apply(&self) -> Box<dyn HostAction> {
        self.action("mssql.log_shipping.apply", SECONDARY, json!({ "directory": self.path_string("own") }))
    }

    pub fn recover(&self) -> Box<dyn HostAction> {
        self.action("mssql.log_shipping.recover", SECONDARY, json!({}))
    }

    pub fn files(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(directory)).expect("a directory").flatten();
        let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }
}

impl Drop for LogShippingFixture {
    fn drop(&mut self) {
        for child in self.processes.get_mut().expect("not poisoned").values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
