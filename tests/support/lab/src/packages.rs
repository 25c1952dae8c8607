//! Finds the third-party programs that the test environments need, and installs missing ones as Debian packages.
//!
//! This is the only code that changes the machine outside a test environment's directory. It prints each package and
//! its purpose before installing it.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Stdio,
};

use tokio::process::Command;

/// A Debian package that a test environment needs, with the reason for installing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DebianPackage {
    /// The package name in the Debian archive.
    pub name: &'static str,
    /// The reason for installing the package, which is printed before the installation.
    pub purpose: &'static str,
}

/// Packages for the Horizon DaaS lab: real PostgreSQL servers replicated by real Slony-I.
pub const HORIZON: [DebianPackage; 3] = [
    DebianPackage { name: "postgresql-15", purpose: "the database servers of the appliances" },
    DebianPackage { name: "postgresql-15-slony1-2", purpose: "Slony-I's triggers inside those servers" },
    DebianPackage { name: "slony1-2-bin", purpose: "slon and slonik, which replicate and set up the replication" },
];

/// Packages for the Data Mover lab: real PostgreSQL servers as repositories.
pub const DATA_MOVER: [DebianPackage; 1] =
    [DebianPackage { name: "postgresql-15", purpose: "the repositories of both sides" }];

/// Packages for the PostgreSQL lab.
pub const POSTGRESQL: [DebianPackage; 1] =
    [DebianPackage { name: "postgresql-15", purpose: "the servers whose primary is moved" }];

/// Paths of the PostgreSQL and Slony binaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseBinaries {
    /// Directory of `postgres`, `initdb`, `pg_ctl`, `pg_dump`, `psql` of version 15.
    pub postgres: PathBuf,
    /// The replication daemon.
    pub slon: PathBuf,
    /// The interpreter of Slony's set-up scripts.
    pub slonik: PathBuf,
}

/// An error while finding or installing the required packages.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    /// Installing requires root. The message gives the command to run.
    #[error("installing {missing} requires root: run \"apt-get install --no-install-recommends {missing}\"")]
    NotRoot { missing: String },
    /// This machine has no `apt-get`.
    #[error("cannot install {missing}: apt-get not found; the lab supports only Debian and its derivatives")]
    NotDebian { missing: String },
    /// `apt-get` failed.
    #[error("apt-get {what} failed ({status}): {tail}")]
    Apt { what: String, status: String, tail: String },
    /// The lock that serialises package installations could not be taken.
    #[error("cannot lock /var/lib/apt to wait for other installations: {0}")]
    Lock(std::io::Error),
    /// The package is installed, but its binary is missing.
    #[error("package {package} is installed, but {program} is not at {path}")]
    BinaryMissing { package: &'static str, program: &'static str, path: PathBuf },
    /// A program could not be started at all.
    #[error("cannot start {program}: {source}")]
    Start { program: &'static str, source: std::io::Error },
}

impl DatabaseBinaries {
    /// The path of a PostgreSQL binary, for example `pg_ctl`.
    pub fn postgres_binary(&self, program: &str) -> PathBuf {
        self.postgres.join(program)
    }

    /// Looks for the programs of these packages without changing anything.
    pub fn find(packages: &[DebianPackage]) -> Result<Self, PackageError> {
        let is_wanted = |name: &str| packages.iter().any(|package| package.name == name);
        let programs = Self {
            postgres: "/usr/lib/postgresql/15/bin".into(),
            slon: "/usr/bin/slon".into(),
            slonik: "/usr/bin/slonik".into(),
        };
        let wanted = [
            ("postgresql-15", "initdb", programs.postgres_binary("initdb")),
            ("postgresql-15", "pg_ctl", programs.postgres_binary("pg_ctl")),
            ("slony1-2-bin", "slon", programs.slon.clone()),
            ("slony1-2-bin", "slonik", programs.slonik.clone()),
        ];
        for (package, program, path) in wanted.into_iter().filter(|(package, ..)| is_wanted(package)) {
            let usable = |found: fs::Metadata| found.is_file() && found.permissions().mode() & 0o111 != 0;
            if !fs::metadata(&path).is_ok_and(usable) {
                return Err(PackageError::BinaryMissing { package, program, path });
            }
        }
        // The file name contains the Slony version, as in slony1_funcs.2.2.11.so.
        let (program, path) = ("slony1_funcs", PathBuf::from("/usr/lib/postgresql/15/lib"));
        let named = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(program);
        if is_wanted("postgresql-15-slony1-2") && !fs::read_dir(&path).is_ok_and(|entries| entries.flatten().any(named))
        {
            return Err(PackageError::BinaryMissing { package: "postgresql-15-slony1-2", program, path });
        }
        Ok(programs)
    }
}

