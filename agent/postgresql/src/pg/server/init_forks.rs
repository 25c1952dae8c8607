//! Finds the databases with unlogged relations by their initialization forks, which needs no login.

use std::{collections::BTreeSet, fs::DirEntry, io, path::Path, time::Duration};

use baton_agent_host::system::blocking::{self, BlockingCallHandle};

use crate::postmaster::LocalPgServer;

/// Returns the OIDs of the databases that have an unlogged relation.
pub async fn find_databases_with_init_fork(server: &LocalPgServer, io_timeout: Duration) -> io::Result<BTreeSet<u32>> {
    let data = server.data.clone();
    let search = move |call: &BlockingCallHandle| {
        let mut databases = list(&data.join("base"), call)?;
        for tablespace in list(&data.join("pg_tblspc"), call)? {
            for version in list(&tablespace.path(), call)? {
                databases.extend(list(&version.path(), call)?);
            }
        }

        let mut found = BTreeSet::new();
        for database in databases {
            let Ok(oid) = database.file_name().to_string_lossy().parse::<u32>() else { continue };
            if list(&database.path(), call)?.iter().any(|file| file.file_name().to_string_lossy().ends_with("_init")) {
                found.insert(oid);
            }
        }
        Ok(found)
    };
    blocking::run_blocking_io(io_timeout, search).await
}

/// A database may be dropped during the search, and a tablespace's directory may hold other files.
fn list(directory: &Path, call: &BlockingCallHandle) -> io::Result<Vec<DirEntry>> {
    call.enter(directory)?;
    match directory.read_dir() {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}
