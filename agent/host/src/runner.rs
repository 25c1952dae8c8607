//! Runs actions on this host, subject to its policy and with its secrets.
//!
//! State checks, dry runs and queries of replication status change nothing, so they run here directly, without the
//! coordinator dispatching a task. The task executor and the supervisor also prepare their actions here, so the same
//! policy applies to all actions.

use std::{future::Future, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess, HostAction},
    policy::{Policy, PolicyRequirement, policy_requirements},
    sanitize::{sanitize_fault, sanitize_observation},
    secrets::SecretProvider,
    system::{HostServiceEnvironment, blocking, program},
};

/// How long a cancelled action may take to finish before it is abandoned.
pub const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds an executable action from an action definition. This is `baton_agent_actions::bind`, unless a test substitutes
/// its own.
pub type ActionFactory = Arc<dyn Fn(&Action) -> Result<Box<dyn HostAction>, Fault> + Send + Sync>;

/// Prepares and runs actions with this host's policy, secrets and host access. Cheap to clone.
#[derive(Clone)]
pub struct ActionRunner {
    /// The host's current policy, which is replaced on SIGHUP. A running task keeps the policy that it started with.
    pub policy: Arc<ArcSwap<Policy>>,
    pub secrets: Arc<dyn SecretProvider>,
    pub host: HostServiceEnvironment,
    pub bind: ActionFactory,
}

impl ActionRunner {
    /// Checks an action against the policy, validates its parameters, and returns it in executable form.
    ///
    /// The policy check waits at most `timeout` for a path on an unresponsive network share. It then checks the path as
    /// written, and leaves it to the action to report the I/O error.
    pub async fn prepare(&self, action: &Action, timeout: Duration) -> Result<Box<dyn HostAction>, Fault> {
        let (policy, needs) = (self.policy.load_full(), policy_requirements(action));
        match self.host.simulator {
            // Check the policy directly on a simulated host, which has no disk that can hang and no threads.
            Some(_) => policy.check(&needs)?,
            None => policy.check_with_timeout(needs, timeout).await?,
        }
        (self.bind)(action)
    }

    /// Builds the context for an action that runs outside any task, such as a dry run or a replication sample.
    pub fn context(&self, timeout: Duration) -> ActionContext {
        ActionContext::new(ActionContextOptions {
            task: None,
            directory: None,
            run_directory: None,
            policy: self.policy.load_full(),
            secrets: self.secrets.clone(),
            host: self.host.clone(),
            timeout,
            cancel: CancellationToken::new(),
            progress: None,
        })
        .expect("without a directory nothing is opened")
    }

    /// Runs an action's read-only state check, and returns the result with secrets redacted and errors truncated.
    pub async fn observe(&self, perform: &dyn HostAction, timeout: Duration) -> Result<DryRunObservation, Fault> {
        let context = self.context(timeout);
        let observed = observation_or_timeout(timeout, perform.observe(&context)).await;
        let observed = observed.map(|observation| sanitize_observation(&context, observation));
        observed.map_err(|fault| sanitize_fault(&context, fault))
    }

    /// Checks the policy for resources that the action can identify only by inspecting the host. The action itself
    /// performs this check. Returns `Ok` if the check times out.
    pub async fn check_permitted(&self, perform: &dyn HostAction, timeout: Duration) -> Result<(), Fault> {
        let context = self.context(timeout);
        let result = tokio::time::timeout(timeout, perform.check_policy(&context)).await;
        result.unwrap_or(Ok(())).map_err(|fault| sanitize_fault(&context, fault))
    }

    /// Reports what an action would do, and whether this host allows it.
    pub async fn dry_run(&self, action: &Action, timeout: Duration) -> Result<DryRunObservation, Fault> {
        let started = Instant::now();
        // The timeout covers all phases of the dry run together.
        let remaining = || timeout.saturating_sub(started.elapsed());
        let perform = self.prepare(action, blocking::io_timeout(timeout)).await?;
        let observation = self.observe(perform.as_ref(), remaining()).await?;
        match observation {
            // The host is already in the desired state, so the action would change nothing and needs no permission.
            DryRunObservation::InPlace { .. } => return Ok(observation),
            DryRunObservation::Differs { .. } => self.check_permitted(perform.as_ref(), remaining()).await?,
            DryRunObservation::CannotTell { .. } => {}
        }
        self.check_secrets(action, remaining()).await?;
        if let Some(path) = perform.program_path() {
            program::check_executable(path, blocking::io_timeout(remaining())).await?;
        }
        Ok(observation)
    }

    /// Runs a read-only action that queries replication status, and returns its data. Any other action is rejected,
    /// because it may run only as a task dispatched by the coordinator.
    pub async fn sample(&self, action: &Action, timeout: Duration) -> Result<Value, Fault> {
        let perform = self.prepare(action, blocking::io_timeout(timeout)).await?;
        if !action.is_check() {
            let message = format!("cannot collect the replication sample: {} is not a read-only action", action.name());
            return Err(Fault::new(btn::SAMPLE_NOT_READ_ONLY, message, "Correct \"samples\" in the group file."));
        }
        let context = self.context(timeout);
        let result = run_until_abandoned(&context, perform.act(&context)).await.ok_or_else(|| {
            let message = format!(
                "cannot collect the replication sample: action {} did not finish within {timeout:?}",
                action.name()
            );
            Fault::new(btn::SAMPLE_TIMED_OUT, message, "Check why the sampled action is slow, or sample less often.")
        })?;
        match result {
            Ok(effect) => Ok(context.redactor().redact_value(effect.data)),
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => {
                Err(sanitize_fault(&context, fault))
            }
        }
    }

    /// Checks that this host has the action's secrets, so that a missing one is found during planning instead of in the
    /// middle of a switchover. A timeout does not count as a failure.
    async fn check_secrets(&self, action: &Action, timeout: Duration) -> Result<(), Fault> {
        let all = async {
            for need in policy_requirements(action) {
                if let PolicyRequirement::Secret(name) = need {
                    self.secrets.secret(&name).await?;
                }
            }
            Ok(())
        };
        tokio::time::timeout(timeout, all).await.unwrap_or(Ok(()))
    }
}

/// Runs an observation with a timeout. On timeout the result is unknown.
pub async fn observation_or_timeout(
    timeout: Duration,
    observing: impl Future<Output = Result<DryRunObservation, Fault>>,
) -> Result<DryRunObservation, Fault> {
    tokio::time::timeout(timeout, observing).await.unwrap_or_else(|_| {
        let message = format!("the observation timed out after {timeout:?}");
        Ok(DryRunObservation::CannotTell { why: message })
    })
}

/// Runs an action. Returns `None`, and drops the action, if it does not finish soon after cancellation.
pub async fn run_until_abandoned(
    context: &ActionContext,
    acting: impl Future<Output = Result<ActionSuccess, ActionFailure>>,
) -> Option<Result<ActionSuccess, ActionFailure>> {
    let acting = std::pin::pin!(acting);
    let timeout = async {
        context.cancelled().await;
        tokio::time::sleep(CANCEL_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        ended = acting => Some(ended),
        () = timeout => None,
    }
}
