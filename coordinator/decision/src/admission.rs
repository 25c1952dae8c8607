//! Decides whether a run may start, before any service is stopped. The rules apply to runs started by operators,
//! schedules, drills and automatic failover, and to the periodic readiness check.
//!
//! [`observation`] derives the evidence about a plan, and [`rules`] evaluates it.

pub mod consent;
pub mod permanent_slots;
pub mod plan_checks;
pub mod prechecks;
pub mod readiness;
pub mod role_drift;
pub mod unattended_promotion;

mod maintenance;
mod observation;
mod rules;

pub use observation::GroupObservation;
pub use rules::{RunAdmissionDecision, RunAdmissionEvidence, RunTrigger};
