//! Test cases for backups, restores and log shipping on simulated SQL Server processes. The snapshot covers the
//! instances' state and files. If no action can undo a change, both are restored from copies.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use async_trait::async_trait;
use baton_agent_sqlserver::client::SqlServerSession;
use baton_model::time::TimeSpan;
use baton_sqlserver::{control::SqlServerSimulationController, directory::SimulationStateDirectory};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    instances::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY},
    snapshot::{copy_directory, files_below},
};

rows! {
    side by side in slow;
    database_backup_is_idempotent("mssql.backup");
    database_restore_is_idempotent("mssql.restore");
    killing_database_connections_is_idempotent("mssql.kill_connections");
    copying_log_backups_is_idempotent("mssql.log_shipping.copy");
    applying_log_backups_is_idempotent("mssql.log_shipping.apply");
    recovering_log_shipping_secondary_is_idempotent("mssql.log_shipping.recover");
    fencing_log_shipping_primary_is_idempotent("mssql.log_shipping.fence");
    configuring_log_shipping_primary_is_idempotent("mssql.log_shipping.primary");
    configuring_log_shipping_secondary_is_idempotent("mssql.log_shipping.secondary");
    removing_log_shipping_is_idempotent("mssql.log_shipping.remove");
    log_shipping_state_check_is_read_only("mssql.log_shipping.state");
}

const SHORT: TimeSpan = TimeSpan::from_secs(20);
/// The directories that the test restores to undo a change. The agent's own files are not included.
const RESTORED_DIRECTORIES: [&str; 3] = ["world", "share", "own"];

/// Identifies the SQL statement whose executions the test counts. Holds the name of a SQL Server instance and a
/// substring of the statement.
type SqlStatementToCount = Option<(&'static str, &'static str)>;

struct LogShippingSystemUnderTest {
    fixture: LogShippingFixture,
    initial_state: tempfile::TempDir,
    counted: SqlStatementToCount,
    /// Open user sessions on the secondary instance. The snapshot records whether each is still connected.
    users: Mutex<Vec<SqlServerSession>>,
}

impl LogShippingSystemUnderTest {
    /// Saves the current state as the initial state.
    fn new(fixture: LogShippingFixture, counted: SqlStatementToCount) -> Self {
        let initial_state = tempfile::tempdir().expect("a directory");
        let directory = SimulationStateDirectory::new(fixture.path("world"));
        // Hold the lock during the copy, because the simulated instances write to their files continuously.
        let _lock = directory.lock().expect("locked");
        for directory_name in RESTORED_DIRECTORIES {
            copy_directory(&fixture.path(directory_name), &initial_state.path().join(directory_name));
        }
        Self { fixture, initial_state, counted, users: Mutex::default() }
    }

    fn params(&self, instance: &str, more: Value) -> Value {
        let mut params = json!({ "connection": self.fixture.connection(instance), "database": DATABASE });
        for (key, value) in more.as_object().expect("a map") {
            params[key] = value.clone();
        }
        params
    }

    fn describe_instances(&self) -> String {
        let directory = SimulationStateDirectory::new(self.fixture.path("world"));
        let _lock = directory.lock().expect("locked");
        let (_, state) = directory.load().expect("the simulator state");
        let mut text = String::new();
        for (name, server) in &state.servers {
            for (database, one) in &server.databases {
                let _ = writeln!(
                    text,
                    "{name} {database}: {:?} standby {:?} read only {} {:?} {:?}",
                    one.state, one.standby, one.read_only, one.access, one.recovery
                );
            }
            for one in &server.msdb.backups {
                let _ = writeln!(text, "{name} backup {} {} {} {}", one.kind, one.database, one.copy_only, one.device);
            }
            for one in &server.msdb.restores {
                let _ = writeln!(text, "{name} restore {} {} {} {}", one.kind, one.database, one.replace, one.recovery);
            }
            for one in &server.msdb.shipped_from {
                let _ = writeln!(
                    text,
                    "{name} ships {} from {} by {} to {:?} for {}",
                    one.database, one.backup_directory, one.backup_share, one.secondaries, one.retention_minutes
                );
            }
            for one in &server.msdb.shipped_to {
                let databases: Vec<_> =
                    one.databases.iter().map(|one| (&one.name, one.standby, one.restore_all)).collect();
                let _ = writeln!(
                    text,
                    "{name} takes {} of {} from {} to {} as {databases:?}",
                    one.primary_database, one.primary_server, one.source_directory, one.destination_directory
                );
            }
            let mut jobs: Vec<_> =
                server.msdb.jobs.iter().map(|job| format!("{name} job {} {}\n", job.name, job.enabled)).collect();
            jobs.sort();
            text.push_str(&jobs.concat());
        }
        text
    }
}

