//! One boot of a virtual host: PID 1 and its descendants. Processes, cgroups, the kernel's boot ID, /run and /tmp are
//! new for each boot.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;

use super::{command_with_pdeathsig, disk::VirtualDisk, random_id};
use crate::processes::{PidWithStartTime, signal};

pub(super) const BUS: &str = "/run/dbus/system_bus_socket";
/// Timeout for boot and cleanup, long enough for a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The script that boots the virtual host. `$1` is the option that creates a new network namespace, or empty. `$2` is
/// the host's disk, and `$3` is the overlay's lower directory.
///
/// The remaining arguments are bind mounts. Each is a path in the virtual host, followed by the path on the real
/// machine to mount there. They include the host's cgroup in each cgroup hierarchy.
const BOOT: &str = r#"
network=$1
shift
for place; do
    # A cpuset accepts no process until it has CPUs; systemd works without it.
    case $place in */baton-trial-*) echo $$ > "$place/cgroup.procs" || true ;; esac
done
exec env container=other unshare --pid --fork --mount --uts --ipc --cgroup $network --kill-child sh -ec '
mount --make-rprivate /
disk=$1 base=$2
shift 2
# The previous boot may not have released the disk yet, which is an error with index=on.
mount -t overlay overlay -o "lowerdir=$base,upperdir=$disk/upper,workdir=$disk/work,index=off" "$disk/root"
cd "$disk/root"
mount -t proc proc proc
mount --rbind /sys sys
mount --make-rslave sys
# Otherwise systemd would treat the root of every cgroup hierarchy as its own.
while [ $# -gt 1 ]; do mount --bind "$2" ".$1"; shift 2; done
mount --rbind /dev dev
mount --make-rslave dev
# When a unit with RemoveIPC= stops, systemd deletes the files of its user there.
mount -t tmpfs tmpfs dev/shm
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
# A new boot ID tells the agent that its host has rebooted.
cat /proc/sys/kernel/random/uuid > run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id
# Not chroot: units with users of their own (PrivateUsers=) do not start below one.
mkdir run/machine
pivot_root . run/machine
cd /
umount -l run/machine
rmdir run/machine
exec /lib/systemd/systemd --system --unit=trial.target
' boot "$@"
"#;

pub(super) struct RunningVirtualHost {
    /// The `unshare` process, which exits after all processes in the host have exited.
    child: Child,
    /// The PID of the host's init, as seen from outside. 0 until it is known.
    init: i32,
    /// For each cgroup hierarchy, its mount point and the path of the virtual host's cgroup in it.
    cgroups: Vec<(PathBuf, PathBuf)>,
}

impl RunningVirtualHost {
    pub fn begin(
        disk: &VirtualDisk,
        base: &Path,
        network: Option<&Path>,
        shared: &[(PathBuf, PathBuf)],
    ) -> Result<Self> {
        let cgroups = create_cgroups(&format!("baton-trial-{}", random_id()?))?;
        let errors = disk.mount_point().with_file_name("boot");
        let mut command = command_with_pdeathsig("nsenter");
        command.arg(disk.namespace());
        command.args(network.map(|file| format!("--net={}", file.display())));
        command.args(["--", "sh", "-ec", BOOT, "boot", if network.is_some() { "" } else { "--net" }]);
        command.arg(disk.mount_point()).arg(base);
        command.args(cgroups.iter().chain(shared).flat_map(|(inside, outside)| [inside, outside]));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&errors)?);
        let child = command.spawn().context("start setpriv")?;
        let mut boot = Self { child, init: 0, cgroups };
        let children = format!("/proc/{0}/task/{0}/children", boot.child.id());
        let started = Instant::now();
        loop {
            let read_errors = || fs::read_to_string(&errors).unwrap_or_default();
            if let Some(status) = boot.child.try_wait()? {
                bail!("the virtual host exited during boot: {status}: {}", read_errors());
            }
            ensure!(
                started.elapsed() < BOOT_TIMEOUT,
                "the virtual host did not boot within {BOOT_TIMEOUT:?}: {}",
                read_errors()
            );
            let found = fs::read_to_string(&children).unwrap_or_default();
            boot.init = found.split_whitespace().next().and_then(|pid| pid.parse().ok()).unwrap_or(0);
            if boot.is_up() {
                return Ok(boot);
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Whether the virtual host's systemd and D-Bus are running. Checking for the D-Bus socket is not enough. Until
    /// systemd has started in the virtual host, that path still leads to the real machine's socket.
    fn is_up(&self) -> bool {
        let name = fs::read_to_string(format!("/proc/{}/comm", self.init)).unwrap_or_default();
        name.trim() == "systemd" && self.path(BUS).exists()
    }

    pub fn init(&self) -> i32 {
        self.init
    }

    /// Translates a path in the virtual host to the corresponding path on the real machine.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.init))
    }
}

/// Creates a child of this process's cgroup in every hierarchy.
fn create_cgroups(name: &str) -> Result<Vec<(PathBuf, PathBuf)>> {
    let own = fs::read_to_string("/proc/self/cgroup").context("read /proc/self/cgroup")?;
    let candidates = own.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?.trim_start_matches('/'));
        let top = Path::new("/sys/fs/cgroup");
        let hierarchy = match controllers {
            "" if top.join("unified").is_dir() => top.join("unified"),
            "" => top.to_owned(),
            named => top.join(named.trim_start_matches("name=")),
        };
        let own = hierarchy.join(path).join(name);
        Some((hierarchy, own))
    });
    Ok(candidates.filter(|(_, own)| fs::create_dir(own).is_ok()).collect())
}

impl Drop for RunningVirtualHost {
    fn drop(&mut self) {
        // Killing PID 1 kills every process in its PID namespace. The kernel reports its exit only after all the others
        // have exited.
        let is_killed = PidWithStartTime::of(self.init).is_some_and(|init| signal(init, Signal::KILL));
        if !is_killed {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
        // Remove the cgroups depth-first, retrying until their processes have exited.
        let deadline = Instant::now() + BOOT_TIMEOUT;
        for (_, cgroup) in &self.cgroups {
            while cgroup.exists() && Instant::now() < deadline {
                let inside_out = ["-depth", "-type", "d", "-exec", "rmdir", "{}", ";"];
                let _ = Command::new("find").arg(cgroup).args(inside_out).stderr(Stdio::null()).status();
                thread::sleep(Duration::from_millis(10));
            }
        }
    }
}