/// Installs any missing `packages` and returns the paths of their binaries.
///
/// The callback receives a progress message before each step.
pub async fn ensure(
    packages: &[DebianPackage],
    mut progress: impl FnMut(&str),
) -> Result<DatabaseBinaries, PackageError> {
    if !missing(packages).await?.is_empty() {
        // Take a lock, because several test labs may start at the same time. One installs the packages, and the others
        // then find them installed.
        let _lock = lock_apt().await?;
        let missing = missing(packages).await?;
        if !missing.is_empty() {
            install(&missing, &mut progress).await?;
        }
    }
    DatabaseBinaries::find(packages)
}

async fn missing(packages: &[DebianPackage]) -> Result<Vec<DebianPackage>, PackageError> {
    let mut missing = Vec::new();
    for package in packages {
        if !installed(package.name).await? {
            missing.push(*package);
        }
    }
    Ok(missing)
}

/// Takes a lock so that only one test process installs packages at a time. Without it, apt would fail immediately when
/// another process holds apt's own locks. Returns `None` if the machine has no apt.
async fn lock_apt() -> Result<Option<fs::File>, PackageError> {
    let Ok(directory) = fs::File::open("/var/lib/apt") else { return Ok(None) };
    let locked = tokio::task::spawn_blocking(move || directory.lock().map(|()| directory)).await;
    let locked = locked.unwrap_or_else(|panicked| Err(std::io::Error::other(panicked)));
    locked.map(Some).map_err(PackageError::Lock)
}

/// Whether dpkg has the package fully installed. A removed package whose configuration is still there does not count.
async fn installed(name: &str) -> Result<bool, PackageError> {
    let result =
        Command::new("dpkg-query").args(["-W", "-f=${db:Status-Abbrev}", name]).stderr(Stdio::null()).output().await;
    match result {
        Ok(output) => Ok(output.status.success() && String::from_utf8_lossy(&output.stdout).starts_with("ii")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(PackageError::Start { program: "dpkg-query", source }),
    }
}

/// Downloads packages and their dependencies into apt's cache without installing them. They are installed later,
/// separately inside each container-like test host (`VirtualHost`).
pub async fn fetch(packages: &[DebianPackage], mut progress: impl FnMut(&str)) -> Result<(), PackageError> {
    let _lock = lock_apt().await?;
    run_apt_install(packages, ("fetching", &["install", "--download-only"]), &mut progress).await
}

async fn install(missing: &[DebianPackage], progress: &mut impl FnMut(&str)) -> Result<(), PackageError> {
    run_apt_install(missing, ("installing", &["install"]), progress).await
}

async fn run_apt_install(
    packages: &[DebianPackage],
    operation: (&str, &[&str]),
    progress: &mut impl FnMut(&str),
) -> Result<(), PackageError> {
    let names: Vec<&str> = packages.iter().map(|package| package.name).collect();
    if !Path::new("/usr/bin/apt-get").exists() {
        return Err(PackageError::NotDebian { missing: names.join(" ") });
    }
    if !rustix::process::geteuid().is_root() {
        return Err(PackageError::NotRoot { missing: names.join(" ") });
    }
    let (verb, command) = operation;
    for package in packages {
        progress(&format!("{verb} {}: {}", package.name, package.purpose));
    }
    let get = [command, &["-y", "--no-install-recommends"][..], &names[..]].concat();
    // Update the package lists only if the first attempt fails. A fresh image has no lists, but other machines need not
    // wait for an update.
    if apt(&get).await.is_err() {
        progress("updating the package lists, because the first attempt failed");
        apt(&["update"]).await?;
        apt(&get).await?;
    }
    Ok(())
}

async fn apt(arguments: &[&str]) -> Result<(), PackageError> {
    let output = Command::new("apt-get")
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|source| PackageError::Start { program: "apt-get", source })?;
    if output.status.success() {
        return Ok(());
    }
    let combined_output =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let lines: Vec<&str> = combined_output.lines().filter(|line| !line.trim().is_empty()).collect();
    let tail = lines[lines.len().saturating_sub(5)..].join("; ");
    Err(PackageError::Apt { what: arguments.join(" "), status: output.status.to_string(), tail })
}
