//! `slony.init`: creates a new Slony cluster with the new origin as node 1, and a replication set of all tables and
//! sequences. It automates the manual step "reinitialize slony" from the Horizon DaaS manual.
//!
//! The two servers swap node ids on purpose. A leftover slon daemon of the old origin then fails with "wrong database"
//! instead of silently consuming the new origin's events.
//!
//! An existing Slony schema is dropped only if it is left over from an interrupted `slony.init`. Any other schema may
//! still hold information that is needed.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyInitParams,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use serde_json::json;

use super::{
    advance,
    blockers::find_long_transactions,
    canary, check_origin_is_primary, combine_observations,
    coverage::abbreviate,
    join, join_summaries,
    node::SlonyNode,
    removal::drop_schema,
    slonik::SlonikScript,
    state::{
        ReplicableRelation, SET_ID, SlonyNodeRole, SlonyNodeStatus, connect_and_read_status, read_relations,
        read_set_members, role,
    },
};
use crate::{PostgreSql, postgres::PgSession};

const INIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Adding a table to the set locks it, and the primary's clients queue behind that lock request.
pub(super) const LOCK_TIMEOUT: TimeSpan = TimeSpan::from_secs(5);
const BLOCKER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The origin's node id in a new cluster.
pub(super) const ORIGIN_NODE_ID: i64 = 1;

/// The tables and sequences to add to a replication set, and the tables that must be skipped.
#[derive(Default)]
pub(super) struct TablesAndSequencesToReplicate {
    pub tables: Vec<String>,
    pub sequences: Vec<String>,
    /// The unique index that serves as the key, for each of `tables` that has no primary key.
    pub unique_keys: BTreeMap<String, String>,
    /// Tables without any key, which Slony cannot replicate.
    pub keyless: Vec<String>,
}

impl TablesAndSequencesToReplicate {
    pub async fn read(session: &PgSession, node: &SlonyNode) -> Result<Self, Fault> {
        let mut candidates = Self::default();
        for ReplicableRelation { name, is_table, has_primary_key, key_index } in read_relations(session, node).await? {
            match (is_table, key_index) {
                (false, _) => candidates.sequences.push(name),
                (true, None) => candidates.keyless.push(name),
                (true, Some(index)) => {
                    if !has_primary_key {
                        candidates.unique_keys.insert(name.clone(), index);
                    }
                    candidates.tables.push(name);
                }
            }
        }
        Ok(candidates)
    }

    /// Appends the statements that add them to the set of the node `origin`. Their ids follow `last_ids`, which are the
    /// highest table id and sequence id in use.
    pub fn add_to_script(
        &self,
        script: &mut SlonikScript,
        (origin, node): (i64, &SlonyNode),
        last_ids: (i32, i32),
    ) -> Result<(), Fault> {
        for (kind, names, last_id) in [("table", &self.tables, last_ids.0), ("sequence", &self.sequences, last_ids.1)] {
            for (id, name) in (last_id + 1..).zip(names) {
                let key = match self.unique_keys.get(name) {
                    Some(index) => format!(", key = {}", quote(node, index)?),
                    None => String::new(),
                };
                let name = quote(node, name)?;
                script.add_statement(format!(
                    "set add {kind} (set id = {SET_ID}, origin = {origin}, id = {id}, fully qualified name = {name}{key});"
                ));
            }
        }
        Ok(())
    }
}

/// How far `slony.init` has progressed in a database.
enum SlonyInitProgress {
    NotStarted,
    /// An interrupted `slony.init` left a schema behind. It has no subscription and has applied nothing, so it can be
    /// dropped.
    Interrupted,
    Done,
}

