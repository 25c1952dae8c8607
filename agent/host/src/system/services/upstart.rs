//! Upstart jobs (Ubuntu's init system before systemd). Their `status` exits with 0 in every state and prints the state.

use std::path::Path;

use super::ManagedServiceState;

pub const INITCTL: &str = "/sbin/initctl";

/// The states between `running` and `waiting`, which a job only passes through.
const TRANSIENT_STATES: [&str; 8] =
    ["starting", "pre-start", "spawned", "post-start", "pre-stop", "stopping", "killed", "post-stop"];

/// Whether the host has a job of this name. `scripts` is the init script directory.
pub fn has_job(scripts: &Path, name: &str) -> bool {
    scripts.with_file_name("init").join(format!("{name}.conf")).is_file()
}

/// Parses the output of `status`, such as `dtService stop/waiting`; `None` if it is not upstart's. `text` becomes the
/// state's description.
pub fn parse_status(output: &str, name: &str, text: &str) -> Option<ManagedServiceState> {
    let words = output.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(' ')?.split(',').next())?;
    match words.split_once('/')? {
        ("start", "running") => Some(ManagedServiceState::Running(text.to_owned())),
        ("stop", "waiting") => Some(ManagedServiceState::Stopped(text.to_owned())),
        ("start" | "stop", state) if TRANSIENT_STATES.contains(&state) => {
            Some(ManagedServiceState::Transitioning(text.to_owned()))
        }
        _ => None,
    }
}
