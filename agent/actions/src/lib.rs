//! Everything that observes or changes a host: the actions, and the host access layer below them.
//!
//! The modules are listed in reading order. Orders, fences, leases and the journal are deliberately absent: the caller
//! decides whether an action may run.

pub mod policy;
pub mod secrets;
pub mod output;
pub mod host;
pub mod action;
pub mod probe;
pub mod sanitize;
pub mod runner;
