//! Starts a server as a standby of the upstream, and waits until it streams.

use std::{fs, time::Duration};

use baton_agent_host::action::{ActionFailure, PollBackoff};
use baton_model::{outcome::Fault, replication::slots::MANAGED_PREFIX};
use tokio::time::Instant;

use super::{
    WAL_RETRY_INTERVAL,
    context::PgFollowContext,
    copy_limits,
    stalled_replay::{WalReplayStallReason, replay_hold},
    start_failure::StandbyStart,
};
use crate::{
    pg::{
        server::{
            POLL_INTERVAL_MAX,
            closed_standby::wait_until_stuck,
            missing_socket::MissingSocket,
            open_session,
            recovery_limits::describe_low_limit,
            slots::drop_unneeded,
            state::{StandbyReplicationState, read_confirmed_standby_state, read_standby_state},
            tablespaces::find_lost_tablespaces,
            tls_options::remove_inherited,
            upstream::UpstreamServerIdentity,
        },
        stop::stop_standby,
        sync_slots::mark_all_unverified,
    },
    postgres::PgSession,
    postmaster::{LocalPgServerStatus, Lsn},
};

/// How long to wait for a standby to start streaming after it has replayed its local WAL. A standby that is able to
/// follow its upstream starts well within this time.
pub(super) const STREAMING_TIMEOUT: Duration = Duration::from_secs(20);

/// The action stops waiting this long before the step's timeout, so that it can report a definite outcome.
const REPORT_MARGIN: Duration = Duration::from_secs(2);

const RECEIVER_STABLE_TIME: Duration = Duration::from_millis(150);

/// How long after fetching a history file a standby may take to stream on the new timeline.
const TIMELINE_SWITCH_TIME: Duration = Duration::from_secs(1);

/// The result of starting a server as a standby of the upstream.
pub(super) enum StandbyStartOutcome {
    Streaming,
    /// The standby is configured for the upstream, but its WAL replay is delayed, paused or blocked. It will start
    /// streaming once replay continues.
    ReplayHeld(WalReplayStallReason),
    /// The standby cannot replicate from the upstream with its current data. The string gives the reason.
    Impossible(String),
}

