//! Queries the replication state of a running primary or standby.

use std::{collections::BTreeMap, time::Duration};

use baton_agent_host::action::PollBackoff;
use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::POLL_INTERVAL_MAX;
use crate::{postgres::PgSession, postmaster::Lsn};

/// The server-wide `synchronous_commit`. The agent's own role or database may have another value, and the session then
/// cannot tell which one it has replaced.
const SYNCHRONOUS_COMMIT_QUERY: &str = "SELECT CASE WHEN source IN ('global', 'database', 'user', 'database user')
    THEN coalesce((SELECT regexp_replace(lower(setting), '^(false|no|0)$', 'off') FROM pg_file_settings
        WHERE lower(name) = 'synchronous_commit' ORDER BY seqno DESC LIMIT 1), 'on')
    ELSE setting END FROM pg_settings WHERE name = 'synchronous_commit'";

/// Lists the roles, databases and subscriptions whose `synchronous_commit` bypasses synchronous replication, and whether
/// a crash loses their commits. After a crash, a subscription receives its own again.
pub const ASYNCHRONOUS_OVERRIDES_QUERY: &str =
    "SELECT coalesce(rolname::text, 'every role') || ' in ' || coalesce(datname::text, 'every database'), one !~* '=local$'
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
    unnest(setconfig) AS one WHERE one ~* '^synchronous_commit=(off|local|false|no|0)$'
    UNION ALL SELECT 'subscription ' || subname || ' in ' || datname, false
    FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
    WHERE subenabled AND subsynccommit ~* '^(off|local|false|no|0)$' ORDER BY 2 DESC, 1";

/// Identifies the commits that wait for a synchronous standby in a statement that is over ten seconds old.
const WAITING_COMMITS_QUERY: &str = "SELECT ARRAY(SELECT concat_ws(' ', pid, backend_xid, query_start)
    FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '10 s')";
/// How long such a commit is watched before it counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

/// Replication state as reported by a standby.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StandbyReplicationState {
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
    /// Whether `recovery_target_timeline` keeps the standby from following a promotion until it restarts.
    pub is_held_to_timeline: bool,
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
    CASE WHEN last_msg_receipt_time <> last_msg_send_time THEN latest_end_lsn::text END, pid, received_tli,
    current_setting('recovery_target_timeline') <> 'latest'
    FROM coalesce(pg_last_wal_replay_lsn(), '0/0') AS replayed LEFT JOIN pg_stat_wal_receiver ON true";

/// Reads the standby's current state. Use [`read_confirmed_standby_state`] for decisions that depend on `upstream`.
pub async fn read_standby_state(session: &PgSession) -> Result<StandbyReplicationState, Fault> {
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
        is_held_to_timeline: row.get(8),
    })
}

/// Reads the standby's state, and sets `upstream` only if the upstream has accepted the standby.
///
/// A rejected or diverged standby briefly reports "streaming" on each connection attempt, just like a healthy standby
/// of an idle upstream. This function waits briefly to tell the two apart.
pub async fn read_confirmed_standby_state(session: &PgSession) -> Result<StandbyReplicationState, Fault> {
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

/// A standby that has stalled counts as streaming until `wal_sender_timeout`, so only the waiting commits show it.
/// PostgreSQL does not record when a wait began, and a long statement may have only just reached its commit.
pub async fn has_stalled_commit(session: &PgSession) -> Result<bool, Fault> {
    let mut waiting: Vec<String> = session.row(WAITING_COMMITS_QUERY, &[]).await?.get(0);
    let until = Instant::now() + STALL_THRESHOLD;
    while !waiting.is_empty() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL_MAX).await;
        let current: Vec<String> = session.row(WAITING_COMMITS_QUERY, &[]).await?.get(0);
        waiting.retain(|commit| current.contains(commit));
    }
    Ok(!waiting.is_empty())
}

/// Reads only the standby's replay LSN. The query is kept small because it runs during the outage, and a larger one
/// would make a new session load more catalog entries.
pub async fn read_replay_lsn(session: &PgSession) -> Result<Lsn, Fault> {
    let row = session.row("SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')::text", &[]).await?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// The wait event of a standby's startup process. Empty while it replays or fetches WAL with `restore_command`.
pub async fn read_replay_wait_event(session: &PgSession) -> Result<String, Fault> {
    let sql = "SELECT coalesce(max(wait_event), '') FROM pg_stat_activity WHERE backend_type = 'startup'";
    Ok(session.row(sql, &[]).await?.get(0))
}

pub async fn is_waiting_for_wal(session: &PgSession) -> Result<bool, Fault> {
    Ok(matches!(&*read_replay_wait_event(session).await?, "RecoveryWalStream" | "RecoveryRetrieveRetryInterval"))
}

/// A standby's row in the primary's `pg_stat_replication`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WalSenderState {
    pub pid: i32,
    pub name: String,
    pub address: String,
    pub state: String,
    /// The standby's `sync_state`: `async`, `sync`, `potential` or `quorum`.
    pub sync: String,
    pub flushed: Lsn,
    pub replayed: Lsn,
    /// Whether it has been sent WAL, and has confirmed none for [`SENDER_STALL_TIMEOUT`]. With `remote_apply`, only its
    /// replay confirms WAL.
    pub is_stalled: bool,
    /// Whether it uses a logical replication slot.
    pub is_logical: bool,
}

impl WalSenderState {
    /// A logical consumer counts only if commits wait for it.
    pub fn is_streaming_standby(&self) -> bool {
        self.state == "streaming" && !self.is_stalled && (!self.is_logical || self.sync != "async")
    }
}

