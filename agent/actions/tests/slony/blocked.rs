//! Tests Slony changes that are blocked by an open transaction, a reader, a deadlock or a stopped slon.

use std::time::Duration;

use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::appliances::{self, DATABASES, SlonyFixture, SlonyTestServer, signal};

/// Spawns a session that deadlocks with the drop of the Slony schema. The session locks one table, and waits until the
/// drop is blocked on that lock. It then requests a table that the drop has already locked.
async fn spawn_deadlocking_session(b: &SlonyTestServer) -> tokio::task::JoinHandle<String> {
    // PostgreSQL aborts whichever session checks for a deadlock first. This session checks much later, so the drop is
    // the one aborted.
    let user = b.client("fdb").await;
    user.batch_execute("BEGIN; SET LOCAL deadlock_timeout = '10min'; SELECT * FROM session").await.expect("a reader");
    let pid: i32 = user.query_one("SELECT pg_backend_pid()", &[]).await.expect("a row").get(0);
    let monitor = b.client("fdb").await;
    tokio::spawn(async move {
        // Find a table that the blocked schema drop has already locked. One must exist, because the table named
        // `session` is not the first that the drop locks.
        let sql = "SELECT relation::regclass::text FROM pg_locks JOIN pg_class ON pg_class.oid = relation
                    WHERE granted AND mode = 'AccessExclusiveLock' AND relkind = 'r'
                      AND pid IN (SELECT pid FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid))) LIMIT 1";
        let table: String = loop {
            match monitor.query_opt(sql, &[&pid]).await.expect("it answers") {
                Some(row) => break row.get(0),
                None => tokio::task::yield_now().await,
            }
        };
        let used = user.batch_execute(&format!("LOCK TABLE {table} IN ACCESS SHARE MODE; COMMIT")).await;
        format!("{table}: {used:?}")
    })
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn unlogged_rows_block_a_switchover_but_no_failover() {
        let fixture = SlonyFixture::replicated().await;
        let origin = fixture.a.client("edb").await;
        origin.batch_execute("CREATE UNLOGGED TABLE token AS SELECT 1").await.expect("a table");
        let mut params = json!({ "origin": fixture.a.server(), "subscriber": fixture.b.server() });
        fixture.act("slony.caught_up", params.clone()).await.expect("a failover goes on");

        params["disposable_tables"] = json!([]);
        let fault = fixture.observe("slony.caught_up", params.clone()).await.expect_err("the rows would be lost");
        assert!(fault.remedy.ends_with(r#"disposable_tables: ["edb.public.token"]"#), "{fault}");

        params["disposable_tables"] = json!(["edb.public.token"]);
        fixture.observe("slony.caught_up", params).await.expect("the table is disposable");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_slony_move_set_is_rolled_back_or_resumed() {
        let fixture = SlonyFixture::replicated().await;
        let (a, b) = (&fixture.a, &fixture.b);
        let forward = json!({ "old_origin": a.server(), "new_origin": b.server() });

        // pg_dump holds these locks. They would block the subscriber's MOVE SET after the origin has committed its own.
        let backup = b.client("edb").await;
        let share_locks = "BEGIN; LOCK _slony.sl_event_lock, _slony.sl_config_lock IN ACCESS SHARE MODE";
        backup.batch_execute(share_locks).await.expect("locked");
        let fault = fixture.assert_fails_with("slony.move_set", forward.clone(), "BTN-0770").await;
        assert!(fault.message.contains("application test) in edb on B"), "{fault}");
        fixture.act("slony.origin", json!({ "server": a.server() })).await.expect("A is still the origin");
        let both = json!({ "origin": a.server(), "subscriber": b.server() });
        fixture.act("slony.caught_up", both).await.expect("a backup halts no failover");
        backup.batch_execute("COMMIT").await.expect("ended");

        // An open transaction blocks LOCK SET, and slonik is killed while it waits.
        let holder = a.client("postgres").await;
        holder.batch_execute("BEGIN; SELECT txid_current()").await.expect("a transaction");
        let moving = {
            let context = fixture.context(CancellationToken::new(), Duration::from_secs(90));
            let action = SlonyFixture::action(
                "slony.move_set",
                json!({ "databases": ["fdb"], "old_origin": forward["old_origin"], "new_origin": forward["new_origin"] }),
            );
            tokio::spawn(async move { action.act(&context).await })
        };
        let locked = async || a.query_value::<bool>("fdb", "SELECT set_locked IS NOT NULL FROM _slony.sl_set").await;
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        while !locked().await {
            assert!(tokio::time::Instant::now() < deadline, "never locked");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let children = appliances::children(std::process::id().cast_signed());
        let slonik =
            || appliances::processes(|arguments| arguments.first().is_some_and(|name| name.ends_with("slonik")));
        let pids: Vec<i32> = slonik().into_iter().filter(|pid| children.contains(pid)).collect();
        assert_eq!(pids.len(), 1, "one slonik waits for the open transaction");
        signal(pids[0], libc::SIGKILL);
        let failure = moving.await.expect("no panic").expect_err("slonik was killed");
        assert!(failure.to_string().contains("all sets that had not moved were unlocked"), "{failure}");
        assert!(!locked().await, "the set was unlocked again");
        holder.batch_execute("COMMIT").await.expect("ended");
        a.execute("fdb", "INSERT INTO session (note) VALUES ('after')").await;

        // Simulate an agent that died and left the replication set locked on server A. When the run is aborted, it calls
        // `slony.move_set` to make A the origin again. A is still the origin, so the action only unlocks the set.
        let back = json!({ "old_origin": b.server(), "new_origin": a.server() });
        a.execute("fdb", "SELECT _slony.lockSet(1)").await;
        fixture.assert_changes("slony.move_set", back.clone()).await;
        assert!(!locked().await, "nothing was moved, and A takes writes");

        // A move that fails, here because the slon daemons are stopped, must also unlock the replication set. A later
        // attempt then succeeds.
        a.execute("fdb", "SELECT _slony.lockSet(1)").await;
        fixture.stop_slons(b).await;
        fixture.assert_fails_with("slony.move_set", forward.clone(), "BTN-0771").await;
        assert!(!locked().await, "nothing was moved, and A takes writes");
        fixture.start_slons(b).await;
        a.execute("fdb", "SELECT _slony.lockSet(1)").await;
        let observed = fixture.observe("slony.move_set", forward.clone()).await.expect("an observation");
        assert!(
            format!("{observed:?}").contains("from A, where an earlier attempt left the set locked"),
            "{observed:?}"
        );
        fixture.assert_changes("slony.move_set", forward.clone()).await;

        // Simulate a MOVE SET that was sent while the new origin's slon daemon was down. No node is then the origin. Test
        // two ways to continue. An abort must wait for that daemon and then move the set back. A retry must find that the
        // set has already moved.
        for (is_abort, next) in [(true, &forward), (false, &back)] {
            fixture.stop_slons(a).await;
            for database in DATABASES {
                let client = b.client(database).await;
                client.batch_execute("SELECT _slony.lockSet(1)").await.expect("locked");
                client.batch_execute("SELECT _slony.moveSet(1, 1)").await.expect("sent");
            }
            let observed = fixture.observe("slony.move_set", next.clone()).await.expect("an observation");
            assert!(format!("{observed:?}").contains("no node is the origin"), "{observed:?}");
            if is_abort {
                let fault = fixture.assert_fails_with("slony.move_set", next.clone(), "BTN-0772").await;
                assert!(fault.message.contains("connected to A"), "{fault}");
            }
            let (settled, ()) = tokio::join!(fixture.act("slony.move_set", next.clone()), fixture.start_slons(a));
            settled.expect("the move completes once the slon daemons run");
            fixture.assert_unchanged("slony.move_set", next.clone()).await;
        }

        // Kill the subscriber after the replication set was locked. Aborting must still work, because it needs only the
        // origin.
        a.execute("fdb", "SELECT _slony.lockSet(1)").await;
        b.kill();
        fixture.assert_changes("slony.move_set", back).await;
        assert!(!locked().await, "A takes writes");
        fixture.assert_fails_with("slony.move_set", forward, "BTN-0710").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn clients_keep_writing_while_init_waits_for_transaction() {
        let fixture = SlonyFixture::start().await;
        let a = &fixture.a;
        let (holder, client) = (a.client("fdb").await, a.client("fdb").await);
        holder.batch_execute("BEGIN; INSERT INTO session (note) VALUES ('a batch job')").await.expect("a transaction");

        let clients = async {
            // Queue behind slonik's lock request. On a slow machine, the action sees the transaction and makes none.
            let is_blocked =
                "SELECT EXISTS (SELECT 1 FROM pg_locks WHERE relation = 'session'::regclass AND NOT granted)
                OR EXISTS (SELECT 1 FROM pg_stat_activity WHERE xact_start < now() - interval '10 seconds')";
            while !client.query_one(is_blocked, &[]).await.expect("a row").get::<_, bool>(0) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let insert = "SET lock_timeout = '15s'; INSERT INTO session (note) VALUES ('a client')";
            let written = client.batch_execute(insert).await;
            holder.batch_execute("COMMIT").await.expect("ended");
            written
        };
        let init = json!({ "origin": a.server(), "primary": "A" });
        let (initialized, written) = tokio::join!(fixture.act("slony.init", init.clone()), clients);

        written.expect("the client does not wait for the open transaction");
        initialized.expect("the action continues after the commit");
        fixture.assert_unchanged("slony.init", init).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn blocked_slony_schema_drop_reports_blocking_session() {
        let fixture = SlonyFixture::replicated().await;
        let b = &fixture.b;
        fixture.stop_slons(b).await;
        let reader = b.client("fdb").await;
        reader.batch_execute("BEGIN; SELECT * FROM session").await.expect("a reader");
        let pid: i32 = reader.query_one("SELECT pg_backend_pid()", &[]).await.expect("a row").get(0);
        let blocked = json!({ "server": b.server(), "lock_timeout": "1s" });
        let fault = fixture.assert_fails_with("slony.drop", blocked.clone(), "BTN-0749").await;
        assert!(
            fault.message.contains(&format!("pid {pid} "))
                && fault.message.contains("application test")
                && fault.message.contains("SELECT pg_backend_pid"),
            "{fault}"
        );
        let state = fixture.act("slony.state", json!({ "server": b.server() })).await.expect("a state").data;
        assert_eq!(state["fdb"]["role"], "subscriber", "nothing was dropped");
        assert_eq!(state["fdb"]["view"]["sets"][0]["tables"], 3);
        let mut ending = blocked;
        ending["end_blockers"] = json!(true);
        fixture.assert_changes("slony.drop", ending).await;
        reader.query("SELECT 1", &[]).await.expect_err("the blocker was ended");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sample_survives_a_locked_table() {
        let fixture = SlonyFixture::replicated().await;
        let locker = fixture.b.client("fdb").await;
        locker.batch_execute("CREATE TABLE scratch (id int)").await.expect("a table");
        locker.batch_execute("BEGIN; LOCK scratch").await.expect("a lock");

        let context = fixture.context(CancellationToken::new(), Duration::from_secs(10));
        let action = SlonyFixture::action("slony.state", json!({ "server": fixture.b.server() }));
        let status = action.act(&context).await.expect("a sample").data["replication"].take();
        assert_eq!((&status["role"], &status["objects_unknown"]), (&json!("standby"), &json!(true)), "{status}");
        assert_eq!(status["warnings"].to_string().matches("not checked on").count(), 1, "{status}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slony_drop_is_retried_after_deadlock() {
        let fixture = SlonyFixture::replicated().await;
        let b = &fixture.b;
        fixture.stop_slons(b).await;
        // The schema drop checks for a deadlock only once, after `deadlock_timeout`. Raise that timeout, so that the other
        // session has time to create the deadlock first.
        b.execute("postgres", "ALTER DATABASE fdb SET deadlock_timeout = '3s'").await;
        let user = spawn_deadlocking_session(b).await;
        let effect = fixture.assert_changes("slony.drop", json!({ "server": b.server(), "lock_timeout": "60s" })).await;
        let used = user.await.expect("the user's session");
        assert!(used.ends_with("Ok(())"), "{used}");
        assert!(effect.summary.contains("dropped"), "{effect:?}");
    }
}
