//! The replicated state on this coordinator, and the data derived from it.

pub mod audit_files;
pub mod changes;
pub mod entry_clock;
pub(crate) mod log_errors;
pub mod passwords;
pub mod replica;
pub mod revocation;

pub use baton_decision::definitions;
