//! Decides whether a primary that keeps crashing and recovering is replaced.
//!
//! Its probes do not report this as a failure. The server still commits between its crashes, so where no failover can
//! follow, the repairs must go on treating it as running.

use baton_engine::state::{ReplicatedState, Run};
use baton_model::{
    database::RecentCrashes,
    ids::GroupName,
    time::{Moment, TimeSpan},
};

/// After this time without a crash, the cause may have been removed.
const LAST_CRASH_AGE_MAX: TimeSpan = TimeSpan::from_secs(60);
/// Crashes that begin sooner after an automatic failover have probably followed the workload, as with a bad query or
/// too little memory. Another failover would only add downtime.
const FOLLOWED_WITHIN: TimeSpan = TimeSpan::from_secs(3600);

/// Describes the crash loop of the group's primary, if it calls for a failover.
pub(crate) fn detect(state: &ReplicatedState, name: &GroupName, now: Moment) -> Option<String> {
    let group = state.groups.get(name)?;
    let host = group.primary_database_host()?;
    let crashes = RecentCrashes::find(&group.samples, host, group.primary_since, now)?;

    needs_failover(crashes, last_failover(state, name).and_then(|run| run.ended), now)
        .then(|| format!("the server on {host} has crashed {} times", crashes.count))
}

/// Returns the last automatic failover that has ended. A failed attempt counts too, because it interrupts the service,
/// unless it was cancelled before its first step.
pub(crate) fn last_failover<'s>(state: &'s ReplicatedState, name: &GroupName) -> Option<&'s Run> {
    let has_begun = |run: &Run| run.planned_tasks().any(|(_, task)| task.attempt > 0);
    state.runs_of(name).rfind(|run| run.cause.is_some() && run.ended.is_some() && has_begun(run))
}

fn needs_failover(crashes: RecentCrashes, last_failover: Option<Moment>, now: Moment) -> bool {
    crashes.is_loop()
        && now.since(crashes.last) < LAST_CRASH_AGE_MAX
        && last_failover.is_none_or(|ended| crashes.first.since(ended) >= FOLLOWED_WITHIN)
}

#[cfg(test)]
mod tests {
    use baton_engine::{
        apply::{LogPosition, apply},
        command::{LogCommand, Proposal, ProposalResult},
        level::FeatureLevel,
    };
    use baton_model::{
        author::{ChangeActor, ChangeAuthor},
        ids::RunId,
        outcome::TaskOutcome,
    };

    use super::*;
    use crate::fixtures::{RunFixture, UNFENCED, planned};

    fn apply_as_coordinator(state: &mut ReplicatedState, command: LogCommand) {
        let who = ChangeActor::Coordinator("c1".to_owned());
        let author = ChangeAuthor { who, when: Moment(1000), why: String::new() };
        let position = LogPosition { index: state.index + 1, term: 1 };
        let result = apply(state, position, &Proposal { author, request: None, command });
        assert!(!matches!(result, ProposalResult::Refused { .. }), "{result:?}");
    }

    #[test]
    fn failover_cancelled_before_its_first_step_does_not_count() {
        let steps = "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n";
        let (group, plan) = planned(UNFENCED, steps);
        let run = RunId { group: plan.group.clone(), number: 1 };
        let mut state = ReplicatedState { index: 9, level: FeatureLevel::SUPPORTED, ..ReplicatedState::default() };
        state.groups.insert(run.group.clone(), group);
        let cause = Some("db has failed".to_owned());
        let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause };
        apply_as_coordinator(&mut state, start);

        let mut cancelled = state.clone();
        apply_as_coordinator(&mut cancelled, LogCommand::CallOffRun { run: run.clone(), why: "it runs".to_owned() });
        assert!(cancelled.runs[&run].ended.is_some());
        assert!(last_failover(&cancelled, &run.group).is_none());

        apply_as_coordinator(&mut state, LogCommand::ConfirmCause { run: run.clone(), evidence: "dead".to_owned() });
        let mut performed = RunFixture { state, run };
        performed.finish_task("1", "db2", TaskOutcome::Changed);
        assert_eq!(last_failover(&performed.state, &performed.run.group), Some(performed.run()));
    }

    #[test]
    fn crash_loop_causes_one_failover_while_it_lasts() {
        let minute = |number: u64| Moment(number * 60_000);
        for (count, last_failover, now, expected) in [
            (2, None, 200, false),
            (3, None, 200, true),
            (3, None, 201, false),
            (50, Some(40), 200, true),
            (50, Some(99), 200, false),
            (50, Some(110), 200, false),
        ] {
            let crashes = RecentCrashes { count, first: minute(100), last: minute(200) };
            let actual = needs_failover(crashes, last_failover.map(minute), minute(now));
            assert_eq!(actual, expected, "{count} crashes, failover at {last_failover:?}, now {now}");
        }
    }
}
