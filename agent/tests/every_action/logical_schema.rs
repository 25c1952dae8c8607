//! Tests what `pg.logical.state` reports after schema changes, which logical replication does not carry.

mod long {
    use baton_model::{
        database::{Database as _, Reported, ServerSample},
        ids::HostName,
    };
    use serde_json::{Value, json};

    use crate::appliances::{PASSWORD, SlonyFixture, SlonyTestServer};

    async fn execute(server: &SlonyTestServer, sql: &str) {
        server.client("fdb").await.batch_execute(sql).await.expect(sql);
    }

    async fn sample(fixture: &SlonyFixture, server: &SlonyTestServer) -> Value {
        let connection = json!({
            "host": server.address, "port": server.port, "database": "fdb", "user": "slony", "password": PASSWORD,
        });
        let params = json!({ "connection": connection, "publication": "pub", "subscription": "sub", "slot": "sub" });
        fixture.act("pg.logical.state", params).await.expect("a sample").data
    }

    /// The sample reads only catalogs, so the subscription need not run, and any kind of slot will do.
    async fn subscribe(fixture: &SlonyFixture) {
        execute(&fixture.a, "SELECT pg_create_physical_replication_slot('sub')").await;
        execute(&fixture.a, "CREATE PUBLICATION pub FOR ALL TABLES").await;

        let password = PASSWORD.replace('\\', r"\\").replace('\'', r"\'");
        let source = format!("{}dbname=fdb user=slony password='{password}'", fixture.a.conninfo_prefix());
        let options = "create_slot = false, enabled = false, copy_data = false";
        let create = format!("CREATE SUBSCRIPTION sub CONNECTION $${source}$$ PUBLICATION pub WITH ({options})");
        execute(&fixture.b, &create).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn column_changes_are_reported_until_both_servers_have_them() {
        let fixture = SlonyFixture::start().await;
        let (a, b, host) = (&fixture.a, &fixture.b, HostName::new("h1").expect("a name"));
        subscribe(&fixture).await;

        // Each row says whether the columns differ afterwards, and whether their definitions do.
        for (server, change, expected) in [
            (a, "ADD scope text NOT NULL DEFAULT 'all'", (true, true)),
            (b, "ADD scope text NOT NULL DEFAULT 'all'", (false, false)),
            (a, "ALTER scope SET DEFAULT 'none'", (false, true)),
            (b, "ALTER scope SET DEFAULT 'none'", (false, false)),
            (b, "ADD one int, ADD two int", (true, false)),
            (a, "ADD two int, ADD one int", (false, false)),
        ] {
            execute(server, &format!("ALTER TABLE session {change}")).await;
            let (primary, data) = (sample(&fixture, a).await, sample(&fixture, b).await);

            let standby =
                ServerSample { host: &host, data: &data, primary: Some(&primary), peers: &[], databases: &[] };
            let report = Reported { identifies_primary: false }.read(&standby).expect("a report");
            let columns_differ = primary["replication"]["columns"] != data["replication"]["columns"];
            assert_eq!((columns_differ, report.drawback.is_some()), expected, "{change}: {primary} {data}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deferrable_key_does_not_count_as_replica_identity() {
        let fixture = SlonyFixture::start().await;
        execute(&fixture.a, "CREATE TABLE step (id int PRIMARY KEY DEFERRABLE); CREATE PUBLICATION pub FOR TABLE step")
            .await;

        let warnings = sample(&fixture, &fixture.a).await["replication"]["warnings"].to_string();
        assert!(warnings.contains("ALTER TABLE public.step REPLICA IDENTITY FULL"), "{warnings}");
    }
}
