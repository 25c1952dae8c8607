//! Real PostgreSQL servers for tests: finds the programs, chooses the OS user, and creates and starts data directories.
//!
//! No program sees the caller's environment, and no server uses the machine's default port or socket directory.

use std::{
    env,
    ffi::OsStr,
    fs,
    io::Write as _,
    os::unix::{
        fs::{OpenOptionsExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

/// The environment variable that names the OS user of the servers that root starts.
pub const OS_USER_VARIABLE: &str = "BATON_LAB_POSTGRES_USER";
/// The oldest major version that the `pg.*` actions support.
const OLDEST_VERSION: u32 = 13;
/// How long `pg_ctl` waits for a start or a stop.
const CONTROL_TIMEOUT_SECONDS: &str = "60";

/// Returns the directories with the programs of a supported PostgreSQL server, newest version first.
pub fn installed_versions() -> Vec<PathBuf> {
    let entries = |directory: &str| fs::read_dir(directory).into_iter().flatten().flatten();
    let debian = entries("/usr/lib/postgresql");
    let red_hat = entries("/usr").filter(|entry| entry.file_name().to_string_lossy().starts_with("pgsql-"));
    let versioned = debian.chain(red_hat).map(|entry| entry.path().join("bin"));
    let mut found: Vec<(u32, PathBuf)> = versioned
        .chain(["/usr/local/pgsql/bin", "/usr/bin"].map(PathBuf::from))
        .filter_map(|programs| Some((major_version(&programs).ok()?, programs)))
        .filter(|(version, _)| *version >= OLDEST_VERSION)
        .collect();
    found.sort_by_key(|(version, _)| std::cmp::Reverse(*version));
    found.into_iter().map(|(_, programs)| programs).collect()
}

/// Returns the directory with the programs of the newest installed server.
pub fn find_programs() -> Result<PathBuf> {
    installed_versions().into_iter().next().context("no PostgreSQL server is installed: run tests/setup")
}

/// Asks the server in the directory `programs` for its major version.
pub fn major_version(programs: &Path) -> Result<u32> {
    // The output is, for example, "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)".
    let text = run(Command::new(programs.join("postgres")).arg("--version"))?;
    let number = text.split(|letter: char| !letter.is_ascii_digit()).find_map(|number| number.parse().ok());
    number.with_context(|| format!("cannot find a version in {text:?}"))
}

/// Runs a command and returns its standard output. If it fails, the error has its standard error.
pub fn run(command: &mut Command) -> Result<String> {
    let program = Path::new(command.get_program()).display().to_string();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {program}"))?;
    let (arguments, stderr) = (Vec::from_iter(command.get_args()), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{program} {arguments:?} failed ({}): {}", output.status, stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The OS user that runs the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresOsUser {
    /// The name in `/etc/passwd`. A user from a directory service has none.
    pub name: Option<String>,
    pub uid: u32,
    pub gid: u32,
    /// Whether this is the user of the current process.
    pub is_current: bool,
}

impl PostgresOsUser {
    /// Returns the current user, unless that is root, whom PostgreSQL refuses. For root, returns the user in
    /// [`OS_USER_VARIABLE`], `postgres` or `nobody`: the first that exists.
    pub fn detect() -> Result<Self> {
        let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let passwd = fs::read_to_string("/etc/passwd").context("cannot read /etc/passwd")?;
        let users = || passwd.lines().filter_map(Self::parse);
        if uid != 0 {
            let name = users().find(|user| user.uid == uid).and_then(|user| user.name);
            return Ok(Self { name, uid, gid, is_current: true });
        }
        let mut names = env::var(OS_USER_VARIABLE).into_iter().chain(["postgres", "nobody"].map(str::to_owned));
        let user = names.find_map(|name| users().find(|user| user.name.as_ref() == Some(&name)));
        user.context("PostgreSQL refuses to run as root, and the user nobody does not exist: run as another user")
    }

    fn parse(line: &str) -> Option<Self> {
        let [name, _, uid, gid, ..] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        Some(Self { name: Some(name.to_owned()), uid: uid.parse().ok()?, gid: gid.parse().ok()?, is_current: false })
    }

    /// Returns the name, or else the UID. An agent logs in to the server's socket with this role.
    pub fn role(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.uid.to_string())
    }

    /// Makes this user the owner of a file.
    pub fn chown(&self, path: &Path) -> Result<()> {
        let changed = if self.is_current { Ok(()) } else { chown(path, Some(self.uid), Some(self.gid)) };
        changed.with_context(|| format!("cannot give {} to user {}", path.display(), self.role()))
    }

    /// Checks that this user can enter the directory.
    pub fn check_access(&self, directory: &Path) -> Result<()> {
        let status = self.command("test").arg("-x").arg(directory).status().context("cannot start test")?;
        ensure!(
            status.success(),
            "PostgreSQL runs as user {}, who cannot enter {}: choose a directory in /tmp, or make this one and its \
             parents executable for others",
            self.role(),
            directory.display()
        );
        Ok(())
    }

    /// Builds a command that runs as this user, without the caller's environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").env_clear().env("PATH", "/usr/bin:/bin");
        if !self.is_current {
            command.uid(self.uid).gid(self.gid);
        }
        command
    }
}

/// The data directory of one server, with the programs and the user that run it.
#[derive(Debug, Clone)]
pub struct PostgresDataDirectory {
    /// The directory with `initdb` and `pg_ctl`.
    pub programs: PathBuf,
    pub user: PostgresOsUser,
    pub path: PathBuf,
    /// The server's log file, which is outside the data directory.
    pub log: PathBuf,
}

impl PostgresDataDirectory {
    /// Describes a server of the newest installed version, with its data in `home/data` and its log in `home/log`.
    pub fn below(home: &Path) -> Result<Self> {
        let (programs, user) = (find_programs()?, PostgresOsUser::detect()?);
        Ok(Self { programs, user, path: home.join("data"), log: home.join("log") })
    }

    /// Runs `initdb`, with further `options`. Logins need the superuser's `password`, and are trusted if there is none.
    pub fn initdb(&self, superuser: &str, password: Option<&str>, options: &[&str]) -> Result<()> {
        self.create()?;
        let mut initdb = self.command("initdb");
        // There is no data to lose yet, so nothing is synced.
        initdb.args(["-U", superuser, "-E", "UTF8", "--locale=C", "--no-sync"]).args(options);
        let Some(password) = password else { return run(initdb.args(["-A", "trust"])).map(drop) };
        let file = self.path.with_extension("password");
        self.write_private_file(&file, password)?;
        let result = run(initdb.args(["-A", "scram-sha-256", "--pwfile"]).arg(&file));
        fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        result.map(drop)
    }

    /// Copies the files of a server that is not running, which saves the second of CPU time that `initdb` takes.
    pub fn copy_from(&self, other: &Self) -> Result<()> {
        self.create()?;
        run(self.user.command("cp").arg("-a").arg(other.path.join(".")).arg(&self.path)).map(drop)
    }

    /// Makes the server listen at this address only, and use few resources. `settings` are further lines for
    /// `postgresql.conf`, and take precedence.
    pub fn configure(&self, address: &str, port: u16, settings: &str) -> Result<()> {
        // Loading the compiler costs a session more than its queries do. The setting exists from PostgreSQL 11.
        let jit = if self.version()? < 11 { "" } else { "jit = off" };
        // With `mmap`, a killed server leaves nothing in /dev/shm.
        let text = format!(
            "\nlisten_addresses = '{address}'\nport = {port}\nunix_socket_directories = ''\nshared_buffers = 32MB\n\
             dynamic_shared_memory_type = mmap\n{jit}\n{settings}\n"
        );
        self.append("postgresql.conf", &text)
    }

    /// Appends to a configuration file in the data directory. PostgreSQL uses the last value of each setting.
    pub fn append(&self, file: &str, text: &str) -> Result<()> {
        let path = self.path.join(file);
        let written = fs::File::options().append(true).open(&path).and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| format!("cannot append to {}", path.display()))
    }

    /// Reads the major version of the data.
    pub fn version(&self) -> Result<u32> {
        let version = fs::read_to_string(self.path.join("PG_VERSION")).context("cannot read PG_VERSION")?;
        version.trim().parse().with_context(|| format!("invalid PG_VERSION: {version:?}"))
    }

    /// Starts the server, and waits until it accepts connections.
    pub fn start(&self) -> Result<()> {
        let log = || fs::read_to_string(&self.log).unwrap_or_else(|error| error.to_string());
        run(&mut self.pg_ctl(&["start"])).map(drop).with_context(|| format!("the server's log: {}", log()))
    }

    /// Builds a `pg_ctl` command that waits for the result, such as `["stop", "-m", "fast"]`.
    pub fn pg_ctl(&self, arguments: &[&str]) -> Command {
        let mut command = self.command("pg_ctl");
        command.args(["-w", "-t", CONTROL_TIMEOUT_SECONDS, "-l"]).arg(&self.log).args(arguments);
        command
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.user.command(self.programs.join(program));
        command.arg("-D").arg(&self.path);
        command
    }

    /// Creates the directory and the log file, so that the user needs no write access to their parents.
    fn create(&self) -> Result<()> {
        fs::create_dir_all(&self.path).with_context(|| format!("cannot create {}", self.path.display()))?;
        self.user.chown(&self.path)?;
        self.user.check_access(&self.path)?;
        self.write_private_file(&self.log, "")
    }

    fn write_private_file(&self, path: &Path, text: &str) -> Result<()> {
        let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))?;
        self.user.chown(path)
    }
}
