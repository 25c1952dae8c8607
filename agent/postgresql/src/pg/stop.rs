//! The `pg.stop` action, which shuts down a primary cleanly.
//!
//! The agent also uses `pg.stop` to fence a host that must not be primary. The action leaves standbys running, because
//! a standby may run on any host. A stopped server is marked as a standby, so it stays read-only after a restart until
//! a runbook step makes it primary.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::{self, ProcessHandle, ProcessInfo, Signal},
};
use baton_model::{
    action::pg::{PgMoveExemptions, PgServer, PgStopParams},
    outage::SERVED_MS_KEY,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use self::sessions::{SessionExitTracker, has_unlogged_tables};
use super::{
    check_unreplicated::take_inventory,
    checkpoint::{checkpoint_timeout, checkpoint_until_quick},
    server::{
        POLL_INTERVAL_MAX, archive::wait_for_archiver, find_and_inspect, find_and_inspect_postmaster, open_session,
        slots::may_have_slots, wal_end::read_wal_end, wal_end_json,
    },
};
use crate::{
    PostgreSql,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgControlData, PgControlState, PgServerMode, damaged},
    unlogged_tables::EmptyTables,
};

mod finish;
mod sessions;

/// During a shutdown, a walsender that has WAL to send is terminated if it makes no progress for this long. A hung
/// standby would otherwise delay the shutdown by a minute. If that standby misses WAL as a result, the check before
/// promotion detects it.
const WALSENDER_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// During a shutdown, a walsender that may have nothing left to send is terminated after being idle for this long.
const WALSENDER_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// An immediate shutdown empties unlogged tables. A primary that has some, and keeps its role, waits this long for its
/// sessions. A move empties them anyway, so `pg.stop` does not wait.
pub(super) const UNLOGGED_TABLES_WAIT: Duration = Duration::from_secs(60);

/// Only the walsenders of logical replication are connected to a database.
const LOGICAL_SENDERS_QUERY: &str =
    "SELECT ARRAY(SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'walsender' AND datid IS NOT NULL)";

