//! The drop-in files that make systemd units require this agent's start permit. Files that this agent did not write are
//! never changed.

use std::{collections::BTreeMap, fs, io, path::Path};

use baton_platform::atomic_file::{self, AtomicWriteOptions};

use crate::{host_state::ComponentKey, system::start_condition};

/// The directory for administrators' unit drop-ins. Each unit has its own subdirectory.
pub const UNIT_DIRECTORY: &str = "/etc/systemd/system";
const FILE_NAME: &str = "50-baton.conf";
/// The prefix of each file's first line, in every version.
const HEADER_PREFIX: &str = "# Written by baton-agent";

/// Renders a systemd drop-in that lets `unit` start only if all `components` may run. The text includes an explanation
/// for administrators.
///
/// `mark` is the path of the standby signal file. A server with that file may start on any host.
pub fn text(unit: &str, components: &[ComponentKey], mark: Option<&str>) -> String {
    let names: Vec<String> = components.iter().map(|(group, component)| format!("{component} of {group}")).collect();
    let files: Vec<String> = components.iter().map(start_condition::path).collect();
    let allow: Vec<String> =
        components.iter().map(|(group, _)| format!("baton-agent take-control {group} --reason REASON")).collect();
    // The `|` prefix makes the systemd assertions alternatives: either the permit file or the standby signal file must
    // exist.
    let sign = if mark.is_some() { "|" } else { "" };
    let asserts = files.iter().map(String::as_str).chain(mark).map(|file| format!("AssertPathExists={sign}{file}\n"));
    let (names, allow, asserts) = (names.join(", "), allow.join(" && "), asserts.collect::<String>());
    format!(
        "{HEADER_PREFIX}, and written again while its policy allows it (start_conditions).
#
# {unit} belongs to {names}, which must not run on two servers at once. systemd
# starts it only while the agent of this server allows it. After a boot that is when a coordinator of
# Baton has confirmed that this server is primary; before, nothing starts it.
#
# To start it all the same, when you are certain that it runs nowhere else:
#   {allow}
#
# When Baton is gone from this server for good:
#   rm {UNIT_DIRECTORY}/{unit}.d/{FILE_NAME} && systemctl daemon-reload

[Unit]
{asserts}"
    )
}

/// Returns the drop-in files that this agent has written, keyed by systemd unit.
pub fn list(directory: &Path) -> io::Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        let Some(unit) = name.to_str().and_then(|name| name.strip_suffix(".d")) else { continue };
        if let Some(text) = read(&directory.join(&name).join(FILE_NAME))?.filter(|text| text.starts_with(HEADER_PREFIX))
        {
            found.insert(unit.to_owned(), text);
        }
    }
    Ok(found)
}

pub fn write(directory: &Path, unit: &str, text: &str) -> io::Result<()> {
    let directory = directory.join(format!("{unit}.d"));
    let path = directory.join(FILE_NAME);
    if read(&path)?.is_some_and(|text| !text.starts_with(HEADER_PREFIX)) {
        return Err(io::Error::other(format!("{} already exists and was not written by this agent", path.display())));
    }
    fs::create_dir_all(&directory)?;
    atomic_file::write(&path, text.as_bytes(), &AtomicWriteOptions::default()).map_err(io::Error::other)
}

/// Removes a file that [`list`] has found.
pub fn remove(directory: &Path, unit: &str) -> io::Result<()> {
    let directory = directory.join(format!("{unit}.d"));
    fs::remove_file(directory.join(FILE_NAME))?;
    // Ignore the error: the directory is not empty if it contains other drop-ins.
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Reads a drop-in file. Returns `None` if it does not exist.
fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_drop_ins_not_written_by_agent_are_ignored() {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        assert_eq!(list(&directory.join("nowhere")).expect("read"), BTreeMap::new());
        let key = ("shop".parse().expect("a name"), "database".parse().expect("a name"));
        let replica = text("db@1.service", std::slice::from_ref(&key), Some("/data/standby.signal"));
        let asserts =
            "AssertPathExists=|/run/baton-agent/serve/shop/database\nAssertPathExists=|/data/standby.signal\n";
        assert!(replica.ends_with(&format!("\n[Unit]\n{asserts}")), "{replica}");
        let text = text("db@1.service", &[key], None);
        assert!(text.ends_with("\n[Unit]\nAssertPathExists=/run/baton-agent/serve/shop/database\n"), "{text}");
        write(directory, "db@1.service", &text).expect("written");
        write(directory, "db@1.service", &text).expect("written again");
        fs::create_dir(directory.join("web.service.d")).expect("made");
        fs::write(directory.join("web.service.d").join(FILE_NAME), "[Unit]\n").expect("written");
        fs::write(directory.join("web.service"), "").expect("written");
        assert_eq!(list(directory).expect("read"), BTreeMap::from([("db@1.service".to_owned(), text.clone())]));
        let refused = write(directory, "web.service", &text).expect_err("a foreign drop-in");
        assert!(refused.to_string().contains("not written by this agent"), "{refused}");
        remove(directory, "db@1.service").expect("removed");
        assert!(!directory.join("db@1.service.d").exists());
        assert_eq!(fs::read_to_string(directory.join("web.service.d").join(FILE_NAME)).expect("read"), "[Unit]\n");
    }
}
