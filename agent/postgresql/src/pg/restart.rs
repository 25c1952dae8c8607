//! `pg.restart` and `pg.check_restart`: apply the settings, addresses and binaries of a server that await a restart.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::pg::{PgCheckRestartParams, PgRestartParams, PgRole, PgServer, PgStopParams},
    outage::SERVED_MS_KEY,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    checkpoint::checkpoint,
    follow::WAL_RETRY_INTERVAL,
    listeners::{find_unbound_addresses, is_loopback_only, read_bound_addresses},
    replica::quorum::read_setting,
    server::{
        ConnectedServer, POLL_INTERVAL_MAX, find_and_inspect, log,
        missing_socket::MissingSocket,
        recovery_limits::{describe_low_limit, find_low_limits},
        settings::{find_start_obstacle, read_settings},
        state::{read_standby_state, read_wal_senders},
    },
    start::{is_running_as, or_closed, start, start_primary},
    stop::{UNLOGGED_TABLES_WAIT, note_forced_shutdown, stop_and_mark, stop_standby},
};
use crate::{
    PostgreSql,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

/// How long a standby may take to reconnect to a primary that has just restarted, and to replay its new limits.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// By default, a standby waits five seconds before it reconnects to a restarted primary, and so do the commits.
async fn shorten_retry_interval(params: &PgRestartParams, context: &ActionContext) -> Result<(), Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    match params.role {
        PgRole::Standby => server.write_settings(&status, &[("wal_retrieve_retry_interval", WAL_RETRY_INTERVAL)]),
        PgRole::Primary => Ok(()),
    }
}

impl ConnectedServer<'_> {
    /// Waits until the standby streams and has replayed what its upstream had then, or until its replay is held. Gives
    /// up early if it neither streams nor replays.
    async fn wait_for_upstream(&self, within: Duration) -> Result<bool, Fault> {
        let (deadline, mut backoff, mut goal) = (Instant::now() + within, PollBackoff::up_to(POLL_INTERVAL_MAX), None);
        let (mut last_progress, mut replayed) = (Instant::now(), Lsn::default());
        loop {
            let state = read_standby_state(&self.session).await?;
            if state.replayed != std::mem::replace(&mut replayed, state.replayed) || state.upstream.is_some() {
                last_progress = Instant::now();
            }
            goal = goal.or(state.upstream_wal_end.filter(|_| state.upstream.is_some()));
            if state.is_paused || state.delay_ms > 0 || goal.is_some_and(|goal| state.replayed >= goal) {
                return Ok(true);
            }
            if Instant::now() >= deadline.min(last_progress + RECONNECT_TIMEOUT) || !backoff.pause(self.context).await {
                return Ok(false);
            }
        }
    }

    /// Waits until commits succeed again. If the standbys stay away, a later step replaces them.
    async fn wait_for_synchronous_standbys(&self) -> Result<(), Fault> {
        let needed = usize::from(read_setting(&self.session).await?.quorum().required_acks);
        let deadline = Instant::now() + RECONNECT_TIMEOUT.min(self.context.time_left() / 2);
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);

        loop {
            let senders = read_wal_senders(&self.session).await?;
            let confirming = senders.iter().filter(|sender| sender.state == "streaming" && sender.sync != "async");
            if confirming.count() >= needed || Instant::now() >= deadline || !backoff.pause(self.context).await {
                return Ok(());
            }
        }
    }

    /// Returns the settings that a restart would change now.
    async fn find_reasons_to_restart(&self, role: PgRole) -> Result<Vec<String>, Fault> {
        let Self { server, session, context, .. } = self;
        if role == PgRole::Standby {
            self.wait_for_upstream(RECONNECT_TIMEOUT.min(context.time_left() / 2)).await?;
        }
        if let Some(error) = find_start_obstacle(server, &self.status, session, context).await? {
            let message = format!("{} would not start with its configuration: {error}", server.name);
            return Err(Fault::new(btn::PG_START_FAILED, message, "Correct the file. The server was not stopped."));
        }
        session.batch("SELECT FROM pg_file_settings").await?;
        let mut pending = read_settings(session).await?.pending_restart;
        if role == PgRole::Standby {
            let low = find_low_limits(server, context).await?;
            pending.retain(|name| low.iter().all(|(limit, _)| limit != name));
            pending.extend(describe_low_limit(server, session, context).await);
        }
        let is_outdated = self.status.postmaster().is_some_and(|postmaster| postmaster.is_executable_deleted());
        pending.extend(is_outdated.then(|| "its new binaries".to_owned()));

        let bound = read_bound_addresses(server, &self.status, context).await;
        let unbound = find_unbound_addresses(&bound, session).await?;
        pending.extend(unbound.iter().map(|address| format!("its address {address}")));
        let lacks_socket = MissingSocket::find(server, &self.status, context).await.is_some();
        pending.extend(lacks_socket.then(|| "its Unix socket".to_owned()));
        Ok(pending)
    }
}

