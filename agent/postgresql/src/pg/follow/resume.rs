//! Undoes `replica.stop_replication` once a standby follows its upstream again.

use std::time::Duration;

use baton_agent_host::action::PollBackoff;
use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::context::PgFollowContext;
use crate::pg::server::POLL_INTERVAL_MAX;

/// How long to wait for an upstream that is being promoted in a parallel step.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3);

impl PgFollowContext<'_> {
    /// Enables `restore_command` again. Until the upstream has been promoted, the archive could still supply WAL of the
    /// old primary that the upstream lacks.
    pub(super) async fn resume_wal_sources(&self) -> Result<(), Fault> {
        let (server, context) = (self.server, self.context);
        if let Some(stopped_on) = server.restore_command_disabled_on() {
            let status = server.inspect(context.lookup_timeout()).await?;
            let deadline = Instant::now() + PROMOTION_TIMEOUT.min(context.time_left() / 2);
            let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
            while server.timeline(&status.control) <= stopped_on && !self.is_on_primary_timeline(stopped_on).await? {
                if Instant::now() >= deadline || !backoff.pause(context).await {
                    context.output().line(format!(
                        "restore_command of {} stays off until the next rejoin, because {} has not been promoted",
                        server.name,
                        self.address()
                    ));
                    return Ok(());
                }
            }
            server.enable_restore_command(&status)?;
        }
        server.remove_saved_wal_sources()
    }

    /// A delayed standby reaches the new timeline much later, may need the archive to do so, and confirms no commits.
    pub(super) async fn resume_delayed_wal_sources(&self) -> Result<(), Fault> {
        if self.server.has_saved_wal_sources() {
            self.server.enable_restore_command(&self.server.inspect(self.context.lookup_timeout()).await?)?;
        }
        self.server.remove_saved_wal_sources()
    }

    /// Whether the upstream is a primary on `timeline`, as after a failover that was aborted.
    async fn is_on_primary_timeline(&self, timeline: u32) -> Result<bool, Fault> {
        Ok(!self.upstream.is_in_recovery().await? && self.upstream.identify_system().await?.timeline == timeline)
    }
}
