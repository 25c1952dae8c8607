//! Extracts the highest Raft term, log index, epochs and run numbers from the agent's journal.
//!
//! Every heartbeat carries these values, so that a coordinator leader can detect that its own state is out of date.

use std::collections::BTreeMap;

use baton_model::{assignment::HostRole, ids::GroupName};
use baton_proto::v1::{GroupMarks, HighWaterMarks};

use crate::{assignments::is_former, ledger::JournalContents};

pub(super) fn from_ledger(ledger: &JournalContents) -> HighWaterMarks {
    let (leader, assigned) = (&ledger.leader, &ledger.assigned);
    let mut groups: BTreeMap<&GroupName, GroupMarks> = BTreeMap::new();
    // Skip groups that this host was removed from. Their role assignments are kept only so that their components stay
    // stopped, and do not say which member is primary.
    for assignment in assigned.list.iter().filter(|assignment| !is_former(assignment)) {
        let primary =
            assignment.member.as_ref().filter(|_| matches!(assignment.part, HostRole::Primary | HostRole::Yielding));
        let primary = primary.map(ToString::to_string).unwrap_or_default();
        groups.insert(&assignment.group, GroupMarks { epoch: assignment.epoch.0, primary, ..GroupMarks::default() });
    }
    let ended = ledger.floors.iter().map(|(group, floor)| (group, floor.saturating_sub(1)));
    for (group, number) in ended.chain(ledger.marks.keys().map(|run| (&run.group, run.number))) {
        let marks = groups.entry(group).or_default();
        marks.last_run = marks.last_run.max(number);
    }
    let generation = leader.term.generation;
    HighWaterMarks {
        cluster_id: ledger.cluster_id(generation).unwrap_or_default().to_owned(),
        generation,
        term: leader.term.term,
        leader: leader.coordinator.clone(),
        index: if assigned.generation == generation { assigned.index } else { 0 },
        groups: groups.into_iter().map(|(group, marks)| GroupMarks { group: group.to_string(), ..marks }).collect(),
    }
}
