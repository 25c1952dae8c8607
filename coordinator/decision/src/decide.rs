//! Chooses a group's next step. The candidates are one list, in order of priority.

use std::sync::Arc;

use baton_engine::command::LogCommand;
use baton_model::{data_loss::DataLossAcceptance, plan::ExecutionPlan, time::Moment};

use crate::{
    Candidate, DecisionRecord, Failure, GroupHealth, GroupSnapshot, Obstacle, Rejection,
    evidence::{Evidence, EvidenceRequest, GatheredEvidence},
    failover,
    repairs::{self, stuck_runs},
};

#[derive(Debug, Default)]
pub struct Decision {
    pub step: Option<NextStep>,
    /// The failure of the primary, once it calls for a failover.
    pub failure: Option<Failure>,
    /// The evidence that is missing. A candidate that waits for evidence does not hold up those below it, because a
    /// host may take long to respond.
    pub requests: Vec<EvidenceRequest>,
    pub rejected: Vec<Rejection>,
    /// When a timer ends, on the monotonic clock.
    pub wake: Option<Moment>,
    /// When a condition will have held long enough, if a poll of the coordinators confirms it then.
    pub poll_at: Option<Moment>,
}

impl Decision {
    /// Whether the response to an earlier request must be kept. Evidence lasts for one attempt: until its candidate is
    /// rejected, or no candidate of its kind waits for more.
    pub fn needs(&self, request: &EvidenceRequest) -> bool {
        let own = request.candidate();
        let is_same_attempt = |other: Candidate| match (&own, other) {
            (Candidate::Repair(_), Candidate::Repair(_)) | (Candidate::FastFailover, Candidate::Failover) => true,
            (own, other) => *own == other,
        };
        self.rejected.iter().all(|rejection| rejection.candidate != own)
            && self.requests.iter().map(EvidenceRequest::candidate).any(is_same_attempt)
    }
}

/// A proposal for the Raft log.
#[derive(Debug, Clone)]
pub enum NextStep {
    Start(RunRequest),
    /// Ends a task or a run whose wait keeps the repairs from starting.
    EndWait(LogCommand),
    Record(DecisionRecord),
}

/// A run that admission has accepted.
#[derive(Debug, Clone)]
pub struct RunRequest {
    pub candidate: Candidate,
    pub cause: String,
    pub plan: Arc<ExecutionPlan>,
    /// The loss that the group file accepts in advance.
    pub acceptance: Option<DataLossAcceptance>,
    /// Why each better target was not chosen.
    pub passed_over: Vec<String>,
}

pub fn decide(snapshot: &GroupSnapshot, health: &GroupHealth, evidence: &GatheredEvidence) -> Decision {
    let mut context = DecisionContext { snapshot, health, evidence, decision: Decision::default() };

    let start = failover::consider(&mut context).or_else(|| repairs::consider(&mut context));
    let step = start
        .map(NextStep::Start)
        .or_else(|| health.next_record(&context.decision.rejected).map(NextStep::Record))
        .or_else(|| stuck_runs::consider(&context).map(NextStep::EndWait));

    Decision { step, ..context.decision }
}

/// The inputs of a decision, and what it has found so far.
pub(crate) struct DecisionContext<'a> {
    pub snapshot: &'a GroupSnapshot,
    pub health: &'a GroupHealth,
    evidence: &'a GatheredEvidence,
    pub decision: Decision,
}

impl<'a> DecisionContext<'a> {
    /// Returns the evidence, or requests it.
    pub fn require(&mut self, request: EvidenceRequest) -> Option<&'a Evidence> {
        let evidence = self.evidence.get(&request);
        if evidence.is_none() {
            self.decision.requests.push(request);
        }
        evidence
    }

    /// Whether the monotonic clock has reached `time`. If not, the decision is repeated then.
    pub fn has_reached(&mut self, time: Moment) -> bool {
        let is_ahead = time > self.snapshot.clock;
        if is_ahead {
            self.decision.wake = Some(self.decision.wake.map_or(time, |wake| wake.min(time)));
        }
        !is_ahead
    }

    /// Like [`Self::has_reached`], for a condition that must still hold at that time.
    pub fn has_held_until(&mut self, time: Moment) -> bool {
        if !self.has_reached(time) {
            self.decision.poll_at = Some(self.decision.poll_at.map_or(time, |poll_at| poll_at.min(time)));
        }
        time <= self.health.assessed_at
    }

    /// Whether the delay after the candidate's last rejection is over.
    pub fn may_retry(&mut self, candidate: &Candidate) -> bool {
        self.health.retry_time(candidate).is_none_or(|time| self.has_reached(time))
    }

    pub fn reject(&mut self, candidate: Candidate, cause: String, obstacle: Obstacle) {
        self.decision.rejected.push(Rejection { candidate, cause, obstacle });
    }
}
