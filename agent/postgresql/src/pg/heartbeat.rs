//! Writes a heartbeat record to the WAL and waits until standbys have flushed it. Failsafe mode uses this.

use std::{collections::BTreeSet, time::Duration};

use baton_agent_host::action::ActionContext;
use baton_model::{action::pg::PgServer, ids::HostName};

use super::server::open_session;
use crate::{
    postgres::{PgError, PgSession},
    postmaster::LocalPgServer,
};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A diverged standby can report a position beyond the end of the WAL, which would seem to confirm future records.
const LIST_SENDERS: &str = "SELECT application_name, pid FROM pg_stat_replication \
     WHERE state IN ('streaming', 'catchup') AND flush_lsn <= pg_current_wal_flush_lsn()";
/// On a closed primary, the transaction stays open until the keeper has seen that it is not a client's.
const WRITE_RECORD: &str = "SELECT pg_logical_emit_message(true, 'baton', ''::text)::text,
    set_config('synchronous_commit', 'local', true),
    (SELECT pg_sleep(0.1)::text FROM pg_stat_get_activity(NULL) WHERE application_name = 'baton gate 0' LIMIT 1)";
const READ_PROGRESS: &str = "SELECT application_name, coalesce(flush_lsn >= $1::text::pg_lsn, false) \
     FROM pg_stat_replication WHERE pid = ANY($2)";

/// Succeeds once each of `standbys` has flushed a WAL record that was written during this call. The caller must limit
/// the time that it waits.
pub async fn write_heartbeat(
    server: &PgServer,
    standbys: &BTreeSet<HostName>,
    context: &ActionContext,
    io_timeout: Duration,
) -> Result<(), String> {
    let server = LocalPgServer::find(server, io_timeout).await.map_err(|fault| fault.message)?;
    let status = server.inspect_postmaster(io_timeout).await.map_err(|fault| fault.message)?;
    if !status.accepts_writes() {
        return Err(format!("{} does not accept writes: {}", server.name, status.describe()));
    }
    let session = open_session(&server, &status, context).await.map_err(|fault| fault.message)?;
    match write_and_wait(&session, standbys).await {
        Ok(None) => Ok(()),
        Ok(Some(standby)) => Err(format!("{standby} is not streaming from this server")),
        Err(error) => Err(error.to_string()),
    }
}

/// Commits a record, and returns its LSN. The commit waits for the local disk, because only flushed WAL is sent, but not
/// for a synchronous standby.
pub(super) async fn commit_heartbeat(session: &PgSession) -> Result<String, PgError> {
    Ok(session.row(WRITE_RECORD, &[]).await?.get(0))
}

/// Returns a standby that is not connected, if there is one.
async fn write_and_wait<'a>(
    session: &PgSession,
    standbys: &'a BTreeSet<HostName>,
) -> Result<Option<&'a HostName>, PgError> {
    let absent_from = |senders: &[(String, bool)]| {
        standbys.iter().find(|standby| !senders.iter().any(|(name, _)| name == standby.as_str()))
    };
    let rows = session.rows(LIST_SENDERS, &[]).await?;
    let pids: Vec<i32> = rows.iter().map(|row| row.get(1)).collect();
    let senders: Vec<(String, bool)> = rows.iter().map(|row| (row.get(0), false)).collect();
    if let Some(standby) = absent_from(&senders) {
        return Ok(Some(standby));
    }
    let position = commit_heartbeat(session).await?;
    loop {
        let rows = session.rows(READ_PROGRESS, &[&position, &pids]).await?;
        let mut senders: Vec<(String, bool)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        if let Some(standby) = absent_from(&senders) {
            return Ok(Some(standby));
        }
        senders.retain(|(_, has_flushed)| *has_flushed);
        if absent_from(&senders).is_none() {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
