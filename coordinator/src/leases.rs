//! Primary leases, the roles that are assigned to hosts, and fencing of the old primary.

pub mod assignments;
pub mod fencing;
pub mod renewal;
pub mod requirements;
pub mod start_steps;
