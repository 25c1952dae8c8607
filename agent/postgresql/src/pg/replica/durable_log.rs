//! Keeps the evidence that a standby still has the WAL that it confirmed before a restart.
//!
//! A sample notes the end of the WAL in a file beside it, and reports only what that file says. A backup or an older
//! snapshot lacks the last note, however much WAL the server has fetched since its start.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use baton_agent_host::system::{
    blocking::{BlockingCallHandle, run_blocking_call},
    file_identity,
};
use baton_model::database::{DurableLog, DurableLogEnd};
use parking_lot::Mutex;

use crate::postmaster::LocalPgServer;

/// In `pg_wal`, because that may be a volume of its own, and backups leave it out.
const ENDS_FILE: &str = "pg_wal/baton.received";
/// The agent may see this many incarnations before the coordinators get a sample again.
const INCARNATIONS_MAX: usize = 4;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// By data directory. Samples may overlap, and an older end must not replace one that has been reported.
static WRITE_LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());

/// Notes `own`, and returns the log as the disk has it. A slow disk must not hold up the sample, so the earlier notes
/// then stand.
pub(super) async fn note_end(server: &LocalPgServer, own: DurableLogEnd) -> io::Result<DurableLog> {
    let copy = server.clone();
    let ends = match run_blocking_call(WRITE_TIMEOUT, move |call| write_ends(&copy, own, call)).await {
        Ok(Ok(ends)) => ends,
        Ok(Err(error)) if error.kind() != io::ErrorKind::TimedOut => return Err(error),
        _ => read_ends(server),
    };
    Ok(DurableLog { identity: data_identity(server)?, ends })
}

/// Without a readable file, the coordinators do not rely on the server after a restart.
fn read_ends(server: &LocalPgServer) -> Vec<DurableLogEnd> {
    let bytes = fs::read(server.data.join(ENDS_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn write_ends(server: &LocalPgServer, own: DurableLogEnd, call: &BlockingCallHandle) -> io::Result<Vec<DurableLogEnd>> {
    let path = server.data.join(ENDS_FILE);
    // Unlike `call.write`, this lets the sample go on without it. The file is replaced atomically.
    call.enter(&path)?;
    let lock = WRITE_LOCKS.lock().entry(server.data.clone()).or_default().clone();
    let _guard = lock.lock();

    let mut ends = read_ends(server);
    if ends.iter().any(|noted| noted.incarnation == own.incarnation && noted.end.has_reached(&own.end)) {
        return Ok(ends);
    }
    ends.retain(|noted| noted.incarnation != own.incarnation);
    ends.insert(0, own);
    ends.truncate(INCARNATIONS_MAX);
    server.write_file(&path, &serde_json::to_vec(&ends)?)?;
    Ok(ends)
}

/// Identifies this copy of the data. PostgreSQL overwrites `pg_control` in place, and a restore recreates it. A new file
/// may reuse the inode, so its creation time is added where the file system records one.
fn data_identity(server: &LocalPgServer) -> io::Result<String> {
    let control = fs::metadata(server.data.join("global/pg_control"))?;
    let created = control.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Ok(format!("{}/{}", file_identity::of(&control), created.unwrap_or_default().as_nanos()))
}
