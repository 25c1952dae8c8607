//! Test fixture for Slony: two real PostgreSQL servers with slon daemons on loopback addresses. They are stopped when
//! the test ends, and only processes that the fixture started are killed.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use baton_action_kit::ports::reserve_port;
use baton_agent_actions::bind;
use baton_agent_host::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess},
    policy::Policy,
    secrets::SecretStore,
};
use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
};
use baton_test_kit::{poll::block_until, postgresql::PostgresDataDirectory};
use serde_json::{Value, json};
use tokio_postgres::{Client, NoTls, types::FromSqlOwned};
use tokio_util::sync::CancellationToken;

pub const PASSWORD: &str = "it's: a\\secret";
pub const DATABASES: [&str; 2] = ["fdb", "edb"];

pub struct SlonyTestServer {
    pub name: &'static str,
    pub address: &'static str,
    pub port: u16,
    home: PathBuf,
    data: PostgresDataDirectory,
}

pub struct SlonyFixture {
    pub a: SlonyTestServer,
    pub b: SlonyTestServer,
    pub home: tempfile::TempDir,
}

impl SlonyTestServer {
    fn new(name: &'static str, address: &'static str, home: &Path) -> Self {
        let port = reserve_port();
        let home = home.join(name);
        Self { name, address, port, data: PostgresDataDirectory::below(&home).expect("PostgreSQL"), home }
    }

    fn configure_and_start(&self) {
        self.data.configure(self.address, self.port, "fsync = off\nmax_connections = 60").expect("configured");
        let pgpass = self.home.join("pgpass");
        let escaped = PASSWORD.replace('\\', "\\\\").replace(':', "\\:");
        fs::write(&pgpass, format!("*:*:*:slony:{escaped}\n")).expect("a file");
        fs::set_permissions(&pgpass, fs::Permissions::from_mode(0o600)).expect("permissions");
        for database in DATABASES {
            let script = self.script(database);
            let text = format!(
                "#!/bin/sh\nPGPASSFILE={} exec slon -p {}/slon_{database}.pid -s 200 -t 1000 slony '{}' >>{}/slon_{database}.log 2>&1 </dev/null &\n",
                pgpass.display(),
                self.home.display(),
                self.conninfo(database),
                self.home.display()
            );
            fs::write(&script, text).expect("a file");
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("permissions");
        }
        self.start();
    }

    fn conninfo(&self, database: &str) -> String {
        format!("host={} port={} dbname={database} user=slony connect_timeout=3", self.address, self.port)
    }

    pub fn script(&self, database: &str) -> PathBuf {
        self.home.join(format!("start_slon_{database}.sh"))
    }

    pub fn start(&self) {
        self.data.start().expect("it starts");
    }

    fn postmaster(&self) -> Option<i32> {
        fs::read_to_string(self.home.join("data/postmaster.pid")).ok()?.lines().next()?.parse().ok()
    }

    /// Kills the server immediately: it writes nothing more, and no session is notified.
    pub fn kill(&self) {
        let pid = self.postmaster().expect("it runs");
        // Send SIGSTOP first. Otherwise the postmaster would replace the killed children, and the new ones would still
        // hold its shared memory at the next start.
        signal(pid, libc::SIGSTOP);
        block_until("the postmaster is suspended", || stat(pid).is_none_or(|(state, _)| state == "T"));
        let all: Vec<i32> = children(pid).into_iter().chain([pid]).collect();
        all.iter().for_each(|one| signal(*one, libc::SIGKILL));
        block_until("the server is dead", || all.iter().all(|one| is_dead(*one)));
        // Remove the pid file. The killed postmaster stays a zombie until init reaps it, and a new server would
        // conclude from the file that it is still running.
        fs::remove_file(self.home.join("data/postmaster.pid")).expect("a dead server's lock");
    }

    pub fn server(&self) -> Value {
        json!({ "name": self.name, "address": self.address, "port": self.port, "user": "slony", "password": PASSWORD })
    }

    /// Returns the `host=… port=…` part of this server's connection string. It identifies the slon daemons that belong
    /// to this server.
    pub fn conninfo_prefix(&self) -> String {
        format!("host={} port={} ", self.address, self.port)
    }

