//! Pure checks on a run: whether every process kill came at the intended moment, and whether the run took the same
//! steps as a run without faults.
//!
//! The state of the managed systems after the run is checked by
//! [`ObservedEndState`](crate::end_state::ObservedEndState).

use std::collections::BTreeSet;

use crate::{
    cell::CrashFreeBaselineRun,
    crash_target::{CrashTiming, ProcessToCrash},
    drive::{RunExecutionTrace, step_count},
};

/// The kills injected during a run, for one kind of process and one crash moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InjectedProcessKills {
    /// The steps at which the target process was killed.
    pub killed: BTreeSet<String>,
    /// The steps at which the kill came too late, after the task that it should have interrupted had finished.
    pub late: BTreeSet<String>,
    /// The number of times that the process was killed again while it was recovering.
    pub again: usize,
}

/// Describes the kills that missed the intended moment.
pub fn mistimed_kills(
    party: ProcessToCrash,
    moment: CrashTiming,
    kills: &InjectedProcessKills,
    trace: &RunExecutionTrace,
) -> Vec<String> {
    let (killed, late, again) = (kills.killed.len(), kills.late.len(), kills.again);
    let mut missed = Vec::new();
    if killed == 0 {
        missed.push("no process was killed at any step".to_owned());
    }
    // Report a problem if every kill came after the task had finished, unless the target is a database server. That
    // server must be restarted before it can be killed again, and many tasks finish during the restart.
    if late > 0 && late == killed && party != ProcessToCrash::Database {
        missed.push("every kill came after the task had finished".to_owned());
    }
    let moments = match moment {
        CrashTiming::Before => &trace.ordered,
        CrashTiming::During | CrashTiming::Again => &trace.begun,
        CrashTiming::After | CrashTiming::Statement => &trace.ended,
    };
    let spared: Vec<_> = moments.difference(&kills.killed).collect();
    if !spared.is_empty() && party != ProcessToCrash::Database {
        missed.push(format!("the kill was missed at steps {spared:?}"));
    }
    if moment == CrashTiming::Again && 2 * again < killed {
        missed.push(format!("only {again} of {killed} kills were repeated during recovery"));
    }
    missed
}

/// Describes how the run's steps differ from the baseline.
pub fn baseline_deviations(
    party: ProcessToCrash,
    trace: &RunExecutionTrace,
    baseline: &CrashFreeBaselineRun,
) -> Vec<String> {
    let mut deviations = Vec::new();
    // Check that every step that logged its start in the run without faults also did so in this run. Kills are
    // triggered by those log lines.
    let (begun, expected) = (normalize_step_names(&trace.begun), normalize_step_names(&baseline.begun));
    let missing: Vec<_> = expected.difference(&begun).collect();
    if party.touches_no_host() && !missing.is_empty() {
        deviations.push(format!("steps {missing:?} started in the baseline but not in this run"));
    }
    // Also count a step as dispatched if its agent started it. The leader may have been killed before it could log the
    // dispatch.
    let (ordered, expected) =
        (normalize_step_names(&(&trace.ordered | &trace.begun)), normalize_step_names(&baseline.ordered));
    // If a database server was killed, the run may send fewer steps to agents than the run without faults. A runbook
    // may skip steps that need a response from that server.
    let is_right = if party == ProcessToCrash::Database { ordered.is_subset(&expected) } else { ordered == expected };
    if !is_right {
        deviations.push(format!("dispatched steps {ordered:?}, baseline {expected:?}"));
    }
    let (asked, expected) = (normalize_step_names(&trace.asked), normalize_step_names(&baseline.asked));
    if asked != expected {
        deviations.push(format!("prompted at steps {asked:?}, baseline {expected:?}"));
    }
    let planned = step_count(&trace.view);
    if planned != baseline.steps {
        deviations.push(format!("the run has {planned} steps, baseline {}", baseline.steps));
    }
    deviations
}

