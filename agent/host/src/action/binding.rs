//! Turns an action's parameters into the code that executes it on a host.

use async_trait::async_trait;
use baton_model::outcome::{DryRunObservation, Fault};
use serde_json::Value;

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction};

/// The parameters of every action implement either this trait or [`HostAction`] itself.
pub trait BindAction<Owner = ()> {
    /// Validates the parameters and creates the action.
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault>;
}

impl<Owner: 'static, T: HostAction<Owner> + Clone + 'static> BindAction<Owner> for T {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        self.validate()?;
        Ok(Box::new(AnyOwner(Box::new(self.clone()))))
    }
}

/// Hides which crate implements an action.
struct AnyOwner<Owner>(Box<dyn HostAction<Owner>>);

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<Owner> HostAction for AnyOwner<Owner> {
    fn validate(&self) -> Result<(), Fault> {
        self.0.validate()
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        self.0.observe(context).await
    }

    async fn check_policy(&self, context: &ActionContext) -> Result<(), Fault> {
        self.0.check_policy(context).await
    }

    fn program_path(&self) -> Option<&str> {
        self.0.program_path()
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        self.0.act(context).await
    }

    async fn act_unverified(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        self.0.act_unverified(context).await
    }

    fn repeatable(&self) -> bool {
        self.0.repeatable()
    }

    fn repeatable_without_check(&self) -> bool {
        self.0.repeatable_without_check()
    }

    fn acts_when_in_place(&self) -> bool {
        self.0.acts_when_in_place()
    }

    fn verifies_effect(&self) -> bool {
        self.0.verifies_effect()
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        self.0.unchanged_data(context).await
    }
}