    pub fn scripts(&self) -> Value {
        DATABASES
            .iter()
            .map(|database| ((*database).to_owned(), json!(self.script(database))))
            .collect::<serde_json::Map<_, _>>()
            .into()
    }

    pub async fn client(&self, database: &str) -> Client {
        let mut config = tokio_postgres::Config::new();
        config
            .host(self.address)
            .port(self.port)
            .user("slony")
            .password(PASSWORD)
            .dbname(database)
            .application_name("test");
        let (client, connection) = config.connect(NoTls).await.expect("it connects");
        tokio::spawn(connection);
        client
    }

    pub async fn execute(&self, database: &str, sql: &str) {
        self.client(database).await.batch_execute(sql).await.expect(sql);
    }

    pub async fn query_value<T: FromSqlOwned>(&self, database: &str, sql: &str) -> T {
        self.client(database).await.query_one(sql, &[]).await.expect(sql).get(0)
    }

    pub fn slon_pids(&self) -> Vec<i32> {
        processes(|arguments| {
            arguments.first().is_some_and(|name| name.ends_with("slon"))
                && arguments.iter().any(|one| one.starts_with(&self.conninfo_prefix()))
        })
    }
}

impl SlonyFixture {
    /// Starts both servers with the same schema and without replication.
    pub async fn start() -> Self {
        let home = tempfile::Builder::new().prefix("baton-slony-").tempdir().expect("a directory");
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).expect("permissions");
        let fixture = Self {
            a: SlonyTestServer::new("A", "127.0.21.1", home.path()),
            b: SlonyTestServer::new("B", "127.0.21.2", home.path()),
            home,
        };
        fixture.a.data.initdb("slony", Some(PASSWORD), &[]).expect("initdb");
        fixture.b.data.copy_from(&fixture.a.data).expect("a copy");
        std::thread::scope(|scope| {
            scope.spawn(|| fixture.a.configure_and_start());
            scope.spawn(|| fixture.b.configure_and_start());
        });
        for appliance in [&fixture.a, &fixture.b] {
            let client = appliance.client("postgres").await;
            for database in DATABASES {
                client.batch_execute(&format!("CREATE DATABASE {database}")).await.expect("created");
                let schema =
                    "CREATE TABLE appliance (id serial PRIMARY KEY, name text, capabilities int NOT NULL DEFAULT 0);
                    CREATE TABLE session (id bigserial PRIMARY KEY, note text, at timestamptz DEFAULT now());
                    CREATE TABLE keyless (note text);
                    INSERT INTO appliance (name) VALUES ('A'), ('B')";
                appliance.client(database).await.batch_execute(schema).await.expect("created");
            }
        }
        fixture
    }

    /// Starts both servers and sets up Slony replication from server A to server B, using Baton's own actions.
    pub async fn replicated() -> Self {
        let fixture = Self::start().await;
        let (a, b) = (&fixture.a, &fixture.b);
        fixture
            .assert_changes("slony.init", json!({ "origin": a.server(), "subscriber": b.server(), "primary": "A" }))
            .await;
        fixture.start_slons(a).await;
        fixture.start_slons(b).await;
        fixture
            .assert_changes(
                "slony.subscribe",
                json!({ "origin": a.server(), "subscriber": b.server(), "primary": "A" }),
            )
            .await;
        fixture
    }

    pub async fn start_slons(&self, appliance: &SlonyTestServer) {
        self.assert_changes("slony.start", json!({ "server": appliance.server(), "scripts": appliance.scripts() }))
            .await;
    }

    pub async fn stop_slons(&self, appliance: &SlonyTestServer) {
        self.assert_changes(
            "slony.stop",
            json!({ "server": appliance.server(), "arguments_contain": appliance.conninfo_prefix() }),
        )
        .await;
    }

    pub fn context(&self, cancel: CancellationToken, timeout: Duration) -> ActionContext {
        let directory = self.home.path().join("task");
        fs::create_dir_all(&directory).expect("a directory");
        let policy = Policy::parse(Path::new("policy.toml"), "programs = ['/**']").expect("a policy");
        ActionContext::new(ActionContextOptions {
            task: None,
            directory: Some(directory),
            run_directory: Some(self.home.path().join("runs/g/1")),
            policy: Arc::new(policy),
            secrets: Arc::new(SecretStore::default()),
            host: Default::default(),
            timeout,
            cancel,
            progress: None,
        })
        .expect("a context")
    }

    /// Gives the next task an empty directory.
    pub fn clear_task_directory(&self) {
        fs::remove_dir_all(self.home.path().join("task")).expect("removed");
    }

    pub fn task_file(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join("task").join(name)).expect("an attachment")
    }

    pub fn action(name: &str, mut params: Value) -> Box<dyn baton_agent_host::action::HostAction> {
        if name.starts_with("slony.") && params.get("databases").is_none() {
            params["databases"] = json!(DATABASES);
        }
        bind(&Action::parse(name, &params).unwrap_or_else(|error| panic!("{error}")))
            .unwrap_or_else(|fault| panic!("{fault}"))
    }

    pub async fn observe(&self, name: &str, params: Value) -> Result<DryRunObservation, Fault> {
        Self::action(name, params).observe(&self.context(CancellationToken::new(), Duration::from_secs(60))).await
    }

    pub async fn act(&self, name: &str, params: Value) -> Result<ActionSuccess, ActionFailure> {
        let context = self.context(CancellationToken::new(), Duration::from_secs(90));
        let result = Self::action(name, params).act(&context).await;
        let (output, _) = context.output().finish();
        eprintln!("{name}: {result:?}\n{}{}", output.head, output.tail);
        result
    }

    /// Runs the action and asserts that it reached the desired state, and that running it again changes nothing.
    pub async fn assert_changes(&self, name: &str, params: Value) -> ActionSuccess {
        let before = self.observe(name, params.clone()).await;
        assert!(matches!(before, Ok(DryRunObservation::Differs { .. })), "{name} before: {before:?}");
        let effect = self.act(name, params.clone()).await.unwrap_or_else(|failure| panic!("{name}: {failure}"));
        assert_eq!(effect.changed, Some(true), "{name}: {effect:?}");
        self.assert_unchanged(name, params).await;
        effect
    }

    pub async fn assert_unchanged(&self, name: &str, params: Value) {
        let after = self.observe(name, params.clone()).await;
        assert!(matches!(after, Ok(DryRunObservation::InPlace { .. })), "{name} after: {after:?}");
        let again = self.act(name, params).await.unwrap_or_else(|failure| panic!("{name} again: {failure}"));
        assert_eq!(again.changed, Some(false), "{name} again: {again:?}");
    }

    pub async fn assert_fails_with(&self, name: &str, params: Value, code: &str) -> Fault {
        match self.act(name, params).await {
            Err(ActionFailure::Failed(fault)) if fault.code == code => fault,
            other => panic!("{name} should be refused with {code}: {other:?}"),
        }
    }
}

