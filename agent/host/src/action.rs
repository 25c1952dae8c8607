//! Host actions: the operations that the agent performs on its host. Each action can check whether the host is in the
//! desired state, and can bring the host into that state.
//!
//! Every change to a host goes through [`HostAction`]. Actions do not deal with fencing tokens, the task journal or
//! coordinator sessions. The caller decides whether an action may run.

use async_trait::async_trait;
use baton_model::outcome::{DryRunObservation, Fault};
use serde_json::Value;

pub mod check_history;
pub mod context;
pub mod dns;
pub mod exec;
pub mod expect;
pub mod read_only;
pub mod powershell;
mod fence;
pub mod http;
pub mod poll;
pub mod process;
mod binding;
pub mod resources;
pub mod service;
pub mod unreplicated;
pub mod virtual_ip;
pub mod wait;

pub use binding::BindAction;
pub use context::{ActionContext, ActionContextOptions, AttachmentFile, ProgressNote};
pub use poll::PollBackoff;

/// An action bound to its parameters, ready to run on this host.
///
/// If it [is a check](baton_model::action::Action::is_check), `act` performs the check, and only dry runs call `observe`.
///
/// The parameter types belong to `baton_model`. To implement this trait for one, another crate must name a type of its own
/// as the `Owner`.
#[async_trait]
pub trait HostAction<Owner = ()>: Send + Sync {
    /// Rejects invalid parameters without inspecting the host. [`BindAction`] calls this method only if the parameter struct
    /// itself implements this trait. Other actions validate their parameters in their constructors.
    fn validate(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Checks whether the host is already in the desired state. Has no side effects, so dry runs use it too. It may
    /// wait for a response, but not for the state to be reached.
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault>;

    /// Checks that the host's policy allows the action. An action needs to override this method only if it must inspect
    /// the host to find out what it would do.
    async fn check_policy(&self, _context: &ActionContext) -> Result<(), Fault> {
        Ok(())
    }

    /// Returns the path of the program that this action runs, as given in the runbook. A dry run checks that the
    /// program exists.
    fn program_path(&self) -> Option<&str> {
        None
    }

    /// Brings the host to the desired state. Must return soon after [`ActionContext::cancelled`], having stopped all
    /// processes and queries that it started.
    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure>;

    /// Like [`HostAction::act`], for callers that cannot check the effect afterwards. An example is stopping a service
    /// after the primary's lease has expired.
    ///
    /// The action's result must then prove that the action took effect. If it does not, this method fails with
    /// [`btn::STOP_UNCONFIRMED`].
    async fn act_unverified(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        self.act(context).await
    }

    /// Whether the action is safe to run again after a crash left its outcome unknown. This applies only if `observe`
    /// reports that the host is not yet in the desired state. An action that describes a desired state is.
    fn repeatable(&self) -> bool {
        true
    }

    /// Whether the action is safe to run again even if `observe` cannot determine the host's state. This is true if the
    /// action is idempotent or the runbook declares it safe.
    ///
    /// It is not enough that the step has a skip condition, such as the `creates` parameter. Such a step runs again
    /// only if `observe` confirms that the earlier attempt had no effect.
    fn repeatable_without_check(&self) -> bool {
        false
    }

    /// Whether a task runs `act` even if the host is already in the desired state, because the action also has an effect
    /// that `observe` cannot see. Such an action must set [`ActionSuccess::changed`].
    fn acts_when_in_place(&self) -> bool {
        false
    }

    /// Whether `act` returns success only after it has seen the desired state. The executor then omits the observations
    /// that would add nothing but downtime.
    fn verifies_effect(&self) -> bool {
        false
    }

    /// Returns the result data for a step that was skipped because the host was already in the desired state. Later
    /// steps may still read this data through the runbook's `register` key. Has no side effects.
    async fn unchanged_data(&self, _context: &ActionContext) -> Result<Value, Fault> {
        Ok(Value::Null)
    }
}

/// The result of a successful action.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ActionSuccess {
    /// A one-line summary for the operator.
    pub summary: String,
    /// The result data, which a runbook step can save for later steps with `register`.
    pub data: Value,
    /// Whether the action changed anything on the host. If this is `None`, the answer comes from comparing the host's
    /// state before and after the action.
    pub changed: Option<bool>,
}

impl ActionSuccess {
    pub fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), ..Self::default() }
    }

    pub fn changed(summary: String, data: Value) -> Self {
        Self::changed_if(true, summary, data)
    }

    pub fn unchanged(summary: String, data: Value) -> Self {
        Self::changed_if(false, summary, data)
    }

    pub fn changed_if(changed: bool, summary: String, data: Value) -> Self {
        Self { summary, data, changed: Some(changed) }
    }
}

/// Why an action did not succeed. `?` converts a [`Fault`] to `Failed`.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ActionFailure {
    /// The action definitely failed.
    #[error(transparent)]
    Failed(#[from] Fault),
    /// The action may have taken effect, for example if the connection broke during commit. The executor checks the
    /// state, and reports "unknown" if that is inconclusive.
    #[error("{0}")]
    UnknownOutcome(Fault),
}

impl ActionFailure {
    /// Discards whether the outcome is known. Use this only for work that changes nothing.
    pub fn into_fault(self) -> Fault {
        match self {
            Self::Failed(fault) | Self::UnknownOutcome(fault) => fault,
        }
    }
}
