//! Converts internal errors into gRPC statuses.

use std::{fmt::Display, str::FromStr, time::Duration};

use baton_engine::state::ReplicatedState;
use baton_log::ProposeError;
use baton_model::{diagnostic::ConfigDiagnostic, ids::RunId, outcome::Fault, time::Moment};
use baton_wire::fault::{self, LeaderRedirect, redirect};
use tonic::Status;

use crate::proposer::ProposalError;

/// The error message of a coordinator that was installed but never joined a cluster.
const NO_CLUSTER: &str = "this coordinator belongs to no cluster yet; start one coordinator with --bootstrap, once";

pub(super) fn error_status(code: &str, message: impl Into<String>, remedy: &str) -> Status {
    fault::to_status(&Fault::new(code, message, remedy))
}

/// Parses the name of a group, host, run or similar. Returns a gRPC error if the name is invalid.
pub(super) fn parse_name<T: FromStr<Err: Display>>(text: &str) -> Result<T, Status> {
    text.parse().map_err(|error: T::Err| {
        error_status(btn::INVALID_NAME, format!("cannot parse a name in the request: {error}."), "Check the spelling.")
    })
}

pub(super) fn invalid_files(diagnostics: &[ConfigDiagnostic]) -> Status {
    let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    error_status(
        btn::INVALID_FILES,
        lines.join("\n"),
        "Fix the files. \"baton check FILE\" finds most errors without a cluster.",
    )
}

/// Builds the error for an unknown run. The message says whether the run was lost in a disaster recovery, was pruned,
/// or never existed.
pub(super) fn run_not_found(state: &ReplicatedState, id: &RunId) -> Status {
    if let Some(recovery) = lost_in_recovery(state, id) {
        let message = format!(
            "run {id} is unknown and may have been lost in the disaster recovery at {}. It may not have finished.",
            recovery.utc()
        );
        return error_status(btn::NO_SUCH_RUN, message, "Check on the hosts which steps of the run took effect.");
    }
    let last = state.groups.get(&id.group).map_or(0, |group| group.last_run);
    let message = match (1..=last).contains(&id.number) {
        true => format!("run {id} finished long ago and is no longer retained."),
        false => format!("run {id} does not exist."),
    };
    error_status(btn::NO_SUCH_RUN, message, "List the runs with \"baton runs\".")
}

/// If the run may have been lost in a disaster recovery, returns the time of that recovery.
///
/// A recovery skips run numbers up to a multiple of 1000. So the run may have been lost if a multiple of 1000 lies
/// between its number and the next known run number.
fn lost_in_recovery(state: &ReplicatedState, id: &RunId) -> Option<Moment> {
    let (recovery, group) = (state.last_recovery?, state.groups.get(&id.group)?);
    let retained = state.runs.keys().filter(|run| run.group == id.group).map(|run| run.number);
    let later = retained.chain(group.ended.iter().map(|run| run.number)).filter(|number| *number > id.number).min();
    let jumped_to = (later.unwrap_or(group.last_run + 1) - 1) / 1000 * 1000;
    (1..=jumped_to).contains(&id.number).then_some(recovery.at)
}

/// Converts a proposal error into a redirect to the leader, a retryable status, or a fault.
pub fn status_of(error: ProposalError) -> Status {
    match error {
        ProposalError::Refused(refused) | ProposalError::LevelTooLow(refused) => fault::to_status(&refused),
        ProposalError::Log(error) => status_of_log(error),
        ProposalError::Answer(message) => Status::internal(message),
    }
}

/// Returns the gRPC status for a failed read. A coordinator that cannot confirm its leadership responds as a
/// non-leader. `members` is the number of coordinators in the cluster, and `quorum_age` is the time since a quorum last
/// confirmed this coordinator's state.
pub fn status_of_read(error: ProposeError, members: usize, quorum_age: Option<Duration>) -> Status {
    let is_leader_active = quorum_age.is_some_and(|age| age <= fault::ACTIVE_LEADER_AGE_MAX);
    let status = match error {
        ProposeError::NoQuorum => fault::not_leader(None),
        ProposeError::NotLeader { leader: Some(leader) } if is_leader_active => {
            fault::mark_active_leader(fault::not_leader(Some(leader.address.as_str())), &leader.name)
        }
        error => status_of_log(error),
    };
    if members > 0 || redirect(&status) != Some(LeaderRedirect::Unknown) {
        return status;
    }
    Status::with_metadata(status.code(), NO_CLUSTER, status.metadata().clone())
}

