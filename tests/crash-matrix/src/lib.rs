//! The crash matrix runs every shipped runbook with real processes. It kills each process before, during and after each
//! step, and again during recovery. The final external state must match that of a baseline run without faults.
//!
//! This is a separate package because it is also a command, and because the system tests use its logs and its driver.
//! No comparison is relaxed without a reason (see [`end_state::AllowedEndStateDifference`]), and a case with no kill is never
//! counted as passed.
//!
//! ```text
//! log ─▶ news ─▶ drive ─▶ saboteur ─▶ trial ─▶ results, table
//! party   procedure/* ─▶ world ──────────┘ ▲
//!                          matrix ─▶ series ┘
//! ```

pub mod agent_log;
pub mod log;
pub mod log_events;
pub mod drive;
pub mod dispatch_observer;

pub mod limits;
pub mod crash_target;
pub mod end_state;
pub mod procedure;
pub mod cell;
pub mod run_checks;
pub mod injector;
pub mod injector_set;

pub mod matrix;
pub mod series;
pub mod environment;
pub mod execution;

pub mod results;
pub mod table;
pub mod progress;
pub mod concurrency;
pub mod work_directory;
pub mod workers;
