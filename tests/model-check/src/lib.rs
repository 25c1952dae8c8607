//! Exhaustive model checking of fencing, dispatch and leases: every interleaving of events within stated bounds, with
//! the invariants checked in each state.
//!
//! This finds interleaving bugs that unit tests miss. The seeded simulation samples many large executions; this covers
//! all executions of a small system. Pure product code is used unchanged, and each module's header says what is only
//! modelled. Each model can disable one safeguard, and a test asserts that the resulting bug is found, because a model
//! that cannot fail proves nothing. No agent or leader in a model knows more than it could in the product.
//!
//! - [`orders`]: a leader and deposed leaders, two hosts, one or two switchovers; real engine, ledger and agent
//!   decisions.
//! - [`lease`]: two hosts and time; real handling of assignments, renewals and waiting transfers.

pub mod extents;

pub mod procedure;

pub mod orders;
pub mod lease;

pub mod exploration;
pub mod interned;
