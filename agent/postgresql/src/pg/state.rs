//! `pg.state`: reports a server's role, its WAL position and those of its standbys.
//!
//! Only this vital state can fail the action. Everything else is a [check](super::checks).

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, expect::evaluate_expect};
use baton_model::{
    action::pg::{EXPECT_FIELDS, PgStateParams},
    database::{LogicalDecoding, PgServerRole, PgServerState, ReplicationSlot, WalSender},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    checks::{CHECKS, run_checks},
    server::{
        catalog_lock::lock_fault,
        conninfo::standby_name,
        find_and_inspect_postmaster, log,
        missing_socket::MissingSocket,
        obstacles::{describe_full_disk, describe_short_disk, with_disk_diagnosis},
        open_monitoring_session, slots,
        state::{
            StandbyReplicationState, WalSenderState, find_silent_standbys, has_stalled_commit, is_name_shared,
            read_confirmed_standby_state, read_flush_lsn, read_synchronous_commit, read_wal_senders,
        },
        subscriptions::find_newest_subscription,
    },
};
use crate::{
    PostgreSql,
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgServerMode},
};

mod locked;
#[cfg(all(test, unix))]
mod tests;

/// Queries the server's role and replication settings. The timestamp of the last replayed commit in its result comes
/// from the primary's clock.
const ROLE_QUERY: &str = "SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'),
    floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8,
    current_setting('primary_conninfo'), current_setting('cluster_name'),
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay'), current_setting('fsync')::bool";

const SLOTS_QUERY: &str = "SELECT slot_name::text, active, coalesce(wal_status, ''), coalesce(pg_wal_lsn_diff($1::text::pg_lsn, restart_lsn), 0)::int8,
    slot_type = 'logical',
    slot_name = ANY(string_to_array(coalesce(current_setting('baton.permanent_slots', true), ''), ',')),
    slot_type = 'logical' AND pg_is_in_recovery()
    AND (slot_name = ANY(string_to_array(coalesce(current_setting('baton.unverified_slots', true), ''), ','))
    OR current_setting('hot_standby_feedback') = 'off' OR current_setting('primary_slot_name') = ''),
    database::text, plugin::text, coalesce((to_jsonb(s) ->> 'two_phase')::bool, false),
    coalesce((to_jsonb(s) ->> 'failover')::bool, false)
    FROM pg_replication_slots s ORDER BY 1";

/// The query results behind a server's state.
#[derive(Clone)]
pub(super) enum ServerReplication {
    Down,
    Standby { standby: StandbyReplicationState, senders: Vec<WalSenderState>, has_fsync: bool },
    Primary { flushed: Lsn, senders: Vec<WalSenderState> },
}

