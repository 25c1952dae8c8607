//! `replica.check_upstream`: checks whether the server in a standby's `primary_conninfo` responds to a login.

use async_trait::async_trait;
use baton_model::{
    action::replica::ReplicaCheckUpstreamParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use crate::{
    action::{
        ActionContext, ActionFailure, ActionSuccess, HostAction,
        pg::server::{
            conninfo::{conninfo_value, uri_hosts},
            find_and_inspect, open_session,
            program::{run_pg_program_to_exit, successful_output},
        },
    },
    secrets::Secret,
};

/// The connection parameters that locate the upstream, and their environment variables.
const LOCATION_PARAMETERS: [(&str, &str); 5] =
    [("host", "PGHOST"), ("hostaddr", "PGHOSTADDR"), ("port", "PGPORT"), ("user", "PGUSER"), ("service", "PGSERVICE")];
/// The exit codes of `pg_isready`.
const ACCEPTING: i32 = 0;
const REJECTING: i32 = 1;
const NO_RESPONSE: i32 = 2;

/// Returns `None` if the server is not a running standby with an upstream.
async fn is_reachable(params: &ReplicaCheckUpstreamParams, context: &ActionContext) -> Result<Option<bool>, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    if !status.is_running_standby() {
        return Ok(None);
    }
    let session = open_session(&server, &status, context).await?;
    let conninfo: String = session.row("SELECT current_setting('primary_conninfo')", &[]).await?.get(0);
    if conninfo.is_empty() {
        return Ok(None);
    }
    let variable =
        |(name, variable): (&str, &str)| Some((variable.to_owned(), Secret::new(conninfo_value(&conninfo, name)?)));
    let environment = LOCATION_PARAMETERS.into_iter().filter_map(variable).collect();
    // Without TLS, a certificate problem cannot look like a lost host. No password is sent, and a rejection is a response.
    let hosts = uri_hosts(&conninfo).unwrap_or_default();
    let target = format!("postgresql://{hosts}/postgres?replication=true&sslmode=disable&gssencmode=disable");
    let arguments = ["pg_isready", "--timeout=0", "--dbname", &target].map(str::to_owned);
    let login = run_pg_program_to_exit(&server, arguments.into(), environment, context);
    // Leave time to report the result.
    let Ok(exit) = tokio::time::timeout(context.time_left() * 3 / 4, login).await else { return Ok(Some(false)) };
    let exit = exit?;
    match exit.status.code() {
        Some(ACCEPTING | REJECTING) => Ok(Some(true)),
        Some(NO_RESPONSE) => Ok(Some(false)),
        _ => successful_output("pg_isready", &exit).map(|_| None),
    }
}

#[async_trait]
impl HostAction for ReplicaCheckUpstreamParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: describe(self, is_reachable(self, context).await?) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let reachable = is_reachable(self, context).await?;
        let (summary, data) = (describe(self, reachable), json!({ "reachable": reachable }));
        Ok(ActionSuccess::unchanged(summary, data))
    }
}

fn describe(params: &ReplicaCheckUpstreamParams, reachable: Option<bool>) -> String {
    let name = params.server.name();
    match reachable {
        Some(true) => format!("the upstream of {name} responds"),
        Some(false) => format!("the upstream of {name} does not respond"),
        None => format!("{name} has no upstream"),
    }
}
