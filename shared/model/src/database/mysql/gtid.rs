//! Sets of global transaction IDs, in the notations of MySQL and MariaDB.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The first and the last number of consecutive transactions.
type Interval = (u64, u64);

/// Transaction numbers by origin: a server's UUID and optional tag in MySQL, and `DOMAIN-SERVER` in MariaDB.
///
/// A MariaDB GTID stands for itself and for all earlier transactions of its origin.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GtidSet(BTreeMap<String, Vec<Interval>>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a GTID")]
pub struct InvalidGtid(String);

impl GtidSet {
    fn insert(&mut self, origin: &str, new: Interval) {
        let intervals = self.0.entry(origin.to_owned()).or_default();
        intervals.push(new);
        intervals.sort_unstable();
        intervals.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
    }

    fn intervals(&self) -> impl Iterator<Item = (&str, Interval)> {
        self.0.iter().flat_map(|(origin, intervals)| intervals.iter().map(|interval| (origin.as_str(), *interval)))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn count(&self) -> u64 {
        self.intervals().fold(0, |sum, (_, (first, last))| sum.saturating_add(last - first + 1))
    }

    /// The highest number of an origin, or 0.
    pub fn last_of(&self, origin: &str) -> u64 {
        self.0.get(origin).and_then(|intervals| intervals.last()).map_or(0, |(_, last)| *last)
    }

    pub fn origins(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn union(&self, other: &Self) -> Self {
        let mut all = self.clone();
        other.intervals().for_each(|(origin, interval)| all.insert(origin, interval));
        all
    }

    pub fn minus(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for (origin, (mut first, last)) in self.intervals() {
            for &(from, to) in other.0.get(origin).into_iter().flatten().filter(|(from, _)| *from <= last) {
                if from > first {
                    rest.insert(origin, (first, from - 1));
                }
                first = first.max(to.saturating_add(1));
            }
            if first <= last {
                rest.insert(origin, (first, last));
            }
        }
        rest
    }

    pub fn contains(&self, other: &Self) -> bool {
        other.minus(self).is_empty()
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.minus(other) != *self
    }

    /// Removes the transactions of these origins, with any tag.
    pub fn without_origins(&self, origins: &[&str]) -> Self {
        let mut rest = self.clone();
        rest.0.retain(|own, _| !origins.iter().any(|origin| own == origin || own.split(':').next() == Some(origin)));
        rest
    }

    /// Keeps the origin with the highest number. MariaDB numbers the transactions of a domain across its servers.
    pub fn newest(&self) -> Self {
        let newest = self.0.iter().max_by_key(|(origin, _)| self.last_of(origin));
        Self(newest.map(|(origin, intervals)| (origin.clone(), intervals.clone())).into_iter().collect())
    }

    fn insert_text(&mut self, text: &str) -> Option<()> {
        let Some((uuid, parts)) = text.split_once(':') else {
            let (origin, last) = text.rsplit_once('-').filter(|(origin, _)| is_mariadb_origin(origin))?;
            let last: u64 = last.parse().ok()?;
            if last > 0 {
                self.insert(origin, (1, last));
            }
            return Some(());
        };

        let mut origin = uuid.to_owned();
        for part in parts.split(':') {
            if part.starts_with(|first: char| !first.is_ascii_digit()) {
                origin = format!("{uuid}:{part}");
                continue;
            }
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let interval = (first.parse().ok()?, last.parse().ok()?);
            self.insert(&origin, Some(interval).filter(|(first, last)| (1..=*last).contains(first))?);
        }
        Some(())
    }
}

fn is_mariadb_origin(origin: &str) -> bool {
    origin.split_once('-').is_some_and(|(domain, server)| [domain, server].iter().all(|id| id.parse::<u32>().is_ok()))
}

impl FromStr for GtidSet {
    type Err = InvalidGtid;

    fn from_str(text: &str) -> Result<Self, InvalidGtid> {
        let mut set = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            set.insert_text(part).ok_or_else(|| InvalidGtid(part.to_owned()))?;
        }
        Ok(set)
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (origin, intervals)) in self.0.iter().enumerate() {
            write!(f, "{}{origin}", if index > 0 { "," } else { "" })?;
            if is_mariadb_origin(origin) {
                write!(f, "-{}", self.last_of(origin))?;
                continue;
            }
            for (first, last) in intervals {
                if first == last { write!(f, ":{first}")? } else { write!(f, ":{first}-{last}")? }
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for GtidSet {
    type Error = InvalidGtid;

    fn try_from(text: String) -> Result<Self, InvalidGtid> {
        text.parse()
    }
}

impl From<GtidSet> for String {
    fn from(set: GtidSet) -> Self {
        set.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> GtidSet {
        text.parse().unwrap()
    }

    #[test]
    fn both_notations_are_normalized() {
        for (text, expected, count) in [
            ("", "", 0),
            ("b:1-3:4:9,\na:7", "a:7,b:1-4:9", 6),
            ("a:1-2:load:5-6:8", "a:1-2,a:load:5-6:8", 5),
            ("0-2-57", "0-2-57", 57),
            ("0-1-0", "", 0),
        ] {
            assert_eq!((set(text).to_string().as_str(), set(text).count()), (expected, count));
            assert_eq!(set(expected), set(text));
        }
        for invalid in ["a", "0-1", "0-x-1", "a:0", "a:5-2", "a:1-"] {
            assert!(invalid.parse::<GtidSet>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn difference_and_union_agree_with_sets_of_numbers() {
        let of = |bits: u32| {
            let numbers = (0..6).filter(|bit| bits >> bit & 1 == 1);
            set(&String::from_iter(numbers.map(|bit| format!("a:{},", bit + 1))))
        };
        for (left, right) in (0..64).flat_map(|left| (0..64).map(move |right| (left, right))) {
            assert_eq!(of(left).minus(&of(right)), of(left & !right));
            assert_eq!(of(left).union(&of(right)), of(left | right));
            assert_eq!(of(left).overlaps(&of(right)), left & right != 0);
        }
    }

    #[test]
    fn mariadb_position_is_contained_only_in_its_own_history() {
        let history = set("0-1-100,0-2-150");
        assert!(history.contains(&set("0-1-100")) && history.contains(&set("0-2-120")));
        assert_eq!(set("0-1-105").minus(&history).to_string(), "0-1-105");
        assert_eq!(history.newest(), set("0-2-150"));
    }

    #[test]
    fn origin_is_removed_with_its_tags() {
        assert_eq!(set("a:1:load:2,b:3").without_origins(&["a"]), set("b:3"));
    }
}
