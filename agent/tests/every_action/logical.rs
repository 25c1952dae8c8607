//! Test case for the `pg.logical.state` action, against the catalogs of a real PostgreSQL server. The states of a
//! running subscription are covered by the end-to-end tests in `tests/e2e`.

use std::path::Path;

use async_trait::async_trait;
use baton_model::{
    replication::{ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY},
    time::TimeSpan,
};
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    appliances::{PASSWORD, SlonyFixture},
    case::SystemUnderTest,
};

rows! {
    logical_state_reports_publisher_and_subscriber("pg.logical.state");
}

struct LogicalReplicationFixture(SlonyFixture);

impl LogicalReplicationFixture {
    async fn execute(&self, sql: &str) {
        self.0.a.client("fdb").await.batch_execute(sql).await.expect(sql);
    }

    /// Builds the action's parameters, with an unprivileged user.
    fn params(&self, ignore_tables: &[&str]) -> Value {
        let server = &self.0.a;
        json!({
            "connection": { "host": server.address, "port": server.port, "database": "fdb", "user": "monitor", "password": PASSWORD },
            "publication": "pub", "subscription": "sub", "slot": "sub_slot", "ignore_tables": ignore_tables,
        })
    }

    async fn status(&self, ignore_tables: &[&str]) -> ReplicationStatus {
        let data = self.0.act("pg.logical.state", self.params(ignore_tables)).await.expect("a result").data;
        assert!(data.to_string().len() < 16 * 1024, "too long for a replication status sample: {data}");
        serde_json::from_value(data[STATUS_KEY].clone()).expect("a status")
    }
}

#[async_trait]
impl SystemUnderTest for LogicalReplicationFixture {
    async fn snapshot(&self, run_directory: &Path) -> String {
        self.0.snapshot(run_directory).await
    }

    async fn inject_failure(&self) {
        self.execute("ALTER ROLE monitor NOLOGIN").await;
    }

    async fn undo(&self) {
        self.execute("ALTER ROLE monitor LOGIN").await;
    }
}

async fn logical_state_reports_publisher_and_subscriber(action: &'static str) {
    let database = LogicalReplicationFixture(SlonyFixture::start().await);
    database.execute(&format!("CREATE ROLE monitor LOGIN PASSWORD $${PASSWORD}$$")).await;
    CrashableAgent::new().test_check(action, database.params(&[]), TimeSpan::from_secs(10), &database).await;
    let status = database.status(&[]).await;
    assert_eq!(status.role, ReplicationRole::Primary);
    assert!(status.reason.contains("neither subscription sub nor publication pub"), "{status:?}");

    publisher_lists_unreplicated_data(&database).await;
    long_lists_are_shortened(&database).await;
    large_objects_are_listed_unless_ignored(&database).await;

    database.execute("CREATE SUBSCRIPTION sub CONNECTION '' PUBLICATION pub WITH (connect = false)").await;
    let status = database.status(&[]).await;
    assert_eq!((status.role, status.state), (ReplicationRole::Standby, ReplicationState::Paused));

    database.0.a.kill();
    assert_eq!(database.status(&[]).await.role, ReplicationRole::Down);
}

async fn publisher_lists_unreplicated_data(database: &LogicalReplicationFixture) {
    let schema = "CREATE TABLE parted (id int) PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF parted DEFAULT;
        CREATE UNLOGGED TABLE scratch (id int);
        CREATE SEQUENCE ticket;
        CREATE MATERIALIZED VIEW totals AS SELECT 1;
        CREATE PUBLICATION pub FOR TABLE appliance, parted, session (id, note)
            WITH (publish = 'insert, update', publish_via_partition_root)";
    database.execute(schema).await;
    let status = database.status(&[]).await;
    assert_eq!(
        Vec::from_iter(&status.objects),
        ["table public.appliance", "table public.parted", "table public.session"]
    );
    let missing_slot = "new changes (replication slot sub_slot does not exist)";
    let deletes = "DELETE statements (publication pub omits them)";
    let columns = "part of table public.session (row filter or column list)";
    assert_eq!(status.not_replicated, [missing_slot, deletes, "table public.keyless", columns]);
    let ticket = "sequence public.ticket feeds no numeric column: set it by hand after a failover";
    let [truncate, unlogged, identity, sequence, view] = &status.warnings[..] else { panic!("{status:?}") };
    assert!(truncate.starts_with("TRUNCATE is not") && identity.contains("identity: public.part."), "{status:?}");
    assert_eq!([unlogged, sequence], ["unlogged table public.scratch is not replicated", ticket]);
    assert!(view.starts_with("materialized view public.totals is not replicated"), "{view}");
    let ignoring = database.status(&["public.keyless", "public.totals"]).await;
    assert!(!ignoring.warnings.contains(view), "{ignoring:?}");
    assert_eq!(ignoring.not_replicated, [missing_slot, deletes, columns]);
}

async fn large_objects_are_listed_unless_ignored(database: &LogicalReplicationFixture) {
    let before = database.status(&[]).await.objects;
    database.execute("SELECT lo_from_bytea(5000, 'a report')").await;

    let after = database.status(&[]).await.objects;
    assert_eq!(Vec::from_iter(after.difference(&before)), ["large objects (the primary has 1, checksum 5000)"]);
    assert_eq!(database.status(&["pg_catalog.pg_largeobject"]).await.objects, before);
}

async fn long_lists_are_shortened(database: &LogicalReplicationFixture) {
    let tables: Vec<String> = (0..150).map(|number| format!("t{number:060}")).collect();
    let create: Vec<String> = tables.iter().map(|table| format!("CREATE TABLE {table} ()")).collect();
    database.execute(&create.join(";")).await;
    assert_eq!(database.status(&[]).await.not_replicated.last().expect("a list"), "142 more");

    database.execute(&format!("ALTER PUBLICATION pub ADD TABLE {}", tables.join(","))).await;
    let before = database.status(&[]).await.objects;
    assert!(before.first().is_some_and(|digest| digest.contains("153 tables")), "{before:?}");
    database.execute(&format!("ALTER TABLE {} RENAME TO renamed", tables[149])).await;
    assert_ne!(database.status(&[]).await.objects, before);
}