#[async_trait]
impl HostAction<PostgreSql> for PgStopParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = match context.task() {
            Some(_) => find_and_inspect(&self.server, context).await?,
            None => match find_even_if_damaged(&self.server, context).await {
                Ok(seen) => seen,
                Err(fault) => return observe_unreadable_server(&self.server, fault, context).await,
            },
        };
        let description = format!("{}: {}", server.name, status.describe());
        Ok(match status.mode() {
            // This is enough for fencing. A step still waits for the exit, because later steps read the WAL.
            PgServerMode::Writable if status.is_killed && context.task().is_none() => {
                DryRunObservation::InPlace { note: description }
            }
            PgServerMode::Writable => DryRunObservation::Differs { change: format!("stop {description}") },
            // The server is down, but would restart as a primary. A runbook step must still create `standby.signal` to
            // prevent that. If there is no task, the agent is fencing the host on its own. The file is then not
            // required, because the host may later be allowed to start the server as primary.
            PgServerMode::Down if context.task().is_some() && would_restart_as_primary(&status) => {
                DryRunObservation::Differs { change: format!("mark to start as a standby: {description}") }
            }
            PgServerMode::ReadOnly | PgServerMode::Down => DryRunObservation::InPlace { note: description },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let exempt = context.is_planned_move().then(|| self.exempt.clone().unwrap_or_default());
        let (stopped, stuck_session) = stop_and_mark(self, exempt.as_ref(), Duration::ZERO, context).await?;
        let Some(session) = stuck_session else { return Ok(stopped) };
        // Without a shutdown checkpoint, no later step can prove that a standby has every commit.
        let message = format!("PostgreSQL server {} was not shut down cleanly: {session}", self.server.name());
        Err(Fault::new(btn::PG_STOP_TIMED_OUT, message, "That session is gone now. Start the server, and try again.")
            .into())
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        Ok(build_stop_result(&server, &status, self.read_log, context).await)
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}

/// Stops a primary, and marks it as a standby. Also describes a session that has forced an immediate shutdown.
///
/// With `move_exemptions`, the stop is refused if a move would lose anything else.
pub(super) async fn stop_and_mark(
    params: &PgStopParams,
    move_exemptions: Option<&PgMoveExemptions>,
    unlogged_wait: Duration,
    context: &ActionContext,
) -> Result<(ActionSuccess, Option<String>), ActionFailure> {
    let begun = Instant::now();
    let (server, mut status) = match find_and_inspect(&params.server, context).await {
        Ok(seen) => seen,
        // A damaged server would not start again, so only fencing stops it. A clean shutdown needs pg_control.
        Err(fault) if context.task().is_none() => {
            let found = damaged::find_running(&params.server, &fault, context.lookup_timeout()).await;
            let (server, status) = found.ok_or(fault)?;
            let summary = kill_primary(&server, &status, context).await?;
            return Ok((ActionSuccess::changed(summary, Value::Null), None));
        }
        Err(fault) => return Err(fault.into()),
    };
    let was_down = status.mode() == PgServerMode::Down;
    if status.mode() == PgServerMode::ReadOnly
        || was_down && (context.task().is_none() || !would_restart_as_primary(&status))
    {
        let data = build_stop_result(&server, &status, params.read_log, context).await;
        let summary = format!("{}: {}", server.name, status.describe());
        return Ok((ActionSuccess::unchanged(summary, data), None));
    }
    let is_planned = params.checkpoint && status.accepts_connections();
    let mut senders = match is_planned {
        true => prepare_shutdown(&server, &status, context).await?,
        false => WalSenderTracker::default(),
    };
    // The run's precheck may be minutes old. The shutdown ends the sessions that hold the locks.
    let _locking_sessions = match move_exemptions.filter(|_| status.accepts_connections()) {
        Some(exempt) => {
            let (inventory, sessions) =
                take_inventory(&server, &status, exempt, EmptyTables::KeepEmpty, context).await?;
            inventory.check()?;
            sessions
        }
        None => Vec::new(),
    };
    let started = Instant::now();
    // If the step sets `checkpoint: false`, kill the server once the shutdown has taken a third of the remaining
    // time. The rest of the time is needed to find the end of the server's WAL. When the agent is fencing the host,
    // the `stop_within` setting limits the shutdown instead.
    let kill_at = (!params.checkpoint && context.task().is_some()).then(|| started + context.time_left() / 3);
    let mut stuck_session = None;
    loop {
        let tracked = std::mem::take(&mut senders);
        let stuck = shut_down_cleanly(&server, status, kill_at, unlogged_wait, tracked, context).await?;
        stuck_session = stuck_session.or(stuck);
        server.mark_as_standby(context.lookup_timeout()).await?;
        let marked = processes::now_ticks();
        status = server.inspect(context.lookup_timeout()).await?;
        // Any server process that is running now must have started after `standby.signal` was written. If one
        // started earlier, the server has restarted as a primary and must be shut down again.
        if status.processes.iter().all(|process| process.started_ticks > marked) {
            break;
        }
    }
    let description = status.describe();
    let summary = match was_down {
        true => format!("{} will now start as a standby: {description}", server.name),
        false => format!("stopped {} in {} ms: {description}", server.name, started.elapsed().as_millis()),
    };

    let mut data = build_stop_result(&server, &status, params.read_log, context).await;
    if is_planned {
        data[SERVED_MS_KEY] = json!(started.duration_since(begun).as_millis());
    }
    Ok((ActionSuccess::changed(summary, data), stuck_session))
}

/// Does the slow work of a shutdown while the primary still serves clients.
async fn prepare_shutdown(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<WalSenderTracker, ActionFailure> {
    let mut senders = WalSenderTracker::default();
    let time_limit = checkpoint_timeout(context.time_left());
    match timeout(time_limit, checkpoint_until_quick(server, status, time_limit, context)).await {
        Ok(Ok(())) => {}
        // A failed checkpoint is not fatal: it only makes the shutdown take longer.
        Ok(Err(fault)) if !context.is_cancelled() => {
            context.output().line(format!("checkpoint before the shutdown failed: {fault}"));
        }
        // The checkpoint timed out. Fail now, while the server is still serving clients, because a shutdown
        // would not finish before the step's timeout.
        Ok(Err(_)) | Err(_) => {
            let message = format!(
                "PostgreSQL server {} was not stopped: the checkpoint before the shutdown did not \
                         finish in time",
                server.name
            );
            let remedy = "Retry the step: the next checkpoint will have less data to flush. Or increase the \
                     step's timeout.";
            return Err(Fault::new(btn::PG_STOP_TIMED_OUT, message, remedy).into());
        }
    }
    // Only a runbook step waits for WAL archiving. When the agent fences a server, it stops the server
    // regardless of archiving.
    if context.task().is_some() {
        wait_for_archiver(server, checkpoint_timeout(context.time_left()), context).await?;
    }
    match find_logical_senders(server, status, context).await {
        Ok(pids) => senders.logical = pids,
        Err(fault) => context.output().line(format!("cannot list the logical walsenders: {fault}")),
    }
    Ok(senders)
}

/// Shuts a primary down, and leaves it a primary. Describes a session that has forced an immediate shutdown.
pub(super) async fn stop_primary(
    server: &LocalPgServer,
    status: LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Option<String>, ActionFailure> {
    let senders = match status.accepts_connections() {
        true => prepare_shutdown(server, &status, context).await?,
        false => WalSenderTracker::default(),
    };
    shut_down_cleanly(server, status, None, UNLOGGED_TABLES_WAIT, senders, context).await
}

/// Adds to a step's summary that a session has forced an immediate shutdown.
pub(super) fn note_forced_shutdown(summary: String, stuck_session: Option<String>) -> String {
    match stuck_session {
        Some(session) => format!("{summary}, but not cleanly: {session}"),
        None => summary,
    }
}

/// Like [`find_and_inspect_postmaster`], but falls back on [`damaged::find_running`].
pub(super) async fn find_even_if_damaged(
    location: &PgServer,
    context: &ActionContext,
) -> Result<(LocalPgServer, LocalPgServerStatus), Fault> {
    match find_and_inspect_postmaster(location, context).await {
        Ok(seen) => Ok(seen),
        Err(fault) => damaged::find_running(location, &fault, context.lookup_timeout()).await.ok_or(fault),
    }
}

async fn find_logical_senders(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Vec<i32>, Fault> {
    if !may_have_slots(server) {
        return Ok(Vec::new());
    }
    Ok(open_session(server, status, context).await?.row(LOGICAL_SENDERS_QUERY, &[]).await?.get(0))
}

/// Determines the state of a server whose files are unreadable. Unless it can count as down, Baton cannot fail over from
/// a host with a failed disk.
async fn observe_unreadable_server(
    server: &PgServer,
    fault: Fault,
    context: &ActionContext,
) -> Result<DryRunObservation, Fault> {
    match damaged::check_not_running(server, context.lookup_timeout()).await {
        Ok(()) => {
            Ok(DryRunObservation::InPlace { note: format!("no process of it is running, and {}", fault.message) })
        }
        Err(reason) => Err(Fault { message: format!("{reason}; {}", fault.message), ..fault }),
    }
}

/// Requests a fast shutdown, and waits until all processes have exited. Those that still run at `kill_at` are killed.
///
/// If a session ignores the request, forces an immediate shutdown and describes that session. If the server has
/// unlogged tables, that happens only after `unlogged_wait`.
async fn shut_down_cleanly(
    server: &LocalPgServer,
    mut status: LocalPgServerStatus,
    mut kill_at: Option<Instant>,
    unlogged_wait: Duration,
    mut senders: WalSenderTracker,
    context: &ActionContext,
) -> Result<Option<String>, ActionFailure> {
    match status.postmaster() {
        Some(postmaster) => server.signal_process(postmaster, Signal::INT)?,
        // The postmaster is gone but some of its children remain. Kill them, because nothing else would.
        None => status.processes.iter().try_for_each(|left| server.signal_process(left, Signal::KILL))?,
    }
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    let (mut has_checkpoint, mut is_killed) = (false, false);
    let mut sessions = SessionExitTracker::new(Instant::now());
    let mut stuck_session = None;
    let spare_unlogged_until = Instant::now() + unlogged_wait.min(context.time_left() / 2);
    let mut has_unlogged = None;
    while !status.processes.is_empty() {
        // Once the shutdown checkpoint is written, postpone killing the server so that the standbys can receive the
        // checkpoint record. The record's LSN is later used to prove that a standby has every commit.
        if status.control.state == PgControlState::Stopped && !std::mem::replace(&mut has_checkpoint, true) {
            kill_at = kill_at.map(|at| at.max(Instant::now() + WALSENDER_STALL_TIMEOUT));
        }
        if kill_at.is_some_and(|at| Instant::now() >= at) {
            if !std::mem::replace(&mut is_killed, true) {
                context.output().line(format!("killing {}: the fast shutdown did not finish in time", server.name));
            }
            kill_processes(server, &status)?;
        }
        if !wait_for_exit_or_poll(&status, &mut backoff, context).await {
            let message = format!(
                "PostgreSQL server {} did not shut down in time: {}",
                server.name,
                describe_shutdown_delay(status.control.state, &status.describe())
            );
            let remedy = "The server rejects connections while it shuts down. Check the PostgreSQL log. To force an \
             immediate shutdown and restart the server, run pg.start with \"role: primary\".";
            return Err(Fault::new(btn::PG_STOP_TIMED_OUT, message, remedy).into());
        }
        status = server.inspect(context.lookup_timeout()).await?;
        senders.terminate_stalled(server, &status, context)?;
        if kill_at.is_none()
            && let Some(mut session) = sessions.find_stuck(&status.processes, Instant::now())
        {
            if has_unlogged.is_none() {
                has_unlogged = Some(has_unlogged_tables(server, context.lookup_timeout()).await);
            }
            if has_unlogged == Some(true) {
                if Instant::now() < spare_unlogged_until {
                    continue;
                }
                session.push_str(", so crash recovery empties the unlogged tables");
            }
            context.output().line(format!("forcing an immediate shutdown of {}: {session}", server.name));
            server.signal(&status, Signal::QUIT)?;
            kill_at = Some(Instant::now() + WALSENDER_STALL_TIMEOUT);
            stuck_session = Some(session);
        }
    }
    Ok(stuck_session)
}

/// Describes why a shutdown has not finished. Once the shutdown checkpoint is complete, the only possible cause is WAL
/// archiving.
fn describe_shutdown_delay(state: PgControlState, description: &str) -> String {
    match state {
        PgControlState::Stopped => {
            "the shutdown checkpoint is complete, and the server is waiting for archive_command".to_owned()
        }
        _ => description.to_owned(),
    }
}

/// Waits until the server exits or one poll interval passes. Returns false on timeout.
async fn wait_for_exit_or_poll(
    status: &LocalPgServerStatus,
    backoff: &mut PollBackoff,
    context: &ActionContext,
) -> bool {
    let handle = status.postmaster().and_then(|postmaster| ProcessHandle::open(postmaster).ok().flatten());
    match handle.map(|handle| handle.exit_waiter()) {
        // The kernel notifies the agent when the postmaster exits, so poll slowly. Polling is only needed to detect
        // hung standbys, and it takes CPU time from the shutdown.
        Some(exit) if exit.is_event_driven() => tokio::select! {
            () = exit.wait() => !context.is_cancelled(),
            () = context.cancelled() => false,
            () = tokio::time::sleep(POLL_INTERVAL_MAX) => true,
        },
        Some(exit) => tokio::select! {
            () = exit.wait() => !context.is_cancelled(),
            has_time = backoff.pause(context) => has_time,
        },
        None => backoff.pause(context).await,
    }
}

/// Builds the stop's result data for later steps. If `read_wal` is true and the server has crashed, reads its
/// end-of-WAL LSN from the WAL files.
async fn build_stop_result(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    read_wal: bool,
    context: &ActionContext,
) -> Value {
    let end = match status.wal_end() {
        None if read_wal && status.has_crashed() => read_wal_end(server, context).await,
        end => end,
    };
    wal_end_json(server, status, status.role().as_str(), end)
}

/// Whether the server is down and would start as a primary. Its end-of-WAL LSN then cannot be relied on, because the
/// server may restart and write more WAL at any moment.
fn would_restart_as_primary(status: &LocalPgServerStatus) -> bool {
    status.mode() == PgServerMode::Down && !status.was_standby() && !status.has_standby_signal
}

/// Tracks the progress of walsender processes to detect hung ones.
#[derive(Default)]
struct WalSenderTracker {
    /// For each pid, the process title, which contains the last sent LSN, and the time when that title last changed.
    titles: BTreeMap<i32, (String, Instant)>,
    /// These delay the shutdown checkpoint until their consumers have confirmed every change.
    logical: Vec<i32>,
}

impl WalSenderTracker {
    fn terminate_stalled(
        &mut self,
        server: &LocalPgServer,
        status: &LocalPgServerStatus,
        context: &ActionContext,
    ) -> Result<(), Fault> {
        for stuck in self.find_stalled(&status.control, &status.processes, Instant::now()) {
            context.output().line(format!(
                "terminating walsender {stuck}, whose standby has stopped receiving WAL: {}",
                stuck.arguments.join(" ")
            ));
            server.signal_process(&stuck, Signal::TERM)?;
        }
        Ok(())
    }

    /// Returns the walsenders that are hung.
    ///
    /// Walsenders are legitimately idle while the server writes the shutdown checkpoint. Terminating one during that
    /// time would keep the checkpoint from reaching its standby.
    fn find_stalled(&mut self, control: &PgControlData, processes: &[ProcessInfo], now: Instant) -> Vec<ProcessInfo> {
        let titles = processes.iter().map(|process| (process, process.arguments.join(" ")));
        let senders: Vec<(&ProcessInfo, String)> = titles.filter(|(_, title)| title.contains("walsender")).collect();
        let sent = |title: &str| title.split_whitespace().next_back().and_then(|last| last.parse::<Lsn>().ok());
        let furthest = senders.iter().filter_map(|(_, title)| sent(title)).max().max(Some(control.checkpoint));
        let mut stuck = Vec::new();
        for (process, title) in senders {
            let stall_timeout = match control.state {
                PgControlState::Stopping => None,
                PgControlState::Stopped => Some(WALSENDER_STALL_TIMEOUT),
                _ if self.logical.contains(&process.pid) => Some(WALSENDER_STALL_TIMEOUT),
                _ if sent(&title).is_some_and(|sent| Some(sent) < furthest) => Some(WALSENDER_STALL_TIMEOUT),
                _ => Some(WALSENDER_IDLE_TIMEOUT),
            };
            let tracked = self.titles.entry(process.pid).or_insert_with(|| (title.clone(), now));
            if tracked.0 != title || stall_timeout.is_none() {
                *tracked = (title, now);
            } else if stall_timeout.is_some_and(|stall_timeout| now.duration_since(tracked.1) >= stall_timeout) {
                tracked.1 = now;
                stuck.push(process.clone());
            }
        }
        stuck
    }
}

/// Kills every process of a primary when there is no time for a clean shutdown. Killing only the postmaster would leave
/// its children running briefly.
pub async fn kill(location: &PgServer, context: &ActionContext) -> Result<String, Fault> {
    context.policy().check_postgres(location.name())?;
    let (server, status) = match find_and_inspect(location, context).await {
        Ok(seen) => seen,
        Err(fault) => damaged::find_running(location, &fault, context.lookup_timeout()).await.ok_or(fault)?,
    };
    kill_primary(&server, &status, context).await
}

async fn kill_primary(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<String, Fault> {
    if status.mode() != PgServerMode::Writable {
        return Ok(format!("nothing to kill for {}: {}", server.name, status.describe()));
    }
    kill_processes(server, status)?;
    server.mark_as_standby(context.lookup_timeout()).await?;
    Ok(format!("killed {} processes of {}", status.processes.len(), server.name))
}

pub(super) fn kill_processes(server: &LocalPgServer, status: &LocalPgServerStatus) -> Result<(), Fault> {
    // Kill the postmaster first, so that it starts no new processes.
    server.signal(status, Signal::KILL)?;
    status.processes.iter().try_for_each(|process| server.signal_process(process, Signal::KILL))
}

/// Stops a standby, or any remaining processes of the server.
pub(super) async fn stop_standby(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<LocalPgServerStatus, ActionFailure> {
    let mut status = server.inspect(context.lookup_timeout()).await?;
    match status.postmaster() {
        Some(postmaster) => server.signal_process(postmaster, Signal::INT)?,
        None => status.processes.iter().try_for_each(|left| server.signal_process(left, Signal::KILL))?,
    }
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    let mut sessions = SessionExitTracker::new(Instant::now());
    while !status.processes.is_empty() {
        if !wait_for_exit_or_poll(&status, &mut backoff, context).await {
            return Err(state_timeout_failure(server, &status));
        }
        status = server.inspect(context.lookup_timeout()).await?;
        if let Some(session) = sessions.find_stuck(&status.processes, Instant::now()) {
            context.output().line(format!("killing {}: {session}", server.name));
            kill_processes(server, &status)?;
        }
    }
    Ok(status)
}

pub(super) fn state_timeout_failure(server: &LocalPgServer, status: &LocalPgServerStatus) -> ActionFailure {
    let message =
        format!("PostgreSQL server {} did not reach the requested state in time: {}", server.name, status.describe());
    let remedy =
        "Check the PostgreSQL log on the host. If the server is in crash recovery, increase the step's timeout.";
    ActionFailure::Failed(Fault::new(btn::PG_START_FAILED, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::tests::server_status;

    /// Regression test: a failover found the primary down in the middle of a restart. The primary came back and
    /// accepted writes, and the standby was promoted without those writes.
    #[test]
    fn stopped_primary_restarts_as_primary_unless_standby_signal_exists() {
        let cases: [(PgControlState, &[i32], bool, bool); 6] = [
            (PgControlState::Stopped, &[], false, true),
            (PgControlState::Stopped, &[], true, false),
            (PgControlState::InProduction, &[], false, true),
            (PgControlState::InProduction, &[], true, false),
            (PgControlState::StoppedInRecovery, &[], false, false),
            (PgControlState::InProduction, &[10], false, false),
        ];
        for (state, pids, is_marked, expected) in cases {
            let status = server_status(state, pids, "ready", is_marked);
            assert_eq!(would_restart_as_primary(&status), expected, "{state:?} {pids:?} {is_marked}");
        }
    }

    /// Regression test: a server whose shutdown was blocked by WAL archiving was reported as accepting writes, which
    /// hid the archiving problem.
    #[test]
    fn shutdown_timeout_message_names_archive_command_when_archiving_blocks() {
        assert!(describe_shutdown_delay(PgControlState::Stopped, "it takes writes").contains("archive_command"));
        assert_eq!(describe_shutdown_delay(PgControlState::Stopping, "it takes writes"), "it takes writes");
    }

    /// Returns the pids of the stalled walsenders. `sent` holds the LSN that each of two walsenders has sent, and `ms`
    /// is the time since `started` in milliseconds.
    fn stalled_pids(
        senders: &mut WalSenderTracker,
        started: Instant,
        state: PgControlState,
        sent: [&str; 2],
        ms: u64,
    ) -> String {
        let process = |pid: i32, title: String| {
            let arguments = vec![format!("postgres: 15/main: {title}")];
            let (parent, group, started_ticks, uid) = (1, 1, 1, 100);
            ProcessInfo { pid, parent, group, started_ticks, executable: None, arguments, uid, unreadable: false }
        };
        let sender =
            |pid: i32, sent: &str| process(pid, format!("walsender baton 10.0.0.{pid}(4000) streaming {sent}"));
        let all = [process(1, "checkpointer".to_owned()), sender(2, sent[0]), sender(3, sent[1])];
        let control =
            PgControlData { system: 1, state, checkpoint: Lsn(0x200_0000), timeline: 1, min_recovery_point: None };
        let found = senders.find_stalled(&control, &all, started + Duration::from_millis(ms));
        found.iter().map(|seen| seen.pid.to_string()).collect()
    }

    #[test]
    fn only_stalled_walsenders_are_terminated_during_shutdown() {
        let (started, mut senders) = (Instant::now(), WalSenderTracker::default());
        let mut ended =
            |ms, other| stalled_pids(&mut senders, started, PgControlState::InProduction, ["0/3000000", other], ms);
        assert_eq!(ended(0, "0/3000000"), "");
        assert_eq!(ended(900, "0/3000100"), "");
        assert_eq!(ended(1_000, "0/3000100"), "2");
        assert_eq!(ended(1_100, "0/3000100"), "", "it is already exiting");
        assert_eq!(ended(1_900, "0/3000100"), "", "it may have nothing left to send");
        assert_eq!(ended(10_900, "0/3000100"), "23");
    }

    #[test]
    fn logical_walsender_is_terminated_long_before_an_idle_physical_one() {
        let (started, mut senders) = (Instant::now(), WalSenderTracker { logical: vec![3], ..Default::default() });
        let sent = ["0/3000000", "START_REPLICATION"];
        let mut ended = |ms| stalled_pids(&mut senders, started, PgControlState::InProduction, sent, ms);
        assert_eq!([0, 900, 1_000].map(&mut ended), ["", "", "3"]);
    }

    #[test]
    fn idle_walsender_is_not_terminated_during_shutdown_checkpoint() {
        let (started, mut senders) = (Instant::now(), WalSenderTracker::default());
        let mut ended = |ms, state| stalled_pids(&mut senders, started, state, ["0/3000000", "0/3000000"], ms);
        assert_eq!(ended(0, PgControlState::InProduction), "");
        assert_eq!(ended(100, PgControlState::Stopping), "");
        assert_eq!(ended(30_000, PgControlState::Stopping), "", "there is nothing to send");
        // Just after the shutdown checkpoint is written, the walsenders must not be terminated yet. They need a moment
        // to send it.
        assert_eq!(ended(30_900, PgControlState::Stopped), "");
        assert_eq!(ended(31_000, PgControlState::Stopped), "23");
    }
}