/// Returns the server's state, a human-readable summary, warnings about unused and logical replication slots,
/// and the query results.
pub(super) async fn collect_state(
    server: &LocalPgServer,
    snapshot: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(PgServerState, String, String, ServerReplication), Fault> {
    with_disk_diagnosis(server, context, Box::pin(query_state(server, snapshot, context))).await
}

fn read_control_state(server: &LocalPgServer, snapshot: &LocalPgServerStatus) -> PgServerState {
    PgServerState {
        role: snapshot.role(),
        system: snapshot.control.system.to_string(),
        version: Some(server.version),
        timeline: server.timeline(&snapshot.control),
        taken_ms: Some(jiff::Timestamp::now().as_millisecond()),
        delay_ms: Some(0),
        ..PgServerState::default()
    }
}

async fn query_state(
    server: &LocalPgServer,
    snapshot: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(PgServerState, String, String, ServerReplication), Fault> {
    let mut state = read_control_state(server, snapshot);
    let is_sample = context.task().is_none();
    // A repair restarts such a standby only if it responds.
    let missing_socket = if is_sample { MissingSocket::find_repairable(server, snapshot, context).await } else { None };
    // Such a standby opens only after a rejoin or a promotion, which must not wait for a session.
    let is_waiting = snapshot.is_starting()
        && snapshot.is_closed_standby()
        && snapshot.child("walreceiver").is_none()
        && snapshot.child("startup").is_some_and(|startup| startup.is_sleeping());
    let is_stuck = is_waiting || missing_socket.is_some();
    if is_stuck {
        state.role = PgServerRole::StoppedStandby;
        state.is_closed = true;
        state.unusable_data = missing_socket.map(|socket| socket.to_string());
    }
    if is_stuck || snapshot.mode() == PgServerMode::Down {
        // PostgreSQL exits when a new WAL segment does not fit, and leaves that much space free.
        state.cannot_commit = match describe_full_disk(server, context).await? {
            None => describe_short_disk(server, context).await?,
            full => full,
        };
        let summary = format!("{}: {}", server.name, snapshot.describe());
        return Ok((state, summary, String::new(), ServerReplication::Down));
    }

    let (session, mut summary, replication) = match query_vitals(server, snapshot, context, &mut state).await {
        Err(fault) if fault.code == btn::SQL_BLOCKED => {
            server.note_catalog_lock();
            let (state, replication) = locked::read_vitals(server, context).await?;
            return Ok((state, lock_fault(server).message, String::new(), replication));
        }
        queried => queried?,
    };
    server.forget_catalog_lock();
    if is_sample {
        locked::remember(server, snapshot, &replication, state.newest_subscription);
    }

    run_checks(CHECKS, server, snapshot, session, context, &mut state).await;
    summary.extend(state.replay_blocked_by.iter().map(|conflict| format!("; replay is blocked by {conflict}")));
    let warnings = state.slots.iter().filter_map(|slot| slot_warning(&server.name, slot));
    let warnings = warnings.map(|warning| format!("; {warning}")).collect();
    Ok((state, summary, warnings, replication))
}

/// Adds the vital state of a running server to `state`. Returns the session, a summary and the query results.
async fn query_vitals(
    server: &LocalPgServer,
    snapshot: &LocalPgServerStatus,
    context: &ActionContext,
    state: &mut PgServerState,
) -> Result<(PgSession, String, ServerReplication), Fault> {
    let is_sample = context.task().is_none();
    let session = open_monitoring_session(server, snapshot, context).await?;
    log::remember_location(server, snapshot);
    let row = session.row(ROLE_QUERY, &[]).await?;
    state.synchronous = row.get(1);
    state.synchronous_commit = Some(read_synchronous_commit(&session).await?);
    state.name = Some(standby_name(row.get(3), row.get(4)));
    state.delay_ms = u64::try_from(row.get::<_, i64>(5)).ok();

    let (end, summary, replication) = if row.get(0) {
        let replication = read_confirmed_standby_state(&session).await?;
        state.last_commit_ms = row.get(2);
        describe_standby(&replication, state);

        let end = replication.received.max(replication.replayed);
        let upstream = replication.upstream.as_deref().unwrap_or("no upstream");
        let replayed = replication.replayed;
        let summary = format!("{} is a standby at {end}, replayed {replayed}, and follows {upstream}", server.name);
        let senders = read_wal_senders(&session).await?;
        (end, summary, ServerReplication::Standby { standby: replication, senders, has_fsync: row.get(6) })
    } else {
        let (end, standbys) = (read_flush_lsn(&session).await?, read_wal_senders(&session).await?);
        let lag_bytes = |standby: &WalSenderState| end.0.saturating_sub(standby.flushed.0);
        let descriptions = standbys.iter().map(|standby| {
            format!("{} ({}, {}, {} bytes behind)", standby.name, standby.address, standby.sync, lag_bytes(standby))
        });
        let summary =
            format!("{} is primary at {end}; standbys: {}", server.name, descriptions.collect::<Vec<_>>().join(", "));

        state.role = PgServerRole::Primary;
        state.newest_subscription = if is_sample { find_newest_subscription(&session).await? } else { None };
        state.commits_stalled = has_stalled_commit(&session).await?;
        let silent = if is_sample { find_silent_standbys(&standbys, &session).await? } else { Vec::new() };

        let sender = |standby: &WalSenderState| WalSender {
            is_confirming: is_sample && standby.is_streaming_standby() && !silent.contains(&standby.name),
            ..describe_sender(standby, &standbys, end)
        };
        state.standbys = standbys.iter().map(sender).collect();
        (end, summary, ServerReplication::Primary { flushed: end, senders: standbys })
    };

    state.wal = Some(end.0);
    state.slots = session.rows(SLOTS_QUERY, &[&end.to_string()]).await?.iter().map(parse_slot).collect();
    Ok((session, summary, replication))
}

fn describe_standby(standby: &StandbyReplicationState, state: &mut PgServerState) {
    state.role = PgServerRole::Standby;
    state.wal = Some(standby.received.max(standby.replayed).0);
    state.replayed = Some(standby.replayed.0);
    state.paused = standby.is_paused;
    state.streaming = standby.upstream.is_some();
    state.upstream.clone_from(&standby.upstream);
}

fn describe_sender(sender: &WalSenderState, all: &[WalSenderState], flushed: Lsn) -> WalSender {
    WalSender {
        name: sender.name.clone(),
        address: sender.address.clone(),
        state: sender.state.clone(),
        sync: sender.sync.clone(),
        behind: flushed.0.saturating_sub(sender.flushed.0),
        replayed: sender.replayed.0,
        name_is_shared: is_name_shared(&sender.name, all),
        is_stalled: sender.is_stalled,
        is_confirming: false,
    }
}

/// Parses a row of [`SLOTS_QUERY`].
fn parse_slot(row: &tokio_postgres::Row) -> ReplicationSlot {
    let permanent: bool = row.get(5);
    let decoding = row.get::<_, Option<String>>(7).zip(row.get::<_, Option<String>>(8)).filter(|_| permanent);
    ReplicationSlot {
        name: row.get(0),
        active: row.get(1),
        status: row.get(2),
        keeps: row.get(3),
        logical: row.get(4),
        permanent,
        unverified: permanent.then(|| row.get(6)),
        decoding: decoding.map(|(database, plugin)| LogicalDecoding {
            database,
            plugin,
            two_phase: row.get(9),
            failover: row.get(10),
        }),
    }
}

fn slot_warning(server: &str, slot: &ReplicationSlot) -> Option<String> {
    match slot {
        ReplicationSlot { permanent: true, .. } => None,
        ReplicationSlot { logical: true, .. } => Some(slots::logical_warning(server, &slot.name, slot.keeps)),
        ReplicationSlot { active: true, .. } => None,
        _ => slots::unused_slot_warning(server, &slot.name, slot.keeps),
    }
}

/// Returns the server's state as JSON, a summary, and whether the state satisfies the step's `expect` expression.
async fn check_state(state: &PgStateParams, context: &ActionContext) -> Result<(Value, String, bool), Fault> {
    let (server, status) = find_and_inspect_postmaster(&state.server, context).await?;
    let (data, summary, slot_warnings, _) = collect_state(&server, &status, context).await?;
    let data = json!(data);
    let Some(expect) = &state.expect else { return Ok((data, summary + &slot_warnings, true)) };
    let scope = EXPECT_FIELDS.iter().map(|name| ((*name).to_owned(), data[*name].clone())).collect();
    let holds = evaluate_expect(expect, &scope)?;
    let summary = if holds { summary } else { format!("{summary}; expected {expect}") };
    Ok((data, summary + &slot_warnings, holds))
}

#[async_trait]
impl HostAction<PostgreSql> for PgStateParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (_, summary, holds) = check_state(self, context).await?;
        Ok(if holds {
            DryRunObservation::InPlace { note: summary }
        } else {
            DryRunObservation::Differs { change: summary }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (data, summary, holds) = check_state(self, context).await?;
        if holds {
            return Ok(ActionSuccess::unchanged(summary, data));
        }
        let remedy = "Bring the server into the expected state or correct the step's \"expect\" expression, then retry the step.";
        Err(Fault::new(btn::PG_UNEXPECTED_STATE, summary, remedy).into())
    }
}
