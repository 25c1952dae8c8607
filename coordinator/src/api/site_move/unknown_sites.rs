//! Finds misspelt sites, which would silently leave a group out of a site move.
//!
//! Sites are not declared, so `baton apply` cannot tell a misspelt site from a new one. A site move can: it names the
//! two sites that each of its groups needs.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    diagnostic::closest_name,
    group::GroupConfigIssue,
    ids::{MemberName, SiteName},
    lint,
    outcome::Fault,
};
use baton_planner::expand::extract_original;

use super::selection::LocatedGroup;

pub struct UnknownSiteFinder<'a> {
    from: &'a SiteName,
    to: &'a SiteName,
    /// The other sites that only one group uses.
    unknown: BTreeSet<&'a SiteName>,
}

impl<'a> UnknownSiteFinder<'a> {
    pub fn new(from: &'a SiteName, to: &'a SiteName, groups: impl Iterator<Item = &'a LocatedGroup>) -> Self {
        let mut uses: BTreeMap<&SiteName, usize> = BTreeMap::new();
        groups.flat_map(|group| group.definition.sites()).for_each(|site| *uses.entry(site).or_default() += 1);
        uses.retain(|site, count| *count == 1 && ![from, to].contains(site));
        Self { from, to, unknown: uses.into_keys().collect() }
    }

    /// Reports an unknown site that takes the place of the move's source or target in this group.
    pub fn check(&self, group: &LocatedGroup) -> Option<Fault> {
        let (definition, primary_site) = (&group.definition, group.site()?);
        let sites = definition.sites();
        if primary_site == self.from && !sites.contains(self.to) {
            return definition.members.keys().find_map(|member| self.refuse_unknown(group, member, self.to));
        }
        let is_similar = closest_name(primary_site.as_str(), [self.from.as_str()]).is_some();
        let replaces_source = is_similar || sites.contains(self.to) && !sites.contains(self.from);
        replaces_source.then(|| self.refuse_unknown(group, &group.primary, self.from))?
    }

    fn refuse_unknown(&self, group: &LocatedGroup, member: &MemberName, expected: &SiteName) -> Option<Fault> {
        let (definition, source) = (&group.definition, &group.stored.source);
        let site = definition.site_of(member).filter(|site| self.unknown.contains(site))?;
        let key_path = match definition.members[member].site {
            Some(_) => ["members", member.as_str(), "site"],
            None => [
                "hosts",
                definition.hosts.iter().find(|(_, host)| host.site.as_ref() == Some(site))?.0.as_str(),
                "site",
            ],
        };
        let issue = GroupConfigIssue {
            code: btn::UNKNOWN_NAME,
            key_path: key_path.map(str::to_owned).into(),
            message: format!("member {member} is at unknown site {:?}, which no other group uses.", site.as_str()),
            remedy: format!(
                "If you meant {expected}, correct the file and apply it. Otherwise pass --except {}.",
                definition.name
            ),
        };
        let original = extract_original(&source.text);
        let found = lint::to_diagnostic(&source.path, original.as_ref().unwrap_or(&source.text), issue);
        Some(Fault::new(
            btn::GROUP_CANNOT_MOVE,
            format!("{}:{}:{}: {}", found.file, found.line, found.column, found.message),
            found.remedy,
        ))
    }
}
