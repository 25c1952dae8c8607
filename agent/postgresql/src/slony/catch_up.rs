//! Checks that the Slony subscriber has applied all of the origin's changes. It compares the origin's `sl_log` tables
//! with the transaction snapshot that the subscriber applied last.
//!
//! The `sl_status` view is not used. On the origin it lags behind, and on the subscriber it describes events sent in
//! the opposite direction.

use std::time::Duration;

use baton_agent_host::action::{
    ActionContext,
    unreplicated::{UnreplicatedInventory, UnreplicatedKind},
};
use baton_model::outcome::Fault;

use super::{
    blockers::{BlockingLockScope, find_blockers},
    columns::check_columns_match,
    coverage::{ReplicationSetCoverage, abbreviate},
    node::SlonyNode,
    state::{SlonyNodeStatus, connect_and_read_status, read_node_status},
};
use crate::{
    large_objects,
    postgres::PgSession,
    unlogged_tables::{EmptyTables, find_unlogged_data},
};

/// Maximum age in seconds of the last applied SYNC for a subscriber to count as healthy. With slon's default intervals,
/// that age reaches 22 s in normal operation.
const HEALTHY_SYNC_AGE_MAX_S: f64 = 30.0;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A database's origin and subscriber nodes, with the replication direction confirmed by both.
pub(super) struct SlonyNodePair<'a> {
    pub origin: (&'a SlonyNode, PgSession, SlonyNodeStatus),
    pub subscriber: (&'a SlonyNode, PgSession, SlonyNodeStatus),
}

impl<'a> SlonyNodePair<'a> {
    /// Fails unless the origin reports being the origin and the subscriber reports a subscription to it.
    pub async fn open(
        origin: &'a SlonyNode,
        subscriber: &'a SlonyNode,
        context: &ActionContext,
    ) -> Result<Self, Fault> {
        let ((session, view), (other_session, other_view)) =
            tokio::try_join!(connect_and_read_status(origin, context), connect_and_read_status(subscriber, context))?;
        let mismatch = |node: &SlonyNode, problem: String| {
            Fault::new(
                btn::SLONY_SETS_DIFFER,
                format!("unexpected Slony replication state: {node} {problem}"),
                "Check both nodes with slony.state.",
            )
        };
        let view = view.ok_or_else(|| mismatch(origin, "has no Slony schema".to_owned()))?;
        let other_view = other_view.ok_or_else(|| mismatch(subscriber, "has no Slony schema".to_owned()))?;
        if !view.is_origin() {
            return Err(mismatch(origin, format!("is not the origin: {}", view.role().as_str())));
        }
        if other_view.is_origin() {
            return Err(mismatch(subscriber, "also reports being the origin: split brain".to_owned()));
        }
        if !other_view.receives_from(view.local_id) {
            return Err(mismatch(
                subscriber,
                format!("has no active subscription to node {} ({})", view.local_id, origin.name),
            ));
        }
        Ok(Self { origin: (origin, session, view), subscriber: (subscriber, other_session, other_view) })
    }

    /// The number of changes in the origin's `sl_log` tables that the subscriber has not applied.
    pub async fn count_pending_changes(&self) -> Result<i64, Fault> {
        let (subscriber, session, _) = &self.subscriber;
        let Some(applied) = read_node_status(session, subscriber).await?.and_then(|view| view.applied) else {
            return Err(Fault::new(
                btn::SLONY_POSITION_UNKNOWN,
                format!("Slony subscriber {subscriber} does not report its last applied SYNC"),
                "Check the node with slony.state.",
            ));
        };
        let (origin, session, view) = &self.origin;
        let schema = origin.schema();
        let sql = format!(
            "SELECT count(*) FROM (SELECT log_origin, log_txid FROM {schema}.sl_log_1 UNION ALL SELECT log_origin, log_txid FROM {schema}.sl_log_2) l
              WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot)"
        );
        let row = session.row(&sql, &[&(view.local_id as i32), &applied.snapshot]).await?;
        Ok(row.get(0))
    }

    /// Whether both slon daemons are running and the subscriber has applied a recent SYNC, judged by the origin's
    /// clock. Pending changes are not counted, because under write load even a healthy subscriber always has some.
    pub async fn is_keeping_up(&self) -> Result<bool, Fault> {
        let ((_, session, view), (_, _, other_view)) = (&self.origin, &self.subscriber);
        let applied_at = other_view.applied.as_ref().and_then(|applied| applied.at.as_ref());
        let Some(applied_at) = applied_at.filter(|_| view.slons > 0 && other_view.slons > 0) else { return Ok(false) };
        let sql = "SELECT extract(epoch FROM clock_timestamp() - $1::text::timestamptz)::float8";
        let age_s: f64 = session.row(sql, &[applied_at]).await?.get(0);
        Ok(age_s <= HEALTHY_SYNC_AGE_MAX_S)
    }

    /// Fails if Slony does not replicate all of the database's data. Waiting for a SYNC is not enough, because it
    /// covers only the tables in the replication set.
    pub async fn check_coverage(&self) -> Result<(), Fault> {
        for (node, session, view) in [&self.origin, &self.subscriber] {
            let coverage = ReplicationSetCoverage::read(session, node, view).await?;
            let names: Vec<String> = coverage.describe_not_replicated(&node.database).collect();
            if !names.is_empty() {
                let message = format!("{} has data that Slony does not replicate: {}", node.name, abbreviate(&names));
                let remedy = "Add it to the replication set, then retry. To continue without that data, skip this step \
                     with --accept-data-loss.";
                return Err(Fault::new(btn::NOT_REPLICATED, message, remedy));
            }
        }

        if let Some(needed) = large_objects::describe(&self.origin.1).await?
            && large_objects::describe(&self.subscriber.1).await?.as_ref() != Some(&needed)
        {
            let message = format!("{} has data that Slony does not replicate: {needed}", self.origin.0);
            let remedy = "Replace the subscriber's large objects with the origin's, then retry. To continue without \
                          them, skip this step with --accept-data-loss.";
            return Err(Fault::new(btn::NOT_REPLICATED, message, remedy));
        }
        check_columns_match(self.origin.0, &self.origin.1, self.subscriber.0, &self.subscriber.1).await
    }

    /// Describes the sessions that would block MOVE SET even after the applications have stopped.
    pub async fn find_move_blockers(&self) -> Result<Vec<String>, Fault> {
        let mut sessions = Vec::new();
        for (node, session, _) in [&self.origin, &self.subscriber] {
            sessions.extend(find_blockers(session, node, BlockingLockScope::SlonyTables).await?);
        }
        Ok(sessions)
    }

    /// Creates a Slony SYNC event on the origin and waits until the subscriber has applied it. Returns the event's
    /// number.
    pub async fn sync(&self, context: &ActionContext, time_limit: Duration) -> Result<i64, Fault> {
        let (origin, session, view) = &self.origin;
        let schema = origin.schema();
        let row = session.row(&format!("SELECT {schema}.createEvent($1, 'SYNC')"), &[&schema]).await?;
        let event: i64 = row.get(0);
        let (subscriber, other, _) = &self.subscriber;
        let end = context.limits().at_most(time_limit);
        let sql = format!("SELECT ssy_seqno FROM {schema}.sl_setsync WHERE ssy_setid = $1 AND ssy_origin = $2");
        loop {
            let rows = other.rows(&sql, &[&1i32, &(view.local_id as i32)]).await?;
            let applied: i64 = rows.first().map_or(0, |row| row.get(0));
            if applied >= event {
                return Ok(event);
            }
            context.progress(
                format!("{subscriber}: waiting for SYNC {event} from {} (applied: {applied})", origin.name),
                None,
            );
            if !end.sleep(POLL_INTERVAL).await {
                let slon = match read_node_status(other, subscriber).await {
                    Ok(Some(view)) if view.slons == 0 => " (no slon is connected to it)",
                    _ => "",
                };
                let message = format!(
                    "Slony subscriber {subscriber} did not apply SYNC {event} from {} within {time_limit:?}; its last applied \
                     SYNC is {applied}{slon}",
                    origin.name
                );
                return Err(Fault::new(
                    btn::SLONY_NOT_CAUGHT_UP,
                    message,
                    "Check that both slon daemons are running, check their logs, then retry.",
                ));
            }
        }
    }
}

/// Fails if an origin has unlogged data that is not `disposable`. Such tables stay out of the replication set.
pub(super) async fn check_unlogged_tables(pairs: &[SlonyNodePair<'_>], disposable: &[String]) -> Result<(), Fault> {
    let mut tables = Vec::new();
    for pair in pairs {
        tables.extend(find_unlogged_data(&pair.origin.1, disposable, EmptyTables::Ignore).await?);
    }

    let mut inventory = UnreplicatedInventory::default();
    inventory.add(UnreplicatedKind::UnloggedTable, &tables, disposable);
    inventory.check()
}
