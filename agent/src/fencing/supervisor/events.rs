//! Selects the fencing events for the Windows event log.

use crate::{
    executor::ExecutorRequest,
    host_state::{ComponentKey, ComponentStopReason, ComponentSupervisorAction},
    system::event_log::{AgentEvent, AgentEventKind},
};

/// Returns the event for a journal record about a component stop.
pub(super) fn of_stop_record(request: &ExecutorRequest) -> Option<AgentEvent> {
    let (kind, group, text) = match request {
        ExecutorRequest::PendingIntervention { group, pending_intervention, .. } => {
            (AgentEventKind::StopStarted, group, &pending_intervention.what)
        }
        ExecutorRequest::InterventionResult(result) => {
            let kind = if result.failed { AgentEventKind::StopFailed } else { AgentEventKind::StopEnded };
            (kind, &result.group, &result.description)
        }
        _ => return None,
    };
    Some(AgentEvent { kind, text: format!("group {group}: {text}") })
}

/// Returns an event if a component that was allowed to run must now stop because the lease has expired. It is reported
/// even if the component is already down.
pub(super) fn of_lease_expiry(
    (group, component): &ComponentKey,
    previous: ComponentSupervisorAction,
    next: ComponentSupervisorAction,
) -> Option<AgentEvent> {
    let (ComponentSupervisorAction::Probe(_), ComponentSupervisorAction::Stop(stop)) = (previous, next) else {
        return None;
    };
    (stop.reason == ComponentStopReason::LeaseExpired).then(|| AgentEvent {
        kind: AgentEventKind::LeaseExpired,
        text: format!("group {group}: the lease expired in epoch {}, so {component} must stop", stop.epoch),
    })
}

#[cfg(test)]
mod tests {
    use baton_model::{ids::Epoch, time::Moment};

    use super::*;
    use crate::{
        host_state::RequiredComponentStop, interventions::NewComponentStopRecord, ledger::PendingComponentStop,
    };

    fn key() -> ComponentKey {
        ("shop".parse().expect("a name"), "sql".parse().expect("a name"))
    }

    #[test]
    fn lease_expiry_is_reported_once() {
        let stop = |reason| {
            ComponentSupervisorAction::Stop(RequiredComponentStop { reason, epoch: Epoch(3), index: 1, within: None })
        };
        let (allowed, expired) = (ComponentSupervisorAction::Probe(1), stop(ComponentStopReason::LeaseExpired));
        let event = of_lease_expiry(&key(), allowed, expired).expect("an event");
        assert_eq!(event.kind as u32, 100);
        assert_eq!(event.text, "group shop: the lease expired in epoch 3, so sql must stop");
        assert_eq!(of_lease_expiry(&key(), expired, expired), None);
        assert_eq!(of_lease_expiry(&key(), allowed, stop(ComponentStopReason::Yielding)), None);
    }

    #[test]
    fn start_end_and_failure_of_stop_have_distinct_event_ids() {
        let (group, component) = key();
        let pending_intervention = PendingComponentStop { at: Moment(0), what: "stop sql".to_owned() };
        let done = tokio::sync::oneshot::channel().0;
        let started = ExecutorRequest::PendingIntervention { group, component, pending_intervention, done };
        let result = |failed: bool| {
            let ((group, component), description) = (key(), String::new());
            let (at, completes_pending) = (Moment(0), !failed);
            let record = NewComponentStopRecord { group, component, at, description, failed, completes_pending };
            ExecutorRequest::InterventionResult(record)
        };
        let ids = [started, result(false), result(true)].map(|record| of_stop_record(&record).unwrap().kind as u32);
        assert_eq!(ids, [101, 102, 103]);
    }
}
