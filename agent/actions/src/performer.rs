//! Performs actions with this host's policy, secrets and access to the machine. Observations, dry runs and samples,
//! which need no order, are performed here directly; they change nothing. The executor and the guard prepare their
//! actions here too, so the same policy applies to all.

use std::{future::Future, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use baton_model::{
    action::Action,
    outcome::{Fault, Observation},
};
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    action::{Context, ContextOptions, Effect, Failure, Perform},
    clean::{clean_fault, clean_observation},
    host::{Host, blocking, program},
    policy::{Need, Policy, needs},
    secrets::Secrets,
};

/// How long an action may take to end after it was cancelled. Then it is given up.
pub const STOP_PATIENCE: Duration = Duration::from_secs(10);

/// Creates an action that can be performed from a model action. This is [`crate::action::bind`], unless a test brings
/// its own.
pub type Bind = Arc<dyn Fn(&Action) -> Result<Box<dyn Perform>, Fault> + Send + Sync>;

/// What actions need on this host. It is cheap to clone.
#[derive(Clone)]
pub struct Performer {
    /// Replaced on SIGHUP. A running task keeps the policy with which it began.
    pub policy: Arc<ArcSwap<Policy>>,
    pub secrets: Arc<dyn Secrets>,
    pub host: Host,
    pub bind: Bind,
}

impl Performer {
    /// Checks the policy, and then the parameters. A share may take up to `patience` to answer; after that the action
    /// itself has to deal with it.
    pub async fn prepare(&self, action: &Action, patience: Duration) -> Result<Box<dyn Perform>, Fault> {
        let (policy, needs) = (self.policy.load_full(), needs(action));
        match self.host.respondent {
            // A simulated host has no disk that can hang, and no threads.
            Some(_) => policy.check(&needs)?,
            None => policy.check_within(needs, patience).await?,
        }
        (self.bind)(action)
    }

    /// The context for an action without an order.
    pub fn context(&self, timeout: Duration) -> Context {
        Context::new(ContextOptions {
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

    /// Observes, and returns the result shortened and without secrets.
    pub async fn observe(&self, perform: &dyn Perform, timeout: Duration) -> Result<Observation, Fault> {
        let context = self.context(timeout);
        let observed = bounded(timeout, perform.observe(&context)).await;
        let observed = observed.map(|observation| clean_observation(&context, observation));
        observed.map_err(|fault| clean_fault(&context, fault))
    }

    /// Whether the policy allows what the action would do, if only the host shows what that is. A late answer does not
    /// count as a refusal.
    pub async fn permitted(&self, perform: &dyn Perform, timeout: Duration) -> Result<(), Fault> {
        let context = self.context(timeout);
        let told = tokio::time::timeout(timeout, perform.permitted(&context)).await;
        told.unwrap_or(Ok(())).map_err(|fault| clean_fault(&context, fault))
    }

    /// What an action would do, and whether this host allows it.
    pub async fn dry_run(&self, action: &Action, timeout: Duration) -> Result<Observation, Fault> {
        let begun = Instant::now();
        // The time limit is for all parts together.
        let left = || timeout.saturating_sub(begun.elapsed());
        let perform = self.prepare(action, blocking::patience(timeout)).await?;
        let seen = self.observe(perform.as_ref(), left()).await?;
        match seen {
            // Nothing would be done, so no permission is needed.
            Observation::InPlace { .. } => return Ok(seen),
            Observation::Differs { .. } => self.permitted(perform.as_ref(), left()).await?,
            Observation::CannotTell { .. } => {}
        }
        self.has_secrets(action, left()).await?;
        if let Some(path) = perform.program_path() {
            program::check_executable(path, blocking::patience(left())).await?;
        }
        Ok(seen)
    }

    /// Performs an action that only reads, and returns what it found. All other actions are refused here, because
    /// nobody has ordered them.
    pub async fn sample(&self, action: &Action, timeout: Duration) -> Result<Value, Fault> {
        let perform = self.prepare(action, blocking::patience(timeout)).await?;
        if !perform.only_observes() {
            let message = format!("the sample asks for {}, which changes something", action.name());
            return Err(Fault::new("BTN-0439", message, "Mend the group's samples."));
        }
        let context = self.context(timeout);
        let found = ended_in_time(&context, perform.act(&context)).await.ok_or_else(|| {
            let message = format!("{} did not end within {timeout:?}", action.name());
            Fault::new("BTN-0440", message, "Look at what it asks, or sample less often.")
        })?;
        match found {
            Ok(effect) => Ok(context.redactor().redact_value(effect.data)),
            Err(Failure::Failed(fault) | Failure::Unclear(fault)) => Err(clean_fault(&context, fault)),
        }
    }

    /// Checks that this host has the action's secrets, so that a missing one is found in the plan and not after the
    /// role has moved. A late answer does not count as a refusal.
    async fn has_secrets(&self, action: &Action, patience: Duration) -> Result<(), Fault> {
        let all = async {
            for need in needs(action) {
                if let Need::Secret(name) = need {
                    self.secrets.secret(&name).await?;
                }
            }
            Ok(())
        };
        tokio::time::timeout(patience, all).await.unwrap_or(Ok(()))
    }
}

/// The result of an observation. If it takes too long, the result is unknown.
pub async fn bounded(
    patience: Duration,
    observing: impl Future<Output = Result<Observation, Fault>>,
) -> Result<Observation, Fault> {
    tokio::time::timeout(patience, observing).await.unwrap_or_else(|_| {
        let message = format!("the observation did not end within {patience:?}");
        Ok(Observation::CannotTell { why: message })
    })
}

/// `None` if the action did not end soon after it was cancelled. It is dropped then.
pub async fn ended_in_time(
    context: &Context,
    acting: impl Future<Output = Result<Effect, Failure>>,
) -> Option<Result<Effect, Failure>> {
    let acting = std::pin::pin!(acting);
    let patience = async {
        context.cancelled().await;
        tokio::time::sleep(STOP_PATIENCE).await;
    };
    tokio::select! {
        biased;
        ended = acting => Some(ended),
        () = patience => None,
    }
}
