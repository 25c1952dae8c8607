//! Coordinators whose certificates are revoked, according to a majority of the coordinators.
//!
//! A majority is needed because a compromised coordinator could otherwise shut out the others. Nothing is kept on disk:
//! each coordinator repeats its list in every answer to a heartbeat.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
};

use baton_platform::identity::{Bearer, Revoked};

/// A cheap handle.
#[derive(Debug, Clone)]
pub struct Distrust {
    /// How many coordinators the configuration names. There may be more by now.
    coordinators: usize,
    /// What each coordinator said last.
    said: Arc<Mutex<BTreeMap<String, Said>>>,
}

#[derive(Debug)]
struct Said {
    /// How many coordinators there are, according to this one.
    coordinators: usize,
    /// The coordinators that it calls revoked, each with the second of the revocation.
    revoked: HashMap<String, u64>,
    /// The IDs of those revocations that have one.
    ids: HashMap<String, String>,
}

impl Distrust {
    pub fn new(coordinators: usize) -> Self {
        Self { coordinators, said: Arc::default() }
    }

    /// Takes what a coordinator says now: how many coordinators there are, or 0 if it does not know, and which of them
    /// are revoked. Returns those that a majority calls revoked.
    pub fn hear(
        &self,
        from: &str,
        coordinators: usize,
        revoked: HashMap<String, u64>,
        ids: HashMap<String, String>,
    ) -> Revoked {
        let mut said = self.said.lock().expect("nothing panics while it holds the words");
        said.insert(from.to_owned(), Said { coordinators, revoked, ids });
        let mut since: BTreeMap<&String, Vec<u64>> = BTreeMap::new();
        for (name, second) in said.values().flat_map(|said| &said.revoked) {
            since.entry(name).or_default().push(*second);
        }
        // The median, so that one compromised coordinator cannot make the number very small or very large.
        let mut numbers: Vec<usize> = said.values().map(|said| said.coordinators).collect();
        numbers.sort_unstable();
        let most = self.coordinators.max(numbers[(numbers.len() - 1) / 2]) / 2 + 1;
        let agreed = since.into_iter().filter_map(|(name, mut seconds)| {
            // The latest second that a majority has reached.
            seconds.sort_unstable_by(|a, b| b.cmp(a));
            let second = i64::try_from(*seconds.get(most - 1)?).unwrap_or(i64::MAX);
            Some((format!("coordinator/{name}").parse::<Bearer>().ok()?, second))
        });
        let votes = |name: &String, id: &String| said.values().filter(|said| said.ids.get(name) == Some(id)).count();
        let ids = said.values().flat_map(|said| &said.ids).filter(|(name, id)| votes(name, id) >= most);
        agreed.collect::<Revoked>().with_ids(ids.map(|(name, id)| (format!("coordinator/{name}"), id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_coordinator_shuts_out_nobody_and_most_of_them_do() {
        let distrust = Distrust::new(3);
        let hear = |from: &str, whom: &[(&str, u64)]| {
            distrust.hear(
                from,
                3,
                whom.iter().map(|(name, since)| ((*name).to_owned(), *since)).collect(),
                HashMap::new(),
            )
        };
        let revoked =
            |name: &str, since: i64| Revoked::from_iter([(format!("coordinator/{name}").parse().expect("one"), since)]);
        // c2 is compromised.
        assert!(hear("c2", &[("c1", 50), ("c3", 50)]).is_empty());
        assert!(hear("c1", &[("c2", 60)]).is_empty());
        assert_eq!(hear("c3", &[("c2", 60)]), revoked("c2", 60));
        assert_eq!(hear("c1", &[("c2", 70)]), revoked("c2", 60), "c3 has not heard of it yet");
        assert_eq!(hear("c3", &[("c2", 70)]), revoked("c2", 70));
        assert!(hear("c1", &[]).is_empty());
    }

    #[test]
    fn revocation_id_needs_a_majority() {
        let distrust = Distrust::new(3);
        let c2 = "baton://coordinator/c2".parse().expect("an identity");
        let hear = |from: &str, id: &str| {
            let ids = HashMap::from([("c2".to_owned(), id.to_owned())]);
            distrust.hear(from, 3, HashMap::from([("c2".to_owned(), 60)]), ids).id_of(&c2).map(|id| id.to_string())
        };
        assert_eq!([hear("c2", "00000bad"), hear("c1", "0000000a")], [None, None]);
        assert_eq!(hear("c3", "0000000a").as_deref(), Some("0000000a"));
    }

    #[test]
    fn most_of_a_cluster_that_has_grown_are_more_than_most_of_the_file() {
        let distrust = Distrust::new(3);
        let hear = |from: &str, coordinators| {
            distrust.hear(from, coordinators, HashMap::from([("c5".to_owned(), 60)]), HashMap::new())
        };
        assert!(hear("c1", 5).is_empty());
        assert!(hear("c2", 5).is_empty());
        assert!(!hear("c3", 5).is_empty());
        // One coordinator cannot change this by naming a large number.
        assert!(!hear("c4", 100).is_empty());
    }
}
