//! Sends notifications of alerts and events.

pub mod delivery;
pub mod notifier;
