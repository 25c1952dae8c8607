//! Finds the groups for which a background task's cached values are out of date.

use std::collections::BTreeMap;

use baton_engine::state::Group;
use baton_model::ids::GroupName;

/// Removes deleted groups from `cache`, and returns the groups that it lacks or holds at another revision.
pub fn outdated_groups<T>(
    cache: &mut BTreeMap<GroupName, T>,
    groups: &BTreeMap<GroupName, Group>,
    revision: impl Fn(&T) -> u64,
) -> Vec<(GroupName, Group)> {
    // Tasks call this several times a second, and groups rarely change. One pass over both maps needs no lookups.
    let cached = cache.iter().map(|(name, value)| (name, revision(value)));
    if cached.eq(groups.iter().map(|(name, group)| (name, group.revision))) {
        return Vec::new();
    }
    cache.retain(|name, _| groups.contains_key(name));
    let outdated = groups.iter().filter(|(name, group)| cache.get(*name).map(&revision) != Some(group.revision));
    outdated.map(|(name, group)| (name.clone(), group.clone())).collect()
}
