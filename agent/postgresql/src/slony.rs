//! Actions for Slony-I replication on PostgreSQL, one per file. docs/actions lists the Slony behaviour that they rely
//! on, with sources.
//!
//! Every action is idempotent. Before it changes anything, it reads the state of both nodes and verifies the direction
//! of replication. It never relies only on a running process, an earlier step's result, or the verification query in
//! the VMware Horizon DaaS manual.

use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::{SlonyCaughtUpParams, SlonyOriginParams, SlonyStateParams},
    outcome::{DryRunObservation, Fault},
    passwords,
    replication::STATUS_KEY,
};
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::PostgreSql;

mod advance;
mod backup;
mod blockers;
mod canary;
mod catalogue;
mod catch_up;
mod columns;
mod copy;
mod coverage;
mod daemon;
mod evidence;
mod failover;
mod fence;
mod init;
mod join;
mod lost_rows;
mod move_set;
mod node;
mod removal;
mod slonik;
mod start;
mod state;
mod status;
mod stop;
mod subscribe;
mod verify;
#[cfg(test)]
mod tests;

use node::SlonyNode;
use state::connect_and_read_status;

/// The query that the Horizon DaaS manual uses to verify which Slony node is the origin (section "Promote the Secondary
/// Service Provider Appliance to Primary"). It is verbatim, except that `@` stands for the schema name.
const VENDOR_QUERY: &str = "SELECT a.set_id, a.set_comment, (SELECT last_value FROM @.sl_local_node_id) AS local_id, CASE WHEN a.set_origin = (SELECT last_value FROM @.sl_local_node_id)THEN TRUE ELSE FALSE END AS master_node from @.sl_set a;";

/// Joins per-database results into one summary.
fn join_summaries(parts: &[(String, String)]) -> String {
    parts.iter().map(|(database, text)| format!("{database}: {text}")).collect::<Vec<_>>().join("; ")
}

/// Combines the per-database results: `InPlace` if every database is in the desired state, otherwise the changes that
/// are needed.
fn combine_observations(parts: Vec<(String, Result<String, String>)>) -> DryRunObservation {
    let differing: Vec<(String, String)> = parts
        .iter()
        .filter_map(|(database, item)| item.as_ref().err().map(|change| (database.clone(), change.clone())))
        .collect();
    if differing.is_empty() {
        let all: Vec<(String, String)> =
            parts.into_iter().map(|(database, item)| (database, item.unwrap_or_default())).collect();
        DryRunObservation::InPlace { note: join_summaries(&all) }
    } else {
        DryRunObservation::Differs { change: join_summaries(&differing) }
    }
}

/// Checks that the Slony origin (the source of a copy) is the group's primary. A copy in the wrong direction would
/// overwrite the primary's data.
fn check_origin_is_primary(origin: &str, primary: &str) -> Result<(), Fault> {
    if origin == primary {
        return Ok(());
    }
    let message = format!(
        "refusing to copy from {origin}: the primary is {primary}, and a copy in this direction would \
         overwrite the primary's data"
    );
    Err(Fault::new(
        btn::SLONY_WRONG_ORIGIN,
        message,
        "Use the primary as the Slony origin. \"baton status GROUP\" shows which host is recorded as the \
         primary. If that is wrong, correct it first.",
    ))
}

#[async_trait::async_trait]
impl HostAction<PostgreSql> for SlonyStateParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let effect = read_state(self, context).await?;
        Ok(DryRunObservation::InPlace { note: effect.summary })
    }
    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(read_state(self, context).await?)
    }
}

