//! The quarterly report of a group, built from the summaries of its finished runs.

use baton_engine::state::Group;
use baton_model::{
    ended_run::{FinishedRunSummary, RunResult},
    group::RecoveryObjective,
    ids::{GroupName, RunId},
    outage::Outage,
    plan::RunbookKind,
    time::{Moment, TimeSpan},
};
use baton_status::{
    quarter::CalendarQuarter,
    view::{GroupQuarterlyStats, LongestOutage},
};

use super::group::drill_due;

pub fn group_report(
    name: &GroupName,
    group: &Group,
    objective: Option<&RecoveryObjective>,
    quarter: CalendarQuarter,
    now: Moment,
) -> GroupQuarterlyStats {
    let runs: Vec<&FinishedRunSummary> = group.ended.iter().filter(|run| quarter.contains(run.ended)).collect();
    let transfers: Vec<&FinishedRunSummary> = runs.iter().copied().filter(|run| run.moved_to.is_some()).collect();
    let measured = transfers.iter().filter_map(|run| Some((run.number, run.outage?)));
    let longest = measured.max_by_key(|(_, outage)| outage.max_duration(now));
    let within = objective.and_then(|objective| objective.back_within);
    let longest_outage = |(number, outage): (u64, Outage)| LongestOutage {
        run: RunId { group: name.clone(), number },
        lasted: outage.max_duration(now),
        kept: within.and_then(|within| outage.meets_objective(within, now)),
    };
    let losses: Option<Vec<TimeSpan>> = transfers.iter().map(|run| run.loss).collect();
    // Some finished runs have no summary. Either the summary was evicted, or the run finished before Baton began to
    // store summaries.
    let finished = group.last_run.saturating_sub(u64::from(group.open_run.is_some()));
    let (evicted, until) =
        group.ended.front().map_or((finished, now), |first| (first.number.saturating_sub(1), first.ended));
    GroupQuarterlyStats {
        group: name.clone(),
        objective: objective.cloned(),
        runs: runs.len(),
        failed: runs.iter().filter(|run| run.end != RunResult::Succeeded).count(),
        moves: transfers.len(),
        forced: transfers.iter().filter(|run| run.kind == RunbookKind::Forced).count(),
        drills: transfers.iter().filter(|run| run.drill).count(),
        longest_outage: longest.map(longest_outage),
        unmeasured: transfers.iter().filter(|run| run.outage.is_none()).count(),
        worst_loss: losses.and_then(|losses| losses.into_iter().max()),
        drill_due: drill_due(objective, group),
        incomplete: evicted > 0 && quarter.start() < until,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    #[test]
    fn quarterly_report_shows_run_counts_and_worst_outage() {
        let file = format!("{UNFENCED}objective: {{ served_by: db, back_within: 1m, drill_every: 90d }}\n");
        let (definition, mut group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let quarter: CalendarQuarter = "2026-Q4".parse().expect("a quarter");
        let (begins, primary) = (quarter.start(), group.primary.clone());
        let run = |number: u64, kind: RunbookKind, second: u64, lasted: Option<u64>| FinishedRunSummary {
            number,
            runbook: "failover".parse().expect("a name"),
            kind,
            started: begins,
            ended: Moment(begins.0 + second * 1_000),
            end: RunResult::Succeeded,
            drill: number == 3,
            skipped_failure: false,
            moved_to: Some(primary.clone()),
            outage: lasted.map(|lasted| Outage {
                from: begins,
                to: Some(begins.plus(TimeSpan::from_secs(lasted))),
                within: TimeSpan(0),
            }),
            loss: (kind == RunbookKind::Planned).then_some(TimeSpan(0)),
        };
        let earlier = FinishedRunSummary { ended: Moment(begins.0 - 1), ..run(1, RunbookKind::Forced, 0, Some(900)) };
        let stayed =
            FinishedRunSummary { moved_to: None, end: RunResult::RolledBack, ..run(4, RunbookKind::Planned, 8, None) };
        let runs =
            [earlier, run(2, RunbookKind::Planned, 1, Some(50)), run(3, RunbookKind::Planned, 5, Some(70)), stayed];
        group.ended.extend(runs);
        let report =
            |group: &Group| group_report(&definition.name, group, definition.objective.as_ref(), quarter, begins);
        let line = report(&group);
        assert_eq!((line.runs, line.failed, line.moves, line.forced, line.drills), (3, 1, 2, 0, 1));
        let longest = line.longest_outage.expect("two were measured");
        assert_eq!((longest.run.number, longest.lasted, longest.kept), (3, TimeSpan::from_secs(70), Some(false)));
        assert_eq!((line.worst_loss, line.incomplete), (Some(TimeSpan(0)), false));
        assert_eq!(line.drill_due, Some(begins.plus(TimeSpan::from_secs(5 + 90 * 86_400))));
        group.ended.push_back(run(5, RunbookKind::Forced, 9, None));
        let line = report(&group);
        assert_eq!((line.forced, line.unmeasured, line.worst_loss), (1, 1, None));
        // Remove the oldest run summaries, to simulate an upgrade in the middle of the quarter.
        group.ended.retain(|run| run.number > 2);
        assert!(report(&group).incomplete);
    }
}
