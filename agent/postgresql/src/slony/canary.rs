//! The canary table, a replicated table that Baton owns, so that test rows never go into a customer's table.
//! `slony.init` and `slony.join` create it before the replication set, and `slony.verify` writes to it.

use std::time::Duration;

use baton_agent_host::action::ActionContext;
use baton_model::outcome::Fault;

use super::node::SlonyNode;
use crate::postgres::PgSession;

pub(super) const TABLE: &str = "public.baton_canary";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the test row to reach the subscriber. With slon's default intervals, a row took up to 17 s to
/// replicate.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the canary table if it does not exist.
pub(super) async fn create(session: &PgSession) -> Result<(), Fault> {
    let sql = format!(
        "SET client_min_messages = warning;
         CREATE TABLE IF NOT EXISTS {TABLE} (token text PRIMARY KEY, node text NOT NULL, at timestamptz NOT NULL DEFAULT now());
         RESET client_min_messages"
    );
    Ok(session.batch(&sql).await?)
}

/// Writes a row on the origin and waits for it on the subscriber. Returns how long it took.
pub(super) async fn replicate_test_row(
    origin: (&SlonyNode, &PgSession),
    subscriber: (&SlonyNode, &PgSession),
    token: &str,
    context: &ActionContext,
) -> Result<Duration, Fault> {
    let (node, session) = origin;
    // Delete old test rows first. The table holds no other data.
    let sql = format!("DELETE FROM {TABLE} WHERE at < now() - interval '1 day'");
    session.execute(&sql, &[]).await?;
    let sql = format!("INSERT INTO {TABLE} (token, node) VALUES ($1, $2)");
    session.execute(&sql, &[&token, &node.name]).await?;
    let started = tokio::time::Instant::now();
    let end = context.limits().at_most(REPLICATION_TIMEOUT);
    loop {
        let sql = format!("SELECT 1 FROM {TABLE} WHERE token = $1");
        if !subscriber.1.rows(&sql, &[&token]).await?.is_empty() {
            return Ok(started.elapsed());
        }
        if !end.sleep(POLL_INTERVAL).await {
            let message = format!(
                "a test row written on {node} was not replicated to {} within {:?}",
                subscriber.0,
                started.elapsed()
            );
            return Err(Fault::new(btn::TEST_ROW_MISSING, message, "Check both slon daemons and their logs."));
        }
    }
}

/// Whether the node rejects writes. The test write is rolled back.
pub(super) async fn rejects_writes(session: &PgSession) -> Result<bool, Fault> {
    session.batch("BEGIN").await?;
    let sql = format!("INSERT INTO {TABLE} (token, node) VALUES ('probe', 'probe')");
    let tried = session.execute(&sql, &[]).await;
    session.batch("ROLLBACK").await?;
    match tried {
        Ok(_) => Ok(false),
        // Slony rejects the write with this SQLSTATE and the message "table … is replicated and cannot be modified on a
        // subscriber node".
        Err(error) if error.state() == Some(&tokio_postgres::error::SqlState::INTERNAL_ERROR) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
