//! The actions that inspect or change a host, and the host access layer that they use.
//!
//! This crate does not decide whether an action may run. Task dispatch, fencing tokens, leases and the journal are the
//! caller's responsibility. The modules are listed in reading order.

pub mod policy;
pub mod secrets;
pub mod output;
pub mod host;
pub mod action;
pub mod probe;
pub mod sanitize;
pub mod runner;
