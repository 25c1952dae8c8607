//! `wait.pause`: waits for a fixed time. If a condition can be checked instead, prefer the other `wait.*` actions,
//! which finish as soon as it is met.

use async_trait::async_trait;
use baton_model::{
    action::wait::WaitPauseParams,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};

use crate::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};

#[async_trait]
impl HostAction for WaitPauseParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: format!("pause for {}", self.lasts) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let left = context.time_left();
        if self.lasts.to_std() > left {
            let left = TimeSpan(left.as_millis() as u64);
            let message = format!("a pause of {} exceeds the step's remaining time of {left}", self.lasts);
            return Err(Fault::new(btn::PAUSE_INCOMPLETE, message, "Increase the step's timeout.").into());
        }
        if !context.sleep(self.lasts.to_std()).await {
            let message = format!("a pause of {} was interrupted", self.lasts);
            return Err(Fault::new(btn::PAUSE_INCOMPLETE, message, "Retry the step, or skip it.").into());
        }
        Ok(ActionSuccess { changed: Some(false), ..ActionSuccess::new(format!("paused for {}", self.lasts)) })
    }
}
