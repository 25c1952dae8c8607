//! The agent: performs actions on one host, in the order and under the fence that the coordinators give.
//!
//! Each order passes the policy, the journal, the action, the journal again and the report. There is no way to act
//! without the journal, and no decision about the cluster, such as who is primary. Without an order the agent only ever
//! stops something, according to the assignments on its disk.
//!
//! Read the modules in this order, after the two crates below.

// The crates below: `engine/` decides what is allowed, `actions/` performs it.
pub use baton_agent_actions::{action, clean, host, output, performer, policy, probe, secrets};
pub use baton_agent_engine::{assignments, decide, freshness, host_state, interventions, lease, ledger};

pub mod journal;
pub mod shared_state;

pub mod executor;
pub mod guard;
pub mod conditions;
pub mod permits;
pub mod witnesses;
pub mod session;
pub mod supervision;
pub mod watchdog;

pub mod confirmations;
pub mod distrust;
pub mod metrics;
pub mod http_status;
pub mod service;
pub mod serving;
pub mod tally;
#[cfg(test)]
mod trial;

pub mod configuration;
pub mod join;
pub mod self_test;
