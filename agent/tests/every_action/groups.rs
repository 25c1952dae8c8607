//! Test cases for SQL Server availability group actions, on simulated instances that each run as a process. If no
//! action can undo a change, the test restores the instances' files.

use std::{fmt::Write as _, fs, path::Path};

use async_trait::async_trait;
use baton_model::{outcome::TaskOutcome, time::TimeSpan};
use baton_sqlserver::world::group::AvailabilityGroupClusterType;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    lab::{INSTANCE_NAMES, SqlServerFixture, SqlServerFixtureConfig},
    snapshot::copy_directory,
};

rows! {
    side by side in long;
    availability_group_failover_is_idempotent("mssql.ag.failover");
    forced_availability_group_failover_is_idempotent("mssql.ag.force_failover");
    suspending_data_movement_is_idempotent("mssql.ag.suspend");
    resuming_data_movement_is_idempotent("mssql.ag.resume");
    setting_replica_availability_mode_is_idempotent("mssql.ag.set_mode");
    removing_database_from_availability_group_is_idempotent("mssql.ag.leave");
    joining_database_to_availability_group_is_idempotent("mssql.ag.join");
    applying_later_log_backups_is_idempotent("mssql.ag.apply_logs");
    fencing_replaced_primary_is_idempotent("mssql.ag.fence");
    demoting_former_primary_is_idempotent("mssql.ag.demote");
    requiring_secondaries_is_idempotent("mssql.ag.require_secondaries");
    adding_database_to_availability_group_is_idempotent("mssql.ag.add");
    availability_group_checks_are_read_only("mssql.ag.synchronized", "mssql.ag.role", "mssql.ag.sample");
}

const SHORT: TimeSpan = TimeSpan::from_secs(20);

struct AvailabilityGroupFixture {
    sql_server: SqlServerFixture,
    initial_state: tempfile::TempDir,
    counted_statement: &'static str,
    /// The instance that is down in the initial state.
    down_instance: Option<&'static str>,
    /// The instance whose replica is offline in the initial state.
    offline_instance: Option<&'static str>,
    /// The SQL Server instance that the test kills when it needs a read-only check action to fail.
    instance_to_kill: Option<&'static str>,
}

impl AvailabilityGroupFixture {
    /// Creates the fixture, and saves the current state of the SQL Server instances so that the test can restore it
    /// later.
    async fn new(lab: SqlServerFixture, counted: &'static str) -> Self {
        let group = Self {
            sql_server: lab,
            initial_state: tempfile::tempdir().expect("a directory"),
            counted_statement: counted,
            down_instance: None,
            offline_instance: None,
            instance_to_kill: None,
        };
        for name in INSTANCE_NAMES {
            group.sql_server.kill(name);
        }
        copy_directory(&group.sql_server.fixture.path("world"), group.initial_state.path());
        group.restart_instances().await;
        group
    }

    async fn healthy(counted: &'static str) -> Self {
        let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
        Self::new(lab, counted).await
    }

    async fn restart_instances(&self) {
        for name in INSTANCE_NAMES {
            self.sql_server.start_instance(name);
        }
        self.sql_server.wait_until_healthy().await;
        if let Some(dead) = self.down_instance {
            self.sql_server.kill(dead);
        }
        if let Some(offline) = self.offline_instance {
            self.sql_server
                .control
                .change(|world| world.take_offline(offline, "ag1"))
                .expect("changed")
                .expect("offline");
        }
    }

    fn params(&self, name: &str, more: Value) -> Value {
        self.sql_server.params_for(name, more)
    }
}

#[async_trait]
impl SystemUnderTest for AvailabilityGroupFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        let world = self.sql_server.control.world().expect("the simulator state");
        let group = &world.groups["ag1"];
        let mut text = String::new();
        for name in INSTANCE_NAMES {
            let member = &group.store.members[name];
            let _ = writeln!(
                text,
                "{name}: {:?} {:?} {:?}",
                group.replicas[name].role, member.availability, member.failover
            );
            for (database, one) in &world.servers[name].databases {
                let hadr = one.hadr.as_ref();
                let suspended = hadr.map(|hadr| hadr.suspended.is_some());
                let _ = writeln!(text, "{name} {database}: in the group {}, suspended {suspended:?}", hadr.is_some());
            }
        }
        let _ = writeln!(text, "required secondaries: {}", group.store.required_synchronized);
        let _ = writeln!(text, "restores: {}", world.servers["S3"].msdb.restores.len());
        let _ = writeln!(text, "databases: {:?}", group.store.databases.keys().collect::<Vec<_>>());
        text
    }

    fn effects(&self) -> Option<usize> {
        (!self.counted_statement.is_empty()).then(|| self.sql_server.statement_count(self.counted_statement))
    }

    async fn undo(&self) {
        for name in INSTANCE_NAMES {
            self.sql_server.kill(name);
        }
        let world = self.sql_server.fixture.path("world");
        fs::remove_dir_all(&world).expect("removed");
        copy_directory(self.initial_state.path(), &world);
        self.restart_instances().await;
    }

    async fn inject_failure(&self) {
        self.sql_server.kill(self.instance_to_kill.expect("an instance to kill"));
    }
}

