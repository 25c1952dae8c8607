//! Recovery conflicts: queries on a standby that block WAL replay for up to `max_standby_streaming_delay`.

use std::{fmt, time::Duration};

use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{POLL_INTERVAL_MAX, state::read_replay_lsn};
use crate::postgres::PgSession;

/// Minimum duration of a recovery conflict that is reported. Busy standbys have shorter conflicts all the time.
pub const CONFLICT_THRESHOLD: Duration = Duration::from_millis(500);

const STARTUP_WAIT: &str = "SELECT pid, coalesce(wait_event_type, ''), coalesce(wait_event, '')
    FROM pg_stat_activity WHERE backend_type = 'startup'";

/// Finds the session that holds the lock that WAL replay is waiting for. It reads `pg_locks`, because
/// `pg_blocking_pids` does not work for the startup process.
const LOCK_HOLDER: &str = "SELECT a.pid, left(coalesce(a.query, ''), 200) FROM pg_locks wanted
    JOIN pg_locks held ON held.granted AND held.pid <> wanted.pid
        AND held.database = wanted.database AND held.relation = wanted.relation
    JOIN pg_stat_activity a ON a.pid = held.pid
    WHERE wanted.pid = $1 AND NOT wanted.granted AND a.backend_type = 'client backend' ORDER BY a.xact_start LIMIT 1";

/// Finds the session with the oldest snapshot. PostgreSQL does not report which snapshot blocks WAL replay, and the
/// oldest is the most likely.
const OLDEST_SNAPSHOT: &str = "SELECT pid, left(coalesce(query, ''), 200) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND backend_xmin IS NOT NULL AND pid NOT IN ($1, pg_backend_pid())
    ORDER BY age(backend_xmin) DESC, xact_start LIMIT 1";

/// How many characters of a query a message shows.
const QUERY_LENGTH: usize = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecoveryConflictKind {
    Lock,
    Snapshot,
    BufferPin,
    Tablespace,
}

impl RecoveryConflictKind {
    fn from_wait_event(event_type: &str, event: &str) -> Option<Self> {
        match (event_type, event) {
            ("Lock", _) => Some(Self::Lock),
            ("BufferPin", _) => Some(Self::BufferPin),
            (_, "RecoveryConflictSnapshot") => Some(Self::Snapshot),
            (_, "RecoveryConflictTablespace") => Some(Self::Tablespace),
            _ => None,
        }
    }
}

/// A recovery conflict that currently blocks WAL replay on a standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryConflict {
    kind: RecoveryConflictKind,
    /// The pid and the query of the blocking session, if one was found.
    session: Option<(i32, String)>,
}

impl RecoveryConflict {
    pub fn pid(&self) -> Option<i32> {
        self.session.as_ref().map(|(pid, _)| *pid)
    }
}

impl fmt::Display for RecoveryConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, certainty) = match self.kind {
            RecoveryConflictKind::Lock => ("a lock", ""),
            RecoveryConflictKind::Snapshot => ("a snapshot", " probably"),
            RecoveryConflictKind::BufferPin => ("a buffer pin", " probably"),
            RecoveryConflictKind::Tablespace => ("a tablespace", " probably"),
        };
        let Some((pid, query)) = &self.session else { return write!(f, "a recovery conflict on {kind}") };
        let query = query.split_whitespace().collect::<Vec<_>>().join(" ");
        let query: String = query.chars().take(QUERY_LENGTH).collect();
        write!(f, "{kind}{certainty} held by pid {pid} ({query})")
    }
}

/// Returns the recovery conflict that is blocking WAL replay right now, if there is one.
pub async fn current_conflict(session: &PgSession) -> Result<Option<RecoveryConflict>, Fault> {
    let rows = session.rows(STARTUP_WAIT, &[]).await?;
    let Some(startup) = rows.first() else { return Ok(None) };
    let Some(kind) = RecoveryConflictKind::from_wait_event(startup.get(1), startup.get(2)) else { return Ok(None) };
    let query = if kind == RecoveryConflictKind::Lock { LOCK_HOLDER } else { OLDEST_SNAPSHOT };
    let rows = session.rows(query, &[&startup.get::<_, i32>(0)]).await?;
    Ok(Some(RecoveryConflict { kind, session: rows.first().map(|row| (row.get(0), row.get(1))) }))
}

/// Returns the current recovery conflict if it blocks WAL replay for at least [`CONFLICT_THRESHOLD`]. Returns `None`
/// immediately if there is no conflict.
pub async fn lasting_conflict(session: &PgSession) -> Result<Option<RecoveryConflict>, Fault> {
    let Some(conflict) = current_conflict(session).await? else { return Ok(None) };
    let (position, until) = (read_replay_lsn(session).await?, Instant::now() + CONFLICT_THRESHOLD);
    while Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL_MAX).await;
        if read_replay_lsn(session).await? != position {
            return Ok(None);
        }
    }
    // Query the conflict again, because it may have cleared even though the replay LSN has not advanced. That happens
    // if the conflict was on the last WAL record.
    Ok(current_conflict(session).await?.map(|_| conflict))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_conflict_message_shortens_blocking_query_to_one_line() {
        let query = format!("SELECT *\n  FROM {}", "é".repeat(100));
        let text = RecoveryConflict { kind: RecoveryConflictKind::Lock, session: Some((7, query)) }.to_string();
        assert_eq!(text, format!("a lock held by pid 7 (SELECT * FROM {})", "é".repeat(66)));
    }
}
