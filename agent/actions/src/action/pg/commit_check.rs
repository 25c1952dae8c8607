//! Checks whether a primary can commit, by writing a WAL record and watching the standbys flush it.
//!
//! The commit itself waits for no standby. Its backend could otherwise block for ever, or be cancelled and seem to succeed.

use std::time::Duration;

use baton_model::{action::pg::PgServer, outcome::Fault, replication::CommitQuorum};

use super::{
    heartbeat::commit_heartbeat,
    replica::quorum::read_setting,
    server::{find_and_inspect, open_session},
};
use crate::{host::postgres::PgSession, runner::ActionRunner};

const LIST_FLUSHED: &str = "SELECT application_name, sync_priority > 0 FROM pg_stat_replication \
    WHERE flush_lsn BETWEEN $1::text::pg_lsn AND pg_current_wal_flush_lsn()";

/// A commit that is on the primary's disk.
pub struct TestCommit {
    session: PgSession,
    lsn: String,
}

impl TestCommit {
    /// Fails unless the server accepts writes. `timeout` is the lifetime of the session.
    pub async fn write(server: &PgServer, runner: &ActionRunner, timeout: Duration) -> Result<Self, Fault> {
        runner.policy.load().check_postgres(server.name())?;
        let context = runner.context(timeout);
        let (server, status) = find_and_inspect(server, &context).await?;
        let session = open_session(&server, &status, &context).await?;

        let lsn = commit_heartbeat(&session).await?;
        session.batch("RESET synchronous_commit").await?;
        Ok(Self { session, lsn })
    }

    /// Whether enough standbys have flushed it, both for the server's own setting and for `recorded`.
    pub async fn is_flushed(&self, recorded: &CommitQuorum) -> Result<bool, Fault> {
        let actual = read_setting(&self.session).await?.quorum();
        let rows = self.session.rows(LIST_FLUSHED, &[&self.lsn]).await?;

        let synchronous = rows.iter().filter(|row| row.get::<_, bool>(1)).count();
        let has_flushed = |name: &&String| rows.iter().any(|row| name.eq_ignore_ascii_case(row.get(0)));
        let of_recorded = recorded.standbys.iter().filter(has_flushed).count();
        Ok(synchronous >= usize::from(actual.required_acks) && of_recorded >= usize::from(recorded.required_acks))
    }
}
