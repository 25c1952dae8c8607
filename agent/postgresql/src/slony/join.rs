//! `slony.join`: adds a second node to a Slony cluster, and stores the connection paths between the two nodes.
//!
//! The joining node is often the old origin, returning hours after `slony.init`. If it still has its old Slony schema,
//! that schema is the only record of the lost rows, so the join is refused.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyJoinParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    advance, canary, check_origin_is_primary, combine_observations,
    init::{LOCK_TIMEOUT, TablesAndSequencesToReplicate, drop_leftover},
    join_summaries,
    node::SlonyNode,
    node_pairs,
    slonik::SlonikScript,
    state::{SlonyNodeStatus, connect_and_read_status, read_set_members},
};
use crate::{PostgreSql, sql::lock_timeout};

const JOIN_TIMEOUT: Duration = Duration::from_secs(90);

/// The work needed to join a node.
pub(super) enum SlonyJoinPlan {
    /// The node has already joined the Slony cluster with this node id, and the connection paths in both directions are
    /// correct.
    Done(i64),
    /// Both nodes already list the joining node under this node id, but a connection path in `sl_path` is missing or
    /// wrong.
    Paths(i64),
    /// The node must be added to the Slony cluster with this `id`. `forgotten` is its previous node id, if the origin
    /// still lists one. `leftover` is true if an interrupted join left a Slony schema that must be dropped first.
    Store { id: i64, forgotten: Option<i64>, leftover: bool },
}

/// Whether each node has the correct connection string for the other in `sl_path`. Each entry is checked only on the
/// node that connects with it. The other node gets its copy of the entry only after the slon daemons have started.
fn has_correct_paths(origin: (&SlonyNode, &SlonyNodeStatus), other: (&SlonyNode, &SlonyNodeStatus)) -> bool {
    let has_path = |server: (&SlonyNode, &SlonyNodeStatus), client: &SlonyNodeStatus| {
        let ids = (server.1.local_id, client.local_id);
        client.paths.iter().any(|path| (path.server, path.client) == ids && path.conninfo == server.0.conninfo())
    };
    has_path(origin, other.1) && has_path(other, origin.1)
}

fn leads_to(conninfo: &str, node: &SlonyNode) -> bool {
    let value = |key: &str| conninfo.split_whitespace().find_map(|pair| pair.strip_prefix(key));
    value("host=").is_some_and(|host| host == node.target.host || host == node.name)
        && value("port=").unwrap_or("5432").parse::<u16>() == Ok(node.target.port)
        && value("dbname=") == Some(node.database.as_str())
}

/// Plans the join from the state of both nodes. Fails if joining would destroy information.
pub(super) async fn plan_join(
    origin: &SlonyNode,
    other: &SlonyNode,
    context: &ActionContext,
) -> Result<SlonyJoinPlan, Fault> {
    let (_, view) = connect_and_read_status(origin, context).await?;
    let Some(view) = view.filter(SlonyNodeStatus::is_origin) else {
        return Err(Fault::new(
            btn::SLONY_NO_SET,
            format!("cannot add a Slony node: {origin} is not the origin of a replication set"),
            "Initialize it first (slony.init).",
        ));
    };
    let (_, other_view) = connect_and_read_status(other, context).await?;
    let free_id = |taken: Option<i64>| {
        (1..)
            .find(|id| *id != view.local_id && (Some(*id) == taken || !view.nodes.contains_key(id)))
            .expect("an unused node id exists")
    };
    // Look up the node's id by its Slony node comment, which holds the server's name.
    let known_id =
        view.nodes.iter().find(|(id, comment)| **id != view.local_id && **comment == other.name).map(|(id, _)| *id);
    match other_view {
        None => {
            // A cluster that Baton did not create has other comments.
            let by_path =
                view.paths.iter().find(|path| path.client == view.local_id && leads_to(&path.conninfo, other));
            let known_id = known_id.or(by_path.map(|path| path.server));
            Ok(SlonyJoinPlan::Store { id: free_id(known_id), forgotten: known_id, leftover: false })
        }
        Some(node_view) => {
            let member = node_view.nodes.get(&view.local_id).is_some_and(|comment| *comment == origin.name)
                && view.nodes.contains_key(&node_view.local_id)
                && node_view.local_id != view.local_id
                && !node_view.is_origin();
            if member && known_id == Some(node_view.local_id) {
                let paths_ok = has_correct_paths((origin, &view), (other, &node_view));
                return Ok(if paths_ok {
                    SlonyJoinPlan::Done(node_view.local_id)
                } else {
                    SlonyJoinPlan::Paths(node_view.local_id)
                });
            }
            if is_leftover(&node_view) {
                return Ok(SlonyJoinPlan::Store { id: free_id(known_id), forgotten: known_id, leftover: true });
            }
            Err(old_schema_fault(other, &node_view))
        }
    }
}

