//! The coordinator: the I/O layer around the pure crates.
//!
//! Only the proposer writes the log, only the engine changes state, only the dispatcher sends orders. This crate
//! connects them, and delegates every decision that it can to `baton-engine`, `baton-planner` and `baton-decision`.

// The futures that lead from a request down to a Raft commit are nested deeper than the default limit.
#![recursion_limit = "256"]

pub mod config;
mod blocking;
pub mod proposer;
pub mod admission;
pub mod views;
pub mod api;
pub mod node;
pub mod state;
pub mod agents;
pub mod peers;
pub mod cluster;
pub mod leases;
pub mod dispatch;
pub mod triggers;
pub mod monitoring;
pub mod notifications;
pub mod http;
pub mod authorization;
pub mod leader_task;

#[cfg(test)]
use baton_decision::{GroupSnapshot, definitions};
#[cfg(test)]
#[path = "../decision/src/fixtures.rs"]
mod fixtures;