/// Shortens each IP address in a step name to its last octet, so that runs can be compared. Steps in a loop have an
/// address in their name, and each test environment uses a different network.
fn normalize_step_names(steps: &BTreeSet<String>) -> BTreeSet<String> {
    let strip_network = |step: &String| match step.split_once("[127.") {
        Some((number, address)) => format!("{number}[{}", address.rsplit('.').next().unwrap_or_default()),
        None => step.clone(),
    };
    steps.iter().map(strip_network).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::end_state::ObservedEndState;

    fn steps_of(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// A trace with two agent steps and one confirmation prompt.
    fn trace() -> RunExecutionTrace {
        let acted = steps_of(&["1", "2"]);
        RunExecutionTrace {
            ordered: acted.clone(),
            begun: acted.clone(),
            ended: acted,
            asked: steps_of(&["3"]),
            view: json!({ "steps": [{}, {}, {}] }),
            ..RunExecutionTrace::default()
        }
    }

    fn baseline() -> CrashFreeBaselineRun {
        let RunExecutionTrace { ordered, begun, asked, .. } = trace();
        CrashFreeBaselineRun { end_state: ObservedEndState::default(), ordered, begun, asked, steps: 3, seconds: 1.0 }
    }

    #[test]
    fn kills_that_are_missing_or_too_late_are_reported() {
        let kills = |killed: &[&str], late: &[&str], again| InjectedProcessKills {
            killed: steps_of(killed),
            late: steps_of(late),
            again,
        };
        let missed_count =
            |party, moment, kills: InjectedProcessKills| mistimed_kills(party, moment, &kills, &trace()).len();
        let (agent, database) = (ProcessToCrash::Agent, ProcessToCrash::Database);
        assert_eq!(missed_count(agent, CrashTiming::During, kills(&["1", "2"], &["1"], 0)), 0);
        assert_eq!(
            missed_count(agent, CrashTiming::During, kills(&["1", "2"], &["1", "2"], 0)),
            1,
            "every kill came after its task finished"
        );
        assert_eq!(missed_count(agent, CrashTiming::During, kills(&["1"], &[], 0)), 1, "one step had no kill");
        assert_eq!(missed_count(agent, CrashTiming::During, InjectedProcessKills::default()), 2, "no kills");
        assert_eq!(missed_count(agent, CrashTiming::Again, kills(&["1", "2"], &[], 0)), 1, "no kill during recovery");
        assert_eq!(missed_count(agent, CrashTiming::Again, kills(&["1", "2"], &[], 1)), 0);
        // When the target is the database, a step without a kill is acceptable, because not every step uses a database.
        assert_eq!(missed_count(database, CrashTiming::During, kills(&["1"], &["1"], 0)), 0);
        assert_eq!(missed_count(database, CrashTiming::During, InjectedProcessKills::default()), 1);
    }

    #[test]
    fn every_difference_from_crash_free_run_is_reported() {
        let deviations =
            |party, run_trace: &RunExecutionTrace| baseline_deviations(party, run_trace, &baseline()).len();
        assert_eq!(deviations(ProcessToCrash::Leader, &trace()), 0);
        let faults: [fn(&mut RunExecutionTrace); 4] = [
            |run_trace| {
                run_trace.begun.remove("2");
            },
            |run_trace| {
                run_trace.ordered.insert("2/undo".to_owned());
            },
            |run_trace| run_trace.asked.clear(),
            |run_trace| run_trace.view = json!({ "steps": [{}] }),
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut other = trace();
            fault(&mut other);
            assert_eq!(deviations(ProcessToCrash::Leader, &other), 1, "{number}");
            // The first case (number 0) is a step whose start was not logged. That is allowed if the agent was killed,
            // because the kill may have lost the log line.
            assert_eq!(deviations(ProcessToCrash::Agent, &other), usize::from(number > 0), "{number}");
        }
    }

    #[test]
    fn step_counts_as_dispatched_even_if_only_agent_logged_it() {
        let unlogged = RunExecutionTrace { ordered: steps_of(&["1"]), ..trace() };
        assert_eq!(baseline_deviations(ProcessToCrash::Leader, &unlogged, &baseline()), Vec::<String>::new());
        let skipped = RunExecutionTrace { begun: steps_of(&["1"]), ..unlogged };
        assert_eq!(baseline_deviations(ProcessToCrash::Agent, &skipped, &baseline()).len(), 1);
    }

    #[test]
    fn step_name_normalization_removes_only_subnet_part_of_ip_address() {
        let world = |network: &str| [format!("11[{network}.22]"), format!("11[{network}.23]"), "4".to_owned()].into();
        assert_eq!(normalize_step_names(&world("127.101.83")), normalize_step_names(&world("127.105.32")));
        assert_eq!(normalize_step_names(&world("127.101.83")).len(), 3);
    }
}
