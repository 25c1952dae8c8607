//! Keeps exclusive components (services that may run only on the primary) stopped on all other hosts.

pub mod commit_confirmation;
pub mod failsafe;
pub mod removed_groups;
pub mod shutdown;
pub mod start_conditions;
pub mod start_permits;
pub mod stray_processes;
pub mod supervisor;
pub mod watchdog;
