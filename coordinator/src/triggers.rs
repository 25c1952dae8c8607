//! Starts runs without an operator: automatic failovers, repairs and scheduled runs.

pub mod decisions;
pub mod scheduler;
