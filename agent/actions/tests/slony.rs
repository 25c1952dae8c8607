//! Tests every Slony action with real servers and slon daemons. Needs the PostgreSQL server, Slony-I and root: the
//! servers refuse to run as root, so they are started as the user postgres.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use baton_test_kit::poll::block_until;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

#[path = "slony/appliances.rs"]
mod appliances;
#[path = "slony/blocked.rs"]
mod blocked;
#[path = "slony/schema_faults.rs"]
mod schema_faults;

use appliances::{DATABASES, SlonyFixture, SlonyTestServer, signal};

/// Spawns a task that inserts rows as fast as possible, and returns the ids of the acknowledged inserts.
fn writer(client: tokio_postgres::Client, stop: Arc<AtomicBool>) -> tokio::task::JoinHandle<BTreeSet<i64>> {
    tokio::spawn(async move {
        let mut acknowledged = BTreeSet::new();
        while !stop.load(Ordering::Relaxed) {
            match client
                .query_one("INSERT INTO session (note) VALUES ('it''s \\ \"a\" note, really') RETURNING id", &[])
                .await
            {
                Ok(row) => {
                    acknowledged.insert(row.get(0));
                }
                // Stop when the connection is lost. Retry after a database error, because a locked Slony set refuses
                // writes temporarily.
                Err(error) if error.as_db_error().is_none() => break,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
        acknowledged
    })
}

async fn ids(appliance: &SlonyTestServer, database: &str) -> BTreeSet<i64> {
    let rows = appliance.client(database).await.query("SELECT id FROM session", &[]).await.expect("rows");
    rows.iter().map(|row| row.get(0)).collect()
}

async fn wait_for_rows(appliance: &SlonyTestServer, database: &str, count: i64) {
    let client = appliance.client(database).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while client.query_one("SELECT count(*) FROM session", &[]).await.expect("rows").get::<_, i64>(0) < count {
        assert!(tokio::time::Instant::now() < deadline, "never: {count} rows");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn parse_inserted_ids(sql: &str) -> BTreeSet<i64> {
    let lines = sql.lines().filter_map(|line| line.strip_prefix("INSERT INTO \"public\".\"session\" "));
    lines
        .map(|line| {
            line.split("VALUES ('")
                .nth(1)
                .and_then(|rest| rest.split('\'').next())
                .expect("an id")
                .parse()
                .expect("a number")
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_server_causes_error_instead_of_hang() {
    let fixture = SlonyFixture::start().await;
    let a = &fixture.a;
    let postmaster = appliances::processes(|arguments| {
        arguments.iter().any(|one| one.starts_with(&format!("{}/A/data", fixture.home.path().display())))
    });
    assert!(!postmaster.is_empty());
    postmaster.iter().for_each(|pid| signal(*pid, libc::SIGSTOP));
    let started = std::time::Instant::now();
    let fault = fixture.assert_fails_with("slony.evidence", json!({ "server": a.server() }), "BTN-0710").await;
    assert!(started.elapsed() < Duration::from_secs(8) && fault.message.contains("frozen"), "{fault}");
    postmaster.iter().for_each(|pid| signal(*pid, libc::SIGCONT));
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_exec_runs_one_transaction_with_bound_parameters() {
    let fixture = SlonyFixture::start().await;
    let a = &fixture.a;
    let connection = json!({ "host": a.address, "port": a.port, "database": "fdb", "user": "slony", "password": appliances::PASSWORD });
    let grant = |name: &str| {
        json!({ "connection": connection,
            "statements": [
                { "sql": "UPDATE appliance SET capabilities = capabilities & 65343 WHERE name = $1", "params": ["A"], "rows": 1 },
                { "sql": "UPDATE appliance SET capabilities = capabilities | 192 WHERE name = $1", "params": [name], "rows": 1 } ],
            "unless": { "sql": "SELECT capabilities & 192 = 192 FROM appliance WHERE name = $1", "params": ["B"] } })
    };
    a.execute("fdb", "UPDATE appliance SET capabilities = 255 WHERE name = 'A'").await;
    fixture.assert_fails_with("sql.exec", grant("nobody'; DROP TABLE session; --"), "BTN-0720").await;
    let query = |expect: &str, wait: bool| {
        json!({ "connection": connection, "sql": "SELECT name, capabilities, now() AS at, 1.50::numeric AS n, ARRAY[1,2] AS list, NULL::text AS none FROM appliance ORDER BY name",
            "expect": expect, "wait": wait })
    };
    fixture
        .act("sql.query", query("rows[0].capabilities == 255 && size(rows) == 2", false))
        .await
        .expect("rolled back");
    let effect = fixture.act("sql.exec", grant("B")).await.expect("granted");
    assert_eq!(effect.data, json!({ "rows": [1, 1] }));
    let observed = fixture.observe("sql.exec", grant("B")).await;
    assert!(matches!(observed, Ok(baton_model::outcome::DryRunObservation::InPlace { .. })), "{observed:?}");
    let rows = fixture
        .act("sql.query", query("rows[0].capabilities == 63 && rows[1].capabilities == 192", false))
        .await
        .expect("as expected");
    let row: &Value = &rows.data["rows"][0];
    assert_eq!((&row["n"], &row["list"], &row["none"]), (&json!("1.50"), &json!([1, 2]), &Value::Null));
    fixture.assert_fails_with("sql.query", query("rows[0].capabilities == 1", false), "BTN-0723").await;

    // A query with `wait` retries until it sees the concurrent update. Cancelling a query also cancels it on the
    // server.
    let client = a.client("fdb").await;
    let (waited, _) = tokio::join!(fixture.act("sql.query", query("rows[0].capabilities == 7", true)), async {
        client.execute("UPDATE appliance SET capabilities = 7 WHERE name = 'A'", &[]).await.expect("set")
    });
    waited.expect("the expectation was eventually met");
    let cancel = CancellationToken::new();
    let context = fixture.context(cancel.clone(), Duration::from_secs(60));
    let sleeping =
        SlonyFixture::action("sql.query", json!({ "connection": connection, "sql": "SELECT pg_sleep(3600)::text" }));
    let running = tokio::spawn(async move { sleeping.act(&context).await });
    let sleepers = async || {
        client
            .query("SELECT FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep%' AND state = 'active'", &[])
            .await
            .expect("rows")
            .len()
    };
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while sleepers().await == 0 {
        assert!(tokio::time::Instant::now() < deadline, "the server is never asked");
        tokio::task::yield_now().await;
    }
    cancel.cancel();
    running.await.expect("no panic").expect_err("cancelled");
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while sleepers().await > 0 {
        assert!(tokio::time::Instant::now() < deadline, "the query is still running on the server");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

mod long {
    use super::*;

    /// `slony.copy` copies whole databases between servers. The vendor's manual prescribes such a copy for recovery when
    /// the old primary's database is still accessible.
    #[tokio::test(flavor = "multi_thread")]
    async fn slony_copy_transfers_everything_except_slony_schema() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        let copy = json!({ "from": a.server(), "to": b.server() });
        fixture.assert_fails_with("slony.copy", copy.clone(), "BTN-0786").await;
        fixture.stop_slons(a).await;
        fixture.stop_slons(b).await;
        // Add data that Slony would not replicate: rows in a table without a primary key, and rows written after the last
        // SYNC.
        for database in DATABASES {
            let sql = "INSERT INTO session (note) SELECT 'late ' || n FROM generate_series(1, 500) n;
                   INSERT INTO keyless VALUES ('x'), (NULL); UPDATE appliance SET capabilities = 7 WHERE name = 'B'";
            a.execute(database, sql).await;
        }
        b.execute("fdb", "INSERT INTO keyless VALUES ('only on B')").await;
        fixture.assert_changes("slony.drop", json!({ "server": b.server() })).await;
        let copied = fixture.assert_changes("slony.copy", copy.clone()).await;
        let saved = copied.data["fdb"]["saved_to"].as_str().expect("the replaced tables are saved");
        let restored = std::process::Command::new("pg_restore").args(["-f", "-", saved]).output().expect("it starts");
        assert!(String::from_utf8_lossy(&restored.stdout).contains("only on B"), "{restored:?}");
        assert_eq!(copied.data["fdb"]["sha256"].as_str().map(str::len), Some(64), "{copied:?}");
        for database in DATABASES {
            assert_eq!(ids(a, database).await, ids(b, database).await);
            let client = b.client(database).await;
            let sql =
                "SELECT to_regnamespace('_slony') IS NULL, (SELECT count(*) FROM pg_trigger WHERE tgname LIKE '\\_slony%'),
            (SELECT count(*) FROM keyless)";
            let row = client.query_one(sql, &[]).await.expect("a row");
            assert_eq!((row.get(0), row.get(1), row.get(2)), (true, 0i64, 2i64), "{database}");
            client
                .execute("INSERT INTO session (note) VALUES ('on B')", &[])
                .await
                .expect("B takes writes, with a free key");
        }
        a.execute("fdb", "SELECT lo_from_bytea(5000, 'the only difference')").await;
        let observed = format!("{:?}", fixture.observe("slony.copy", copy.clone()).await);
        assert!(observed.contains("large objects are missing"), "{observed}");
        // The checksum query uses `t` as its table alias. Create a table with a column that is also named `t`, and make the
        // servers differ only in the other column. The checksum must cover the whole row and detect the difference.
        for (appliance, note) in [(a, "of A"), (b, "of B")] {
            let sql = format!("CREATE TABLE odd (t text, note text); INSERT INTO odd VALUES ('same', '{note}')");
            appliance.execute(DATABASES[0], &sql).await;
        }
        let observed = format!("{:?}", fixture.observe("slony.copy", copy.clone()).await);
        assert!(
            observed.contains("session has 501 rows instead of 500") && observed.contains("odd has different contents"),
            "{observed}"
        );
        a.kill();
        let observed = fixture.observe("slony.copy", copy.clone()).await;
        assert!(matches!(observed, Ok(baton_model::outcome::DryRunObservation::CannotTell { .. })), "{observed:?}");
        fixture.assert_fails_with("slony.copy", copy, "BTN-0710").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn large_objects_and_dropped_tables_are_reported_until_repaired() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        let both = json!({ "origin": a.server(), "subscriber": b.server() });
        let (origin, subscriber) = (a.client("fdb").await, b.client("fdb").await);
        let status = async |server: &SlonyTestServer| {
            let state = fixture.act("slony.state", json!({ "server": server.server() })).await.expect("a state");
            state.data["replication"].clone()
        };

        origin.batch_execute("SELECT lo_from_bytea(5000, 'a report')").await.expect("written");
        assert!(status(a).await["objects"].to_string().contains("fdb's large objects"));
        fixture.assert_fails_with("slony.caught_up", both.clone(), "BTN-0791").await;
        let copy = "pg_dump --data-only --blobs --exclude-schema='*' fdb | psql -v ON_ERROR_STOP=1 -h $0 -p $1 fdb";
        let copied = std::process::Command::new("sh")
            .args(["-c", copy, b.address, b.port.to_string().as_str()])
            .envs([("PGHOST", a.address), ("PGUSER", "slony"), ("PGPASSWORD", appliances::PASSWORD)])
            .env("PGPORT", a.port.to_string())
            .output();
        assert!(copied.as_ref().is_ok_and(|output| output.status.success()), "{copied:?}");
        assert_eq!(status(a).await["objects"], status(b).await["objects"]);
        fixture.act("slony.caught_up", both.clone()).await.expect("nothing is missing");

        for client in [&origin, &subscriber] {
            client.batch_execute("DROP TABLE appliance").await.expect("dropped");
        }
        let fault = fixture.assert_fails_with("slony.columns", both.clone(), "BTN-0776").await;
        let repair = &fault.message[fault.message.find("DELETE FROM").expect("a remedy")..];
        assert!(status(a).await["warnings"].to_string().contains(repair));
        for client in [&origin, &subscriber] {
            client.batch_execute(repair).await.expect("repaired");
        }
        fixture.act("slony.columns", both).await.expect("the set matches the catalog");
        let healthy = origin.query_one("SELECT _slony.slon_node_health_check()", &[]).await.expect("a row");
        assert!(healthy.get::<_, bool>(0), "slon can restart");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn truncated_list_of_lost_rows_is_marked_incomplete() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        fixture.stop_slons(a).await;
        let evidence = fixture.act("slony.evidence", json!({ "server": b.server() })).await.expect("evidence").data;
        let sql = "INSERT INTO keyless SELECT repeat('x', 1 << 20) FROM generate_series(1, 70)";
        a.execute("fdb", sql).await;
        let lost = fixture
            .act("slony.lost_rows", json!({ "server": a.server(), "evidence": evidence }))
            .await
            .expect("a list");
        assert_eq!((&lost.data["fdb"]["complete"], &lost.data["edb"]["complete"]), (&json!(false), &json!(true)));
        assert!(lost.data["rows"] == 70 && lost.summary.contains("INCOMPLETE"), "{lost:?}");
        assert!(fixture.task_file("lost-rows-fdb.csv").contains("incomplete,,6 more rows of public.keyless"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slony_verify_detects_split_brain_missed_by_origin_check() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        // `slony.failover` is refused while the old origin is still reachable.
        let failover = json!({ "failed": a.server(), "backup": b.server() });
        fixture.assert_fails_with("slony.failover", failover.clone(), "BTN-0774").await;
        fixture.stop_slons(a).await;
        fixture.stop_slons(b).await;
        a.kill();
        fixture.assert_changes("slony.failover", failover).await;
        // Slony's FAILOVER does not fence the old origin, so after a restart it also reports that it is the origin.
        a.start();
        for appliance in [a, b] {
            fixture
                .act("slony.origin", json!({ "server": appliance.server() }))
                .await
                .expect("both nodes report that they are the origin");
        }
        let fault = fixture
            .assert_fails_with("slony.verify", json!({ "origin": b.server(), "subscriber": a.server() }), "BTN-0776")
            .await;
        assert!(fault.message.contains("split brain"), "{fault}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slony_start_is_idempotent_and_stop_kills_orphaned_workers() {
        let fixture = SlonyFixture::replicated().await;
        let b = &fixture.b;
        let start = json!({ "server": b.server(), "scripts": b.scripts() });
        let before = b.slon_pids();
        fixture.assert_unchanged("slony.start", start).await;
        assert_eq!(b.slon_pids(), before, "no second slon");
        // Kill the slon watchdog processes. Their worker processes keep running and ignore SIGTERM.
        let watchdogs: Vec<i32> = DATABASES
            .iter()
            .map(|database| {
                std::fs::read_to_string(fixture.home.path().join(format!("B/slon_{database}.pid")))
                    .expect("a pid file")
                    .trim()
                    .parse()
                    .expect("a pid")
            })
            .collect();
        watchdogs.iter().for_each(|pid| signal(*pid, libc::SIGKILL));
        block_until("the watchdogs are dead", || b.slon_pids().len() == 2);
        fixture.stop_slons(b).await;
        assert!(b.slon_pids().is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn forced_failover_lists_exactly_the_lost_rows() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        let both = json!({ "origin": a.server(), "subscriber": b.server() });
        let proven = fixture.act("slony.verify", both.clone()).await.expect("replication is proven");
        assert_eq!(
            proven.data["not_proven"].as_array().map(Vec::len),
            Some(4),
            "the keyless table of each side: {proven:?}"
        );
        fixture.act("slony.origin", json!({ "server": a.server(), "local_id": 1 })).await.expect("A is origin");
        fixture.act("slony.origin", json!({ "server": b.server(), "is": false })).await.expect("B is not");
        fixture.assert_fails_with("slony.origin", json!({ "server": b.server() }), "BTN-0741").await;

        // The origin (server A) dies while clients are writing. The subscriber's slon daemons are stopped just before that,
        // to make sure that some rows are lost.
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = Vec::new();
        for database in DATABASES {
            writers.push(writer(a.client(database).await, stop.clone()));
        }
        for database in DATABASES {
            wait_for_rows(b, database, 50).await;
        }
        let (a_slons, b_slons) = (a.slon_pids(), b.slon_pids());
        assert_eq!((a_slons.len(), b_slons.len()), (4, 4), "a watchdog and a worker for each database");
        fixture.stop_slons(b).await;
        assert_eq!(a.slon_pids(), a_slons, "the other appliance's slons were not touched");
        for database in DATABASES {
            let reached = ids(a, database).await.len() as i64;
            wait_for_rows(a, database, reached + 50).await;
        }
        a.kill();
        let mut acknowledged_per_database = Vec::new();
        for writer in writers {
            acknowledged_per_database.push(writer.await.expect("the acknowledged ids"));
        }

        let evidence = fixture.act("slony.evidence", json!({ "server": b.server() })).await.expect("evidence").data;
        // Advance the sequences by more values than the old origin can allocate during this test, even on a slow machine.
        let advance = json!({ "server": b.server(), "by": 1_000_000 });
        fixture.assert_changes("slony.advance_sequences", advance.clone()).await;
        let last: i64 = b.query_value("fdb", "SELECT last_value FROM session_id_seq").await;
        let only_fdb = json!({ "fdb": evidence["fdb"] });
        fixture
            .assert_fails_with("slony.drop", json!({ "server": b.server(), "evidence": only_fdb }), "BTN-0748")
            .await;
        let state = fixture.act("slony.state", json!({ "server": b.server() })).await.expect("a state").data;
        assert_eq!(state["fdb"]["role"], "subscriber", "nothing was dropped");
        fixture.assert_changes("slony.drop", json!({ "server": b.server(), "evidence": evidence })).await;
        fixture.assert_unchanged("slony.advance_sequences", advance).await;
        let after: i64 = b.query_value("fdb", "SELECT last_value FROM session_id_seq").await;
        assert_eq!(last, after, "moved once");

        fixture.assert_fails_with("slony.init", json!({ "origin": b.server(), "primary": "A" }), "BTN-0740").await;
        let baton = async || b.query_value::<bool>("fdb", "SELECT to_regnamespace('baton') IS NOT NULL").await;
        assert!(baton().await, "Baton's schema records the sequence advance");
        fixture.assert_changes("slony.init", json!({ "origin": b.server(), "primary": "B" })).await;
        assert!(!baton().await, "Baton's schema is gone after re-initialization");
        fixture.act("slony.origin", json!({ "server": b.server(), "local_id": 1 })).await.expect("B is node 1");
        fixture.act("slony.verify", json!({ "origin": b.server() })).await.expect("the origin's side is proven");
        for database in DATABASES {
            b.execute(database, "INSERT INTO session (note) VALUES ('on B')").await;
        }

        // The old origin restarts with its slon daemons, and wrongly accepts a write.
        a.start();
        let late = a.query_value("fdb", "INSERT INTO session (note) VALUES ('late') RETURNING id").await;
        acknowledged_per_database[0].insert(late);
        let lost = json!({ "server": a.server(), "evidence": evidence });
        fixture.assert_fails_with("slony.lost_rows", lost.clone(), "BTN-0782").await;
        fixture.stop_slons(a).await;
        let report = fixture.act("slony.lost_rows", lost.clone()).await.expect("the list").data;
        for (database, acknowledged) in DATABASES.iter().zip(&acknowledged_per_database) {
            let survived = ids(b, database).await;
            let expected: BTreeSet<i64> = acknowledged.difference(&survived).copied().collect();
            let listed = parse_inserted_ids(&fixture.task_file(&format!("lost-rows-{database}.sql")));
            assert!(
                expected.len() >= 50 && expected.is_subset(&listed),
                "every acknowledged row that B lacks is listed"
            );
            // The list of lost rows may contain one row that the writer did not record. That row was committed on the old
            // origin, but the crash prevented the acknowledgement.
            let unacknowledged: Vec<i64> = listed.difference(&expected).copied().collect();
            let on_a = ids(a, database).await;
            assert!(
                unacknowledged.len() <= 1 && unacknowledged.iter().all(|id| on_a.contains(id)),
                "{unacknowledged:?}"
            );
            assert_eq!(report[database]["tables"]["public.session"]["inserted"], json!(listed.len()));
            assert_eq!(fixture.task_file(&format!("lost-rows-{database}.csv")).lines().count(), listed.len() + 1);
        }
        let counted: u64 = DATABASES.iter().map(|database| report[*database]["count"].as_u64().expect("a count")).sum();
        assert_eq!(report["rows"], json!(counted), "runbooks check this total before continuing");
        let swapped = json!({ "origin": a.server(), "subscriber": b.server(), "primary": "A" });
        fixture.assert_fails_with("slony.subscribe", swapped, "BTN-0766").await;
        let join = json!({ "origin": b.server(), "subscriber": a.server(), "primary": "B" });
        fixture.assert_fails_with("slony.join", join.clone(), "BTN-0765").await;
        fixture
            .assert_fails_with("slony.drop", json!({ "server": a.server(), "evidence": evidence }), "BTN-0748")
            .await;
        fixture.assert_changes("slony.drop", json!({ "server": a.server(), "evidence": report })).await;

        // Rerun the steps that rejoin the old origin, starting with `slony.lost_rows`. Do this twice: after the Slony
        // schema was dropped, and again after the node has joined.
        let listed = fixture.task_file("lost-rows-fdb.sql");
        fixture.clear_task_directory();
        let again = fixture.act("slony.lost_rows", lost.clone()).await.expect("listed before");
        assert_eq!(again.data, report);
        assert!(again.summary.contains("listed earlier"), "{}", again.summary);
        assert_eq!(fixture.task_file("lost-rows-fdb.sql"), listed);
        fixture.assert_unchanged("slony.drop", json!({ "server": a.server(), "evidence": report })).await;
        fixture.assert_changes("slony.join", join.clone()).await;
        let again = fixture.act("slony.lost_rows", lost.clone()).await.expect("listed before").data;
        assert_eq!(again["rows"], report["rows"]);
        fixture.assert_fails_with("slony.drop", json!({ "server": a.server(), "evidence": report }), "BTN-0748").await;
        fixture.assert_changes("slony.drop", json!({ "server": a.server(), "evidence": again })).await;
        // The list of lost rows is saved for one specific `slony.evidence` result. Modify that result, so that
        // `slony.lost_rows` finds no saved list for it and fails.
        let mut foreign = evidence.clone();
        foreign["fdb"]["applied"]["seqno"] = json!(1);
        fixture
            .assert_fails_with("slony.lost_rows", json!({ "server": a.server(), "evidence": foreign }), "BTN-0783")
            .await;

        fixture.assert_changes("slony.join", join.clone()).await;
        let turned = json!({ "origin": a.server(), "subscriber": b.server(), "primary": "B" });
        fixture.assert_fails_with("slony.subscribe", turned, "BTN-0740").await;
        fixture.assert_fails_with("slony.subscribe", join.clone(), "BTN-0767").await;
        fixture.start_slons(b).await;
        fixture.start_slons(a).await;
        let copied = fixture.assert_changes("slony.subscribe", join).await;
        assert!(copied.summary.contains("rows in 3 tables were replaced"), "{}", copied.summary);
        let back = json!({ "origin": b.server(), "subscriber": a.server() });
        fixture.act("slony.verify", back.clone()).await.expect("replication is proven the other way");
        fixture.act("slony.caught_up", back).await.expect("caught up");

        // Replay the lost rows on the new origin. Their original primary keys must still be free.
        for (database, acknowledged) in DATABASES.iter().zip(&acknowledged_per_database) {
            let sql = fixture.task_file(&format!("lost-rows-{database}.sql"));
            b.execute(database, &sql).await;
            assert!(acknowledged.is_subset(&ids(b, database).await), "nothing is lost any more");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slony_switchover_and_switchback_lose_no_concurrent_writes() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        let forward = json!({ "old_origin": a.server(), "new_origin": b.server() });
        let back = json!({ "old_origin": b.server(), "new_origin": a.server() });

        // A stopped slon daemon is detected before anything is locked.
        fixture.stop_slons(b).await;
        fixture.assert_fails_with("slony.move_set", forward.clone(), "BTN-0771").await;
        a.execute("fdb", "INSERT INTO session (note) VALUES ('still')").await;
        fixture.start_slons(b).await;

        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = Vec::new();
        for appliance in [a, b] {
            writers.push(writer(appliance.client("fdb").await, stop.clone()));
        }
        wait_for_rows(b, "fdb", 20).await;
        let moved = fixture.assert_changes("slony.move_set", forward.clone()).await;
        assert!(moved.data["outage_ms"].as_u64().is_some_and(|outage| outage > 0), "{moved:?}");
        fixture.act("slony.verify", json!({ "origin": b.server(), "subscriber": a.server() })).await.expect("proven");
        // A slon daemon that loses its connection reconnects after ten seconds, and the action waits for it.
        let lost = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
                WHERE datname = current_database() AND application_name LIKE 'slon.local%'";
        assert_ne!(a.client("fdb").await.execute(lost, &[]).await.expect("ended"), 0, "sessions of A's slon");
        fixture.assert_changes("slony.move_set", back).await;
        stop.store(true, Ordering::Relaxed);
        let mut acknowledged = BTreeSet::new();
        for writer in writers {
            acknowledged.extend(writer.await.expect("the acknowledged ids"));
        }
        fixture
            .act("slony.caught_up", json!({ "origin": a.server(), "subscriber": b.server() }))
            .await
            .expect("caught up");
        for appliance in [a, b] {
            let missing: Vec<i64> = acknowledged.difference(&ids(appliance, "fdb").await).copied().collect();
            assert!(missing.is_empty(), "{} lacks {missing:?} of {}", appliance.name, acknowledged.len());
        }
    }
}