/// Whether the node's Slony schema was left by an interrupted join. Such a schema has no replication set, no applied
/// SYNC and no subscription.
fn is_leftover(view: &SlonyNodeStatus) -> bool {
    view.sets.is_empty() && view.applied.is_none() && view.subscriptions.is_empty()
}

fn old_schema_fault(node: &SlonyNode, view: &SlonyNodeStatus) -> Fault {
    let message = format!(
        "{node} still has the Slony schema of a previous cluster: {}, node {}",
        view.role().as_str(),
        view.local_id
    );
    Fault::new(
        btn::SLONY_STALE_SCHEMA,
        message,
        "Save the lost rows with slony.lost_rows, run slony.drop on that node, then retry.",
    )
}

/// Fails if the joining node still has the Slony schema of a previous cluster. `slony.init` calls this before it
/// changes anything.
pub(super) async fn check_no_old_schema(
    other: &SlonyNode,
    origin: &SlonyNode,
    context: &ActionContext,
) -> Result<(), Fault> {
    match connect_and_read_status(other, context).await?.1 {
        None => Ok(()),
        Some(view) if is_leftover(&view) => Ok(()),
        Some(view) if !view.is_origin() && view.nodes.get(&1).is_some_and(|comment| *comment == origin.name) => Ok(()),
        Some(view) => Err(old_schema_fault(other, &view)),
    }
}

/// Adds the tables and sequences that the set lacks, which Slony permits only while the set has no subscriber. Also
/// enables disabled log triggers, because the copy that follows has the changes that they missed.
async fn add_missing_members(origin: &SlonyNode, context: &ActionContext) -> Result<(), Fault> {
    let (session, view) = connect_and_read_status(origin, context).await?;
    // With a second set, they may belong to that.
    let Some(view) = view.filter(|view| view.subscriptions.is_empty() && view.sets.len() == 1) else { return Ok(()) };

    let (bound, schema) = (lock_timeout(&session, LOCK_TIMEOUT), origin.schema());
    let sql = format!(
        "BEGIN; {bound}; SELECT {schema}.alterTableConfigureTriggers(tab_id) FROM {schema}.sl_table JOIN pg_trigger ON tgrelid = tab_reloid
          WHERE tgname = '{schema}_logtrigger' AND tgenabled NOT IN ('O', 'A'); COMMIT"
    );
    session.batch(&sql).await?;

    let tables = read_set_members(&session, origin, true).await?;
    let sequences = read_set_members(&session, origin, false).await?;
    let mut missing = TablesAndSequencesToReplicate::read(&session, origin).await?;
    missing.tables.retain(|table| !tables.contains(table));
    missing.sequences.retain(|sequence| !sequences.contains(sequence));
    if missing.tables.is_empty() && missing.sequences.is_empty() {
        return Ok(());
    }

    let sql = format!(
        "SELECT (SELECT coalesce(max(tab_id), 0) FROM {schema}.sl_table), (SELECT coalesce(max(seq_id), 0) FROM {schema}.sl_sequence)"
    );
    let last_ids = session.row(&sql, &[]).await?;
    let mut script = SlonikScript::new(&[(view.local_id, origin)]);
    script.lock_timeout = view.bounds_locks.then(|| LOCK_TIMEOUT.to_std());
    missing.add_to_script(&mut script, (view.local_id, origin), (last_ids.get(0), last_ids.get(1)))?;
    for name in missing.tables.iter().chain(&missing.sequences) {
        context.output().line(format!("{origin}: adding {name} to the replication set"));
    }
    script.run(&format!("{origin}: complete the set"), JOIN_TIMEOUT, context).await
}

