//! A temporary directory that is removed even if the lab is killed, for example when its terminal is closed.

use std::{
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result};
use tempfile::TempDir;

/// Waits until the lab has closed its standard input by exiting. The cleanup process then still needs the files to find
/// the lab's servers, so this also waits while any command line refers to them.
const REMOVE: &str = r#"cat >/dev/null
waited=0
while printf '%s/\n' "$DIRECTORY" | grep -qsF -f - /proc/[0-9]*/cmdline && [ $((waited = waited + 1)) -lt 60 ]; do
    sleep 1
done
rm -rf --one-file-system -- "$DIRECTORY""#;

pub(super) struct TemporaryDirectory {
    remover: Child,
    _directory: TempDir,
}

impl TemporaryDirectory {
    pub fn guard(directory: TempDir) -> Result<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", REMOVE]).env_clear().env("PATH", super::SYSTEM_PATH);
        command.env("DIRECTORY", directory.path().canonicalize()?);
        // Leave the terminal's foreground process group, which receives Ctrl-C and the hangup.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let remover = command.spawn().context("cannot start /bin/sh")?;
        Ok(Self { remover, _directory: directory })
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let group = rustix::process::Pid::from_child(&self.remover);
        let killed = rustix::process::kill_process_group(group, rustix::process::Signal::KILL).map_err(Into::into);
        if let Err(error) = killed.and_then(|()| self.remover.wait()) {
            eprintln!("cannot stop the process that removes the lab's files: {error}");
        }
    }
}
