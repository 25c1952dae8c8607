//! `slony.drop`: removes the Slony schema from each database.
//!
//! The optional `evidence` parameter is the replication state that an earlier step saved. If it is given, a schema is
//! dropped only if that state was read from this exact schema.
//!
//! Each schema is dropped in one transaction with a lock timeout. On timeout, the error names the blocking sessions. An
//! application's session is terminated only if the operator has opted in.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::{NullableActionParam, SlonyDropParams},
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use serde_json::json;
use tokio_postgres::error::SqlState;

use super::{
    advance,
    catalogue::activity_view,
    combine_observations,
    evidence::find_database_entry,
    join_summaries,
    node::SlonyNode,
    state::{SlonyNodeStatus, connect_and_read_status, read_node_status},
};
use crate::{
    PostgreSql,
    postgres::{PgError, PgSession},
    sql::lock_timeout,
};

const BLOCKER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of attempts to drop the schema. A running slon can deadlock with the drop, which was observed once in
/// eighty attempts.
const ATTEMPTS_MAX: u32 = 4;

/// Returns the error that forbids dropping this node's Slony schema, or `None` if the schema may be dropped.
fn drop_blocker(node: &SlonyNode, view: &SlonyNodeStatus, evidence: &NullableActionParam) -> Option<Fault> {
    if view.version.starts_with("1.") {
        let message = format!(
            "cannot drop the schema on {node}: Slony {} hides application triggers in the catalog, so \
             dropping the schema would lose them",
            view.version
        );
        return Some(Fault::new(btn::SLONY_OLD_SCHEMA, message, "Remove this node with Slony's own UNINSTALL NODE."));
    }
    let evidence = evidence.0.as_ref()?;
    let remedy = "Run slony.evidence (or slony.lost_rows on the old origin) on this host first, and pass its result \
         to this step.";
    let Some(entry) = find_database_entry(evidence, &node.database) else {
        return Some(Fault::new(
            btn::DROP_NEEDS_EVIDENCE,
            format!(
                "refusing to drop the Slony schema on {node}: no slony.evidence result was given for database {}",
                node.database
            ),
            remedy,
        ));
    };
    // The saved `slony.evidence` result must be for this exact schema. One from another node, or from an earlier Slony
    // installation in this database, does not count.
    if entry["schema_oid"].as_i64() != Some(view.schema_oid) || entry["server"].as_str() != Some(&node.name) {
        let source_server = entry["server"].as_str().unwrap_or("an unknown server");
        let message = format!(
            "refusing to drop the Slony schema on {node}: the slony.evidence result for database {} is for \
             another schema (taken from {source_server})",
            node.database
        );
        return Some(Fault::new(btn::DROP_NEEDS_EVIDENCE, message, remedy));
    }
    None
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyDropParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        for node in SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await? {
            let (_, view) = connect_and_read_status(&node, context).await?;
            let result = match view {
                None => Ok(format!("no schema {}", node.schema())),
                Some(view) => match drop_blocker(&node, &view, &self.evidence) {
                    Some(fault) => return Err(fault),
                    None => Err(format!(
                        "drop schema {} ({}, {} tables)",
                        node.schema(),
                        view.role().as_str(),
                        view.set().map_or(0, |set| set.tables)
                    )),
                },
            };
            parts.push((node.label(), result));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let nodes = SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await?;
        // Run all checks before the first drop, to avoid dropping the schema in only some databases.
        for node in &nodes {
            if let Some(fault) = connect_and_read_status(node, context)
                .await?
                .1
                .and_then(|view| drop_blocker(node, &view, &self.evidence))
            {
                return Err(fault.into());
            }
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for node in &nodes {
            let (session, view) = connect_and_read_status(node, context).await?;
            let text = match view {
                None => "no schema, nothing to drop".to_owned(),
                Some(view) => {
                    advance::delete_recorded_targets(&session, Some(view.schema_oid)).await?;
                    remove_schema(self, node, &session, context).await?;
                    changed = true;
                    format!("dropped ({}, {} tables)", view.role().as_str(), view.set().map_or(0, |set| set.tables))
                }
            };
            data.insert(node.database.clone(), json!(text));
            context.progress(format!("{node}: {text}"), None);
            parts.push((node.label(), text));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }

    /// Rerunning is always safe, because the DROP statement uses IF EXISTS.
    fn repeatable_without_check(&self) -> bool {
        true
    }
}

async fn remove_schema(
    params: &SlonyDropParams,
    node: &SlonyNode,
    session: &PgSession,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let monitor = node.open(context).await?;
    let backend = session.backend_pid().await.map_err(Fault::from)?;
    let mut blockers = BTreeMap::new();
    let dropped = {
        let dropping = drop_schema(session, node, params.lock_timeout, context);
        tokio::pin!(dropping);
        loop {
            tokio::select! {
                dropped = &mut dropping => break dropped,
                () = tokio::time::sleep(BLOCKER_POLL_INTERVAL) => {
                    // The blocking sessions are listed only to inform the operator, so an error here does not stop
                    // the drop.
                    if let Ok(sessions) = find_blockers(&monitor, backend, params.end_blockers).await {
                        for (pid, description) in sessions {
                            if blockers.insert(pid, description.clone()).is_none() {
                                let ended = if params.end_blockers { ", terminated" } else { "" };
                                context.output().line(format!("{node}: DROP SCHEMA is blocked by {description}{ended}"));
                                context.progress(format!("{node}: DROP SCHEMA is blocked by {description}{ended}"), None);
                            }
                        }
                    }
                }
            }
        }
    };
    let Err(error) = dropped else { return Ok(()) };
    let state = error.state().cloned();
    if state == Some(SqlState::T_R_DEADLOCK_DETECTED) {
        let message = format!("{node}: dropping the Slony schema deadlocked {ATTEMPTS_MAX} times");
        return Err(Fault::new(btn::DROP_DEADLOCKED, message, "Stop slon on both nodes, then retry.").into());
    }
    let is_timed_out = state == Some(SqlState::QUERY_CANCELED) && !session.supports_lock_timeout();
    if is_timed_out || state == Some(SqlState::LOCK_NOT_AVAILABLE) {
        let holders = blockers.into_values().collect::<Vec<_>>().join("; ");
        let holders =
            if holders.is_empty() { "a session that ended before it could be identified".to_owned() } else { holders };
        let message = format!(
            "cannot drop the Slony schema on {node}: lock timeout after {}; blocked by {holders}",
            params.lock_timeout
        );
        let remedy = "Wait for the blocking session to finish, or set the step's \"end_blockers\" parameter to \
         terminate it, then retry.";
        return Err(Fault::new(btn::DROP_BLOCKED, message, remedy).into());
    }
    if error.is_uncertain() {
        // It is unknown whether the DROP committed. It is atomic, so check whether the schema still exists.
        return match read_node_status(&monitor, node).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(ActionFailure::Failed(error.into())),
            Err(_) => Err(ActionFailure::UnknownOutcome(error.into())),
        };
    }
    Err(ActionFailure::Failed(error.into()))
}

/// Drops the Slony schema in one transaction with a lock timeout. If it deadlocks with another session, nothing has
/// changed and the drop is retried.
pub(super) async fn drop_schema(
    session: &PgSession,
    node: &SlonyNode,
    lock_within: TimeSpan,
    context: &ActionContext,
) -> Result<(), PgError> {
    let (schema, activity, set_lock_timeout) =
        (node.schema(), activity_view(session), lock_timeout(session, lock_within));
    if !session.supports_lock_timeout() {
        // This server has no `lock_timeout`, so use `statement_timeout` instead. Unless another session blocks it, the
        // drop takes less than a second.
        session.batch(&format!("SET statement_timeout = '{}ms'", lock_within.as_millis())).await?;
    }
    // Terminate the sessions of both nodes' slon daemons, because they hold locks in this database. Do this in the same
    // transaction as the DROP.
    let drop = format!(
        "BEGIN; {set_lock_timeout}; SET LOCAL client_min_messages = warning;
         SELECT count(pg_terminate_backend(pid)) FROM {activity}
          WHERE datname = current_database() AND application_name LIKE 'slon.%' AND pid <> pg_backend_pid();
         DROP SCHEMA IF EXISTS {schema} CASCADE; COMMIT"
    );
    for _ in 1..ATTEMPTS_MAX {
        match run_transaction(session, &drop).await {
            Err(error) if error.state() == Some(&SqlState::T_R_DEADLOCK_DETECTED) => {
                context.output().line(format!("{node}: {error}; retrying"));
            }
            ended => return ended,
        }
    }
    run_transaction(session, &drop).await
}

async fn run_transaction(session: &PgSession, transaction: &str) -> Result<(), PgError> {
    let ended = session.batch(transaction).await;
    if ended.is_err() {
        // Roll back, so that the session does not stay in its failed transaction.
        let _ = session.batch("ROLLBACK").await;
    }
    ended
}

/// The pids and descriptions of the sessions that block the drop.
async fn find_blockers(monitor: &PgSession, backend: i32, end: bool) -> Result<Vec<(i32, String)>, PgError> {
    let holds = "SELECT holds.pid FROM pg_locks AS waits JOIN pg_locks AS holds ON holds.granted AND holds.pid <> waits.pid
                    AND holds.database = waits.database AND holds.relation = waits.relation WHERE waits.pid = $1 AND NOT waits.granted";
    let sql = format!(
        "SELECT pid, format('pid %s (user %s, application %s, from %s, %s for %s): %s', pid, coalesce(usename::text, '-'),
                coalesce(nullif(application_name, ''), '-'), coalesce(host(client_addr), 'local'), coalesce(state, '-'),
                justify_interval(date_trunc('second', clock_timestamp() - coalesce(state_change, backend_start))), left(query, 200))
           FROM {} WHERE pid IN ({holds})",
        activity_view(monitor)
    );
    let rows = monitor.rows(&sql, &[&backend]).await?;
    let found: Vec<(i32, String)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    if end {
        for (pid, _) in &found {
            monitor.rows("SELECT pg_terminate_backend($1)", &[pid]).await?;
        }
    }
    Ok(found)
}
