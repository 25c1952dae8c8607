//! The `pg.promote` and `pg.force_promote` actions, which promote a PostgreSQL standby. They run during the outage, so
//! they avoid unnecessary waits.
//!
//! `pg.promote` requires proof that the standby has every acknowledged commit. `pg.force_promote` needs no proof, but
//! an operator must have accepted data loss.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::Signal,
};
use baton_model::{
    action::pg::{PgForcePromoteParams, PgPromoteParams, PgServer},
    outcome::{DryRunObservation, Fault},
    replication::DISCARD_PERMIT_KEY,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    ready::read_promotion_candidate,
    replica::fork_position,
    restart::restart_if_unreachable,
    server::{
        ConnectedServer,
        conflict::current_conflict,
        conninfo::application_name,
        find_and_inspect,
        proof::NoDataLossProof,
        slots,
        state::{read_replay_lsn, read_standby_state},
        wal_end_json,
    },
};
use crate::{
    PostgreSql,
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, PgControlState, PgServerMode},
};

/// The setting that is cleared on promotion. Otherwise commits on the new primary would block, because it has no
/// standbys yet.
const SYNCHRONOUS_STANDBY_NAMES: &str = "synchronous_standby_names";
/// Maximum interval between checks for whether the server accepts writes.
pub(super) const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between configuration reloads during a promotion. If the upstream fails at the same moment, PostgreSQL can
/// ignore the promotion request until its next reconnect attempt; a reload wakes the startup process earlier.
const RELOAD_INTERVAL: Duration = Duration::from_millis(50);
/// How long a query on the standby may block the promotion.
const CONFLICT_GRACE: Duration = Duration::from_secs(1);
/// The timelines that other servers may have started without this host's knowledge.
pub(super) const UNSEEN_TIMELINES: u32 = 4;

/// Terminates the session that blocks WAL replay, once [`CONFLICT_GRACE`] has elapsed since the instant `since`.
/// Returns the instant to pass to the next call.
///
/// PostgreSQL itself would cancel the query only after `max_standby_streaming_delay`, or never. Until then the
/// promotion cannot finish, and no server accepts writes.
pub(super) async fn resolve_conflict(session: &PgSession, since: Instant, context: &ActionContext) -> Instant {
    if since.elapsed() < CONFLICT_GRACE {
        return since;
    }
    // Ignore errors from finding or terminating the blocking session. The promotion then simply keeps waiting.
    if let Ok(Some(conflict)) = current_conflict(session).await
        && let Some(pid) = conflict.pid()
        && session.rows("SELECT pg_terminate_backend($1)", &[&pid]).await.is_ok()
    {
        context.output().line(format!("terminated pid {pid}: WAL replay was blocked by {conflict}"));
    }
    Instant::now()
}

pub(super) async fn observe_promotion(
    location: &PgServer,
    context: &ActionContext,
) -> Result<DryRunObservation, Fault> {
    let (server, status) = find_and_inspect(location, context).await?;
    let description = format!("{}: {}", server.name, status.describe());
    Ok(match status.accepts_writes() {
        true => DryRunObservation::InPlace { note: description },
        false => DryRunObservation::Differs { change: format!("promote {description}") },
    })
}

/// Returns `proof`, the evidence that promotion loses no commits, if it still has to be checked. Returns `None` if an
/// earlier attempt has already checked it and requested the promotion.
///
/// A second check could reject a valid proof, because the server may already be on a new timeline. The check would also
/// be too late, because only a shutdown can stop a promotion that was already requested.
fn proof_to_check<'a>(proof: Option<&'a Value>, status: &LocalPgServerStatus) -> Option<&'a Value> {
    proof.filter(|_| !status.is_promotion_requested())
}

