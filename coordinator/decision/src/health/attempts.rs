//! Remembers how the attempts to start a run have ended, so that they are spaced out and recorded once per failure.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::state::RepairTarget;
use baton_model::{
    outcome::Fault,
    runbook::AUTO_START,
    time::{Moment, TimeSpan},
};
use baton_status::view::RefusedRunView;

use super::{GroupHealth, PrimaryHealth};
use crate::{Candidate, DecisionRecord, GroupSnapshot, NextStep, Obstacle, Rejection, RunRequest, repairs::auto_start};

/// The delay after a start that has met a change of the group, or whose outcome is unknown.
const PROPOSAL_RETRY: TimeSpan = TimeSpan(200);

/// What has become of a [`NextStep`].
#[derive(Debug, Clone)]
pub enum ProposalOutcome {
    Applied,
    Refused(Fault),
    /// It has timed out, or this coordinator is no longer the leader.
    Unknown,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Attempts {
    rejected: BTreeMap<Candidate, RejectedCandidate>,
    /// Whether the log's last record about a failover is a refusal.
    has_open_refusal: bool,
    pub has_failure_ended: bool,
    /// The last stop by an agent for which `auto-start` has started.
    pub restarted_after: Option<Moment>,
}

#[derive(Debug, Clone)]
struct RejectedCandidate {
    latest: Rejection,
    /// The last rejection that the log has, and the time of day of its record.
    recorded: Option<(Rejection, Moment)>,
    refusals: u64,
    retry_at: Moment,
}

impl Attempts {
    pub fn retry_time(&self, candidate: &Candidate) -> Option<Moment> {
        Some(self.rejected.get(candidate)?.retry_at)
    }

    pub fn is_settled(&self) -> bool {
        !self.has_open_refusal && self.rejected.keys().all(|candidate| *candidate == Candidate::FastFailover)
    }

    pub fn forget_failover(&mut self) {
        self.rejected.remove(&Candidate::Failover);
    }

    /// The change may have removed an obstacle, or turned the mode on. A refusal needs no record of its end once the
    /// role has moved.
    pub fn note_new_revision(&mut self, has_role_moved: bool) {
        self.rejected.retain(|_, own| !matches!(own.latest.obstacle, Obstacle::ObserveOnly(_)));
        if has_role_moved {
            self.forget_failover();
            self.has_open_refusal = false;
        } else if let Some(failover) = self.rejected.get_mut(&Candidate::Failover) {
            (failover.refusals, failover.retry_at) = (0, Moment(0));
        }
    }

    pub fn retain_repairs(&mut self, holding: &BTreeSet<RepairTarget>) {
        self.rejected.retain(|candidate, _| !matches!(candidate, Candidate::Repair(own) if !holding.contains(own)));
    }
}

impl GroupHealth {
    /// Delays the next attempt of a candidate that a decision has rejected. Returns its time.
    pub fn record_rejection(&mut self, rejection: Rejection, clock: Moment) -> Moment {
        let earlier = self.attempts.rejected.remove(&rejection.candidate);
        let (recorded, refusals) = earlier.map_or((None, 0), |own| (own.recorded, own.refusals));
        let refusals =
            refusals + u64::from(matches!(rejection.obstacle, Obstacle::Refused(_) | Obstacle::ObserveOnly(_)));
        let retry_at = clock.plus(rejection.retry_delay(refusals));
        let candidate = rejection.candidate.clone();
        self.attempts.rejected.insert(candidate, RejectedCandidate { latest: rejection, recorded, refusals, retry_at });
        retry_at
    }

    /// `snapshot` is the one for which the step was chosen.
    pub fn record_outcome(
        &mut self,
        snapshot: &GroupSnapshot,
        step: NextStep,
        outcome: ProposalOutcome,
        clock: Moment,
    ) {
        match (step, outcome) {
            (NextStep::Start(request), outcome) => self.record_start(snapshot, request, outcome, clock),
            (NextStep::Record(DecisionRecord::FailureEnded), ProposalOutcome::Applied) => {
                self.attempts.has_open_refusal = false
            }
            (NextStep::Record(DecisionRecord::Rejected(rejection)), ProposalOutcome::Applied) => {
                if rejection.candidate == Candidate::Failover {
                    self.attempts.has_open_refusal = rejection.view(snapshot.now).is_some();
                }
                if let Some(known) = self.attempts.rejected.get_mut(&rejection.candidate) {
                    known.recorded = Some((rejection, snapshot.now));
                }
            }
            // A later decision chooses the step again if it is still needed.
            (NextStep::Record(_) | NextStep::EndWait(_), _) => {}
        }
    }

    fn record_start(&mut self, snapshot: &GroupSnapshot, request: RunRequest, outcome: ProposalOutcome, clock: Moment) {
        let RunRequest { candidate, cause, .. } = request;
        let has_met_change = |fault: &Fault| [btn::GROUP_BUSY, btn::PLAN_OUTDATED].contains(&fault.code.as_str());

        // A short run may end before any assessment has seen it open, so the next start needs a new assessment.
        match (&candidate, &outcome) {
            (Candidate::Repair(repair), _) => drop(self.holding.remove(repair)),
            (_, ProposalOutcome::Applied) => self.primary = PrimaryHealth::NoFailure,
            _ => {}
        }

        let obstacle = match outcome {
            ProposalOutcome::Applied => {
                if matches!(&candidate, Candidate::Repair(repair) if repair.name.as_str() == AUTO_START) {
                    self.attempts.restarted_after = auto_start::stop_time(snapshot);
                }
                return;
            }
            ProposalOutcome::Refused(fault) if !has_met_change(&fault) => Obstacle::Refused(fault),
            ProposalOutcome::Refused(_) | ProposalOutcome::Unknown => Obstacle::Undecided { retry: PROPOSAL_RETRY },
        };
        self.record_rejection(Rejection { candidate, cause, obstacle }, clock);
    }

    pub fn refused_runs(&self) -> Vec<RefusedRunView> {
        let view = |own: &RejectedCandidate| {
            let (recorded, since) = own.recorded.as_ref()?;
            // The log has only the first reason of a repair.
            let latest = own.latest.view(*since).filter(|view| view.repair.is_some());
            latest.or_else(|| recorded.view(*since))
        };
        self.attempts.rejected.values().filter_map(view).collect()
    }

    /// Returns the next entry that the log lacks. `rejected` are the rejections of the decision in progress.
    pub(crate) fn next_record(&self, rejected: &[Rejection]) -> Option<DecisionRecord> {
        let Attempts { rejected: known, has_open_refusal, has_failure_ended, .. } = &self.attempts;
        let needs_recording = |rejection: &&Rejection| {
            rejection.needs_recording(known.get(&rejection.candidate).and_then(|own| Some(&own.recorded.as_ref()?.0)))
        };

        let news = rejected.iter().chain(known.values().map(|own| &own.latest)).find(needs_recording);
        let ended = (*has_open_refusal && *has_failure_ended).then_some(DecisionRecord::FailureEnded);
        news.cloned().map(DecisionRecord::Rejected).or(ended)
    }

    /// Makes a forecast's decisions pass over the candidate until `retry_at`.
    pub(crate) fn postpone(&mut self, candidate: Candidate, retry_at: Moment) {
        let obstacle = Obstacle::Undecided { retry: retry_at.since(self.assessed_at) };
        self.record_rejection(Rejection { candidate, cause: String::new(), obstacle }, self.assessed_at);
    }
}
