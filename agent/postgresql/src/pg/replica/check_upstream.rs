//! `replica.check_upstream`: checks whether the server in a standby's `primary_conninfo` responds to a login.

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    secrets::Secret,
    system::tcp_sockets::tcp_peer,
};
use baton_model::{
    action::replica::ReplicaCheckUpstreamParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use crate::{
    PostgreSql,
    pg::server::{
        conninfo::{conninfo_value, uri_hosts},
        find_and_inspect, open_monitoring_session,
        program::{run_pg_program_to_exit, successful_output},
    },
};

/// The connection parameters that locate the upstream, and their environment variables.
const LOCATION_PARAMETERS: [(&str, &str); 5] =
    [("host", "PGHOST"), ("hostaddr", "PGHOSTADDR"), ("port", "PGPORT"), ("user", "PGUSER"), ("service", "PGSERVICE")];
const UPSTREAM_QUERY: &str = "SELECT current_setting('primary_conninfo'),
    (SELECT min(pid) FROM pg_stat_wal_receiver WHERE status = 'streaming')";
/// A busy host can delay the login. WAL that has arrived since this session began shows that the upstream works anyway.
const RECEIVES_WAL: &str = "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver AS receiver, pg_stat_activity AS own \
    WHERE own.pid = pg_backend_pid() AND receiver.status = 'streaming' AND last_msg_receipt_time > backend_start)";

/// The exit codes of `pg_isready`.
const ACCEPTING: i32 = 0;
const REJECTING: i32 = 1;
const NO_RESPONSE: i32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UpstreamState {
    Accepting,
    /// It is starting or stopping.
    Rejecting,
    Silent,
}

/// Returns `None` if the server is not a running standby with an upstream.
async fn try_login(
    params: &ReplicaCheckUpstreamParams,
    context: &ActionContext,
) -> Result<Option<UpstreamState>, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    let session = match status.is_running_standby() {
        true => Some(open_monitoring_session(&server, &status, context).await?),
        false if status.is_closed_standby() => None,
        false => return Ok(None),
    };
    let (conninfo, receiver): (String, Option<i32>) = match &session {
        Some(session) => session.row(UPSTREAM_QUERY, &[]).await.map(|row| (row.get(0), row.get(1)))?,
        None => (
            server.configured_value("primary_conninfo").unwrap_or_default(),
            status.child("walreceiver").map(|own| own.pid),
        ),
    };
    if conninfo.is_empty() {
        return Ok(None);
    }
    let variable =
        |(name, variable): (&str, &str)| Some((variable.to_owned(), Secret::new(conninfo_value(&conninfo, name)?)));
    let mut environment: Vec<(String, Secret)> = LOCATION_PARAMETERS.into_iter().filter_map(variable).collect();
    // Without TLS, a certificate problem cannot look like a lost host. No password is sent, and a rejection is a response.
    let hosts = uri_hosts(&conninfo).unwrap_or_default();
    let target = format!("postgresql://{hosts}/postgres?replication=true&sslmode=disable&gssencmode=disable");
    // The address that replication uses needs no name server.
    let has_one_name = !hosts.contains(',')
        && conninfo_value(&conninfo, "hostaddr").is_none()
        && conninfo_value(&conninfo, "host").map_or(!hosts.is_empty(), |host| !host.contains(','));
    let receiver = receiver.filter(|pid| has_one_name && status.processes.iter().any(|process| process.pid == *pid));
    environment
        .extend(receiver.and_then(tcp_peer).map(|address| ("PGHOSTADDR".to_owned(), Secret::new(address.to_string()))));

    let arguments = ["pg_isready", "--timeout=0", "--dbname", &target].map(str::to_owned);
    let login = run_pg_program_to_exit(&server, arguments.into(), environment, context);
    // Leave time to report the result.
    let limit = context.time_left() * 3 / 4;
    let Ok(exit) = tokio::time::timeout(limit, login).await else {
        let receives_wal: bool = match &session {
            Some(session) => session.row(RECEIVES_WAL, &[]).await?.get(0),
            None => server.wal_age().is_some_and(|age| age < limit),
        };
        return Ok(Some(if receives_wal { UpstreamState::Accepting } else { UpstreamState::Silent }));
    };
    let exit = exit?;
    match exit.status.code() {
        Some(ACCEPTING) => Ok(Some(UpstreamState::Accepting)),
        Some(REJECTING) => Ok(Some(UpstreamState::Rejecting)),
        Some(NO_RESPONSE) => Ok(Some(UpstreamState::Silent)),
        _ => successful_output("pg_isready", &exit).map(|_| None),
    }
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaCheckUpstreamParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: describe(self, try_login(self, context).await?) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let state = try_login(self, context).await?;
        let mut data = json!({ "reachable": state.map(|state| state != UpstreamState::Silent) });
        if state == Some(UpstreamState::Rejecting) {
            data["rejecting"] = true.into();
        }
        Ok(ActionSuccess::unchanged(describe(self, state), data))
    }
}

fn describe(params: &ReplicaCheckUpstreamParams, state: Option<UpstreamState>) -> String {
    let name = params.server.name();
    match state {
        Some(UpstreamState::Accepting | UpstreamState::Rejecting) => format!("the upstream of {name} responds"),
        Some(UpstreamState::Silent) => format!("the upstream of {name} does not respond"),
        None => format!("{name} has no upstream"),
    }
}
