use std::collections::BTreeMap;

use baton_model::{
    assignment::{LeaseRenewalMessage, RoleAssignment},
    ids::Epoch,
    outcome::TaskOutcome,
};
use baton_platform::clock::ManualClock;

use super::*;
use crate::test_support::{journal_with, leased_assignment};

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
        member: Some("a".parse().expect("a name")),
        ..leased_assignment(part)
    };
    let list = vec![assignment("here", HostRole::Primary), assignment("there", HostRole::Standby)];
    let host_state = SharedHostState::new(Arc::new(clock.clone()), &journal_with(list));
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
