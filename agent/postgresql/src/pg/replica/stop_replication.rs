//! `replica.stop_replication`: disconnects a standby from its upstream and its WAL archive, and reports where its WAL
//! ends. It runs during the outage, and never contacts the upstream.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::{self, Signal},
};
use baton_model::{
    action::replica::ReplicaStopReplicationParams,
    outcome::{DryRunObservation, Fault},
    replication::{ReplicaState, WAL_AGE_KEY},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{CATCH_UP_APPLICATION_NAME, closed_standby, format_position, quorum, read_unverified_state};
use crate::{
    PostgreSql,
    pg::{
        hung_restore::despite_hung_restore_command,
        promote::{PROMOTION_POLL_INTERVAL, resolve_conflict},
        server::{
            ConnectedServer, catalog_lock::despite_catalog_lock, conninfo::application_name, find_and_inspect,
            state::read_config_error, torn_record::has_complete_record, wal_reader::find_wal_end,
        },
    },
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

const SETTINGS_QUERY: &str = "SELECT current_setting('primary_conninfo'), current_setting('restore_command'),
    current_setting('synchronous_standby_names'), current_setting('recovery_min_apply_delay') <> '0'";

/// `pg_stat_wal_receiver` would miss a WAL receiver that is still connecting.
const PROCESSES_QUERY: &str = "SELECT max(pid) FILTER (WHERE backend_type = 'startup'),
    max(wait_event) FILTER (WHERE backend_type = 'startup'), max(pid) FILTER (WHERE backend_type = 'walreceiver')
    FROM pg_stat_get_activity(NULL)";

const POSITIONS_QUERY: &str =
    "SELECT coalesce(pg_last_wal_receive_lsn(), '0/0')::text, coalesce(pg_last_wal_replay_lsn(), '0/0')::text";

/// How long replay may take before the final position is read from the WAL files instead.
const REPLAY_WAIT: Duration = Duration::from_millis(1500);

/// What a standby's startup process is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplayActivity {
    /// It replays WAL, or waits for the WAL receiver.
    Busy,
    /// No source had more WAL, and it waits to try them again.
    Idle,
    /// Replay is paused or delayed.
    Held,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecoveryProgress {
    startup_pid: Option<i32>,
    receiver_pid: Option<i32>,
    pub activity: ReplayActivity,
    pub received: Lsn,
    pub replayed: Lsn,
}

/// Saves and clears the settings through which a standby gets WAL, given their values. Returns whether any was set.
pub(super) fn write_cleared_sources(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    [conninfo, restore_command, standby_names]: [&str; 3],
    context: &ActionContext,
) -> Result<bool, Fault> {
    let is_temporary = application_name(conninfo).as_deref() == Some(CATCH_UP_APPLICATION_NAME);
    let site_conninfo = Some(conninfo).filter(|conninfo| !conninfo.is_empty() && !is_temporary);
    let run = context.task().map(|task| task.run.to_string());
    server.save_wal_sources(status, site_conninfo, run.as_deref(), !restore_command.is_empty())?;
    let (blocking, mut settings) = (quorum::blocking_standby_names(), vec![("primary_conninfo", "")]);
    if !restore_command.is_empty() {
        settings.push(("restore_command", ""));
    }
    // A promotion can replace a non-empty value without a checkpoint.
    if standby_names.is_empty() {
        settings.push(("synchronous_standby_names", &blocking));
    }
    server.write_settings(status, &settings)?;
    Ok(!conninfo.is_empty() || !restore_command.is_empty())
}

impl ConnectedServer<'_> {
    pub(super) async fn read_recovery_progress(&self) -> Result<RecoveryProgress, Fault> {
        // Read the positions last, so that they are at least as recent as the activity.
        let processes = self.session.row(PROCESSES_QUERY, &[]).await?;
        let positions = self.session.row(POSITIONS_QUERY, &[]).await?;
        let lsn = |column: usize| positions.get::<_, &str>(column).parse().unwrap_or_default();
        let activity = match processes.get(1) {
            Some("RecoveryRetrieveRetryInterval") => ReplayActivity::Idle,
            Some("RecoveryPause" | "RecoveryApplyDelay") => ReplayActivity::Held,
            _ => ReplayActivity::Busy,
        };
        let (startup_pid, receiver_pid) = (processes.get(0), processes.get(2));
        Ok(RecoveryProgress { startup_pid, receiver_pid, activity, received: lsn(0), replayed: lsn(1) })
    }

    /// Signals an auxiliary process, which `pg_terminate_backend` refuses to do.
    async fn signal_child(&self, pid: Option<i32>, signal: Signal) -> Result<(), Fault> {
        let Some(pid) = pid else { return Ok(()) };
        let mut process = self.status.processes.iter().find(|process| process.pid == pid).cloned();
        if process.is_none() {
            let status = self.server.inspect(self.context.lookup_timeout()).await?;
            process = status.processes.into_iter().find(|process| process.pid == pid);
        }
        process.map_or(Ok(()), |process| self.server.signal_process(&process, signal))
    }

    /// Whether WAL that the standby has received still contains a record to replay. The startup process is briefly
    /// idle in that state after the WAL receiver exits.
    pub(super) fn has_unreplayed_record(&self, progress: &RecoveryProgress) -> bool {
        let timeline = || self.server.timeline(&self.status.control);
        progress.received > progress.replayed
            && has_complete_record(&self.server, timeline(), progress.replayed, progress.received).unwrap_or(true)
    }

    /// Clears the settings through which the standby gets WAL. Returns whether any was set, and whether the standby is
    /// delayed.
    pub(super) async fn clear_wal_sources(&self) -> Result<(bool, bool), Fault> {
        let row = self.session.row(SETTINGS_QUERY, &[]).await?;
        let changed = write_cleared_sources(
            &self.server,
            &self.status,
            [0_usize, 1, 2].map(|column| row.get(column)),
            self.context,
        )?;
        self.wait_until_wal_sources_are_cleared().await?;
        Ok((changed, row.get(3)))
    }

    /// A server that ignores the reload would reconnect, and confirm commits after it has reported a final position.
    async fn wait_until_wal_sources_are_cleared(&self) -> Result<(), Fault> {
        let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(PROMOTION_POLL_INTERVAL));
        loop {
            let row = self.session.row(SETTINGS_QUERY, &[]).await?;
            if row.get::<_, &str>(0).is_empty() && row.get::<_, &str>(1).is_empty() {
                return Ok(());
            }
            if started.elapsed() >= quorum::RELOAD_TIMEOUT || !backoff.pause(self.context).await {
                let cause = read_config_error(&self.session).await?;
                let message = format!(
                    "cannot stop replication on {}: a reload did not clear primary_conninfo and restore_command{}",
                    self.server.name,
                    cause.map(|cause| format!(" ({cause})")).unwrap_or_default()
                );
                let remedy = "Correct the configuration files, and check that the server's command line sets neither \
                    value. Then retry the step.";
                return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy));
            }
        }
    }

    /// Returns where replay will end, if it has not yet. Before it can start a WAL receiver, the startup process must
    /// replay those records, and so handles the reload. Only a `restore_command` that is running could still add WAL.
    async fn find_unreplayed_end(&self, progress: &RecoveryProgress) -> Result<Option<Lsn>, Fault> {
        if processes::all().await?.iter().any(|process| Some(process.parent) == progress.startup_pid) {
            return Ok(None);
        }
        let timeline = self.server.timeline(&self.status.control);
        find_wal_end(&self.server, timeline, progress.replayed, progress.received, self.context).await
    }

    /// Waits until the WAL receiver is gone. Returns the end of WAL, and whether replay has yet to reach it. Returns
    /// `None` if replay is paused or delayed.
    async fn wait_for_end_of_wal(&self) -> Result<Option<(Lsn, bool)>, Fault> {
        // Signal the startup process directly. If it is idle afterwards, it reloads before it starts a WAL receiver.
        self.signal_child(self.read_recovery_progress().await?.startup_pid, Signal::HUP).await?;
        let (mut backoff, mut last_conflict_check) = (PollBackoff::up_to(PROMOTION_POLL_INTERVAL), Instant::now());
        let mut previous: Option<RecoveryProgress> = None;
        let mut next_scan = Instant::now() + REPLAY_WAIT;
        loop {
            let progress = self.read_recovery_progress().await?;
            let had_no_receiver = previous.is_some_and(|previous| previous.receiver_pid.is_none());
            let is_stable = previous.replace(progress) == Some(progress);
            match (progress.receiver_pid, progress.activity) {
                // A reload does not stop the WAL receiver while replay is paused or behind.
                (Some(_), _) => self.signal_child(progress.receiver_pid, Signal::TERM).await?,
                (None, ReplayActivity::Held) if is_stable => return Ok(None),
                (None, ReplayActivity::Idle) if self.has_unreplayed_record(&progress) => {
                    self.signal_child(progress.startup_pid, Signal::HUP).await?;
                }
                (None, ReplayActivity::Idle) if is_stable => return Ok(Some((progress.replayed, false))),
                (None, ReplayActivity::Busy) if had_no_receiver && Instant::now() >= next_scan => {
                    if let Some(end) = self.find_unreplayed_end(&progress).await? {
                        return Ok(Some((end, true)));
                    }
                    next_scan = Instant::now() + REPLAY_WAIT;
                }
                (None, _) => {}
            }
            last_conflict_check = resolve_conflict(&self.session, last_conflict_check, self.context).await;
            if !backoff.pause(self.context).await {
                let cause = match progress.receiver_pid {
                    Some(pid) => format!("its WAL receiver (pid {pid}) is still running"),
                    None => format!("replay is still in progress at {}", progress.replayed),
                };
                let message = format!("replication on {} did not stop in time: {cause}", self.server.name);
                return Err(Fault::new(
                    btn::PG_START_FAILED,
                    message,
                    "Check the PostgreSQL log, then retry the step.",
                ));
            }
        }
    }

    pub(super) async fn stop_replication(&self) -> Result<ActionSuccess, Fault> {
        let (changed, is_delayed) = self.clear_wal_sources().await?;
        let end = self.wait_for_end_of_wal().await?.filter(|_| !is_delayed);
        let (name, position) = (&self.server.name, end.map(|(end, _)| self.replay_position(end)));
        let is_replaying = end.is_some_and(|(_, is_replaying)| is_replaying);
        let summary = match &position {
            Some(position) if is_replaying => {
                format!("stopped replication on {name} at {}, which it has not replayed yet", format_position(position))
            }
            Some(position) => format!("stopped replication on {name} at {}", format_position(position)),
            None => format!("stopped replication on {name}; it has no final position, as replay is paused or delayed"),
        };
        self.report(
            summary,
            changed,
            ReplicaState { is_final: end.is_some(), position, is_delayed, is_replaying, ..Default::default() },
        )
    }
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaStopReplicationParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        Ok(match status.is_running_standby() && server.is_replication_stopped() {
            true => DryRunObservation::InPlace { note: format!("replication on {} is stopped", server.name) },
            false => {
                let change = format!("stop replication on {}: {}", server.name, status.describe());
                DryRunObservation::Differs { change }
            }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let stop = || async {
            let (server, status) = find_and_inspect(&self.server, context).await?;
            let mut stopped = if status.is_closed_standby() && !status.is_promotion_requested() {
                closed_standby::stop_replication(&server, &status, context).await?
            } else {
                let found = (server.clone(), status);
                let standby =
                    ConnectedServer::expect(found, "standby", LocalPgServerStatus::is_running_standby, context);
                standby.await?.stop_replication().await?
            };

            // That WAL may have confirmed the old primary's role, which a successor must wait out.
            if let Some(age) = server.wal_age() {
                stopped.data[WAL_AGE_KEY] = (age.as_millis() as u64).into();
            }
            Ok(stopped)
        };
        despite_hung_restore_command(&self.server, context, || despite_catalog_lock(&self.server, context, &stop)).await
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        read_unverified_state(&self.server, context).await
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn verifies_effect(&self) -> bool {
        true
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
