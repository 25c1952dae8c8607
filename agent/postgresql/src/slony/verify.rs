//! `slony.verify`: verifies that Slony replication works.
//!
//! The verification query in the VMware Horizon DaaS manual is not enough. It succeeds even if the replication set is
//! empty, if the initial copy keeps failing, or on both sides of a split brain.
//!
//! This action therefore runs further checks on each node. It also writes a row to Baton's own test table and checks
//! that the row is replicated. If that table is not in the replication set, the action waits for a SYNC event instead
//! and says so in its summary.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyVerifyParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    canary,
    catch_up::SlonyNodePair,
    init::TablesAndSequencesToReplicate,
    join_summaries,
    node::SlonyNode,
    state::{SlonyNodeRole, SlonyNodeStatus, connect_and_read_status, read_set_members},
};
use crate::{PostgreSql, postgres::PgSession};

/// Maximum number of unconfirmed events on the origin. Confirmations always lag somewhat.
const LAG_EVENTS_MAX: i64 = 20;
/// How long the number of unconfirmed Slony events may take to drop to `LAG_EVENTS_MAX`.
const LAG_TIMEOUT: Duration = Duration::from_secs(60);
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(100);

struct SlonyVerificationResults<'a> {
    context: &'a ActionContext,
    failures: Vec<String>,
    results: Vec<String>,
    unverified: Vec<String>,
}

