//! Advances sequences past the values that the old Slony origin issued but never replicated. Those values are then not
//! reused, and rows recovered from the old origin keep their keys.
//!
//! The action first stores a target value for each sequence in the table `baton.sequence_advance`, and commits. It then
//! raises each sequence to its target. A retry finds the same targets, so it does not advance the sequences further.
//!
//! The targets apply only to the current Slony installation. `slony.init` and `slony.join` delete them, and so does
//! dropping the schema of a later Slony installation.

use std::collections::BTreeMap;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyAdvanceSequencesParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    catalogue::{PgSequenceState, has_relation, has_schema, read_sequences},
    combine_observations, join_summaries,
    node::SlonyNode,
    state::{SlonyNodeStatus, connect_and_read_status},
};
use crate::{PostgreSql, postgres::PgSession};

/// Returns a sequence's target value, and whether it was clamped to the sequence's limit.
fn advance_target(sequence: &PgSequenceState, by: u64) -> (i64, bool) {
    let wanted = i128::from(sequence.last) + i128::from(by) * i128::from(sequence.increment.signum());
    let target = wanted.clamp(i128::from(sequence.min), i128::from(sequence.max));
    (i64::try_from(target).unwrap_or(sequence.last), target != wanted)
}

/// Reads the target value of each sequence from `baton.sequence_advance`. Returns `None` if no targets are recorded for
/// this Slony installation.
async fn read_recorded_targets(
    session: &PgSession,
    view: Option<&SlonyNodeStatus>,
) -> Result<Option<BTreeMap<String, i64>>, Fault> {
    if !has_relation(session, "baton", "sequence_advance").await? {
        return Ok(None);
    }
    let rows = session.rows("SELECT sequence, target, schema_oid FROM baton.sequence_advance", &[]).await?;
    let stamps_match = |schema_oid: i64| view.is_none_or(|view| view.schema_oid == schema_oid);
    let targets: BTreeMap<String, i64> =
        rows.iter().filter(|row| stamps_match(row.get(2))).map(|row| (row.get(0), row.get(1))).collect();
    Ok(if targets.is_empty() { None } else { Some(targets) })
}

/// Deletes the recorded target values of the sequences. If `keep_of` holds the OID of a Slony schema, the targets for
/// that schema are kept.
///
/// If no targets remain, the table `baton.sequence_advance` is dropped, because it would count as an unreplicated
/// table. The `baton` schema is then dropped too if it is empty.
pub(super) async fn delete_recorded_targets(session: &PgSession, keep_of: Option<i64>) -> Result<(), Fault> {
    if !has_relation(session, "baton", "sequence_advance").await? {
        return Ok(());
    }
    let sql = "DO $$ BEGIN
          DELETE FROM baton.sequence_advance WHERE schema_oid <> @;
          IF NOT EXISTS (SELECT 1 FROM baton.sequence_advance) THEN
            DROP TABLE baton.sequence_advance;
            -- Only what is empty: CASCADE is not said.
            BEGIN DROP SCHEMA baton; EXCEPTION WHEN dependent_objects_still_exist THEN NULL; END;
          END IF;
        END $$";
    let sql = format!("SET client_min_messages = warning; {}", sql.replace('@', &keep_of.unwrap_or(-1).to_string()));
    Ok(session.batch(&sql).await?)
}

