//! The state of the managed systems after a run. It is a set of named values, called facts, that can be compared
//! between runs.
//!
//! A crash test passes only if its facts match those of a run without faults. [`AllowedEndStateDifference`] lists the
//! exceptions, each with a reason. The facts are read from the managed systems, because Baton's own record does not
//! prove what happened.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use serde::{Deserialize, Serialize};

/// The state of the managed databases and applications after a run, as a map from fact name to observed value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedEndState(BTreeMap<String, String>);

/// A way in which a crash test's final state may differ from the fault-free baseline run, with the reason why it is
/// allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AllowedEndStateDifference {
    /// The rule applies to every end-state fact whose name starts with this prefix.
    pub prefix: &'static str,
    pub rule: EndStateToleranceRule,
    pub reason: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndStateToleranceRule {
    /// The value is a count. It may be higher than in the run without faults, but not lower.
    AtLeast,
    /// The value is a count. It may be higher than in the run without faults, but not lower. The string names another
    /// recorded value, which is the largest allowed increase.
    MoreBy(&'static str),
    /// The value is not compared. It is recorded only as the largest allowed increase for a `MoreBy` rule.
    NotCompared,
    /// The value must equal the baseline value or one of the listed values.
    Or(&'static [&'static str]),
    /// The value may be `is` where the run without faults had the value `of`.
    Instead { of: &'static str, is: &'static str },
}

impl AllowedEndStateDifference {
    fn allows(&self, expected: &str, actual: &str, state: &ObservedEndState) -> bool {
        let more = |at_most: u64| match (expected.parse::<u64>(), actual.parse::<u64>()) {
            (Ok(expected), Ok(actual)) => actual >= expected && actual - expected <= at_most,
            _ => false,
        };
        match self.rule {
            EndStateToleranceRule::AtLeast => more(u64::MAX),
            EndStateToleranceRule::MoreBy(fact) => more(state.get(fact).and_then(|by| by.parse().ok()).unwrap_or(0)),
            EndStateToleranceRule::NotCompared => true,
            EndStateToleranceRule::Or(others) => others.contains(&actual),
            EndStateToleranceRule::Instead { of, is } => expected == of && actual == is,
        }
    }
}

impl ObservedEndState {
    /// Records the observed value of a named fact.
    ///
    /// # Panics
    ///
    /// Panics if the fact is already recorded, because one value would be lost.
    pub fn record(&mut self, fact: impl Into<String>, value: impl Display) {
        let (fact, value) = (fact.into(), value.to_string());
        if let Some(earlier) = self.0.insert(fact.clone(), value) {
            panic!("duplicate fact {fact:?}, already recorded as {earlier}");
        }
    }

    /// Records one fact per distinct name, whose value is the number of times that the name occurs.
    pub fn count(&mut self, names: impl IntoIterator<Item = String>) {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for name in names {
            *counts.entry(name).or_default() += 1;
        }
        counts.into_iter().for_each(|(name, count)| self.record(name, count));
    }

    pub fn get(&self, fact: &str) -> Option<&str> {
        self.0.get(fact).map(String::as_str)
    }

    pub fn fact_count(&self) -> usize {
        self.0.len()
    }

