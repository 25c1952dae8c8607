//! Error messages for a Raft log that cannot be opened or has stopped: which log, where, why, and what to do.
//!
//! They are built here because the log crate's errors have no error codes or remedies. The process prints one of these
//! messages just before it exits. They do not mention data loss, because the other coordinators have every acknowledged
//! entry.

use std::{io, path::Path};

use baton_log::{RaftLogError, RaftNodeFailure};
use baton_model::outcome::Fault;

/// The only data directory that `deploy/systemd/baton-coordinator.service` allows a coordinator to write to.
const UNIT_DATA_DIRECTORY: &str = "/var/lib/baton-coordinator";

/// The error for a missing data directory that could not be created.
pub fn cannot_create_directory(data: &Path, error: &io::Error) -> String {
    let message = format!("cannot create the data directory {}: {error}.", data.display());
    Fault::new(btn::RAFT_LOG_UNUSABLE, message, remedy(data)).to_string()
}

/// The error for an unusable data directory, found before any attempt to start.
pub fn unwritable(data: &Path, reason: &str) -> String {
    let message = format!("cannot use the data directory {}: {reason}.", data.display());
    Fault::new(btn::RAFT_LOG_UNUSABLE, message, remedy(data)).to_string()
}

/// The error for a Raft log that could not be opened.
pub fn cannot_open_log(name: &str, data: &Path, error: &RaftLogError) -> String {
    let file = data.join("log.redb");
    let fault = match error {
        RaftLogError::NotUnderstood(reason) => return with_log_location(reason, name, &file),
        RaftLogError::Corrupt(detail) => Fault::new(
            btn::RAFT_LOG_CORRUPT,
            format!("the Raft log of {name} in {} is corrupt: {detail}.", file.display()),
            "Baton will not use or repair it. Keep the file, and follow \"A coordinator's disk is lost\" in \
             docs/how-to/disaster-recovery.md. Every acknowledged log entry is also stored on the other coordinators.",
        ),
        other => Fault::new(
            btn::RAFT_LOG_UNUSABLE,
            format!("cannot open the Raft log of {name} in {}: {other}.", file.display()),
            remedy(data),
        ),
    };
    fault.to_string()
}

/// The remedy for a log directory or file that cannot be used.
fn remedy(data: &Path) -> String {
    let remedy = "Check that the file and its directory are owned by the coordinator's user and writable, that the disk \
     has free space, and that no other process has the file open. Then restart the coordinator.";
    if data.starts_with(UNIT_DATA_DIRECTORY) {
        return remedy.to_owned();
    }
    // Mention systemd's write restriction in the remedy, because it is not visible in the file permissions.
    format!(
        "{remedy} If systemd starts it, the unit must also allow this directory: run \"systemctl edit \
         baton-coordinator\" and add ReadWritePaths={} under [Service].",
        data.display()
    )
}

/// The error for a Raft log that stopped unexpectedly. The process exits, so that its service manager restarts it.
pub fn log_stopped(name: &str, data: &Path, failure: &RaftNodeFailure) -> String {
    let file = data.join("log.redb");
    let fault = match failure {
        RaftNodeFailure::NotUnderstood(reason) => return with_log_location(reason, name, &file),
        RaftNodeFailure::Broken(reason) => Fault::new(
            btn::RAFT_LOG_FAILED,
            format!("the Raft log of {name} in {} has failed: {reason}.", file.display()),
            "This coordinator exits; the cluster keeps running while a majority is up. Check the disk for \
             free space and errors, then restart the coordinator. It resumes where it stopped.",
        ),
        RaftNodeFailure::Panicked => Fault::new(
            btn::RAFT_LOG_FAILED,
            format!("the Raft core of {name} panicked. Its log is in {}.", file.display()),
            "This coordinator exits, and continues from its log when it is restarted. This is a bug in Baton: report it with \
             the panic message above.",
        ),
    };
    fault.to_string()
}

/// Appends the log's location to the engine's message, which already has a code and a remedy.
fn with_log_location(reason: &str, name: &str, file: &Path) -> String {
    format!("{reason} (Raft log of {name} in {}.)", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_error_suggests_systemd_read_write_paths() {
        let message = |data: &str| cannot_create_directory(Path::new(data), &io::Error::other("Read-only file system"));
        let elsewhere = message("/srv/baton");
        assert!(
            elsewhere.contains("cannot create the data directory /srv/baton: Read-only file system"),
            "{elsewhere}"
        );
        assert!(elsewhere.contains("ReadWritePaths=/srv/baton under [Service]"), "{elsewhere}");
        assert!(!message(UNIT_DATA_DIRECTORY).contains("ReadWritePaths"), "the unit allows it");
        let unit = include_str!("../../../deploy/systemd/baton-coordinator.service");
        assert!(unit.contains(&format!("ReadWritePaths=-{UNIT_DATA_DIRECTORY}\n")), "{unit}");
    }
}
