//! Handles read-only queries from coordinators: dry runs, discovery, and requests to run a read-only action. The
//! response is lost if the session closes first.

use std::{fs, io, path::PathBuf};

use baton_model::{
    action::Action,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use baton_platform::address::HostPort;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;

use super::TaskExecutor;
use crate::{
    discovery,
    host::{blocking, resources::DiskSpace},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

/// The disk space that the journal and the files of a run need at least.
const TASK_SPACE_BYTES: usize = 1 << 20;

/// Fails if the disk of the agent's state directory is full, hangs or fails.
async fn check_room_for_tasks(directory: PathBuf, timeout: TimeSpan) -> Result<(), Fault> {
    let file = directory.join("space-check");
    let place = directory.display().to_string();
    let checked = blocking::run_blocking_io(blocking::io_timeout(timeout.to_std()), move |call| {
        if DiskSpace::of(&directory, call)?.free_bytes >= TASK_SPACE_BYTES as u64 {
            return Ok(());
        }
        // Root may still use the reserved blocks.
        let written = fs::write(&file, vec![0; TASK_SPACE_BYTES]);
        written.and(fs::remove_file(&file))
    });
    checked.await.map_err(|error| {
        let (problem, remedy) = match error.kind() {
            io::ErrorKind::StorageFull => {
                (format!("has no free disk space in {place}"), "Free some space on that disk.")
            }
            _ => (format!("cannot use {place} ({error})"), "Check that disk."),
        };
        Fault::new(btn::TASK_DIRECTORY_FAILED, format!("the agent {problem}, so it can run no task"), remedy)
    })
}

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
        let state_directory = self.options.state_directory.clone();
        self.spawn_query(&from, kind, request, async move {
            // A host that can run no task must not look ready: a failover would rely on it.
            let room = match kind == ReadOnlyQueryKind::Sample && performer.host.simulator.is_none() {
                true => check_room_for_tasks(state_directory, timeout).await,
                false => Ok(()),
            };
            match room.and(action) {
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

    pub(super) fn start_probe_trial(&mut self, from: &str, message: pb::Sample) {
        let runner = self.options.runner.clone();
        self.spawn_query(from, ReadOnlyQueryKind::Sample, message.request, async move {
            let trial = super::probe_trial::run(&runner, &message.params, TimeSpan(message.timeout_ms).to_std()).await;
            Up::Sampled(wire::sampled(message.request, &trial.map(|trial| serde_json::json!(trial))))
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
