//! Members that a run has taken out of service on purpose.

use std::collections::BTreeSet;

use baton_model::ids::{GroupName, MemberName};

use super::{MemberUnavailability, ReplicatedState, RunPhase};

impl ReplicatedState {
    /// A member that a failed run has left behind is merely detached, so that the repairs bring it back.
    pub fn drained_members(&self, name: &GroupName) -> BTreeSet<MemberName> {
        let standings = self.groups.get(name).into_iter().flat_map(|group| &group.standings);
        let drained = standings.filter_map(|(member, standing)| {
            let MemberUnavailability::Detached { by, .. } = standing else { return None };
            let run = self.runs.get(by).filter(|run| !run.phase.is_finished() || run.phase == RunPhase::Succeeded)?;
            run.plan.members_taken_out().find(|own| *own == member).cloned()
        });
        drained.collect()
    }
}
