//! A container-like test host: a real systemd running as PID 1 in its own Linux namespaces. It uses the real machine's
//! root file system, or that of another distribution. Running one needs root and systemd.
//!
//! File changes are kept in an in-memory overlay that outlives PID 1, so a test can cut the host's power and boot it
//! again. The kernel, /sys and /dev are shared with the real machine, so the test host must never configure them.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{XattrFlags, setxattr};

mod disk;
mod boot;

use boot::RunningVirtualHost;
use disk::VirtualDisk;

const SYSTEMD: &str = "/lib/systemd/systemd";
const UNITS: &str = "/etc/systemd/system";
const JOURNAL: &str = "/var/log/journal";
/// The fixed `PATH` for commands. Tests run as root, so they must not run programs from other directories.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The systemd target that the virtual host boots into. It starts D-Bus and the enabled units.
const BOOT_TARGET: &str = "[Unit]\nRequires=dbus.service\nAfter=dbus.service\nAllowIsolate=yes\n";
/// The systemd units that are masked in the virtual host, because they would reconfigure the real machine's kernel and
/// devices.
const MASKED: [&str; 4] =
    ["systemd-modules-load.service", "systemd-sysctl.service", "systemd-udev-trigger.service", "systemd-udevd.service"];
/// The journald configuration that limits the journal's size, because the virtual host keeps it in memory.
const JOURNAL_SIZE: &str = "[Journal]\nSystemMaxUse=32M\nRuntimeMaxUse=16M\n";
/// How many lines of the journal a failed test prints.
const JOURNAL_TAIL_LINES: &str = "250";

/// A container-like test host that runs its own systemd. All its processes are killed when this value is dropped, or
/// when the thread that created or booted it exits.
pub struct VirtualHost {
    // This field is declared before the disk, so that the host's processes are killed before their disk is dropped.
    running: Option<RunningVirtualHost>,
    disk: VirtualDisk,
    /// The lower layer of the host's overlay file system.
    base: PathBuf,
    /// The file of an existing network namespace to use. If `None`, each boot creates a new one.
    network: Option<PathBuf>,
    /// The files shared with the real machine. Each pair is a path in the virtual host and the real file that is
    /// mounted at that path.
    shared: Vec<(PathBuf, PathBuf)>,
}

/// Whether this machine can run a virtual host. If not, prints a notice that the test is skipped.
pub fn is_supported() -> bool {
    if rustix::process::geteuid().is_root() && Path::new(SYSTEMD).exists() {
        return true;
    }
    // In CI, fail instead of skipping the test. The CI script `tests/run` installs systemd, so a lack of systemd or of
    // root access means that the CI setup is broken.
    assert!(std::env::var_os("CI").is_none(), "a virtual host needs root and systemd");
    eprintln!("NOT TRIED: a virtual host needs root and systemd");
    false
}

impl VirtualHost {
    /// Creates a host that is switched off. `network` is the file of the network namespace that it will use.
    pub fn make(network: Option<PathBuf>) -> Result<Self> {
        Self::with_root(PathBuf::from("/"), network)
    }

    /// Like `make`, but on another distribution's root file system, as created by `debootstrap`. That directory is
    /// never modified.
    pub fn with_root(base: PathBuf, network: Option<PathBuf>) -> Result<Self> {
        let host = Self { running: None, disk: VirtualDisk::make()?, base, network, shared: Vec::new() };
        // Without a machine id systemd would treat every boot as the first one, and enable the distribution's default
        // units.
        host.write("/etc/machine-id", &format!("{}\n", random_id()?))?;
        // Hide the real machine's systemd unit directory, so that units enabled there do not start in the virtual host.
        host.create_opaque_dir(UNITS)?;
        host.write(&format!("{UNITS}/trial.target"), BOOT_TARGET)?;
        for unit in MASKED {
            // Mask the systemd unit by replacing it with an empty file.
            host.write(&format!("{UNITS}/{unit}"), "")?;
        }
        host.create_opaque_dir(JOURNAL)?;
        host.write("/etc/systemd/journald.conf.d/trial.conf", JOURNAL_SIZE)?;
        Ok(host)
    }

    /// Boots the host, and waits until its system bus exists. The bus may answer a moment later.
    pub fn boot(&mut self) -> Result<()> {
        ensure!(self.running.is_none(), "the virtual host is already running");
        self.running = Some(RunningVirtualHost::begin(&self.disk, &self.base, self.network.as_deref(), &self.shared)?);
        Ok(())
    }