impl SlonyInitProgress {
    async fn detect(
        session: &PgSession,
        node: &SlonyNode,
        view: Option<&SlonyNodeStatus>,
        params: &SlonyInitParams,
    ) -> Result<Self, Fault> {
        let Some(view) = view else { return Ok(Self::NotStarted) };
        let ours = view.local_id == ORIGIN_NODE_ID
            && view.nodes.get(&ORIGIN_NODE_ID).is_none_or(|comment| *comment == node.name);
        if ours && view.role() != SlonyNodeRole::Subscriber {
            let candidates = TablesAndSequencesToReplicate::read(session, node).await?;
            let complete = view.set().is_some_and(|set| set.comment == params.set_comment)
                && read_set_members(session, node, true).await? == candidates.tables
                && read_set_members(session, node, false).await? == candidates.sequences;
            if complete {
                return Ok(Self::Done);
            }
            if view.subscriptions.is_empty() {
                return Ok(Self::Interrupted);
            }
        }
        if view.local_id == -1 {
            return Ok(Self::Interrupted);
        }
        let message = format!(
            "{node} already has a Slony schema that this step did not create (role {}, node id {}, {} tables)",
            view.role().as_str(),
            view.local_id,
            view.set().map_or(0, |set| set.tables)
        );
        Err(Fault::new(
            btn::SLONY_SCHEMA_EXISTS,
            message,
            "Save the node's state with slony.evidence or slony.lost_rows. Then remove the schema with \
             slony.drop and retry.",
        ))
    }
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyInitParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let mut parts = Vec::new();
        for node in SlonyNode::all(&self.origin, &self.databases, &self.cluster, context).await? {
            let (session, view) = connect_and_read_status(&node, context).await?;
            let mut result = match SlonyInitProgress::detect(&session, &node, view.as_ref(), self).await? {
                SlonyInitProgress::Done => Ok(format!(
                    "origin of {} tables",
                    view.as_ref().and_then(SlonyNodeStatus::set).map_or(0, |set| set.tables)
                )),
                SlonyInitProgress::Interrupted => {
                    Err("drop the schema left by an interrupted attempt, then initialize".to_owned())
                }
                SlonyInitProgress::NotStarted => Err("initialize as node 1".to_owned()),
            };
            if let (Ok(note), Some(other)) = (&result, &self.subscriber) {
                let other = SlonyNode::of(other, &node.database, &self.cluster, context).await?;
                result = match join::plan_join(&node, &other, context).await? {
                    join::SlonyJoinPlan::Done(id) => Ok(format!("{note}; {} is node {id}", other.name)),
                    _ => Err(format!("add {} as a node", other.name)),
                };
            }
            parts.push((node.label(), result));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let nodes = SlonyNode::all(&self.origin, &self.databases, &self.cluster, context).await?;
        // Run all checks on both nodes before the first change.
        for node in &nodes {
            let (session, view) = connect_and_read_status(node, context).await?;
            SlonyInitProgress::detect(&session, node, view.as_ref(), self).await?;
            if let Some(other) = &self.subscriber {
                let other = SlonyNode::of(other, &node.database, &self.cluster, context).await?;
                join::check_no_old_schema(&other, node, context).await?;
            }
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for node in &nodes {
            changed |= initialize(self, node, context).await?;
            if let Some(other) = &self.subscriber {
                let other = SlonyNode::of(other, &node.database, &self.cluster, context).await?;
                changed |= join::join(node, &other, false, context).await?.1;
            }
            let (session, view) = connect_and_read_status(node, context).await?;
            let SlonyInitProgress::Done = SlonyInitProgress::detect(&session, node, view.as_ref(), self).await? else {
                let message = format!("{node}: the replication set is incomplete, although slonik reported success");
                return Err(
                    Fault::new(btn::SLONY_SET_INCOMPLETE, message, "Check slony.state and the task output.").into()
                );
            };
            let candidates = TablesAndSequencesToReplicate::read(&session, node).await?;
            for table in &candidates.keyless {
                context.output().line(format!("{node}: {table} has no primary key and is NOT replicated"));
            }
            let mut text = format!(
                "origin of {} tables and {} sequences as node {ORIGIN_NODE_ID}",
                candidates.tables.len(),
                candidates.sequences.len()
            );
            if !candidates.keyless.is_empty() {
                text.push_str(&format!(", not replicated (no primary key): {}", candidates.keyless.join(", ")));
            }
            data.insert(
                node.database.clone(),
                json!({ "tables": candidates.tables.len(), "sequences": candidates.sequences.len(), "without_primary_key": candidates.keyless,
                        "role": role(view.as_ref()) }),
            );
            context.progress(format!("{node}: {text}"), None);
            parts.push((node.label(), text));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}

/// Creates the cluster and its set in one database, and returns whether that was needed. Waits for long transactions
/// without requesting a lock, so that the primary's clients can keep working.
async fn initialize(params: &SlonyInitParams, node: &SlonyNode, context: &ActionContext) -> Result<bool, Fault> {
    let wait = context.limits().at_most(INIT_TIMEOUT);
    loop {
        let (session, view) = connect_and_read_status(node, context).await?;
        let progress = SlonyInitProgress::detect(&session, node, view.as_ref(), params).await?;
        if matches!(progress, SlonyInitProgress::Done) {
            return Ok(false);
        }

        canary::create(&session).await?;
        let candidates = TablesAndSequencesToReplicate::read(&session, node).await?;
        loop {
            let blockers = find_long_transactions(&session, node, &candidates.tables, LOCK_TIMEOUT).await?;
            if blockers.is_empty() {
                break;
            }
            let message = format!("Slony's initialization is blocked by the transaction of {}", abbreviate(&blockers));
            context.progress(message.clone(), None);
            if !wait.sleep(BLOCKER_POLL_INTERVAL).await {
                let remedy = "Wait for that session, or end it with pg_terminate_backend(PID), then retry.";
                return Err(Fault::new(btn::SLONY_INIT_BLOCKED, message, remedy));
            }
        }

        if matches!(progress, SlonyInitProgress::Interrupted) {
            drop_leftover(&session, node, context).await?;
        }
        advance::delete_recorded_targets(&session, None).await?;
        let mut script = build_init_script(node, &candidates, &params.set_comment)?;
        script.lock_timeout = session.supports_lock_timeout().then(|| LOCK_TIMEOUT.to_std());
        let started = tokio::time::Instant::now();
        let Err(fault) = script.run(&format!("{node}: init"), INIT_TIMEOUT, context).await else { return Ok(true) };

        // Slonik's exit status does not identify a lock timeout, but a quicker failure has another cause.
        if started.elapsed() < LOCK_TIMEOUT.to_std() || !wait.sleep(BLOCKER_POLL_INTERVAL).await {
            return Err(fault);
        }
    }
}

/// Drops a leftover Slony schema that is known to hold no useful state.
pub(super) async fn drop_leftover(session: &PgSession, node: &SlonyNode, context: &ActionContext) -> Result<(), Fault> {
    Ok(drop_schema(session, node, TimeSpan::from_secs(10), context).await?)
}

pub(super) fn build_init_script(
    node: &SlonyNode,
    candidates: &TablesAndSequencesToReplicate,
    set_comment: &str,
) -> Result<SlonikScript, Fault> {
    let mut script = SlonikScript::new(&[(ORIGIN_NODE_ID, node)]);
    script.add_statement(format!("init cluster (id = {ORIGIN_NODE_ID}, comment = {});", quote(node, &node.name)?));
    script.add_statement(format!(
        "create set (id = {SET_ID}, origin = {ORIGIN_NODE_ID}, comment = {});",
        quote(node, set_comment)?
    ));
    candidates.add_to_script(&mut script, (ORIGIN_NODE_ID, node), (0, 0))?;
    Ok(script)
}

/// Slonik strings have their own escaping rules, so names that would need escaping are rejected.
fn quote(node: &SlonyNode, text: &str) -> Result<String, Fault> {
    if !text.contains(['\'', '\\', '\n']) {
        return Ok(format!("'{text}'"));
    }
    Err(Fault::new(
        btn::INVALID_SLONIK_NAME,
        format!("{node}: {text:?} contains characters that cannot be used in a slonik script"),
        "Choose a name without single quotes, backslashes or line breaks, or initialize Slony manually.",
    ))
}
