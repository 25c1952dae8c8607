//! Checks whether a primary can commit, by writing a WAL record and watching the standbys flush it.
//!
//! The commit itself waits for no standby. Its backend could otherwise block for ever, or be cancelled and seem to succeed.

use std::{net::SocketAddr, time::Duration};

use baton_agent_host::runner::ActionRunner;
use baton_model::{action::pg::PgServer, outcome::Fault, replication::CommitQuorum};
use tokio::time::Instant;

use super::{
    heartbeat::commit_heartbeat,
    replica::quorum::read_setting,
    server::{
        FALLBACK_DATABASE, catalog_lock::LOCK_TIMEOUT, find_and_inspect_postmaster, log_in,
        reserved_session::SessionReservation,
    },
};
use crate::{
    postgres::{PgSession, PgSocketLogin},
    postmaster::LocalPgServer,
};

const LIST_SENT: &str = "SELECT pid, sent_lsn::text FROM pg_stat_replication WHERE flush_lsn <= sent_lsn";
/// A standby with a backlog needs long to reach the commit. Any WAL that was sent after the check began proves as much.
const LIST_FLUSHED: &str = "SELECT application_name, sync_priority > 0 FROM pg_stat_replication \
    LEFT JOIN unnest($2::int[], $3::text[]) AS earlier (pid, sent) USING (pid) \
    WHERE (flush_lsn >= $1::text::pg_lsn OR flush_lsn > sent::pg_lsn) AND flush_lsn <= pg_current_wal_flush_lsn()";
const LIST_ADDRESSES: &str = "SELECT DISTINCT client_addr, current_setting('port')::int FROM pg_stat_replication \
    WHERE sync_priority > 0 AND client_addr IS NOT NULL ORDER BY 1";
const FALLBACK_SESSION_TIME: Duration = Duration::from_secs(2);

/// A commit that is on the primary's disk.
pub struct TestCommit {
    lsn: String,
    /// The WAL senders, and how far each had sent before the commit.
    senders: Vec<i32>,
    sent: Vec<String>,
}

/// A session for test commits.
pub struct CommitTester {
    pub(super) server: LocalPgServer,
    pub(super) session: PgSession,
    pub(super) login: Option<PgSocketLogin>,
    /// A session in the fallback database must not stay open.
    close_at: Option<Instant>,
}

impl CommitTester {
    /// The session can be used for `timeout`.
    pub async fn connect(server: &PgServer, runner: &ActionRunner, timeout: Duration) -> Result<Self, Fault> {
        runner.policy.load().check_postgres(server.name())?;
        let context = runner.context(timeout);
        let (server, status) = find_and_inspect_postmaster(server, &context).await?;
        // A commit can veto a failover, so it must not succeed while the postmaster hangs. Samples may borrow the session.
        let session = log_in(Some(LOCK_TIMEOUT), &server, &status, &context).await?;
        let is_fallback: bool =
            session.row("SELECT current_database()::text = $1", &[&FALLBACK_DATABASE]).await?.get(0);
        let login = server.socket_login(&status);
        Ok(Self { server, session, login, close_at: is_fallback.then(|| Instant::now() + FALLBACK_SESSION_TIME) })
    }

    /// Lets the agent's other work use this session whenever the server has no free connection slot, or no socket.
    pub fn reserve(&self, runner: &ActionRunner) -> SessionReservation {
        SessionReservation::new(&self.server, &self.session, &runner.context(Duration::ZERO))
    }

    /// Returns a handle on the same session that can be used for another `timeout`.
    pub fn renewed(&self, runner: &ActionRunner, timeout: Duration) -> Self {
        let session = self.session.share(runner.context(timeout).limits());
        Self { server: self.server.clone(), session, login: self.login.clone(), close_at: self.close_at }
    }

    /// The session must be closed if the server is no running primary (a smart shutdown waits for every session), or if
    /// it is in the fallback database.
    pub async fn may_stay_open(&self, runner: &ActionRunner, timeout: Duration) -> Result<bool, Fault> {
        let is_due = self.close_at.is_some_and(|at| Instant::now() >= at);
        Ok(!is_due && self.server.inspect_postmaster(runner.context(timeout).lookup_timeout()).await?.accepts_writes())
    }

    pub async fn commit(&self) -> Result<TestCommit, Fault> {
        let rows = self.session.rows(LIST_SENT, &[]).await?;
        let (senders, sent) = rows.iter().map(|row| (row.get::<_, i32>(0), row.get::<_, String>(1))).unzip();
        Ok(TestCommit { lsn: commit_heartbeat(&self.session).await?, senders, sent })
    }

    /// Whether enough standbys have flushed WAL that was sent since `commit` began, both for the server's own setting
    /// and for `recorded`.
    pub async fn is_flushed(&self, commit: &TestCommit, recorded: &CommitQuorum) -> Result<bool, Fault> {
        let actual = read_setting(&self.session).await?.quorum();
        let rows = self.session.rows(LIST_FLUSHED, &[&commit.lsn, &commit.senders, &commit.sent]).await?;

        let synchronous = rows.iter().filter(|row| row.get::<_, bool>(1)).count();
        let has_flushed = |name: &&String| rows.iter().any(|row| name.eq_ignore_ascii_case(row.get(0)));
        let of_recorded = recorded.standbys.iter().filter(has_flushed).count();
        Ok(synchronous >= usize::from(actual.required_acks) && of_recorded >= usize::from(recorded.required_acks))
    }

    /// The end of the WAL that the standbys are sent.
    pub async fn flush_position(&self) -> Result<String, Fault> {
        Ok(self.session.row("SELECT pg_current_wal_flush_lsn()::text", &[]).await?.get(0))
    }

    /// The addresses of the connected synchronous standbys, with the primary's own port.
    pub async fn standby_addresses(&self) -> Result<Vec<SocketAddr>, Fault> {
        let rows = self.session.rows(LIST_ADDRESSES, &[]).await?;
        Ok(rows.iter().map(|row| SocketAddr::new(row.get(0), row.get::<_, i32>(1) as u16)).collect())
    }
}
