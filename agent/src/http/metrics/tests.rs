use std::collections::BTreeMap;

use baton_model::{
    assignment::{LeaseRenewalMessage, RoleAssignment},
    fence::LeaderTerm,
    group::Lease,
    ids::Epoch,
    outcome::TaskOutcome,
};
use baton_platform::clock::ManualClock;

use super::*;
use crate::{
    ledger::{AcceptedLeader, JournalContents, StoredRoleAssignments},
    test_support::exclusive_component,
};

#[path = "../../../../shared/web/tests/metrics/format.rs"]
mod format;
#[path = "../../../../shared/web/tests/metrics/promtool.rs"]
mod promtool;

/// Renders the metrics of an agent that is primary in one group and standby in another.
fn render_metrics() -> String {
    let clock = ManualClock::at_unix_ms(1_800_000_000_000);
    clock.advance_ms(1_000);
    let assignment = |group: &str, part| RoleAssignment {
        group: group.parse().expect("a name"),
        epoch: Epoch(3),
        index: 10,
        member: Some("a".parse().expect("a name")),
        part,
        lease: Some(Lease { lasts: TimeSpan(5_000), stop_within: TimeSpan(1_000) }),
        components: vec![exclusive_component()],
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: Default::default(),
    };
    let list = vec![assignment("here", HostRole::Primary), assignment("there", HostRole::Standby)];
    let leader = AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
    let assigned = Arc::new(StoredRoleAssignments { generation: 1, index: 10, list });
    let host_state = SharedHostState::new(
        Arc::new(clock.clone()),
        &JournalContents { leader, assigned, ..JournalContents::default() },
    );
    let here: GroupName = "here".parse().expect("a name");
    host_state.tick();
    let renewal = LeaseRenewalMessage { group: here.clone(), epoch: Epoch(3), index: 10, lasts: TimeSpan(5_000) };
    host_state.apply_leader_response("c1", 2, host_state.now_ms(), &[renewal]);
    clock.advance_ms(500);
    host_state.update_counters(|counters| {
        counters.coordinators = 3;
        for outcome in [TaskOutcome::Changed, TaskOutcome::Changed, TaskOutcome::Failed] {
            counters.record_task("service.stop", outcome);
        }
        counters.record_stop(&here, true);
    });
    let mut page = MetricsWriter::default();
    write_host_metrics(&mut page, &host_state);
    page.into_text()
}

#[test]
fn agent_metrics_include_task_counts_component_stops_and_remaining_lease() {
    let text = render_metrics();
    let expected = [
        ("baton_agent_coordinators", 3.0),
        (r#"baton_agent_lease_left_seconds{group="here"}"#, 4.5),
        (r#"baton_agent_stops_total{group="here",result="failed"}"#, 1.0),
        (r#"baton_agent_tasks_total{action="service.stop",outcome="changed"}"#, 2.0),
        (r#"baton_agent_tasks_total{action="service.stop",outcome="failed"}"#, 1.0),
    ];
    assert_eq!(format::series(&text), BTreeMap::from(expected), "{text}");
}

#[test]
#[ignore = "requires promtool, which tests/long provides"]
fn promtool_accepts_agent_metrics() {
    promtool::accepts(&render_metrics());
}
