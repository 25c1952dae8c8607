//! The `pg.follow` action, which makes a PostgreSQL server a standby of another server by the least invasive method
//! that works.
//!
//! The action first starts the server as a standby and checks whether it streams WAL. If it does not, the action uses
//! `pg_rewind` or a new base backup, provided the step allows that. No method discards WAL that the upstream lacks, unless
//! the order permits it.
//!
//! The action does not try to predict which method is needed, because `pg_control` may be stale, and `pg_rewind` has
//! been seen to report "no rewind required" for a diverged server.

use std::{fs, time::Duration};

use baton_macros::async_trait;
use baton_model::{
    action::pg::{PgFollowParams, PgRejoinMethod},
    outcome::{DryRunObservation, Fault},
    replication::slots::MANAGED_PREFIX,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    server::{
        POLL_INTERVAL_MAX,
        closed_standby::wait_until_stuck,
        conninfo::{application_name, conninfo_value},
        missing_socket::MissingSocket,
        open_session,
        recovery_limits::describe_low_limit,
        slots::drop_unneeded,
        state::{StandbyReplicationState, read_confirmed_standby_state, read_standby_state},
        tablespaces::{find_lost_tablespaces, forget_lost_tablespaces},
        tls_options::remove_inherited,
        upstream::UpstreamServerIdentity,
    },
    stop::stop_standby,
    sync_slots::mark_all_unverified,
};
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff, context::is_valid_file_name},
    host::{
        postgres::PgSession,
        postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgServerMode},
    },
};

mod context;
mod copy;
mod copy_limits;
mod discard;
mod diverged_wal;
mod divergence;
mod forecast;
mod host_files;
mod in_place;
mod missing_wal;
mod resume;
mod rewind;
mod stalled_replay;
mod start_failure;

use context::{PgFollowContext, find_server};
use stalled_replay::{WalReplayStallReason, replay_hold};
use start_failure::StandbyStart;

/// How long to wait for a standby to start streaming after it has replayed its local WAL. A standby that is able to
/// follow its upstream starts well within this time.
const STREAMING_TIMEOUT: Duration = Duration::from_secs(20);
/// The action stops waiting this long before the step's timeout, so that it can report a definite outcome.
const REPORT_MARGIN: Duration = Duration::from_secs(2);
/// The `wal_retrieve_retry_interval` to set on the standby. It must be shorter than [`RECEIVER_STABLE_TIME`].
///
/// If the upstream rejects the standby, the WAL receiver restarts at this interval. Baton sees that restart, and so
/// does not mistake the standby for one that is streaming.
pub(super) const WAL_RETRY_INTERVAL: &str = "100ms";
const RECEIVER_STABLE_TIME: Duration = Duration::from_millis(150);
/// How long after fetching a history file a standby may take to stream on the new timeline.
const TIMELINE_SWITCH_TIME: Duration = Duration::from_secs(1);

