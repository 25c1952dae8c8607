use std::collections::BTreeMap;

use baton_model::{
    assignment::{Assignment, Renewal},
    fence::LeaderTerm,
    group::Lease,
    ids::Epoch,
    outcome::Outcome,
};
use baton_platform::clock::ManualClock;

use super::*;
use crate::{
    ledger::{Assigned, Leader, Ledger},
    trial::exclusive,
};

#[path = "../../../shared/web/tests/metrics/format.rs"]
mod format;
#[path = "../../../shared/web/tests/metrics/promtool.rs"]
mod promtool;

/// The page of an agent that is primary of one group and standby of another.
fn page() -> String {
    let clock = ManualClock::at_unix_ms(1_800_000_000_000);
    clock.advance_ms(1_000);
    let assignment = |group: &str, part| Assignment {
        group: group.parse().expect("a name"),
        epoch: Epoch(3),
        index: 10,
        member: Some("a".parse().expect("a name")),
        part,
        lease: Some(Lease { lasts: Span(5_000), stop_within: Span(1_000) }),
        components: vec![exclusive()],
        forced: false,
    };
    let list = vec![assignment("here", Part::Primary), assignment("there", Part::Standby)];
    let leader = Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
    let assigned = Arc::new(Assigned { generation: 1, index: 10, list });
    let host_state = SharedHostState::new(Arc::new(clock.clone()), &Ledger { leader, assigned, ..Ledger::default() });
    let here: GroupName = "here".parse().expect("a name");
    host_state.tick();
    let renewal = Renewal { group: here.clone(), epoch: Epoch(3), index: 10, lasts: Span(5_000) };
    host_state.confirmed("c1", 2, host_state.now_ms(), &[renewal]);
    clock.advance_ms(500);
    host_state.count(|tally| {
        tally.coordinators = 3;
        for outcome in [Outcome::Changed, Outcome::Changed, Outcome::Failed] {
            tally.ended("service.stop", outcome);
        }
        tally.stopped(&here, true);
    });
    let mut page = Page::default();
    of_host_state(&mut page, &host_state);
    page.into_text()
}

#[test]
fn an_agent_tells_what_it_did_and_what_is_left_of_its_leases() {
    let text = page();
    let wanted = [
        ("baton_agent_coordinators", 3.0),
        (r#"baton_agent_lease_left_seconds{group="here"}"#, 4.5),
        (r#"baton_agent_stops_total{group="here",result="failed"}"#, 1.0),
        (r#"baton_agent_tasks_total{action="service.stop",outcome="changed"}"#, 2.0),
        (r#"baton_agent_tasks_total{action="service.stop",outcome="failed"}"#, 1.0),
    ];
    assert_eq!(format::series(&text), BTreeMap::from(wanted), "{text}");
}

#[test]
#[ignore = "needs promtool, which tests/long brings"]
fn promtool_accepts_what_an_agent_tells() {
    promtool::accepts(&page());
}
