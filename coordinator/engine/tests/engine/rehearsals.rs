//! Tests that a rehearsal delays nothing, and which of its ends count as a result.

use baton_engine::command::ProposalResult;
use baton_model::{
    ids::RunId,
    outcome::TaskOutcome,
    plan::{ExecutionPlan, RunbookKind},
};
use serde_json::json;

use crate::fixture::*;

fn propose_rehearsal(fixture: &mut EngineFixture) -> ProposalResult {
    let plan = fixture.plan(vec![vec![acting("1", "h1", "pg.rehearse")]]);
    fixture.try_start(ExecutionPlan { kind: RunbookKind::Maintenance, ..plan })
}

fn start_rehearsal(fixture: &mut EngineFixture) -> RunId {
    started(propose_rehearsal(fixture))
}

#[test]
fn any_other_run_preempts_rehearsal_and_cancels_its_task() {
    let mut fixture = EngineFixture::new();
    let rehearsal = start_rehearsal(&mut fixture);
    let order = fixture.due().orders[0].index;
    assert_eq!(fixture.state.open_run_class(&group()), Some(baton_engine::state::OpenRunClass::Rehearsal));
    assert_eq!(code(&propose_rehearsal(&mut fixture)), "BTN-0101");
    fixture.start_steps([transfer("1", false)]);
    assert_eq!(fixture.phase(&rehearsal), "aborted");
    assert!(matches!(&fixture.due().cancellations[..], [fence] if fence.run == rehearsal && fence.index > order));
    assert!(fixture.group().rehearsal_records().is_empty());
    assert!(fixture.state.unresolved_aborted_run(&group()).is_none());
}

#[test]
fn failed_rehearsal_ends_and_keeps_time_of_last_pass() {
    let mut fixture = EngineFixture::new();
    let (passed, started) = (start_rehearsal(&mut fixture), fixture.now);
    fixture.report(&passed, "1@h1#1", TaskOutcome::Changed);
    fixture.advance_clock(60);
    let failed = start_rehearsal(&mut fixture);
    fixture.report_data(&failed, "1@h1#1", TaskOutcome::Failed, json!({ "bytes": 7 }));
    let aborted = start_rehearsal(&mut fixture);
    fixture.abort(&aborted);
    fixture.report(&aborted, "1@h1#1", TaskOutcome::Failed);
    assert!(fixture.run_to_completion());

    let stored = fixture.group();
    let [record] = stored.rehearsal_records() else { panic!("{:?}", stored.rehearsals) };
    assert_eq!((&record.run, record.last_passed, &record.result), (&failed, Some(started), &json!({ "bytes": 7 })));
    assert!(record.failure.is_some() && stored.open_run.is_none() && stored.ended.is_empty());
}