async fn read_state(params: &SlonyStateParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    let mut nodes = Vec::new();
    for node in SlonyNode::all(&params.server, &params.databases, &params.cluster, context).await? {
        let (session, mut view) = connect_and_read_status(&node, context).await?;
        // Mask passwords in Slony's connection strings. This result is stored in the Raft log, and a connection
        // string that Baton did not create may contain a password.
        for path in view.iter_mut().flat_map(|view| &mut view.paths) {
            path.conninfo = passwords::mask_script(&path.conninfo);
        }
        let vital = status::read(&session, &node, view.as_ref()).await?;
        nodes.push((node, session, view, vital));
    }

    // The checks come last and run together, so that one that hangs delays nothing else.
    let checks = nodes
        .iter()
        .map(|(node, session, view, vital)| status::check_schema(session, node, view.as_ref(), vital, context));
    let findings = try_join_all(Vec::from_iter(checks)).await?;

    let mut parts = Vec::new();
    let mut data = serde_json::Map::new();
    let mut statuses = Vec::new();
    for ((node, _, view, _), found) in nodes.into_iter().zip(findings) {
        statuses.push((node.database.clone(), found.status));
        let role = state::role(view.as_ref());
        let (tables, sequences) = found.counts.unzip();
        let mut entry = json!({ "role": role, "tables_in_catalogue": tables, "sequences_in_catalogue": sequences });
        let mut text = role.as_str().to_owned();
        if let Some(view) = &view {
            entry["view"] = serde_json::to_value(view).unwrap_or(Value::Null);
            if let Some(Value::Object(applied)) = entry["view"].get_mut("applied") {
                // Omit the transaction snapshot from this result, because it lists every open transaction. The
                // `slony.evidence` action saves it instead.
                applied.remove("snapshot");
            }
            if let Some(set) = view.set() {
                text.push_str(&format!(", node {}, {} tables, {} sequences", view.local_id, set.tables, set.sequences));
            }
            match view.applied.as_ref().filter(|_| !view.is_origin()).and_then(|applied| applied.age_s) {
                Some(age) => text.push_str(&format!(
                    ", {age:.1} s behind node {}",
                    view.applied.as_ref().map_or(0, |item| item.origin)
                )),
                None if view.is_origin() => {}
                None => text.push_str(", position unknown"),
            }
            text.push_str(if view.slons > 0 { ", slon is running" } else { ", no slon is connected" });
        }
        data.insert(node.database.clone(), entry);
        parts.push((node.label(), text));
    }
    data.insert(STATUS_KEY.to_owned(), json!(status::combine(&statuses)));
    Ok(ActionSuccess::unchanged(join_summaries(&parts), Value::Object(data)))
}

#[async_trait::async_trait]
impl HostAction<PostgreSql> for SlonyOriginParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        match verify_origin(self, context).await? {
            Ok(effect) => Ok(DryRunObservation::InPlace { note: effect.summary }),
            Err(fault) => Ok(DryRunObservation::Differs { change: fault.message }),
        }
    }
    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(verify_origin(self, context).await??)
    }
}

/// Checks that each node is or is not the Slony origin, as the step expects. The outer error means that a node
/// could not be queried. The inner error means that a node's response did not match the expectation.
async fn verify_origin(
    params: &SlonyOriginParams,
    context: &ActionContext,
) -> Result<Result<ActionSuccess, Fault>, Fault> {
    let mut parts = Vec::new();
    let mut data = serde_json::Map::new();
    let mismatch = |text: String| {
        Fault::new(btn::SLONY_WRONG_ROLE, text, "Check both nodes with slony.state before doing anything else.")
    };
    for node in SlonyNode::all(&params.server, &params.databases, &params.cluster, context).await? {
        let (session, view) = connect_and_read_status(&node, context).await?;
        if view.is_none() {
            return Ok(Err(mismatch(format!(
                "{node} has no Slony schema: it is not a Slony node, so any client can write to it"
            ))));
        }
        let rows = session.rows(&VENDOR_QUERY.replace('@', &node.schema()), &[]).await?;
        let [row] = rows.as_slice() else {
            return Ok(Err(mismatch(format!(
                "{node}: the verification query returned {} rows instead of 1",
                rows.len()
            ))));
        };
        let (set, comment, local, master): (i32, Option<String>, i64, bool) =
            (row.get(0), row.get(1), row.get(2), row.get(3));
        let comment = comment.unwrap_or_default();
        context.output().line(format!(
            "{node}:\n set_id | set_comment | local_id | master_node\n {set} | {comment} | {local} | {}",
            if master { "t" } else { "f" }
        ));
        if master != params.is {
            let actual = if master { "is the origin" } else { "is not the origin" };
            return Ok(Err(mismatch(format!("{node} {actual} of set {set} (local_id {local})"))));
        }
        if let Some(wanted) = params.local_id.filter(|wanted| *wanted != local) {
            return Ok(Err(mismatch(format!("{node} has Slony node id {local}, expected {wanted}"))));
        }
        data.insert(
            node.database.clone(),
            json!({ "set_id": set, "set_comment": comment, "local_id": local, "master_node": master }),
        );
        parts.push((node.label(), format!("{set} | {comment} | {local} | {}", if master { "t" } else { "f" })));
    }
    Ok(Ok(ActionSuccess::unchanged(join_summaries(&parts), Value::Object(data))))
}

