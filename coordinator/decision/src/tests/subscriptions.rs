//! Tests that the standbys prove nothing about the rows of an asynchronous subscription.

use super::{Server::*, *};

#[test]
fn failover_from_lost_subscriber_lacks_a_proof() {
    let mut snapshot = observe(&USUAL.snapshot(), &[HostLost, UP, UP]);
    let plan = failover::plan(&snapshot, Some(name("b")), None).unwrap();
    assert_eq!(snapshot.observed.missing_proof(snapshot.group(), &plan), None);

    let data = &mut sample_mut(&mut snapshot, "a").data;
    (data["role"], data["system"], data["timeline"]) = (json!("primary"), json!("1"), json!(1));
    data["asynchronous_subscription"] = json!("feed in shop");

    let reason = snapshot.observed.missing_proof(snapshot.group(), &plan).unwrap();
    assert!(reason.contains("rows of subscription feed in shop"), "{reason}");
}
