//! `slony.evidence`: records the last SYNC event that a Slony subscriber applied from the origin, before `slony.drop`
//! removes that information. When the old origin returns, this record identifies exactly which rows were lost. If there
//! is nothing to record, the result says why.

use std::io::Write;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyEvidenceParams,
    outcome::{DATA_BYTES_MAX, DryRunObservation, Fault},
};
use serde_json::{Map, Value, json};

use super::{
    catalogue, join_summaries,
    node::SlonyNode,
    state::{SlonyNodeRole, connect_and_read_status, role},
};
use crate::{PostgreSql, postgres::PgSession};

/// Maximum size of the result of `slony.evidence`. It leaves room in the task's result for the fields that the executor
/// adds.
const EVIDENCE_BYTES_MAX: usize = DATA_BYTES_MAX - 1024;

#[async_trait]
impl HostAction<PostgreSql> for SlonyEvidenceParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: collect_evidence(self, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut effect = collect_evidence(self, context).await?;
        let full_json = serde_json::to_vec_pretty(&effect.data).unwrap_or_default();
        let mut file = context.attachment("slony-evidence.json")?;
        let written = file.write_all(&full_json).and_then(|()| file.finish());
        written.map_err(|error| {
            Fault::new(
                btn::EVIDENCE_NOT_SAVED,
                format!("cannot save the record of the last applied Slony SYNC: {error}"),
                "Free up disk space, then retry.",
            )
        })?;
        shorten(&mut effect.data);
        Ok(effect)
    }
}

/// Removes the sequence values from a `slony.evidence` result that is too large for the Raft log. They remain in the
/// attached `slony-evidence.json` file.
fn shorten(data: &mut Value) {
    if data.to_string().len() <= EVIDENCE_BYTES_MAX {
        return;
    }
    for entry in data.as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        let count = entry["sequences"].as_object().map_or(0, Map::len);
        entry["sequences"] = json!({});
        entry["sequences_left_out"] = json!(count);
    }
}

async fn collect_evidence(evidence: &SlonyEvidenceParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    let mut parts = Vec::new();
    let mut data = Map::new();
    for node in SlonyNode::all(&evidence.server, &evidence.databases, &evidence.cluster, context).await? {
        let (session, view) = connect_and_read_status(&node, context).await?;
        let sequences = sequences(&session, &node).await?;
        let mut entry = json!({ "server": node.name, "address": node.target.host, "schema": view.is_some(),
            "role": role(view.as_ref()), "sequences": sequences });
        let text = match &view {
            None => {
                entry["why"] = json!("there is no Slony schema, so the last applied SYNC is unknown");
                "no evidence: there is no Slony schema".to_owned()
            }
            Some(view) => {
                entry["schema_oid"] = json!(view.schema_oid);
                entry["local_id"] = json!(view.local_id);
                entry["nodes"] = json!(view.nodes);
                // A node that is no longer a subscriber may still know its last applied SYNC. After a Slony FAILOVER,
                // the new origin keeps the old origin's last SYNC in `sl_event`, so accept it from that table.
                let applied = view
                    .applied
                    .as_ref()
                    .filter(|item| view.role() == SlonyNodeRole::Subscriber || item.source == "sl_event");
                match applied {
                    Some(applied) => {
                        entry["applied"] = serde_json::to_value(applied).unwrap_or(Value::Null);
                        let at = applied.at.as_deref().unwrap_or("an unknown time");
                        format!(
                            "applied SYNC {} from node {}, created at {at} (source: {})",
                            applied.seqno, applied.origin, applied.source
                        )
                    }
                    None => {
                        let reason = match view.role() {
                            SlonyNodeRole::Subscriber => "the node has never applied a SYNC".to_owned(),
                            other => format!("the node is not a subscriber ({})", other.as_str()),
                        };
                        entry["why"] = json!(reason);
                        format!("no evidence: {reason}")
                    }
                }
            }
        };
        data.insert(node.database.clone(), entry);
        parts.push((node.label(), text));
    }
    Ok(ActionSuccess::unchanged(join_summaries(&parts), Value::Object(data)))
}

async fn sequences(session: &PgSession, node: &SlonyNode) -> Result<Value, Fault> {
    let sequences = catalogue::read_sequences(session, node).await?;
    Ok(sequences.into_iter().map(|item| (item.name, json!(item.last))).collect::<Map<_, _>>().into())
}

/// Finds one database's entry in the result of `slony.evidence` or `slony.lost_rows`. The result is keyed either by
/// database, or by host and then by database.
pub(super) fn find_database_entry<'a>(evidence: &'a Value, database: &str) -> Option<&'a Value> {
    let all = evidence.as_object()?;
    if let Some(entry) = all.get(database).filter(|entry| entry.is_object()) {
        return Some(entry);
    }
    let mut inner = all.values().filter_map(|value| value.get(database)).filter(|entry| entry.is_object());
    let item = inner.next();
    // Return `None` if several hosts have an entry for this database, because it is unclear which one applies.
    if inner.next().is_some() { None } else { item }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slony_evidence_is_ignored_if_several_hosts_report_same_database() {
        let data = json!({ "fdb": { "schema": true } });
        assert!(find_database_entry(&data, "fdb").is_some());
        assert!(find_database_entry(&data, "edb").is_none());
        assert!(find_database_entry(&json!({ "tab": data.clone() }), "fdb").is_some());
        assert!(find_database_entry(&json!({ "tab": data.clone(), "taa": data }), "fdb").is_none());
        assert!(find_database_entry(&Value::Null, "fdb").is_none());
    }
}
