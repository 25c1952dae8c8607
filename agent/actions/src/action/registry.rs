//! Turns a runbook's `Action` into the code that executes it on a host.

use baton_model::{action::Action, outcome::Fault, with_params};

use super::HostAction;
use crate::host::supported_actions;

/// Creates the `HostAction` that executes an `Action` from a runbook. Invalid parameters (an empty selector, a relative
/// path) fail here with `BTN-0498`, before the host is inspected.
pub fn bind(action: &Action) -> Result<Box<dyn HostAction>, Fault> {
    supported_actions::check(action.spec())?;
    with_params!(action, params => params.bind())
}

/// The parameters of every action implement either this trait or [`HostAction`] itself.
pub(crate) trait BindAction {
    /// Validates the parameters and creates the action.
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault>;
}

impl<T: HostAction + Clone + 'static> BindAction for T {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        self.validate()?;
        Ok(Box::new(self.clone()))
    }
}
