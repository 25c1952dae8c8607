//! Shared helpers for the system tests: an installation of real processes on loopback, its hosts, group files, and the
//! output of `baton`. Side effects are counted from the files that they leave, never from Baton's reports.

pub mod calls;
pub mod seed;
pub mod growth;
pub mod manual;
pub mod namespaces;
pub mod procedure;
pub mod search;
pub mod small_disk;
pub mod fake_agent;
pub mod fault_target;
mod table;
pub mod world;

pub use world::{CommandOutput, TestInstallation, WAIT_TIMEOUT, eventually};
