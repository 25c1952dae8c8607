//! Tests that permanent replication slots rank the targets, and hold up neither a failover nor the release of commits.

use super::{
    Server::*,
    leader::{describe, first_recovery},
    *,
};

/// Only the servers in `holders` have the permanent slot.
fn leader_with_slot(servers: &[Server], holders: &[&str]) -> ModelLeader {
    let mut snapshot = observe(&USUAL.snapshot_with("  permanent_slots: [feed]\n"), servers);
    for host in SERVERS {
        let slot = json!({ "name": "feed", "permanent": true, "status": "reserved" });
        let role = if host == "a" { "primary" } else { "standby" };
        let data = &mut sample_mut(&mut snapshot, host).data;

        (data["role"], data["system"], data["timeline"], data["wal"]) = (json!(role), json!("1"), json!(1), json!(100));
        data["slots"] = json!(Vec::from_iter(holders.contains(&host).then_some(slot)));
    }
    ModelLeader::new(snapshot)
}

#[test]
fn failover_prefers_a_copy_of_the_slot_but_needs_none() {
    for (holders, expected) in [(&["a", "c"][..], "2000: failover to c"), (&["a"], "2000: failover to b")] {
        assert_eq!(first_recovery(&mut leader_with_slot(&[HostLost, UP, UP], holders)), expected);
    }
}

#[test]
fn missing_slot_is_copied_unless_a_standby_must_be_detached() {
    for (third, expected) in [(UP, "slots b"), (HostLost, "detach c")] {
        let mut leader = leader_with_slot(&[UP, UP, third], &["a", "c"]);
        let first = leader.run(60, |_| true).map(describe).unwrap();
        assert!(first.ends_with(expected), "{first}");
    }
}
