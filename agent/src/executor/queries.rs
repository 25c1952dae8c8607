//! Handles read-only queries from coordinators: dry runs, discovery, and requests to run a read-only action. The
//! response is lost if the session closes first.

use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use baton_platform::address::HostPort;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;

use super::TaskExecutor;
use crate::{discovery, runner::ActionRunner, state::shared_state::SharedHostState};

/// The kind of read-only query that a coordinator sends about an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOnlyQueryKind {
    /// Report the changes that the action would make.
    DryRun,
    /// Run a read-only action and return its result.
    Sample,
}

impl ReadOnlyQueryKind {
    async fn execute(
        self,
        request: u64,
        performer: &ActionRunner,
        host_state: &SharedHostState,
        action: &Action,
        timeout: TimeSpan,
    ) -> Up {
        let timeout = timeout.to_std();
        match self {
            Self::DryRun => {
                let mut observed = performer.dry_run(action, timeout).await;
                // Fail the dry run if this host may not become primary. It is better to reject the plan now than to
                // halt the run midway. The request does not say which group it is for, so check every group that uses a
                // lease.
                if matches!(observed, Ok(DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. }))
                    && let Err(fault) = host_state.may_take_over(None)
                    && !action.spec().is_read_only()
                {
                    observed = Err(fault);
                }
                Up::Observed(wire::observed(request, &observed))
            }
            Self::Sample => Up::Sampled(wire::sampled(request, &performer.sample(action, timeout).await)),
        }
    }

    fn error_response(self, request: u64, fault: Fault) -> Up {
        match self {
            Self::DryRun => Up::Observed(wire::observed(request, &Err(fault))),
            Self::Sample => Up::Sampled(wire::sampled(request, &Err(fault))),
        }
    }
}

impl TaskExecutor {
    /// Starts handling a read-only query. Unlike tasks, queries are not journaled.
    pub(super) fn start_query(
        &mut self,
        from: String,
        kind: ReadOnlyQueryKind,
        request: u64,
        action: Result<Action, Fault>,
        timeout: TimeSpan,
    ) {
        let (performer, host_state) = (self.options.runner.clone(), self.options.host_state.clone());
        self.spawn_query(&from, kind, request, async move {
            match action {
                Ok(action) => kind.execute(request, &performer, &host_state, &action, timeout).await,
                Err(fault) => kind.error_response(request, fault),
            }
        });
    }

    /// Starts inspecting this host for `baton init`.
    pub(super) fn start_discovery(&mut self, from: &str, coordinator: HostPort, request: u64, timeout: TimeSpan) {
        let runner = self.options.runner.clone();
        self.spawn_query(from, ReadOnlyQueryKind::Sample, request, async move {
            let found = discovery::discover(&runner, &coordinator, timeout.to_std()).await;
            Up::Sampled(wire::sampled(request, &found.map(|found| serde_json::json!(found))))
        });
    }

    fn spawn_query(
        &mut self,
        from: &str,
        kind: ReadOnlyQueryKind,
        request: u64,
        response: impl Future<Output = Up> + Send + 'static,
    ) {
        let Some(up) = self.sessions.get(from).cloned() else { return };
        if self.observing.len() >= self.options.observations_max {
            let fault =
                Fault::new(btn::AGENT_BUSY, "too many concurrent dry runs on this agent", "Retry the plan shortly.");
            return self.send(from, kind.error_response(request, fault));
        }
        self.observations += 1;
        self.observing.spawn(self.observations, async move {
            let message = Some(response.await);
            let _ = up.send(pb::FromAgent { message }).await;
        });
    }
}
