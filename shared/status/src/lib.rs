//! What operators are shown: the views that the coordinators send, and the rules that derive verdicts and alerts from
//! them. Like `baton_model`, this crate is pure. No agent depends on it.

pub mod alert;
pub mod config_drift;
pub mod forecast;
pub mod history;
pub mod quarter;
pub mod verdict;
pub mod view;
