//! The web console of `baton web`, served on the operator's own machine as an alternative to the command line.
//!
//! It makes no decisions: the coordinators report which commands a run accepts, and their effects. Except for the wall
//! display, only the user who started the console has access. Stale data is never shown as current. In reading order:

pub mod backend;
pub mod auth;
mod peer_user;

pub mod route;
pub mod page;
pub mod run_commands;
pub mod plan_requests;

pub mod console;
pub mod wall;
mod stream;
