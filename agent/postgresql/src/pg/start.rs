//! The `pg.start` action, which starts a server in a given role.

use std::{mem::ManuallyDrop, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::{
        processes::Signal,
        services::{self, ServiceManager},
    },
};
use baton_model::{
    action::{
        pg::{PgRole, PgServer, PgStartParams},
        service::ServiceManagerSpec,
    },
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    server::{
        POLL_INTERVAL_MAX, catalog_lock::despite_catalog_lock, closed_standby::wait_until_stuck, find_and_inspect,
        log::LogPositions, recovery_limits::find_low_limits, standby_end::read_standby_wal_end, wal_end_json,
    },
    stop::{kill_processes, state_timeout_failure, stop_standby},
};
use crate::{
    PostgreSql,
    postmaster::{HiddenTimelines, LocalPgServer, LocalPgServerStatus, PgServerMode},
};

/// How long to wait for a server process to appear before the start counts as failed.
const NO_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);
/// A postmaster terminates its children within 5 s of SIGQUIT. If it takes longer than this, it is hung.
const IMMEDIATE_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Debian's unit finishes its start about two seconds after the server accepts connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartUrgency {
    /// Clients may be waiting, so only the server counts.
    InOutage,
    /// The caller may stop the server again at once, which would make an unfinished start fail.
    OutsideOutage,
}

