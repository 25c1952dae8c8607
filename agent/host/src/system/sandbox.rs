//! Namespaces in which programs can write to only one directory, and see only each other.
//!
//! A sandbox contains mistakes, such as a restore into the wrong path. It does not contain a hostile program that runs
//! as root. The functions block and change the calling thread's namespaces, so each needs a thread of its own.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::{
            fs::{FileTypeExt as _, PermissionsExt as _},
            process::CommandExt as _,
        },
    },
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
};

use rustix::{
    fs::{Mode, OFlags, openat},
    io::Errno,
    mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change, mount_remount},
    thread::{UnshareFlags, move_into_link_name_space, unshare_unsafe},
};

use super::{blocking::BlockingCallHandle, network};

/// The subdirectory in which every user may write.
pub const TEMPORARY_DIRECTORY: &str = "tmp";

/// The first process of the PID namespace. When it exits, the kernel kills all others. It reads a pipe from the agent,
/// so it exits with the agent, however that ends.
pub struct SandboxInit(Child);

/// The namespaces that a program enters.
#[derive(Debug, Clone)]
pub struct Sandbox {
    processes: Arc<OwnedFd>,
    mounts: Arc<OwnedFd>,
    ipc: Arc<OwnedFd>,
    /// `None` for the host's network.
    network: Option<Arc<OwnedFd>>,
}

fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    // SAFETY: only `FILES` is unsafe, because other threads could no longer use this one's file descriptors.
    Ok(unsafe { unshare_unsafe(namespaces | UnshareFlags::FS) }?)
}

/// Checks that the agent may create a sandbox.
pub fn check_available() -> io::Result<()> {
    unshare(UnshareFlags::NEWNS | UnshareFlags::NEWIPC | UnshareFlags::NEWNET | UnshareFlags::NEWPID)
}

impl Sandbox {
    /// Makes everything read-only but the empty directory `writable`.
    pub fn create(writable: &Path, call: &BlockingCallHandle) -> io::Result<(Self, SandboxInit)> {
        let temporary = writable.join(TEMPORARY_DIRECTORY);
        fs::create_dir(&temporary)?;
        fs::set_permissions(&temporary, Permissions::from_mode(0o1777))?;
        fs::set_permissions(writable, Permissions::from_mode(0o711))?;
        let host_processes = File::open("/proc")?;
        unshare(UnshareFlags::NEWNS | UnshareFlags::NEWIPC | UnshareFlags::NEWPID)?;
        // The host can still unmount a volume, and sees none of these mounts.
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        let bind = MountFlags::BIND | MountFlags::NOSUID;
        for path in parse_mount_points(&String::from_utf8_lossy(&fs::read("/proc/thread-self/mountinfo")?)) {
            call.enter(Path::new(&path))?;
            match mount_remount(&path, bind | MountFlags::RDONLY, "") {
                // No path leads to this mount, because another one covers it or it is broken.
                Ok(()) | Err(Errno::NOENT | Errno::INVAL | Errno::ACCESS | Errno::STALE | Errno::NOTCONN) => {}
                Err(error) => return Err(io::Error::other(format!("cannot make {path} read-only: {error}"))),
            }
        }
        mount_bind(writable, writable)?;
        mount_remount(writable, bind, "")?;
        for shared in ["/tmp", "/dev/shm"].map(Path::new) {
            if shared.is_dir() && !writable.starts_with(shared) {
                mount_bind(&temporary, shared)?;
            }
        }
        let mut init = Command::new("/bin/cat");
        init.env_clear().current_dir("/").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: between fork and exec there are only system calls.
        unsafe {
            init.pre_exec(|| {
                // The kernel then reaps the orphans that this process inherits.
                libc::signal(libc::SIGCHLD, libc::SIG_IGN);
                Ok(mount(c"proc", c"/proc", c"proc", MountFlags::NOSUID | MountFlags::NODEV, None)?)
            });
        }
        let init = SandboxInit(init.spawn()?);
        let open = |kind: &str| {
            let path = format!("{}/ns/{kind}", init.0.id());
            openat(&host_processes, path, OFlags::CLOEXEC, Mode::empty()).map(Arc::new)
        };
        Ok((Self { processes: open("pid")?, mounts: open("mnt")?, ipc: open("ipc")?, network: None }, init))
    }

    /// Returns the sandbox with a network of its own, which has only a loopback interface. Also hides the host's Unix
    /// sockets, which a network namespace does not.
    pub fn disconnect(&self, call: &BlockingCallHandle) -> io::Result<Self> {
        let sockets = fs::read("/proc/thread-self/net/unix")?;
        unshare(UnshareFlags::NEWNET)?;
        let network = File::open("/proc/thread-self/ns/net")?;
        network::enable_loopback()?;
        move_into_link_name_space(self.mounts.as_fd(), None)?;
        for line in String::from_utf8_lossy(&sockets).lines() {
            let Some(path) = line.find(" /").map(|start| Path::new(&line[start + 1..])) else { continue };
            call.enter(path)?;
            if path.metadata().is_ok_and(|found| found.file_type().is_socket()) {
                mount_bind("/dev/null", path)?;
            }
        }
        Ok(Self { network: Some(Arc::new(network.into())), ..self.clone() })
    }

    /// Makes a command enter the sandbox. Call this before anything that drops the command's privileges.
    pub fn configure(&self, command: &mut tokio::process::Command) {
        let Self { mounts, ipc, network, .. } = self.clone();
        // SAFETY: between fork and exec there are only system calls.
        unsafe {
            command.pre_exec(move || {
                let mut namespaces = [&mounts, &ipc].into_iter().chain(&network);
                Ok(namespaces.try_for_each(|namespace| move_into_link_name_space(namespace.as_fd(), None))?)
            });
        }
    }

    /// Starts a [configured](Self::configure) command. A process gets its PID namespace from the thread that starts it.
    pub fn spawn(&self, command: &mut tokio::process::Command) -> io::Result<tokio::process::Child> {
        let own = File::open("/proc/self/ns/pid")?;
        move_into_link_name_space(self.processes.as_fd(), None)?;
        let child = command.spawn();
        move_into_link_name_space(own.as_fd(), None)?;
        child
    }
}

impl SandboxInit {
    /// Kills all processes in the sandbox, and blocks until they are gone.
    pub fn kill(mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

fn parse_mount_points(mountinfo: &str) -> Vec<String> {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let unescape = |path: &str| escapes.iter().fold(path.to_owned(), |path, (from, to)| path.replace(from, to));
    mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        let mountinfo =
            "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n40 22 8:2 / /srv/my\\040data\\134040 rw - xfs /dev/sdb rw\n";
        assert_eq!(parse_mount_points(mountinfo), ["/", "/srv/my data\\040"]);
    }
}
