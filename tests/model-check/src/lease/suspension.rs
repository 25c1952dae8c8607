//! The events that suspend the first primary's lease and end the suspension.

use stateright::{Model, Property};

use super::{
    LeaseModel, LeaseModelAction, LeaseModelState,
    coordinator::HeartbeatState,
    host::{AgentPhase, LeaseModelHostAction},
    record::{LeaseModelLogEntry, ModelHostRole},
};

impl LeaseModel {
    pub(super) fn suspends(&self) -> bool {
        self.extent.budget.exits + self.extent.budget.pauses > 0
    }

    /// Lets the primary obtain its lease and report that, so that its few heartbeats remain for the suspension.
    pub(super) fn with_reported_lease(&self, mut state: LeaseModelState) -> LeaseModelState {
        for _ in 0..2 {
            state.budget.beats[0] += 1;
            state = self.next(&state, LeaseModelAction::Heartbeat { host: 0, to: 0 }).expect("the agent runs");
            while state.coordinators[0].connections[0].beat != HeartbeatState::None {
                let mut steps = Vec::new();
                self.push_heartbeat_actions(&state, 0, 0, &mut steps);
                state = self.next(&state, steps.remove(0)).expect("the message is delivered");
            }
        }
        state
    }

    /// Lets the new primary serve as soon as the role has moved, which is the worst case. The bounds without a
    /// suspension explore the slower takeovers.
    pub(super) fn take_over(&self, mut state: LeaseModelState) -> LeaseModelState {
        while !self.hosts.get(state.hosts[1]).serves {
            let mut steps = Vec::new();
            self.actions(&state, &mut steps);
            steps.retain(|step| {
                use LeaseModelAction::{Heartbeat, Host, Respond};
                matches!(step, Host(1, _) | Heartbeat { host: 1, .. } | Respond { host: 1, .. })
            });
            state = steps.into_iter().find_map(|step| self.next(&state, step)).expect("the new primary can start");
        }
        state
    }

    pub(super) fn push_suspension_actions(&self, state: &LeaseModelState, steps: &mut Vec<LeaseModelAction>) {
        if !self.suspends() {
            return;
        }

        // Signals and commands come in the first tick, which saves most states. Their effects can come at any time.
        let may_request = state.now == 0;
        let host = self.hosts.get(state.hosts[0]);
        let step = match host.phase {
            AgentPhase::Running => LeaseModelHostAction::Terminate,
            AgentPhase::AwaitingSuspension => LeaseModelHostAction::BeginShutdown,
            AgentPhase::ShuttingDown => LeaseModelHostAction::Exit,
            AgentPhase::Exited => LeaseModelHostAction::Restart { rebooted: false },
        };
        // It no longer matters how the agent ends once the service has stopped.
        if host.serves && (may_request || host.phase != AgentPhase::Running) {
            steps.push(LeaseModelAction::Host(0, step));
        }
        if host.phase == AgentPhase::Exited && host.is_suspended() {
            steps.push(LeaseModelAction::Host(0, LeaseModelHostAction::Restart { rebooted: true }));
        }

        let record = self.records.get(state.committed);
        let change = Self::leader(state).suspension_change(&record, 0);
        steps.extend(change.map(|suspended| LeaseModelAction::Commit(LeaseModelLogEntry::Suspend(0, suspended))));
        if may_request && record.is_suspended(0) {
            steps.push(LeaseModelAction::Commit(LeaseModelLogEntry::Resume));
        } else if may_request && record.role(0).0 == ModelHostRole::Primary {
            steps.push(LeaseModelAction::Commit(LeaseModelLogEntry::Pause));
        }
    }

    pub(super) fn expected_suspension_states(&self) -> impl Iterator<Item = Property<Self>> {
        let budget = self.extent.budget;
        let expect = |is_expected: bool, name, condition: fn(&Self, &LeaseModelState) -> bool| {
            is_expected.then(|| Property::sometimes(name, condition))
        };
        let expected = [
            expect(self.suspends(), "a transfer waits for a host that serves without a lease", |model, state| {
                let host = model.hosts.get(state.hosts[0]);
                let is_late = state.now == model.extent.ticks && host.serves && host.is_suspended();
                is_late && model.records.get(state.committed).awaited().is_some()
            }),
            expect(budget.exits > 0, "the service outlives its agent", |model, state| {
                model.count(state, |host| host.serves && host.phase == AgentPhase::Exited) > 0
            }),
            expect(budget.restarts > 0, "a restarted agent finds its lease suspended", |model, state| {
                let is_before_transfer = model.records.get(state.committed).is_suspended(0);
                is_before_transfer && state.budget.restarts == 0 && model.hosts.get(state.hosts[0]).is_suspended()
            }),
            expect(budget.pauses > 0, "a suspension ends, and the lease counts", |model, state| {
                let record = model.records.get(state.committed);
                record.group().suspension.index > 0 && record.is_recorded_to_hold(0)
            }),
        ];
        expected.into_iter().flatten()
    }
}
