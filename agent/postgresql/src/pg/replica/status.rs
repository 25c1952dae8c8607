//! `replica.status`: the data of `pg.state`, and the server's [`ReplicaState`].

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::replica::ReplicaStatusParams,
    database::{PgServerRole, PgServerState},
    outcome::{DryRunObservation, Fault},
    replication::ReplicaState,
};
use serde_json::json;

use super::{
    durable_log, fork_position, position, quorum, read_incarnation, replay_position, shutdown_position,
    streaming_standbys,
};
use crate::{
    PostgreSql,
    pg::{
        server::{find_and_inspect_postmaster, open_session, state::is_waiting_for_wal},
        state::{ServerReplication, collect_state},
    },
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// The first version in which a reload applies `restore_command`.
const RELOADS_RESTORE_COMMAND: u32 = 14;

/// Fails if `replica.stop_replication` could not keep the standby from replaying archived WAL. After a failover, it
/// could then diverge while it is a synchronous standby.
async fn check_restore_command(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(), Fault> {
    let query = "SELECT current_setting('restore_command') = ''";
    let is_unset: bool = match server.catalog_locked_since() {
        Some(_) => server.configured_value("restore_command").is_none(),
        None => open_session(server, status, context).await?.row(query, &[]).await?.get(0),
    };
    if is_unset {
        return Ok(());
    }
    let message = format!(
        "{} has a restore_command, which PostgreSQL {} cannot turn off for a failover. Remove it and restart the \
         standby, or upgrade to {RELOADS_RESTORE_COMMAND} or later",
        server.name, server.version
    );
    Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, ""))
}

/// Such a server serves no client. If it counted as the primary, that would end a planned stop.
fn is_private(status: &LocalPgServerStatus) -> bool {
    let mut arguments = status.postmaster().into_iter().flat_map(|postmaster| &postmaster.arguments);
    arguments.any(|argument| argument.ends_with("listen_addresses="))
}

async fn read_status(params: &ReplicaStatusParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    let (server, status) = find_and_inspect_postmaster(&params.server, context).await?;
    let (data, summary, warnings, replication) = collect_state(&server, &status, context).await?;
    // A failover changes this standby's settings by a reload, so it must not rely on the standby.
    if let Some(error) = data.config_error.as_ref().filter(|_| data.role == PgServerRole::Standby) {
        let message = format!("{} cannot reload its configuration: {error}. Correct the file", server.name);
        return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, ""));
    }
    if server.version < RELOADS_RESTORE_COMMAND && matches!(replication, ServerReplication::Standby { .. }) {
        check_restore_command(&server, &status, context).await?;
    }
    if data.role == PgServerRole::Primary && is_private(&status) {
        let message = format!("{} was started without a TCP address, as pg_upgrade does", server.name);
        return Err(Fault::new(btn::PG_UNEXPECTED_STATE, message, ""));
    }
    let own_position = |lsn| position(&status, server.timeline(&status.control), lsn);
    let is_durable = matches!(replication, ServerReplication::Standby { has_fsync: true, .. });
    let durable_log =
        server.incarnation(&status).filter(|_| is_durable).and_then(|own| durable_log::read(&server, &own));
    let state = match replication {
        ServerReplication::Down => {
            ReplicaState { position: shutdown_position(&server, &status, context).await?, ..Default::default() }
        }
        ServerReplication::Standby { standby, senders, .. } => ReplicaState {
            position: Some(replay_position(&server, &status, standby.replayed)),
            // A standby that is ahead of its upstream has diverged, although it stays connected.
            is_streaming: standby.upstream.is_some()
                && standby.upstream_wal_end.is_none_or(|end| end >= standby.replayed),
            is_delayed: standby.delay_ms > 0,
            is_paused: standby.is_paused,
            is_starved: standby.delay_ms > 0
                && standby.upstream.is_none()
                && is_waiting_for_wal(&open_session(&server, &status, context).await?).await?,
            downstreams: streaming_standbys(&senders),
            ..Default::default()
        },
        ServerReplication::Primary { flushed, senders } => {
            let synchronous_commit = data.synchronous_commit.as_deref().unwrap_or_default();
            let setting = quorum::SynchronousSetting::new(data.synchronous.clone(), synchronous_commit);
            ReplicaState {
                is_primary: true,
                position: Some(own_position(flushed)),
                downstreams: streaming_standbys(&senders),
                quorum: Some(setting.quorum()),
                ..Default::default()
            }
        }
    };
    let would_not_start = data.start_error.is_some();
    let state = ReplicaState { incarnation: read_incarnation(&server, &status)?, would_not_start, ..state };
    let starts_without_recovery = state.incarnation.is_none() && state.position.is_some();
    let forked_from = state.is_primary.then(|| fork_position(&server, &status)).flatten();
    let mut data = PgServerState { replica: Some(state), starts_without_recovery, forked_from, durable_log, ..data };
    // The sampler would do this too, but long lists take it much longer as JSON.
    if context.task().is_none() {
        data.shrink_to_fit();
    }
    Ok(ActionSuccess::unchanged(summary + &warnings, json!(data)))
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaStatusParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: read_status(self, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(read_status(self, context).await?)
    }
}
