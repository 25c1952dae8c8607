//! `slony.fence`: stops the services of a replaced origin.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};
use baton_model::{
    action::{
        service::ServiceStopParams,
        slony::{SlonyFenceParams, SlonyServer},
    },
    outcome::{DryRunObservation, Fault},
};
use futures::future::{join_all, try_join_all};
use serde_json::Value;

use super::{
    node::SlonyNode,
    state::{self, SlonyNodeRole, connect_and_read_status},
};
use crate::PostgreSql;

/// A node that takes longer to report its role does not delay the fence.
const ROLE_TIMEOUT: Duration = Duration::from_secs(5);

/// False if the role is unknown, because a server that is down can start at any time.
async fn is_subscriber(
    params: &SlonyFenceParams,
    server: &SlonyServer,
    context: &ActionContext,
) -> Result<bool, Fault> {
    let nodes = SlonyNode::all(server, &params.databases, &params.cluster, context).await?;
    let statuses = try_join_all(nodes.iter().map(|node| connect_and_read_status(node, context)));
    Ok(match tokio::time::timeout(ROLE_TIMEOUT, statuses).await {
        Ok(Ok(statuses)) => {
            statuses.iter().all(|(_, status)| state::role(status.as_ref()) == SlonyNodeRole::Subscriber)
        }
        Ok(Err(_)) | Err(_) => false,
    })
}

/// Returns the services that must stop, each with the action that stops it.
async fn find_writers<'a>(
    params: &'a SlonyFenceParams,
    context: &ActionContext,
) -> Result<Vec<(&'a str, Box<dyn HostAction>)>, Fault> {
    let mut running = Vec::new();
    for name in &params.services {
        let stop = ServiceStopParams { name: name.clone(), manager: params.manager.clone() }.bind()?;
        // A service in an unknown state is stopped too. That reports the error, and does not spare the others.
        if !matches!(stop.observe(context).await, Ok(DryRunObservation::InPlace { .. })) {
            running.push((name.as_str(), stop));
        }
    }

    let may_run = running.is_empty()
        || is_subscriber(params, &params.server, context).await?
        || is_subscriber(params, &params.primary, context).await?;
    Ok(if may_run { Vec::new() } else { running })
}

fn join_names(writers: &[(&str, Box<dyn HostAction>)]) -> String {
    Vec::from_iter(writers.iter().map(|(name, _)| *name)).join(", ")
}

fn describe_fenced(params: &SlonyFenceParams) -> String {
    format!("no service on {} writes beside {}", params.server.name, params.primary.name)
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyFenceParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let writers = find_writers(self, context).await?;
        Ok(match writers.is_empty() {
            true => DryRunObservation::InPlace { note: describe_fenced(self) },
            false => DryRunObservation::Differs { change: format!("stop {}", join_names(&writers)) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let writers = find_writers(self, context).await?;
        if writers.is_empty() {
            return Ok(ActionSuccess::unchanged(describe_fenced(self), Value::Null));
        }

        // Side by side, so that a service that hangs does not keep the others running.
        for stopped in join_all(writers.iter().map(|(_, stop)| stop.act(context))).await {
            stopped?;
        }
        Ok(ActionSuccess::changed(format!("stopped {}", join_names(&writers)), Value::Null))
    }
}
