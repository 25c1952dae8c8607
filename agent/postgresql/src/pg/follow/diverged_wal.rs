//! Saves the WAL that a rewind or a copy is about to discard, so that an operator can still read it with `pg_waldump`.

use std::{
    cmp::Reverse,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use baton_agent_host::system::ownership;

use super::context::PgFollowContext;
use crate::{
    pg::server::{torn_record::segment_size, wal_segments::written_segments},
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

/// The WAL of this many rewinds is kept.
const RETAINED_REWINDS: usize = 3;
const BYTES_PER_REWIND_MAX: u64 = 1 << 30;

impl PgFollowContext<'_> {
    /// A failure is only logged: the step allows discarding this WAL, and the group needs its standby back.
    pub(super) async fn save_diverged_wal(&self, status: &LocalPgServerStatus) {
        let name = &self.server.name;
        match self.try_save_diverged_wal(status).await {
            Ok(Some(note)) => self.context.output().line(format!("saved the diverged WAL of {name} in {note}")),
            Ok(None) => {}
            Err(reason) => self.context.output().line(format!("cannot save the diverged WAL of {name}: {reason}")),
        }
    }

    async fn try_save_diverged_wal(&self, status: &LocalPgServerStatus) -> Result<Option<String>, String> {
        let (server, timeline) = (self.server.clone(), self.server.timeline(&status.control));
        let upstream = self.upstream.identify_system().await.map_err(|fault| fault.message)?;
        let fork = self.upstream.find_fork_point(&upstream, timeline).await;
        // If the upstream never had this timeline, all of it has diverged.
        let fork = fork.map_err(|fault| fault.message)?.unwrap_or_default();
        let saved = tokio::task::spawn_blocking(move || save(&server, timeline, fork)).await;
        saved.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| error.to_string())
    }
}

/// Copies the segments from `fork` on, and describes where they are.
fn save(server: &LocalPgServer, timeline: u32, fork: Lsn) -> io::Result<Option<String>> {
    let (wal, size) = (server.data.join("pg_wal"), segment_size(server).ok_or(io::ErrorKind::NotFound)?);
    let mut segments = Vec::new();
    for segment in written_segments(server, Some(timeline), size) {
        let segment = segment?;
        if segment.start.0 + size <= fork.0 {
            break;
        }
        segments.push(segment.name);
    }
    if segments.is_empty() {
        return Ok(None);
    }
    segments.sort();
    let found = segments.len();
    segments.truncate(usize::try_from(BYTES_PER_REWIND_MAX / size).unwrap_or(usize::MAX));

    let (root, owner) = (server.sibling_path("diverged-wal"), ownership::of(&server.data.metadata()?));
    let directory = root.join(format!("{timeline}-{:X}-{:08X}", fork.0 >> 32, fork.0 & u64::from(u32::MAX)));
    if !root.exists() {
        ownership::create_private_directory(&root, owner)?;
    }
    // An earlier attempt may have saved more than is left now.
    if directory.exists() {
        return Ok(Some(directory.display().to_string()));
    }
    let partial = root.join("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    remove_oldest(&root)?;
    ownership::create_private_directory(&partial, owner)?;
    let copied = segments.iter().try_for_each(|name| copy_segment(&wal.join(name), &partial.join(name), owner));
    if let Err(error) = copied {
        // The disk may be full, and the rewind needs space.
        fs::remove_dir_all(&partial)?;
        return Err(error);
    }
    fs::rename(&partial, &directory)?;
    Ok(Some(format!("{} ({} of {found} segments)", directory.display(), segments.len())))
}

fn copy_segment(from: &Path, to: &Path, owner: (u32, u32)) -> io::Result<()> {
    let mut copy = File::create_new(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_all()?;
    ownership::set_owner(to, owner)
}

/// Makes room for one more directory in `root`.
fn remove_oldest(root: &Path) -> io::Result<()> {
    let mut saved: Vec<PathBuf> =
        fs::read_dir(root)?.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    saved.sort_by_cached_key(|path| Reverse(path.metadata().and_then(|metadata| metadata.modified()).ok()));
    saved.iter().skip(RETAINED_REWINDS - 1).try_for_each(fs::remove_dir_all)
}