/// Joins the node. Returns its id, and whether anything was changed.
pub(super) async fn join(
    origin: &SlonyNode,
    other: &SlonyNode,
    complete_set: bool,
    context: &ActionContext,
) -> Result<(i64, bool), Fault> {
    let plan = plan_join(origin, other, context).await?;
    let (origin_session, view) = connect_and_read_status(origin, context).await?;
    let origin_id = view.map_or(1, |view| view.local_id);
    let id = match plan {
        SlonyJoinPlan::Done(id) => return Ok((id, false)),
        SlonyJoinPlan::Paths(id) => id,
        SlonyJoinPlan::Store { id, forgotten, leftover } => {
            let session = other.open(context).await?;
            if leftover {
                drop_leftover(&session, other, context).await?;
            }
            advance::delete_recorded_targets(&session, None).await?;
            if let Some(stale_id) = forgotten {
                let mut script = SlonikScript::new(&[(origin_id, origin)]);
                script.add_statement(format!("drop node (id = {stale_id}, event node = {origin_id});"));
                script.run(&format!("{origin}: forget node {stale_id}"), JOIN_TIMEOUT, context).await?;
            }
            if complete_set {
                add_missing_members(origin, context).await?;
            }
            // Create the table for Baton's test rows on the joining node only if the replication set includes that
            // table. A set that was created outside Baton does not include it, so the table would be reported as
            // unreplicated.
            if read_set_members(&origin_session, origin, true).await?.iter().any(|table| table == canary::TABLE) {
                canary::create(&session).await?;
            }
            let mut script = SlonikScript::new(&[(origin_id, origin), (id, other)]);
            script.add_statement(format!(
                "store node (id = {id}, comment = '{}', event node = {origin_id});",
                other.name
            ));
            script.run(&format!("{other}: store node {id}"), JOIN_TIMEOUT, context).await?;
            id
        }
    };
    let mut script = SlonikScript::new(&[(origin_id, origin), (id, other)]);
    script.add_statement(format!(
        "store path (server = {origin_id}, client = {id}, conninfo = '{}');",
        origin.conninfo()
    ));
    script
        .add_statement(format!("store path (server = {id}, client = {origin_id}, conninfo = '{}');", other.conninfo()));
    script.run(&format!("{other}: store paths"), JOIN_TIMEOUT, context).await?;
    Ok((id, true))
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyJoinParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let mut parts = Vec::new();
        for (origin, other) in
            node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?
        {
            let result = match plan_join(&origin, &other, context).await? {
                SlonyJoinPlan::Done(id) => Ok(format!("{} is node {id}", other.name)),
                SlonyJoinPlan::Paths(id) => Err(format!("store the paths between {} and node {id}", origin.name)),
                SlonyJoinPlan::Store { id, .. } => Err(format!("store {} as node {id}", other.name)),
            };
            parts.push((other.label(), result));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let pairs = node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?;
        for (origin, other) in &pairs {
            plan_join(origin, other, context).await?;
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (origin, other) in &pairs {
            let (id, stored) = join(origin, other, self.complete_set, context).await?;
            changed |= stored;
            data.insert(origin.database.clone(), json!({ "node": id }));
            parts.push((other.label(), format!("node {id} of {}'s cluster", origin.name)));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}
