//! Imports the test fixtures of the `baton-agent-actions` crate, including its simulated SQL Server instances.

pub use baton_agent::action::{ActionContext, ActionContextOptions, HostAction, ProgressNote, bind};

#[path = "../../actions/src/action/mssql/test_support.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
pub mod lab;
#[path = "../../actions/src/action/test_support.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
pub mod test_support;
