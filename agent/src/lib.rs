//! The agent: performs actions on one host, as ordered and fenced by the coordinators.
//!
//! Each order goes through the policy check, the journal, the action, the journal again, and the report. The agent
//! never acts without the journal, and makes no cluster decisions such as choosing the primary. Without an order it
//! only stops components, based on its stored assignments.
//!
//! Read the modules in this order, after the two crates below.

// Sub-crates: `engine/` decides what is allowed, and `actions/` performs it.
pub use baton_agent_actions::{action, host, output, policy, probe, runner, sanitize, secrets};
pub use baton_agent_engine::{assignments, decide, freshness, host_state, interventions, lease, ledger};

pub mod executor;
pub mod session;
pub mod supervision;

pub mod os_service;
#[cfg(test)]
mod test_support;

pub mod config;
pub mod fencing;
pub mod state;
pub mod http;
pub mod commands;
