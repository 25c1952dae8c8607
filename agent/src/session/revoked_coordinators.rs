//! Tracks coordinators whose certificates are revoked, according to a majority of the coordinators.
//!
//! A majority is needed because a compromised coordinator could otherwise lock out the others. Nothing is persisted:
//! each coordinator repeats its list in every heartbeat response.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use baton_platform::identity::{CertificateSubject, RevocationList};
use parking_lot::Mutex;

/// The coordinators' revocation reports. Clones share state.
#[derive(Debug, Clone)]
pub struct RevokedCoordinators {
    /// The number of coordinators listed in the agent's configuration. The cluster may have gained coordinators since
    /// then.
    coordinators: usize,
    /// The latest report of each coordinator.
    reports: Arc<Mutex<BTreeMap<String, CertificateRevocationReport>>>,
}

#[derive(Debug)]
struct CertificateRevocationReport {
    /// The cluster size according to the coordinator that sent this report.
    coordinators: usize,
    /// The coordinators whose certificates are reported as revoked, each with the revocation time in seconds.
    revoked: HashMap<String, u64>,
    /// The revocation ID for each revoked coordinator, where the revocation has an ID.
    ids: HashMap<String, String>,
}

impl RevokedCoordinators {
    pub fn new(coordinators: usize) -> Self {
        Self { coordinators, reports: Arc::default() }
    }

    /// Records one coordinator's report of the revoked coordinators and the cluster size (0 if unknown). Returns the
    /// coordinators that a majority now reports as revoked.
    pub fn record_report(
        &self,
        from: &str,
        coordinators: usize,
        revoked: HashMap<String, u64>,
        ids: HashMap<String, String>,
    ) -> RevocationList {
        let mut reports = self.reports.lock();
        reports.insert(from.to_owned(), CertificateRevocationReport { coordinators, revoked, ids });
        let mut since: BTreeMap<&String, Vec<u64>> = BTreeMap::new();
        for (name, revoked_at) in reports.values().flat_map(|reports| &reports.revoked) {
            since.entry(name).or_default().push(*revoked_at);
        }
        // Use the median of the reported cluster sizes, so that one compromised coordinator cannot skew the majority
        // threshold.
        let mut cluster_sizes: Vec<usize> = reports.values().map(|reports| reports.coordinators).collect();
        cluster_sizes.sort_unstable();
        let majority = self.coordinators.max(cluster_sizes[(cluster_sizes.len() - 1) / 2]) / 2 + 1;
        let agreed = since.into_iter().filter_map(|(name, mut seconds)| {
            // The coordinators may report different revocation times. Use the latest time T for which a majority
            // reports T or later.
            seconds.sort_unstable_by(|a, b| b.cmp(a));
            let revoked_at = i64::try_from(*seconds.get(majority - 1)?).unwrap_or(i64::MAX);
            Some((format!("coordinator/{name}").parse::<CertificateSubject>().ok()?, revoked_at))
        });
        let votes =
            |name: &String, id: &String| reports.values().filter(|reports| reports.ids.get(name) == Some(id)).count();
        let ids = reports.values().flat_map(|reports| &reports.ids).filter(|(name, id)| votes(name, id) >= majority);
        agreed.collect::<RevocationList>().with_ids(ids.map(|(name, id)| (format!("coordinator/{name}"), id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_revocation_requires_majority() {
        let tracker = RevokedCoordinators::new(3);
        let report = |from: &str, names: &[(&str, u64)]| {
            tracker.record_report(
                from,
                3,
                names.iter().map(|(name, since)| ((*name).to_owned(), *since)).collect(),
                HashMap::new(),
            )
        };
        let revoked = |name: &str, since: i64| {
            RevocationList::from_iter([(format!("coordinator/{name}").parse().expect("a certificate subject"), since)])
        };
        // Coordinator c2 is compromised and falsely reports the other two as revoked.
        assert!(report("c2", &[("c1", 50), ("c3", 50)]).is_empty());
        assert!(report("c1", &[("c2", 60)]).is_empty());
        assert_eq!(report("c3", &[("c2", 60)]), revoked("c2", 60));
        assert_eq!(report("c1", &[("c2", 70)]), revoked("c2", 60), "c3 has not reported the newer revocation yet");
        assert_eq!(report("c3", &[("c2", 70)]), revoked("c2", 70));
        assert!(report("c1", &[]).is_empty());
    }

    #[test]
    fn agent_accepts_revocation_id_only_if_majority_of_coordinators_report_it() {
        let tracker = RevokedCoordinators::new(3);
        let c2 = "baton://coordinator/c2".parse().expect("an identity");
        let report = |from: &str, id: &str| {
            let ids = HashMap::from([("c2".to_owned(), id.to_owned())]);
            tracker
                .record_report(from, 3, HashMap::from([("c2".to_owned(), 60)]), ids)
                .id_of(&c2)
                .map(|id| id.to_string())
        };
        assert_eq!([report("c2", "00000bad"), report("c1", "0000000a")], [None, None]);
        assert_eq!(report("c3", "0000000a").as_deref(), Some("0000000a"));
    }

    #[test]
    fn larger_cluster_needs_more_reports_to_revoke_a_coordinator() {
        let tracker = RevokedCoordinators::new(3);
        let report = |from: &str, coordinators| {
            tracker.record_report(from, coordinators, HashMap::from([("c5".to_owned(), 60)]), HashMap::new())
        };
        assert!(report("c1", 5).is_empty());
        assert!(report("c2", 5).is_empty());
        assert!(!report("c3", 5).is_empty());
        // One coordinator cannot block the revocation by reporting an inflated cluster size.
        assert!(!report("c4", 100).is_empty());
    }
}
