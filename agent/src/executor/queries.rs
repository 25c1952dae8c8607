//! Handles read-only queries from coordinators: dry runs, discovery, and requests to run a read-only action. The
//! response is lost if the session closes first.

use std::{fs, io, path::PathBuf};

use baton_model::{
    action::Action,
    ids::HostName,
    outcome::{DryRunObservation, Fault},
    replication::ReplicationRole,
    time::TimeSpan,
};
use baton_platform::address::HostPort;
use baton_proto::v1::{self as pb, from_agent::Message as Up};
use baton_wire::agent as wire;
use serde_json::Value;

use super::{ExecutorOptions, TaskExecutor};
use crate::{
    discovery,
    system::{blocking, resources::DiskSpace},
};

/// The disk space that the journal and the files of a run need at least.
const TASK_SPACE_BYTES: usize = 1 << 20;

/// Fails if the disk of the agent's state directory is full, hangs or fails.
async fn check_room_for_tasks(host: &HostName, directory: PathBuf, timeout: TimeSpan) -> Result<(), Fault> {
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
        Fault::new(btn::TASK_DIRECTORY_FAILED, format!("the agent on {host} {problem}, so its tasks may fail"), remedy)
    })
}

/// Runs a sample. A host whose tasks may fail must not look ready, because a failover would rely on it. So the disk's
/// error replaces the result, unless that shows a server that is no standby: alerts and repairs need the primary's state.
async fn sample(options: &ExecutorOptions, action: &Action, timeout: TimeSpan) -> Result<Value, Fault> {
    let sampling = options.runner.sample(action, timeout.to_std());
    if options.runner.host.simulator.is_some() {
        return sampling.await;
    }
    let checking = check_room_for_tasks(&options.host_name, options.state_directory.clone(), timeout);
    let Some(database) = action.spec().database else {
        checking.await?;
        return sampling.await;
    };

    let (room, sampled) = tokio::join!(checking, sampling);
    options.host_state.set_disk_problem(room.as_ref().err().map(|fault| fault.message.clone()));
    let data = sampled?;
    let Err(fault) = room else { return Ok(data) };
    match database.status(&options.host_name, &data, None).map(|status| status.role) {
        Some(ReplicationRole::Primary | ReplicationRole::Standalone | ReplicationRole::Down) => Ok(data),
        Some(ReplicationRole::Standby | ReplicationRole::Unknown) | None => Err(fault),
    }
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
    async fn execute(self, request: u64, options: &ExecutorOptions, action: &Action, timeout: TimeSpan) -> Up {
        match self {
            Self::DryRun => {
                let mut observed = options.runner.dry_run(action, timeout.to_std()).await;
                // Fail the dry run if this host may not become primary. It is better to reject the plan now than to
                // halt the run midway. The request does not say which group it is for, so check every group that uses a
                // lease.
                if matches!(observed, Ok(DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. }))
                    && let Err(fault) = options.host_state.may_take_over(None)
                    && !action.spec().is_read_only()
                {
                    observed = Err(fault);
                }
                Up::Observed(wire::observed(request, &observed))
            }
            Self::Sample => Up::Sampled(wire::sampled(request, &sample(options, action, timeout).await)),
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
        let options = self.options.clone();
        self.spawn_query(&from, kind, request, async move {
            match action {
                Ok(action) => kind.execute(request, &options, &action, timeout).await,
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
