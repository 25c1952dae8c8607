//! Observes a standby that cannot be queried.
//!
//! PostgreSQL opens a standby only once it knows all running transactions. During a transaction with more than 64
//! subtransactions, that needs further WAL from a primary. If none is left, only a promotion opens the server. The same
//! holds for a standby that has replayed a [lock on a system catalog](super::catalog_lock).

use std::time::Duration;

use baton_agent_host::{action::ActionContext, system::processes};
use baton_model::outcome::Fault;

use super::{POLL_INTERVAL_MAX, wal_reader::find_wal_end};
use crate::postmaster::{LocalPgServer, LocalPgServerStatus, Lsn};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SAMPLES: u32 = 20;
/// An idle startup process wakes up briefly to try its WAL sources.
const AWAKE_SAMPLES_MAX: u32 = 4;
/// A `restore_command` that is slow to fail runs back to back, so it gets only this many rounds of samples.
const RESTORE_ROUNDS: u32 = 10;

/// Waits until the server is a closed standby that is consistent and has no WAL left to replay. Returns its status and
/// the end of its WAL. The caller must wait for other outcomes at the same time.
pub async fn wait_until_stuck(
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<(LocalPgServerStatus, Lsn), Fault> {
    let mut idle_rounds = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let before = server.inspect(context.lookup_timeout()).await?;
        let Some(startup) = before.child("startup").filter(|_| before.is_closed_standby()) else { continue };

        // Replay either runs or waits for the disk, which does not count as sleep.
        let mut awake = 0;
        for _ in 0..SAMPLES {
            tokio::time::sleep(POLL_INTERVAL_MAX).await;
            awake += u32::from(!startup.is_sleeping());
        }

        let status = server.inspect(context.lookup_timeout()).await?;
        idle_rounds = if awake <= AWAKE_SAMPLES_MAX && status.is_closed_standby() { idle_rounds + 1 } else { 0 };
        if idle_rounds > 0
            && (idle_rounds >= RESTORE_ROUNDS || !is_running_restore_command(&status).await?)
            && let Some(end) = read_wal_end(server, &status, context).await?
        {
            return Ok((status, end));
        }
    }
}

pub async fn is_running_restore_command(status: &LocalPgServerStatus) -> Result<bool, Fault> {
    let startup = status.child("startup").map(|process| process.pid);
    Ok(processes::all().await?.iter().any(|process| Some(process.parent) == startup))
}

/// Returns `None` if the WAL ends before the data is consistent.
pub async fn read_wal_end(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Option<Lsn>, Fault> {
    let control = &status.control;
    let consistent = control.min_recovery_point.map_or(control.checkpoint, |(lsn, _)| lsn);
    let end = find_wal_end(server, server.timeline(control), control.checkpoint, control.checkpoint, context).await?;
    Ok(end.filter(|end| *end >= consistent))
}
