//! The coordinator: the shell around the pure crates.
//!
//! Only the proposer writes the log, only the engine changes state, only the dispatcher sends
//! orders. This crate connects them, and leaves every decision to `baton-engine` and
//! `baton-planner` that these can make. Read in this order:

// The futures that lead from a request down to a Raft commit are nested deeper than the default limit.
#![recursion_limit = "256"]

pub mod config;
pub mod greetings;
pub mod addresses;
pub mod roster;
mod aside;
pub mod audit;
pub mod replica;
pub mod log_time;
pub mod peer_clocks;
pub mod levels;
pub mod proposer;
pub mod definitions;
pub mod trial;
pub mod demands;
pub mod probes;
pub mod sessions;
pub mod revocation;
pub mod confirmation;
pub mod notices;
pub mod dry_run;
pub mod admission;
pub mod start;
pub mod automatic;
pub mod adoption;
pub mod readiness;
pub mod stopwatch;
mod backup;
pub mod recovery;
pub mod anew;
pub mod leader;
pub mod views;
pub mod api;
pub mod metrics;
pub mod http_status;
mod log_failure;
mod bootstrap;
mod estranged;
pub mod node;
pub mod turn;