impl PgFollowContext<'_> {
    /// Whether the standby is streaming from the upstream on the given timeline. The same WAL receiver process must
    /// stay up for `RECEIVER_STABLE_TIME`.
    pub(super) async fn is_streaming(&self, session: &PgSession, timeline: u32) -> Result<bool, Fault> {
        let first = read_confirmed_standby_state(session).await?;
        let is_ready = first.timeline.and_then(|own| u32::try_from(own).ok()).is_some_and(|own| own >= timeline);
        if !is_ready || first.upstream.as_ref() != Some(&self.address()) {
            return Ok(false);
        }
        tokio::time::sleep(RECEIVER_STABLE_TIME).await;
        let second = read_standby_state(session).await?;
        // Also check that the standby has reached the given timeline. A WAL receiver reports "streaming" even when it
        // is waiting for WAL that does not exist yet.
        let has_wal = self.server.timeline(&self.server.control(self.context.lookup_timeout()).await?) >= timeline;
        Ok(has_wal && second.upstream == first.upstream && second.receiver_pid == first.receiver_pid)
    }

    /// Like [`Self::is_streaming`], but waits for a standby that is just switching to its promoted upstream's timeline.
    pub(super) async fn is_streaming_on_newest_timeline(&self, session: &PgSession) -> Result<bool, Fault> {
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        let deadline = Instant::now() + TIMELINE_SWITCH_TIME;
        while !self.is_streaming(session, self.server.newest_timeline()).await? {
            let history = self.server.data.join(format!("pg_wal/{:08X}.history", self.server.newest_timeline()));
            let age = fs::metadata(history).and_then(|file| file.modified()).ok().and_then(|time| time.elapsed().ok());
            let is_switching = age.is_some_and(|age| age < TIMELINE_SWITCH_TIME) && Instant::now() < deadline;
            if !is_switching || !backoff.pause(self.context).await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts the server as a standby and waits until it streams. The upstream may be promoted in the meantime.
    pub(super) async fn join(
        &self,
        upstream_identity: &UpstreamServerIdentity,
    ) -> Result<StandbyStartOutcome, ActionFailure> {
        let mut upstream_identity = upstream_identity.clone();
        loop {
            if let Some(outcome) = self.join_timeline(&upstream_identity).await? {
                match outcome {
                    StandbyStartOutcome::Streaming => {
                        copy_limits::forget_attempts(self.server);
                        remove_inherited(self.context)?;
                        self.resume_wal_sources().await?;
                    }
                    StandbyStartOutcome::ReplayHeld(WalReplayStallReason::Delayed) => {
                        self.resume_delayed_wal_sources().await?;
                    }
                    StandbyStartOutcome::ReplayHeld(_) | StandbyStartOutcome::Impossible(_) => {}
                }
                return Ok(outcome);
            }
            upstream_identity = self.upstream.identify_system().await?;
        }
    }

    /// Returns `None` if the upstream has left the timeline of `upstream_identity`, or the standby has reached a timeline
    /// that is not yet the upstream's or must be started again.
    async fn join_timeline(
        &self,
        upstream_identity: &UpstreamServerIdentity,
    ) -> Result<Option<StandbyStartOutcome>, ActionFailure> {
        let (server, context) = (self.server, self.context);
        let known_timeline = server.newest_timeline().max(upstream_identity.timeline);
        let mut status = server.inspect(context.lookup_timeout()).await?;
        let own = server.timeline(&status.control);
        let fork = self.upstream.find_fork_point(upstream_identity, own).await?;
        if let Some(fork) = fork {
            self.check_timeline_switch(&status, own, fork).await?;
        }

        if self.needs_restart_for_socket(&status).await {
            context.output().line(format!("restarting {}, whose Unix socket is missing", server.name));
            status = stop_standby(server, context).await?;
        }
        let status = match fork {
            Some(fork) => self.clear_torn_record(status, own, fork).await?,
            None => status,
        };

        let now = match status.is_running_standby() {
            true => read_confirmed_standby_state(&open_session(server, &status, context).await?).await?,
            false => StandbyReplicationState::default(),
        };
        // A diverged standby must not connect if the upstream may list it: it would confirm commits that it lacks.
        if let Some(fork) = fork.filter(|fork| now.replayed > *fork && server.is_replication_stopped()) {
            return Ok(Some(self.diverged(now.replayed, fork)));
        }

        self.write_upstream(&status, &now, own == upstream_identity.timeline).await?;
        if now.is_held_to_timeline {
            context.output().line(format!("restarting {}, to apply recovery_target_timeline = latest", server.name));
            stop_standby(server, context).await?;
        }

        let started = tokio::select! {
            started = self.start_standby() => started?,
            Some(diverged) = self.find_divergence_while_closed(own, fork) => return Ok(Some(diverged)),
        };
        let status = match started {
            StandbyStart::Running(status) => *status,
            StandbyStart::RecoveryFailed(cause) => {
                return Ok(Some(StandbyStartOutcome::Impossible(format!("its recovery fails: {cause}"))));
            }
        };
        self.wait_until_streaming(&status, upstream_identity, (own, fork), known_timeline).await
    }

    /// Points the server's configuration at the upstream.
    async fn write_upstream(
        &self,
        status: &LocalPgServerStatus,
        now: &StandbyReplicationState,
        is_same_timeline: bool,
    ) -> Result<(), Fault> {
        let server = self.server;
        let conninfo = self.upstream.conninfo.format_primary_conninfo(&self.params.name);
        let mut settings = vec![
            ("primary_conninfo", conninfo.as_str()),
            ("recovery_target_timeline", "latest"),
            ("wal_retrieve_retry_interval", WAL_RETRY_INTERVAL),
        ];

        let unverified = mark_all_unverified(server);
        if now.upstream.as_ref() != Some(&self.address()) {
            // A standby cannot stream through a slot that its upstream lacks.
            if !is_same_timeline || !self.has_own_slot().await {
                settings.push(("primary_slot_name", ""));
            }
            settings.extend(unverified.iter().map(|(name, value)| (*name, value.as_str())));
        }

        self.upstream.conninfo.write_passfile(server)?;
        server.write_settings(status, &settings).map(drop)
    }

    /// Returns like [`Self::join_timeline`]. The standby has started on timeline `own`, which the upstream left at `fork`.
    async fn wait_until_streaming(
        &self,
        status: &LocalPgServerStatus,
        upstream_identity: &UpstreamServerIdentity,
        (own, fork): (u32, Option<Lsn>),
        known_timeline: u32,
    ) -> Result<Option<StandbyStartOutcome>, ActionFailure> {
        let (server, context) = (self.server, self.context);
        let session = open_session(server, status, context).await?;
        let (mut last_progress, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
        let mut before = Lsn::default();
        loop {
            let streams = self.is_streaming(&session, upstream_identity.timeline).await?;
            // On a timeline in between, the fork point that decides about divergence is a later one.
            let is_in_between = || (own + 1..upstream_identity.timeline).contains(&server.timeline(&status.control));
            if !streams && (server.newest_timeline() > known_timeline || is_in_between()) {
                return Ok(None);
            }

            let now = read_standby_state(&session).await?;
            let StandbyReplicationState { replayed, is_paused, .. } = now;
            if is_paused && let Some(limit) = describe_low_limit(server, &session, context).await {
                context.output().line(format!("restarting {}, which has paused its replay: {limit}", server.name));
                stop_standby(server, context).await?;
                return Ok(None);
            }

            let ahead = if streams && own == upstream_identity.timeline {
                ahead_of_upstream(own, replayed, &self.upstream.identify_system().await?)
            } else {
                None
            };
            if streams && ahead.is_none() {
                if is_paused {
                    context.output().line(format!("{} receives WAL, but its replay is paused", server.name));
                }
                // Failing to drop unused replication slots is not fatal, because the standby is already streaming.
                if let Err(fault) = drop_unneeded(server, &self.upstream, &session, context).await {
                    context.output().line(format!("cannot drop unused replication slots: {fault}"));
                }
                return Ok(Some(StandbyStartOutcome::Streaming));
            }

            if replayed != std::mem::replace(&mut before, replayed) {
                last_progress = Instant::now();
            }
            // WAL beyond the fork point means that the standby has diverged, but only if it is still on its own
            // timeline. On any later timeline, that WAL came from the upstream.
            let is_own = own < upstream_identity.timeline && server.timeline(&status.control) == own;
            if let Some(fork) = fork.filter(|fork| is_own && replayed > *fork) {
                return Ok(Some(self.diverged(replayed, fork)));
            }

            match replay_hold(&session, &now, (own, fork), upstream_identity).await? {
                // Report delayed replay (`recovery_min_apply_delay`) only once the standby has stopped streaming. A
                // standby that still streams is about to reconnect, or to lose its connection to the old upstream.
                Some(hold @ WalReplayStallReason::Delayed) if now.upstream.is_none() => {
                    return Ok(Some(StandbyStartOutcome::ReplayHeld(hold)));
                }
                // Keep waiting if a query blocks replay, because PostgreSQL cancels that query after
                // `max_standby_streaming_delay`.
                Some(hold @ WalReplayStallReason::Blocked(_)) if context.time_left() > REPORT_MARGIN => {
                    context.progress(self.describe_hold(&hold), None);
                    last_progress = Instant::now();
                }
                Some(hold) if last_progress.elapsed() >= STREAMING_TIMEOUT || context.time_left() <= REPORT_MARGIN => {
                    return Ok(Some(StandbyStartOutcome::ReplayHeld(hold)));
                }
                Some(_) | None => {}
            }

            if last_progress.elapsed() >= STREAMING_TIMEOUT || !backoff.pause(context).await {
                if ahead.is_none() && !context.is_cancelled() {
                    self.check_wal_is_missing(&session).await?;
                }
                return Ok(Some(StandbyStartOutcome::Impossible(match ahead {
                    Some(end) => format!(
                        "it has local WAL up to {replayed}, but the WAL of {} ends at {end} on the same timeline",
                        self.address()
                    ),
                    None => format!(
                        "it is not streaming from {} (see its server log for the reason, usually WAL that \
                         is no longer available)",
                        self.address()
                    ),
                })));
            }
        }
    }

    pub(super) async fn needs_restart_for_socket(&self, status: &LocalPgServerStatus) -> bool {
        MissingSocket::find_repairable(self.server, status, self.context).await.is_some()
    }

    /// Whether the standby streams through a slot of the site's own, which the upstream still has. Left unused, that slot
    /// would retain WAL until the disk is full.
    async fn has_own_slot(&self) -> bool {
        match self.server.configured_value("primary_slot_name") {
            Some(slot) if !slot.starts_with(MANAGED_PREFIX) => self.upstream.has_physical_slot(&slot).await,
            _ => false,
        }
    }

    /// A diverged standby gets no WAL, so it never opens if it needs more for that.
    async fn find_divergence_while_closed(&self, timeline: u32, fork: Option<Lsn>) -> Option<StandbyStartOutcome> {
        let fork = fork?;
        let (status, end) = wait_until_stuck(self.server, self.context).await.ok()?;
        (self.server.timeline(&status.control) == timeline && end > fork).then(|| self.diverged(end, fork))
    }

    /// Describes a tablespace that only a new copy can restore.
    pub(super) async fn find_lost_tablespace(&self, status: &LocalPgServerStatus) -> Result<Option<String>, Fault> {
        let is_running = status.postmaster().is_some();
        Ok(find_lost_tablespaces(self.server, is_running, Some(&self.upstream), self.context).await?.permanent)
    }

    pub(super) async fn is_on_timeline(&self, upstream_identity: &UpstreamServerIdentity) -> Result<bool, Fault> {
        let control = self.server.control(self.context.lookup_timeout()).await?;
        Ok(self.server.timeline(&control) == upstream_identity.timeline)
    }

    fn diverged(&self, replayed: Lsn, fork: Lsn) -> StandbyStartOutcome {
        let upstream = self.address();
        StandbyStartOutcome::Impossible(format!("it has local WAL up to {replayed}, but {upstream} diverged at {fork}"))
    }
}

/// If this server has more WAL than its upstream on the same timeline, returns the upstream's end-of-WAL LSN.
///
/// This happens when two servers are promoted independently from the same point and get the same timeline id. The
/// server that is ahead still appears to stream, because it requests a WAL segment that both servers have.
fn ahead_of_upstream(own: u32, replayed: Lsn, upstream_identity: &UpstreamServerIdentity) -> Option<Lsn> {
    (own == upstream_identity.timeline && replayed > upstream_identity.end).then_some(upstream_identity.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a standby that was ahead of its primary was reported as healthy, although it had commits that
    /// the primary never had.
    #[test]
    fn standby_ahead_of_upstream_on_same_timeline_is_detected() {
        let upstream_identity = UpstreamServerIdentity { system: 1, timeline: 2, end: Lsn(500) };
        assert_eq!(ahead_of_upstream(2, Lsn(501), &upstream_identity), Some(Lsn(500)));
        assert_eq!(ahead_of_upstream(2, Lsn(500), &upstream_identity), None);
        assert_eq!(
            ahead_of_upstream(1, Lsn(501), &upstream_identity),
            None,
            "the timeline history decides for a different timeline"
        );
    }
}
