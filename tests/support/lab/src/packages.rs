//! Provides PostgreSQL and Slony-I to the test environments: the machine's own, or else a private copy.
//!
//! Nothing is installed, because Debian's server package would create a user, a cluster and systemd units.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use baton_test_kit::postgresql;

mod apt;
mod private_copy;

pub use apt::{DebianPackage, fetch};

/// The database software that a test environment needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabasePackages {
    Postgresql,
    PostgresqlWithSlony,
}

/// For the Horizon DaaS lab: real PostgreSQL servers replicated by real Slony-I.
pub const HORIZON: DatabasePackages = DatabasePackages::PostgresqlWithSlony;
/// For the Data Mover lab: real PostgreSQL servers as repositories.
pub const DATA_MOVER: DatabasePackages = DatabasePackages::Postgresql;
/// For the PostgreSQL and site labs.
pub const POSTGRESQL: DatabasePackages = DatabasePackages::Postgresql;

/// Paths of the PostgreSQL and Slony binaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseBinaries {
    /// Directory of `postgres`, `initdb`, `pg_ctl`, `pg_dump` and `psql`.
    pub postgres: PathBuf,
    /// The replication daemon.
    pub slon: PathBuf,
    /// The interpreter of Slony's set-up scripts.
    pub slonik: PathBuf,
}

impl DatabaseBinaries {
    /// The path of a PostgreSQL binary, for example `pg_ctl`.
    pub fn postgres_binary(&self, program: &str) -> PathBuf {
        self.postgres.join(program)
    }

    /// Returns the newest installed version that has everything in `wanted`.
    fn find_installed(wanted: DatabasePackages) -> Option<Self> {
        let versions = postgresql::installed_versions().into_iter();
        versions.map(|postgres| Self { postgres, slon: "/usr/bin/slon".into(), slonik: "/usr/bin/slonik".into() }).find(
            |programs| match wanted {
                DatabasePackages::Postgresql => true,
                DatabasePackages::PostgresqlWithSlony => {
                    programs.slon.is_file() && has_slony_module(&programs.postgres.with_file_name("lib"))
                }
            },
        )
    }
}

/// The module's name contains the Slony version, as in `slony1_funcs.2.2.11.so`.
fn has_slony_module(libraries: &Path) -> bool {
    let is_module = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with("slony1_funcs");
    fs::read_dir(libraries).is_ok_and(|entries| entries.flatten().any(is_module))
}

/// Returns the programs of `wanted`, and downloads them if the machine lacks them. `progress` is called before each
/// download.
pub fn provide(wanted: &DatabasePackages, progress: impl FnMut(&str)) -> Result<DatabaseBinaries> {
    if let Some(programs) = DatabaseBinaries::find_installed(*wanted) {
        return Ok(programs);
    }
    private_copy::open(*wanted, progress).context(match wanted {
        DatabasePackages::Postgresql => {
            "this lab needs a PostgreSQL server, version 13 or later. Install one, or run the lab avaya-pom, which \
             needs none. A private copy could not be made"
        }
        DatabasePackages::PostgresqlWithSlony => {
            "this lab needs Debian's packages of PostgreSQL and Slony-I (postgresql-VERSION-slony1-2, slony1-2-bin). \
             Install them, or run the lab avaya-pom, which needs none. A private copy could not be made"
        }
    })
}

/// [`provide`] for the set-up of an asynchronous test. It blocks.
pub async fn ensure(wanted: &DatabasePackages, progress: impl FnMut(&str)) -> Result<DatabaseBinaries> {
    provide(wanted, progress)
}
