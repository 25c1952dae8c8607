//! Tracks the last Raft log entry that changed each group, so that the status views of the group's runs are rebuilt
//! only after a change.
//!
//! This is not part of the replicated state. After a restart, every group is treated as changed once.

use std::collections::BTreeMap;

use baton_engine::command::LogCommand;
use baton_model::ids::GroupName;

#[derive(Debug, Default)]
pub struct LastChangeIndexByGroup {
    groups: BTreeMap<GroupName, u64>,
    /// The index of the last entry that may affect all groups.
    all: u64,
}

impl LastChangeIndexByGroup {
    /// Treats every group as changed at `index`.
    pub fn at(index: u64) -> Self {
        Self { groups: BTreeMap::new(), all: index }
    }

    pub fn record(&mut self, index: u64, command: &LogCommand) {
        // Notifications do not change any group.
        if matches!(
            command,
            LogCommand::DefineNotices { .. }
                | LogCommand::NoteMatters { .. }
                | LogCommand::RecordTold { .. }
                | LogCommand::RecordChannelTest { .. }
        ) {
            return;
        }
        match affected_group(command) {
            Some(group) => {
                self.groups.insert(group.clone(), index);
            }
            None => self.all = index,
        }
    }

    pub fn last_change(&self, group: &GroupName) -> u64 {
        self.groups.get(group).copied().unwrap_or(0).max(self.all)
    }
}

/// Returns the single group that a command changes. `None` means that it may affect any group, which is always a safe
/// answer.
fn affected_group(command: &LogCommand) -> Option<&GroupName> {
    match command {
        LogCommand::DefineGroup { .. }
        | LogCommand::RecordSample { .. }
        | LogCommand::RecordHolding { .. }
        | LogCommand::DoubtHolding { .. }
        | LogCommand::RecordJudgement { .. }
        | LogCommand::RecordReadiness { .. }
        | LogCommand::ReportTask { .. }
        | LogCommand::ExpireTask { .. }
        | LogCommand::AcknowledgeFence { .. }
        | LogCommand::EndLease { .. }
        | LogCommand::ResolveGate { .. }
        | LogCommand::RecordServing { .. }
        | LogCommand::StartRun { .. } => command.group(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::level::FeatureLevel;

    use super::*;

    #[test]
    fn log_entry_for_one_group_does_not_mark_others_as_changed() {
        let [shop, bank]: [GroupName; 2] = ["shop", "bank"].map(|name| name.parse().expect("a name"));
        let judged = |group: &GroupName| LogCommand::RecordJudgement { group: group.clone(), what: String::new() };
        let mut changes = LastChangeIndexByGroup::at(4);
        changes.record(5, &judged(&shop));
        assert_eq!([changes.last_change(&shop), changes.last_change(&bank)], [5, 4]);
        changes.record(6, &LogCommand::RaiseLevel { level: FeatureLevel(2) });
        changes.record(7, &judged(&bank));
        assert_eq!([changes.last_change(&shop), changes.last_change(&bank)], [6, 7]);
    }
}
