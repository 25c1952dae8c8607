//! Tracks how much each probe proves, and which components only the agent has stopped.

use baton_model::{
    action::{ActionSpec, Capability},
    assignment::{
        AssignedComponent, ComponentHealth, ComponentProbeResult, HostRole, ProbeEvidence, ProbeHistory,
        RoleAssignment, StopAction,
    },
    group::ComponentProbe,
    ids::{Epoch, GroupName},
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};

use super::{ComponentKey, ComponentStopReason, HostState, RequiredComponentStop};

/// If a component goes down this soon after the agent has sent it a stop, that stop is the cause, even if the agent has
/// abandoned it.
const STOP_EFFECT_DELAY_MAX: TimeSpan = TimeSpan::from_secs(300);

/// The history of one component, for the next agent process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredProbeHistory {
    key: ComponentKey,
    epoch: Epoch,
    history: ProbeHistory,
}

fn may_take_effect(stop_sent: Moment, now: Moment) -> bool {
    now.since(stop_sent) < STOP_EFFECT_DELAY_MAX
}

/// Updates the report of component `spec` when the assignment `new` replaces `old`.
pub(super) fn carry_over(
    report: &mut ComponentProbeResult,
    old: Option<&RoleAssignment>,
    new: &RoleAssignment,
    spec: &AssignedComponent,
) {
    let before = old.and_then(|old| old.components.iter().find(|before| before.component == spec.component));
    let has_moved = old.is_some_and(|old| old.epoch != new.epoch);
    let was_stopped = report.health == ComponentHealth::Stopped;
    let history = &mut report.evidence.history;

    // A probe that names the primary changes with every move, and is no new definition.
    if before.is_none_or(|before| before.probe != spec.probe && !has_moved) {
        history.never_passed = true;
        history.passed_as_standby = false;
    }
    history.passed_as_standby &= new.part == HostRole::Standby && !spec.exclusive;
    history.stopped_by_agent.take_if(|_| has_moved);

    let is_newly_forbidden = match (old, before.filter(|before| before.exclusive)) {
        (None, _) => new.supervision.was_never_primary,
        (Some(_), None) => true,
        // A corrected stop action must take effect on a component that could not be stopped.
        (Some(old), Some(before)) => {
            (old.member != new.member && new.member.is_some()) || (before.stop != spec.stop && was_stopped)
        }
    };
    history.predates_definition = (history.predates_definition || is_newly_forbidden)
        && spec.exclusive
        && !new.supervision.replaced_only.contains(&spec.component)
        && new.part == HostRole::Standby
        && !has_moved;
}

impl HostState {
    pub fn evidence(&self, key: &ComponentKey) -> ProbeEvidence {
        self.components.get(key).map(|record| record.report.evidence).unwrap_or_default()
    }

    pub fn update_evidence(&mut self, key: &ComponentKey, update: impl FnOnce(&mut ProbeEvidence)) {
        let Some(record) = self.components.get_mut(key) else { return };
        let before = record.report.evidence;
        update(&mut record.report.evidence);
        if record.report.evidence != before {
            self.version += 1;
            record.version = self.version;
        }
    }

    /// Records that the probe of `spec` has passed. While a task runs, the component may be about to stop.
    pub fn record_passed(&mut self, key: &ComponentKey, spec: &AssignedComponent, is_task_running: bool) {
        let Some(assignment) = self.assigned.of(&key.0).filter(|assignment| assignment.components.contains(spec))
        else {
            return;
        };
        // A process that is missing on a standby says nothing about the primary's, and a failover may start it.
        let is_local = matches!(spec.probe, Ok(ComponentProbe::Service(_) | ComponentProbe::Process(_)));
        let passes_as_standby =
            assignment.part == HostRole::Standby && !spec.exclusive && !is_local && !is_task_running;

        let ProbeEvidence { mut history, server_commits, .. } = self.evidence(key);
        // Until the new health is recorded, the earlier failure must not look credible.
        if let Some(record) = self.components.get_mut(key).filter(|_| history.never_passed || server_commits)
            && record.report.health == ComponentHealth::Failed
        {
            record.report.health = ComponentHealth::Unknown;
        }
        history.never_passed = false;
        history.passed_as_standby |= passes_as_standby;
        self.update_evidence(key, |evidence| *evidence = ProbeEvidence { history, ..ProbeEvidence::default() });
    }

