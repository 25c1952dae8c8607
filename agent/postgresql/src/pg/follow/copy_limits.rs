//! Keeps repeated attempts of `pg.follow` from filling the disk with base backups, and from reading the whole upstream
//! again and again.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::ActionFailure,
    system::{blocking::run_blocking_call, files::directory_size, resources::DiskSpace},
};
use baton_model::{outcome::Fault, size::ByteSize};
use baton_platform::atomic_file::{self, AtomicWriteOptions};

use super::{
    context::{PgFollowContext, file_error},
    copy::is_mount_point,
};
use crate::{pg::server::upstream::UpstreamServerIdentity, postmaster::LocalPgServer};

/// How many base backups may fail in a row. One that completes uses up all attempts, until the server streams.
const ATTEMPTS_MAX: u32 = 3;
/// How many replaced data directories may exist. Only an operator removes them, because they may hold unique commits.
const OLD_DIRECTORIES_MAX: usize = 3;

impl PgFollowContext<'_> {
    /// Replaces the data with a copy, unless a limit forbids it. `reason` says why the server needs one.
    pub(super) async fn rebuild(&self, upstream: &UpstreamServerIdentity, reason: &str) -> Result<(), ActionFailure> {
        if self.copies_in_place() {
            self.check_host_files_are_movable().await?;
        }
        let copy = async {
            match self.copies_in_place() {
                true => self.copy_in_place().await,
                false => self.replace_with_base_backup().await,
            }
        };
        if !self.params.limit_rebuilds {
            return copy.await;
        }
        self.check_copy_has_room_beside_data()?;

        let (data, file) = (self.server.data.clone(), attempts_path(self.server));
        // A promotion may be the reason why the last base backup was of no use, so each timeline has its own count.
        let source = format!("system {} timeline {} attempts ", upstream.system, upstream.timeline);
        let recorded = fs::read_to_string(&file).unwrap_or_default();
        let attempts = recorded.strip_prefix(&source).and_then(|count| count.trim().parse().ok()).unwrap_or(0);
        let obstacle = if attempts >= ATTEMPTS_MAX {
            Some(format!("earlier ones have failed or did not help (remove {} to allow another)", file.display()))
        } else if self.copies_in_place() && !self.keeps_old_data() {
            None
        } else {
            let check = run_blocking_call(self.context.time_left(), move |call| {
                find_space_shortage(&data, DiskSpace::of(&data, call)?.free_bytes)
            });
            check.await.map_err(Fault::from)?.map_err(|error| file_error(&self.server.data, &error))?
        };
        if let Some(obstacle) = obstacle {
            let message = format!("no base backup of {} is taken, because {obstacle}: {reason}", self.server.name);
            let remedy = "Find the cause in the PostgreSQL log and in the earlier runs, correct it, and rejoin again.";
            return Err(Fault::new(btn::PG_BACKUP_LIMIT, message, remedy).into());
        }
        let copied = copy.await;
        let attempts = match copied {
            Ok(()) => ATTEMPTS_MAX,
            Err(_) if self.context.is_cancelled() => return copied,
            Err(_) => attempts + 1,
        };
        let text = format!("{source}{attempts}\n");
        let written = atomic_file::write(&file, text.as_bytes(), &AtomicWriteOptions::default());
        copied?;
        Ok(written.map_err(|error| file_error(&file, &io::Error::other(error)))?)
    }

    /// Fails if only a copy in place can work. That is no attempt, because it would use up those of the operator.
    fn check_copy_has_room_beside_data(&self) -> Result<(), Fault> {
        let is_used = |directory: &PathBuf| directory.read_dir().is_ok_and(|mut files| files.next().is_some());
        let layout = match &self.server.data {
            _ if self.copies_in_place() => return Ok(()),
            data if is_mount_point(data) => "is a mount point",
            _ if self.server.tablespaces().iter().any(is_used) => "has tablespaces",
            _ => return Ok(()),
        };
        let message = format!(
            "{} needs a base backup, and its data directory {layout}, so no repair takes one. Run \
             \"baton rejoin GROUP MEMBER\"",
            self.server.name
        );
        Err(Fault::new(btn::PG_DATA_NOT_REPLACED, message, "That replaces the data in place."))
    }
}

fn attempts_path(server: &LocalPgServer) -> PathBuf {
    server.sibling_path("copy-attempts")
}

/// Call this when the server streams. An error is ignored, because a refused base backup names the leftover file.
pub(super) fn forget_attempts(server: &LocalPgServer) {
    let _ = fs::remove_file(attempts_path(server));
}

/// Says why there is no room for another copy of `data`, if there is none.
fn find_space_shortage(data: &Path, free: u64) -> io::Result<Option<String>> {
    let prefix = format!("{}.before-", data.display());
    let siblings = fs::read_dir(data.parent().unwrap_or(data))?.flatten();
    let old = siblings.filter(|entry| entry.path().to_string_lossy().starts_with(&prefix)).count();
    if old >= OLD_DIRECTORIES_MAX {
        return Ok(Some(format!("{old} old data directories exist (remove {prefix}*)")));
    }
    // The server's own tables estimate the upstream's. The margin is for their growth and for WAL.
    let tables = directory_size(&data.join("base"));
    // The remains of an interrupted base backup are removed first.
    let reclaimed = directory_size(Path::new(&format!("{}.new", data.display())));
    let (needed, free) = (ByteSize(tables + tables / 5), ByteSize(free + reclaimed));
    Ok((needed.0 > free.0)
        .then(|| format!("it needs about {}, and only {} is free", needed.format_rounded(), free.format_rounded())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_backup_needs_free_space_and_few_old_directories() {
        let home = tempfile::tempdir().expect("a directory");
        let data = home.path().join("data");
        fs::create_dir_all(data.join("base/1")).expect("made");
        fs::write(data.join("base/1/table"), [0; 1000]).expect("written");
        let shortage = |free| find_space_shortage(&data, free).expect("readable").unwrap_or_default();
        assert!(shortage(1100).contains("is free"));
        for run in 1..=OLD_DIRECTORIES_MAX {
            assert_eq!(shortage(1200), "");
            fs::create_dir(home.path().join(format!("data.before-orders-{run}"))).expect("made");
        }
        assert!(shortage(1200).contains("3 old data directories"));
    }
}