impl SlonyVerificationResults<'_> {
    fn check(&mut self, holds: bool, passed: impl Into<String>, failed: impl Into<String>) {
        let text = if holds {
            format!("verified: {}", passed.into())
        } else {
            let failed = failed.into();
            self.failures.push(failed.clone());
            format!("FAILED: {failed}")
        };
        self.context.output().line(&text);
        self.results.push(text);
    }

    /// Runs the checks that need only one node.
    async fn check_node(
        &mut self,
        node: &SlonyNode,
        session: &PgSession,
        view: Option<&SlonyNodeStatus>,
        origin: bool,
    ) -> Result<(), Fault> {
        let Some((view, set)) = view.and_then(|view| view.set().map(|set| (view, set))) else {
            let label = if view.is_some() {
                "there is no replication set"
            } else {
                "there is no Slony schema, so any client can write"
            };
            self.check(false, "", format!("{node}: {label}"));
            return Ok(());
        };
        let rows = session.rows(&super::VENDOR_QUERY.replace('@', &node.schema()), &[]).await?;
        let master = match rows.as_slice() {
            [row] => Some(row.get::<_, bool>(3)),
            _ => None,
        };
        let split =
            if !origin && master == Some(true) { ": split brain, both nodes report being the origin" } else { "" };
        self.check(
            master == Some(origin),
            format!(
                "{node}: the vendor's verification query returned master_node = {}",
                if origin { "t" } else { "f" }
            ),
            format!("{node}: the vendor's verification query returned master_node = {master:?}{split}"),
        );
        self.check(
            !set.locked,
            format!("{node}: the set is not locked"),
            format!("{node}: the replication set is locked, so writes are blocked"),
        );
        let wanted = TablesAndSequencesToReplicate::read(session, node).await?;
        let mut keyless: Vec<&str> = wanted.keyless.iter().map(String::as_str).collect();
        for (label, in_set, in_catalogue) in [
            ("tables", read_set_members(session, node, true).await?, &wanted.tables),
            ("sequences", read_set_members(session, node, false).await?, &wanted.sequences),
        ] {
            // A set that was made by hand, or by an earlier agent, may omit the tables without a primary key.
            let (omitted, missing): (Vec<&str>, Vec<&str>) = in_catalogue
                .iter()
                .filter(|name| !in_set.contains(name))
                .map(String::as_str)
                .partition(|name| wanted.unique_keys.contains_key(*name));
            keyless.extend(omitted);
            self.check(
                missing.is_empty() && !(label == "tables" && in_set.is_empty()),
                format!("{node}: {} {label} in the replication set, matching the catalog", in_set.len()),
                format!(
                    "{node}: {} {label} in the replication set, {} in the catalog; missing: {}",
                    in_set.len(),
                    in_catalogue.len(),
                    missing.join(", ")
                ),
            );
        }
        for table in keyless {
            self.unverified.push(format!("{node}: {table} has no primary key and is not replicated"));
        }
        let expected = if origin {
            [("logtrigger", "O"), ("denyaccess", "D")]
        } else {
            [("logtrigger", "D"), ("denyaccess", "O")]
        };
        for (kind, enabled) in expected {
            let (matching, other) =
                (view.trigger_count(kind, enabled), view.trigger_count_in_other_states(kind, enabled));
            self.check(
                matching == set.tables && other == 0,
                format!("{node}: {matching} {kind} triggers are {enabled}"),
                format!("{node}: {matching} of {} {kind} triggers are {enabled}, {other} are not", set.tables),
            );
        }
        Ok(())
    }

    /// Checks that a new row is replicated, and that the subscriber rejects writes.
    async fn check_replication(
        &mut self,
        origin: (&SlonyNode, &PgSession),
        subscriber: (&SlonyNode, &PgSession),
    ) -> Result<(), Fault> {
        let mut both = true;
        for (node, session) in [origin, subscriber] {
            both &= read_set_members(session, node, true).await?.iter().any(|table| table == canary::TABLE);
        }
        if !both {
            let event = SlonyNodePair::open(origin.0, subscriber.0, self.context)
                .await?
                .sync(self.context, self.context.time_left())
                .await?;
            self.check(true, format!("{} applied SYNC {event} of {}", subscriber.0, origin.0), "");
            self.unverified.push(format!(
                "{}: no test row was written because {} is not in the replication set; a SYNC was confirmed instead",
                origin.0,
                canary::TABLE
            ));
            return Ok(());
        }
        let refuses = canary::rejects_writes(subscriber.1).await?;
        self.check(
            refuses,
            format!("{} rejects writes", subscriber.0),
            format!("{} ACCEPTS writes to a replicated table", subscriber.0),
        );
        let token = format!("{:032x}", rand::random::<u128>());
        match canary::replicate_test_row(origin, subscriber, &token, self.context).await {
            Ok(took) => self.check(
                true,
                format!("a row written on {} reached {} after {:.1} s", origin.0, subscriber.0, took.as_secs_f64()),
                "",
            ),
            Err(fault) => self.check(false, "", fault.message),
        }
        Ok(())
    }
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyVerifyParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::CannotTell {
            why: "verifying replication requires writing a test row, which a dry run does not do".to_owned(),
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut verification =
            SlonyVerificationResults { context, failures: Vec::new(), results: Vec::new(), unverified: Vec::new() };
        let mut parts = Vec::new();
        for node in SlonyNode::all(&self.origin, &self.databases, &self.cluster, context).await? {
            let before = verification.failures.len();
            let (session, view) = connect_and_read_status(&node, context).await?;
            verification.check_node(&node, &session, view.as_ref(), true).await?;
            let mut text = "the origin passed all checks".to_owned();
            if let Some(subscriber) = &self.subscriber {
                let other = SlonyNode::of(subscriber, &node.database, &self.cluster, context).await?;
                let (other_session, other_view) = connect_and_read_status(&other, context).await?;
                verification.check_node(&other, &other_session, other_view.as_ref(), false).await?;
                if let (Some(view), Some(other_view)) = (&view, &other_view) {
                    let active = other_view.receives_from(view.local_id);
                    verification.check(
                        active,
                        format!("{other}: its subscription is active"),
                        format!("{other}: its subscription to {} is not active", node.name),
                    );
                    if active && view.is_origin() && other_view.role() == SlonyNodeRole::Subscriber {
                        verification.check_replication((&node, &session), (&other, &other_session)).await?;
                        check_event_backlog(&mut verification, &node, &session, other_view.local_id).await?;
                    }
                }
                text = format!("{} replicates to {}", node.name, other.name);
            } else {
                verification.unverified.push(format!("{node}: no subscriber was given, so none was checked"));
            }
            let failed = verification.failures.len() - before;
            parts.push((node.database.clone(), if failed == 0 { text } else { format!("{failed} checks failed") }));
        }
        if !verification.failures.is_empty() {
            let message = format!("Slony replication check failed: {}", verification.failures.join("; "));
            return Err(Fault::new(btn::SLONY_CHECK_FAILED, message, "See the task output for all checks.").into());
        }
        for text in &verification.unverified {
            context.output().line(format!("not verified: {text}"));
        }
        let mut summary = join_summaries(&parts);
        if !verification.unverified.is_empty() {
            summary.push_str(&format!(" (not verified: {})", verification.unverified.join("; ")));
        }
        Ok(ActionSuccess::unchanged(
            summary,
            json!({ "checks": verification.results.len(), "not_proven": verification.unverified }),
        ))
    }
}

async fn check_event_backlog(
    verification: &mut SlonyVerificationResults<'_>,
    node: &SlonyNode,
    session: &PgSession,
    receiver: i64,
) -> Result<(), Fault> {
    let sql = format!(
        "SELECT coalesce(max(st_lag_num_events), 0)::int8 FROM {}.sl_status WHERE st_received = $1",
        node.schema()
    );
    let started = tokio::time::Instant::now();
    // Poll until the number of unconfirmed events drops below the limit. It may be high at first, because confirmations
    // lag and an initial copy leaves a backlog.
    let events: i64 = loop {
        let events = session.row(&sql, &[&(receiver as i32)]).await?.get(0);
        if events <= LAG_EVENTS_MAX || started.elapsed() >= LAG_TIMEOUT {
            break events;
        }
        tokio::time::sleep(LAG_POLL_INTERVAL).await;
    };
    verification.check(
        events <= LAG_EVENTS_MAX,
        format!("{node}: {events} events are not confirmed yet"),
        format!(
            "{node}: {events} events are still unconfirmed after {LAG_TIMEOUT:?} (check slon's log on both nodes, and \
             that the .pgpass file of the user that runs slon has the current password for both servers)"
        ),
    );
    Ok(())
}
