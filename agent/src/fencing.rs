//! Keeps exclusive components stopped on hosts where they must not run.

pub mod start_conditions;
pub mod start_permits;
pub mod stray_processes;
pub mod supervisor;
pub mod watchdog;
