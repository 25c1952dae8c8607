//! The simulation's invariants, one per file. They are checked after every event, against the simulated hosts' true
//! state and the committed Raft entries, never against a single process's view. The module [`leave`] lists the
//! situations in which an invariant is not guaranteed.

pub mod agreement;
pub mod liveness;
pub mod evidence;
pub mod exclusive;
pub mod intent;
pub mod durability;
pub mod leave;
pub mod at_most_once;
pub mod one_primary;
pub mod one_run;
pub mod order;
pub mod site_move;
pub mod supersession;
pub mod accurate_outcomes;

/// The invariant names that a simulation result can report. A failure with any other name, such as a panic or a failure
/// to start, is not an invariant violation.
pub const INVARIANT_NAMES: [&str; 16] = [
    "agreement",
    "ends",
    "evidence",
    "exclusive",
    "forecast",
    "intent",
    "kept",
    "no dead end",
    "no lost commit",
    "once",
    "one primary",
    "one run",
    "order",
    "protection",
    "site order",
    "truth",
];

/// A violated invariant, with a description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvariantViolation {
    pub invariant: String,
    pub what: String,
}

impl InvariantViolation {
    pub fn new(invariant: &str, what: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), what: what.into() }
    }
}
