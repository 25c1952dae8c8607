//! Runbook readiness: whether planning and prechecks would succeed if the runbook were started now.

use btn::ErrorCodeClass;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{outcome::Fault, time::Moment};

/// Whether this error, found by a runbook readiness check, is already reported by a separate alert.
pub fn has_own_alert(because: &Fault) -> bool {
    ErrorCodeClass::AlertedSeparately.contains(&because.code)
}

/// The result of a runbook readiness check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum RunbookReadiness {
    Ready,
    NotReady {
        because: Fault,
    },
    /// The runbook was not checked. Either it needs input from an operator, or its preconditions say that it does not
    /// apply in the group's current state.
    NotTried {
        because: String,
    },
}

impl RunbookReadiness {
    /// Whether both results are the same variant, ignoring the reason.
    pub fn has_same_state(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Whether both results have the same variant and reason. Numbers in the reason, such as free disk space, are
    /// ignored because they change with every check.
    pub fn has_same_reason(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ready, Self::Ready) => true,
            (Self::NotReady { because }, Self::NotReady { because: other }) => {
                because.code == other.code && alphabetic_tokens(&because.message).eq(alphabetic_tokens(&other.message))
            }
            (Self::NotTried { because }, Self::NotTried { because: other }) => {
                alphabetic_tokens(because).eq(alphabetic_tokens(other))
            }
            _ => false,
        }
    }
}

fn alphabetic_tokens(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().filter(|word| word.starts_with(char::is_alphabetic))
}

/// The latest result of a runbook readiness check, and the time when the result last changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LatestRunbookReadiness {
    pub since: Moment,
    pub readiness: RunbookReadiness,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_for_not_being_ready_are_compared_ignoring_measured_values() {
        let full = |host: &str, left: &str| RunbookReadiness::NotReady {
            because: Fault::new("BTN-0260", format!("on {host} is needed: 5 GiB, and {left} GiB are free"), ""),
        };
        assert!(full("db1", "1.3").has_same_reason(&full("db1", "1.2")));
        let other = full("db2", "1.3");
        assert!(!full("db1", "1.3").has_same_reason(&other) && full("db1", "1.3").has_same_state(&other));
        let asks = RunbookReadiness::NotTried { because: "it asks for member".to_owned() };
        assert!(!asks.has_same_state(&other) && !asks.has_same_reason(&RunbookReadiness::Ready));
    }
}
