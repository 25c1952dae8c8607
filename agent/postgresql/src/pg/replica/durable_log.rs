//! Keeps the evidence that a standby still has the WAL that it confirmed before a restart.
//!
//! The agent notes the end of the WAL in a file beside it, and a sample reports what that file says. A backup or an older
//! snapshot lacks the last note, however much WAL the server has fetched since its start.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};

use baton_agent_host::{action::ActionContext, runner::ActionRunner, system::file_identity};
use baton_model::{
    action::pg::PgServer,
    database::{DurableLog, DurableLogEnd},
    outcome::Fault,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{WAL_STREAM, read_incarnation, replay_position};
use crate::{
    pg::server::{
        find_and_inspect_postmaster, open_monitoring_session, state::read_standby_state, wal_reader::find_wal_end,
    },
    postmaster::{LocalPgServer, Lsn, is_segment},
};

/// In `pg_wal`, because that may be a volume of its own, and backups leave it out.
const ENDS_FILE: &str = "pg_wal/baton.received";
/// The agent may see this many incarnations before the coordinators get a sample again.
const INCARNATIONS_MAX: usize = 4;
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// A note that stands still would vouch for every later snapshot, so it counts only for this long.
const NOTE_AGE_MAX: Duration = Duration::from_secs(5);

/// By data directory: when the note was last known to be current, or why it could not be written.
static LAST_NOTED: Mutex<BTreeMap<PathBuf, Result<Instant, String>>> = Mutex::new(BTreeMap::new());

#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(flatten)]
    reached: DurableLogEnd,
    /// The last file in `pg_wal`, which shows whether the WAL was deleted and fetched again. It is usually a recycled one,
    /// which `restore_command` does not replace.
    segment: String,
    segment_identity: String,
}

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

async fn note_wal_end(location: &PgServer, context: &ActionContext) -> Result<(), Fault> {
    let (server, status) = find_and_inspect_postmaster(location, context).await?;
    if !status.is_running_standby() {
        return Ok(());
    }
    let began = Instant::now();
    let standby = read_standby_state(&open_monitoring_session(&server, &status, context).await?).await?;
    // The received WAL may end within a record, where replay cannot.
    let unreplayed = match standby.received > standby.replayed {
        true => {
            find_wal_end(&server, server.timeline(&status.control), standby.replayed, standby.received, context).await?
        }
        false => None,
    };
    let Some(incarnation) = read_incarnation(&server, &status)? else { return Ok(()) };
    let end = replay_position(&server, &status, unreplayed.unwrap_or(standby.replayed));

    let copy = server.clone();
    let written = spawn_blocking(move || write_note(&copy, DurableLogEnd { incarnation, end })).await;
    let noted = written.map_err(io::Error::other).flatten().map(|()| began).map_err(|error| error.to_string());
    LAST_NOTED.lock().insert(server.data, noted);
    Ok(())
}

fn write_note(server: &LocalPgServer, reached: DurableLogEnd) -> io::Result<()> {
    let mut notes = read_notes(server);
    // The coordinators may have recorded the end that is there, so it must never move back.
    let is_own = |note: &Note| note.reached.incarnation == reached.incarnation;
    if notes.iter().any(|note| is_own(note) && note.reached.end.has_reached(&reached.end)) {
        return Ok(());
    }
    notes.retain(|note| !is_own(note));

    let segment =
        server.wal_files().into_iter().filter(|name| is_segment(name)).max().ok_or(io::ErrorKind::NotFound)?;
    let segment_identity = identify(&server.data.join("pg_wal").join(&segment))?;

    notes.insert(0, Note { reached, segment, segment_identity });
    notes.truncate(INCARNATIONS_MAX);
    server.write_file(&server.data.join(ENDS_FILE), &serde_json::to_vec(&notes)?)
}

/// Returns the notes whose segment is still the same file. Without one, the coordinators do not rely on the server after
/// a restart.
fn read_notes(server: &LocalPgServer) -> Vec<Note> {
    let bytes = fs::read(server.data.join(ENDS_FILE)).unwrap_or_default();
    let mut notes: Vec<Note> = serde_json::from_slice(&bytes).unwrap_or_default();
    notes.retain(|note| {
        identify(&server.data.join("pg_wal").join(&note.segment)).is_ok_and(|own| own == note.segment_identity)
    });
    notes
}

/// A new file may reuse the inode, so its creation time is added where the file system records one.
fn identify(path: &Path) -> io::Result<String> {
    let file = fs::metadata(path)?;
    let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("{}/{}", file_identity::of(&file), created.unwrap_or_default().as_nanos()))
}

pub(super) fn read(server: &LocalPgServer, incarnation: &str) -> Option<DurableLog> {
    // PostgreSQL overwrites `pg_control` in place, and a restore recreates it, so it identifies this copy of the data.
    let identity = identify(&server.data.join("global/pg_control")).ok()?;
    let is_current = matches!(LAST_NOTED.lock().get(&server.data), Some(Ok(noted)) if noted.elapsed() <= NOTE_AGE_MAX);

    let ends = read_notes(server).into_iter().map(|note| note.reached);
    Some(DurableLog { identity, ends: ends.filter(|own| is_current || own.incarnation != incarnation).collect() })
}

pub fn last_noted_end(server: &LocalPgServer) -> Option<Lsn> {
    Some(Lsn(read_notes(server).first()?.reached.end.streams.get(WAL_STREAM)?.offset))
}

pub fn describe_failed_note(server: &LocalPgServer) -> Option<String> {
    let error = LAST_NOTED.lock().get(&server.data)?.clone().err()?;
    Some(format!(
        "the agent cannot write {ENDS_FILE}, so a failover would not rely on this standby after a restart: {error}"
    ))
}

#[cfg(all(test, unix))]
mod tests;