fn status_of_log(error: ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => fault::not_leader(leader.as_ref().map(|node| node.address.as_str())),
        // After these errors the outcome is unknown. The caller can find out by retrying with the same request id.
        ProposeError::NoQuorum
        | ProposeError::Timeout
        | ProposeError::LeadershipLost { .. }
        | ProposeError::Stopped(_) => Status::unavailable(error.to_string()),
        ProposeError::TooLarge { bytes, limit } => fault::to_status(&Fault::new(
            btn::ENTRY_TOO_LARGE,
            format!("the change is too large: it needs {bytes} bytes, and the Raft log entry limit is {limit} bytes."),
            "Split the files, or shorten the plan.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::state::RecoveryRecord;
    use baton_log::RaftNode;
    use baton_model::{
        ended_run::{FinishedRunSummary, RunResult},
        plan::RunbookKind,
    };

    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    #[test]
    fn client_is_redirected_only_if_request_had_no_effect() {
        let leader = || Some(RaftNode { name: "c2".to_owned(), address: "127.0.0.1:7402".to_owned() });
        let to_leader = Some(LeaderRedirect::To("127.0.0.1:7402".to_owned()));
        let not_leader = ProposeError::NotLeader { leader: leader() };
        assert_eq!(redirect(&status_of(ProposalError::Log(not_leader))), to_leader);
        for unknown in [ProposeError::LeadershipLost { leader: leader() }, ProposeError::Timeout] {
            assert!(unknown.outcome_unknown(), "{unknown}");
            let status = status_of(ProposalError::Log(unknown));
            assert_eq!((status.code(), redirect(&status)), (tonic::Code::Unavailable, None));
        }
        assert_eq!(redirect(&status_of_read(ProposeError::NoQuorum, 3, None)), Some(LeaderRedirect::Unknown));
    }

    #[test]
    fn redirect_marks_only_a_recently_confirmed_leader_as_active() {
        for (age_s, expected) in [(Some(1), Some("c2")), (Some(3), None), (None, None)] {
            let leader = Some(RaftNode { name: "c2".to_owned(), address: "127.0.0.1:7402".to_owned() });
            let status = status_of_read(ProposeError::NotLeader { leader }, 3, age_s.map(Duration::from_secs));
            assert_eq!(redirect(&status), Some(LeaderRedirect::To("127.0.0.1:7402".to_owned())));
            assert_eq!(fault::active_leader_name(&status).as_deref(), expected, "{age_s:?}");
        }
    }

    /// Builds a replicated state with one group that has had `runs` runs.
    fn state_after_runs(runs: u64) -> ReplicatedState {
        let (group, mut shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        shop.last_run = runs;
        ReplicatedState { groups: [(group.name, shop)].into(), ..ReplicatedState::default() }
    }

    fn not_found_message(state: &ReplicatedState, run: &str) -> String {
        run_not_found(state, &run.parse().expect("a run")).message().to_owned()
    }

    #[test]
    fn pruned_run_is_distinguished_from_nonexistent_run() {
        let state = state_after_runs(40);
        assert!(
            not_found_message(&state, "shop-3").contains("run shop-3 finished long ago"),
            "{}",
            not_found_message(&state, "shop-3")
        );
        for never in ["shop-0", "shop-41", "pom-3"] {
            let message = not_found_message(&state, never);
            assert!(message.contains(&format!("run {never} does not exist.")), "{message}");
        }
    }

    /// The restored backup contains runs 1 to 17. Run 18 was in progress when all coordinators were lost.
    #[test]
    fn run_lost_in_disaster_recovery_is_not_reported_as_finished() {
        let mut state = state_after_runs(1040);
        state.last_recovery = Some(RecoveryRecord { at: Moment(0), leap: 100, provisional: false });
        let ended = |number: u64| FinishedRunSummary {
            number,
            runbook: "failover".parse().expect("a name"),
            kind: RunbookKind::Planned,
            started: Moment(0),
            ended: Moment(0),
            end: RunResult::Succeeded,
            drill: false,
            skipped_failure: false,
            moved_to: None,
            outage: None,
            loss: None,
        };
        let shop = state.groups.values_mut().next().expect("a group");
        shop.ended = [17, 1010].map(ended).into();
        let lost = not_found_message(&state, "shop-18");
        assert!(
            lost.contains("disaster recovery at 1970-01-01 00:00 UTC") && lost.contains("may not have finished"),
            "{lost}"
        );
        for run in ["shop-3", "shop-1003", "shop-1020"] {
            assert!(not_found_message(&state, run).contains("finished long ago"), "{}", not_found_message(&state, run));
        }
        assert!(not_found_message(&state, "shop-1041").contains("does not exist"));
    }

    #[test]
    fn coordinator_without_cluster_suggests_bootstrap() {
        let alone = status_of_read(ProposeError::NotLeader { leader: None }, 0, None);
        assert!(alone.message().contains("--bootstrap"), "{alone}");
        assert_eq!(redirect(&alone), Some(LeaderRedirect::Unknown), "the client still tries another coordinator");
        let elects = status_of_read(ProposeError::NotLeader { leader: None }, 3, None);
        assert!(!elects.message().contains("--bootstrap"), "{elects}");
    }
}