/// Promotes the standby. `proof` is an earlier step's result showing that no commit would be lost, or `None` if the
/// operator accepted data loss.
async fn promote(
    location: &PgServer,
    proof: Option<&Value>,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let (server, status) = find_and_inspect(location, context).await?;
    if status.accepts_writes() {
        let summary = format!("{} is already a primary", server.name);
        return Ok(ActionSuccess::unchanged(summary, wal_end_json(&server, &status, "primary", None)));
    }
    if status.mode() != PgServerMode::ReadOnly && !status.is_promotion_requested() {
        let message = format!("cannot promote {}: it is not a running standby ({})", server.name, status.describe());
        return Err(
            Fault::new(btn::PG_START_FAILED, message, "Start the server with pg.start and \"role: standby\".").into()
        );
    }
    let status = Box::pin(restart_if_unreachable(&server, status, context)).await?;
    // Open the SQL session before requesting the promotion, because connecting takes time.
    let standby = ConnectedServer::connect(server, status, context).await?;
    let ConnectedServer { server, status, session, .. } = &standby;
    let mut reason =
        if proof.is_some() { "an earlier attempt had requested the promotion" } else { "data loss was accepted" }
            .to_owned();
    if let Some(registered) = proof_to_check(proof, status) {
        let proof = NoDataLossProof::from_registered(registered, &read_promotion_candidate(&standby).await?)?;
        let (mut backoff, mut last_conflict_check) = (PollBackoff::up_to(PROMOTION_POLL_INTERVAL), Instant::now());
        loop {
            let replayed = read_replay_lsn(session).await?;
            if proof.is_met(replayed) {
                break;
            }
            last_conflict_check = resolve_conflict(session, last_conflict_check, context).await;
            if !backoff.pause(context).await {
                let message = format!(
                    "cannot promote {}: it has replayed WAL only up to {replayed}, but {}",
                    server.name,
                    proof.describe()
                );
                let remedy =
                    "Start the old primary as a standby so that it can send the missing WAL, then retry the step.";
                return Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, remedy).into());
            }
        }
        reason = proof.describe();
    }
    // Clear `synchronous_standby_names`, because no standby follows the new primary yet.
    //
    // Keep the setting if an undo step is promoting the old primary again. Baton still records the group's replication
    // as synchronous, and an undo step cannot change that record.
    if !context.is_undo() && server.auto_conf_value(SYNCHRONOUS_STANDBY_NAMES).is_some_and(|names| !names.is_empty()) {
        server.write_settings(status, &[(SYNCHRONOUS_STANDBY_NAMES, "")])?;
    }
    if proof.is_none() && !status.is_promotion_requested() {
        skip_unseen_timelines(&standby, context).await?;
    }
    let mut promoted = promote_and_wait(server, status, Some(session), &reason, context).await?;
    if let Some(proof) = proof {
        add_discard_permit(&mut promoted.data, server, status, proof);
    }
    checkpoint_new_timeline(session, context).await;
    Ok(promoted)
}

/// If `proof` rests on synchronous replication to this promoted server, no commit after its fork was acknowledged.
fn add_discard_permit(data: &mut Value, server: &LocalPgServer, status: &LocalPgServerStatus, proof: &Value) {
    let fork = fork_position(server, status).filter(|fork| proof["timeline"] == fork.timeline());
    if let Some(fork) = fork.filter(|fork| proof["system"] == fork.system_id && proof["wal"].is_null()) {
        data[DISCARD_PERMIT_KEY] = json!(fork);
    }
}

/// A server that has received no WAL since its start may have missed a promotion. Without a `replication` section, the
/// coordinators do not know the timelines, so the run's number keeps two such servers apart.
async fn skip_unseen_timelines(standby: &ConnectedServer<'_>, context: &ActionContext) -> Result<(), Fault> {
    let ConnectedServer { server, status, session, .. } = standby;
    let state = read_standby_state(session).await?;
    if state.received >= state.replayed {
        return Ok(());
    }

    let offset = context.task().map_or(0, |task| (task.run.number % 16) as u32);
    server.reserve_timelines(&status.control, server.timeline(&status.control) + UNSEEN_TIMELINES + offset)
}

/// Runs a checkpoint so that `pg_control` shows the new timeline; the old value would mislead `pg_rewind`.
pub(super) async fn checkpoint_new_timeline(session: &PgSession, context: &ActionContext) {
    if let Err(error) = session.batch("CHECKPOINT").await {
        context.output().line(format!("checkpoint after the promotion failed: {}", Fault::from(error)));
    }
}

