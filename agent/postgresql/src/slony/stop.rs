//! `slony.stop`: terminates the watchdogs that restart slon, then the slon daemons. It finds them in the process table,
//! never through a pid file.
//!
//! By default it stops every slon, like `killall slon`. The `arguments_contain` parameter limits it to matching
//! processes, so that other Slony nodes on the same machine keep running.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyStopParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::daemon::{ProcessFilter, ProcessSnapshot, terminate_matching};
use crate::PostgreSql;

/// How long slon must stay down to count as stopped.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The process filters for the watchdogs and the slon daemons.
fn process_filters(stop: &SlonyStopParams) -> (ProcessFilter<'_>, ProcessFilter<'_>) {
    let arguments_contain = stop.arguments_contain.as_deref();
    let watchdogs = ProcessFilter { programs: Some(&stop.watchdogs), arguments_contain };
    (watchdogs, ProcessFilter { programs: None, arguments_contain })
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyStopParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (watchdogs, slons) = process_filters(self);
        let (watchdogs, slons) = (watchdogs.find(context).await?, slons.find(context).await?);
        let found: Vec<String> = watchdogs.iter().chain(&slons).map(ProcessSnapshot::describe).collect();
        Ok(match found.is_empty() {
            true => DryRunObservation::InPlace { note: "no slon is running".to_owned() },
            false => DryRunObservation::Differs { change: format!("terminate {}", found.join(", ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let grace = self.grace.to_std();
        let (watchdog_filter, slon_filter) = process_filters(self);
        let watchdogs = terminate_matching(&watchdog_filter, grace, Duration::ZERO, context).await?;
        let slons = terminate_matching(&slon_filter, grace, SETTLE_TIME, context).await?;
        // Check that the watchdogs stayed down. One that cron or init has restarted would soon restart slon.
        let restarted = watchdog_filter.find(context).await?;
        if !restarted.is_empty() {
            let list: Vec<String> = restarted.iter().map(ProcessSnapshot::describe).collect();
            let message = format!("the slon watchdogs were restarted after being stopped: {}", list.join(", "));
            return Err(Fault::new(
                btn::SLON_NOT_STOPPED,
                message,
                "Stop the cron job or init script that restarts them, then retry.",
            )
            .into());
        }
        let summary = match (slons.len(), watchdogs.len()) {
            (0, 0) => "no slon was running".to_owned(),
            (slons, 0) => format!("terminated {slons} slon processes"),
            (slons, watchdogs) => format!("terminated {watchdogs} watchdogs and {slons} slon processes"),
        };
        let changed = !slons.is_empty() || !watchdogs.is_empty();
        Ok(ActionSuccess::changed_if(changed, summary, json!({ "slons": slons.len(), "watchdogs": watchdogs.len() })))
    }
}