/// Whether two servers replicate under the same `application_name`, for example a standby and a copy of it. Either can
/// then confirm a commit, and Baton cannot tell which did. Their addresses may be equal, so the connection that a
/// standby left behind counts too, until it times out. A sender without a flush position confirms nothing.
pub fn is_name_shared(name: &str, senders: &[WalSenderState]) -> bool {
    senders.iter().filter(|sender| sender.name.eq_ignore_ascii_case(name) && sender.flushed > Lsn(0)).count() > 1
}

/// The columns after the positions identify a wait for a flush and for replay, and say whether a commit needs that replay.
const WAL_SENDERS_QUERY: &str =
    "SELECT application_name, coalesce(host(client_addr), 'socket'), coalesce(state, ''), coalesce(sync_state, ''),
    coalesce(flush_lsn, '0/0')::text, coalesce(replay_lsn, '0/0')::text,
    CASE WHEN sent_lsn > flush_lsn THEN concat_ws(' ', pid, backend_start, flush_lsn) END,
    CASE WHEN flush_lsn > replay_lsn THEN concat_ws(' ', pid, backend_start, 'replay', replay_lsn) END,
    coalesce(sync_priority > 0, false) AND (current_setting('synchronous_commit') = 'remote_apply'
        OR EXISTS (SELECT FROM pg_db_role_setting WHERE setconfig::text ILIKE '%synchronous_commit=remote_apply%'))
        AND EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep'),
    pid IN (SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid IS NOT NULL), pid
    FROM pg_stat_replication ORDER BY 1, 2";

/// PostgreSQL itself waits for `wal_sender_timeout`, which is a minute by default.
pub const SENDER_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Enough for a round trip to a distant site.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// For each server, since when each of its senders has been waiting for a confirmation beyond the same position.
static UNCONFIRMED_SINCE: Mutex<BTreeMap<String, BTreeMap<String, Instant>>> = Mutex::new(BTreeMap::new());

pub async fn read_wal_senders(session: &PgSession) -> Result<Vec<WalSenderState>, Fault> {
    let rows = session.rows(WAL_SENDERS_QUERY, &[]).await?;
    let mut servers = UNCONFIRMED_SINCE.lock();
    let since = servers.entry(session.label().to_owned()).or_default();
    let waiting = rows.iter().flat_map(|row| {
        // The wait for replay lasts beyond the release of the commits. Otherwise the standby would block them again.
        let replay = row.get::<_, Option<&str>>(7).filter(|key| row.get::<_, bool>(8) || since.contains_key(*key));
        row.get::<_, Option<&str>>(6).into_iter().chain(replay)
    });
    *since = waiting.map(|key| (key.to_owned(), since.get(key).copied().unwrap_or_else(Instant::now))).collect();

    let is_overdue = |key: &str| since.get(key).is_some_and(|since| since.elapsed() >= SENDER_STALL_TIMEOUT);
    let standby = |row: &tokio_postgres::Row| WalSenderState {
        pid: row.get(10),
        name: row.get(0),
        address: row.get(1),
        state: row.get(2),
        sync: row.get(3),
        flushed: row.get::<_, String>(4).parse().unwrap_or_default(),
        replayed: row.get::<_, String>(5).parse().unwrap_or_default(),
        is_stalled: [6, 7].into_iter().any(|column| row.get::<usize, Option<&str>>(column).is_some_and(is_overdue)),
        is_logical: row.get(9),
    };
    Ok(rows.iter().map(standby).collect())
}

/// Returns the synchronous standbys among `senders` that have WAL to confirm, and confirm none of it now. The
/// connection of a lost host looks like any other until it times out.
pub async fn find_silent_standbys(senders: &[WalSenderState], session: &PgSession) -> Result<Vec<String>, Fault> {
    let sql = "SELECT ARRAY(SELECT application_name FROM pg_stat_replication
        JOIN unnest($1::text[], $2::text[]) AS earlier (name, flushed) ON name = application_name
        WHERE flush_lsn = flushed::pg_lsn AND flush_lsn < pg_current_wal_flush_lsn())";
    let synchronous = senders.iter().filter(|sender| sender.sync != "async");
    let (names, flushed): (Vec<&str>, Vec<String>) =
        synchronous.map(|sender| (sender.name.as_str(), sender.flushed.to_string())).unzip();
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let until = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let silent: Vec<String> = session.row(sql, &[&names, &flushed]).await?.get(0);
        if silent.is_empty() || Instant::now() >= until {
            return Ok(silent);
        }
        tokio::time::sleep(CONFIRMATION_POLL_INTERVAL).await;
    }
}

/// The primary's WAL flush LSN. Commits up to it are durable and may have been acknowledged.
pub async fn read_flush_lsn(session: &PgSession) -> Result<Lsn, Fault> {
    let row = session.row("SELECT pg_current_wal_flush_lsn()::text", &[]).await?;
    Ok(row.get::<_, String>(0).parse().unwrap_or_default())
}

/// Finds an error that makes PostgreSQL ignore a whole reload. An invalid value affects only its own setting. A setting
/// that was removed and awaits a restart has no name either, but is no such error.
const CONFIG_ERROR_QUERY: &str = "SELECT min(concat(error, ' in ', sourcefile, ', line ', sourceline))
    FROM pg_file_settings WHERE error IS NOT NULL AND (name IS NULL OR error LIKE 'unrecognized%')
    AND error NOT LIKE '%without restarting%'";

pub async fn read_synchronous_commit(session: &PgSession) -> Result<String, Fault> {
    Ok(session.row(SYNCHRONOUS_COMMIT_QUERY, &[]).await?.get(0))
}

pub async fn read_config_error(session: &PgSession) -> Result<Option<String>, Fault> {
    Ok(session.row(CONFIG_ERROR_QUERY, &[]).await?.get(0))
}
