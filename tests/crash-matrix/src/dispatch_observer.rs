//! Watches a run for tests that inject their own fault at every step. One callback is called when a step is first sent
//! to an agent. Another is called when the run halts, and must fix the cause.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{drive::RunObserver, log_events::ClusterLogEvent};

/// Identifies the first time that a coordinator sent a step to an agent: which coordinator, step and host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstDispatchOfStep {
    pub coordinator: usize,
    pub step: String,
    pub host: String,
}

/// A run observer that calls one callback when each step is first dispatched, and another whenever the run halts.
#[derive(Debug)]
pub struct StepDispatchObserver<A, M> {
    on_order: A,
    repair: M,
    steps: BTreeSet<String>,
}

impl<A, M> StepDispatchObserver<A, M> {
    pub fn new(on_order: A, repair: M) -> Self {
        Self { on_order, repair, steps: BTreeSet::new() }
    }
}

impl<W: ?Sized, A: AsyncFnMut(&mut W, &FirstDispatchOfStep), M: AsyncFnMut(&mut W, &str)> RunObserver<W>
    for StepDispatchObserver<A, M>
{
    async fn on_event(&mut self, world: &mut W, news: &ClusterLogEvent) -> Result<()> {
        let ClusterLogEvent::Ordered { coordinator, task } = news else { return Ok(()) };
        if self.steps.insert(task.step.clone()) {
            let order =
                FirstDispatchOfStep { coordinator: *coordinator, step: task.step.clone(), host: task.host.clone() };
            (self.on_order)(world, &order).await;
        }
        Ok(())
    }

    async fn on_halt(&mut self, world: &mut W, why: &str) -> Result<()> {
        (self.repair)(world, why).await;
        Ok(())
    }
}
