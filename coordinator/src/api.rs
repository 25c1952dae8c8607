//! The coordinator's gRPC services. Each service authorizes the caller, translates the request, and delegates the work.

pub mod agent;
pub mod operator;
mod permissions;
mod apply;
mod plan;
mod site_move;
mod schedule;
mod group_commands;
mod group_files;
mod revoke;
mod drift;
mod discovery;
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
