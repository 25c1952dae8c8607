//! A copy of the distribution's PostgreSQL and Slony-I in the lab's cache, for a machine that has not installed them.
//!
//! ```text
//! CACHE/NAME/usr/   the files of the packages, and of the libraries that the machine lacks
//! CACHE/NAME/bin/   one script for each program, which runs it with those libraries
//! ```

use std::{
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use baton_test_kit::postgresql;

use super::{DatabaseBinaries, DatabasePackages, apt::PrivateApt};
use crate::shell::quote;

/// Only PostgreSQL's JIT compiler needs these large libraries, and the lab turns it off.
const UNUSED_LIBRARIES: [&str; 2] = ["libllvm", "libz3"];

/// Returns the programs of the copy. Creates it first if there is none, or if it no longer runs on this machine.
pub(super) fn open(wanted: DatabasePackages, mut progress: impl FnMut(&str)) -> Result<DatabaseBinaries> {
    let cache = cache_directory()?;
    // Several labs may start at once. One creates the copy, and the others then find it.
    let lock = fs::create_dir_all(&cache).and_then(|()| fs::File::open(&cache));
    let lock = lock.and_then(|directory| directory.lock().map(|()| directory));
    let _lock = lock.with_context(|| format!("cannot use the directory {}", cache.display()))?;
    let root = cache.join(match wanted {
        DatabasePackages::Postgresql => "postgresql",
        DatabasePackages::PostgresqlWithSlony => "postgresql-slony",
    });
    let programs = root.join("bin");
    if postgresql::major_version(&programs).is_err() {
        progress(&format!("downloading PostgreSQL's packages into {}; nothing is installed", root.display()));
        create(wanted, &root).with_context(|| format!("cannot create {}", root.display()))?;
        postgresql::major_version(&programs)?;
    }
    Ok(DatabaseBinaries { slon: programs.join("slon"), slonik: programs.join("slonik"), postgres: programs })
}

fn cache_directory() -> Result<PathBuf> {
    // Root's servers run as another user, who cannot enter root's home.
    if rustix::process::geteuid().is_root() {
        return Ok("/var/cache/baton-lab".into());
    }
    let variable = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    Ok(cache.context("neither XDG_CACHE_HOME nor HOME is set")?.join("baton-lab"))
}

fn create(wanted: DatabasePackages, root: &Path) -> Result<()> {
    if root.exists() {
        fs::remove_dir_all(root)?;
    }
    let (downloads, scripts) = (root.join("apt"), root.join("bin.new"));
    let apt = PrivateApt::update(&downloads)?;
    let version = apt.postgresql_version()?;
    let mut names = vec![format!("postgresql-{version}"), format!("postgresql-client-{version}")];
    if wanted == DatabasePackages::PostgresqlWithSlony {
        names.extend([format!("postgresql-{version}-slony1-2"), "slony1-2-bin".to_owned()]);
    }
    let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
    let libraries = apt.missing_libraries(&names)?;
    let is_used = |name: &&str| !UNUSED_LIBRARIES.iter().any(|prefix| name.starts_with(prefix));
    names.extend(libraries.iter().map(String::as_str).filter(is_used));
    apt.unpack(&names, root)?;
    fs::remove_dir_all(downloads)?;
    write_scripts(root, version, &scripts)?;
    // The copy counts as complete once `bin` exists, so an interrupted download is repeated.
    Ok(fs::rename(scripts, root.join("bin"))?)
}

fn write_scripts(root: &Path, version: u32, scripts: &Path) -> Result<()> {
    let list = |directory: &str| {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    };
    // Libraries are in a directory such as `x86_64-linux-gnu`.
    let is_for_libraries =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains("-linux-"));
    let libraries = env::join_paths(list("usr/lib").chain(list("lib")).filter(is_for_libraries))?;
    let slony_share = root.join("usr/share/slony1");
    let variables = format!("LD_LIBRARY_PATH={} SLONY_SHARE_DIR={}", quote(libraries), quote(slony_share));
    fs::create_dir(scripts)?;
    for program in list(&format!("usr/lib/postgresql/{version}/bin")).chain(list("usr/bin")) {
        let script = scripts.join(program.file_name().context("a program has no name")?);
        fs::write(&script, format!("#!/bin/sh\nexport {variables}\nexec {} \"$@\"\n", quote(&program)))?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}
