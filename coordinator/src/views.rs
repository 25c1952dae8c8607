//! Views for operators and scripts, built from the replicated state and the sessions. They are rebuilt for each request
//! and not cached.

pub mod schedule;
pub mod self_healing;
pub mod cluster;
pub mod stale;
mod expected_down;
mod failover_tests;
pub mod group;
pub mod group_details;
pub mod health;
pub mod fencing_waits;
pub mod notifications;
pub mod plan;
pub mod quarter;
pub mod run;
mod transfer;
mod gate;
pub mod site_move;
pub mod waits;
pub mod way_back;
pub mod run_commands;
