//! `pg.rehearse` has no effect that could be observed, so this checks what it reports and what it leaves behind. The
//! healing tests kill its agent.

use std::fs;

use baton_model::outcome::TaskOutcome;
use serde_json::json;

use super::pg::PostgresPairFixture;

const INDEX_THAT_MISSES_ROWS: &str = "CREATE FUNCTION key(n int) RETURNS int IMMUTABLE RETURN n;
    CREATE INDEX ON t (key(n));
    CREATE OR REPLACE FUNCTION key(n int) RETURNS int IMMUTABLE RETURN -n";

rows! {
    side by side in long;
    rehearsal_passes_only_on_a_sound_copy_of_a_standby("pg.rehearse");
}

async fn rehearsal_passes_only_on_a_sound_copy_of_a_standby(rehearse: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let (agent, directory) = (pair.agent(), pair.home.path().join("copies"));
    fs::create_dir(&directory).expect("made");
    let link = format!("cp -a {0}/base {0}/global $PGDATA; ln -s {0}/pg_wal $PGDATA", pair.b.data().display());
    let cases = [
        ("", &pair.a, json!([]), "is not a running standby"),
        ("", &pair.b, json!(["/bin/sh", "-c", link]), "pg_wal leads to"),
        ("", &pair.b, json!([]), "5 checks passed"),
        (INDEX_THAT_MISSES_ROWS, &pair.b, json!([]), "t_key_idx in postgres"),
    ];
    for (sql, server, restore, expected) in cases {
        if !sql.is_empty() {
            pair.a.run(sql).await.expect("a change");
            pair.a.run("CHECKPOINT").await.expect("a checkpoint");
            pair.a.wait_for_standbys(1).await.expect("the standby has replayed both");
        }
        agent.next_run();
        let params = json!({
            "server": server.location(), "directory": directory, "share_volume": true, "min_free": "1MiB",
            "primary": { "host": pair.a.address, "port": pair.a.port, "user": "postgres" },
            "restore": restore, "psql": "/usr/bin/psql", "checks": [{ "name": "Rows", "sql": "SELECT count(*) = 100 FROM t" }],
        });
        let report = agent.perform("1", rehearse, &params).await;
        assert!(report.summary.contains(expected), "{report:?}");
        assert_eq!(report.outcome == TaskOutcome::Changed, expected.ends_with("passed"));
        assert_eq!(fs::read_dir(&directory).expect("readable").count(), 0);
    }
}