async fn availability_group_failover_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("] FAILOVER").await;
    let undo = ActionUndoMethod::Action("mssql.ag.failover", group.params("S1", json!({})));
    CrashableAgent::new().test_change(action, group.params("S2", json!({})), undo, &group).await;
}

async fn forced_availability_group_failover_is_idempotent(action: &'static str) {
    let mut group = AvailabilityGroupFixture::healthy("FORCE_FAILOVER_ALLOW_DATA_LOSS").await;
    group.down_instance = Some("S1");
    group.sql_server.kill("S1");
    let params = group.params("S3", json!({ "accept_data_loss": true }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn suspending_data_movement_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("SET HADR SUSPEND").await;
    let of = || group.params("S2", json!({ "databases": ["db1"] }));
    let undo = ActionUndoMethod::Action("mssql.ag.resume", of());
    CrashableAgent::new().test_change(action, of(), undo, &group).await;
}

async fn resuming_data_movement_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("SET HADR RESUME").await;
    let of = || group.params("S2", json!({ "databases": ["db1"] }));
    CrashableAgent::new().prepare("mssql.ag.suspend", &of()).await;
    let undo = ActionUndoMethod::Action("mssql.ag.suspend", of());
    CrashableAgent::new().test_change(action, of(), undo, &group).await;
}

async fn setting_replica_availability_mode_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("MODIFY REPLICA").await;
    let of = |availability: &str| group.params("S3", json!({ "availability": availability }));
    let undo = ActionUndoMethod::Action("mssql.ag.set_mode", of("asynchronous"));
    CrashableAgent::new().test_change(action, of("synchronous"), undo, &group).await;
}

async fn removing_database_from_availability_group_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("SET HADR OFF").await;
    let of = || group.params("S3", json!({ "database": "db2" }));
    let undo = ActionUndoMethod::Action("mssql.ag.join", of());
    CrashableAgent::new().test_change(action, of(), undo, &group).await;
}

async fn joining_database_to_availability_group_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("SET HADR AVAILABILITY GROUP").await;
    let of = || group.params("S3", json!({ "database": "db2" }));
    CrashableAgent::new().prepare("mssql.ag.leave", &of()).await;
    let undo = ActionUndoMethod::Action("mssql.ag.leave", of());
    CrashableAgent::new().test_change(action, of(), undo, &group).await;
}

async fn applying_later_log_backups_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("RESTORE LOG").await;
    let params = group.params("S3", json!({ "database": "db2" }));
    let [primary, secondary] = ["S1", "S3"].map(|name| group.params(name, json!({}))["connection"].take());
    // These files go when the fixture is restored.
    let [full, log] = ["full.bak", "log.trn"].map(|name| group.sql_server.fixture.path("world").join(name));

    let setup = [
        ("mssql.ag.leave", params.clone()),
        ("mssql.backup", json!({ "connection": primary, "database": "db2", "path": full })),
        ("mssql.restore", json!({ "connection": secondary, "database": "db2", "paths": [full], "replace": true })),
        ("mssql.backup", json!({ "connection": primary, "database": "db2", "path": log, "kind": "log" })),
    ];
    CrashableAgent::new().test_change_after(&setup, action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn fencing_replaced_primary_is_idempotent(action: &'static str) {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::None)).await;
    let mut group = AvailabilityGroupFixture::new(lab, "").await;
    let params = group.params("S1", json!({ "primary": "S2" }));

    // S2 is a secondary, so S1 is the only primary.
    assert_eq!(CrashableAgent::new().perform("0", action, &params).await.outcome, TaskOutcome::Unchanged);
    assert!(group.sql_server.control.world().expect("the simulator state").accepts_writes("S1", "db1"));

    group.down_instance = Some("S2");
    group.undo().await;
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn demoting_former_primary_is_idempotent(action: &'static str) {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::None)).await;
    let mut group = AvailabilityGroupFixture::new(lab, "").await;
    group.offline_instance = Some("S2");
    group.undo().await;

    let params = group.params("S2", json!({ "primary": "S1" }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn requiring_secondaries_is_idempotent(action: &'static str) {
    let group = AvailabilityGroupFixture::healthy("TO_COMMIT =").await;
    let params = group.params("S1", json!({ "count": 1 }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn adding_database_to_availability_group_is_idempotent(action: &'static str) {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc)).await;
    let made = lab.control.change(|world| {
        world.create_database("S1", "db3");
        let database = world.database_mut("S1", "db3").expect("made just now");
        database.last_full_backup = Some(database.end);
    });
    made.expect("changed");
    let group = AvailabilityGroupFixture::new(lab, "ADD DATABASE").await;
    let params = group.params("S2", json!({ "database": "db3" }));
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &group).await;
}

async fn availability_group_checks_are_read_only(synchronized: &'static str, role: &'static str, sample: &'static str) {
    let mut group = AvailabilityGroupFixture::healthy("").await;
    group.instance_to_kill = Some("S2");
    CrashableAgent::new().test_check(synchronized, group.params("S2", json!({})), SHORT, &group).await;
    let params = group.params("S2", json!({ "is": "secondary" }));
    CrashableAgent::new().test_check(role, params, SHORT, &group).await;
    CrashableAgent::new().test_check(sample, group.params("S2", json!({})), SHORT, &group).await;
}
