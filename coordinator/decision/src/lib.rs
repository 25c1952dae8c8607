//! Decides what Baton does next for a group, and what it would do after a loss. No clock and no I/O.
//!
//! The leader copies what it knows into a [`GroupSnapshot`]. [`assess`] turns that into a [`GroupHealth`], and
//! [`decide()`] chooses the next step. The [`forecast`] calls the same two functions. The engine checks every start again.

pub mod admission;
pub mod definitions;
pub mod evidence;
pub mod failover;
pub mod forecast;
pub mod repairs;

mod crash_loop;
mod decide;
mod health;
mod rejection;
mod snapshot;

pub use decide::{Decision, NextStep, RunRequest, decide};
pub use health::{Failure, GroupHealth, ProposalOutcome, assess};
pub use rejection::{Candidate, DecisionRecord, Obstacle, Rejection};
pub use snapshot::{AgentState, GroupSnapshot, copy_group_state, copy_state_header};

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod tests;