/// Returns the names of the sequences that have not yet been advanced to their recorded target value.
async fn sequences_behind_target(
    session: &PgSession,
    node: &SlonyNode,
    targets: &BTreeMap<String, i64>,
) -> Result<Vec<String>, Fault> {
    let is_behind = |sequence: &PgSequenceState| {
        targets.get(&sequence.name).is_some_and(|target| match sequence.increment > 0 {
            true => sequence.last < *target,
            false => sequence.last > *target,
        })
    };
    Ok(read_sequences(session, node).await?.into_iter().filter(is_behind).map(|sequence| sequence.name).collect())
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyAdvanceSequencesParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        for node in SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await? {
            let (session, view) = connect_and_read_status(&node, context).await?;
            let sequence = match read_recorded_targets(&session, view.as_ref()).await? {
                None => Err(format!("advance sequences by {}", self.by)),
                Some(targets) => match sequences_behind_target(&session, &node, &targets).await? {
                    pending if pending.is_empty() => Ok(format!("{} sequences were already advanced", targets.len())),
                    pending => Err(format!("an earlier attempt did not advance {}", pending.join(", "))),
                },
            };
            parts.push((node.label(), sequence));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for node in SlonyNode::all(&self.server, &self.databases, &self.cluster, context).await? {
            let (session, view) = connect_and_read_status(&node, context).await?;
            if view.as_ref().is_some_and(|view| !view.is_origin() && view.slons > 0) {
                let message = format!(
                    "cannot advance sequences on {node}: slon is running and would reset them at the next SYNC"
                );
                return Err(
                    Fault::new(btn::SLON_BLOCKS_ADVANCE, message, "Stop the slon daemons first (slony.stop).").into()
                );
            }
            let targets = match read_recorded_targets(&session, view.as_ref()).await? {
                Some(targets) => targets,
                None => record_targets(&session, &node, view.as_ref(), self.by, context).await?,
            };
            let pending = sequences_behind_target(&session, &node, &targets).await?;
            for name in &pending {
                let sql = "SELECT setval($1::text::regclass, $2)";
                session.rows(sql, &[name, &targets[name]]).await.map_err(Fault::from)?;
            }
            changed |= !pending.is_empty();
            data.insert(node.database.clone(), json!({ "moved": pending.len(), "recorded": targets.len() }));
            parts.push((
                node.label(),
                format!("advanced {} of {} sequences by {}", pending.len(), targets.len(), self.by),
            ));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}

async fn record_targets(
    session: &PgSession,
    node: &SlonyNode,
    view: Option<&SlonyNodeStatus>,
    by: u64,
    context: &ActionContext,
) -> Result<BTreeMap<String, i64>, Fault> {
    let all_sequences = read_sequences(session, node).await?;
    let schema_oid = view.map_or(0, |view| view.schema_oid);
    let schema = if has_schema(session, "baton").await? { "" } else { "CREATE SCHEMA baton;" };
    let prepare = format!(
        "BEGIN; SET LOCAL client_min_messages = warning; {schema}
         CREATE TABLE IF NOT EXISTS baton.sequence_advance (sequence text PRIMARY KEY, was bigint NOT NULL, target bigint NOT NULL,
             schema_oid bigint NOT NULL, at timestamptz NOT NULL DEFAULT now());
         DELETE FROM baton.sequence_advance"
    );
    session.batch(&prepare).await?;
    let mut targets = BTreeMap::new();
    for sequence in all_sequences {
        let (target, is_clamped) = advance_target(&sequence, by);
        let note = if is_clamped { " (clamped to the sequence's limit)" } else { "" };
        context.output().line(format!("{node}: {} {} -> {target}{note}", sequence.name, sequence.last));
        let sql = "INSERT INTO baton.sequence_advance (sequence, was, target, schema_oid) VALUES ($1, $2, $3, $4)";
        session.execute(sql, &[&sequence.name, &sequence.last, &target, &schema_oid]).await?;
        targets.insert(sequence.name, target);
    }
    session.batch("COMMIT").await?;
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_advances_in_direction_of_increment_up_to_its_limit() {
        let at = |last, increment| PgSequenceState { name: "s".into(), last, increment, min: -100, max: 60_000 };
        assert_eq!(advance_target(&at(50_000, 1), 1_000), (51_000, false));
        assert_eq!(advance_target(&at(50_000, 5), 20_000), (60_000, true));
        assert_eq!(advance_target(&at(-10, -1), 50), (-60, false));
    }
}
