//! Sends task commands to agents. Each command carries a fencing token, so that agents can reject a deposed leader.

pub mod dispatcher;
pub mod peer_checks;
pub mod pending_fences;
pub mod sent_orders;
