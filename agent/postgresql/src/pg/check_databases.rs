//! `pg.check_databases`: checks before a move that the target can run every database that the primary can.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_encoding::count;
use baton_model::{
    action::pg::PgCheckDatabasesParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::server::{
    databases::{DatabaseSurvey, SurveyDepth},
    find_and_inspect, open_session,
};
use crate::PostgreSql;

async fn check(
    params: &PgCheckDatabasesParams,
    depth: SurveyDepth,
    context: &ActionContext,
) -> Result<ActionSuccess, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    let session = open_session(&server, &status, context).await?;
    let survey = DatabaseSurvey::take(depth, &server, &status, &session, context).await?;
    let problems = survey.problems();
    if let Some((problem, database)) =
        params.target_problems.iter().find(|(problem, _)| !problems.contains_key(*problem))
    {
        let message = format!("on the target of the move, database {database} {problem}");
        return Err(Fault::new(
            btn::PG_STANDBY_UNFIT,
            message,
            "Correct that and retry the step, or skip it to move anyway.",
        ));
    }

    let mut notes = vec![format!("checked {}", count(survey.0.len(), "database"))];
    notes.extend(problems.iter().map(|(problem, database)| format!("database {database} {problem}")));
    Ok(ActionSuccess::unchanged(notes.join("; "), json!({ "problems": problems })))
}

#[async_trait]
impl HostAction<PostgreSql> for PgCheckDatabasesParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: check(self, SurveyDepth::Quick, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(check(self, SurveyDepth::Full, context).await?)
    }
}
