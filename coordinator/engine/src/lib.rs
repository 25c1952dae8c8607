//! The engine: the coordinators' replicated state machine, and the work derived from it.
//!
//! The engine is pure and deterministic. Only [`apply::apply`] changes the replicated state, and [`due::pending_work`]
//! derives the pending work. There is no clock, randomness, I/O or async runtime: time comes from each log entry's
//! timestamp.

pub mod apply;
pub mod assign;
pub mod audit;
pub mod closing;
pub mod codec;
pub mod command;
pub mod due;
pub mod lease;
pub mod level;
pub mod progress;
pub mod connection_check;
mod service_starts;
mod unfinished_work;
pub mod state;
pub mod supersession;
pub mod notifications;
pub mod failure_detection;
