//! `pg.set_password`: sets a role's password without putting it into a statement or a log.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pg::PgSetPasswordParams,
    outcome::{DryRunObservation, Fault},
};
use postgres_protocol::{escape, password};
use serde_json::json;

use super::server::{find_and_inspect, open_session};
use crate::PostgreSql;

/// Even a verifier allows an offline attack on the password.
const NO_LOGGING: &str = "SET log_statement = none; SET log_min_error_statement = panic;
    SET log_min_duration_statement = -1; SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0;
    SET pg_stat_statements.track_utility = off";

#[async_trait]
impl HostAction<PostgreSql> for PgSetPasswordParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        context.resolve(&self.password).await?;
        Ok(DryRunObservation::CannotTell { why: format!("the password of {} is set each time", self.user) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let session = open_session(&server, &status, context).await?;
        let verifier = password::scram_sha_256(context.resolve(&self.password).await?.expose().as_bytes());
        let (role, verifier) = (escape::escape_identifier(&self.user), escape::escape_literal(&verifier));
        session.batch(NO_LOGGING).await.map_err(Fault::from)?;
        session.batch(&format!("ALTER ROLE {role} PASSWORD {verifier}")).await.map_err(Fault::from)?;
        Ok(ActionSuccess::changed(format!("set the password of {}", self.user), json!({})))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
