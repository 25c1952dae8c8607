//! Starts runs without an operator: automatic failover and scheduled runs.

pub mod automatic_failover;
pub mod scheduler;