/// Whether no other host can reach this standby until it is restarted, and it would start again.
async fn needs_restart_to_listen(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<bool, Fault> {
    // A server with another address may serve its clients, and a restart would prolong their outage.
    let bound = read_bound_addresses(server, status, context).await;
    if !is_loopback_only(&bound) {
        return Ok(false);
    }

    let standby = ConnectedServer::connect(server.clone(), status.clone(), context).await?;
    let unbound = find_unbound_addresses(&bound, &standby.session).await?;
    Ok(!unbound.is_empty() && find_start_obstacle(server, status, &standby.session, context).await?.is_none())
}

/// Restarts a standby before its promotion if it has bound only loopback addresses by accident. Returns its status.
pub(super) async fn restart_if_unreachable(
    server: &LocalPgServer,
    status: LocalPgServerStatus,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    // A failed check must not prevent the promotion.
    if !status.is_running_standby() || !needs_restart_to_listen(server, &status, context).await.unwrap_or(false) {
        return Ok(status);
    }

    context.output().line(format!("restarting {}, which listens only on localhost", server.name));
    stop_standby(server, context).await?;
    let restarted = or_closed(start(server, PgRole::Standby, context), server, context).await?;
    server.continue_incarnation(&status, &restarted)?;
    Ok(restarted)
}

/// Returns what `pg.restart` would do, or `None` if nothing.
async fn plan_restart(location: &PgServer, role: PgRole, context: &ActionContext) -> Result<Option<String>, Fault> {
    let (server, status) = find_and_inspect(location, context).await?;
    let name = server.name.clone();
    if !is_running_as(role, &status) {
        return Ok(Some(format!("start {name}: {}", status.describe())));
    }
    let reasons = ConnectedServer::connect(server, status, context).await?.find_reasons_to_restart(role).await?;
    Ok((!reasons.is_empty()).then(|| format!("restart {name} for {}", reasons.join(", "))))
}

fn describe_unneeded(location: &PgServer) -> String {
    format!("{} needs no restart", location.name())
}

#[async_trait]
impl HostAction<PostgreSql> for PgCheckRestartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let change = plan_restart(&self.server, self.role, context).await?;
        Ok(DryRunObservation::InPlace { note: change.unwrap_or_else(|| describe_unneeded(&self.server)) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let change = plan_restart(&self.server, self.role, context).await?;
        let data = json!({ "needed_on": context.task().filter(|_| change.is_some()).map(|task| &task.host) });
        Ok(ActionSuccess::unchanged(change.unwrap_or_else(|| describe_unneeded(&self.server)), data))
    }
}

#[async_trait]
impl HostAction<PostgreSql> for PgRestartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match plan_restart(&self.server, self.role, context).await? {
            Some(change) => DryRunObservation::Differs { change },
            None => DryRunObservation::InPlace { note: describe_unneeded(&self.server) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        shorten_retry_interval(self, context).await?;
        let (server, status) = find_and_inspect(&self.server, context).await?;
        log::remember_location(&server, &status);
        let summary = format!("restarted {}", server.name);

        // Otherwise an earlier attempt has stopped the server, or it has another role and the start refuses it.
        let is_running = is_running_as(self.role, &status);
        if self.role == PgRole::Primary {
            let stop = PgStopParams { server: self.server.clone(), checkpoint: true, read_log: false, exempt: None };
            let (served, summary) = if is_running {
                let (mut stopped, stuck_session) = stop_and_mark(&stop, None, UNLOGGED_TABLES_WAIT, context).await?;
                (stopped.data[SERVED_MS_KEY].take(), note_forced_shutdown(summary, stuck_session))
            } else {
                (json!(0), summary)
            };
            let status = start_primary(&server, context).await?;
            ConnectedServer::connect(server, status, context).await?.wait_for_synchronous_standbys().await?;
            return Ok(ActionSuccess::changed(summary, json!({ SERVED_MS_KEY: served })));
        }

        if is_running {
            // Commits may wait for this standby, so flush its buffers while it still confirms them.
            checkpoint(&server, &status, context).await?;
            stop_standby(&server, context).await?;
        }
        let status = start(&server, self.role, context).await?;
        if !ConnectedServer::connect(server, status, context).await?.wait_for_upstream(context.time_left()).await? {
            let message = format!("{summary}, but it has not caught up with its upstream");
            return Err(Fault::new(btn::PG_CANNOT_FOLLOW, message, "Check the PostgreSQL log on the host.").into());
        }
        Ok(ActionSuccess::changed(summary, json!({})))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        shorten_retry_interval(self, context).await.map(|()| json!({}))
    }
}
