//! Turns internal errors into answers for the caller.

use std::{fmt::Display, str::FromStr};

use baton_engine::state::State;
use baton_log::ProposeError;
use baton_model::{diagnostic::Diagnostic, ids::RunId, outcome::Fault, time::Moment};
use baton_wire::fault::{self, Redirect, redirect};
use tonic::Status;

use crate::proposer::ProposalError;

/// The message of a coordinator that was installed but never became part of a cluster.
const NO_CLUSTER: &str = "it belongs to no cluster yet; one coordinator must be started with --bootstrap, once";

pub(super) fn bad(code: &str, message: impl Into<String>, remedy: &str) -> Status {
    fault::to_status(&Fault::new(code, message, remedy))
}

/// Parses a name of any kind.
pub(super) fn name<T: FromStr<Err: Display>>(text: &str) -> Result<T, Status> {
    text.parse().map_err(|error: T::Err| bad("BTN-0145", format!("{error}."), "Check the spelling."))
}

pub(super) fn faulty(diagnostics: &[Diagnostic]) -> Status {
    let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
    bad("BTN-0099", lines.join("\n"), "Mend the files; \"baton check FILE\" finds most faults without a cluster.")
}

/// The refusal for a run that this state does not have.
pub(super) fn no_run(state: &State, id: &RunId) -> Status {
    if let Some(anew) = forgotten(state, id) {
        let message = format!(
            "run {id} is not known here: the cluster has begun anew at {}, and may have forgotten it. It may not have ended.",
            anew.utc()
        );
        return bad("BTN-0111", message, "See on the hosts what it has done.");
    }
    let last = state.groups.get(&id.group).map_or(0, |group| group.last_run);
    let message = match (1..=last).contains(&id.number) {
        true => format!("run {id} ended long ago, and is not kept any more."),
        false => format!("there is no run {id}."),
    };
    bad("BTN-0111", message, "List the runs with \"baton runs\".")
}

/// When the cluster began anew, if the run may have been forgotten by that. The numbers of runs
/// leapt to a full thousand then. So there is one between such a run and the next that is known.
fn forgotten(state: &State, id: &RunId) -> Option<Moment> {
    let (anew, group) = (state.anew?, state.groups.get(&id.group)?);
    let kept = state.runs.keys().filter(|run| run.group == id.group).map(|run| run.number);
    let later = kept.chain(group.ended.iter().map(|run| run.number)).filter(|number| *number > id.number).min();
    let leapt_to = (later.unwrap_or(group.last_run + 1) - 1) / 1000 * 1000;
    (1..=leapt_to).contains(&id.number).then_some(anew.at)
}

/// The status tells the caller to go to the leader, to repeat the request, or to read the fault.
pub fn status_of(error: ProposalError) -> Status {
    match error {
        ProposalError::Refused(refused) => fault::to_status(&refused),
        ProposalError::Log(error) => status_of_log(error),
        ProposalError::Answer(what) => Status::internal(what),
    }
}

/// The status for a failed read. A coordinator that cannot prove that it leads counts as not
/// leading, and nothing has happened. `members` is the number of coordinators in its log.
pub fn status_of_read(error: ProposeError, members: usize) -> Status {
    let status = match error {
        ProposeError::NoQuorum => fault::not_leader(None),
        error => status_of_log(error),
    };
    if members > 0 || redirect(&status) != Some(Redirect::Unknown) {
        return status;
    }
    Status::with_metadata(status.code(), NO_CLUSTER, status.metadata().clone())
}

fn status_of_log(error: ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => fault::not_leader(leader.as_ref().map(|node| node.address.as_str())),
        // The caller may repeat this with the same request id. A caller that gives up does not know
        // the outcome.
        ProposeError::NoQuorum
        | ProposeError::Timeout
        | ProposeError::LeadershipLost { .. }
        | ProposeError::Stopped(_) => Status::unavailable(error.to_string()),
        ProposeError::TooLarge { bytes, limit } => fault::to_status(&Fault::new(
            "BTN-0142",
            format!("the change is {bytes} bytes, the log takes {limit}."),
            "Split the files, or shorten the plan.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::state::Anew;
    use baton_log::Node;
    use baton_model::{
        ended_run::{End, EndedRun},
        plan::Kind,
    };

    use super::*;
    use crate::definitions::tests::{UNFENCED, stored};

    #[test]
    fn who_asks_is_sent_on_only_where_nothing_has_happened() {
        let leader = || Some(Node { name: "c2".to_owned(), address: "127.0.0.1:7402".to_owned() });
        let to_leader = Some(Redirect::To("127.0.0.1:7402".to_owned()));
        let not_leader = ProposeError::NotLeader { leader: leader() };
        assert_eq!(redirect(&status_of(ProposalError::Log(not_leader))), to_leader);
        for unknown in [ProposeError::LeadershipLost { leader: leader() }, ProposeError::Timeout] {
            assert!(unknown.outcome_unknown(), "{unknown}");
            let status = status_of(ProposalError::Log(unknown));
            assert_eq!((status.code(), redirect(&status)), (tonic::Code::Unavailable, None));
        }
        assert_eq!(redirect(&status_of_read(ProposeError::NoQuorum, 3)), Some(Redirect::Unknown));
    }

    /// A state with a group that has had this many runs.
    fn after(runs: u64) -> State {
        let (group, mut shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        shop.last_run = runs;
        State { groups: [(group.name, shop)].into(), ..State::default() }
    }

    fn said(state: &State, run: &str) -> String {
        no_run(state, &run.parse().expect("a run")).message().to_owned()
    }

    #[test]
    fn a_run_that_was_forgotten_is_not_one_that_never_was() {
        let state = after(40);
        assert!(said(&state, "shop-3").contains("run shop-3 ended long ago"), "{}", said(&state, "shop-3"));
        for never in ["shop-0", "shop-41", "pom-3"] {
            let said = said(&state, never);
            assert!(said.contains(&format!("there is no run {never}.")), "{said}");
        }
    }

    /// The backup had 17 runs. The next one was open when the coordinators were lost.
    #[test]
    fn a_run_that_only_the_lost_log_had_is_not_said_to_have_ended() {
        let mut state = after(1040);
        state.anew = Some(Anew { at: Moment(0), leap: 100, provisional: false });
        let ended = |number: u64| EndedRun {
            number,
            runbook: "failover".parse().expect("a name"),
            kind: Kind::Planned,
            started: Moment(0),
            ended: Moment(0),
            end: End::Succeeded,
            drill: false,
            moved_to: None,
            outage: None,
            loss: None,
        };
        let shop = state.groups.values_mut().next().expect("a group");
        shop.ended = [17, 1010].map(ended).into();
        let lost = said(&state, "shop-18");
        assert!(lost.contains("begun anew at 1970-01-01 00:00 UTC") && lost.contains("may not have ended"), "{lost}");
        for run in ["shop-3", "shop-1003", "shop-1020"] {
            assert!(said(&state, run).contains("ended long ago"), "{}", said(&state, run));
        }
        assert!(said(&state, "shop-1041").contains("there is no run"));
    }

    #[test]
    fn a_coordinator_without_a_cluster_says_what_was_forgotten() {
        let alone = status_of_read(ProposeError::NotLeader { leader: None }, 0);
        assert!(alone.message().contains("--bootstrap"), "{alone}");
        assert_eq!(redirect(&alone), Some(Redirect::Unknown), "another one is asked all the same");
        let elects = status_of_read(ProposeError::NotLeader { leader: None }, 3);
        assert!(!elects.message().contains("--bootstrap"), "{elects}");
    }
}
