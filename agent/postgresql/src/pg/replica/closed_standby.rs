//! Stops the replication of a [standby that cannot be queried](closed_standby), lets it catch up, and promotes it.

use std::time::Duration;

use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, PollBackoff},
    system::processes::{ProcessInfo, Signal},
};
use baton_model::{
    action::pg::PgUpstream,
    outcome::Fault,
    replication::{CommitQuorum, ReplicaState, ReplicationPosition},
};
use serde_json::json;
use tokio::time::Instant;

use super::{
    catch_up::{FETCH_TIMEOUT, point_to},
    format_position, quorum, read_incarnation, replay_position,
    stop_replication::write_cleared_sources,
    with_state,
};
use crate::{
    pg::{
        promote::promote_and_wait,
        server::{POLL_INTERVAL_MAX, closed_standby, program::read_configured_value},
    },
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// The startup process may have asked for a WAL receiver just before the reload.
const QUIET_TIME: Duration = Duration::from_millis(300);

pub(super) async fn stop_replication(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<ActionSuccess, Fault> {
    // These fail for a configuration that the server could not reload either.
    let conninfo = read_configured_value(server, "primary_conninfo", context).await?;
    let restore_command = read_configured_value(server, "restore_command", context).await?;
    let standby_names = read_configured_value(server, quorum::STANDBY_NAMES, context).await?;
    let is_delayed = read_configured_value(server, "recovery_min_apply_delay", context).await? != "0";
    let changed = write_cleared_sources(server, status, [&conninfo, &restore_command, &standby_names], context)?;

    let stopped = wait_until_no_wal_arrives(server, context).await?;
    let position = read_position(server, &stopped, context).await?.filter(|_| !is_delayed);

    let at = position.as_ref().map_or_else(|| "no final position".to_owned(), format_position);
    let summary = format!("stopped replication on {} at {at}; it cannot be queried yet", server.name);
    let state = ReplicaState {
        incarnation: read_incarnation(server, status)?,
        is_final: position.is_some(),
        position,
        is_delayed,
        ..ReplicaState::default()
    };
    Ok(ActionSuccess::changed_if(changed, summary, with_state(json!({}), &state)))
}

/// Waits until the standby has received `until`. Its promotion replays that.
pub(super) async fn catch_up(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    upstream: Option<&PgUpstream>,
    until: &ReplicationPosition,
    context: &ActionContext,
) -> Result<ActionSuccess, Fault> {
    let mut position = read_position(server, status, context).await?;
    let has_reached = |position: &Option<ReplicationPosition>| position.as_ref().is_some_and(|own| own.covers(until));
    if let Some(upstream) = upstream.filter(|_| !has_reached(&position)) {
        stop_replication(server, status, context).await?;
        point_to(upstream, server, status, context).await?;
    }

    let (mut backoff, mut last_advance) = (PollBackoff::up_to(POLL_INTERVAL_MAX), Instant::now());
    let mut replay = String::new();
    while !has_reached(&position) && last_advance.elapsed() < FETCH_TIMEOUT && backoff.pause(context).await {
        let current = server.inspect(context.lookup_timeout()).await?;
        let end = read_position(server, &current, context).await?;
        // The WAL receiver starts only after the local WAL is replayed. This title shows that, and a recovery conflict.
        let title = current.child("startup").map(ProcessInfo::command_line).unwrap_or_default();
        if end != position || title != replay || title.trim_end().ends_with(" waiting") {
            (position, replay, last_advance) = (end, title, Instant::now());
        }
    }

    // This result replaces the standby's earlier one, so it must stay final.
    let stopped = match upstream.is_some() || server.is_replication_stopped() {
        true => Some(stop_replication(server, status, context).await?),
        false => None,
    };
    if !has_reached(&position) {
        let message = format!("{} has not received WAL up to {}", server.name, format_position(until));
        let remedy = "Check the PostgreSQL log on the host, then retry the step or choose another standby.";
        return Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, remedy));
    }

    let summary = format!("{} has received WAL up to {}", server.name, format_position(until));
    let state = ReplicaState { incarnation: read_incarnation(server, status)?, position, ..ReplicaState::default() };
    Ok(stopped.unwrap_or_else(|| ActionSuccess::unchanged(summary, with_state(json!({}), &state))))
}

async fn wait_until_no_wal_arrives(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, Fault> {
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    let mut quiet_since = Instant::now();
    loop {
        let status = server.inspect(context.lookup_timeout()).await?;
        let receiver = status.child("walreceiver");
        if receiver.is_some() || closed_standby::is_running_restore_command(&status).await? {
            receiver.map_or(Ok(()), |receiver| server.signal_process(receiver, Signal::TERM))?;
            quiet_since = Instant::now();
        } else if quiet_since.elapsed() >= QUIET_TIME {
            return Ok(status);
        }

        if !backoff.pause(context).await {
            let message = format!("the WAL receiver or restore_command of {} did not end in time", server.name);
            return Err(Fault::new(btn::PG_START_FAILED, message, "Check the PostgreSQL log, then retry the step."));
        }
    }
}

async fn read_position(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Option<ReplicationPosition>, Fault> {
    let end = closed_standby::read_wal_end(server, status, context).await?;
    Ok(end.map(|end| replay_position(server, status, end)))
}

/// Returns once the server accepts connections. PostgreSQL replays all its WAL before a promotion.
pub(super) async fn promote(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    until: Option<&ReplicationPosition>,
    quorum: &CommitQuorum,
    last_timeline: Option<u32>,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    if !status.is_promotion_requested() {
        let own = read_position(server, status, context).await?;
        if let Some(until) = until.filter(|until| !own.is_some_and(|own| own.covers(until))) {
            let message = format!("cannot promote {}: its WAL ends before {}", server.name, format_position(until));
            return Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, "Choose another standby.").into());
        }

        // No commit is acknowledged until a session has put the quorum into effect, and has verified it.
        if quorum.required_acks > 0 {
            server.write_settings(status, &[(quorum::STANDBY_NAMES, &quorum::blocking_standby_names())])?;
        }
        last_timeline.map_or(Ok(()), |last| server.reserve_timelines(&status.control, last))?;
    }

    let promoted = promote_and_wait(server, status, None, "it could not be queried as a standby", context).await?;
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    while server.inspect(context.lookup_timeout()).await?.is_starting() && backoff.pause(context).await {}
    Ok(promoted)
}
