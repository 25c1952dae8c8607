//! A standby's copy of a logical slot, which needs a restart and must be verified.

use baton_model::outcome::TaskReport;
use serde_json::json;
use tokio::time::Instant;

use crate::{
    pg::PostgresPairFixture,
    pg_leftovers::{append, follow_params},
    pg_upkeep::{CONDITION_TIMEOUT, assert_fault, expect_success, perform, query, quorum_params, wait_for_sample},
};

async fn start_pair_with_slots() -> PostgresPairFixture {
    let mut pair = PostgresPairFixture::new().await;
    for server in [&pair.a, &pair.b] {
        append(server, "postgresql.conf", "wal_level = logical");
    }
    pair.save_initial_state();

    pair.a.run("SELECT pg_create_physical_replication_slot('barman', true)").await.expect("a slot");
    pair.a.run("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')").await.expect("a slot");
    pair.a.wait_for_standbys(1).await.expect("the standby streams");
    pair
}

/// Returns the standby's report.
async fn sync_slots(pair: &PostgresPairFixture) -> TaskReport {
    let permanent = ["barman", "cdc"];
    let read = json!({ "permanent": permanent, "standbys": ["b"] });
    let primary = expect_success(pair, "pg.sync_slots", &pair.a, read).await.data;
    perform(pair, "pg.sync_slots", &pair.b, json!({ "permanent": permanent, "primary": primary })).await
}

async fn has_verified_copy(pair: &PostgresPairFixture) -> bool {
    let state = wait_for_sample(&pair.b, |_| true).await;
    state.slots.iter().any(|slot| slot.name == "cdc" && slot.unverified == Some(false))
}

#[tokio::test]
async fn standby_that_would_not_start_is_not_stopped_for_a_copy() {
    let pair = start_pair_with_slots().await;
    let postmaster = pair.b.postmaster();
    append(&pair.b, "postgresql.conf", "shared_preload_libraries = 'misspelt'");

    assert_fault(&sync_slots(&pair).await, "would not start again");
    assert_eq!(pair.b.postmaster(), postmaster);
}

#[tokio::test]
async fn promotion_drops_a_copy_that_is_unverified_after_a_rejoin() {
    let pair = start_pair_with_slots().await;
    let (a, b) = (&pair.a, &pair.b);
    // A round verifies the copy only if the standby's feedback has reached the primary before it.
    let deadline = Instant::now() + CONDITION_TIMEOUT;
    while !has_verified_copy(&pair).await {
        let report = sync_slots(&pair).await;
        assert!(Instant::now() < deadline, "{report:?}");
    }

    b.stop_immediately().expect("it stops");
    expect_success(&pair, "pg.follow", b, follow_params(b, a, "follow")).await;
    assert!(!has_verified_copy(&pair).await);

    a.run_init_script("stop").expect("it stops");
    expect_success(&pair, "replica.force_promote", b, quorum_params(0, &[])).await;
    // Later versions invalidate such a copy by themselves.
    if query(b, "current_setting('server_version_num')::int < 160000").await == "true" {
        assert_eq!(query(b, "SELECT string_agg(slot_name, ' ') FROM pg_replication_slots").await, "barman");
    }
}
