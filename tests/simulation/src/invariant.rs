//! The invariants, one file each, which are checked after every event. They judge by what happened on the simulated
//! hosts and by what all coordinators have committed together, never by what one process believes. [`leave`] has the
//! exceptions, of which nothing is promised.

pub mod agreement;
pub mod ends;
pub mod evidence;
pub mod exclusive;
pub mod intent;
pub mod kept;
pub mod leave;
pub mod once;
pub mod one_primary;
pub mod one_run;
pub mod order;
pub mod truth;

/// The names of the promises in a verdict. A failure by any other name (a panic, a world
/// that does not start) says nothing about them.
pub const PROMISES: [&str; 11] = [
    "agreement",
    "ends",
    "evidence",
    "exclusive",
    "intent",
    "kept",
    "once",
    "one primary",
    "one run",
    "order",
    "truth",
];

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: String,
    pub what: String,
}

impl Violation {
    pub fn new(invariant: &str, what: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), what: what.into() }
    }
}
