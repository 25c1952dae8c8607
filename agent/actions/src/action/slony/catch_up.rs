//! Checks that the subscriber has everything that the origin had, from the origin's log and the snapshot that the
//! subscriber has applied. `sl_status` cannot show this: its confirmations arrive late, and on the subscriber it
//! describes the other direction.

use std::time::Duration;

use baton_model::outcome::Fault;

use crate::{
    action::{
        Context,
        sql::{fault, limits},
    },
    host::postgres::Session,
};

use super::{
    coverage::{Coverage, abbreviate},
    node::Node,
    state::{View, look, read},
    subscribe::fits,
};

/// With slon's default intervals, the last SYNC of a healthy subscriber is up to 22 s old.
const HEALTHY_SYNC_AGE_MAX_S: f64 = 30.0;

const POLL_EVERY: Duration = Duration::from_millis(100);

/// The two nodes of a database, with the direction proven by their own states.
pub(super) struct Pair<'a> {
    pub origin: (&'a Node, Session, View),
    pub subscriber: (&'a Node, Session, View),
}

impl<'a> Pair<'a> {
    /// Fails unless the origin reports that it is the origin, and the subscriber that it receives from it.
    pub async fn open(origin: &'a Node, subscriber: &'a Node, context: &Context) -> Result<Self, Fault> {
        let ((session, view), (other_session, other_view)) =
            tokio::try_join!(look(origin, context), look(subscriber, context))?;
        let not = |node: &Node, what: String| {
            Fault::new("BTN-0742", format!("{node} {what}"), "See slony.state for both nodes.")
        };
        let view = view.ok_or_else(|| not(origin, "has no Slony schema".to_owned()))?;
        let other_view = other_view.ok_or_else(|| not(subscriber, "has no Slony schema".to_owned()))?;
        if !view.is_origin() {
            return Err(not(origin, format!("is not the origin: {}", view.role().as_str())));
        }
        if other_view.is_origin() {
            return Err(not(subscriber, "says that it is the origin too: split brain".to_owned()));
        }
        if !other_view.receives_from(view.local_id) {
            return Err(not(
                subscriber,
                format!("has no active subscription to node {} ({})", view.local_id, origin.name),
            ));
        }
        Ok(Self { origin: (origin, session, view), subscriber: (subscriber, other_session, other_view) })
    }

    /// The number of changes in the origin's log that the subscriber has not applied.
    pub async fn pending(&self) -> Result<i64, Fault> {
        let (subscriber, session, _) = &self.subscriber;
        let Some(applied) = read(session, subscriber).await?.and_then(|view| view.applied) else {
            return Err(Fault::new(
                "BTN-0743",
                format!("{subscriber} does not say what it has applied"),
                "See slony.state.",
            ));
        };
        let (origin, session, view) = &self.origin;
        let schema = origin.schema();
        let sql = format!(
            "SELECT count(*) FROM (SELECT log_origin, log_txid FROM {schema}.sl_log_1 UNION ALL SELECT log_origin, log_txid FROM {schema}.sl_log_2) l
              WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot)"
        );
        let row =
            session.row(&sql, &[&(view.local_id as i32), &applied.snapshot]).await.map_err(|error| fault(&error))?;
        Ok(row.get(0))
    }

    /// Whether both slons run and the subscriber has applied a recent SYNC, by the origin's clock. While clients write,
    /// even such a subscriber always lacks the latest changes.
    pub async fn is_keeping_up(&self) -> Result<bool, Fault> {
        let ((_, session, view), (_, _, other_view)) = (&self.origin, &self.subscriber);
        let applied_at = other_view.applied.as_ref().and_then(|applied| applied.at.as_ref());
        let Some(applied_at) = applied_at.filter(|_| view.slons > 0 && other_view.slons > 0) else { return Ok(false) };
        let sql = "SELECT extract(epoch FROM clock_timestamp() - $1::text::timestamptz)::float8";
        let age_s: f64 = session.row(sql, &[applied_at]).await.map_err(|error| fault(&error))?.get(0);
        Ok(age_s <= HEALTHY_SYNC_AGE_MAX_S)
    }

    /// Fails if replication leaves data behind: no SYNC brings a table that is outside the set.
    pub async fn check_coverage(&self) -> Result<(), Fault> {
        for (node, session, view) in [&self.origin, &self.subscriber] {
            let coverage = Coverage::read(session, node, view).await?;
            let names: Vec<String> = coverage.describe_not_replicated(&node.database).collect();
            if !names.is_empty() {
                let message = format!("{} has data that Slony does not replicate: {}", node.name, abbreviate(&names));
                let remedy = "Add it to the replication set, then retry. To leave it behind, skip this step.";
                return Err(Fault::new("BTN-0791", message, remedy));
            }
        }
        fits(self.origin.0, &self.origin.1, self.subscriber.0, &self.subscriber.1).await
    }

    /// Creates a SYNC now and waits until the subscriber has applied it.
    pub async fn sync(&self, context: &Context, within: Duration) -> Result<i64, Fault> {
        let (origin, session, view) = &self.origin;
        let schema = origin.schema();
        let row = session
            .row(&format!("SELECT {schema}.createEvent($1, 'SYNC')"), &[&schema])
            .await
            .map_err(|error| fault(&error))?;
        let event: i64 = row.get(0);
        let (subscriber, other, _) = &self.subscriber;
        let end = limits(context).at_most(within);
        let sql = format!("SELECT ssy_seqno FROM {schema}.sl_setsync WHERE ssy_setid = $1 AND ssy_origin = $2");
        loop {
            let rows = other.rows(&sql, &[&1i32, &(view.local_id as i32)]).await.map_err(|error| fault(&error))?;
            let applied: i64 = rows.first().map_or(0, |row| row.get(0));
            if applied >= event {
                return Ok(event);
            }
            context.progress(format!("{subscriber}: waits for SYNC {event} of {}, has {applied}", origin.name), None);
            if end.pause("catch up", POLL_EVERY).await.is_err() {
                let slon = match read(other, subscriber).await {
                    Ok(Some(view)) if view.slons == 0 => " (no slon is connected to it)",
                    _ => "",
                };
                let message = format!(
                    "{subscriber} has applied SYNC {applied} of {} and not {event} within {within:?}{slon}",
                    origin.name
                );
                return Err(Fault::new(
                    "BTN-0744",
                    message,
                    "Check that both slons run and what they log; then retry.",
                ));
            }
        }
    }
}
