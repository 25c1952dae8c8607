//! Caches the queries that each group sends to its hosts. They are built once per group revision, because parsing the
//! group on every tick would cost more than the queries themselves.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use baton_engine::state;
use baton_log::RaftLog;
use baton_model::{group::Group, ids::GroupName};
use baton_planner::{GroupPlanningState, sample::HostStatusQuery};
use parking_lot::Mutex;

use crate::{
    blocking,
    state::{changes::outdated_groups, definitions, replica::StateReplica},
};

/// Builds the queries to send to a group's hosts.
type HostQueryBuilderFn = fn(&Group, &GroupPlanningState) -> Vec<HostStatusQuery>;
type QueriesByGroup = BTreeMap<GroupName, (u64, Arc<Vec<HostStatusQuery>>)>;

/// The host queries of each group, cached by revision. Clones share state.
#[derive(Clone)]
pub struct HostQueryCache {
    log: RaftLog<StateReplica>,
    build: HostQueryBuilderFn,
    cache: Arc<Mutex<QueriesByGroup>>,
}

impl HostQueryCache {
    pub fn new(log: RaftLog<StateReplica>, build: HostQueryBuilderFn) -> Self {
        Self { log, build, cache: Arc::default() }
    }

    /// Clears the cache for a new leader term. A group may have been removed and redefined in the meantime, with the
    /// same revision but a different file.
    pub fn clear(&self) {
        self.cache.lock().clear();
    }

    /// Returns the host queries of all groups, or of just the group `only`. A status request calls this once per group,
    /// so the single-group case must not scan the other groups.
    pub fn get(&self, only: Option<&GroupName>) -> Vec<(GroupName, Arc<Vec<HostStatusQuery>>)> {
        let range =
            only.map_or((Bound::Unbounded, Bound::Unbounded), |only| (Bound::Included(only), Bound::Included(only)));
        let changed: Vec<(GroupName, state::Group)> = {
            let mut cache = self.cache.lock();
            self.log.with(|replica| {
                let groups = &replica.state.groups;
                let Some(only) = only else { return outdated_groups(&mut cache, groups, |(revision, _)| *revision) };
                let Some(group) = groups.get(only) else {
                    cache.remove(only);
                    return Vec::new();
                };
                let is_current = cache.get(only).is_some_and(|(revision, _)| *revision == group.revision);
                if is_current { Vec::new() } else { vec![(only.clone(), group.clone())] }
            })
        };
        // Parse outside the locks: there may be a thousand group files.
        let build =
            |(name, group): (GroupName, state::Group)| (name, (group.revision, Arc::new(self.build_for(&group))));
        let built: Vec<_> = if changed.is_empty() {
            Vec::new()
        } else {
            blocking::run_now(|| changed.into_iter().map(build).collect())
        };
        let mut cache = self.cache.lock();
        cache.extend(built);
        let range = cache.range::<GroupName, _>(range);
        range.map(|(name, (_, queries))| (name.clone(), queries.clone())).collect()
    }

    /// Builds the host queries of one group. A group whose file no longer parses has none; planning reports that error.
    fn build_for(&self, group: &state::Group) -> Vec<HostStatusQuery> {
        match definitions::group_of(group) {
            Ok(definition) => (self.build)(&definition, &definitions::situation_of(group)),
            Err(_) => Vec::new(),
        }
    }
}
