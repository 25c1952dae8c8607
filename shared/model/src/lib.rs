//! The core data model: ids, fencing tokens, groups, runbooks, plans, the commands sent to agents, and their reports.
//!
//! This crate is pure: it has no async runtime, network, clock, randomness or file access, so every decision over these
//! types can be tested with a function call.

pub mod access;
pub mod action;
pub mod assignment;
pub mod audit;
pub mod author;
pub mod backup;
pub mod data_loss;
pub mod database;
pub mod lint;
pub mod diagnostic;
pub mod digest;
pub mod discovery;
pub mod ended_run;
pub mod expression;
pub mod fence;
pub mod group;
pub mod host_resources;
pub mod ids;
mod open_enum;
pub mod order;
pub mod outage;
pub mod outcome;
pub mod parse;
pub mod passwords;
pub mod plan;
pub mod policy;
pub mod readiness;
pub mod rehearsal;
pub mod replication;
pub mod runbook;
pub mod schema;
pub mod size;
pub mod text;
pub mod time;
pub mod yaml;
pub mod notifications;

/// For `#[serde(default = …)]`.
fn default_true() -> bool {
    true
}

/// For `#[serde(skip_serializing_if = …)]`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
