//! Writes changes to the journal's database tables, and reads the tables back into memory. A row that cannot be parsed
//! is an error, and is never skipped.

use std::sync::Arc;

use baton_model::ids::TaskId;
use redb::{Database, ReadableDatabase, ReadableTable, WriteTransaction};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    ASSIGNED, FLOORS, INTERVENTION_LAST, INTERVENTIONS, JournalError, LEADER, META, PENDING_INTERVENTIONS, RAISED,
    RUN_FENCE_MARKS, TASKS, WAITING,
};
use crate::ledger::{JournalChange, JournalContents};

pub(super) fn write(write: &WriteTransaction, change: &JournalChange) -> Result<(), JournalError> {
    match change {
        JournalChange::Leader(leader) => drop(write.open_table(LEADER)?.insert("ruler", bytes(leader).as_slice())?),
        JournalChange::Cluster(cluster) => {
            drop(write.open_table(LEADER)?.insert("cluster", bytes(cluster).as_slice())?)
        }
        JournalChange::Mark(run, index) => {
            drop(write.open_table(RUN_FENCE_MARKS)?.insert(run.to_string().as_str(), index)?)
        }
        JournalChange::Raised(run, index) => drop(write.open_table(RAISED)?.insert(run.to_string().as_str(), index)?),
        JournalChange::Floor(group, number) => drop(write.open_table(FLOORS)?.insert(group.as_str(), number)?),
        JournalChange::Task(task, entry) => {
            drop(write.open_table(TASKS)?.insert(key(task).as_str(), bytes(entry).as_slice())?)
        }
        JournalChange::DropMark(run) => {
            drop(write.open_table(RUN_FENCE_MARKS)?.remove(run.to_string().as_str())?);
            drop(write.open_table(RAISED)?.remove(run.to_string().as_str())?);
        }
        JournalChange::DropTask(task) => drop(write.open_table(TASKS)?.remove(key(task).as_str())?),
        JournalChange::Assignments(assigned) => {
            drop(write.open_table(ASSIGNED)?.insert("assigned", bytes(assigned.as_ref()).as_slice())?)
        }
        JournalChange::PendingIntervention(group, component, pending_intervention) => {
            let key = component_key(group, component);
            drop(
                write
                    .open_table(PENDING_INTERVENTIONS)?
                    .insert(key.as_str(), bytes(pending_intervention).as_slice())?,
            )
        }
        JournalChange::InterventionFinished(group, component) => {
            drop(write.open_table(PENDING_INTERVENTIONS)?.remove(component_key(group, component).as_str())?)
        }
        JournalChange::Intervention(intervention) => {
            drop(write.open_table(META)?.insert(INTERVENTION_LAST, intervention.number)?);
            drop(write.open_table(INTERVENTIONS)?.insert(intervention.number, bytes(intervention).as_slice())?)
        }
        JournalChange::Waiting(Some(waiting)) => {
            drop(write.open_table(ASSIGNED)?.insert(WAITING, bytes(waiting).as_slice())?)
        }
        JournalChange::Waiting(None) => drop(write.open_table(ASSIGNED)?.remove(WAITING)?),
        JournalChange::DropIntervention(number) => drop(write.open_table(INTERVENTIONS)?.remove(number)?),
    }
    Ok(())
}

pub(super) fn read(database: &Database) -> Result<JournalContents, JournalError> {
    let transaction = database.begin_read()?;
    let mut ledger = JournalContents::default();
    if let Some(value) = transaction.open_table(LEADER)?.get("ruler")? {
        ledger.leader = parse("ruler", value.value())?;
    }
    if let Some(value) = transaction.open_table(LEADER)?.get("cluster")? {
        ledger.cluster = Some(parse("cluster", value.value())?);
    }
    for row in transaction.open_table(RUN_FENCE_MARKS)?.iter()? {
        let (run, index) = row?;
        let name = run.value();
        ledger.marks.insert(name.parse().map_err(|error| invalid_entry(name, error))?, index.value());
    }
    for row in transaction.open_table(RAISED)?.iter()? {
        let (run, index) = row?;
        let name = run.value();
        ledger.raised.insert(name.parse().map_err(|error| invalid_entry(name, error))?, index.value());
    }
    for row in transaction.open_table(FLOORS)?.iter()? {
        let (group, number) = row?;
        let name = group.value();
        ledger.floors.insert(name.parse().map_err(|error| invalid_entry(name, error))?, number.value());
    }
    for row in transaction.open_table(TASKS)?.iter()? {
        let (task, entry) = row?;
        let name = task.value();
        ledger.tasks.insert(parse(name, name.as_bytes())?, parse(name, entry.value())?);
    }
    if let Some(value) = transaction.open_table(ASSIGNED)?.get("assigned")? {
        ledger.assigned = Arc::new(parse("assigned", value.value())?);
    }
    if let Some(value) = transaction.open_table(ASSIGNED)?.get(WAITING)? {
        ledger.waiting = Some(parse(WAITING, value.value())?);
    }
    for row in transaction.open_table(PENDING_INTERVENTIONS)?.iter()? {
        let (key, pending_intervention) = row?;
        let name = key.value();
        ledger.pending_interventions.insert(parse(name, name.as_bytes())?, parse(name, pending_intervention.value())?);
    }
    for row in transaction.open_table(INTERVENTIONS)?.iter()? {
        let (number, intervention) = row?;
        let name = format!("intervention {}", number.value());
        ledger.interventions.insert(number.value(), parse(&name, intervention.value())?);
    }
    ledger.intervention_last = transaction.open_table(META)?.get(INTERVENTION_LAST)?.map_or(0, |value| value.value());
    Ok(ledger)
}

fn bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the ledger's types have string keys and no failing serializer")
}

fn key(task: &TaskId) -> String {
    serde_json::to_string(task).expect("a task's id is plain data")
}

fn component_key(group: &impl Serialize, component: &impl Serialize) -> String {
    serde_json::to_string(&(group, component)).expect("names are plain data")
}

fn parse<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, JournalError> {
    serde_json::from_slice(bytes).map_err(|error| invalid_entry(key, error))
}

fn invalid_entry(key: &str, reason: impl std::fmt::Display) -> JournalError {
    JournalError::InvalidEntry { key: key.to_owned(), reason: reason.to_string() }
}
