//! The subcommands of `baton-agent`.

pub mod emergency;
pub mod join;
pub mod restart_check;
pub mod self_test;
