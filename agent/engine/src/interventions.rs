//! Records interventions: actions that the agent took on its own, without a task order from a coordinator. Each is
//! numbered and stays in the journal until the coordinators have recorded it.

use baton_model::{
    assignment::{AgentIntervention, DESCRIPTION_BYTES_MAX, INTERVENTIONS_MAX},
    ids::{ComponentName, GroupName},
    time::Moment,
};

use crate::ledger::{JournalChange, JournalContents};

/// Maximum number of stored interventions, which are actions that the agent took on its own. It keeps a host that is
/// cut off from the coordinators from filling its disk. The oldest successful intervention is dropped first.
pub const STORED_INTERVENTIONS_MAX: usize = 1000;

/// An action that the agent took on its own, to be recorded in the journal. The journal assigns its number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewComponentStopRecord {
    pub group: GroupName,
    pub component: ComponentName,
    pub at: Moment,
    pub description: String,
    pub failed: bool,
    /// Whether this record is the result of a component stop that the journal lists as still in progress.
    pub completes_pending: bool,
}

/// Records an action that the agent took on its own. If the journal is full, an older record is dropped.
pub fn record(ledger: &JournalContents, new_intervention: NewComponentStopRecord) -> Vec<JournalChange> {
    let NewComponentStopRecord { group, component, at, description: mut what, failed, completes_pending: ends } =
        new_intervention;
    if what.len() > DESCRIPTION_BYTES_MAX {
        what.truncate(what.floor_char_boundary(DESCRIPTION_BYTES_MAX));
    }
    let mut changes = Vec::new();
    if ends {
        changes.push(JournalChange::InterventionFinished(group.clone(), component.clone()));
    }
    if ledger.interventions.len() >= STORED_INTERVENTIONS_MAX {
        let succeeded = ledger.interventions.values().find(|intervention| !intervention.failed);
        let oldest = succeeded.or_else(|| ledger.interventions.values().next());
        changes.extend(oldest.map(|intervention| JournalChange::DropIntervention(intervention.number)));
    }
    // Use at least the wall-clock time in milliseconds as the sequence number. Then a host that has lost its journal
    // does not reuse a number.
    let number = (ledger.intervention_last + 1).max(at.0);
    changes.push(JournalChange::Intervention(AgentIntervention {
        number,
        group,
        component: Some(component),
        at,
        what,
        failed,
    }));
    changes
}

/// Drops all interventions up to this number once the coordinators have recorded them. Accepted only from the leader.
pub fn acknowledge(ledger: &JournalContents, from: &str, number: u64) -> Vec<JournalChange> {
    if from != ledger.leader.coordinator {
        return Vec::new();
    }
    ledger.interventions.range(..=number).map(|(number, _)| JournalChange::DropIntervention(*number)).collect()
}

/// Returns records for the interventions that an earlier agent process started but did not finish. Their outcome is
/// unknown.
pub fn interrupted(ledger: &JournalContents, now: Moment) -> Vec<NewComponentStopRecord> {
    let of = |((group, component), pending_intervention): (
        &(GroupName, ComponentName),
        &crate::ledger::PendingComponentStop,
    )| NewComponentStopRecord {
        group: group.clone(),
        component: component.clone(),
        at: now,
        description: format!("interrupted by an agent exit, checking again: {}", pending_intervention.what),
        failed: false,
        completes_pending: true,
    };
    ledger.pending_interventions.iter().map(of).collect()
}

/// Returns the oldest unacknowledged agent interventions, as many as fit into one message to the coordinator.
pub fn next_batch(ledger: &JournalContents) -> Vec<AgentIntervention> {
    ledger.interventions.values().take(INTERVENTIONS_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_intervention(at: u64, failed: bool) -> NewComponentStopRecord {
        NewComponentStopRecord {
            group: "g".parse().expect("a name"),
            component: "c".parse().expect("a name"),
            at: Moment(at),
            description: "stopped c".into(),
            failed,
            completes_pending: true,
        }
    }

    fn store(ledger: &mut JournalContents, new_intervention: NewComponentStopRecord) -> u64 {
        record(ledger, new_intervention).into_iter().for_each(|change| ledger.apply(change));
        ledger.intervention_last
    }

    #[test]
    fn sequence_numbers_of_component_stop_records_are_never_reused() {
        let mut ledger = JournalContents::default();
        let first = store(&mut ledger, new_intervention(500, false));
        // Simulate the wall clock going backwards.
        let second = store(&mut ledger, new_intervention(100, false));
        assert!(second > first);
        acknowledge(&ledger, "", second).into_iter().for_each(|change| ledger.apply(change));
        assert!(ledger.interventions.is_empty());
        assert!(store(&mut ledger, new_intervention(100, true)) > second);
        // Simulate a lost journal.
        assert!(store(&mut JournalContents::default(), new_intervention(900, false)) > first);
    }

    #[test]
    fn only_leader_can_acknowledge_component_stop_records() {
        let mut ledger = JournalContents::default();
        ledger.leader.coordinator = "c1".into();
        let first = store(&mut ledger, new_intervention(1, false));
        store(&mut ledger, new_intervention(2, true));
        assert_eq!(acknowledge(&ledger, "c2", u64::MAX), []);
        assert_eq!(acknowledge(&ledger, "c1", first), [JournalChange::DropIntervention(first)]);
    }

    #[test]
    fn full_journal_evicts_records_of_successful_stops_before_failed_ones() {
        let mut ledger = JournalContents::default();
        let failed = store(&mut ledger, new_intervention(1, true));
        for _ in 0..STORED_INTERVENTIONS_MAX + 5 {
            store(&mut ledger, new_intervention(2, false));
        }
        assert_eq!(ledger.interventions.len(), STORED_INTERVENTIONS_MAX);
        assert!(ledger.interventions.contains_key(&failed));
        for _ in 0..2 * STORED_INTERVENTIONS_MAX {
            store(&mut ledger, new_intervention(3, true));
        }
        assert_eq!(ledger.interventions.len(), STORED_INTERVENTIONS_MAX);
        assert!(!ledger.interventions.contains_key(&failed));
        assert_eq!(next_batch(&ledger).len(), INTERVENTIONS_MAX);
    }
}
