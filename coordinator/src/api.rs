//! The gRPC services. They authorize the caller, translate the request, and delegate it.

pub mod agent;
pub mod operator;
mod permissions;
mod apply;
mod plan;
mod schedule;
mod group_commands;
mod revoke;
mod drift;
mod confirm;
mod views;
mod members;
mod force_quorum;
mod recover;
mod report_size;
mod report_rate_limit;
mod notifications;
mod response_size;
mod streams;
pub mod peer;
pub mod certificates;
pub mod errors;