impl Drop for SlonyFixture {
    fn drop(&mut self) {
        for appliance in [&self.a, &self.b] {
            for pid in appliance.slon_pids() {
                signal(pid, libc::SIGKILL);
            }
            if let Some(pid) = appliance.postmaster() {
                signal(pid, libc::SIGCONT);
                signal(pid, libc::SIGQUIT);
                let deadline = Instant::now() + Duration::from_secs(10);
                while !is_dead(pid) && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        }
    }
}

pub fn signal(pid: i32, signal: i32) {
    // SAFETY: the call takes no pointers, and the pid is of a process that this fixture has started.
    unsafe { libc::kill(pid, signal) };
}

fn stat(pid: i32) -> Option<(String, i32)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat[stat.rfind(')')? + 1..].split_whitespace();
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}

fn is_dead(pid: i32) -> bool {
    stat(pid).is_none_or(|(state, _)| state == "Z")
}

fn pids() -> Vec<i32> {
    fs::read_dir("/proc")
        .expect("proc")
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

pub fn children(parent: i32) -> Vec<i32> {
    pids().into_iter().filter(|pid| stat(*pid).is_some_and(|(_, of)| of == parent)).collect()
}

pub fn processes(predicate: impl Fn(&[String]) -> bool) -> Vec<i32> {
    let arguments = |pid: &i32| -> Vec<String> {
        let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        bytes
            .split(|byte| *byte == 0)
            .filter(|part| !part.is_empty())
            .map(|part| String::from_utf8_lossy(part).into_owned())
            .collect()
    };
    pids().into_iter().filter(|pid| !is_dead(*pid) && predicate(&arguments(pid))).collect()
}
