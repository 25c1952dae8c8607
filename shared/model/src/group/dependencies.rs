//! Validates the dependencies between groups: cycles, unknown groups and unknown sites.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Group, GroupConfigIssue};
use crate::{
    diagnostic::closest_name,
    ids::{GroupName, SiteName},
};

/// The name of the expression variable that holds the dependencies' primaries, and of the safety check that makes a
/// run of a site move wait for other groups.
pub const DEPENDENCIES: &str = "dependencies";

impl Group {
    /// The sites of the group's members.
    pub fn sites(&self) -> BTreeSet<&SiteName> {
        self.members.keys().filter_map(|member| self.site_of(member)).collect()
    }
}

/// A set of groups that may depend on each other.
pub struct DependencyGraph<'a>(BTreeMap<&'a GroupName, &'a Group>);

impl<'a> DependencyGraph<'a> {
    /// A later group replaces an earlier one of the same name.
    pub fn new(groups: impl IntoIterator<Item = &'a Group>) -> Self {
        Self(groups.into_iter().map(|group| (&group.name, group)).collect())
    }

    /// Reports the shortest cycle that includes `group`.
    pub fn find_cycle(&self, group: &Group) -> Option<GroupConfigIssue> {
        let (mut paths, mut visited) = (VecDeque::from([(group, group.name.to_string())]), BTreeSet::new());
        while let Some((last, path)) = paths.pop_front() {
            for next in last.depends_on.iter().filter(|next| visited.insert(*next)) {
                let path = format!("{path} -> {next}");
                if *next == group.name {
                    let (message, remedy) = (format!("dependency cycle: {path}"), "remove one of these dependencies");
                    return Some(GroupConfigIssue::new(btn::CONTRADICTION, &["depends_on"], message, remedy));
                }
                paths.extend(self.0.get(next).map(|next| (*next, path)));
            }
        }
        None
    }

    /// Reports the unknown dependencies and sites of `group`. The graph must contain every group of the cluster.
    pub fn find_unknown_names(&self, group: &Group) -> Vec<GroupConfigIssue> {
        let unknown = group.depends_on.iter().filter(|name| !self.0.contains_key(name)).map(|name| {
            let remedy = match closest_name(name.as_str(), self.0.keys().map(|name| name.as_str())) {
                Some(meant) => format!("did you mean {meant:?}?"),
                None => "apply that group first, or both files together".to_owned(),
            };
            let message = format!("{} depends on unknown group {:?}", group.name, name.as_str());
            GroupConfigIssue::new(btn::UNKNOWN_NAME, &["depends_on"], message, remedy)
        });
        unknown.chain(self.find_unknown_sites(group)).collect()
    }

    /// Sites are not declared anywhere. A site counts as misspelt if no other group uses it, and the group also lacks
    /// a site to which a dependency can move.
    fn find_unknown_sites(&self, group: &Group) -> Vec<GroupConfigIssue> {
        let own = group.sites();
        let required = group.depends_on.iter().filter_map(|name| self.0.get(name)).flat_map(|other| other.sites());
        let missing: BTreeSet<&str> = required.filter(|site| !own.contains(site)).map(SiteName::as_str).collect();
        if missing.is_empty() {
            return Vec::new();
        }
        let others = self.0.values().filter(|other| other.name != group.name);
        let known: BTreeSet<&SiteName> = others.flat_map(|other| other.sites()).collect();
        let remedy =
            format!("use a site of its dependencies ({}), or remove \"site\"", Vec::from_iter(missing).join(", "));
        let issues = group.members.iter().filter_map(|(name, member)| {
            let site = group.site_of(name).filter(|site| !known.contains(site))?;
            let path = match member.site {
                Some(_) => ["members", name.as_str(), "site"],
                None => {
                    ["hosts", group.hosts.iter().find(|(_, host)| host.site.as_ref() == Some(site))?.0.as_str(), "site"]
                }
            };
            let message = format!("member {name} is at unknown site {:?}, which no other group uses", site.as_str());
            Some(GroupConfigIssue::new(btn::UNKNOWN_NAME, &path, message, remedy.clone()))
        });
        issues.collect()
    }
}
