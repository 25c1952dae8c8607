//! Tests what `slony.state` reports after schema changes, which Slony does not replicate.

mod long {
    use baton_model::{
        database::{Database as _, Reported, ServerSample},
        ids::HostName,
        replication::ReplicationState,
    };
    use serde_json::{Value, json};

    use crate::appliances::{SlonyFixture, SlonyTestServer};

    /// Lists what the samples of both servers hold against a switchover.
    async fn find_obstacles(fixture: &SlonyFixture) -> Vec<String> {
        let sample = async |server: &SlonyTestServer| {
            fixture.act("slony.state", json!({ "server": server.server() })).await.expect("a sample").data
        };
        let (of_origin, of_subscriber) = (sample(&fixture.a).await, sample(&fixture.b).await);
        let host = HostName::new("h1").expect("a name");
        let read = |data: &Value| {
            let sample = ServerSample { host: &host, data, primary: Some(&of_origin), peers: &[], databases: &[] };
            Reported { identifies_primary: true }.read(&sample).expect("a report")
        };
        let (origin, report) = (read(&of_origin).status, read(&of_subscriber));
        let subscriber = report.status;

        let mut obstacles = [origin.not_replicated, subscriber.not_replicated].concat();
        obstacles.extend(origin.objects.difference(&subscriber.objects).cloned());
        obstacles.extend((origin.columns != subscriber.columns).then(|| "other columns".to_owned()));
        obstacles.extend((subscriber.state == ReplicationState::Broken).then_some(subscriber.reason));
        obstacles.extend(report.drawback);
        obstacles
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn schema_change_on_one_node_is_reported_until_undone() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a.client("fdb").await, &fixture.b.client("fdb").await);
        // The same default is printed differently with these settings.
        let settings = "ALTER DATABASE fdb SET timezone = 'Asia/Tokyo'; ALTER DATABASE fdb SET datestyle = 'ISO, DMY'";
        b.batch_execute(settings).await.expect(settings);
        let set_default = "ALTER TABLE session ALTER COLUMN at SET DEFAULT timestamptz '2030-01-02 00:00+00'";
        a.batch_execute(set_default).await.expect(set_default);
        assert!(find_obstacles(&fixture).await.concat().contains("partition of table fdb.public.session"));
        b.batch_execute(set_default).await.expect(set_default);

        for (node, change, expected, undo) in [
            (a, "CREATE TABLE upgrade (id int PRIMARY KEY)", "table fdb.public.upgrade", "DROP TABLE upgrade"),
            (b, "CREATE TABLE upgrade (id int PRIMARY KEY)", "table fdb.public.upgrade", "DROP TABLE upgrade"),
            (a, "CREATE SEQUENCE s", "sequence fdb.public.s", "DROP SEQUENCE s"),
            (a, "INSERT INTO keyless VALUES ('a row')", "public.keyless (give it a primary key", "DELETE FROM keyless"),
            (a, "ALTER TABLE session ADD code text", "a schema change in fdb", "ALTER TABLE session DROP code"),
            (
                b,
                "ALTER TABLE session ALTER note TYPE varchar",
                "other columns",
                "ALTER TABLE session ALTER note TYPE text",
            ),
            (
                b,
                "ALTER TABLE session RENAME TO gone",
                "fdb is missing public.session",
                "ALTER TABLE gone RENAME TO session",
            ),
            (
                a,
                "ALTER TABLE session DISABLE TRIGGER _slony_logtrigger",
                "table fdb.public.session",
                "ALTER TABLE session ENABLE TRIGGER _slony_logtrigger",
            ),
            (
                b,
                "ALTER TABLE session DISABLE TRIGGER _slony_denyaccess",
                "may have diverged",
                "ALTER TABLE session ENABLE TRIGGER _slony_denyaccess",
            ),
            (
                b,
                "UPDATE _slony.sl_subscribe SET sub_active = false",
                "subscription of fdb is not active",
                "UPDATE _slony.sl_subscribe SET sub_active = true",
            ),
        ] {
            node.batch_execute(change).await.expect(change);
            let obstacles = find_obstacles(&fixture).await;
            assert!(obstacles.concat().contains(expected), "{change}: {obstacles:?}");

            node.batch_execute(undo).await.expect(undo);
            assert_eq!(find_obstacles(&fixture).await, [""; 0], "{undo}");
        }
    }
}
