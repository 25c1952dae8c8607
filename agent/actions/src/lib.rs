//! All actions and probes by name, and those that span the crates of several subjects.

// Only its implementations of `BindAction` are used.
use baton_agent_files as _;
use baton_agent_host::{
    action::{BindAction as _, HostAction},
    system::supported_actions,
};
use baton_model::{action::Action, outcome::Fault, with_params};

pub mod discovery;
pub mod probe;
mod sql;
#[cfg(test)]
#[path = "../../sqlserver/src/test_support.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod simulated_sql_server;

/// Creates the code that executes an action. Invalid parameters, such as an empty selector or a relative path, fail here
/// with `BTN-0498`, before the host is inspected.
pub fn bind(action: &Action) -> Result<Box<dyn HostAction>, Fault> {
    supported_actions::check(action.spec())?;
    with_params!(action, params => params.bind())
}

#[cfg(test)]
mod test_binder {
    baton_action_kit::test_binder!(SqlExec, SqlQuery, MssqlAgFailover);
}
