//! Invariant: every change on a host is made by a task that is committed to the Raft log and has not ended. A task ends
//! when its outcome is committed, or when the host acknowledges a fencing token that revokes it.
//!
//! There are two exceptions. An agent may stop services without a task. And a machine that was paused, with its clock
//! stopped, may execute old tasks when it resumes.

use super::{
    InvariantViolation,
    leave::{HostsExemptFromSafetyChecks, MissingHostSafeguard},
};
use crate::{
    record::OrdersByTask,
    simulated_hosts::{HostOperation, RecordedHostChange},
};

pub fn check(
    effect: &RecordedHostChange,
    tasks: &OrdersByTask,
    exemptions: &HostsExemptFromSafetyChecks,
) -> Option<InvariantViolation> {
    let Some(task) = &effect.task else {
        return match &effect.work {
            HostOperation::Stop(_) => None,
            work => Some(InvariantViolation::new(
                "intent",
                format!("{work:?} happened on {} without an order", effect.host),
            )),
        };
    };
    let Some(order) = tasks.get(task) else {
        return Some(InvariantViolation::new(
            "intent",
            format!("{:?} happened on {} for {task}, which was never scheduled", effect.work, effect.host),
        ));
    };
    let (closed, how) = order.closed.as_ref()?;
    if effect.tick <= *closed || exemptions.has(&effect.host, MissingHostSafeguard::Clock) {
        return None;
    }
    let ago = (effect.tick - closed) * crate::simulator::TICK_MS;
    Some(InvariantViolation::new(
        "intent",
        format!("{:?} happened on {} for {task}, {ago} ms after the task had ended: {how}", effect.work, effect.host),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_may_stop_service_without_task_but_change_nothing_else() {
        let effect = |work| RecordedHostChange { tick: 1, host: "e1".to_owned(), work, task: None };
        let check_operation =
            |work| check(&effect(work), &OrdersByTask::new(), &HostsExemptFromSafetyChecks::default());
        assert_eq!(check_operation(HostOperation::Stop("solo".to_owned())), None);
        for work in [
            HostOperation::Start("solo".to_owned()),
            HostOperation::Insert("key".to_owned()),
            HostOperation::Once("key".to_owned()),
        ] {
            assert!(check_operation(work).is_some_and(|found| found.invariant == "intent"));
        }
    }
}