#[async_trait]
impl SystemUnderTest for LogShippingSystemUnderTest {
    async fn snapshot(&self, _kept: &Path) -> String {
        let mut text = self.describe_instances();
        // Record the contents of the files on the network share. For each of the secondary's local copies, record only
        // its name and whether it matches the original.
        text.push_str(&files_below(&self.fixture.path("share")));
        for name in self.fixture.files("own") {
            let beside = fs::read(self.fixture.path("share").join(&name)).ok();
            let same = beside.is_some() && fs::read(self.fixture.path("own").join(&name)).ok() == beside;
            let _ = writeln!(text, "own/{name}, as on the share: {same}");
        }
        let users = std::mem::take(&mut *self.users.lock().expect("the lock is not poisoned"));
        for mut user in users {
            let is_connected = user.batch("SELECT 1").await.is_ok();
            let _ = writeln!(text, "a user: {}", if is_connected { "is in" } else { "is out" });
            self.users.lock().expect("the lock is not poisoned").push(user);
        }
        text
    }

    fn effects(&self) -> Option<usize> {
        let (instance, what) = self.counted?;
        let received = SqlServerSimulationController::open(&self.fixture.path("world")).received(instance);
        Some(received.iter().filter(|one| one.text.contains(what)).count())
    }

    async fn undo(&self) {
        let users = std::mem::take(&mut *self.users.lock().expect("the lock is not poisoned")).len();
        for name in [PRIMARY, SECONDARY] {
            self.fixture.kill(name);
        }
        for directory_name in RESTORED_DIRECTORIES {
            fs::remove_dir_all(self.fixture.path(directory_name)).expect("removed");
            copy_directory(&self.initial_state.path().join(directory_name), &self.fixture.path(directory_name));
        }
        for name in [PRIMARY, SECONDARY] {
            self.fixture.start_instance(name).await;
        }
        until("no database is recovering", || !self.describe_instances().contains("Recovering")).await;
        for _ in 0..users {
            let user = self.fixture.session(SECONDARY, DATABASE).await.expect("a session");
            self.users.lock().expect("the lock is not poisoned").push(user);
        }
    }

    async fn inject_failure(&self) {
        self.fixture.kill(SECONDARY);
    }
}

/// Creates an environment with five log backups on the share and, if `copied`, also in the secondary's own directory.
async fn with_five_log_backups(copied: bool) -> LogShippingFixture {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.create_five_log_backups().await;
    if copied {
        copy_directory(&fixture.path("share"), &fixture.path("own"));
    }
    fixture
}

fn text(fixture: &LogShippingFixture, name: &str) -> String {
    let path: PathBuf = fixture.path(name);
    path.to_str().expect("text").to_owned()
}

async fn database_backup_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let shipped = LogShippingSystemUnderTest::new(fixture, Some((PRIMARY, "BACKUP DATABASE [mgc] TO DISK")));
    let params = shipped.params(PRIMARY, json!({ "path": text(&shipped.fixture, "share/mine.bak") }));
    // Compare file names only, because a backup contains a timestamp and its bytes differ each time.
    let named = LogShippingComparedByFileName(&shipped);
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &named).await;
}

/// Like the wrapped fixture, but its snapshot lists the files on the share by name only.
struct LogShippingComparedByFileName<'a>(&'a LogShippingSystemUnderTest);

#[async_trait]
impl SystemUnderTest for LogShippingComparedByFileName<'_> {
    async fn snapshot(&self, _kept: &Path) -> String {
        let verified = format!("{:?}\n", self.0.fixture.files("share"));
        self.0.describe_instances() + &verified
    }
    fn effects(&self) -> Option<usize> {
        self.0.effects()
    }
    async fn undo(&self) {
        self.0.undo().await;
    }
}

