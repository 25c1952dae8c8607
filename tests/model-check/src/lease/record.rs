//! The committed state of the lease model, computed by the real engine. Each run transfers the primary role and waits
//! for the old primary's lease to expire.

use baton_engine::{
    apply::{LogPosition, apply},
    assign,
    command::{
        AutomaticFailoverAction, GroupDefinition, GroupLeaseSettings, HostsWithUnchangedLeaseRequirements, LogCommand,
        Proposal, ProposalResult, TaskSelector,
    },
    due::{self, PendingLeaseExpiryWait},
    lease,
    level::FeatureLevel,
    state::{AuditTrailHead, Group, ReplicatedState},
};
use baton_model::{
    assignment::{HostRole, LeaseSuspension},
    author::{ChangeActor, ChangeAuthor},
    group::Lease,
    ids::Epoch,
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepOperation},
    runbook::START,
    time::TimeSpan,
};

use crate::procedure::{self, NOW, group_name, host_name, member, name, step};

/// The shortest possible lease, so that a few ticks cover it.
pub const LEASE: Lease = Lease { lasts: TimeSpan::from_secs(4), stop_within: TimeSpan::from_secs(1) };
/// The text of the group's configuration file when the service may run on several hosts. Any other text means that the
/// service may run only on the primary.
const LENIENT: &str = "group: g # lenient";

/// The committed engine state in the lease model.
#[derive(Debug, Clone, PartialEq)]
pub struct LeaseModelCommittedState(pub ReplicatedState);

/// A host's role: a hashable copy of the product's `HostRole`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ModelHostRole {
    Primary,
    Yielding,
    Standby,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LeaseModelLogEntry {
    /// Starts a run that transfers the primary role. If `overridden` is set, the operator declares that unreachable
    /// hosts have stopped serving.
    Start {
        overridden: bool,
    },
    /// Records that this host's lease has expired. A transfer of the primary role is waiting for that expiry.
    End(usize),
    /// Records a host's report that it holds the lease. The fields are the host, the lease's epoch, and the Raft log
    /// index of the role assignment that the host last received.
    Hold(usize, Epoch, u64),
    /// Records this host's report that a component is still running although it should have stopped.
    StillRunning(usize),
    /// The role transfer timed out while waiting for the lease.
    GiveUp,
    /// An operator retries the transfer.
    Retry,
    /// Changes the group's configuration so that the service may run only on the primary. If `as_before` is set, the
    /// log entry wrongly claims that the lease requirements of both hosts are unchanged.
    Define {
        as_before: bool,
    },
    /// Begins or ends the suspension of this host's lease.
    Suspend(usize, bool),
    /// `baton auto pause --keep-running`.
    Pause,
    Resume,
}

impl LeaseModelCommittedState {
    /// Builds the initial state. `level` selects which Raft log features the cluster has enabled. If `lenient` is set,
    /// the service may initially run on several hosts at once.
    pub fn initial(level: FeatureLevel, lenient: bool) -> Self {
        let mut record = Self(ReplicatedState::default());
        record.apply(LogCommand::RaiseLevel { level });
        let mut definition = definition();
        if lenient {
            definition.source.text = LENIENT.to_owned();
        }
        record.apply(LogCommand::DefineGroup { group: group_name(), definition, as_before: None });
        let index = record.0.index;
        record.after(&LeaseModelLogEntry::Hold(0, Epoch(1), index)).expect("the initial primary can hold the lease")
    }

