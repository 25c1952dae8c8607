//! Shared helpers for the system tests. They run Baton's real processes on loopback addresses, write group files, and
//! check the output of `baton`.
//!
//! Tests count what a runbook step did from the files that it writes, and never rely on Baton's own reports.

pub mod calls;
pub mod code_blocks;
pub mod contract;
pub mod seed;
pub mod growth;
pub mod manual;
pub mod namespaces;
pub mod procedure;
pub mod receivers;
pub mod search;
pub mod small_disk;
pub mod fake_agent;
pub mod fault_target;
pub mod product_forecast;
mod table;
pub mod verdict;
pub mod world;

pub use world::{CommandOutput, TestInstallation, WAIT_TIMEOUT, eventually};
