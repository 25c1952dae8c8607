//! Tests which standbys a failover needs for its proof.

use super::{Server::*, leader::first_recovery, *};

#[test]
fn paused_standby_outside_the_set_does_not_prevent_failover() {
    let mut base = USUAL.snapshot();
    group_mut(&mut base).replication.set.standbys.remove(&name::<HostName>("b"));

    let recovery = first_recovery(&mut ModelLeader::new(observe(&base, &[HostLost, Paused, UP])));
    assert!(recovery.ends_with("failover to c"), "{recovery}");
}

#[test]
fn detached_synchronous_standby_completes_proof() {
    let mut base = USUAL.snapshot();
    let standing = MemberUnavailability::Detached { by: name("orders-1"), since: Moment(1), because: String::new() };
    group_mut(&mut base).standings.insert(name("c"), standing);
    let snapshot = observe(&base, &[HostLost, UP, UP]);

    let plan = snapshot.plan_for_operator(&snapshot.request(&name("failover"), Some(name("b")))).unwrap();
    assert!(plan.tasks().any(|task| task.action == "replica.stop_replication" && task.host.as_str() == "c"));
    let recovery = first_recovery(&mut ModelLeader::new(snapshot));
    assert!(recovery.ends_with("failover to b"), "{recovery}");
}