    /// Returns the state after this entry, or `None` if the entry changes nothing.
    pub fn after(&self, entry: &LeaseModelLogEntry) -> Option<Self> {
        let mut next = self.clone();
        let command = match entry {
            LeaseModelLogEntry::Start { overridden } => {
                let plan = self.plan(*overridden);
                LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None }
            }
            LeaseModelLogEntry::End(host) => {
                let PendingLeaseExpiryWait { run, step, index, .. } = self.awaited()?;
                LogCommand::EndLease { run, step, index, host: host_name(*host), how: "it has ended".to_owned() }
            }
            LeaseModelLogEntry::Hold(host, epoch, index) => {
                let (host, index) = (host_name(*host), Some(*index));
                LogCommand::RecordHolding { group: group_name(), host, epoch: *epoch, index }
            }
            LeaseModelLogEntry::StillRunning(host) => {
                let epoch = self.0.groups[&group_name()].epoch;
                let why = "it ran still".to_owned();
                LogCommand::DoubtHolding { group: group_name(), host: host_name(*host), epoch, why }
            }
            LeaseModelLogEntry::Suspend(host, suspended) => {
                let epoch = self.group().epoch;
                LogCommand::SuspendLease { group: group_name(), host: host_name(*host), epoch, suspended: *suspended }
            }
            LeaseModelLogEntry::Pause => {
                LogCommand::SetAutomatic { group: group_name(), word: AutomaticFailoverAction::PauseKeepRunning }
            }
            LeaseModelLogEntry::Resume => {
                LogCommand::SetAutomatic { group: group_name(), word: AutomaticFailoverAction::Resume }
            }
            LeaseModelLogEntry::GiveUp => {
                let PendingLeaseExpiryWait { run, step, index, .. } = self.awaited()?;
                LogCommand::GiveUpLease { run, step, index, why: "it has not ended".to_owned() }
            }
            LeaseModelLogEntry::Retry => {
                let run = self.0.groups[&group_name()].open_run.clone()?;
                LogCommand::RetryTasks { run, target: TaskSelector { step: None, host: None } }
            }
            LeaseModelLogEntry::Define { as_before } => {
                let defined = self.0.groups[&group_name()].defined;
                let as_before = as_before.then(|| HostsWithUnchangedLeaseRequirements {
                    defined,
                    hosts: [host_name(0), host_name(1)].into(),
                });
                LogCommand::DefineGroup { group: group_name(), definition: definition(), as_before }
            }
        };
        let answer = next.apply(command);
        (!matches!(answer, ProposalResult::Already | ProposalResult::Refused { .. })).then_some(next)
    }

    fn apply(&mut self, command: LogCommand) -> ProposalResult {
        let author =
            ChangeAuthor { who: ChangeActor::Operator("anna".to_owned()), when: NOW, why: "because".to_owned() };
        let position = LogPosition { index: self.0.index + 1, term: 1 };
        let answer = apply(&mut self.0, position, &Proposal { author, request: None, command });
        self.0.audit = AuditTrailHead::default();
        self.0.runs.values_mut().for_each(|run| run.history.clear());
        answer
    }

    /// Builds a plan whose only step transfers the primary role. The step uses the engine's default timeout to wait for
    /// lease expiry.
    fn plan(&self, overridden: bool) -> ExecutionPlan {
        let moves = step("move", StepOperation::Transfer { detach_old: false, because: None });
        let moves = PlanStep { timeout: TimeSpan(0), ..moves };
        let mut plan = procedure::plan(&self.0, RunbookKind::Forced, |_, _| vec![moves]);
        if overridden {
            plan.overrides.insert("lease".to_owned(), "its power is off".to_owned());
        }
        plan
    }

    /// Returns the role transfer that is waiting for leases to expire, with the hosts that hold those leases.
    pub fn awaited(&self) -> Option<PendingLeaseExpiryWait> {
        due::pending_work(&self.0, NOW).leases.into_iter().next()
    }

    /// Whether exactly `runs` runs exist and all have finished.
    pub fn is_at_rest_after(&self, runs: u64) -> bool {
        self.0.runs.len() as u64 == runs && self.0.runs.values().all(|run| run.phase.is_finished())
    }

    /// Whether the transfer timed out, so that an operator can retry it.
    pub fn is_halted(&self) -> bool {
        self.0.runs.values().any(|run| run.phase.is_halted())
    }

    /// Whether the group file declares that the component may run only on the primary.
    pub fn is_strict(&self) -> bool {
        self.0.groups[&group_name()].definition.source.text != LENIENT
    }

    pub fn role(&self, host: usize) -> (ModelHostRole, Epoch) {
        let group = &self.0.groups[&group_name()];
        let role = match assign::host_role(&self.0, &group_name(), group, Some(&member(host))) {
            HostRole::Primary => ModelHostRole::Primary,
            HostRole::Yielding => ModelHostRole::Yielding,
            HostRole::Standby | HostRole::Shared => ModelHostRole::Standby,
        };
        (role, group.epoch)
    }

    pub fn group(&self) -> &Group {
        self.0.groups.values().next().expect("the group exists")
    }

    pub fn is_suspended(&self, host: usize) -> bool {
        let supervision = || assign::supervision(self.group(), &host_name(host), None);
        // The first check only saves time.
        !self.group().suspension.hosts.is_empty() && supervision().suspension == LeaseSuspension::Granted
    }

    pub fn is_recorded_to_hold(&self, host: usize) -> bool {
        self.0.groups[&group_name()].holding.contains(&host_name(host))
    }

    pub fn is_doubted(&self, host: usize) -> bool {
        self.0.groups[&group_name()].doubted.contains_key(&host_name(host))
    }

    /// If this host's lease may be renewed, returns the epoch of that lease. It may be renewed only if the host is the
    /// primary and is not handing that role over.
    pub fn renews(&self, host: usize) -> Option<Epoch> {
        let (role, epoch) = self.role(host);
        (role == ModelHostRole::Primary).then_some(epoch)
    }

    /// Returns the longest time for which a lease may stay valid after a renewal.
    pub fn max_lease_validity(&self) -> TimeSpan {
        lease::max_lease_validity(&self.0.groups[&group_name()]).expect("the group has a lease")
    }
}

/// Defines the group with a lease that either host may hold.
fn definition() -> GroupDefinition {
    let holders = [0, 1].map(|host| (member(host), [host_name(host)].into()));
    let mut definition = procedure::definition(Some(GroupLeaseSettings { lease: LEASE, holders: holders.into() }));
    definition.runbooks.insert(name(START), procedure::runbook());
    definition
}
