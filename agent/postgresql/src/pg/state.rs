//! `pg.state`: reports a server's role, its WAL position and those of its standbys.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, expect::evaluate_expect};
use baton_model::{
    action::pg::{EXPECT_FIELDS, PgStateParams},
    database::{
        AsynchronousOverride, LogicalDecoding, PgCrashHistory, PgServerRole, PgServerState, ReplicationSlot, WalSender,
    },
    outcome::{DryRunObservation, Fault},
    time::Moment,
};
use serde_json::{Value, json};

use super::{
    listeners::{find_unbound_addresses, read_bound_addresses},
    server::{
        archive::describe_archive_failure,
        conflict::lasting_conflict,
        conninfo::standby_name,
        databases::{DatabaseSurvey, SurveyDepth},
        find_and_inspect, log,
        missing_socket::MissingSocket,
        obstacles::{
            describe_full_disk, describe_short_disk, find_commit_obstacle, find_promotion_obstacles,
            with_disk_diagnosis,
        },
        open_session,
        recovery_limits::describe_low_limit,
        settings::{describe_agent_lockout, read_client_rules, read_settings, read_start_error},
        slots,
        state::{
            ASYNCHRONOUS_OVERRIDES_QUERY, StandbyReplicationState, WalSenderState, has_stalled_commit, is_name_shared,
            read_config_error, read_confirmed_standby_state, read_flush_lsn, read_synchronous_commit, read_wal_senders,
        },
        subscriptions::AsynchronousSubscriptions,
        tablespaces::{describe_full_tablespace, find_lost_tablespaces},
    },
};
use crate::{
    PostgreSql,
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgServerMode},
};

/// Queries the server's role and replication settings. The timestamp of the last replayed commit in its result comes
/// from the primary's clock.
const ROLE_QUERY: &str = "SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'),
    floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8,
    current_setting('primary_conninfo'), current_setting('cluster_name'),
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay')";

/// Reads the `hot_standby` value for the next start, which may differ from the current one.
const HOT_STANDBY_QUERY: &str = "SELECT CASE WHEN source = 'command line' THEN setting ELSE coalesce(
    (SELECT setting FROM pg_file_settings WHERE lower(name) = 'hot_standby' ORDER BY seqno DESC LIMIT 1), boot_val)
    END !~* '^(off?|f|fa|fal|fals|false|no?|0)$' FROM pg_settings WHERE name = 'hot_standby'";

