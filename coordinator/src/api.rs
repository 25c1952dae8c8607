//! The gRPC services. They check the caller, translate the request, and hand it on.

pub mod agent;
pub mod operator;
pub mod rights;
pub mod host_access;
mod apply;
mod plan;
mod booking;
mod word;
mod revoke;
mod drift;
mod question;
mod documents;
mod members;
mod force;
mod recover;
mod bounds;
mod permits;
mod notices;
mod room;
mod streams;
pub mod peer;
pub mod certificates;
pub mod refusal;
