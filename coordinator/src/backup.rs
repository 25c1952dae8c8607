//! A backup: everything that the coordinators know, in one file from which the cluster can begin anew.
//!
//! Each coordinator keeps the backups of the last days by itself, so that there is one when all
//! logs are damaged.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_engine::{codec, state::State};
use baton_log::Log;
use baton_model::{
    backup::{About, read_audit_trail, write},
    outcome::Fault,
    time::Moment,
};
use baton_platform::{
    atomic_file::{self, AtomicFileError, WriteOptions},
    clock::Clock,
};
use baton_proto::v1::FileChunk;
use bytes::Bytes;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{aside, audit::Trail, replica::Replica};

/// Number of days whose backups are kept.
const DAYS: usize = 7;
/// The day's backup is made at no particular time, and the log may have just been opened.
const LOOK_EVERY: Duration = Duration::from_secs(300);

/// Bytes of the file in one message.
const PART_BYTES: usize = 256 << 10;

/// Makes a backup, which takes long if there are many runs. `coordinators` comes from [`Log::ids`].
pub fn of(cluster: &str, coordinators: Vec<String>, state: &State, trail: &Trail, now: Moment) -> Vec<u8> {
    // A backup without the trail still restores the cluster, and `baton cluster backup` reports what is missing.
    let lines = trail.read_through(state.audit.trail.as_ref().map_or(0, |head| head.lines)).unwrap_or_else(|fault| {
        tracing::error!("the backup does not contain the audit trail: {fault}");
        Vec::new()
    });
    let about = About {
        cluster: cluster.to_owned(),
        made: now,
        entry: state.index,
        generation: state.generation,
        groups: state.groups.len(),
        level: state.level.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        audit: state.audit.trail.clone(),
        coordinators,
    };
    write(about, &codec::encode_state(state), lines)
}

/// Writes the audit trail of a backup file into `trail`, which must be empty.
pub fn restore_audit_trail(file: &[u8], trail: &Trail) -> Result<(), Fault> {
    let lines = read_audit_trail(file).map_err(|why| {
        Fault::new("BTN-0290", format!("cannot restore the audit trail of the backup: {why}."), "Take another backup.")
    })?;
    trail.import(&lines)
}

/// The file in parts, as it is sent.
pub fn parts(file: Vec<u8>) -> impl Iterator<Item = Result<FileChunk, Status>> + Send + 'static {
    let file = Bytes::from(file);
    let starts = (0..file.len()).step_by(PART_BYTES);
    starts.map(move |start| Ok(FileChunk { content: file.slice(start..file.len().min(start + PART_BYTES)) }))
}

/// Writes one backup a day into this folder, until `stop`.
pub async fn keep(log: Log<Replica>, clock: Arc<dyn Clock>, folder: PathBuf, stop: CancellationToken) {
    let mut told = String::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
        let now = Moment(clock.now_unix_ms());
        // A coordinator that belongs to no cluster yet has nothing to back up.
        if log.is_empty() || path(&folder, now).exists() || !is_of_now(log.majority_ago()) {
            continue;
        }
        let (state, trail) = log.with(|replica| (replica.state.clone(), replica.audit.clone()));
        let kept = aside::in_turn(|| keep_one(&folder, &of(log.cluster(), log.ids(), &state, &trail, now), now)).await;
        let why = kept.err().map_or_else(String::new, |error| error.to_string());
        if !why.is_empty() && why != told {
            tracing::warn!(
                "BTN-0168 no daily backup can be written in {}: {why}. See that the folder belongs to the coordinator's user, and that \
                 the disk has room.",
                folder.display()
            );
        }
        told = why;
    }
}

/// Whether the state is recent enough for a backup of today. A coordinator that was cut off has an
/// old one. `ago`: when a majority last confirmed its state.
fn is_of_now(ago: Option<Duration>) -> bool {
    ago.is_some_and(|ago| ago < LOOK_EVERY)
}

/// The file of a day, such as `2026-11-22.baton`.
fn path(folder: &Path, day: Moment) -> PathBuf {
    let day = day.rfc3339();
    folder.join(format!("{}.baton", day.get(..10).unwrap_or(&day)))
}

/// Writes the backup of this day, and removes those that are too old.
fn keep_one(folder: &Path, backup: &[u8], day: Moment) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let options = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
    atomic_file::write(&path(folder, day), backup, &options).map_err(|AtomicFileError { source, .. }| source)?;
    let mut kept = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        // Other files in this folder are left alone.
        if path.extension().is_some_and(|extension| extension == "baton") {
            kept.push(path);
        }
    }
    kept.sort();
    kept.iter().rev().skip(DAYS).try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_was_cut_off_makes_no_backup_of_today() {
        let ago = [None, Some(LOOK_EVERY * 12), Some(Duration::from_secs(1))];
        assert_eq!(ago.map(is_of_now), [false, false, true]);
    }

    #[test]
    fn seven_days_are_kept_and_the_newest_can_be_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let folder = directory.path().join("backups");
        let day = |number: u64| Moment(1_795_309_200_000 + number * 86_400_000);
        for number in 0..9 {
            let state = State { index: number, ..State::default() };
            keep_one(&folder, &of("shop", Vec::new(), &state, &Trail::default(), day(number)), day(number))
                .expect("it is written");
            fs::write(folder.join("notes"), "mine").expect("written");
        }
        let kept = fs::read_dir(&folder).expect("they are listed");
        let mut kept: Vec<String> =
            kept.map(|entry| entry.expect("a file").file_name().to_string_lossy().into_owned()).collect();
        kept.sort();
        assert_eq!((kept.len(), kept[0].as_str(), kept[6].as_str()), (8, "2026-11-24.baton", "2026-11-30.baton"));
        let newest = fs::read(path(&folder, day(8))).expect("it is there");
        let (about, state) = baton_model::backup::read(&newest).expect("it is whole");
        assert_eq!((about.cluster.as_str(), about.entry), ("shop", 8));
        assert_eq!(codec::decode_state(state).expect("it is understood").index, 8);
    }
}
