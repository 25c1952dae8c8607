//! `replica.catch_up`: brings a standby to the position of the run's proof.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::Signal,
};
use baton_model::{
    action::{pg::PgUpstream, replica::ReplicaCatchUpParams},
    outcome::{DryRunObservation, Fault},
    replication::{ReplicaState, ReplicationPosition},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    CATCH_UP_APPLICATION_NAME, closed_standby, format_position, read_unverified_state, stop_replication::ReplayActivity,
};
use crate::{
    PostgreSql,
    pg::{
        follow::WAL_RETRY_INTERVAL,
        promote::{PROMOTION_POLL_INTERVAL, resolve_conflict},
        server::{
            ConnectedServer,
            catalog_lock::despite_catalog_lock,
            find_and_inspect,
            state::{is_waiting_for_wal, read_replay_lsn},
            upstream::UpstreamClient,
        },
    },
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// How long a standby that has an upstream may be without new WAL before the wait fails.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a standby that was just pointed to a server that has the WAL.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes a standby fetch WAL from `upstream`, under a name that confirms no commit.
pub(super) async fn point_to<'a>(
    upstream: &'a PgUpstream,
    server: &'a LocalPgServer,
    status: &LocalPgServerStatus,
    context: &'a ActionContext,
) -> Result<UpstreamClient<'a>, Fault> {
    let upstream = UpstreamClient::new(server, upstream, context).await?;
    upstream.conninfo.write_passfile(server)?;
    let conninfo = upstream.conninfo.format_primary_conninfo(CATCH_UP_APPLICATION_NAME);
    let settings = [
        ("primary_conninfo", conninfo.as_str()),
        ("primary_slot_name", ""),
        ("wal_retrieve_retry_interval", WAL_RETRY_INTERVAL),
    ];
    server.write_settings(status, &settings)?;
    Ok(upstream)
}

impl ConnectedServer<'_> {
    /// Returns the replay position if it covers `until`.
    async fn position_if_reached(&self, until: &ReplicationPosition) -> Result<Option<ReplicationPosition>, Fault> {
        Ok(Some(self.replay_position(read_replay_lsn(&self.session).await?)).filter(|own| own.covers(until)))
    }

    /// Waits until the standby has replayed `until`. Fails early if it stays connected to no upstream, or is paused or
    /// delayed.
    pub(super) async fn wait_for_replay(&self, until: &ReplicationPosition) -> Result<ReplicationPosition, Fault> {
        let stall_timeout = if self.server.is_replication_stopped() { Duration::ZERO } else { RECONNECT_TIMEOUT };
        self.wait_for_replay_or_stall(until, stall_timeout).await
    }

    async fn wait_for_replay_or_stall(
        &self,
        until: &ReplicationPosition,
        stall_timeout: Duration,
    ) -> Result<ReplicationPosition, Fault> {
        if let Some(reached) = self.position_if_reached(until).await? {
            return Ok(reached);
        }
        let (mut backoff, mut last_conflict_check) = (PollBackoff::up_to(PROMOTION_POLL_INTERVAL), Instant::now());
        let (mut previous, mut last_advance) = (None, Instant::now());
        loop {
            let progress = self.read_recovery_progress().await?;
            let own = self.replay_position(progress.replayed);
            if own.covers(until) {
                return Ok(own);
            }
            let positions = (progress.received, progress.replayed);
            if previous.replace(positions) != Some(positions) {
                last_advance = Instant::now();
            }
            let is_stalled = last_advance.elapsed() >= stall_timeout;
            let obstacle = match progress.activity {
                _ if own.system_id != until.system_id => Some("it has a different system identifier"),
                ReplayActivity::Held if is_stalled => Some("its replay is paused or delayed"),
                ReplayActivity::Idle if self.has_unreplayed_record(&progress) => {
                    // A reload ends the wait for `wal_retrieve_retry_interval`.
                    self.server.signal(&self.status, Signal::HUP)?;
                    None
                }
                ReplayActivity::Idle if is_stalled => Some("it receives no more WAL"),
                // The WAL receiver may be connecting to a host that drops its packets.
                ReplayActivity::Busy
                    if last_advance.elapsed() >= FETCH_TIMEOUT && is_waiting_for_wal(&self.session).await? =>
                {
                    Some("its upstream sends no WAL")
                }
                _ => None,
            };
            last_conflict_check = resolve_conflict(&self.session, last_conflict_check, self.context).await;
            if obstacle.is_some() || !backoff.pause(self.context).await {
                let message = format!(
                    "{} has replayed WAL up to {}, but needs {}: {}",
                    self.server.name,
                    format_position(&own),
                    format_position(until),
                    obstacle.unwrap_or("the step timed out")
                );
                let remedy = "Check the PostgreSQL log on the host, then retry the step or choose another standby.";
                return Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, remedy));
            }
        }
    }

    async fn fetch_wal(&self, upstream: &PgUpstream, until: &ReplicationPosition) -> Result<(), Fault> {
        let upstream = point_to(upstream, &self.server, &self.status, self.context).await?;
        let Err(fault) = self.wait_for_replay_or_stall(until, FETCH_TIMEOUT).await else { return Ok(()) };
        self.server.write_settings(&self.status, &[("primary_conninfo", "")])?;
        // A failed login is the more useful error.
        if !self.context.is_cancelled() {
            upstream.identify_system().await?;
        }
        Err(fault)
    }
}

async fn catch_up(
    params: &ReplicaCatchUpParams,
    until: &ReplicationPosition,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    if status.is_closed_standby() {
        return Ok(closed_standby::catch_up(&server, &status, params.upstream.as_ref(), until, context).await?);
    }

    let standby =
        ConnectedServer::expect((server, status), "standby", LocalPgServerStatus::is_running_standby, context).await?;
    if let Some(upstream) = &params.upstream {
        let is_behind = standby.position_if_reached(until).await?.is_none();
        if is_behind {
            if !standby.server.is_replication_stopped() {
                standby.clear_wal_sources().await?;
            }
            standby.fetch_wal(upstream, until).await?;
        }
        let stopped = standby.stop_replication().await?;
        return Ok(ActionSuccess { changed: stopped.changed.map(|changed| changed || is_behind), ..stopped });
    }
    let position = standby.wait_for_replay(until).await?;
    // This result replaces the standby's earlier one, so it must stay final.
    if standby.server.is_replication_stopped() {
        return Ok(standby.stop_replication().await?);
    }
    let summary = format!("{} has replayed WAL up to {}", standby.server.name, format_position(&position));
    Ok(standby.report(summary, false, ReplicaState { position: Some(position), ..Default::default() })?)
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaCatchUpParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let name = self.server.name();
        let Some(until) = &self.until else {
            return Ok(DryRunObservation::Differs { change: format!("wait until {name} has every commit") });
        };
        let target = format_position(until);
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let has_replayed = !status.is_closed_standby() && {
            let standby =
                ConnectedServer::expect((server, status), "standby", LocalPgServerStatus::is_running_standby, context);
            standby.await?.position_if_reached(until).await?.is_some()
        };
        Ok(match has_replayed {
            true => DryRunObservation::InPlace { note: format!("{name} has replayed {target}") },
            false => DryRunObservation::Differs { change: format!("wait until {name} has replayed {target}") },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let until = self.until.as_ref().ok_or_else(|| super::missing_parameter("until"))?;
        despite_catalog_lock(&self.server, context, || catch_up(self, until, context)).await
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
