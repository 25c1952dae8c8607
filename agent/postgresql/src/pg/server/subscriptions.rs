//! Makes a primary's subscriptions wait for its synchronous standbys.
//!
//! A subscription has its own `synchronous_commit`, which is `off` by default. It then confirms rows to its publisher
//! that no standby has, and the publisher never sends them again. `local` is the user's choice, and stays.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::ConnectedServer;
use crate::{postgres::PgSession, postmaster::LocalPgServer};

const SUBSCRIPTIONS_QUERY: &str = "SELECT datname::text, quote_ident(subname), subenabled FROM pg_subscription
    JOIN pg_database d ON d.oid = subdbid WHERE subsynccommit ~* '^(off|false|no|0)$' ORDER BY 1, 2";
/// Each subscription has an origin that is named after its OID.
const NEWEST_QUERY: &str =
    "SELECT max(substr(roname, 4)::int8) FROM pg_replication_origin WHERE roname ~ '^pg_[0-9]{1,10}$'";
/// The change must not wait for a standby, because its step may be the one that releases blocked commits.
const SESSION_SETUP: &str =
    "SET synchronous_commit = local; SET lock_timeout = '1s'; SET default_transaction_read_only = off";
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
const ALTER_TIMEOUT: Duration = Duration::from_secs(3);
/// After a failure, the samples ask for no repair for this long, so that the other repairs get their turn.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// By data directory.
static LAST_FAILURES: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());

/// Returns the newest subscription's OID without reading `pg_subscription`. `DROP SUBSCRIPTION` locks that even while
/// its commit waits for a lost standby, so the vital state cannot depend on it.
pub async fn find_newest_subscription(session: &PgSession) -> Result<Option<i64>, Fault> {
    Ok(session.row(NEWEST_QUERY, &[]).await?.get(0))
}

/// The subscriptions that have `synchronous_commit = off`.
pub struct AsynchronousSubscriptions {
    /// Names one that is enabled.
    pub enabled: Option<String>,
    /// Whether [`ConnectedServer::make_subscriptions_synchronous`] should run.
    pub need_update: bool,
}

impl AsynchronousSubscriptions {
    pub async fn read(server: &LocalPgServer, session: &PgSession) -> Result<Self, Fault> {
        let rows = session.rows(SUBSCRIPTIONS_QUERY, &[]).await?;
        let enabled = rows.iter().find(|row| row.get(2));
        let enabled = enabled.map(|row| format!("{} in {}", row.get::<_, &str>(1), row.get::<_, &str>(0)));

        let failed = LAST_FAILURES.lock().get(&server.data).copied();
        let is_due = failed.is_none_or(|failed| failed.elapsed() >= RETRY_INTERVAL);
        Ok(Self { enabled, need_update: is_due && !rows.is_empty() })
    }
}

impl ConnectedServer<'_> {
    /// Returns whether a subscription has changed. A failure must not keep the synchronous standbys from being recorded,
    /// so it only appears in the output, and status goes on naming the subscription.
    pub async fn make_subscriptions_synchronous(&self) -> bool {
        let deadline = Instant::now() + self.context.time_left() / 3;
        let mut has_changed = false;
        let session = self.session.share(&self.context.limits().at_most(LIST_TIMEOUT));
        let rows = session.rows(SUBSCRIPTIONS_QUERY, &[]).await.unwrap_or_else(|error| {
            self.record_failure(format!("cannot list the subscriptions: {error}"));
            Vec::new()
        });
        for row in rows {
            let (database, name): (&str, &str) = (row.get(0), row.get(1));
            let limit = ALTER_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            let altered = timeout(limit, self.alter_subscription(database, name)).await;

            let subject = format!("synchronous_commit = on for subscription {name} in {database}");
            match altered.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
                Ok(()) => {
                    has_changed = true;
                    self.context.output().line(format!("set {subject}"));
                }
                Err(reason) => self.record_failure(format!("cannot set {subject}: {reason}")),
            }
        }
        has_changed
    }

    fn record_failure(&self, message: String) {
        LAST_FAILURES.lock().insert(self.server.data.clone(), Instant::now());
        self.context.output().line(message);
    }

    async fn alter_subscription(&self, database: &str, quoted_name: &str) -> Result<(), String> {
        let login = self.server.socket_login(&self.status).ok_or("the server has no Unix socket")?;
        let alter = async {
            let session = PgSession::open_local_database(&login, database, self.context.limits()).await?;
            session.batch(SESSION_SETUP).await?;
            session.batch(&format!("ALTER SUBSCRIPTION {quoted_name} SET (synchronous_commit = 'on')")).await
        };
        alter.await.map_err(|error| error.to_string())
    }
}
