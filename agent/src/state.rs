//! The agent's durable and shared state.

pub mod counters;
pub mod emergency_files;
pub mod journal;
pub mod probe_history;
pub mod role_confirmations;
pub mod shared_state;
