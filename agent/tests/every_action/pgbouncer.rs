//! Tests the `pgbouncer.*` actions against a real PgBouncer. In the files, `OLD`, `NEW` and `THIRD` stand for the
//! addresses of the group's servers, and `PORT` for their port.

use std::{
    fs::{self, Permissions},
    io::Write as _,
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use baton_action_kit::{is_root, ports::reserve_port};
use baton_agent::{
    action::{ActionContext, ActionContextOptions},
    bind,
    policy::Policy,
    probe::{HealthProbe, ProbeResult},
    runner::ActionRunner,
    system::HostServiceEnvironment,
};
use baton_model::{
    action::Action,
    group::ComponentProbe,
    outcome::{TaskOutcome, TaskReport},
    time::TimeSpan,
};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    agent_process::{self, StaticSecretProvider},
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    side by side in long;
    check_fails_without_an_entry("pgbouncer.check");
    pause_is_idempotent_and_survives_agent_crash("pgbouncer.pause");
    route_is_idempotent_and_survives_agent_crash("pgbouncer.route");
}

const PSQL: &str = "/usr/lib/postgresql/15/bin/psql";
const OLD: &str = "127.0.0.1";
const NEW: &str = "127.0.0.2";
const THIRD: &str = "127.0.0.3";
const TIMEOUT: Duration = Duration::from_secs(60);
const ENTRY: &str = "orders = host=OLD port=PORT\n";

/// A PgBouncer that listens only on a socket in its directory. It is killed on drop.
struct TestPooler {
    directory: tempfile::TempDir,
    process: Option<Child>,
    listen_port: u16,
    /// Stand-ins for the servers `OLD` and `NEW`.
    servers: [TcpListener; 2],
}

