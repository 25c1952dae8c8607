//! The `pgbouncer.*` actions. This file has the check before a move, and the pause during it.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_files::run_file_operation;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pgbouncer::{PgBouncerCheckParams, PgBouncerPauseParams},
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use futures::future::try_join_all;
use serde_json::Value;

use crate::PostgreSql;

mod console;
mod ini;
mod memory;
mod route;
mod survey;

pub use route::probe;

use console::AdminConsole;
use survey::PoolerSurvey;

const DEFAULT_WAIT: Duration = Duration::from_secs(5);

async fn check(params: &PgBouncerCheckParams, context: &ActionContext) -> Result<String, Fault> {
    let leaving = PoolerSurvey::take(&params.pooler, &params.from, &params.primary, context).await?;
    let unlisted = leaving.find_unlisted_process(context).await;
    if let Some(fault) = leaving.find_unusable_entry().or_else(|| leaving.find_unsafe_move()).or(unlisted) {
        // Coordinators up to 0.4 show only the message of a failed precheck.
        let message = format!("{}. {}", fault.message.trim_end_matches('.'), fault.remedy.trim_end_matches('.'));
        return Err(Fault { message, remedy: String::new(), ..fault });
    }
    let entries = leaving.entries_to_move();
    let files: Vec<String> = entries.iter().map(|entry| entry.file.clone()).collect();
    run_file_operation(context, move |worker| {
        files.iter().try_for_each(|file| worker.check_writable(&worker.allowed_path(file)?))
    })
    .await?;
    let names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
    let mut note =
        if names.is_empty() { "no entry needs to change".to_owned() } else { format!("can move {}", names.join(", ")) };
    if leaving.affected().iter().any(|database| database.has_session_pool) {
        note += "; warning: pool_mode is session, so the old primary's clients will be disconnected";
    }
    Ok(note)
}

#[async_trait]
impl HostAction<PostgreSql> for PgBouncerCheckParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: check(self, context).await? })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(ActionSuccess::new(check(self, context).await?))
    }
}

/// Also returns the databases that are not yet in the state that the step asks for.
async fn survey_pause<'a>(
    params: &'a PgBouncerPauseParams,
    context: &ActionContext,
) -> Result<(PoolerSurvey<'a>, Vec<String>), Fault> {
    let survey = PoolerSurvey::take(&params.pooler, &params.primary, &params.primary, context).await?;
    let names = if params.resume { survey.names_to_resume(context.is_undo()) } else { survey.names_to_pause() };
    Ok((survey, names))
}

#[async_trait]
impl HostAction<PostgreSql> for PgBouncerPauseParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (names, verb) = (survey_pause(self, context).await?.1, if self.resume { "resume" } else { "pause" });
        Ok(match names.is_empty() {
            true => DryRunObservation::InPlace { note: format!("no database to {verb}") },
            false => DryRunObservation::Differs { change: format!("{verb} {}", names.join(", ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (mut survey, names) = survey_pause(self, context).await?;
        let (console, listed) = (AdminConsole { pooler: &self.pooler, context }, names.join(", "));
        if self.resume {
            survey.resume(false, &names, context).await?;
            return Ok(ActionSuccess::changed(format!("resumed {listed}"), Value::Null));
        }
        survey.remember_start(names.clone(), context).await?;
        // All at once, because each PAUSE waits for the transactions of its database.
        let pauses: Vec<_> = names.iter().map(|name| console.pause(name)).collect();
        let wait = self.wait.map_or(DEFAULT_WAIT, TimeSpan::to_std);
        let summary = match tokio::time::timeout(wait, try_join_all(pauses)).await {
            Ok(result) => result.map(|_| format!("paused {listed}"))?,
            Err(_) => format!("paused {listed}; some transactions are still open after {wait:?}"),
        };
        Ok(ActionSuccess::changed(summary, Value::Null))
    }

    /// The primary is about to stop, and further observations would only keep clients waiting.
    fn verifies_effect(&self) -> bool {
        true
    }
}
