//! The engine: the coordinators' replicated state machine, and the work derived from it.
//!
//! Pure and deterministic. Only [`apply::apply`] changes the replicated state, and [`due::due`] derives the pending
//! work. There is no clock, randomness, I/O or runtime: time arrives as each entry's timestamp. The modules are listed
//! in reading order.

#[macro_use]
mod released_text;

pub mod apply;
pub mod assign;
pub mod audit;
pub mod codec;
pub mod command;
pub mod due;
pub mod invariant;
pub mod level;
pub mod progress;
pub mod connection_check;
pub mod state;
pub mod notifications;
pub mod failure_detection;
