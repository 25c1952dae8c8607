//! `replica.promote` and `replica.force_promote`: promote a standby with its synchronous setting already in effect.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::{
        pg::{PgRole, PgServer},
        replica::{ReplicaForcePromoteParams, ReplicaPromoteParams},
    },
    outcome::{DryRunObservation, Fault},
    replication::{CommitQuorum, ReplicationPosition},
};
use serde_json::Value;
use tokio::time::timeout;

use super::{closed_standby, format_position, missing_parameter, read_unverified_state, shutdown_position};
use crate::{
    PostgreSql,
    pg::{
        hung_restore::despite_hung_restore_command,
        promote::{checkpoint_new_timeline, observe_promotion, promote_and_wait},
        restart::restart_if_unreachable,
        server::{ConnectedServer, catalog_lock::despite_catalog_lock, find_and_inspect},
        start::{or_closed, start, start_primary},
        sync_slots::drop_unverified_copies,
    },
    postmaster::{LocalPgServerStatus, PgServerMode},
};

/// Enough time to request a checkpoint.
const CHECKPOINT_WAIT: Duration = Duration::from_millis(50);

pub(super) async fn promote(
    location: &PgServer,
    until: Option<&ReplicationPosition>,
    quorum: Option<&CommitQuorum>,
    last_timeline: Option<u32>,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let quorum = quorum.ok_or_else(|| missing_parameter("quorum"))?;
    let (server, mut status) = find_and_inspect(location, context).await?;

    // Recovery would empty the unlogged tables. It is needed for a new timeline if another server may have a later one.
    let timeline = server.timeline(&status.control);
    let shut_down_at = shutdown_position(&server, &status, context).await?;
    let needs_no_recovery = shut_down_at.as_ref().zip(until).is_some_and(|(own, until)| own.covers(until))
        && last_timeline.is_some_and(|last| last <= timeline);
    // The server may have exited during the last attempt, and a retry does not repeat the step that started it.
    let has_exited = status.mode() == PgServerMode::Down && context.task().is_some_and(|task| task.attempt > 1);

    let mut promoted = None;
    if needs_no_recovery {
        status = start_primary(&server, context).await?;
        promoted = Some(ActionSuccess::changed(format!("started {} as a primary", server.name), Value::Null));
    } else if has_exited || shut_down_at.is_some() {
        status = or_closed(start(&server, PgRole::Standby, context), &server, context).await?;
    } else {
        status = Box::pin(restart_if_unreachable(&server, status, context)).await?;
    }

    if status.is_closed_standby() {
        promoted = Some(closed_standby::promote(&server, &status, until, quorum, last_timeline, context).await?);
        status = server.inspect(context.lookup_timeout()).await?;
    }

    let target =
        ConnectedServer::expect((server, status), "standby", LocalPgServerStatus::accepts_connections, context).await?;
    let ConnectedServer { server, status, session, .. } = &target;
    // Once an earlier attempt has requested the promotion, it is too late to check the position.
    let is_standby = status.mode() == PgServerMode::ReadOnly;
    let reason = match until.filter(|_| is_standby) {
        Some(until) => format!("it had replayed WAL up to {}", format_position(&target.wait_for_replay(until).await?)),
        None => "no position had to be checked".to_owned(),
    };
    drop_unverified_copies(&target).await?;
    let changed = target.apply_quorum(quorum).await?;
    if let Some(last) = last_timeline.filter(|_| is_standby) {
        server.reserve_timelines(&status.control, last)?;
    }
    if !status.accepts_writes() {
        promoted = Some(promote_and_wait(server, status, Some(session), &reason, context).await?);
    }
    let changed = changed || promoted.is_some();
    let summary = promoted.map_or_else(|| format!("{} is already a primary", server.name), |own| own.summary);
    // A primary does not use `restore_command`, but a later `pg_rewind` may.
    server.enable_restore_command(status)?;
    // The report waits for a synchronous standby, as the first commit does. An earlier checkpoint would delay both.
    let report = target.report_primary(&summary, changed).await?;
    // The checkpointer finishes it without this session. Clients may be waiting for the steps that reroute them.
    if timeout(CHECKPOINT_WAIT, checkpoint_new_timeline(session, context)).await.is_err() {
        context.output().line("the checkpoint after the promotion continues in the background");
    }
    Ok(report)
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaPromoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_promotion(&self.server, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let work = || promote(&self.server, self.until.as_ref(), self.quorum.as_ref(), self.last_timeline, context);
        despite_hung_restore_command(&self.server, context, || despite_catalog_lock(&self.server, context, &work)).await
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        read_unverified_state(&self.server, context).await
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn verifies_effect(&self) -> bool {
        true
    }
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaForcePromoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_promotion(&self.server, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let work = || promote(&self.server, None, self.quorum.as_ref(), self.last_timeline, context);
        despite_catalog_lock(&self.server, context, work).await
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        read_unverified_state(&self.server, context).await
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn verifies_effect(&self) -> bool {
        true
    }
}
