//! A virtual host's disk: an in-memory overlay layer that holds the host's changes to the real machine's files.
//!
//! The disk survives reboots of the virtual host. A separate process keeps it mounted in a private mount namespace, so
//! the real machine never sees the mount and nothing has to unmount it.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use anyhow::{Context as _, Result, ensure};

use super::command_with_pdeathsig;

const MOUNT_SCRIPT: &str = r#"
mount -t tmpfs tmpfs "$1"
mkdir "$1/upper" "$1/work" "$1/root"
chmod 755 "$1/upper" "$1/root"
echo made
exec sleep infinity
"#;

pub(super) struct VirtualDisk {
    holder: Child,
    mount_point: PathBuf,
    _directory: tempfile::TempDir,
}

impl VirtualDisk {
    pub fn make() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("baton-lab-").tempdir()?;
        let mount_point = directory.path().canonicalize()?.join("disk");
        fs::create_dir(&mount_point)?;
        let mut command = command_with_pdeathsig("unshare");
        command.args(["--mount", "sh", "-ec", MOUNT_SCRIPT, "hold"]).arg(&mount_point);
        let holder = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("start setpriv")?;
        let mut disk = Self { holder, mount_point, _directory: directory };
        let mut line = String::new();
        let output = disk.holder.stdout.take().context("the mount process has no stdout pipe")?;
        BufReader::new(output).read_line(&mut line)?;
        ensure!(line == "made\n", "cannot mount the virtual host's tmpfs disk");
        Ok(disk)
    }

    /// The mount point in the disk's namespace. It contains the overlay's `upper`, `work` and `root` directories.
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// The `nsenter` option that enters the disk's mount namespace.
    pub fn namespace(&self) -> String {
        format!("--mount=/proc/{}/ns/mnt", self.holder.id())
    }

    /// Returns the path on the real machine of a file that the virtual host has written to its disk.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{}/upper{path}", self.holder.id(), self.mount_point.display()))
    }
}

impl Drop for VirtualDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