async fn database_restore_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::start().await;
    fixture.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
    fixture.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
    let full = text(&fixture, "own/full.bak");
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}'")]).await;
    let mut paths = vec![full];
    for number in 1..=3u32 {
        let file = format!("{}.trn", 9 - number);
        fixture.log_backup(number, "own", &file).await;
        paths.insert(0, text(&fixture, &format!("own/{file}")));
    }
    let shipped = LogShippingSystemUnderTest::new(fixture, Some((SECONDARY, "RESTORE DATABASE [mgc] FROM")));
    let params = shipped.params(SECONDARY, json!({ "paths": paths, "then": "recovery" }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn killing_database_connections_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.act(&*fixture.recover()).await.expect("online");
    let shipped = LogShippingSystemUnderTest::new(fixture, None);
    for _ in 0..2 {
        let user = shipped.fixture.session(SECONDARY, DATABASE).await.expect("a session");
        shipped.users.lock().expect("the lock is not poisoned").push(user);
    }
    let params = shipped.params(SECONDARY, json!({}));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn copying_log_backups_is_idempotent(action: &'static str) {
    let shipped = LogShippingSystemUnderTest::new(with_five_log_backups(false).await, None);
    let more = json!({ "source": text(&shipped.fixture, "share"), "destination": text(&shipped.fixture, "own") });
    let params = shipped.params(SECONDARY, more);
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn applying_log_backups_is_idempotent(action: &'static str) {
    let shipped = LogShippingSystemUnderTest::new(with_five_log_backups(true).await, Some((SECONDARY, "/a.trn' WITH")));
    let params = shipped.params(SECONDARY, json!({ "directory": text(&shipped.fixture, "own") }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn recovering_log_shipping_secondary_is_idempotent(action: &'static str) {
    let shipped =
        LogShippingSystemUnderTest::new(with_five_log_backups(false).await, Some((SECONDARY, "WITH RECOVERY")));
    let params = shipped.params(SECONDARY, json!({}));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn fencing_log_shipping_primary_is_idempotent(action: &'static str) {
    let shipped = LogShippingSystemUnderTest::new(with_five_log_backups(false).await, Some((PRIMARY, "SET READ_ONLY")));
    let params = shipped.params(PRIMARY, json!({ "replaced_at": 1 }));
    let undo =
        ActionUndoMethod::Action("mssql.log_shipping.recover", shipped.params(PRIMARY, json!({ "read_write": true })));
    CrashableAgent::new().test_change(action, params, undo, &shipped).await;
}

fn primary(shipped: &LogShippingSystemUnderTest) -> Value {
    let share = text(&shipped.fixture, "share");
    let more =
        json!({ "backup_directory": share, "backup_share": share, "every": "1h", "secondary_server": SECONDARY });
    shipped.params(PRIMARY, more)
}

fn secondary(shipped: &LogShippingSystemUnderTest) -> Value {
    let more = json!({
        "primary_server": PRIMARY, "primary_database": DATABASE, "source": text(&shipped.fixture, "share"),
        "destination": text(&shipped.fixture, "own"), "every": "1h",
    });
    shipped.params(SECONDARY, more)
}

async fn configuring_log_shipping_primary_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let shipped = LogShippingSystemUnderTest::new(fixture, Some((PRIMARY, "sp_add_log_shipping_primary_database")));
    let params = primary(&shipped);
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &shipped).await;
}

async fn configuring_log_shipping_secondary_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let shipped = LogShippingSystemUnderTest::new(fixture, Some((SECONDARY, "sp_add_log_shipping_secondary_database")));
    let undo = ActionUndoMethod::Action("mssql.log_shipping.remove", shipped.params(SECONDARY, json!({})));
    CrashableAgent::new().test_change(action, secondary(&shipped), undo, &shipped).await;
}

async fn removing_log_shipping_is_idempotent(action: &'static str) {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let setting = LogShippingSystemUnderTest::new(fixture, None);
    let set_up = setting.fixture.action("mssql.log_shipping.secondary", SECONDARY, secondary(&setting));
    setting.fixture.assert_changes(&*set_up).await;
    let shipped = LogShippingSystemUnderTest::new(
        setting.fixture,
        Some((SECONDARY, "sp_delete_log_shipping_secondary_database")),
    );
    let undo = ActionUndoMethod::Action("mssql.log_shipping.secondary", secondary(&shipped));
    let params = shipped.params(SECONDARY, json!({}));
    CrashableAgent::new().test_change(action, params, undo, &shipped).await;
}

async fn log_shipping_state_check_is_read_only(action: &'static str) {
    let shipped = LogShippingSystemUnderTest::new(LogShippingFixture::with_seeded_secondary().await, None);
    let params = shipped.params(SECONDARY, json!({}));
    CrashableAgent::new().test_check(action, params, SHORT, &shipped).await;
}
