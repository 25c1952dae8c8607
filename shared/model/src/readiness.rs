//! Whether a runbook could do its work if it were started now: what its plan and its prechecks say on an ordinary day.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{outcome::Fault, time::Moment};

/// Reasons that are matters of their own: a member that has not rejoined or was declared lost, an unreachable host, a
/// role that somebody else has moved, hosts that differ, a standby that is not ready.
const TOLD_ANYWAY: [&str; 8] =
    ["BTN-0103", "BTN-0104", "BTN-0133", "BTN-0134", "BTN-0140", "BTN-0178", "BTN-0261", "BTN-0262"];

/// Whether this reason is reported anyway, as a matter of its own.
pub fn is_told_anyway(because: &Fault) -> bool {
    TOLD_ANYWAY.contains(&because.code.as_str())
}

/// The result of checking a runbook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum Readiness {
    Ready,
    NotReady {
        because: Fault,
    },
    /// It cannot be checked today: it needs an input that only an operator knows, or its own rules leave it for another day.
    NotTried {
        because: String,
    },
}

impl Readiness {
    /// Whether both have the same result, for whatever reason.
    pub fn is_alike(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Whether the reason is the same too. Numbers in it do not count, because they change with every check.
    pub fn says_the_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ready, Self::Ready) => true,
            (Self::NotReady { because }, Self::NotReady { because: other }) => {
                because.code == other.code && words(&because.message).eq(words(&other.message))
            }
            (Self::NotTried { because }, Self::NotTried { because: other }) => words(because).eq(words(other)),
            _ => false,
        }
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().filter(|word| word.starts_with(char::is_alphabetic))
}

/// The result of the last check, and since when it has been the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    pub since: Moment,
    pub readiness: Readiness,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_change_with_every_look_are_no_news_and_another_host_is() {
        let full = |host: &str, left: &str| Readiness::NotReady {
            because: Fault::new("BTN-0260", format!("on {host} is needed: 5 GiB, and {left} GiB are free"), ""),
        };
        assert!(full("db1", "1.3").says_the_same(&full("db1", "1.2")));
        let other = full("db2", "1.3");
        assert!(!full("db1", "1.3").says_the_same(&other) && full("db1", "1.3").is_alike(&other));
        let asks = Readiness::NotTried { because: "it asks for member".to_owned() };
        assert!(!asks.is_alike(&other) && !asks.says_the_same(&Readiness::Ready));
    }
}
