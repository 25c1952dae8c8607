//! `pg.state`: reports a server's role, its WAL position and those of its standbys.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::pg::{EXPECT_FIELDS, PgStateParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{POLL_INTERVAL_MAX, conflict::lasting_conflict, conninfo::standby_name, open_session, slots};
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff, sql::evaluate_expect},
    host::{
        postgres::PgSession,
        postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgServerMode},
    },
};

/// Replication state as reported by a standby.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct StandbyReplicationState {
    pub received: Lsn,
    pub replayed: Lsn,
    /// The upstream server's `HOST:PORT`, or `None` if the standby is not streaming.
    pub upstream: Option<String>,
    /// The pid of the WAL receiver. If it changes between two reads, the receiver failed and was restarted, even if
    /// both reads show "streaming".
    pub receiver_pid: Option<i32>,
    /// The timeline of the WAL being received. A diverged standby stays on its old timeline, and repeatedly receives
    /// the same WAL up to the fork point.
    pub timeline: Option<i32>,
    /// The upstream's end-of-WAL LSN as last reported to the current walreceiver. `None` until its first message.
    pub upstream_wal_end: Option<Lsn>,
    pub is_paused: bool,
    /// The standby's `recovery_min_apply_delay` setting, in milliseconds.
    pub delay_ms: i64,
}

/// The time after a standby's login during which the upstream may still reject its replication request. The value
/// allows for three round trips on a slow link.
const UPSTREAM_REJECTION_WINDOW: Duration = Duration::from_millis(500);

/// Queries a standby's replication state. It reads `pg_stat_wal_receiver` only once, because the walreceiver may exit
/// between two reads.
///
/// Until a new walreceiver gets its first message, `latest_end_lsn` still holds the previous walreceiver's value.
/// During that time `last_msg_send_time` equals `last_msg_receipt_time`, so the query ignores `latest_end_lsn` while
/// they are equal.
///
/// `pg_is_wal_replay_paused` fails after a promotion, which may have happened since the caller saw a standby.
const STANDBY_STATE_QUERY: &str = "SELECT coalesce(pg_last_wal_receive_lsn(), '0/0')::text, replayed::text,
    CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay'),
    CASE WHEN status = 'streaming' THEN sender_host || ':' || sender_port END,
    CASE WHEN last_msg_receipt_time <> last_msg_send_time THEN latest_end_lsn::text END, pid, received_tli
    FROM coalesce(pg_last_wal_replay_lsn(), '0/0') AS replayed LEFT JOIN pg_stat_wal_receiver ON true";

/// Reads the standby's current state. Use [`read_confirmed_standby_state`] for decisions that depend on `upstream`.
pub(super) async fn read_standby_state(session: &PgSession) -> Result<StandbyReplicationState, Fault> {
    let row = session.row(STANDBY_STATE_QUERY, &[]).await?;
    let parse_lsn = |text: String| text.parse::<Lsn>().unwrap_or_default();
    Ok(StandbyReplicationState {
        received: parse_lsn(row.get(0)),
        replayed: parse_lsn(row.get(1)),
        is_paused: row.get(2),
        delay_ms: row.get(3),
        upstream: row.get(4),
        upstream_wal_end: row.get::<_, Option<String>>(5).map(parse_lsn),
        receiver_pid: row.get(6),
        timeline: row.get(7),
    })
}