impl TestPooler {
    async fn start(databases: &str) -> Option<Self> {
        if !is_root() {
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        fs::set_permissions(directory.path(), Permissions::from_mode(0o777)).expect("opened to PgBouncer's user");
        let new = TcpListener::bind((NEW, 0)).expect("a port");
        let old = TcpListener::bind((OLD, new.local_addr().expect("bound").port())).expect("the same port");
        let mut pooler = Self { directory, process: None, listen_port: 6432, servers: [old, new] };
        pooler.write(databases);
        pooler.restart().await;
        Some(pooler)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn port(&self) -> u16 {
        self.servers[0].local_addr().expect("bound").port()
    }

    fn localize(&self, text: &str) -> String {
        let text = text.replace("OLD", OLD).replace("NEW", NEW).replace("THIRD", THIRD);
        text.replace("PORT", &self.port().to_string()).replace("HOME", &self.directory.path().display().to_string())
    }

    fn file_with(&self, databases: &str) -> String {
        // A second `[pgbouncer]` would reset the settings of the first.
        let (databases, rest) = databases.split_once("[pgbouncer]\n").unwrap_or((databases, ""));
        self.localize(&format!("[databases]\n{databases}[pgbouncer]\nunix_socket_dir = HOME\nauth_type = any\n{rest}"))
    }

    fn write(&self, databases: &str) {
        fs::write(self.path("pgbouncer.ini"), self.file_with(databases)).expect("written");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("read")
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("killed");
            process.wait().expect("reaped");
        }
    }

    async fn restart(&mut self) {
        self.stop();
        // With a file `hosts`, PgBouncer resolves names differently from the agent.
        let script = "if [ -f hosts ]; then mount --bind hosts /etc/hosts || exit; fi; exec \"$@\"";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh", "/usr/sbin/pgbouncer", "-u", "postgres"]);
        command.arg(self.path("pgbouncer.ini")).current_dir(self.directory.path()).stderr(Stdio::null());
        self.process = Some(command.spawn().expect("pgbouncer is installed"));
        until("PgBouncer has loaded its file", || self.admin("SHOW VERSION").contains("PgBouncer")).await;
    }

    /// Returns the output and the error of a command on the admin console.
    fn admin(&self, statement: &str) -> String {
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--", PSQL, "-XwAt", "-U", "pgbouncer", "-c", statement]);
        command.args(["-p", &self.listen_port.to_string(), "-h"]);
        let output = command.arg(self.directory.path()).current_dir("/").output().expect("psql runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Lists the running databases as `NAME@HOST`, with `!` after those that are paused.
    fn loaded(&self) -> String {
        let describe = |line: &str| {
            let fields: Vec<&str> = line.split('|').collect();
            format!("{}@{}{}", fields[0], fields[1], if fields[fields.len() - 2] == "1" { "!" } else { "" })
        };
        let listed = self.admin("SHOW DATABASES");
        let is_own = |line: &&str| !line.starts_with("pgbouncer|") && !line.starts_with("baton_");
        listed.lines().filter(is_own).map(describe).collect::<Vec<_>>().join(" ")
    }

    /// Connects a client, which waits because the servers never answer. Returns the address that PgBouncer tries.
    async fn connect_client(&self) -> (tokio::process::Child, String) {
        let mut command = tokio::process::Command::new(PSQL);
        command.args(["-Xw", "-p", "6432", "-U", "app", "-d", "orders", "-c", "SELECT 1", "-h"]);
        let client = command.arg(self.directory.path()).stderr(Stdio::null()).kill_on_drop(true).spawn();
        until("PgBouncer has connected to a server", || self.admin("SHOW SERVERS").contains("|orders|")).await;
        let servers = self.admin("SHOW SERVERS");
        let address = [OLD, NEW].into_iter().find(|address| servers.contains(&format!("|{address}|{}|", self.port())));
        (client.expect("psql runs"), address.unwrap_or_default().to_owned())
    }

    async fn probe(&self, agent: &CrashableAgent, primary: &str) -> ProbeResult {
        let probe = ComponentProbe::parse(json!({ "pgbouncer": self.params(json!({ "primary": primary })) }));
        let mut runner = runner(agent_process::policy());
        runner.host.group_directory = agent.run_directory().parent().map(Path::to_owned);
        HealthProbe::new(&probe.expect("a probe")).expect("valid").check(&runner.context(TIMEOUT)).await
    }

    fn params(&self, mut own: Value) -> Value {
        own["pooler"] = json!({
            "psql": PSQL, "user": "postgres", "socket_dir": self.directory.path(), "port": self.listen_port,
            "config": self.path("pgbouncer.ini"), "database": "orders", "servers": [OLD, NEW, THIRD],
            "server_port": self.port(), "aliases": ["127.0.0.10/8"],
        });
        own
    }

    async fn perform(&self, agent: &CrashableAgent, action: &str, own: Value) -> TaskReport {
        agent.next_run();
        agent.perform("1", action, &self.params(own)).await
    }

    async fn move_entries(&self, agent: &CrashableAgent, from: &str, to: &str) {
        let report = self.perform(agent, "pgbouncer.route", json!({ "from": from, "primary": to })).await;
        assert!(report.outcome.is_success(), "{report:?}");
    }
}

fn runner(policy: Policy) -> ActionRunner {
    ActionRunner {
        policy: Arc::new(ArcSwap::from_pointee(policy)),
        secrets: Arc::new(StaticSecretProvider),
        host: HostServiceEnvironment::default(),
        bind: Arc::new(bind),
    }
}

#[track_caller]
fn assert_fails(report: &TaskReport, reason: &str) {
    assert!(report.fault.as_ref().is_some_and(|fault| fault.message.contains(reason)), "{reason}: {report:?}");
}

#[track_caller]
fn assert_unhealthy(result: &ProbeResult, reason: &str) {
    assert!(matches!(result, ProbeResult::Unhealthy(text) if text.contains(reason)), "{reason}: {result:?}");
}

impl Drop for TestPooler {
    fn drop(&mut self) {
        self.stop();
    }
}

#[async_trait]
impl SystemUnderTest for TestPooler {
    async fn snapshot(&self, _kept: &Path) -> String {
        self.read("pgbouncer.ini") + &self.loaded()
    }

    async fn undo(&self) {
        self.write(ENTRY);
    }

    async fn inject_failure(&self) {
        self.write("");
    }
}

async fn check_fails_without_an_entry(action: &'static str) {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    let params = pooler.params(json!({ "from": OLD, "primary": NEW }));
    CrashableAgent::new().test_check(action, params, TimeSpan::from_secs(30), &pooler).await;
}

async fn pause_is_idempotent_and_survives_agent_crash(action: &'static str) {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    let undo = ActionUndoMethod::Action(action, pooler.params(json!({ "primary": OLD, "resume": true })));
    let params = pooler.params(json!({ "primary": OLD, "wait": "30s" }));
    CrashableAgent::new().test_change(action, params, undo, &pooler).await;
}

async fn route_is_idempotent_and_survives_agent_crash(action: &'static str) {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    let undo = ActionUndoMethod::Action(action, pooler.params(json!({ "from": NEW, "primary": OLD })));
    let params = pooler.params(json!({ "from": OLD, "primary": NEW }));
    CrashableAgent::new().test_change(action, params, undo, &pooler).await;
}

#[tokio::test]
async fn only_the_host_changes_and_the_file_still_loads() {
    let Some(mut pooler) = TestPooler::start("").await else { return };
    // `MOVES` is an address that must change. The value is what it is before.
    for (databases, before) in [
        ("orders = host=MOVES port=PORT dbname=postgres pool_size=40\n", "OLD"),
        ("* = host=MOVES port=PORT\n", "OLD"),
        ("shop=port=PORT host=MOVES\nreports = host=MOVES port=PORT\n", "OLD"),
        ("; orders = host=OLD\r\n\t orders  =  host = 'MOVES'  port='PORT' \r\n# café\r\n", "OLD"),
        ("orders = connect_query='SELECT ''host=OLD ''' host=MOVES port=PORT\n", "OLD"),
        ("orders = host=MOVES port=PORT\nother = host=OLD port=1\nboth = host=OLD,NEW port=PORT\n", "OLD"),
        ("orders = host=MOVES port=PORT\nread = host=THIRD port=PORT\n* = host=127.0.0.9\n", "OLD"),
        ("orders = host=OLD port=1\norders = host=MOVES port=PORT\n", "THIRD"),
        ("orders = host=MOVES port=PORT\n", "localhost"),
        ("orders = host=NEW port=PORT\ntwice = host=MOVES port=PORT\n", "OLD,OLD"),
        ("orders = host=127.0.0.10 port=PORT\n", ""),
    ] {
        pooler.write(&databases.replace("MOVES", before));
        pooler.restart().await;
        pooler.move_entries(&CrashableAgent::new(), OLD, NEW).await;
        assert_eq!(pooler.read("pgbouncer.ini"), pooler.file_with(&databases.replace("MOVES", "NEW")));
        let reloaded = pooler.loaded();
        pooler.restart().await;
        assert_eq!(pooler.loaded(), reloaded, "{databases}");
    }
}

#[tokio::test]
async fn unusable_entry_is_refused_and_left_alone() {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    for (databases, reason) in [
        ("other = host=127.0.0.9\n", "has no entry orders"),
        ("orders = host=OLD,NEW port=PORT\n", "names several hosts"),
        ("orders = host=127.0.0.9 port=PORT\n", "points to no server of the group"),
        ("orders = dbname=orders\n", "points to no server of the group"),
        ("orders = host=OLD port=PORT ; the primary\n", "line 2 is not a valid entry"),
        ("orders = host='OLD port=PORT\n", "line 2 is not a valid entry"),
        ("%include HOME/missing.ini\n", "missing.ini does not exist"),
    ] {
        pooler.write(databases);
        for action in ["pgbouncer.check", "pgbouncer.route"] {
            let report = pooler.perform(&CrashableAgent::new(), action, json!({ "from": OLD, "primary": NEW })).await;
            assert_fails(&report, reason);
        }
        assert_eq!(pooler.read("pgbouncer.ini"), pooler.file_with(databases));
    }
}

#[tokio::test]
async fn included_file_needs_the_policy_only_if_it_has_an_entry() {
    let Some(mut pooler) = TestPooler::start(ENTRY).await else { return };
    let policy = format!("users = ['postgres']\nprograms = ['{PSQL}']\npaths = ['HOME/pgbouncer.ini']\n");
    let policy = Policy::parse(Path::new("policy.toml"), &pooler.localize(&policy)).expect("a policy");
    let runner = runner(policy);
    let check = Action::parse("pgbouncer.check", &pooler.params(json!({ "from": OLD, "primary": NEW })));
    for (main, included, is_refused) in [
        ("*", "more = host=OLD port=PORT\n", true),
        ("orders", "other = host=127.0.0.9\n", false),
        ("orders", "more = host=OLD port=PORT\n", true),
    ] {
        pooler.write(&format!("{main} = host=OLD port=PORT\n%include HOME/more.ini\n"));
        fs::write(pooler.path("more.ini"), pooler.localize(included)).expect("written");
        pooler.restart().await;
        let observed = runner.dry_run(check.as_ref().expect("valid"), TIMEOUT).await;
        assert_eq!(
            observed.as_ref().is_err_and(|fault| fault.message.contains("more.ini")),
            is_refused,
            "{observed:?}"
        );
    }
    pooler.move_entries(&CrashableAgent::new(), OLD, NEW).await;
    assert_eq!(pooler.loaded(), pooler.localize("more@NEW orders@NEW"));
}

#[tokio::test]
async fn entry_for_a_standby_stays_with_its_server() {
    let Some(pooler) = TestPooler::start(&format!("{ENTRY}read = host=NEW port=PORT\n")).await else { return };
    let agent = CrashableAgent::new();
    pooler.move_entries(&agent, OLD, NEW).await;
    pooler.move_entries(&agent, NEW, OLD).await;
    assert_eq!(pooler.loaded(), pooler.localize("orders@OLD read@NEW"));
}

#[tokio::test]
async fn entries_that_missed_a_move_follow_the_next() {
    let Some(pooler) = TestPooler::start(&format!("{ENTRY}reports = host=OLD port=PORT\n")).await else { return };
    let agent = CrashableAgent::new();
    pooler.perform(&agent, "pgbouncer.pause", json!({ "primary": OLD })).await;
    pooler.move_entries(&agent, THIRD, NEW).await;
    assert_eq!(pooler.loaded(), pooler.localize("orders@NEW reports@NEW"));
}

#[tokio::test]
async fn only_databases_of_the_primary_are_paused_and_resumed() {
    let databases = "my-shop = host=OLD port=PORT\nother = host=127.0.0.9\nread = host=THIRD port=PORT\n";
    let Some(pooler) = TestPooler::start(databases).await else { return };
    pooler.admin("PAUSE read");
    let agent = CrashableAgent::new();
    let report = pooler.perform(&agent, "pgbouncer.pause", json!({ "primary": OLD })).await;
    assert_eq!(pooler.loaded(), pooler.localize("my-shop@OLD! other@127.0.0.9 read@THIRD!"), "{report:?}");
    pooler.move_entries(&agent, OLD, NEW).await;
    assert_eq!(pooler.loaded(), pooler.localize("my-shop@NEW other@127.0.0.9 read@THIRD!"));
}

#[tokio::test]
async fn route_fails_if_the_entry_is_not_loaded_or_the_primary_does_not_answer() {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    let agent = CrashableAgent::new();
    let mut params = pooler.params(json!({ "primary": NEW }));
    fs::copy(pooler.path("pgbouncer.ini"), pooler.path("unused.ini")).expect("copied");
    params["pooler"]["config"] = json!(pooler.path("unused.ini"));
    let unloaded = agent.perform("1", "pgbouncer.route", &params).await;
    let unanswered = pooler.perform(&agent, "pgbouncer.route", json!({ "primary": THIRD })).await;
    for (report, reason) in [(unloaded, "still sends orders"), (unanswered, "cannot connect")] {
        assert_eq!(report.outcome, TaskOutcome::Failed, "{report:?}");
        assert_fails(&report, reason);
    }
}

#[tokio::test]
async fn clients_do_not_stay_on_the_cached_address_of_a_name() {
    let Some(mut pooler) = TestPooler::start("").await else { return };
    // For the agent, the name already means `OLD`, which becomes the primary.
    fs::write(pooler.path("hosts"), format!("{NEW} localhost\n")).expect("written");
    pooler.write("orders = host=localhost port=PORT user=app\n[pgbouncer]\ndns_max_ttl = 4\n");
    pooler.restart().await;
    let (client, address) = pooler.connect_client().await;
    assert_eq!(address, NEW);
    drop(client);
    fs::write(pooler.path("hosts"), format!("{OLD} localhost\n")).expect("written");
    let agent = CrashableAgent::new();
    assert_unhealthy(&pooler.probe(&agent, OLD).await, NEW);
    pooler.move_entries(&agent, NEW, OLD).await;
    // Ends the connection that is still logging in, as a real server would.
    pooler.admin("KILL orders");
    pooler.admin("RESUME orders");
    assert_eq!(pooler.connect_client().await.1, OLD);
}

#[tokio::test]
async fn check_warns_only_of_session_pools() {
    for (mode, has_warning) in [("session", true), ("transaction", false)] {
        let databases = format!("orders = host=OLD port=PORT user=app\n[pgbouncer]\npool_mode = {mode}\n");
        let Some(pooler) = TestPooler::start(&databases).await else { return };
        let _client = pooler.connect_client().await;

        let params = json!({ "from": OLD, "primary": NEW });
        let report = pooler.perform(&CrashableAgent::new(), "pgbouncer.check", params).await;
        assert!(report.outcome.is_success(), "{report:?}");
        assert_eq!(report.summary.contains("pool_mode is session"), has_warning, "{report:?}");
    }
}

#[tokio::test]
async fn name_that_tls_verifies_is_not_replaced_by_an_address() {
    let tls = "server_tls_sslmode = verify-full\nserver_tls_ca_file = /etc/ssl/certs/ca-certificates.crt\n";
    let databases = format!("orders = host=localhost port=PORT\n[pgbouncer]\n{tls}");
    let Some(pooler) = TestPooler::start(&databases).await else { return };
    let params = json!({ "from": OLD, "primary": NEW });
    assert_fails(&pooler.perform(&CrashableAgent::new(), "pgbouncer.check", params).await, "pgbouncer_host");
}

#[tokio::test]
async fn file_that_cannot_be_loaded_fails_the_check_and_the_probe() {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    let agent = CrashableAgent::new();
    for (line, reason) in [("[pgbouncer]\ndefault_poolsize = 30", "default_poolsize"), ("\"my db\" = port=1", "my db")]
    {
        pooler.write(&format!("{ENTRY}{line}\n"));
        assert_fails(&pooler.perform(&agent, "pgbouncer.check", json!({ "from": OLD, "primary": NEW })).await, reason);
        assert_unhealthy(&pooler.probe(&agent, OLD).await, reason);
    }
}

#[tokio::test]
async fn route_fails_if_the_wildcard_is_not_reloaded() {
    let Some(pooler) = TestPooler::start("* = host=OLD port=PORT\n").await else { return };
    pooler.write("[pgbouncer]\npool_mode = transacton\n[databases]\n* = host=OLD port=PORT\n");
    let params = json!({ "from": OLD, "primary": NEW });
    assert_fails(&pooler.perform(&CrashableAgent::new(), "pgbouncer.route", params).await, "still sends");
}

#[tokio::test]
async fn misspelt_key_of_a_loaded_entry_fails_the_probe() {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    pooler.write("orders = host=OLD port=PORT pool_size=50 poolsize=50\n");
    assert_unhealthy(&pooler.probe(&CrashableAgent::new(), OLD).await, "unknown key poolsize");
}

#[tokio::test]
async fn probe_fails_if_clients_do_not_get_through() {
    let databases = "orders = host=OLD port=PORT user=app\nshop = host=OLD port=PORT\n";
    let Some(pooler) = TestPooler::start(databases).await else { return };
    let agent = CrashableAgent::new();
    pooler.admin("DISABLE shop");
    assert_unhealthy(&pooler.probe(&agent, OLD).await, "shop is disabled");
    pooler.admin("ENABLE shop");
    let _client = pooler.connect_client().await;
    assert_unhealthy(&pooler.probe(&agent, OLD).await, "clients of orders wait");
}

#[tokio::test]
async fn repair_frees_pool_that_connections_to_a_lost_primary_fill() {
    /// AuthenticationOk, ParameterStatus and ReadyForQuery.
    const LOGGED_IN: &[u8] = b"R\0\0\0\x08\0\0\0\0S\0\0\0\x18server_version\x0015.0\0Z\0\0\0\x05I";
    let databases = "orders = host=OLD port=PORT user=app pool_size=1\n[pgbouncer]\nserver_tls_sslmode = disable\n";
    let Some(pooler) = TestPooler::start(databases).await else { return };
    let agent = CrashableAgent::new();
    let _hanging = pooler.connect_client().await;
    let (mut lost, _) = pooler.servers[0].accept().expect("PgBouncer's connection");
    lost.write_all(LOGGED_IN).expect("sent");
    until("the query has been sent", || pooler.admin("SHOW SERVERS").contains("|active|")).await;
    let _waiting = pooler.connect_client().await;
    until("the second client waits", || pooler.admin("SHOW CLIENTS").contains("|waiting|")).await;
    let busy = pooler.probe(&agent, OLD).await;
    assert!(matches!(busy, ProbeResult::Healthy(_)), "{busy:?}");

    pooler.write(&databases.replace("OLD", "NEW"));
    pooler.admin("RELOAD");
    assert_unhealthy(&pooler.probe(&agent, NEW).await, "fill the pool of orders");
    pooler.move_entries(&agent, NEW, NEW).await;
    assert_eq!(pooler.connect_client().await.1, NEW);
}

#[tokio::test]
async fn processes_that_share_a_port_are_moved_or_reported() {
    let (Some(mut first), Some(mut second)) = (TestPooler::start(ENTRY).await, TestPooler::start(ENTRY).await) else {
        return;
    };
    let port = reserve_port();
    let shared = format!("[pgbouncer]\nlisten_addr = OLD\nlisten_port = {port}\nso_reuseport = 1\n");
    first.write(&format!("{ENTRY}{shared}"));
    second.write(&format!("%include {}\n{shared}", first.path("pgbouncer.ini").display()));
    for pooler in [&mut first, &mut second] {
        pooler.listen_port = port;
        pooler.restart().await;
    }

    let (agent, moving) = (CrashableAgent::new(), json!({ "from": OLD, "primary": NEW }));
    assert_unhealthy(&first.probe(&agent, OLD).await, "2 processes share");
    assert_fails(&first.perform(&agent, "pgbouncer.check", moving.clone()).await, "socket_dir");

    let both = format!("{}, {}", first.directory.path().display(), second.directory.path().display());
    let perform = async |action: &str, own: Value| {
        let mut params = first.params(own);
        params["pooler"]["socket_dir"] = json!(both);
        agent.next_run();
        let report = agent.perform("1", action, &params).await;
        assert!(report.outcome.is_success(), "{report:?}");
    };
    perform("pgbouncer.check", moving.clone()).await;
    perform("pgbouncer.pause", json!({ "primary": OLD })).await;
    assert_eq!([first.loaded(), second.loaded()], [first.localize("orders@OLD!"), first.localize("orders@OLD!")]);
    perform("pgbouncer.route", moving).await;
    assert_eq!([first.loaded(), second.loaded()], [first.localize("orders@NEW"), first.localize("orders@NEW")]);

    second.stop();
    perform("pgbouncer.route", json!({ "from": NEW, "primary": OLD })).await;
    assert_eq!(first.loaded(), first.localize("orders@OLD"));
}

#[tokio::test]
async fn groups_that_share_a_file_move_at_once() {
    let Some(pooler) = TestPooler::start(ENTRY).await else { return };
    // The second group has the same hosts, and other ports.
    let new = TcpListener::bind((NEW, 0)).expect("a port");
    let port = new.local_addr().expect("bound").port();
    let runner = runner(agent_process::policy());
    let route = async |database: &str, port: u16| {
        let mut params = pooler.params(json!({ "from": OLD, "primary": NEW }));
        (params["pooler"]["database"], params["pooler"]["server_port"]) = (json!(database), json!(port));
        let action = bind(&Action::parse("pgbouncer.route", &params).expect("valid")).expect("bound");
        let directory = tempfile::tempdir().expect("a directory");
        let options = ActionContextOptions {
            task: Some(CrashableAgent::new().order("1", 1, "", &params, TimeSpan::from_secs(60)).task),
            directory: None,
            run_directory: Some(directory.path().join("1")),
            policy: runner.policy.load_full(),
            secrets: runner.secrets.clone(),
            host: runner.host.clone(),
            timeout: TIMEOUT,
            cancel: Default::default(),
            progress: None,
        };
        action.act(&ActionContext::new(options).expect("a context")).await.expect("moved");
    };
    for _ in 0..3 {
        pooler.write(&format!("{ENTRY}crm = host=OLD port={port}\n"));
        tokio::join!(route("orders", pooler.port()), route("crm", port));
        assert_eq!(pooler.loaded(), pooler.localize("crm@NEW orders@NEW"));
    }
}

#[tokio::test]
async fn restore_after_a_missed_move_moves_every_follower() {
    for main in ["orders", "sales"] {
        let databases =
            format!("{main} = host=OLD port=PORT\nshop = host=OLD port=PORT\nshop_ro = host=NEW port=PORT\n");
        let Some(pooler) = TestPooler::start(&databases).await else { return };
        let agent = CrashableAgent::new();
        let healthy = pooler.probe(&agent, OLD).await;
        assert_unhealthy(&pooler.probe(&agent, NEW).await, "entry shop points to");
        assert!(matches!(&healthy, ProbeResult::Healthy(note) if note.contains("shop_ro")), "{healthy:?}");
        pooler.perform(&agent, "pgbouncer.route", json!({ "primary": NEW })).await;
        assert_eq!(pooler.loaded(), pooler.localize(&format!("{main}@NEW shop@NEW shop_ro@NEW")));
        pooler.move_entries(&agent, NEW, OLD).await;
        assert_eq!(pooler.loaded(), pooler.localize(&format!("{main}@OLD shop@OLD shop_ro@NEW")));
    }
}

#[tokio::test]
async fn route_names_the_entries_that_cannot_follow() {
    let others = "list = host=OLD,THIRD port=PORT\nlocal = port=PORT\nsocket = host=HOME port=PORT\n";
    let Some(pooler) = TestPooler::start(&format!("{ENTRY}{others}other = host=HOME port=1\n")).await else { return };
    let report =
        pooler.perform(&CrashableAgent::new(), "pgbouncer.route", json!({ "from": OLD, "primary": NEW })).await;
    assert!(format!("{report:?}").contains("not following the primary: list, local, socket;"), "{report:?}");
}

#[tokio::test]
async fn move_does_not_resume_what_an_operator_has_paused() {
    let Some(pooler) = TestPooler::start(&format!("{ENTRY}shop = host=OLD port=PORT\n")).await else { return };
    pooler.admin("PAUSE shop");
    let agent = CrashableAgent::new();
    pooler.perform(&agent, "pgbouncer.pause", json!({ "primary": OLD })).await;
    pooler.move_entries(&agent, OLD, NEW).await;
    assert_eq!(pooler.loaded(), pooler.localize("orders@NEW shop@NEW!"));
}

#[tokio::test]
async fn without_a_file_databases_of_other_groups_are_not_paused() {
    let Some(pooler) = TestPooler::start("other = host=127.0.0.9\n").await else { return };
    let mut params = pooler.params(json!({ "primary": OLD }));
    (params["pooler"]["config"], params["pooler"]["aliases"]) = (Value::Null, json!([]));
    CrashableAgent::new().perform("1", "pgbouncer.pause", &params).await;
    assert_eq!(pooler.loaded(), "other@127.0.0.9");
}
