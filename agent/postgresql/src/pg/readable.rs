//! Checks whether a standby can serve reads, for the agent's HTTP endpoint.

use std::{collections::BTreeSet, time::Duration};

use baton_agent_host::action::{ActionContext, PollBackoff};
use baton_model::{
    action::pg::{PgServer, PgUpstream},
    outcome::Fault,
    time::TimeSpan,
};
use tokio::time::Instant;

use super::server::{
    ConnectedServer, POLL_INTERVAL_MAX,
    conninfo::conninfo_value,
    databases::{DatabaseSurvey, SurveyDepth},
    find_and_inspect_postmaster,
    state::{read_replay_lsn, read_standby_state},
    upstream::UpstreamClient,
};
use crate::postmaster::Lsn;

/// After an idle period the last replayed commit is old, so a standby gets this long to replay new WAL.
const REPLAY_GRACE: Duration = Duration::from_millis(200);
/// Returns the milliseconds since the last replayed commit and since the upstream's last message, and how to log in.
const AGES_QUERY: &str = "SELECT (extract(epoch FROM now() - pg_last_xact_replay_timestamp()) * 1000)::int8,
    (extract(epoch FROM now() - last_msg_receipt_time) * 1000)::int8, sender_host, sender_port, conninfo
    FROM pg_stat_wal_receiver WHERE status = 'streaming'";

/// Succeeds if the server streams, sorts as the primary does, and shows every commit that is older than `max_lag`. The
/// error is the reason.
pub async fn check_readable(location: &PgServer, max_lag: TimeSpan, context: &ActionContext) -> Result<(), String> {
    match find_obstacle(location, max_lag, context).await {
        Ok(obstacle) => obstacle.map_or(Ok(()), Err),
        // The endpoint needs no login, and the message may name hosts and roles.
        Err(fault) => Err(format!("cannot check the replication lag ({})", fault.code)),
    }
}

async fn find_obstacle(
    location: &PgServer,
    max_lag: TimeSpan,
    context: &ActionContext,
) -> Result<Option<String>, Fault> {
    context.policy().check_postgres(location.name())?;
    let (server, status) = find_and_inspect_postmaster(location, context).await?;
    if !status.is_running_standby() {
        return Ok(Some("PostgreSQL is not running as a standby".to_owned()));
    }
    let ConnectedServer { server, status, session, .. } = &ConnectedServer::connect(server, status, context).await?;
    let (rows, state) = (session.rows(AGES_QUERY, &[]).await?, read_standby_state(session).await?);
    let Some(row) = rows.first() else { return Ok(Some("the standby is not streaming".to_owned())) };
    if state.is_paused {
        return Ok(Some("WAL replay is paused".to_owned()));
    }

    let user = conninfo_value(row.get(4), "user").unwrap_or_else(|| server.owner.clone());
    let port = u16::try_from(row.get::<_, i32>(3)).unwrap_or_default();
    let upstream = PgUpstream { host: row.get(2), port, user, password: None };

    // The primary orders the indexes, so a scan with another version of their collation can miss rows.
    let databases = DatabaseSurvey::take(SurveyDepth::Known, server, status, session, context).await?;
    let mut compared = BTreeSet::new();
    for (database, findings) in &databases.0 {
        for collation in &findings.changed_collations {
            if !compared.insert((&collation.name, &collation.actual)) {
                continue;
            }
            if !UpstreamClient::new(server, &upstream, context).await?.has_same_collation(database, collation).await {
                return Ok(Some("a collation's version has changed, and may differ from the primary's".to_owned()));
            }
        }
    }

    let is_recent =
        |column: usize| row.get::<_, Option<i64>>(column).is_some_and(|age| age.max(0).unsigned_abs() <= max_lag.0);
    if is_recent(0) {
        return Ok(None);
    }
    let end: Lsn = match state.upstream_wal_end.filter(|_| is_recent(1)) {
        Some(end) => end,
        // An idle upstream is as silent as a broken link.
        None => UpstreamClient::new(server, &upstream, context).await?.identify_system().await?.end,
    };
    let (deadline, mut backoff) = (Instant::now() + REPLAY_GRACE, PollBackoff::up_to(POLL_INTERVAL_MAX));
    while read_replay_lsn(session).await? < end {
        if Instant::now() >= deadline || !backoff.pause(context).await {
            return Ok(Some(format!("the replication lag exceeds {max_lag}")));
        }
    }
    Ok(None)
}
