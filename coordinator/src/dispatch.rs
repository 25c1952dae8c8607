//! Sends fenced orders to agents.

pub mod dispatcher;
pub mod peer_checks;
pub mod pending_fences;
pub mod sent_orders;
