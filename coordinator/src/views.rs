//! The documents that people and scripts see, made from the replicated state and the sessions. They
//! are made anew each time, and not kept.

pub mod booking;
pub mod cluster;
mod expected_down;
pub mod group;
pub mod health;
pub mod holders;
pub mod notices;
pub mod plan;
pub mod quarter;
pub mod run;
pub mod waits;
pub mod words;

#[cfg(test)]
pub(crate) mod tests;
