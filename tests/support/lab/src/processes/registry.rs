//! A file that lists a test environment's processes, so that the next test can kill those left behind by a crash.
//!
//! A process belongs to the test environment if one of these is true:
//! - The registry lists its PID and start time.
//! - Its environment variables contain the registry's random identifier (the mark), which children inherit.
//! - It is a PostgreSQL process in a registered data directory. PostgreSQL overwrites its environment variables.
//! - It descends from one of the processes above.
//!
//! The file is plain text, because shell scripts also append to it:
//!
//! ```text
//! boot 4c0e…             the boot ID for which the entries are valid
//! mark 9f3a…             BATON_LAB_WORLD in the environment
//! data /…/sp-a/pgdata    a server's data directory
//! pid 4711 8123456 slon fdb of sp-a
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions, TryLockError},
    io::Write,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rand::RngExt;
use rustix::process::Signal;

use super::{CleanupProcess, PidWithStartTime, ProcessInfo, TestProcessError, kill_until_gone, signal, table};
use crate::horizon;

/// The environment variable that identifies which test environment a process belongs to.
pub const WORLD_VARIABLE: &str = "BATON_LAB_WORLD";
/// The environment variable that names the simulated machine of a process.
pub const APPLIANCE_VARIABLE: &str = "BATON_LAB_APPLIANCE";

/// The list of processes that belong to one test environment. The registry locks the environment's directory until it
/// is dropped.
#[derive(Debug)]
pub struct TestProcessRegistry {
    path: PathBuf,
    mark: String,
    // The cleanup process, which kills leftover test processes when this field is dropped. The field is declared before
    // `_lock`, so that this happens while the directory is still locked.
    _keeper: Option<CleanupProcess>,
    // The open lock file. While it is held, no second test environment can use the same directory.
    _lock: File,
}

/// The content of a registry file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessRegistryContents {
    boot: String,
    mark: String,
    data: BTreeSet<PathBuf>,
    pids: BTreeMap<PidWithStartTime, String>,
}

impl TestProcessRegistry {
    /// Locks the directory, kills processes left by a crashed earlier test, and creates a new registry with a new
    /// random identifier. Also returns the number of processes killed.
    pub fn create(directory: &Path) -> Result<(Self, usize), TestProcessError> {
        let lock_path = directory.join("world.lock");
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&lock_path);
        let lock = lock.map_err(|source| TestProcessError::File { verb: "open", path: lock_path.clone(), source })?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(TestProcessError::InUse { directory: directory.to_owned() }),
            Err(TryLockError::Error(source)) => {
                return Err(TestProcessError::File { verb: "lock", path: lock_path, source });
            }
        }
        let path = directory.join("processes");
        // Wait for the cleanup lock. If an earlier test in this directory crashed, its cleanup process may still be
        // killing processes.
        let _sweep_lock = lock_for_sweep(directory)?;
        let swept = sweep(&path)?;
        let mark: String = (0..4).map(|_| format!("{:08x}", rand::rng().random::<u32>())).collect();
        let text = format!("boot {}\nmark {mark}\n", boot_id());
        fs::write(&path, text).map_err(|source| TestProcessError::File {
            verb: "write",
            path: path.clone(),
            source,
        })?;
        Ok((Self { path, mark, _keeper: None, _lock: lock }, swept))
    }

    /// Like `create`, but also starts a [`CleanupProcess`]. It kills all registered processes even if the test process
    /// itself is killed, for example by Ctrl-C. No cleanup process is started if the `baton-lab` binary has not been
    /// built.
    pub fn create_with_cleanup(directory: &Path) -> Result<(Self, usize), TestProcessError> {
        let (registry, swept) = Self::create(directory)?;
        let keeper = horizon::find_lab_binary().map(|helper| CleanupProcess::start(&helper, &registry)).transpose()?;
        Ok((Self { _keeper: keeper, ..registry }, swept))
    }

    /// Returns the path of the registry file. Scripts append the processes that they start to it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the registry's random identifier, which every process of this test environment has in
    /// [`WORLD_VARIABLE`].
    pub fn mark(&self) -> &str {
        &self.mark
    }

    /// Registers a newly started process. Skips it if it has already exited.
    pub fn add(&self, pid: i32, description: &str) -> Result<(), TestProcessError> {
        match PidWithStartTime::of(pid) {
            Some(id) => self.append(&format!("pid {} {} {description}\n", id.pid, id.started)),
            None => Ok(()),
        }
    }

    /// Registers a PostgreSQL data directory, before its server is started.
    pub fn add_data(&self, directory: &Path) -> Result<(), TestProcessError> {
        self.append(&format!("data {}\n", directory.display()))
    }

    /// Lists all running processes of the test environment.
    pub fn members(&self) -> Result<Vec<ProcessInfo>, TestProcessError> {
        Ok(ProcessRegistryContents::read(&self.path)?.members(None))
    }

    /// Lists the processes of one simulated machine: those whose environment variables name the machine, and those of
    /// the PostgreSQL server in the directory `data`.
    pub fn members_on(&self, machine: &str, data: &Path) -> Result<Vec<ProcessInfo>, TestProcessError> {
        let mut contents = ProcessRegistryContents::read(&self.path)?;
        contents.data.retain(|directory| directory == data);
        contents.pids.clear();
        Ok(contents.members(Some(machine)))
    }

    /// Kills all processes of the test environment, and returns how many were killed.
    pub fn sweep(&self) -> Result<usize, TestProcessError> {
        sweep(&self.path)
    }

    fn append(&self, line: &str) -> Result<(), TestProcessError> {
        let file = OpenOptions::new().append(true).open(&self.path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.map_err(|source| TestProcessError::File { verb: "append to", path: self.path.clone(), source })
    }
}

