//! Asks a host's agent what runs on the host, for `baton init`. The result is not stored.

use std::time::Duration;

use baton_engine::command::LogCommand;
use baton_model::{
    author::ChangeActor,
    discovery::{DISCOVER_CHECK, DiscoveryResponse},
    ids::HostName,
    outcome::Fault,
};
use baton_planner::discovery::{DiscoveryQuery, DiscoveryQueryResult};
use serde_json::json;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, status_of},
    operator::OperatorApi,
};

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Parses a host's name, optionally followed by a space and a query in JSON.
pub(super) fn parse_host_and_query(name: &str) -> Result<(HostName, Option<DiscoveryQuery>), Status> {
    let Some((host, query)) = name.split_once(' ') else { return Ok((parse_name(name)?, None)) };
    let host = parse_name(host)?;
    let query = serde_json::from_str(query).map_err(|error| {
        let message = format!("cannot parse the discovery query: {error}.");
        error_status(btn::UNKNOWN_REQUEST, message, "Install the same version of baton and the coordinators.")
    })?;
    Ok((host, Some(query)))
}

impl OperatorApi {
    pub(super) async fn discover(&self, host: &HostName) -> DiscoveryResponse {
        let response = self.sessions.sample(host, DISCOVER_CHECK, &json!({}), DISCOVERY_TIMEOUT).await;
        let parsed = response.and_then(|data| {
            serde_json::from_value(data).map_err(|error| {
                let message = format!("cannot parse the response of host {host} to {DISCOVER_CHECK}: {error}.");
                Fault::new(btn::INVALID_DISCOVERY, message, "Install the same version on agents and coordinators.")
            })
        });
        parsed.map_or_else(DiscoveryResponse::Error, DiscoveryResponse::Found)
    }

    /// The caller chooses the server that the agent logs in to, so record who did.
    pub(super) async fn audit_query(
        &self,
        actor: &ChangeActor,
        host: &HostName,
        query: &DiscoveryQuery,
    ) -> Result<(), Status> {
        let query = match query {
            DiscoveryQuery::Sql { connection, query } => {
                format!("{query:?} on {}:{}/{}", connection.host, connection.port(), connection.database)
            }
            DiscoveryQuery::MySqlState { flavor, host, .. } => format!("{}'s settings on {host}", flavor.name()),
        };
        tracing::info!(who = %actor, %host, query, "running a discovery query");
        let command = LogCommand::RecordDiscovery { host: host.clone(), query };
        self.proposer.propose(actor.clone(), "", None, command).await.map_err(status_of)?;
        Ok(())
    }

    /// The agent treats the query as an ordinary sample, so first ask whether its policy allows discovery.
    pub(super) async fn query_server(&self, host: &HostName, query: &DiscoveryQuery) -> DiscoveryQueryResult {
        if let DiscoveryResponse::Error(fault) = self.discover(host).await {
            return Err(fault);
        }
        let (action, params) = query.to_action();
        self.sessions.sample(host, action, &params, QUERY_TIMEOUT).await
    }
}
