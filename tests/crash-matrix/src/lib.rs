//! The crash matrix runs every shipped runbook with real processes. It kills each party before, during and after each
//! step, and again during recovery. The final external state must match that of a baseline run without faults.
//!
//! This is a separate package because it is also a command, and because the system tests use its logs and its driver.
//! No comparison is relaxed without a reason (see [`end_state::AllowedEndStateDifference`]), and a cell with no kill is never
//! counted as passed.
//!
//! ```text
//! log ─▶ news ─▶ drive ─▶ saboteur ─▶ trial ─▶ results, table
//! party   procedure/* ─▶ world ──────────┘ ▲
//!                          matrix ─▶ series ┘
//! ```

pub mod agent_log;
pub mod log;
pub mod news;
pub mod drive;
pub mod first_orders;

pub mod limits;
pub mod party;
pub mod end_state;
pub mod procedure;
pub mod cell;
pub mod judgement;
pub mod saboteur;
pub mod saboteurs;

pub mod matrix;
pub mod series;
pub mod world;
pub mod trial;

pub mod results;
pub mod table;
pub mod progress;
pub mod gate;
pub mod memory;
pub mod workers;
