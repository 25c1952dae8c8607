//! Exhaustive model checking of fencing, task dispatch and leases. The checker explores every interleaving of events
//! within stated bounds, and checks the invariants in each state.
//!
//! This finds interleaving bugs that unit tests miss. The seeded simulation samples many large executions, whereas the
//! model checker covers all executions of a small system. Pure product code is used unchanged, and each module's header
//! says what is only modelled. Each model can disable one safeguard, and a test asserts that the resulting bug is
//! found, because a model that cannot fail proves nothing. No agent or leader in a model knows more than it could in
//! the product.
//!
//! [`orders`] models a leader, deposed leaders, two hosts, and one or two switchovers. It uses the real engine, agent
//! journal and agent decisions.
//!
//! [`lease`] models two hosts and time. It uses the real handling of role assignments, lease renewals and pending role
//! transfers.

pub mod extents;

pub mod procedure;

pub mod orders;
pub mod lease;

pub mod exploration;
pub mod interned;
