//! Converts between protobuf messages and model types, with one file per message family.
//!
//! This crate contains only the conversions and the limits that sender and receiver share.

pub mod fault;
pub mod agent;
pub mod assignment;
pub mod host_resources;
pub mod length;
