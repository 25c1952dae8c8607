//! Invariants of the replicated state, one per file. Tests and the simulator check them after every entry.

use baton_engine::{command::Proposal, state::ReplicatedState};

mod fence_index;
mod bounded;
mod gate;
mod monotonic_counters;
mod lease;
mod level;
mod skip_scope;
mod one_primary;
mod one_run;
mod order;
mod window;

/// An invariant violation and its description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvariantViolation {
    pub invariant: &'static str,
    pub message: String,
}

/// Checks all invariants on the state after an entry, and on the change from `before`.
pub fn check(before: &ReplicatedState, after: &ReplicatedState, entry: &Proposal) -> Vec<InvariantViolation> {
    let mut violations = Vec::new();
    let mut record = |invariant: &'static str, messages: Vec<String>| {
        violations.extend(messages.into_iter().map(|message| InvariantViolation { invariant, message }));
    };
    record("one primary", one_primary::check(before, after));
    record("lease", lease::check(before, after));
    record("one run at a time", one_run::check(after));
    record("order", order::check(after));
    record("authority", fence_index::check(before, after));
    record("gate", gate::check(before, after));
    record("window", window::check(before, after));
    record("counting", monotonic_counters::check(before, after));
    record("bounded", bounded::check(after));
    record("level", level::check(before, after));
    record("named", skip_scope::check(before, after, entry));
    violations
}
