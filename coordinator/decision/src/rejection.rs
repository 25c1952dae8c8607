//! Why a run that is due does not start, when it is considered again, and what the log records about that.

use baton_engine::state::RepairTarget;
use baton_model::{
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use baton_status::view::RefusedRunView;

/// The retry delay while the evidence is against a failure, or incomplete.
pub(crate) const EVIDENCE_RETRY: TimeSpan = TimeSpan::from_secs(1);
/// The retry delay while a failover's obstacle may go away by itself.
pub(crate) const TARGET_RETRY: TimeSpan = TimeSpan::from_secs(2);
const REPAIR_RETRY: TimeSpan = TimeSpan::from_secs(5);
/// After any other refusal, the delay of a failover grows by this much, because each attempt dry-runs a whole plan.
const BACKOFF_STEP: TimeSpan = TimeSpan::from_secs(10);
const BACKOFF_STEPS_MAX: u64 = 6;

/// A run that Baton may start by itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Candidate {
    /// A failover without `for` and `grace`, because the primary's host is lost. Once that is confirmed, it continues as
    /// [`Self::Failover`].
    FastFailover,
    Failover,
    Repair(RepairTarget),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Obstacle {
    /// The evidence is incomplete or outdated. Nothing is recorded.
    Undecided {
        retry: TimeSpan,
    },
    /// Only Baton has stopped the primary, and starts it again within this time. Nothing is recorded.
    Restarting {
        left: TimeSpan,
    },
    Cooldown {
        fault: Fault,
        left: TimeSpan,
    },
    /// This evidence speaks against the run.
    Contradicted(String),
    /// A target may become ready soon.
    NotReady(Fault),
    Refused(Fault),
    /// The mode is `observe`. Holds the error that would have blocked the run, if any.
    ObserveOnly(Option<Fault>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Rejection {
    pub candidate: Candidate,
    /// Why the run is due.
    pub cause: String,
    pub obstacle: Obstacle,
}

/// An entry for the group's list of decisions.
#[derive(Debug, Clone, PartialEq)]
pub enum DecisionRecord {
    Rejected(Rejection),
    /// The failure for which a failover was refused has ended.
    FailureEnded,
}

impl Rejection {
    /// `refusals` counts the candidate's refusals in a row, this one included.
    pub(crate) fn retry_delay(&self, refusals: u64) -> TimeSpan {
        match (&self.candidate, &self.obstacle) {
            (_, Obstacle::Undecided { retry }) => *retry,
            // Only the first rejection of a repair is recorded.
            (Candidate::Repair(_), Obstacle::ObserveOnly(_)) => TimeSpan(u64::MAX),
            (Candidate::Repair(_), _) => REPAIR_RETRY,
            (_, Obstacle::Restarting { .. } | Obstacle::Contradicted(_)) => EVIDENCE_RETRY,
            // The cooldown ends early if the primary's host is lost.
            (_, Obstacle::Cooldown { .. } | Obstacle::NotReady(_)) => TARGET_RETRY,
            (_, Obstacle::Refused(_) | Obstacle::ObserveOnly(_)) => {
                TimeSpan(BACKOFF_STEP.0 * refusals.min(BACKOFF_STEPS_MAX))
            }
        }
    }

    /// Whether the log should have this rejection, if it has `recorded` for the same failure.
    pub(crate) fn needs_recording(&self, recorded: Option<&Self>) -> bool {
        match (&self.candidate, self.obstacle.kind()) {
            (_, None) => false,
            (Candidate::Repair(_), _) => recorded.is_none(),
            (_, kind) => kind != recorded.and_then(|recorded| recorded.obstacle.kind()),
        }
    }

    /// Returns `None` unless the run would have started but for this obstacle.
    pub(crate) fn view(&self, since: Moment) -> Option<RefusedRunView> {
        let reason = match &self.obstacle {
            Obstacle::Contradicted(reason) => reason.clone(),
            Obstacle::Cooldown { fault, .. } | Obstacle::NotReady(fault) | Obstacle::Refused(fault) => {
                fault.to_string()
            }
            Obstacle::Undecided { .. } | Obstacle::Restarting { .. } | Obstacle::ObserveOnly(_) => return None,
        };
        let (says, repair, member) = match self.candidate.clone() {
            Candidate::Repair(RepairTarget { name, member }) => {
                (format!("repair {name} of {member} was not started: {reason}"), Some(name), Some(member))
            }
            Candidate::Failover | Candidate::FastFailover => {
                (format!("should have failed over and could not: {reason} ({})", self.cause), None, None)
            }
        };
        Some(RefusedRunView { since, repair, member, reason, says })
    }
}

impl Obstacle {
    pub fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Cooldown { fault, .. } | Self::NotReady(fault) | Self::Refused(fault) => Some(fault),
            Self::ObserveOnly(fault) => fault.as_ref(),
            Self::Undecided { .. } | Self::Restarting { .. } | Self::Contradicted(_) => None,
        }
    }

    /// Obstacles of one kind are recorded once, although their messages may change with time.
    fn kind(&self) -> Option<&str> {
        match self {
            Self::Contradicted(reason) => Some(reason),
            Self::ObserveOnly(None) => Some("observed"),
            _ => self.fault().map(|fault| fault.code.as_str()),
        }
    }
}

impl DecisionRecord {
    /// `runbook` is the policy's failover runbook.
    pub fn describe(&self, runbook: &str) -> String {
        let Self::Rejected(rejection) = self else { return "the failure has ended".to_owned() };
        if let Some(refused) = rejection.view(Moment::default()) {
            return refused.says;
        }

        let run = match &rejection.candidate {
            Candidate::Repair(RepairTarget { name, member }) => format!("repair {name} of {member}"),
            Candidate::Failover | Candidate::FastFailover => runbook.to_owned(),
        };
        let blocker = rejection.obstacle.fault().map(|fault| fault.message.trim_end_matches('.'));
        let blocker = blocker.map(|reason| format!("; but it was blocked: {reason}")).unwrap_or_default();
        format!("would have started {run}: {}{blocker}", rejection.cause)
    }
}
