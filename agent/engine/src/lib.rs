//! The agent's decision logic: what its journal and leases allow on this host. The crate is pure: it has no clock, disk
//! or network access, and the caller passes in the time and carries out the decisions.
//!
//! Read the modules in this order.

pub mod ledger;
pub mod decide;

pub mod assignments;
pub mod lease;
pub mod freshness;
pub mod host_state;
pub mod interventions;
