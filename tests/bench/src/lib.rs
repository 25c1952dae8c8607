//! Measurement utilities: percentiles, the results table, and a process's memory and CPU usage.
//!
//! This is a separate library so that its tests do not compile the cluster code.

pub mod sample;
pub mod table;
pub mod usage;