const START_TIMES_QUERY: &str = "SELECT floor(extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8,
    (SELECT floor(extract(epoch FROM max(backend_start)) * 1000)::int8 FROM pg_stat_get_activity(NULL)
        WHERE backend_type = 'checkpointer')";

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
pub(super) enum ServerReplication {
    Down,
    Standby { standby: StandbyReplicationState, senders: Vec<WalSenderState> },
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

async fn query_state(
    server: &LocalPgServer,
    snapshot: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(PgServerState, String, String, ServerReplication), Fault> {
    let mut state = PgServerState {
        role: snapshot.role(),
        system: snapshot.control.system.to_string(),
        version: Some(server.version),
        timeline: server.timeline(&snapshot.control),
        taken_ms: Some(jiff::Timestamp::now().as_millisecond()),
        delay_ms: Some(0),
        ..PgServerState::default()
    };
    let is_sample = context.task().is_none();
    // A repair restarts such a standby only if it responds.
    let missing_socket = if is_sample { MissingSocket::find_repairable(server, snapshot, context).await } else { None };
    // Such a standby opens only after a rejoin or a promotion, which must not wait for a session.
    let is_waiting = snapshot.is_closed_standby()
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

    let session = open_session(server, snapshot, context).await?;
    log::remember_location(server, snapshot);
    let row = session.row(ROLE_QUERY, &[]).await?;
    state.synchronous = row.get(1);
    state.synchronous_commit = Some(read_synchronous_commit(&session).await?);
    state.name = Some(standby_name(row.get(3), row.get(4)));
    state.delay_ms = u64::try_from(row.get::<_, i64>(5)).ok();
    state.hot_standby = Some(session.row(HOT_STANDBY_QUERY, &[]).await?.get(0));

    let settings = read_settings(&session).await?;
    let is_archiving = settings.compared.get("archive_mode").is_none_or(|mode| mode != "off");
    state.pending_restart = Some(settings.pending_restart);
    state.settings = Some(settings.compared);
    state.client_rules = Some(read_client_rules(&session).await?);
    state.config_error = read_config_error(&session).await?;
    state.runs_deleted_binary = snapshot.postmaster().is_some_and(|postmaster| postmaster.is_executable_deleted());

    // Clients may be waiting for a step.
    if is_sample {
        state.start_error = read_start_error(server, snapshot, &session, context).await?;
        let bound = read_bound_addresses(server, snapshot, context).await;
        state.unbound_addresses = find_unbound_addresses(&bound, &session).await?;
        state.listens_at.extend(bound);
    }
    let depth = if is_sample { SurveyDepth::Background } else { SurveyDepth::Known };
    let databases = DatabaseSurvey::take(depth, server, snapshot, &session, context).await?;
    state.database_problems = databases.problems();
    let lost = find_lost_tablespaces(server, true, None, context).await?;
    if let Some(loss) = lost.temporary {
        let problem = format!("cannot have temporary tables: {loss}, or create its directory again");
        state.database_problems.insert(problem, "postgres".to_owned());
    }

    let (end, summary, replication) = if row.get(0) {
        let conflict = lasting_conflict(&session).await?.map(|conflict| conflict.to_string());
        let replication = read_confirmed_standby_state(&session).await?;
        state.role = PgServerRole::Standby;
        state.last_commit_ms = row.get(2);
        state.paused = replication.is_paused;
        state.replayed = Some(replication.replayed.0);
        state.streaming = replication.upstream.is_some();
        state.upstream = replication.upstream.clone();
        state.replay_blocked_by = conflict.clone();

        if replication.is_paused {
            state.low_setting = describe_low_limit(server, &session, context).await;
        }
        let obstacles = find_promotion_obstacles(server, &session, context).await?;
        state.cannot_take_over = (!obstacles.is_empty()).then(|| obstacles.join("; "));

        let end = replication.received.max(replication.replayed);
        let upstream = replication.upstream.as_deref().unwrap_or("no upstream");
        let blocked = conflict.map(|conflict| format!("; replay is blocked by {conflict}")).unwrap_or_default();
        let replayed = replication.replayed;
        let summary =
            format!("{} is a standby at {end}, replayed {replayed}, and follows {upstream}{blocked}", server.name);
        (end, summary, ServerReplication::Standby { standby: replication, senders: read_wal_senders(&session).await? })
    } else {
        let (end, standbys) = (read_flush_lsn(&session).await?, read_wal_senders(&session).await?);
        let lag_bytes = |standby: &WalSenderState| end.0.saturating_sub(standby.flushed.0);
        let descriptions = standbys.iter().map(|standby| {
            format!("{} ({}, {}, {} bytes behind)", standby.name, standby.address, standby.sync, lag_bytes(standby))
        });
        let summary =
            format!("{} is primary at {end}; standbys: {}", server.name, descriptions.collect::<Vec<_>>().join(", "));

        state.role = PgServerRole::Primary;
        state.cannot_commit = find_commit_obstacle(server, &session, context).await?;
        if let Some(row) = session.rows(ASYNCHRONOUS_OVERRIDES_QUERY, &[]).await?.first() {
            state.asynchronous_override = Some(AsynchronousOverride { scope: row.get(0), is_off: row.get(1) });
        }
        if is_archiving {
            state.archive_failure = describe_archive_failure(&session).await?;
        }
        if is_sample {
            let subscriptions = AsynchronousSubscriptions::read(server, &session).await?;
            state.asynchronous_subscription = subscriptions.enabled;
            state.subscriptions_need_update = subscriptions.need_update;
            state.agent_lockout = describe_agent_lockout(&session).await?;
            state.crash_history = read_start_times(&session).await?;
            let full = describe_full_tablespace(server, context).await;
            let socket = MissingSocket::find(server, snapshot, context).await.map(|missing| missing.to_string());
            state.unusable_data = lost.permanent.or(full).or_else(|| databases.describe_closed()).or(socket);
        }
        state.commits_stalled = has_stalled_commit(&session).await?;

        let sender = |standby: &WalSenderState| WalSender {
            name: standby.name.clone(),
            address: standby.address.clone(),
            state: standby.state.clone(),
            sync: standby.sync.clone(),
            behind: lag_bytes(standby),
            replayed: standby.replayed.0,
            name_is_shared: is_name_shared(&standby.name, &standbys),
            is_stalled: standby.is_stalled,
        };
        state.standbys = standbys.iter().map(sender).collect();
        (end, summary, ServerReplication::Primary { flushed: end, senders: standbys })
    };

    state.wal = Some(end.0);
    state.slots = session.rows(SLOTS_QUERY, &[&end.to_string()]).await?.iter().map(parse_slot).collect();
    let warnings = state.slots.iter().filter_map(|slot| slot_warning(&server.name, slot));
    let warnings = warnings.map(|warning| format!("; {warning}")).collect();
    Ok((state, summary, warnings, replication))
}

/// Returns `None` while the checkpointer has not started.
async fn read_start_times(session: &PgSession) -> Result<Option<PgCrashHistory>, Fault> {
    let row = session.row(START_TIMES_QUERY, &[]).await?;
    let started = |column: usize| u64::try_from(row.get::<_, Option<i64>>(column)?).ok().map(Moment);
    Ok(started(0).zip(started(1)).map(|(postmaster, checkpointer)| PgCrashHistory::new(postmaster, checkpointer)))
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
    let (server, status) = find_and_inspect(&state.server, context).await?;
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
