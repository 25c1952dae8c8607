//! Separates a run of `baton-lab` from its machine: gives it a directory, ports and an environment of its own, and
//! refuses at once what cannot work.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::postgresql::{OS_USER_VARIABLE, PostgresOsUser};
use rustix::fs::{Mode, StatVfsMountFlags};

use self::temporary_directory::TemporaryDirectory;
use crate::{
    packages::{self, DatabaseBinaries, DatabasePackages},
    ports,
    processes::WORLD_VARIABLE,
};

mod temporary_directory;

const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The programs that the simulated hosts' scripts run besides coreutils, each with its Debian package.
const TOOLS: [(&str, &str); 4] = [("setsid", "util-linux"), ("flock", "util-linux"), ("grep", "grep"), ("sed", "sed")];
/// The caller's variables that the lab keeps: those that format output, and the mark of a test that runs the lab.
const KEPT_VARIABLES: [&str; 5] = ["TERM", "NO_COLOR", "COLUMNS", "TZ", WORLD_VARIABLE];
/// The path of a Unix socket has at most 107 bytes, and the longest below the lab's directory takes this many.
const LONGEST_SOCKET: usize = "/postgresql/pg1/.s.PGSQL.10402".len();
/// The load average for each CPU from which a machine counts as overloaded.
const OVERLOAD_PER_CPU: f64 = 8.0;

/// The directory and programs of one run of the lab.
pub struct IsolatedLab {
    /// An absolute path without symbolic links. The directory was empty.
    pub directory: PathBuf,
    programs: Option<DatabaseBinaries>,
    caller_environment: Vec<(OsString, OsString)>,
    _temporary: Option<TemporaryDirectory>,
}

impl IsolatedLab {
    /// Prepares this process for a lab in the directory `requested`, or in a temporary one. Replaces the umask and the
    /// environment, so that no process of the lab reads the user's settings for Baton, PostgreSQL or systemd.
    ///
    /// # Safety
    /// The process must have no other thread, because this changes its environment.
    pub unsafe fn enter(requested: Option<&Path>, databases: Option<&DatabasePackages>) -> Result<Self> {
        // Servers of another user must read the lab's files, and Baton distrusts files that a group may write.
        rustix::process::umask(Mode::from_raw_mode(0o022));
        check_tools()?;
        let (directory, temporary) = create_directory(requested)?;
        check_directory(&directory)?;
        let first_port = ports::find_free_block()?;
        let caller_environment: Vec<_> = env::vars_os().collect();
        // The lab's servers trust local logins, so they must not run as the owner of the machine's own databases.
        // SAFETY: the caller has no other thread.
        unsafe { env::set_var(OS_USER_VARIABLE, "nobody") };
        if databases.is_some() {
            check_database_directory(&directory)?;
        }
        // apt may need the caller's proxy settings, so this comes before the environment is replaced.
        let programs = databases.map(|wanted| packages::provide(wanted, |line| eprintln!("{line}"))).transpose()?;
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().filter_map(env::var_os).find(|name| !name.is_empty());
        let own = [
            ("PATH", SYSTEM_PATH.into()),
            ("HOME", directory.clone().into()),
            ("TMPDIR", directory.clone().into()),
            // The `baton` command draws with the terminal's character set. Messages are not translated.
            ("LC_CTYPE", locale.unwrap_or_default()),
            (ports::FIRST_PORT_VARIABLE, first_port.to_string().into()),
        ];
        let is_kept = |name: &OsString| name == OS_USER_VARIABLE || KEPT_VARIABLES.iter().any(|kept| name == kept);
        // SAFETY: the caller has no other thread, and the code above has started none.
        unsafe {
            caller_environment.iter().filter(|(name, _)| !is_kept(name)).for_each(|(name, _)| env::remove_var(name));
            own.iter().for_each(|(name, value): &(&str, OsString)| env::set_var(name, value));
        }
        Ok(Self { directory, programs, caller_environment, _temporary: temporary })
    }

