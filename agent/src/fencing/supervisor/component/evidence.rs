//! Gathers the evidence that keeps a wrong probe or a wrong group file from stopping a healthy service.

use std::time::Duration;

use baton_agent_postgresql::{
    pg::CommitTester,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};
use baton_model::{
    action::{ActionSpec, Capability, pg::PgServer},
    assignment::{ComponentHealth, HostRole, ProbeEvidence},
    outcome::Fault,
    time::{Moment, TimeSpan},
};

use super::{ComponentRunningState, ComponentSupervisor, RETRY_MAX};
use crate::{assignments::server_of, host_state::RequiredComponentStop, probe::ProbeResult, runner::ActionRunner};

/// As long as the product's own probe waits for a hung server.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The start of a server that is still shutting down forces crash recovery, which empties its unlogged tables.
const CLEAN_SHUTDOWN_WAIT: TimeSpan = TimeSpan::from_secs(60);

async fn can_commit(server: Option<&PgServer>, runner: &ActionRunner) -> bool {
    let Some(server) = server else { return false };
    let commit = async { CommitTester::connect(server, runner, COMMIT_TIMEOUT).await?.commit().await };
    matches!(tokio::time::timeout(COMMIT_TIMEOUT, commit).await, Ok(Ok(_)))
}

async fn inspect(server: &PgServer) -> Result<LocalPgServerStatus, Fault> {
    LocalPgServer::find(server, COMMIT_TIMEOUT).await?.inspect(COMMIT_TIMEOUT).await
}

impl ComponentSupervisor {
    fn evidence(&self) -> ProbeEvidence {
        self.host_state.read(|state, _| state.evidence(&self.recorder.key))
    }

    /// The primary's database server, if this component's probe checks only that.
    fn probed_server(&self) -> Option<PgServer> {
        let (group, component) = &self.recorder.key;
        self.host_state.read(|state, _| {
            let assignment = state.assigned().of(group).filter(|own| own.part == HostRole::Primary)?;
            assignment.supervision.server_probes.get(component)?;
            assignment.components.iter().find_map(server_of)
        })
    }

    /// Runs the probe, and tries a commit if a probe of the server fails.
    pub(super) async fn probe_with_evidence(&mut self) -> ProbeResult {
        let server = self.probed_server().filter(|_| self.performer.host.simulator.is_none());
        let runner = self.performer.clone();

        // Side by side, so that a hung server is detected no later.
        let was_failing = self.evidence().is_failing;
        let (result, mut commits) =
            tokio::join!(self.run_probe(), can_commit(server.as_ref().filter(|_| was_failing), &runner));
        let mut counter = self.health_counter;
        if !was_failing && counter.record(&result) == ComponentHealth::Failed {
            commits = can_commit(server.as_ref(), &runner).await;
        }

        let has_passed = matches!(result, ProbeResult::Healthy(_));
        let is_task_running = *self.host_state.watch_task_running().borrow();
        self.host_state.record_evidence(|state, _| {
            if has_passed {
                return state.record_passed(&self.recorder.key, &self.watched, is_task_running);
            }
            state.update_evidence(&self.recorder.key, |evidence| {
                evidence.is_failing = was_failing || !matches!(result, ProbeResult::Unknown(_));
                evidence.server_commits = commits;
            });
        });
        result
    }

    /// Whether the next task may start the component, which the coordinators should then learn at once.
    pub(super) fn awaits_start(&self) -> bool {
        let history = self.evidence().history;
        history.never_passed || history.stopped_by_agent.is_some()
    }

    /// Whether a shutdown that the agent has requested and abandoned does not end. PostgreSQL cannot cancel one, and
    /// refuses all clients meanwhile.
    pub(super) async fn is_stuck_in_agent_shutdown(&self, server: &PgServer) -> bool {
        let now = Moment(self.recorder.clock.now_unix_ms());
        let stopped = self.host_state.read(|state, _| state.agent_stop_time(&self.recorder.key, now));
        stopped.is_some_and(|stopped| now.since(stopped) >= CLEAN_SHUTDOWN_WAIT)
            && inspect(server).await.is_ok_and(|own| own.is_stopping())
    }

    /// Leaves a running component alone if it ran before the group file forbade that. Returns the pause if it does.
    pub(super) fn spare_if_only_file_forbids(&mut self) -> Option<Duration> {
        if !self.evidence().history.predates_definition {
            return None;
        }
        self.stop_required_since_ms = None;
        let detail = "it ran before the group file was applied, so the agent does not stop it";
        self.report_health(ComponentHealth::Intruding, detail, None);
        Some(self.probe_interval().min(RETRY_MAX))
    }

    /// Leaves a standby alone that someone has promoted while the primary is lost. Returns whether it does.
    pub(super) async fn spare_if_last_server(&mut self) -> bool {
        let key = &self.recorder.key;
        let is_primary_lost = self
            .host_state
            .read(|state, _| state.assigned().of(&key.0).is_some_and(|own| own.supervision.is_primary_lost));
        let is_task_running = *self.host_state.watch_task_running().borrow();
        let has_disk = self.performer.host.simulator.is_none();
        if !is_primary_lost || is_task_running || !has_disk {
            return false;
        }

        let Some(server) = server_of(&self.watched) else {
            let is_stopped_by_command = self
                .watched
                .stop
                .as_ref()
                .is_some_and(|stop| ActionSpec::of(&stop.action).has(Capability::RunsProgram));
            let has_server = self.host_state.read(|state, _| {
                state.assigned().of(&key.0).is_some_and(|own| own.components.iter().any(|own| server_of(own).is_some()))
            });
            return is_stopped_by_command && !has_server && self.host_state.spare_last_server(key);
        };

        // A server that cannot be examined is stopped. So is one that is down, which marks it as a standby.
        inspect(&server).await.is_ok_and(|own| own.postmaster().is_some()) && self.host_state.spare_last_server(key)
    }

    /// A replaced primary is never spared, because it looks the same after a restart as when someone has opened it.
    pub(super) fn add_ways_out(&self, summary: String) -> String {
        let (group, component) = &self.recorder.key;
        let is_replaced = self.host_state.read(|state, _| {
            state.assigned().of(group).is_some_and(|own| own.supervision.replaced_only.contains(component))
        });
        if !is_replaced {
            return summary;
        }
        format!("{summary}; to serve here, move the role back, or first run \"baton-agent take-control {group}\"")
    }

    /// Records that the server is a standby, as the file says, although its stop action cannot tell.
    pub(super) fn record_agreement_with_file(&self) {
        self.host_state.record_evidence(|state, _| {
            state.update_evidence(&self.recorder.key, |own| own.history.predates_definition = false)
        });
    }

    pub(super) fn record_agent_stop(
        &self,
        stopping: &RequiredComponentStop,
        found: Option<&ComponentRunningState>,
        was_healthy: bool,
    ) {
        let was_running = match found {
            Some(ComponentRunningState::Running(_)) => true,
            Some(ComponentRunningState::Stopped(_)) => false,
            Some(ComponentRunningState::Unknown(_) | ComponentRunningState::Unresponsive(_)) | None => was_healthy,
        };
        if was_running {
            self.host_state.record_evidence(|state, now| state.record_agent_stop(&self.recorder.key, stopping, now));
        }
    }
}