/// Reads the standby's state, and sets `upstream` only if the upstream has accepted the standby.
///
/// A rejected or diverged standby briefly reports "streaming" on each connection attempt, just like a healthy standby
/// of an idle upstream. This function waits briefly to tell the two apart.
pub(super) async fn read_confirmed_standby_state(session: &PgSession) -> Result<StandbyReplicationState, Fault> {
    let mut replication = read_standby_state(session).await?;
    let (receiver, started, mut backoff) =
        (replication.receiver_pid, Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
    let is_unconfirmed = |replication: &StandbyReplicationState| {
        replication.upstream.is_some() && replication.upstream_wal_end.is_none_or(|end| end < replication.replayed)
    };
    while is_unconfirmed(&replication) && started.elapsed() < UPSTREAM_REJECTION_WINDOW {
        tokio::time::sleep(backoff.next_interval()).await;
        replication = read_standby_state(session).await?;
        if replication.receiver_pid != receiver {
            replication.upstream = None;
        }
    }
    Ok(replication)
}

/// Reads only the standby's replay LSN. The query is kept small because it runs during the outage, and a larger one
/// would make a new session load more catalog entries.
pub(super) async fn read_replay_lsn(session: &PgSession) -> Result<Lsn, Fault> {
    let row = session.row("SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')::text", &[]).await?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// The wait event of a standby's startup process. Empty while it replays or fetches WAL with `restore_command`.
pub(super) async fn read_replay_wait_event(session: &PgSession) -> Result<String, Fault> {
    let sql = "SELECT coalesce(max(wait_event), '') FROM pg_stat_activity WHERE backend_type = 'startup'";
    Ok(session.row(sql, &[]).await?.get(0))
}

/// A standby's row in the primary's `pg_stat_replication`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WalSenderState {
    pub name: String,
    pub address: String,
    pub state: String,
    /// The standby's `sync_state`: `async`, `sync`, `potential` or `quorum`.
    pub sync: String,
    pub flushed: Lsn,
    pub replayed: Lsn,
}

/// Whether two servers replicate under the same `application_name`, for example a standby and a copy of it. Either can
/// then confirm a commit, and Baton cannot tell which did. Their addresses may be equal, so the connection that a
/// standby left behind counts too, until it times out. A sender without a flush position confirms nothing.
pub(super) fn is_name_shared(name: &str, senders: &[WalSenderState]) -> bool {
    senders.iter().filter(|sender| sender.name.eq_ignore_ascii_case(name) && sender.flushed > Lsn(0)).count() > 1
}

const WAL_SENDERS_QUERY: &str =
    "SELECT application_name, coalesce(host(client_addr), 'socket'), coalesce(state, ''), coalesce(sync_state, ''),
    coalesce(flush_lsn, '0/0')::text, coalesce(replay_lsn, '0/0')::text FROM pg_stat_replication ORDER BY 1, 2";

pub(super) async fn read_wal_senders(session: &PgSession) -> Result<Vec<WalSenderState>, Fault> {
    let rows = session.rows(WAL_SENDERS_QUERY, &[]).await?;
    let standby = |row: &tokio_postgres::Row| WalSenderState {
        name: row.get(0),
        address: row.get(1),
        state: row.get(2),
        sync: row.get(3),
        flushed: row.get::<_, String>(4).parse().unwrap_or_default(),
        replayed: row.get::<_, String>(5).parse().unwrap_or_default(),
    };
    Ok(rows.iter().map(standby).collect())
}

/// The primary's WAL flush LSN. Commits up to it are durable and may have been acknowledged.
pub(super) async fn read_flush_lsn(session: &PgSession) -> Result<Lsn, Fault> {
    let row = session.row("SELECT pg_current_wal_flush_lsn()::text", &[]).await?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// Queries the server's role and replication settings. The timestamp of the last replayed commit in its result comes
/// from the primary's clock.
const ROLE_QUERY: &str = "SELECT pg_is_in_recovery(), current_setting('synchronous_standby_names'),
    floor(extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8,
    current_setting('synchronous_commit'), current_setting('primary_conninfo'), current_setting('cluster_name'),
    (SELECT setting::int8 FROM pg_settings WHERE name = 'recovery_min_apply_delay')";

/// Reads the `hot_standby` value for the next start, which may differ from the current one.
const HOT_STANDBY_QUERY: &str = "SELECT CASE WHEN source = 'command line' THEN setting ELSE coalesce(
    (SELECT setting FROM pg_file_settings WHERE lower(name) = 'hot_standby' ORDER BY seqno DESC LIMIT 1), boot_val)
    END !~* '^(off?|f|fa|fal|fals|false|no?|0)$' FROM pg_settings WHERE name = 'hot_standby'";

/// Finds an error that makes PostgreSQL ignore a whole reload. An invalid value affects only its own setting.
const CONFIG_ERROR_QUERY: &str = "SELECT min(concat(error, ' in ', sourcefile, ', line ', sourceline))
    FROM pg_file_settings WHERE error IS NOT NULL AND (name IS NULL OR error LIKE 'unrecognized%')";

pub(super) async fn read_config_error(session: &PgSession) -> Result<Option<String>, Fault> {
    Ok(session.row(CONFIG_ERROR_QUERY, &[]).await?.get(0))
}

const SLOTS_QUERY: &str = "SELECT slot_name::text, active, coalesce(wal_status, ''), coalesce(pg_wal_lsn_diff($1::text::pg_lsn, restart_lsn), 0)::int8,
    slot_type = 'logical',
    slot_name = ANY(string_to_array(coalesce(current_setting('baton.permanent_slots', true), ''), ',')),
    slot_type = 'logical' AND pg_is_in_recovery()
    AND (slot_name = ANY(string_to_array(coalesce(current_setting('baton.unverified_slots', true), ''), ','))
    OR current_setting('hot_standby_feedback') = 'off' OR current_setting('primary_slot_name') = '')
    FROM pg_replication_slots ORDER BY 1";

/// The query results behind a server's state.
pub(super) enum ServerReplication {
    Down,
    Standby { standby: StandbyReplicationState, senders: Vec<WalSenderState> },
    Primary { flushed: Lsn, senders: Vec<WalSenderState> },
}

/// Returns the server's state as JSON, a human-readable summary, warnings about unused and logical replication slots,
/// and the query results.
pub(super) async fn collect_state(
    server: &LocalPgServer,
    snapshot: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(Value, String, String, ServerReplication), Fault> {
    let mut data = json!({
        "role": snapshot.role(), "system": snapshot.control.system.to_string(),
        "version": server.version, "timeline": server.timeline(&snapshot.control), "wal": null, "replayed": null,
        "upstream": null, "streaming": false, "synchronous": "", "standbys": [], "slots": [],
        "taken_ms": jiff::Timestamp::now().as_millisecond(), "last_commit_ms": null, "paused": false,
        "name": null, "delay_ms": 0, "replay_blocked_by": null, "synchronous_commit": null, "hot_standby": null,
    });
    if snapshot.mode() == PgServerMode::Down {
        return Ok((data, format!("{}: {}", server.name, snapshot.describe()), String::new(), ServerReplication::Down));
    }
    let session = open_session(server, snapshot, context).await?;
    let row = session.row(ROLE_QUERY, &[]).await?;
    data["synchronous"] = json!(row.get::<_, String>(1));
    data["synchronous_commit"] = json!(row.get::<_, String>(3));
    data["name"] = json!(standby_name(row.get(4), row.get(5)));
    data["delay_ms"] = json!(row.get::<_, i64>(6));
    let hot_standby = session.row(HOT_STANDBY_QUERY, &[]).await?;
    data["hot_standby"] = json!(hot_standby.get::<_, bool>(0));
    let (end, summary, replication) = if row.get(0) {
        let conflict = lasting_conflict(&session).await?.map(|conflict| conflict.to_string());
        let replication = read_confirmed_standby_state(&session).await?;
        let end = replication.received.max(replication.replayed);
        let upstream = replication.upstream.as_deref().unwrap_or("no upstream");
        data["role"] = json!("standby");
        data["last_commit_ms"] = json!(row.get::<_, Option<i64>>(2));
        data["paused"] = json!(replication.is_paused);
        if let Some(error) = read_config_error(&session).await? {
            data["config_error"] = json!(error);
        }
        if replication.is_paused
            && let Some(limit) = super::recovery_limits::describe_low_limit(server, &session, context).await
        {
            data["low_setting"] = json!(limit);
        }
        data["replayed"] = json!(replication.replayed.0);
        data["streaming"] = json!(replication.upstream.is_some());
        data["upstream"] = json!(replication.upstream);
        data["replay_blocked_by"] = json!(conflict);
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
        data["role"] = json!("primary");
        data["standbys"] = standbys
            .iter()
            .map(|standby| {
                json!({
                    "name": standby.name, "address": standby.address, "state": standby.state, "sync": standby.sync,
                    "behind": lag_bytes(standby), "replayed": standby.replayed.0,
                    "name_is_shared": is_name_shared(&standby.name, &standbys),
                })
            })
            .collect();
        (end, summary, ServerReplication::Primary { flushed: end, senders: standbys })
    };
    data["wal"] = json!(end.0);
    let rows = session.rows(SLOTS_QUERY, &[&end.to_string()]).await?;
    let slot = |row: &tokio_postgres::Row| {
        let (name, active, status): (String, bool, String) = (row.get(0), row.get(1), row.get(2));
        let (retained_bytes, logical): (i64, bool) = (row.get(3), row.get(4));
        let mut slot =
            json!({ "name": name, "active": active, "status": status, "keeps": retained_bytes, "logical": logical });
        if row.get(5) {
            slot["permanent"] = json!(true);
            slot["unverified"] = json!(row.get::<_, bool>(6));
        }
        slot
    };
    data["slots"] = rows.iter().map(slot).collect();
    let warnings = rows.iter().filter(|row| !row.get::<_, bool>(5)).filter_map(|row| match (row.get(1), row.get(4)) {
        (_, true) => Some(slots::logical_warning(&server.name, row.get(0), row.get(3))),
        (false, false) => slots::unused_slot_warning(&server.name, row.get(0), row.get(3)),
        (true, false) => None,
    });
    Ok((data, summary, warnings.map(|warning| format!("; {warning}")).collect(), replication))
}

/// Returns the server's state as JSON, a summary, and whether the state satisfies the step's `expect` expression.
async fn check_state(state: &PgStateParams, context: &ActionContext) -> Result<(Value, String, bool), Fault> {
    let server = LocalPgServer::find(&state.server, context.lookup_timeout()).await?;
    let (data, summary, slot_warnings, _) =
        collect_state(&server, &server.inspect(context.lookup_timeout()).await?, context).await?;
    let Some(expect) = &state.expect else { return Ok((data, summary + &slot_warnings, true)) };
    let scope = EXPECT_FIELDS.iter().map(|name| ((*name).to_owned(), data[*name].clone())).collect();
    let holds = evaluate_expect(expect, &scope)?;
    let summary = if holds { summary } else { format!("{summary}; expected {expect}") };
    Ok((data, summary + &slot_warnings, holds))
}

#[async_trait]
impl HostAction for PgStateParams {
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
            return Ok(ActionSuccess { summary, data, changed: Some(false) });
        }
        let remedy = "Bring the server into the expected state or correct the step's \"expect\" expression, then retry the step.";
        Err(Fault::new("BTN-0834", summary, remedy).into())
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        true
    }
}
