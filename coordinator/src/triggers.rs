//! Starts runs without an operator: automatic failover, repairs and scheduled runs.

pub mod automatic_failover;
pub mod repairs;
pub mod scheduler;
