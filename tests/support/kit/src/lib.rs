//! What the tests of every crate share. It depends on no other crate of Baton.

pub mod config;
pub mod json;
pub mod poll;
#[cfg(unix)]
pub mod postgresql;
pub mod products;
pub mod repository;
