//! Stops, starts and promotes servers that have a WAL archive.

use std::fs;

use baton_lab::postgresql::servers;
use baton_model::replication::ReplicaState;
use serde_json::json;

use crate::{
    pg::PostgresPairFixture,
    pg_healing::{execute, perform, query, quorum, restart_with},
    pg_leftovers::{assert_replicates, follow_params},
};

#[tokio::test]
async fn primary_serves_while_its_stop_waits_for_the_archiver() {
    let pair = PostgresPairFixture::new().await;
    let command = "grep -q stopping postmaster.pid && echo %f >>../late; sleep 2";
    restart_with(&pair.a, &format!("archive_mode = on\narchive_command = '{command}'"));
    for _ in 0..10 {
        execute(&pair.a, "INSERT INTO t VALUES (0); SELECT pg_switch_wal()").await;
    }

    perform(&pair.agent(), "replica.stop", &pair.a, json!({ "checkpoint": true })).await;

    let late = fs::read_to_string(pair.a.home.join("late")).unwrap_or_default();
    assert!(late.lines().count() <= 3, "archived during the shutdown: {late}");
}

#[tokio::test]
async fn servers_start_although_the_archive_has_an_abandoned_timeline() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    for server in [a, b] {
        restart_with(server, &format!("restore_command = 'cp {}/%f %p'", a.home.display()));
    }

    // The history of a standby that was promoted by mistake, after the primary's last checkpoint.
    execute(a, "CHECKPOINT").await;
    let fork = query(a, "pg_current_wal_lsn()").await.expect("a position");
    execute(a, "INSERT INTO t VALUES (-1)").await;
    a.wait_for_standbys(1).await.expect("the standby has passed the fork");
    execute(b, "CHECKPOINT").await;
    b.run_init_script("stop").expect("it stops");
    fs::write(a.home.join("00000002.history"), format!("1\t{fork}\tno recovery target specified\n")).expect("archived");

    let followed = perform(&agent, "pg.follow", b, follow_params(b, a, "copy")).await;
    assert_ne!(followed["how"], "as a new copy");
    assert_replicates(b, a).await;
    assert_ne!(query(b, "current_setting('restore_command')").await.expect("a setting"), "");

    a.kill().expect("it runs");
    perform(&agent, "pg.start", a, json!({ "role": "standby" })).await;
    perform(&agent, "replica.stop_replication", a, json!({})).await;
    assert_eq!(query(a, "SELECT count(*) FROM t WHERE n < 0").await.expect("a count"), "1");
}

#[tokio::test]
async fn promotion_skips_the_timelines_of_an_earlier_cluster() {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    // The cluster before a pg_upgrade has had two switchovers. A standby keeps only the newest file that it fetches.
    let path = pair.b.data().join("pg_wal/00000003.history");
    let history = "1\t0/1000100\tno recovery target specified\n\n2\t0/1000200\tno recovery target specified\n";
    fs::write(&path, history).expect("written");
    servers::chown_to_postgres(&path).expect("it belongs to the server");

    perform(&agent, "replica.stop_replication", &pair.b, json!({})).await;
    let result =
        perform(&agent, "replica.promote", &pair.b, json!({ "quorum": quorum(&[]), "last_timeline": 1 })).await;

    let position = ReplicaState::from_result(&result).and_then(|state| state.position);
    assert_eq!(position.expect("a position").timeline(), 4);
}
