//! The view of a group's rehearsals and drills.

use std::sync::Arc;

use baton_engine::state::{self, RehearsalRecord};
use baton_model::{
    ended_run::RunResult,
    group::Group,
    ids::{GroupName, RunId, RunbookName},
    runbook::Runbook,
};
use baton_status::view::{FailoverTestsView, LastDrillView, RehearsalView};
use serde::Deserialize;

pub fn view(
    name: &GroupName,
    group: &state::Group,
    definition: &Group,
    runbooks: &[(&RunbookName, Arc<Runbook>)],
) -> FailoverTestsView {
    let mut drills: Vec<LastDrillView> = Vec::new();
    for run in group.ended.iter().filter(|run| run.drill) {
        drills.retain(|earlier| earlier.moved_to != run.moved_to);
        drills.push(LastDrillView {
            run: RunId { group: name.clone(), number: run.number },
            at: run.ended,
            succeeded: run.end == RunResult::Succeeded && !run.skipped_failure,
            moved_to: run.moved_to.clone(),
            outage: run.outage,
        });
    }
    let rehearsals = runbooks.iter().filter(|(_, runbook)| runbook.is_rehearsal());
    FailoverTestsView {
        rehearsal_runbooks: rehearsals.map(|(name, _)| (*name).clone()).collect(),
        rehearsal_schedule: definition.rehearsal.clone(),
        open_rehearsal: group.open_rehearsal().cloned(),
        rehearsals: group.rehearsal_records().iter().map(rehearsal_view).collect(),
        drill_schedule: definition.drills.clone(),
        drills,
    }
}

fn rehearsal_view(record: &RehearsalRecord) -> RehearsalView {
    let RehearsalRecord { run, runbook, member, ended, failure, last_passed, result } = record.clone();
    // A task that was refused has no data.
    let result = Deserialize::deserialize(result).unwrap_or_default();
    RehearsalView { run, runbook, member, at: ended, failure, last_passed, result }
}
