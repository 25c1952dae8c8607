//! Downloads Debian packages with apt, and installs none.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::postgresql::run;

/// A Debian package that a test needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DebianPackage {
    /// The package name in the Debian archive.
    pub name: &'static str,
    /// The reason for the download, which is printed before it.
    pub purpose: &'static str,
}

/// Downloads packages and their dependencies into the machine's apt cache, from which a test installs them in a
/// `VirtualHost`. This needs root, and no lab does it.
pub async fn fetch(packages: &[DebianPackage], mut progress: impl FnMut(&str)) -> Result<()> {
    // apt would fail at once while another test holds its locks.
    let lock = fs::File::open("/var/lib/apt").and_then(|directory| directory.lock().map(|()| directory));
    let _lock = lock.context("cannot lock /var/lib/apt")?;
    let mut download = Command::new("apt-get");
    download.args(["install", "--download-only", "--yes", "--no-install-recommends"]);
    for package in packages {
        progress(&format!("fetching {}: {}", package.name, package.purpose));
        download.arg(package.name);
    }
    // A fresh image has no package lists, but other machines need not wait for an update.
    if run(&mut download).is_err() {
        progress("updating the package lists, because the first attempt failed");
        run(Command::new("apt-get").arg("update"))?;
        run(&mut download)?;
    }
    Ok(())
}

/// apt with the machine's sources, but with its own package lists. It needs no root, and writes only to its directory.
pub(super) struct PrivateApt {
    directory: PathBuf,
}

impl PrivateApt {
    /// Downloads the package lists into `directory`.
    pub fn update(directory: &Path) -> Result<Self> {
        ensure!(Path::new("/usr/bin/apt-get").is_file(), "this machine has no apt-get");
        fs::create_dir_all(directory.join("lists/partial"))?;
        // The machine's hooks would update its own caches, and notify its services.
        let configuration = format!(
            "Dir::State::Lists \"{0}/lists\";\nDir::Cache \"{0}\";\nAcquire::Languages \"none\";\n\
             #clear APT::Update::Pre-Invoke;\n#clear APT::Update::Post-Invoke;\n\
             #clear APT::Update::Post-Invoke-Success;\n",
            directory.display()
        );
        fs::write(directory.join("apt.conf"), configuration)?;
        let apt = Self { directory: directory.to_owned() };
        // One broken source of a third party fails the update, and must not stop the lab.
        let updated = apt.run("apt-get", &["update", "-o", "APT::Update::Error-Mode=any"]);
        if apt.postgresql_version().is_err() {
            updated?;
        }
        Ok(apt)
    }

    /// Returns the major version of the distribution's default PostgreSQL.
    pub fn postgresql_version(&self) -> Result<u32> {
        let text = self.run("apt-cache", &["depends", "postgresql"])?;
        let version = text.lines().find_map(|line| line.trim().strip_prefix("Depends: postgresql-")?.parse().ok());
        version.context("apt's sources have no package postgresql")
    }

    /// Lists the libraries that `packages` need, and of which the machine has no version.
    pub fn missing_libraries(&self, packages: &[&str]) -> Result<Vec<String>> {
        let plan =
            self.run("apt-get", &[&["install", "--simulate", "--no-install-recommends"][..], packages].concat())?;
        // An upgrade has the installed version in brackets after the name: "Inst libc6 [2.36-9] (2.36-9+deb12u1 …".
        let new = plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
        let new = new.filter(|(name, rest)| name.starts_with("lib") && rest.starts_with('('));
        Ok(new.map(|(name, _)| name.to_owned()).collect())
    }

    /// Downloads packages, and extracts their files below `root`. None of their scripts runs.
    pub fn unpack(&self, packages: &[&str], root: &Path) -> Result<()> {
        self.run("apt-get", &[&["download"][..], packages].concat())?;
        for entry in fs::read_dir(&self.directory)? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "deb") {
                run(Command::new("dpkg-deb").arg("--extract").arg(file).arg(root))?;
            }
        }
        Ok(())
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(program);
        command.arg("--config-file").arg(self.directory.join("apt.conf")).args(arguments);
        run(command.current_dir(&self.directory).env("LC_ALL", "C"))
    }
}