impl ProcessRegistryContents {
    /// Reads a registry file. A missing file counts as an empty registry.
    pub fn read(path: &Path) -> Result<Self, TestProcessError> {
        match fs::read_to_string(path) {
            Ok(text) => Ok(Self::parse(&text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(TestProcessError::File { verb: "read", path: path.to_owned(), source }),
        }
    }

    /// Parses a registry. Ignores truncated lines, which a script leaves if it is killed while writing.
    pub fn parse(text: &str) -> Self {
        let mut contents = Self::default();
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            match line.split_once(' ') {
                Some(("boot", id)) => contents.boot = id.to_owned(),
                Some(("mark", mark)) => contents.mark = mark.to_owned(),
                Some(("data", directory)) => drop(contents.data.insert(directory.into())),
                Some(("pid", rest)) => {
                    let mut fields = rest.splitn(3, ' ');
                    let id = fields
                        .next()
                        .and_then(|pid| pid.parse().ok())
                        .zip(fields.next().and_then(|at| at.parse().ok()));
                    if let Some((pid, started)) = id {
                        contents
                            .pids
                            .insert(PidWithStartTime { pid, started }, fields.next().unwrap_or_default().to_owned());
                    }
                }
                _ => {}
            }
        }
        contents
    }

    fn members(&self, machine: Option<&str>) -> Vec<ProcessInfo> {
        // PIDs and start times are only valid within one boot.
        if self.boot != boot_id() || self.mark.is_empty() {
            return Vec::new();
        }
        let world = format!("{WORLD_VARIABLE}={}", self.mark);
        let machine = machine.map(|name| format!("{APPLIANCE_VARIABLE}={name}"));
        let marked = |process: &ProcessInfo| {
            let environment = process.environment();
            environment.contains(&world) && machine.as_ref().is_none_or(|machine| environment.contains(machine))
        };
        let serves = |process: &ProcessInfo| {
            process.name == "postgres" && process.directory.as_ref().is_some_and(|here| self.data.contains(here))
        };
        let own = table::ancestry();
        let all: Vec<ProcessInfo> = table::all().into_iter().filter(|process| !own.contains(&process.id.pid)).collect();
        let named = |process: &&ProcessInfo| self.pids.contains_key(&process.id) || serves(process) || marked(process);
        let mut members: BTreeMap<i32, ProcessInfo> =
            all.iter().filter(named).map(|found| (found.id.pid, found.clone())).collect();
        // Repeatedly add the children of the processes found so far, until no new descendants appear.
        loop {
            let before = members.len();
            for process in &all {
                if members.contains_key(&process.parent) {
                    members.entry(process.id.pid).or_insert_with(|| process.clone());
                }
            }
            if members.len() == before {
                return members.into_values().collect();
            }
        }
    }
}

/// Lists all running processes in the registry file at `path`, even if the test that created it has died.
pub fn survivors(path: &Path) -> Result<Vec<ProcessInfo>, TestProcessError> {
    Ok(ProcessRegistryContents::read(path)?.members(None))
}

/// Kills the processes in the registry file at `path`, if that file still belongs to the test environment with the
/// identifier `mark`. Otherwise a newer test environment has taken over the directory, and its servers must not be
/// killed.
pub fn sweep_own(path: &Path, mark: &str) -> Result<usize, TestProcessError> {
    let _sweep_lock = lock_for_sweep(path.parent().unwrap_or(Path::new(".")))?;
    if ProcessRegistryContents::read(path)?.mark == mark { sweep(path) } else { Ok(0) }
}

/// Takes the lock that is held while killing registered processes or creating a registry. It keeps an earlier test's
/// cleanup process from racing with a new test in the same directory.
fn lock_for_sweep(directory: &Path) -> Result<File, TestProcessError> {
    let path = directory.join("sweep.lock");
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let locked = file.and_then(|file| file.lock().map(|()| file));
    locked.map_err(|source| TestProcessError::File { verb: "lock", path, source })
}

/// Kills every process that the registry at `path` names, and frees the shared memory of its dead servers.
pub fn sweep(path: &Path) -> Result<usize, TestProcessError> {
    let contents = ProcessRegistryContents::read(path)?;
    let mut swept = 0;
    let others = || contents.members(None).into_iter().filter(|process| process.name != "postgres").collect();
    swept += kill_until_gone(others, Duration::from_secs(15))?;
    // SIGQUIT is PostgreSQL's immediate shutdown. It is as abrupt as SIGKILL, but frees the shared memory.
    let servers: Vec<ProcessInfo> = contents.members(None);
    for process in &servers {
        signal(process.id, Signal::CONT);
        signal(process.id, Signal::QUIT);
    }
    let deadline = Instant::now() + Duration::from_secs(3);
    while Instant::now() < deadline && servers.iter().any(|process| process.id.alive()) {
        std::thread::sleep(Duration::from_millis(10));
    }
    swept += servers.len();
    kill_until_gone(|| contents.members(None), Duration::from_secs(15))?;
    for directory in &contents.data {
        clean_up_dead_server(directory);
    }
    Ok(swept)
}

/// Removes the shared memory and lock files left by a killed PostgreSQL server. The server must not be running.
///
/// After a real reboot, the lock files would be harmless. In a test, the PID in them may still belong to a zombie
/// process that init has not reaped yet, and PostgreSQL mistakes a zombie for a running server.
pub fn clean_up_dead_server(data: &Path) {
    free_shared_memory(data);
    let lock = data.join("postmaster.pid");
    if let Some(socket) = fs::read_to_string(&lock).ok().and_then(|lock| socket_lock(&lock)) {
        drop(fs::remove_file(socket));
    }
    drop(fs::remove_file(lock));
}

/// The path of the socket lock file, from the port and directory in `postmaster.pid`.
fn socket_lock(lock: &str) -> Option<PathBuf> {
    let mut lines = lock.lines().skip(3);
    let (port, directory) = (lines.next()?, lines.next()?);
    (!directory.is_empty()).then(|| Path::new(directory).join(format!(".s.PGSQL.{port}.lock")))
}

/// Removes the System V shared memory segment that a killed PostgreSQL server leaks. This matters because a machine
/// allows only a few thousand segments. A segment is removed only if its ID and key match `postmaster.pid`, and no
/// process is attached to it.
fn free_shared_memory(data: &Path) {
    let Ok(lock) = fs::read_to_string(data.join("postmaster.pid")) else { return };
    let Some((key, id)) = lock.lines().nth(6).and_then(|line| {
        let mut numbers = line.split_whitespace().filter_map(|word| word.parse::<u64>().ok());
        Some((numbers.next()?, numbers.next()?))
    }) else {
        return;
    };
    let Ok(segments) = fs::read_to_string("/proc/sysvipc/shm") else { return };
    let ours = segments.lines().skip(1).any(|line| {
        let fields: Vec<u64> =
            line.split_whitespace().map(|word| word.parse::<i64>().unwrap_or(-1) as u32 as u64).collect();
        // The columns of `/proc/sysvipc/shm` are key, shmid, perms, size, cpid, lpid and nattch. Match the key and id,
        // and require that no process is attached.
        fields.len() > 6 && fields[0] == u64::from(key as u32) && fields[1] == id && fields[6] == 0
    });
    if ours {
        drop(std::process::Command::new("ipcrm").args(["-m", &id.to_string()]).status());
    }
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn sleeper(mark: Option<&str>) -> Child {
        let mut command = Command::new("sleep");
        command.arg("600");
        if let Some(mark) = mark {
            command.env(WORLD_VARIABLE, mark);
        }
        let child = command.spawn().unwrap();
        // The environment of a new process becomes readable shortly after it starts.
        while fs::read(format!("/proc/{}/environ", child.id())).unwrap().is_empty() {
            std::thread::yield_now();
        }
        child
    }

    fn pid(child: &Child) -> i32 {
        i32::try_from(child.id()).unwrap()
    }

    #[test]
    fn creating_process_registry_kills_only_leftovers_of_previous_test() {
        let directory = tempfile::tempdir().unwrap();
        let (first, swept) = TestProcessRegistry::create(directory.path()).unwrap();
        assert_eq!(swept, 0);
        let mut named = sleeper(None);
        first.add(pid(&named), "a named sleeper").unwrap();
        let mut marked = sleeper(Some(first.mark()));
        let mut unrelated = sleeper(Some("another world"));
        // Simulate PID reuse by registering the PID of a running process with the wrong start time.
        let reused = PidWithStartTime::of(pid(&unrelated)).unwrap();
        first.append(&format!("pid {} {} somebody else now\n", reused.pid, reused.started - 1)).unwrap();
        assert_eq!(first.members().unwrap().len(), 2);

        assert!(matches!(TestProcessRegistry::create(directory.path()), Err(TestProcessError::InUse { .. })));
        drop(first); // Simulate a crashed test: its registry is dropped, but its processes keep running.
        let (second, swept) = TestProcessRegistry::create(directory.path()).unwrap();
        assert_eq!(swept, 2);
        assert!(!named.wait().unwrap().success() && !marked.wait().unwrap().success());
        assert!(reused.alive());
        assert!(second.members().unwrap().is_empty());
        unrelated.kill().unwrap();
        unrelated.wait().unwrap();
    }

    #[test]
    fn late_cleanup_of_old_test_spares_processes_of_newer_test() {
        let directory = tempfile::tempdir().unwrap();
        let (first, _) = TestProcessRegistry::create(directory.path()).unwrap();
        let earlier = first.mark().to_owned();
        drop(first);
        let (second, _) = TestProcessRegistry::create(directory.path()).unwrap();
        let mut child = sleeper(Some(second.mark()));
        assert_eq!(sweep_own(second.path(), &earlier).unwrap(), 0);
        assert!(child.try_wait().unwrap().is_none());
        assert_eq!(sweep_own(second.path(), second.mark()).unwrap(), 1);
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn truncated_line_in_process_registry_file_is_ignored() {
        let complete = ProcessRegistryContents::parse("boot b\nmark m\npid 12 34 slon fdb of sp-a\n");
        assert_eq!(complete.pids.len(), 1);
        assert_eq!(ProcessRegistryContents::parse("boot b\nmark m\npid 12 34 slon f").pids.len(), 0);
        assert_eq!(ProcessRegistryContents::parse("pid 12\npid x y z\n").pids.len(), 0);
    }

    #[test]
    fn processes_recorded_before_reboot_are_ignored() {
        let child = sleeper(Some("m"));
        let mut child = child;
        let contents = ProcessRegistryContents {
            boot: "an earlier boot".into(),
            mark: "m".into(),
            ..ProcessRegistryContents::default()
        };
        assert!(contents.members(None).is_empty());
        assert_eq!(ProcessRegistryContents { boot: boot_id(), ..contents }.members(None).len(), 1);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