/// The result of starting a server as a standby of the upstream.
enum StandbyStartOutcome {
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
    async fn is_streaming(&self, session: &PgSession, timeline: u32) -> Result<bool, Fault> {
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
    async fn is_streaming_on_newest_timeline(&self, session: &PgSession) -> Result<bool, Fault> {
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
    async fn join(&self, upstream_identity: &UpstreamServerIdentity) -> Result<StandbyStartOutcome, ActionFailure> {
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
        let conninfo = self.upstream.conninfo.format_primary_conninfo(&self.params.name);
        let mut settings = vec![
            ("primary_conninfo", conninfo.as_str()),
            ("recovery_target_timeline", "latest"),
            ("wal_retrieve_retry_interval", WAL_RETRY_INTERVAL),
        ];
        let now = match status.is_running_standby() {
            true => read_confirmed_standby_state(&open_session(server, &status, context).await?).await?,
            false => StandbyReplicationState::default(),
        };
        // A diverged standby must not connect if the upstream may list it: it would confirm commits that it lacks.
        if let Some(fork) = fork.filter(|fork| now.replayed > *fork && server.is_replication_stopped()) {
            return Ok(Some(self.diverged(now.replayed, fork)));
        }
        let unverified = mark_all_unverified(server);
        if now.upstream.as_ref() != Some(&self.address()) {
            // A standby cannot stream through a slot that its upstream lacks.
            if own != upstream_identity.timeline || !self.has_own_slot().await {
                settings.push(("primary_slot_name", ""));
            }
            settings.extend(unverified.iter().map(|(name, value)| (*name, value.as_str())));
        }
        self.upstream.conninfo.write_passfile(server)?;
        server.write_settings(&status, &settings)?;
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
        let session = open_session(server, &status, context).await?;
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

    async fn needs_restart_for_socket(&self, status: &LocalPgServerStatus) -> bool {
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
    async fn find_lost_tablespace(&self, status: &LocalPgServerStatus) -> Result<Option<String>, Fault> {
        let is_running = status.postmaster().is_some();
        Ok(find_lost_tablespaces(self.server, is_running, Some(&self.upstream), self.context).await?.permanent)
    }

    async fn is_on_timeline(&self, upstream_identity: &UpstreamServerIdentity) -> Result<bool, Fault> {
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

/// Fails for a standby on which a DBA is recovering to a point in time. Following would replay past that point.
fn check_no_recovery_target(server: &LocalPgServer, status: &LocalPgServerStatus) -> Result<(), Fault> {
    if !status.stays_standby() || server.rewind_marker_path().exists() {
        return Ok(());
    }
    let Some(target) = server.recovery_targets().pop() else { return Ok(()) };
    let message = format!("{} is left alone, because {target} is set", server.name);
    let remedy = "When you have finished the recovery, remove the setting, stop the server, and rejoin it.";
    Err(Fault::new(btn::PG_STANDBY_NOT_STARTED, message, remedy))
}

fn next_method(method: PgRejoinMethod) -> PgRejoinMethod {
    match method {
        PgRejoinMethod::Follow => PgRejoinMethod::Rewind,
        PgRejoinMethod::Rewind | PgRejoinMethod::Copy => PgRejoinMethod::Copy,
    }
}

#[async_trait]
impl HostAction for PgFollowParams {
    /// Rejects a standby name with characters that would break the connection string, in which it is used as
    /// `application_name`.
    fn validate(&self) -> Result<(), Fault> {
        if is_valid_file_name(&self.name) {
            return Ok(());
        }
        let message = format!("{:?} is not a valid standby name", self.name);
        Err(Fault::new(btn::INVALID_PARAMS, message, "Use only letters, digits, '.', '-' and '_', as in ${host.name}."))
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        if let Some(server) = in_place::find_empty_server(self, context).await? {
            let target = PgFollowContext::new(self, &server, context).await?;
            target.upstream.identify_system().await?;
            target.check_host_files_are_movable().await?;
            let (data, upstream) = (server.data.display(), target.address());
            let change =
                format!("fill {data} with a copy of {upstream}, including any configuration file or key that it lacks");
            return Ok(DryRunObservation::Differs { change });
        }
        let server = find_server(self, context).await?;
        let status = server.inspect(context.lookup_timeout()).await?;
        let target = PgFollowContext::new(self, &server, context).await?;
        // Commits on a new primary wait for this standby, so do not spend time on a connection to the upstream.
        if context.task().is_some() && (server.is_replication_stopped() || status.mode() == PgServerMode::Down) {
            let change = format!("make {} a standby of {}: {}", server.name, target.address(), status.describe());
            return Ok(DryRunObservation::Differs { change });
        }
        let needs_copy = |damage: &str| DryRunObservation::Differs {
            change: format!("replace all data of {} with a copy of {}: {damage}", server.name, target.address()),
        };
        if let Some(loss) = target.find_lost_tablespace(&status).await? {
            return Ok(needs_copy(&loss));
        }
        // Read the standby's `application_name`, because synchronous replication identifies a standby only by that
        // name.
        let conninfo = server.auto_conf_value("primary_conninfo").unwrap_or_default();
        let is_named = application_name(&conninfo).as_ref() == Some(&self.name);
        let has_current_login =
            target.upstream.conninfo.is_passfile_current() && conninfo_value(&conninfo, "password").is_none();
        let lacks_socket = target.needs_restart_for_socket(&status).await;
        let is_running = status.is_running_standby() && has_current_login && !lacks_socket;
        if is_running && is_named {
            let session = match open_session(&server, &status, context).await {
                Err(fault) if fault.code == btn::PG_LOGINS_FAIL => return Ok(needs_copy(&fault.message)),
                session => session?,
            };
            let needs_restart = read_standby_state(&session).await?.is_paused
                && describe_low_limit(&server, &session, context).await.is_some();
            if !needs_restart && target.is_streaming_on_newest_timeline(&session).await? {
                return Ok(DryRunObservation::InPlace {
                    note: format!("{} follows {}", server.name, target.address()),
                });
            }
        }
        // Connect to the upstream now, so that a dry run detects an unreachable upstream before the primary role has
        // moved.
        let upstream_identity = target.upstream.identify_system().await?;
        let is_configured = conninfo == target.upstream.conninfo.format_primary_conninfo(&self.name);
        if is_running && is_configured && upstream_identity.system == status.control.system {
            let (session, own) = (open_session(&server, &status, context).await?, server.timeline(&status.control));
            // The newest timeline may be an abandoned one from the archive.
            if own == upstream_identity.timeline
                && server.newest_timeline() > own
                && target.is_streaming(&session, own).await?
            {
                return Ok(DryRunObservation::InPlace {
                    note: format!("{} follows {}", server.name, target.address()),
                });
            }
            let fork = target.upstream.find_fork_point(&upstream_identity, own).await?;
            let hold =
                replay_hold(&session, &read_standby_state(&session).await?, (own, fork), &upstream_identity).await?;
            if let Some(hold @ WalReplayStallReason::Delayed) = hold {
                return Ok(DryRunObservation::InPlace { note: target.describe_hold(&hold) });
            }
        }
        let foreign = if upstream_identity.system == status.control.system {
            ""
        } else {
            ", which has a different system identifier"
        };
        let allowed = match self.at_worst {
            PgRejoinMethod::Follow => "",
            PgRejoinMethod::Rewind => "; changes that only it has may be discarded",
            PgRejoinMethod::Copy => "; all of its data may be replaced",
        };
        let warnings = if context.task().is_none() { target.rebuild_warnings().await } else { String::new() };
        let (name, upstream) = (&server.name, target.address());
        let restart = if lacks_socket { "; it is restarted, because its Unix socket is missing" } else { "" };
        let change =
            format!("make {name} a standby of {upstream}{foreign}{restart}{allowed}{warnings}: {}", status.describe());
        Ok(DryRunObservation::Differs { change })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let empty = in_place::find_empty_server(self, context).await?;
        if let Some(server) = &empty {
            let target = PgFollowContext::new(self, server, context).await?;
            let reason = "its data directory is empty or incomplete";
            target.check_discard().await?;
            target.rebuild(&target.upstream.identify_system().await?, reason).await?;
        }
        let server = find_server(self, context).await?;
        let status = server.inspect(context.lookup_timeout()).await?;
        let target = PgFollowContext::new(self, &server, context).await?;
        if status.mode() == PgServerMode::Writable && !status.is_starting() {
            let message =
                format!("cannot make {} a standby while it accepts writes: {}", server.name, status.describe());
            return Err(Fault::new(btn::PG_START_FAILED, message, "Stop it with pg.stop first.").into());
        }
        if empty.is_none() {
            check_no_recovery_target(&server, &status)?;
        }
        let upstream_identity = target.upstream.identify_system().await?;
        let (mut method, mut reason) = (PgRejoinMethod::Follow, String::new());
        if empty.is_some() {
            (method, reason) = (PgRejoinMethod::Copy, "its data directory was empty or incomplete".to_owned());
        } else if upstream_identity.system != status.control.system {
            reason = format!("{} has a different system identifier than {}", target.address(), server.name);
            method = PgRejoinMethod::Copy;
        } else if server.rewind_marker_path().exists() {
            reason = format!("a rewind or copy of {} was interrupted, so it needs a new base backup", server.name);
            method = PgRejoinMethod::Copy;
        } else if let Some(loss) = target.find_lost_tablespace(&status).await? {
            // A repair would fill the bare mount point.
            if self.limit_rebuilds && !self.in_place {
                let message = format!("PostgreSQL server {} cannot be a standby: {loss}", server.name);
                return Err(
                    Fault::new(btn::PG_CANNOT_FOLLOW, message, "Then run \"baton rejoin GROUP MEMBER\".").into()
                );
            }
            (method, reason) = (PgRejoinMethod::Copy, loss);
        }
        let (mut is_damaged, mut may_discard) = (false, empty.is_some());
        while method <= self.at_worst {
            if method > PgRejoinMethod::Follow && !may_discard {
                target.check_discard().await?;
                may_discard = true;
            }
            let obstacle = match method {
                PgRejoinMethod::Follow => None,
                // `pg_rewind` would find nothing to do, and WAL from the upstream may keep the server from starting.
                PgRejoinMethod::Rewind
                    if method < self.at_worst && target.is_on_timeline(&upstream_identity).await? =>
                {
                    // A copy onto a mount point, or with `--delta`, keeps none of the old files.
                    target.save_diverged_wal(&status).await;
                    Some(format!("{reason}, and pg_rewind needs different timelines"))
                }
                PgRejoinMethod::Rewind => match target.rewind().await {
                    // `pg_rewind` needs checksums or `wal_log_hints` and a server that starts, but a base backup needs
                    // neither.
                    Err(ActionFailure::Failed(fault)) if method < self.at_worst => Some(fault.message),
                    rewound => rewound.map(|()| None)?,
                },
                PgRejoinMethod::Copy if empty.is_some() => None,
                PgRejoinMethod::Copy => {
                    target.rebuild(&upstream_identity, &reason).await?;
                    forget_lost_tablespaces(&server).map(|()| None)?
                }
            };
            let outcome = match obstacle {
                // A restore program may have used the wrong backup.
                None if server.control(context.lookup_timeout()).await?.system != upstream_identity.system => {
                    StandbyStartOutcome::Impossible("the restored copy has a different system identifier".to_owned())
                }
                Some(obstacle) => StandbyStartOutcome::Impossible(obstacle),
                None => match target.join(&upstream_identity).await {
                    // Its files are damaged, and only a new copy is sure to replace them.
                    Err(ActionFailure::Failed(fault)) if fault.code == btn::PG_LOGINS_FAIL => {
                        is_damaged = true;
                        StandbyStartOutcome::Impossible(fault.message)
                    }
                    joined => joined?,
                },
            };
            let how = match method {
                PgRejoinMethod::Follow => "as it is",
                PgRejoinMethod::Rewind => "after a rewind",
                PgRejoinMethod::Copy => "as a new copy",
            };
            let done = |summary| ActionSuccess::changed(summary, json!({ "how": how, "why": reason }));
            reason = match outcome {
                StandbyStartOutcome::Streaming => {
                    return Ok(done(format!("{} follows {} {how}", server.name, target.address())));
                }
                StandbyStartOutcome::ReplayHeld(hold @ WalReplayStallReason::Delayed) => {
                    return Ok(done(target.describe_hold(&hold)));
                }
                StandbyStartOutcome::ReplayHeld(hold) => return Err(target.hold_fault(&hold).into()),
                StandbyStartOutcome::Impossible(reason) => reason,
            };
            context.output().line(format!("{}: {reason}", server.name));
            if method == PgRejoinMethod::Copy || context.is_cancelled() {
                break;
            }
            method = if is_damaged { PgRejoinMethod::Copy } else { next_method(method) };
        }
        // Do not advise a method that would be refused. An upstream that is a standby may merely be behind.
        if !may_discard && !context.is_cancelled() && target.upstream.is_in_recovery().await.is_ok_and(|is| !is) {
            target.check_discard().await?;
        }
        let message = format!("PostgreSQL server {} cannot follow {}: {reason}", server.name, target.address());
        let remedy = "To allow pg_rewind, set \"at_worst: rewind\" in the step; to allow a new base backup, set \
         \"at_worst: copy\". Or run the \"rejoin\" runbook.";
        Err(Fault::new(btn::PG_CANNOT_FOLLOW, message, remedy).into())
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        // An earlier attempt may have ended after the standby connected.
        let server = find_server(self, context).await?;
        copy_limits::forget_attempts(&server);
        remove_inherited(context)?;
        if server.has_saved_wal_sources() {
            PgFollowContext::new(self, &server, context).await?.resume_wal_sources().await?;
        }
        Ok(json!({ "how": "as it is", "why": "" }))
    }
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