    pub(super) fn update_history(&mut self, key: &ComponentKey, health: ComponentHealth, now: Moment) {
        let Some(record) = self.components.get_mut(key) else { return };
        let cause = record.unfinished_stop.filter(|sent| may_take_effect(*sent, now));
        let is_down = matches!(health, ComponentHealth::Stopped | ComponentHealth::Failed);
        record.unfinished_stop = cause.filter(|_| !is_down);

        self.update_evidence(key, |evidence| match health {
            ComponentHealth::Healthy => evidence.history.stopped_by_agent = None,
            ComponentHealth::Stopped => {
                let history = ProbeHistory { predates_definition: false, ..evidence.history };
                *evidence = ProbeEvidence { history, ..ProbeEvidence::default() };
            }
            ComponentHealth::Failed | ComponentHealth::Unknown => {
                evidence.history.stopped_by_agent = evidence.history.stopped_by_agent.or(cause);
            }
            ComponentHealth::Intruding => {}
        });
    }

    /// Records that the agent begins to stop a component that was running.
    pub fn record_agent_stop(&mut self, key: &ComponentKey, stopping: &RequiredComponentStop, now: Moment) {
        let keeps_role = match stopping.reason {
            ComponentStopReason::LeaseExpired
            | ComponentStopReason::AgentShutdown
            | ComponentStopReason::Unconfirmed
            | ComponentStopReason::GateBypassed => true,
            ComponentStopReason::Standby | ComponentStopReason::Yielding => false,
        };
        if keeps_role {
            self.record_kept_down(key, stopping.epoch, now);
        }
    }

    /// Records that the stop of [`Self::record_agent_stop`] is sent, and can no longer be taken back.
    pub fn record_stop_sent(&mut self, key: &ComponentKey) {
        if let Some(record) = self.components.get_mut(key) {
            record.unfinished_stop = record.report.evidence.history.stopped_by_agent;
        }
    }

    /// When the agent stopped a component of the primary, or sent it a stop that may still take effect.
    pub fn agent_stop_time(&self, key: &ComponentKey, now: Moment) -> Option<Moment> {
        let record = self.components.get(key)?;
        record
            .report
            .evidence
            .history
            .stopped_by_agent
            .or(record.unfinished_stop.filter(|sent| may_take_effect(*sent, now)))
    }

    /// Records that only the agent keeps a component of the primary of `epoch` from running.
    pub fn record_kept_down(&mut self, key: &ComponentKey, epoch: Epoch, now: Moment) {
        if self.assigned.of(&key.0).is_some_and(|assignment| assignment.epoch == epoch) {
            self.update_evidence(key, |evidence| evidence.history.stopped_by_agent = Some(now));
        }
    }

    /// Records that a task of the group begins or ends with this action. If it stops something, that is meant to stay down.
    pub fn record_task(&mut self, group: &GroupName, task: &StopAction) {
        let assigned = self.assigned.clone();
        let Some(assignment) = assigned.of(group) else { return };
        let spec = ActionSpec::of(&task.action);
        let stops = spec.has_any(&[Capability::StopsService, Capability::StopsProcesses, Capability::StopsServer])
            || assignment.components.iter().any(|component| component.stop.as_ref() == Some(task));
        let may_start = spec.has_any(&[Capability::StartsService, Capability::StartsServer, Capability::RunsProgram]);

        for component in &assignment.components {
            let key = (group.clone(), component.component.clone());
            if let Some(record) = self.components.get_mut(&key) {
                let is_restarted = may_start && record.report.health == ComponentHealth::Unknown;
                record.unfinished_stop.take_if(|_| stops || is_restarted);
            }
            self.update_evidence(&key, |evidence| {
                evidence.history.stopped_by_agent.take_if(|_| stops);
                evidence.history.passed_as_standby &= !stops && !spec.has(Capability::RunsProgram);
            });
        }
    }

    pub fn stored_history(&self) -> Vec<StoredProbeHistory> {
        let stored = self.components.iter().filter_map(|(key, record)| {
            let history = Some(record.report.evidence.history).filter(|history| *history != ProbeHistory::default())?;
            Some(StoredProbeHistory { key: key.clone(), epoch: self.assigned.of(&key.0)?.epoch, history })
        });
        stored.collect()
    }

    pub fn restore_history(&mut self, stored: &[StoredProbeHistory]) {
        for StoredProbeHistory { key, epoch, history } in stored {
            if self.assigned.of(&key.0).is_some_and(|assignment| assignment.epoch == *epoch) {
                self.update_evidence(key, |evidence| evidence.history = *history);
                // The previous process may have ended during the stop.
                self.record_stop_sent(key);
            }
        }
    }
}
