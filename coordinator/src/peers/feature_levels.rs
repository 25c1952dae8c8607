//! Tracks the feature level that each coordinator supports. A feature level is a version of the Raft log format: see
//! [`baton_engine::level`].

use std::{collections::BTreeMap, fmt};

use baton_engine::level::FeatureLevel;
use baton_model::outcome::Fault;
use baton_status::view::FeatureLevelUpgradeBlocker;

/// The feature level (Raft log format version) that each coordinator supports, or `None` if it did not respond.
/// Non-voters are included, because they read the same log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberFeatureLevels(BTreeMap<String, Option<FeatureLevel>>);

impl fmt::Display for MemberFeatureLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reported = self.0.iter().map(|(name, level)| match level {
            Some(level) => format!("{name} {level}"),
            None => format!("{name} unknown"),
        });
        f.write_str(&reported.collect::<Vec<_>>().join(", "))
    }
}

impl MemberFeatureLevels {
    pub fn of<'a>(members: impl Iterator<Item = &'a str>, reported: &BTreeMap<String, FeatureLevel>) -> Self {
        Self(members.map(|name| (name.to_owned(), reported.get(name).copied())).collect())
    }

    /// The highest feature level that all members support. `None` if a member did not respond, because it may run an
    /// older version.
    fn common(&self) -> Option<FeatureLevel> {
        self.0.values().copied().min().flatten()
    }

    /// The level to which the cluster may be raised. A majority of the `voters` suffices for
    /// [`FeatureLevel::OLDEST_LIVE`], because a dead coordinator would otherwise keep the others from serving.
    pub fn attainable(&self, voters: &[&str]) -> Option<FeatureLevel> {
        let floor = FeatureLevel::OLDEST_LIVE;
        let upgraded = voters.iter().filter(|name| self.0.get(**name).is_some_and(|level| *level >= Some(floor)));
        let has_majority = upgraded.count() > voters.len() / 2;
        self.common().filter(|common| *common >= floor).or(has_majority.then_some(floor))
    }

    /// Returns why the named coordinator blocks a cluster upgrade to `level`: it runs an older version, or it did not
    /// respond. Returns `None` if it does not block the upgrade.
    pub fn behind(&self, name: &str, level: FeatureLevel) -> Option<FeatureLevelUpgradeBlocker> {
        match self.0.get(name)? {
            Some(known) if *known >= level => None,
            Some(_) => Some(FeatureLevelUpgradeBlocker::Older),
            None => Some(FeatureLevelUpgradeBlocker::Silent),
        }
    }

    /// Returns the error for a command that requires a higher feature level than the cluster has.
    pub fn unsupported_level_error(&self, level: FeatureLevel) -> Fault {
        let behind = self.0.keys().filter_map(|name| Some(format!("{name} {}", self.behind(name, level)?.as_str())));
        let behind = behind.collect::<Vec<_>>().join(", ");
        Fault::new(
            btn::LEVEL_TOO_LOW,
            format!("some coordinators may not support this change yet: {behind}."),
            "Nothing was changed. Upgrade those coordinators as described in docs/how-to/upgrade.md, then retry.",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(reported: &[(&str, u32)]) -> MemberFeatureLevels {
        let reported = reported.iter().map(|(name, level)| ((*name).to_owned(), FeatureLevel(*level))).collect();
        MemberFeatureLevels::of(["c1", "c2", "c3"].into_iter(), &reported)
    }

    #[test]
    fn cluster_supports_only_features_that_all_members_support() {
        assert_eq!(levels(&[("c1", 3), ("c2", 2), ("c3", 3)]).common(), Some(FeatureLevel(2)));
        assert_eq!(levels(&[("c1", 3), ("c2", 3)]).common(), None);
        // A coordinator that is not a member is ignored.
        assert_eq!(levels(&[("c1", 2), ("c2", 2), ("c3", 2), ("c4", 1)]).common(), Some(FeatureLevel(2)));
        assert_eq!(MemberFeatureLevels::default().common(), None);
    }

    #[test]
    fn majority_raises_cluster_only_to_oldest_live_level() {
        let (floor, newest) = (FeatureLevel::OLDEST_LIVE, FeatureLevel::SUPPORTED);
        let (old, new) = (floor.0 - 1, newest.0);
        for (reported, expected) in [
            (&[("c1", new), ("c2", new), ("c3", new)][..], Some(newest)),
            (&[("c1", new), ("c2", new)], Some(floor)),
            (&[("c1", new), ("c2", floor.0), ("c3", old)], Some(floor)),
            (&[("c1", new), ("c2", old), ("c3", old)], None),
            (&[("c1", new), ("c2", old)], None),
        ] {
            assert_eq!(levels(reported).attainable(&["c1", "c2", "c3"]), expected, "{reported:?}");
        }
        assert_eq!(levels(&[("c1", new), ("c2", old), ("c3", new)]).attainable(&["c1", "c2"]), None, "c3 has no vote");
    }

    #[test]
    fn unsupported_feature_error_names_only_outdated_or_unreachable_members() {
        let message = levels(&[("c1", 2), ("c2", 1)]).unsupported_level_error(FeatureLevel(2)).to_string();
        assert!(
            message.contains("BTN-0188") && message.contains("c2 runs an older version, c3 is unreachable"),
            "{message}"
        );
        assert!(!message.contains("c1"), "{message}");
    }
}
