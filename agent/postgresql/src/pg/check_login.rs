//! `pg.check_login`: checks that a server could open a replication connection to another one.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pg::PgCheckLoginParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    inherit_tls::{check_files, parse_source},
    server::upstream::UpstreamClient,
};
use crate::{PostgreSql, postmaster::LocalPgServer};

async fn log_in(params: &PgCheckLoginParams, context: &ActionContext) -> Result<String, Fault> {
    let server = LocalPgServer::find(&params.server, context.lookup_timeout()).await?;
    let mut client = UpstreamClient::new(&server, &params.upstream, context).await?;
    if let Some(source) = params.tls.as_ref().map_or(Ok(None), parse_source)? {
        let inherited = client.conninfo.inherit_tls(&source);
        check_files(&inherited, context).await?;
    }

    client.identify_system().await?;
    Ok(format!("{} can log in to {}:{}", server.name, params.upstream.host, params.upstream.port))
}

#[async_trait]
impl HostAction<PostgreSql> for PgCheckLoginParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: log_in(self, context).await? })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(ActionSuccess::unchanged(log_in(self, context).await?, json!({})))
    }
}