#[async_trait]
impl HostAction<PostgreSql> for PgStartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let description = format!("{}: {}", server.name, status.describe());
        Ok(match is_running_as(self.role, &status) {
            true => DryRunObservation::InPlace { note: description },
            false => DryRunObservation::Differs { change: format!("start {description}") },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let server = LocalPgServer::find(&self.server, context.lookup_timeout()).await?;
        let started = start_with(&server, self.role, StartUrgency::InOutage, context);
        let status = match self.role {
            PgRole::Primary => started.await?,
            PgRole::Standby => or_closed(started, &server, context).await?,
        };
        let summary = format!("started {}: {}", server.name, status.describe());
        Ok(ActionSuccess { summary, data: self.unchanged_data(context).await?, changed: None })
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        despite_catalog_lock(&self.server, context, || build_start_result(&self.server, context)).await
    }

    fn verifies_effect(&self) -> bool {
        true
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}

pub(super) fn is_running_as(role: PgRole, status: &LocalPgServerStatus) -> bool {
    match role {
        PgRole::Primary => status.accepts_writes(),
        PgRole::Standby => status.is_running_standby(),
    }
}

async fn build_start_result(location: &PgServer, context: &ActionContext) -> Result<Value, Fault> {
    let (server, status) = find_and_inspect(location, context).await?;
    match status.mode() {
        PgServerMode::Down => Err(Fault::new(btn::PG_START_FAILED, format!("{} has stopped again", server.name), "")),
        PgServerMode::Writable => Ok(wal_end_json(&server, &status, "primary", None)),
        PgServerMode::ReadOnly => {
            Ok(wal_end_json(&server, &status, "standby", read_standby_wal_end(&server, &status, context).await?))
        }
    }
}

/// Starts the server, and waits until it accepts connections in the requested role.
pub(super) async fn start(
    server: &LocalPgServer,
    role: PgRole,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    start_with(server, role, StartUrgency::OutsideOutage, context).await
}

/// Starts a primary, and returns as soon as it accepts writes.
pub(super) async fn start_primary(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    start_with(server, PgRole::Primary, StartUrgency::InOutage, context).await
}

/// Waits for the start of a standby, or until it has replayed its WAL and still accepts no connections.
pub(super) async fn or_closed(
    started: impl Future<Output = Result<LocalPgServerStatus, ActionFailure>>,
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    // If the server cannot be examined, the start reports why.
    let (status, end) = tokio::select! {
        started = started => return started,
        Ok(stuck) = wait_until_stuck(server, context) => stuck,
    };

    context.output().line(format!("{} has replayed its WAL up to {end}, but accepts no connections yet", server.name));
    server.remove_temporary_settings()?;
    Ok(status)
}

async fn start_with(
    server: &LocalPgServer,
    role: PgRole,
    urgency: StartUrgency,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    // A smart shutdown refuses new sessions, and waits for the open ones without a limit.
    if role == PgRole::Standby && server.inspect(context.lookup_timeout()).await?.is_stopping_standby() {
        context.output().line(format!("completing the shutdown of {}", server.name));
        stop_standby(server, context).await?;
    }

    let mut log = LogPositions::read(server);
    let mut hidden = None;
    // A crashed primary must replay its own WAL, and not a timeline in the archive that forks after its last checkpoint.
    if role == PgRole::Standby && urgency == StartUrgency::InOutage {
        hidden = keep_to_own_timeline(server, context, |status, _| status.has_crashed()).await?;
    }
    let mut started = start_as_configured(server, role, urgency, context).await;
    if role == PgRole::Standby && started.is_err() && hidden.is_none() && !context.is_cancelled() {
        hidden = keep_to_own_timeline(server, context, |_, hidden| !hidden.is_empty()).await?;
        if hidden.is_some() {
            log = LogPositions::read(server);
            started = start_as_configured(server, role, urgency, context).await;
        }
    }
    // Checking the limits beforehand would prolong every switchover. Replay may also find several changes in a row.
    while role == PgRole::Standby && started.is_err() && raise_low_limits(server, context).await? {
        log = LogPositions::read(server);
        started = start_as_configured(server, role, urgency, context).await;
    }
    if let Err(ActionFailure::Failed(fault)) = &mut started
        && let Some(error) = log.find_cause(server)
    {
        fault.message = format!("{}; its log says: {}", fault.message.trim_end_matches('.'), context.redact(&error));
    }

    let removed = server.remove_temporary_settings();
    let restored = hidden.as_ref().map_or(Ok(()), |hidden| server.restore_timelines(hidden));
    let status = started?;
    removed.and(restored)?;
    if hidden.is_some() {
        server.signal(&status, Signal::HUP)?;
    }
    Ok(status)
}

/// Makes a server that is down start as it would without a WAL archive, if `is_needed` says so.
async fn keep_to_own_timeline(
    server: &LocalPgServer,
    context: &ActionContext,
    is_needed: fn(&LocalPgServerStatus, &HiddenTimelines) -> bool,
) -> Result<Option<HiddenTimelines>, Fault> {
    if server.configured_value("restore_command").is_none() {
        return Ok(None);
    }
    let status = server.inspect(context.lookup_timeout()).await?;
    if status.mode() != PgServerMode::Down {
        return Ok(None);
    }

    let hidden = server.hide_unreachable_timelines(&status.control)?;
    if !is_needed(&status, &hidden) {
        return server.restore_timelines(&hidden).map(|()| None);
    }
    context.output().line(format!("starting {} without restore_command, to keep it on its timeline", server.name));
    server.add_temporary_setting("restore_command", "")?;
    Ok(Some(hidden))
}

/// Returns whether a server that is down had limits to raise.
async fn raise_low_limits(server: &LocalPgServer, context: &ActionContext) -> Result<bool, Fault> {
    if context.is_cancelled() || server.inspect(context.lookup_timeout()).await?.mode() != PgServerMode::Down {
        return Ok(false);
    }
    // If the configuration cannot be read, the failed start is the error to report.
    let low = find_low_limits(server, context).await.unwrap_or_default();
    for &(setting, required) in &low {
        context.output().line(format!("starting {} with {setting} = {required}, as its WAL requires", server.name));
        server.add_temporary_setting(setting, &required.to_string())?;
    }
    Ok(!low.is_empty())
}

async fn start_as_configured(
    server: &LocalPgServer,
    role: PgRole,
    urgency: StartUrgency,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    let mut status = server.inspect(context.lookup_timeout()).await?;
    if is_running_as(role, &status) {
        return Ok(status);
    }
    if server.rewind_marker_path().exists() {
        let message =
            format!("pg_rewind or a copy of {} was interrupted; the data directory is inconsistent", server.name);
        return Err(
            Fault::new(btn::PG_START_FAILED, message, "Run the rejoin runbook to take a new base backup.").into()
        );
    }
    if let Some(other) = start_blocker(role, &status) {
        let message = format!("cannot start PostgreSQL server {}: it {other}", server.name);
        return Err(Fault::new(btn::PG_START_FAILED, message, start_blocker_remedy(role)).into());
    }
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    // The loop below forces an immediate shutdown in two cases: the server is stuck shutting down, or its child
    // processes have outlived the postmaster. No data is lost, because the next start replays the WAL.
    let (mut is_signalled, kill_at) = (false, Instant::now() + IMMEDIATE_SHUTDOWN_TIMEOUT);
    // Do not stop a server that is already becoming primary, either through crash recovery or through a promotion.
    let is_becoming_primary = |status: &LocalPgServerStatus| {
        role == PgRole::Primary && (status.is_starting() || status.accepts_connections())
    };
    while status.mode() == PgServerMode::Writable && !is_becoming_primary(&status) {
        if !std::mem::replace(&mut is_signalled, true) {
            let signal = if status.postmaster().is_some() { Signal::QUIT } else { Signal::KILL };
            let first = status.postmaster().map_or(status.processes.as_slice(), std::slice::from_ref);
            first.iter().try_for_each(|process| server.signal_process(process, signal))?;
        } else if Instant::now() >= kill_at {
            kill_processes(server, &status)?;
        }
        if !backoff.pause(context).await {
            return Err(state_timeout_failure(server, &status));
        }
        status = server.inspect(context.lookup_timeout()).await?;
    }
    match role {
        PgRole::Standby if status.stays_standby() => {}
        PgRole::Standby => server.mark_as_standby(context.lookup_timeout()).await?,
        PgRole::Primary => server.set_standby_signal(false)?,
    }
    if status.mode() == PgServerMode::Down {
        server.release_unused_timelines()?;
    }
    while status.mode() == PgServerMode::Down && status.has_zombie_postmaster() {
        if !backoff.pause(context).await {
            return Err(state_timeout_failure(server, &status));
        }
        status = server.inspect(context.lookup_timeout()).await?;
    }
    if status.mode() == PgServerMode::Down {
        server.remove_stale_lock_file()?;
        context.progress(format!("starting {}", server.service), None);
        let manager = services::manager(&ServiceManagerSpec::Auto, context).await?;
        if urgency == StartUrgency::InOutage && manager.starts_in_background(&server.service).await? {
            tokio::select! {
                biased;
                started = manager.start(&server.service, context) => drop(started?),
                Some(status) = wait_until_running(server, role, context) => return Ok(status),
            }
        } else if role == PgRole::Standby {
            start_detached(manager, server, context).await?;
        } else {
            manager.start(&server.service, context).await?;
        }
    }
    let (mut backoff, mut last_alive) = (PollBackoff::up_to(POLL_INTERVAL_MAX), Instant::now());
    loop {
        status = server.inspect(context.lookup_timeout()).await?;
        if is_running_as(role, &status) {
            return Ok(status);
        }
        if status.mode() != PgServerMode::Down {
            last_alive = Instant::now();
        }
        if last_alive.elapsed() >= NO_PROCESS_TIMEOUT || !backoff.pause(context).await {
            return Err(state_timeout_failure(server, &status));
        }
    }
}

/// Runs the start command so that it continues if this future is dropped. It may wait for a standby that opens only after
/// its promotion, and killing it would kill the server too.
async fn start_detached(
    manager: Box<dyn ServiceManager>,
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let own = context.detach(context.time_left()).map_err(|error| server.file_access_fault(&error))?;
    let cancel = own.cancel_token().clone();
    let service = server.service.clone();
    let mut task = tokio::spawn(async move {
        // Nor must the exit of this process kill it.
        let mut start = ManuallyDrop::new(manager.start(&service, &own));
        let started = start.as_mut().await;
        drop(ManuallyDrop::into_inner(start));
        started.map(drop)
    });

    let ended = match context.cancel_token().run_until_cancelled(&mut task).await {
        Some(ended) => ended,
        None => {
            cancel.cancel();
            task.await
        }
    };
    ended.map_err(|error| Fault::new(btn::PG_START_FAILED, format!("cannot start {}: {error}", server.name), ""))?
}

/// Returns `None` if that cannot be determined in time. The service manager's result then decides.
async fn wait_until_running(
    server: &LocalPgServer,
    role: PgRole,
    context: &ActionContext,
) -> Option<LocalPgServerStatus> {
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    while backoff.pause(context).await {
        let status = server.inspect(context.lookup_timeout()).await.ok()?;
        if is_running_as(role, &status) {
            return Some(status);
        }
    }
    None
}

/// Returns the reason why the server cannot be started in `role`, if any.
///
/// In particular, a standby must not be started as a primary without a promotion: it would stay on the same timeline,
/// and its WAL could not be distinguished from the real primary's.
fn start_blocker(role: PgRole, status: &LocalPgServerStatus) -> Option<&'static str> {
    match (role, status.mode()) {
        (PgRole::Standby, PgServerMode::Writable) if status.accepts_connections() => {
            Some("is running as a primary: stop it with pg.stop")
        }
        (PgRole::Primary, PgServerMode::ReadOnly) => Some("is a standby: promote it with pg.promote"),
        (PgRole::Primary, PgServerMode::Down) if status.was_standby() => Some(
            "last ran as a standby and may lack commits: start it with role: standby, then promote it with \
             pg.promote",
        ),
        _ => None,
    }
}

