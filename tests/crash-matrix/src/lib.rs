//! The crash matrix runs every runbook that ships with Baton, using real processes. It kills each process before,
//! during and after each step, and again during recovery. The managed systems must end in the same state as after a run
//! without faults, called the baseline run.
//!
//! Every allowed difference must state its reason (see [`end_state::AllowedEndStateDifference`]). A test case in which
//! nothing was killed never counts as passed.
//!
//! This is a separate package because it is also a command, and because the system tests reuse its log parsing and its
//! run driver.
//!
//! Data flows through the modules as follows:
//!
//! ```text
//! planning: matrix ─▶ series ─▶ execution
//! setup: procedure/* ─▶ environment ─▶ execution
//! running: log ─▶ log_events ─▶ drive ─▶ injector ─▶ execution
//! reporting: execution ─▶ results, table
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
