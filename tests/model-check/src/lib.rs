//! Exhaustive model checking of fencing, task dispatch and leases. The checker explores every interleaving of events
//! within stated bounds, and checks the invariants in each state.
//!
//! This finds interleaving bugs that unit tests miss. Baton's seeded simulation samples many large executions, whereas
//! the model checker covers all executions of a small system.
//!
//! The models call Baton's real code wherever it is free of I/O. Each module's header says which parts are only
//! modelled. No agent or leader in a model knows more than a real one could. Each model can disable one safeguard at a
//! time, and a test asserts that the checker then finds the bug. This shows that the model is able to fail.
//!
//! [`orders`] models task dispatch with a leader, deposed leaders, two hosts, and one or two switchovers. It uses the
//! real engine, agent journal and agent decisions.
//!
//! [`lease`] models two hosts and time. It uses the real handling of role assignments, lease renewals and pending role
//! transfers.
//!
//! [`standby_set`] models three database servers with quorum commit. It uses the real handling of the synchronous
//! standby set, of proofs and of preemption.
//!
//! [`availability`] models a primary without a lease while parts of Baton fail, and [`auto_start`] the restart of a
//! service that its agent has stopped. Both use the agent's real state and the leader's real judgement.
//!
//! [`closing`] models a cut-off primary and its successor. It uses the agent's real gate, and the leader's real wait.

pub mod extents;

pub mod procedure;
mod agent;

pub mod orders;
pub mod lease;
pub mod standby_set;
pub mod availability;
pub mod closing;
pub mod auto_start;

pub mod exploration;
pub mod interned;