#[async_trait::async_trait]
impl HostAction<PostgreSql> for SlonyCaughtUpParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        for (origin, subscriber) in
            node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?
        {
            let pair = catch_up::SlonyNodePair::open(&origin, &subscriber, context).await?;
            pair.check_coverage().await?;
            if let Some(disposable) = &self.disposable_tables {
                catch_up::check_unlogged_tables(std::slice::from_ref(&pair), disposable).await?;
            }
            let pending = pair.count_pending_changes().await?;
            let sessions = pair.find_move_blockers().await?;
            parts.push((
                origin.database.clone(),
                match pending {
                    _ if !sessions.is_empty() => Err(blockers::blocked_fault(&sessions).message),
                    0 => Ok(format!("{} has applied all changes from {}", subscriber.name, origin.name)),
                    rows if pair.is_keeping_up().await? => Ok(format!(
                        "{} is keeping up with {}; {rows} changes are in transit",
                        subscriber.name, origin.name
                    )),
                    rows => Err(format!("{} is missing {rows} changes from {}", subscriber.name, origin.name)),
                },
            ));
        }
        Ok(combine_observations(parts))
    }
    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut parts = Vec::new();
        let nodes = node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?;
        let mut synced = Vec::new();
        for (origin, subscriber) in &nodes {
            let pair = catch_up::SlonyNodePair::open(origin, subscriber, context).await?;
            let event = pair.sync(context, context.time_left()).await?;
            parts.push((
                origin.database.clone(),
                format!("{} has applied SYNC {event} of {}", subscriber.name, origin.name),
            ));
            synced.push(pair);
        }
        // Check for unreplicated tables only after all databases have caught up. If this check fails and the operator
        // continues the failover anyway, the subscriber at least has all replicated rows.
        for pair in &synced {
            pair.check_coverage().await?;
        }

        // A precheck precedes a planned move. As a step, this may be part of a failover, which a backup must not halt.
        if context.task().is_some_and(|task| task.step.is_precheck()) {
            catch_up::check_unlogged_tables(&synced, self.disposable_tables.as_deref().unwrap_or_default()).await?;
            for pair in &synced {
                let sessions = pair.find_move_blockers().await?;
                if !sessions.is_empty() {
                    return Err(blockers::blocked_fault(&sessions).into());
                }
            }
        }
        Ok(ActionSuccess::unchanged(join_summaries(&parts), Value::Null))
    }
}

/// The origin and subscriber nodes of each database.
async fn node_pairs(
    origin: &baton_model::action::slony::SlonyServer,
    subscriber: &baton_model::action::slony::SlonyServer,
    databases: &[String],
    cluster: &str,
    context: &ActionContext,
) -> Result<Vec<(SlonyNode, SlonyNode)>, Fault> {
    if origin.address == subscriber.address && origin.port == subscriber.port {
        let message = format!(
            "the Slony origin {} and subscriber {} are the same server, {}:{}",
            origin.name, subscriber.name, origin.address, origin.port
        );
        return Err(Fault::new(btn::SLONY_INVALID_PARAMS, message, "Correct the group file."));
    }
    let origins = SlonyNode::all(origin, databases, cluster, context).await?;
    let subscribers = SlonyNode::all(subscriber, databases, cluster, context).await?;
    Ok(origins.into_iter().zip(subscribers).collect())
}
