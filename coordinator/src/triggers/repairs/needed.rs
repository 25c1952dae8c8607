//! Tells the status which repairs are still needed, so that the failures of the others raise no alert.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_engine::state::RepairTarget;
use baton_model::ids::GroupName;
use baton_status::view::RepairView;
use parking_lot::Mutex;

/// The repairs whose condition held at the last evaluation of each group. Clones share state.
#[derive(Clone, Default)]
pub struct NeededRepairs(Arc<Mutex<BTreeMap<GroupName, BTreeSet<RepairTarget>>>>);

impl NeededRepairs {
    pub(super) fn record(&self, group: &GroupName, needed: BTreeSet<RepairTarget>) {
        self.0.lock().insert(group.clone(), needed);
    }

    /// Hides the failures of repairs whose cause has gone. An exhausted rate limit stays: it affects the next failure.
    pub fn hide_past_failures(&self, group: &GroupName, repairs: &mut [RepairView]) {
        let groups = self.0.lock();
        let Some(needed) = groups.get(group) else { return };
        for RepairView { name, attempts, .. } in repairs {
            attempts.retain(|member, own| {
                own.exhausted_until.is_some()
                    || needed.contains(&RepairTarget { name: name.clone(), member: member.clone() })
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failures_are_shown_only_while_repair_is_needed() {
        let (needed, group) = (NeededRepairs::default(), "shop".parse().expect("a name"));
        let shown = || {
            let repair = json!({
                "name": "start", "runbook": "start", "rate_limit": "none", "rejoins": false, "rearms": false,
                "attempts": { "a": { "failures": 3 } },
            });
            let mut repairs: [RepairView; 1] = [serde_json::from_value(repair).expect("a repair")];
            needed.hide_past_failures(&group, &mut repairs);
            repairs[0].attempts.len()
        };
        assert_eq!(shown(), 1, "the conditions have not been evaluated");
        let start = RepairTarget { name: "start".parse().expect("a name"), member: "a".parse().expect("a name") };
        needed.record(&group, [start].into());
        assert_eq!(shown(), 1);
        needed.record(&group, BTreeSet::new());
        assert_eq!(shown(), 0);
    }
}