    /// Describes each recorded value that differs from `expected`, unless one of the `tolerances` allows the
    /// difference. A missing value counts as 0 only when a tolerance is applied. Otherwise a missing value and 0 are
    /// different.
    pub fn differences(&self, expected: &Self, tolerances: &[AllowedEndStateDifference]) -> Vec<String> {
        let names: BTreeSet<&String> = self.0.keys().chain(expected.0.keys()).collect();
        let differs = |name: &&String| {
            let (expected, actual) = (expected.0.get(*name), self.0.get(*name));
            let or_none = |value: Option<&String>| value.map_or("0", String::as_str).to_owned();
            let allowed = tolerances
                .iter()
                .filter(|tolerance| name.starts_with(tolerance.prefix))
                .any(|tolerance| tolerance.allows(&or_none(expected), &or_none(actual), self));
            expected != actual && !allowed
        };
        let format_value = |value: Option<&String>| value.map_or("missing".to_owned(), |value| format!("{value:?}"));
        names
            .into_iter()
            .filter(differs)
            .map(|name| {
                format!("{name}: {}, baseline {}", format_value(self.0.get(name)), format_value(expected.0.get(name)))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(facts: &[(&str, &str)]) -> ObservedEndState {
        let mut state = ObservedEndState::default();
        facts.iter().for_each(|(fact, value)| state.record(*fact, value));
        state
    }

    #[test]
    fn end_state_mismatch_shows_actual_and_expected_values() {
        let expected = state(&[("role", "db2"), ("starts of POM on pom1", "1")]);
        assert_eq!(expected.differences(&expected, &[]), [""; 0]);
        let actual = state(&[("role", "db1"), ("stops of POM on pom1", "1")]);
        assert_eq!(
            actual.differences(&expected, &[]),
            [
                "role: \"db1\", baseline \"db2\"",
                "starts of POM on pom1: missing, baseline \"1\"",
                "stops of POM on pom1: \"1\", baseline missing"
            ]
        );
    }

    #[test]
    fn allowed_difference_applies_only_to_keys_with_its_prefix() {
        let expected = state(&[("FAILOVER sent", "1"), ("paused", "yes"), ("starts", "1")]);
        let tolerances = [
            AllowedEndStateDifference {
                prefix: "FAILOVER",
                rule: EndStateToleranceRule::AtLeast,
                reason: "a statement that died is sent again",
            },
            AllowedEndStateDifference {
                prefix: "restores",
                rule: EndStateToleranceRule::Instead { of: "DL", is: "D" },
                reason: "a log that holds nothing is not restored",
            },
            AllowedEndStateDifference {
                prefix: "paused",
                rule: EndStateToleranceRule::Or(&["no"]),
                reason: "a dead primary pauses nothing",
            },
        ];
        let difference_count = |facts: &[(&str, &str)]| state(facts).differences(&expected, &tolerances).len();
        assert_eq!(difference_count(&[("FAILOVER sent", "3"), ("paused", "no"), ("starts", "1")]), 0);
        assert_eq!(difference_count(&[("FAILOVER sent", "0"), ("paused", "yes"), ("starts", "1")]), 1);
        assert_eq!(difference_count(&[("paused", "yes"), ("starts", "1")]), 1, "never sent");
        assert_eq!(difference_count(&[("FAILOVER sent", "1"), ("paused", "perhaps"), ("starts", "1")]), 1);
        assert_eq!(difference_count(&[("FAILOVER sent", "1"), ("paused", "yes"), ("starts", "2")]), 1);
        assert_eq!(
            difference_count(&[
                ("FAILOVER sent", "1"),
                ("FAILOVER sent to db3", "1"),
                ("paused", "yes"),
                ("starts", "1")
            ]),
            0
        );
        let loose_stops = [
            AllowedEndStateDifference {
                prefix: "stops",
                rule: EndStateToleranceRule::MoreBy("by leases"),
                reason: "each was a lease that ended",
            },
            AllowedEndStateDifference {
                prefix: "by leases",
                rule: EndStateToleranceRule::NotCompared,
                reason: "of the other",
            },
        ];
        let stops = |stops, leases| state(&[("stops", stops), ("by leases", leases)]);
        let fits = |actual: ObservedEndState| actual.differences(&state(&[("stops", "1")]), &loose_stops).is_empty();
        assert!(fits(stops("1", "0")) && fits(stops("1", "2")) && fits(stops("3", "2")));
        assert!(!fits(stops("0", "2")) && !fits(stops("4", "2")) && !fits(state(&[("stops", "2")])));
        let fine = |of, is| state(&[("restores", is)]).differences(&state(&[("restores", of)]), &tolerances).is_empty();
        assert!(fine("DL", "D") && !fine("DL", "L") && !fine("L", "D") && !fine("", "D"));
    }
}
