//! Tells commits that no standby confirms from those that only end a long statement.

use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::pg::PostgresPairFixture;

const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// One statement, which begins to commit when it is ten seconds old.
const BATCH_JOB: &str = "DO $$ BEGIN
    SET synchronous_commit = remote_apply;
    PERFORM pg_sleep(10);
    FOR i IN 1..10000 LOOP INSERT INTO t VALUES (-1); COMMIT; END LOOP;
END $$";

#[tokio::test]
async fn long_statement_counts_as_stalled_only_if_its_commit_is_not_confirmed() {
    let pair = PostgresPairFixture::new().await;
    // With this delay, the job spends nearly all its time waiting for the standby.
    for (server, setting) in [(&pair.a, "synchronous_standby_names = 'b'"), (&pair.b, "recovery_min_apply_delay = 20")]
    {
        server.run(&format!("ALTER SYSTEM SET {setting}")).await.expect("a setting");
        server.run("SELECT pg_reload_conf()").await.expect("a reload");
    }
    let is_stalled = async || {
        let report = pair.agent().perform("1", "pg.state", &json!({ "server": pair.a.location() })).await;
        assert_eq!(report.data["role"], "primary", "{report:?}");
        report.data["commits_stalled"] == true
    };

    let checks = async {
        let first_commit =
            "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM t WHERE n < 0) LOOP PERFORM pg_sleep(0.1); END LOOP; END $$";
        pair.a.run(first_commit).await.expect("the job commits");
        for _ in 0..3 {
            assert!(!is_stalled().await, "the standby confirms every commit");
        }

        pair.b.run("SELECT pg_wal_replay_pause()").await.expect("a pause");
        timeout(REPORT_TIMEOUT, async { while !is_stalled().await {} }).await.expect("the stall is reported");
    };
    tokio::select! {
        ended = pair.a.run(BATCH_JOB) => panic!("the job has ended: {ended:?}"),
        () = checks => {}
    }
}
