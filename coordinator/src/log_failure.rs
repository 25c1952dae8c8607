//! What an operator reads when this coordinator's log cannot be opened or has stopped: which log,
//! where, why, and what to do.
//!
//! The log itself knows neither codes nor operators. This is the last message of the process. It does
//! not speak of lost data, because the other coordinators have everything that was acknowledged.

use std::{io, path::Path};

use baton_log::{Error, Failure};
use baton_model::outcome::Fault;

/// The only data folder that `deploy/systemd/baton-coordinator.service` lets a coordinator write to.
const OF_THE_UNIT: &str = "/var/lib/baton-coordinator";

/// The data folder is missing, and could not be made.
pub fn no_folder(data: &Path, error: &io::Error) -> String {
    let message = format!("the data folder {} cannot be made: {error}.", data.display());
    Fault::new("BTN-0162", message, remedy(data)).to_string()
}

/// The data folder is no place for a log. Nobody has tried to start yet.
pub fn unwritable(data: &Path, why: &str) -> String {
    let message = format!("the data folder {} cannot be used: {why}.", data.display());
    Fault::new("BTN-0162", message, remedy(data)).to_string()
}

/// The log could not be opened.
pub fn not_opened(name: &str, data: &Path, error: &Error) -> String {
    let file = data.join("log.redb");
    let fault = match error {
        Error::NotUnderstood(why) => return placed(why, name, &file),
        Error::Damaged(what) => Fault::new(
            "BTN-0163",
            format!("the log of {name} in {} is damaged: {what}.", file.display()),
            "It is not used, and not mended. Keep it, and go by \"A coordinator's disk is lost\" in docs/disaster.md: the other \
             coordinators have what was acknowledged.",
        ),
        other => Fault::new(
            "BTN-0162",
            format!("the log of {name} in {} cannot be opened: {other}.", file.display()),
            remedy(data),
        ),
    };
    fault.to_string()
}

/// What to do when the log's folder or file cannot be used.
fn remedy(data: &Path) -> String {
    let remedy = "See that the file and its folder belong to this program's user, that they can be written, that the disk has room, and \
                  that no other process has the file open; then start it again.";
    if data.starts_with(OF_THE_UNIT) {
        return remedy.to_owned();
    }
    // No rights of files show this.
    format!(
        "{remedy} If systemd starts it, its unit must allow this folder too: run \"systemctl edit baton-coordinator\", and write \
         ReadWritePaths={} under [Service].",
        data.display()
    )
}

/// The log stopped by itself. The process ends, so that its service manager starts it again.
pub fn stopped(name: &str, data: &Path, failure: &Failure) -> String {
    let file = data.join("log.redb");
    let fault = match failure {
        Failure::NotUnderstood(why) => return placed(why, name, &file),
        Failure::Broken(why) => Fault::new(
            "BTN-0164",
            format!("the log of {name} in {} cannot go on: {why}.", file.display()),
            "This coordinator ends; while a majority of them is up the cluster goes on. See that the disk has room and no errors: \
             started again, it goes on where it was.",
        ),
        Failure::Panicked => Fault::new(
            "BTN-0164",
            format!("the Raft core of {name} panicked. Its log is in {}.", file.display()),
            "This coordinator exits, and continues from its log when it is restarted. This is a bug in Baton: report it with \
             the panic message above.",
        ),
    };
    fault.to_string()
}

/// The engine's own text, which has a code and a remedy, with the place of the log.
fn placed(why: &str, name: &str, file: &Path) -> String {
    format!("{why} (The log of {name} in {}.)", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_the_unit_does_not_allow_is_told_with_the_line_that_allows_it() {
        let told = |data: &str| no_folder(Path::new(data), &io::Error::other("Read-only file system"));
        let elsewhere = told("/srv/baton");
        assert!(elsewhere.contains("/srv/baton cannot be made: Read-only file system"), "{elsewhere}");
        assert!(elsewhere.contains("ReadWritePaths=/srv/baton under [Service]"), "{elsewhere}");
        assert!(!told(OF_THE_UNIT).contains("ReadWritePaths"), "the unit allows it");
        let unit = include_str!("../../deploy/systemd/baton-coordinator.service");
        assert!(unit.contains(&format!("ReadWritePaths=-{OF_THE_UNIT}\n")), "{unit}");
    }
}
