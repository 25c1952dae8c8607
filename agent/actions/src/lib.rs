//! The actions that inspect or change a host, and the host access layer that they use.
//!
//! This crate does not decide whether an action may run. The caller handles task dispatch, fencing tokens, leases and
//! the agent's on-disk journal. The modules below are listed in the best order for reading them.

pub mod policy;
pub mod secrets;
pub mod output;
pub mod host;
pub mod action;
pub mod probe;
pub mod sanitize;
pub mod runner;
pub mod discovery;
