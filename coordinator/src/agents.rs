//! Sessions with agents.

pub mod role_confirmation;
pub mod sessions;
pub mod silence;