    /// Returns the programs of the packages that were passed to [`Self::enter`].
    pub fn programs(&self) -> Result<DatabaseBinaries> {
        self.programs.clone().context("this lab was started without PostgreSQL")
    }

    /// Returns the variables with which a program opens the user's browser: the caller's, except those for Baton.
    pub fn desktop_environment(&self) -> impl Iterator<Item = (OsString, OsString)> {
        self.caller_environment.iter().filter(|(name, _)| !name.to_string_lossy().starts_with("BATON_")).cloned()
    }
}

/// Explains a failed lab if the machine is so busy that leases may have expired.
pub fn overload_warning() -> Option<String> {
    let load: f64 = fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()?;
    let cpus = std::thread::available_parallelism().ok()?.get();
    (load > OVERLOAD_PER_CPU * cpus as f64).then(|| {
        format!(
            "The load average is {load:.0} on {cpus} CPUs. On an overloaded machine, the lab's short leases expire, and \
             Baton stops the primary. Stop other work, and run the lab again."
        )
    })
}

fn check_tools() -> Result<()> {
    for (tool, package) in TOOLS {
        let is_installed = env::split_paths(SYSTEM_PATH).any(|directory| directory.join(tool).is_file());
        ensure!(is_installed, "cannot find the program {tool} in {SYSTEM_PATH}: install the package {package}");
    }
    Ok(())
}

/// Returns an empty directory, and its guard if it is temporary.
fn create_directory(requested: Option<&Path>) -> Result<(PathBuf, Option<TemporaryDirectory>)> {
    let create_in = |parent: &Path| {
        let mode = fs::Permissions::from_mode(0o755);
        let created = tempfile::Builder::new().prefix("baton-lab-").permissions(mode).tempdir_in(parent);
        created.with_context(|| format!("cannot write to {}: pass another --directory", parent.display()))
    };
    let Some(path) = requested else {
        let temporary = create_in(&env::temp_dir())?;
        return Ok((temporary.path().canonicalize()?, Some(TemporaryDirectory::guard(temporary)?)));
    };
    let entries = fs::create_dir_all(path).and_then(|()| fs::read_dir(path));
    let mut entries = entries.with_context(|| format!("cannot create {}: pass another --directory", path.display()))?;
    let is_empty = entries.next().is_none();
    // Also for an empty directory, this shows that it is writable.
    let subdirectory = create_in(path)?;
    if is_empty {
        return Ok((path.canonicalize()?, None));
    }
    let subdirectory = subdirectory.keep().canonicalize()?;
    eprintln!("{} is not empty, so the lab's files are in {}", path.display(), subdirectory.display());
    Ok((subdirectory, None))
}

fn check_directory(directory: &Path) -> Result<()> {
    let (name, remedy) = (directory.display(), "pass another --directory, such as /var/tmp/baton-lab");
    // The path appears in scripts, patterns of policies, group files and PostgreSQL's settings.
    let is_allowed = |letter: char| letter.is_alphanumeric() || " /._-+@".contains(letter);
    let refused = directory.to_string_lossy().chars().find(|letter| !is_allowed(*letter));
    if let Some(letter) = refused {
        anyhow::bail!("cannot run in {name}, because the path contains {letter:?}: {remedy}");
    }
    let flags = rustix::fs::statvfs(directory).with_context(|| format!("cannot inspect {name}"))?.f_flag;
    ensure!(!flags.contains(StatVfsMountFlags::NOEXEC), "cannot run scripts in {name}, which is noexec: {remedy}");
    Ok(())
}

fn check_database_directory(directory: &Path) -> Result<()> {
    ensure!(
        directory.as_os_str().len() + LONGEST_SOCKET <= 107,
        "the path {} is too long for PostgreSQL's sockets: pass a shorter --directory",
        directory.display()
    );
    PostgresOsUser::detect()?.check_access(directory)
}
