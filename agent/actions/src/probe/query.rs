//! Probes a component by running a SQL query and checking the result, like a single attempt of `sql.query`.
//!
//! An unreachable server is reported as unhealthy. An expectation that cannot be evaluated is reported as unknown. Each
//! check opens a new connection, so that it detects a server that no longer accepts connections.

use baton_agent_host::{
    action::{ActionContext, HostAction},
    probe_result::ProbeResult,
};
use baton_model::{
    action::sql::SqlQueryParams,
    outcome::{DryRunObservation, Fault},
};
use btn::ErrorCodeClass;

pub(super) async fn check(query: &SqlQueryParams, context: &ActionContext) -> ProbeResult {
    match query.observe(context).await {
        Ok(DryRunObservation::InPlace { note }) => ProbeResult::Healthy(note),
        Ok(DryRunObservation::Differs { change }) => ProbeResult::Unhealthy(change),
        Ok(DryRunObservation::CannotTell { why }) => ProbeResult::Unknown(why),
        Err(fault) if is_probe_side_error(&fault) => ProbeResult::Unknown(fault.to_string()),
        Err(fault) => ProbeResult::Unhealthy(fault.to_string()),
    }
}

fn is_probe_side_error(fault: &Fault) -> bool {
    // Detect PostgreSQL's login errors by the SQLSTATE in the message: 28P01 for a wrong password, and 28000 for a host
    // or user that is not allowed.
    let refused = || ["(28P01)", "(28000)"].iter().any(|state| fault.message.contains(state));
    ErrorCodeClass::InvalidQuery.contains(&fault.code) || (fault.code == btn::POSTGRES_CONNECTION_FAILED && refused())
}