    /// Simulates a power failure by killing all processes of the virtual host, starting with PID 1. Files written to
    /// its disk are kept.
    pub fn cut_power(&mut self) {
        self.running = None;
    }

    /// Translates a path in the virtual host to the corresponding path on the real machine. While the host is off, only
    /// the files that it changed are visible.
    pub fn path(&self, path: &str) -> PathBuf {
        self.running.as_ref().map_or_else(|| self.disk.path(path), |boot| boot.path(path))
    }

    /// Writes a file in the virtual host. It hides the real machine's file at the same path.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        let outer_path = self.path(path);
        let directory = outer_path.parent().context("the path has no parent directory")?;
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&outer_path, text))
            .with_context(|| format!("write {path} of a virtual host"))
    }

    /// Creates an empty directory that hides the machine's directory at that path. Must be called before the first
    /// boot.
    pub fn create_opaque_dir(&self, directory: &str) -> Result<()> {
        ensure!(self.running.is_none(), "the virtual host is already running");
        let outer_path = self.path(directory);
        let create = || {
            fs::create_dir_all(&outer_path)?;
            fs::set_permissions(&outer_path, Permissions::from_mode(0o755))?;
            // This attribute makes overlayfs hide the lower directory's contents.
            setxattr(&outer_path, "trusted.overlay.opaque", b"y", XattrFlags::empty())?;
            Ok::<_, std::io::Error>(())
        };
        create().with_context(|| format!("create {directory} in a virtual host"))
    }

    /// Bind-mounts a file of the real machine at `path` in the virtual host, from the next boot on. Use this for files
    /// that are too large to copy to the in-memory disk.
    pub fn share(&mut self, file: &Path, path: &str) -> Result<()> {
        self.write(path, "")?;
        self.shared.push((path.into(), file.to_owned()));
        Ok(())
    }

    /// Makes the virtual host start these systemd units from the next boot on, like `systemctl enable`. Previously
    /// enabled units are disabled.
    pub fn enable(&self, units: &[&str]) -> Result<()> {
        self.write(&format!("{UNITS}/trial.target.d/enabled.conf"), &format!("[Unit]\nWants={}\n", units.join(" ")))
    }

    /// The address of the host's D-Bus system bus.
    pub fn address(&self) -> String {
        format!("unix:path={}", self.path(boot::BUS).display())
    }

    /// Returns the `nsenter` command line that runs `args` inside the running virtual host.
    pub fn command(&self, args: &[&str]) -> Vec<String> {
        let target = self.running.as_ref().map_or(0, RunningVirtualHost::init).to_string();
        let enter = ["/usr/bin/nsenter", "-t", &target, "-p", "-m", "-u", "-i", "-n", "-r", "-w"];
        enter.iter().chain(args).map(|&word| word.to_owned()).collect()
    }

    /// Runs a command in the host and returns its output. Fails unless it succeeds within `seconds`.
    pub fn run(&self, seconds: u32, args: &[&str]) -> Result<String> {
        let mut command = Command::new("timeout");
        command.arg(seconds.to_string()).args(self.command(args)).stdin(Stdio::null());
        // The virtual host lacks this machine's temporary directory.
        command.env_remove("TMPDIR");
        let output = command.env("PATH", PATH).env("LC_ALL", "C.UTF-8").output().context("run timeout")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        ensure!(output.status.success(), "{} in a virtual host: {}: {out}{err}", args.join(" "), output.status);
        Ok(out)
    }

    /// Returns the last lines of the virtual host's systemd journal, for the output of a failed test. This also works
    /// while the host is off.
    pub fn journal(&self) -> String {
        let mut command = Command::new("journalctl");
        command.arg("--directory").arg(self.path(JOURNAL));
        command.args(["--lines", JOURNAL_TAIL_LINES, "--no-pager", "--quiet", "--output", "short-precise"]);
        match command.stdin(Stdio::null()).output() {
            Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
            Err(error) => format!("journalctl: {error}\n"),
        }
    }
}

/// Returns a random id of 32 hexadecimal digits, in the format of a systemd machine id.
fn random_id() -> Result<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid").context("cannot read a random UUID from the kernel")?;
    Ok(id.trim().replace('-', ""))
}

/// Builds a command that is killed when the calling thread exits for any reason, so that no process outlives a test.
fn command_with_pdeathsig(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.env("PATH", PATH).args(["--pdeathsig", "KILL", program]);
    command
}