/// Requests the promotion, and waits until the server accepts writes. `reason` says why the promotion is safe.
pub(super) async fn promote_and_wait(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    session: Option<&PgSession>,
    reason: &str,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let started = Instant::now();
    server.promote(status)?;
    let (mut backoff, mut last_reload, mut last_conflict_check) =
        (PollBackoff::up_to(PROMOTION_POLL_INTERVAL), started, started);
    while server.control(context.lookup_timeout()).await?.state != PgControlState::InProduction {
        if let Some(session) = session {
            last_conflict_check = resolve_conflict(session, last_conflict_check, context).await;
        }
        if last_reload.elapsed() >= RELOAD_INTERVAL {
            if status.postmaster().is_none_or(|postmaster| !postmaster.is_alive()) {
                let message = format!("{} stopped during its promotion", server.name);
                let remedy = "Check the PostgreSQL log on the host, and start the server. Then retry the step.";
                return Err(ActionFailure::UnknownOutcome(Fault::new(btn::PG_START_FAILED, message, remedy)));
            }
            last_reload = Instant::now();
            server.signal(status, Signal::HUP)?;
        }
        if !backoff.pause(context).await {
            let message =
                format!("promotion of {} was requested, but the server does not accept writes yet", server.name);
            let remedy =
                "Check the PostgreSQL log on the host: the server may still be replaying WAL. Then retry the step.";
            return Err(ActionFailure::UnknownOutcome(Fault::new(btn::PG_PROMOTION_UNFINISHED, message, remedy)));
        }
    }
    let took = started.elapsed().as_millis();
    server.clear_promotion_marker();
    context.output().line(format!("promoted {} in {took} ms; {reason}", server.name));
    let status = server.inspect(context.lookup_timeout()).await?;
    // Warn about replication slots that remain from when this server was a standby. They were usually created by
    // Patroni. No other runbook step checks this server's slots.
    let slots = match session {
        Some(session) => slots::format_slot_warnings(&server.name, session).await,
        None => String::new(),
    };
    let timeline = server.timeline(&status.control);
    let summary = format!("promoted {} to timeline {timeline} in {took} ms{slots}", server.name);
    Ok(ActionSuccess::changed(summary, wal_end_json(server, &status, "primary", None)))
}

#[async_trait]
impl HostAction<PostgreSql> for PgPromoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_promotion(&self.server, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        promote(&self.server, Some(&self.proof), context).await
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let mut data = wal_end_json(&server, &status, "primary", None);

        // An earlier attempt may have promoted the server, or an operator who did not check the proof.
        let name = server.configured_value("primary_conninfo").and_then(|conninfo| application_name(&conninfo));
        if name.zip(self.proof["standbys"].as_array()).is_some_and(|(name, names)| names.contains(&json!(name))) {
            add_discard_permit(&mut data, &server, &status, &self.proof);
        }
        Ok(data)
    }
}

#[async_trait]
impl HostAction<PostgreSql> for PgForcePromoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe_promotion(&self.server, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        if !self.accept_data_loss {
            let message = format!(
                "cannot promote {}: it may be missing commits, and data loss was not accepted",
                self.server.name()
            );
            let remedy = "Run \"baton run GROUP force\" and accept the data loss.";
            return Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, remedy).into());
        }
        promote(&self.server, None, context).await
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        Ok(wal_end_json(&server, &status, "primary", None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::tests::{promoted, server_status};

    /// Regression test: a promotion took longer than its step's timeout. The retry saw the new timeline and wrongly
    /// asked the operator to accept data loss.
    #[test]
    fn promotion_retry_does_not_repeat_data_loss_check() {
        let (proof, standby) = (Value::from(1), server_status(PgControlState::InRecovery, &[10], "ready", true));
        assert_eq!(proof_to_check(Some(&proof), &standby), Some(&proof));
        assert_eq!(proof_to_check(Some(&proof), &promoted(standby)), None);
    }
}
