//! Refuses the tasks with which a run would pass its old primary without consent. The run then halts, and shows the
//! operator the way on. [`crate::admission::consent`] has the rule.

use baton_engine::{command::LogCommand, due::PendingTaskOrder};
use baton_model::{
    ids::HostName,
    outcome::{Fault, TaskOutcome, TaskReport},
    plan::UnreachableHostPolicy,
    time::Moment,
};
use serde_json::Value;

use super::AgentTaskDispatcher;
use crate::admission::consent;

impl AgentTaskDispatcher {
    pub(super) fn refuse_without_consent(&mut self, orders: &mut Vec<PendingTaskOrder>, now: Moment) {
        orders.retain(|order| {
            let Err(fault) = self.check_consent(order, now) else { return true };
            let command = LogCommand::ReportTask { task: order.task.clone(), report: refusal(fault, now).into() };
            self.propose_for_task(&order.task, command);
            false
        });
    }

    /// Fails only for a task that this leader has never sent.
    fn check_consent(&self, order: &PendingTaskOrder, now: Moment) -> Result<(), Fault> {
        let is_skippable = order.unreachable == UnreachableHostPolicy::Skip && !order.dispatched;
        if is_skippable && self.sessions.is_unreachable(&order.task.host) {
            self.log.with(|replica| consent::check_automatic_skip(&replica.state, &order.task))?;
        }

        let was_lost_at = |host: &HostName, at: Moment| {
            self.sessions.disconnected_for(host).is_some_and(|lost_for| lost_for > now.since(at).to_std())
        };
        self.log.with(|replica| consent::check_passed_primary(&replica.state, &order.task.run, was_lost_at))
    }
}

fn refusal(fault: Fault, now: Moment) -> TaskReport {
    TaskReport {
        outcome: TaskOutcome::Refused,
        summary: "the task was not sent".to_owned(),
        fault: Some(fault),
        output: Default::default(),
        data: Value::Null,
        attachments: Vec::new(),
        started: now,
        ended: now,
    }
}
