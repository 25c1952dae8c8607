//! Invariant: each task of a non-idempotent action takes effect at most once. A later attempt may repeat the effect
//! only if an operator requested the retry. If the agent can check whether an action has already taken effect, the
//! action never takes effect twice.

use std::collections::BTreeMap;

use baton_model::ids::TaskId;

use super::InvariantViolation;
use crate::{
    operator::OperatorRequestLog,
    simulated_hosts::{HostOperation, RecordedHostChange},
};

/// The number of effects so far, per task and per step.
#[derive(Default)]
pub struct HostChangeCountsByTask {
    by_task: BTreeMap<TaskId, u64>,
    by_step: BTreeMap<(String, String, String), (u64, u32)>,
}

impl HostChangeCountsByTask {
    pub fn check(
        &mut self,
        effect: &RecordedHostChange,
        operator_log: &OperatorRequestLog,
    ) -> Option<InvariantViolation> {
        let (HostOperation::Insert(key) | HostOperation::Once(key)) = &effect.work else { return None };
        let task = effect.task.as_ref()?;
        // An idempotent step may take effect more than once. The simulation's runbooks mark such steps with an effect
        // key that ends in `-c`.
        if key.ends_with("-c") {
            return None;
        }
        let count = self.by_task.entry(task.clone()).or_default();
        *count += 1;
        if *count > 1 {
            return Some(InvariantViolation::new(
                "once",
                format!("{:?} on {} happened {count} times for {task}", effect.work, effect.host),
            ));
        }
        let step_key = (task.run.to_string(), task.step.0.clone(), effect.host.clone());
        let before = self.by_step.insert(step_key, (effect.tick, task.attempt));
        let (tick, attempt) = before?;
        let observable = ["-first", "-b", "-3"].iter().any(|end| key.ends_with(end));
        if observable {
            let message = format!(
                "{:?} on {} is observable, but happened again for {task} after attempt {attempt}",
                effect.work, effect.host
            );
            return Some(InvariantViolation::new("once", message));
        }
        if !operator_log.retry_requested(&task.run, tick, effect.tick) {
            let message = format!(
                "{:?} on {} happened again for {task} after attempt {attempt}, without an operator's retry",
                effect.work, effect.host
            );
            return Some(InvariantViolation::new("once", message));
        }
        None
    }
}