/// Returns the advice to show when [`start_blocker`] refuses a start. If the server cannot start as primary, the advice
/// does not blame the runbook, because a host reboot can also leave a primary marked as a standby.
fn start_blocker_remedy(role: PgRole) -> &'static str {
    match role {
        PgRole::Primary => {
            "If this host is still meant to be the primary, run \"baton abort RUN\", then run the \"start\" \
             runbook."
        }
        PgRole::Standby => "Correct the runbook, or stop the server first.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::{PgControlState, tests::server_status};

    #[test]
    fn pg_start_refuses_to_promote_standby_or_demote_running_primary() {
        type StartBlockerCase<'a> = (PgControlState, &'a [i32], &'a str, Option<&'a str>, Option<&'a str>);
        let cases: [StartBlockerCase<'_>; 7] = [
            (PgControlState::Stopped, &[], "", None, None),
            (PgControlState::InProduction, &[], "", None, None),
            (PgControlState::StoppedInRecovery, &[], "", Some("may lack commits"), None),
            (PgControlState::InRecovery, &[], "", Some("may lack commits"), None),
            (PgControlState::InRecovery, &[10], "starting", Some("is a standby"), None),
            (PgControlState::InRecovery, &[10], "ready", Some("is a standby"), None),
            (PgControlState::InProduction, &[10], "ready", None, Some("running as a primary")),
        ];
        for (state, pids, status, as_primary, as_standby) in cases {
            let snapshot = server_status(state, pids, status, true);
            for (role, reason) in [(PgRole::Primary, as_primary), (PgRole::Standby, as_standby)] {
                let description = start_blocker(role, &snapshot);
                let matches_expected = description.is_some() == reason.is_some()
                    && reason.is_none_or(|reason| description.unwrap_or("").contains(reason));
                assert!(matches_expected, "{role:?} {state:?} {status}: {description:?}");
            }
        }
        assert!(start_blocker_remedy(PgRole::Primary).contains("\"start\" runbook"), "a reboot is not a runbook error");
    }
}
