//! The agent performs actions on one host on behalf of the coordinators, and rejects commands with a stale fencing
//! token.
//!
//! For each task, the agent checks the host's policy, records the task in its on-disk journal, and performs the action.
//! It then records the outcome and reports it. It never acts without the journal, and makes no cluster decisions such
//! as choosing the primary. On its own initiative it only stops components, based on its stored role assignments.
//!
//! To read the code, start with the two sub-crates re-exported below, then read the modules in the order listed.

// Sub-crates: `engine/` decides what is allowed, and `actions/` performs it.
pub use baton_agent_actions::{bind, discovery, probe};
pub use baton_agent_engine::{assignments, decide, freshness, host_state, interventions, lease, ledger};
pub use baton_agent_host::{action, output, policy, runner, sanitize, secrets, system};

pub mod executor;
pub mod session;
pub mod supervision;

pub mod os_service;
#[cfg(test)]
mod test_support;

pub mod config;
pub mod daemon;
mod policy_reload;
pub mod startup;
pub mod fencing;
pub mod state;
pub mod http;
pub mod commands;
