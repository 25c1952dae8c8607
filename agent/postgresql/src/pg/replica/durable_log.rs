//! Keeps the evidence that a standby still has the WAL that it confirmed before a restart.
//!
//! The agent notes the end of the WAL in a file beside it, and a sample reports what that file says. A backup or an older
//! snapshot lacks the last note, however much WAL the server has fetched since its start.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs, io,
    path::PathBuf,
    time::{Duration, Instant, UNIX_EPOCH},
};

use baton_agent_host::{action::ActionContext, runner::ActionRunner, system::file_identity};
use baton_model::{
    action::pg::PgServer,
    database::{DurableLog, DurableLogEnd, replayable_end},
    outcome::Fault,
};
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{read_incarnation, replay_position};
use crate::{
    pg::server::{find_and_inspect_postmaster, open_session, state::read_standby_state},
    postmaster::{LocalPgServer, Lsn},
};

/// In `pg_wal`, because that may be a volume of its own, and backups leave it out.
const ENDS_FILE: &str = "pg_wal/baton.received";
/// The agent may see this many incarnations before the coordinators get a sample again.
const INCARNATIONS_MAX: usize = 4;
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// A note that stands still would vouch for every later snapshot, so it counts only for this long.
const NOTE_AGE_MAX: Duration = Duration::from_secs(5);

/// By data directory: when the note was last known to be current.
static LAST_NOTED: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());

/// Notes the end of a standby's WAL until it is dropped.
pub struct WalEndRecorder {
    _task: AbortOnDropHandle<Infallible>,
}

impl WalEndRecorder {
    pub fn start(server: PgServer, runner: ActionRunner) -> Self {
        let task = tokio::spawn(async move {
            loop {
                let is_allowed = runner.policy.load().check_postgres(server.name()).is_ok();
                if is_allowed && let Err(fault) = note_wal_end(&server, &runner.context(QUERY_TIMEOUT)).await {
                    tracing::debug!(%fault, "cannot note the end of the standby's WAL");
                }
                sleep(NOTE_INTERVAL).await;
            }
        });
        Self { _task: AbortOnDropHandle::new(task) }
    }
}

pub(in crate::pg) async fn note_wal_end(location: &PgServer, context: &ActionContext) -> Result<(), Fault> {
    let (server, status) = find_and_inspect_postmaster(location, context).await?;
    if !status.is_running_standby() {
        return Ok(());
    }
    let began = Instant::now();
    let standby = read_standby_state(&open_session(&server, &status, context).await?).await?;
    let Some(incarnation) = read_incarnation(&server, &status)? else { return Ok(()) };
    let end = replay_position(&server, &status, Lsn(replayable_end(standby.received.0)).max(standby.replayed));

    let copy = server.clone();
    let written = spawn_blocking(move || write_end(&copy, DurableLogEnd { incarnation, end })).await;
    written.map_err(io::Error::other).flatten().map_err(|error| server.file_access_fault(&error))?;
    LAST_NOTED.lock().insert(server.data, began);
    Ok(())
}

fn write_end(server: &LocalPgServer, own: DurableLogEnd) -> io::Result<()> {
    let (path, mut ends) = (server.data.join(ENDS_FILE), read_ends(server));
    // The coordinators may have recorded the end that is there, so it must never move back.
    if ends.iter().any(|noted| noted.incarnation == own.incarnation && noted.end.has_reached(&own.end)) {
        return Ok(());
    }

    ends.retain(|noted| noted.incarnation != own.incarnation);
    ends.insert(0, own);
    ends.truncate(INCARNATIONS_MAX);
    server.write_file(&path, &serde_json::to_vec(&ends)?)
}

/// Without a readable file, the coordinators do not rely on the server after a restart.
fn read_ends(server: &LocalPgServer) -> Vec<DurableLogEnd> {
    let bytes = fs::read(server.data.join(ENDS_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// PostgreSQL overwrites `pg_control` in place, and a restore recreates it, so it identifies this copy of the data. A
/// new file may reuse the inode, so its creation time is added where the file system records one.
pub(super) fn read(server: &LocalPgServer, incarnation: &str) -> Option<DurableLog> {
    let control = fs::metadata(server.data.join("global/pg_control")).ok()?;
    let created = control.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let identity = format!("{}/{}", file_identity::of(&control), created.unwrap_or_default().as_nanos());

    let is_current = LAST_NOTED.lock().get(&server.data).is_some_and(|noted| noted.elapsed() <= NOTE_AGE_MAX);
    let mut ends = read_ends(server);
    ends.retain(|noted| is_current || noted.incarnation != incarnation);
    Some(DurableLog { identity, ends })
}

#[cfg(all(test, unix))]
pub(in crate::pg) fn forget_last_note(data: &std::path::Path) {
    LAST_NOTED.lock().remove(data);
}
