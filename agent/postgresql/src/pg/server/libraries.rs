//! Finds the shared libraries that a server refers to, and that its host lacks or cannot load.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::{
    action::ActionContext,
    system::blocking::{self, BlockingCallHandle},
};
use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::program::run_as_owner;
use crate::{
    postgres::{PgError, PgSession},
    postmaster::LocalPgServer,
};

const DIRECTORIES_QUERY: &str =
    "SELECT setting, current_setting('dynamic_library_path') FROM pg_config WHERE name = 'PKGLIBDIR'";

/// The files whose dependencies were found recently. Many databases use the same ones.
static RESOLVED: Mutex<BTreeMap<PathBuf, Instant>> = Mutex::new(BTreeMap::new());
const RESOLVED_LIFETIME: Duration = Duration::from_secs(5);

/// Describes each library that the server could not load, as in "hstore, which is not installed".
pub async fn find_unusable(
    names: Vec<String>,
    server: &LocalPgServer,
    session: &PgSession,
    context: &ActionContext,
) -> Result<Vec<String>, Fault> {
    if names.is_empty() {
        return Ok(names);
    }

    let row = session.row(DIRECTORIES_QUERY, &[]).await?;
    let (libdir, search_path): (String, String) = (row.get(0), row.get(1));
    let find = move |_: &BlockingCallHandle| {
        // A server in a container has files that the agent cannot see.
        let is_visible = Path::new(&libdir).is_dir();
        let file_of = |name: &str| candidates(name, &libdir, &search_path).into_iter().find(|path| path.is_file());
        Vec::from_iter(names.into_iter().filter(|_| is_visible).map(|name| (file_of(&name), name)))
    };

    let mut unusable = Vec::new();
    for (file, name) in blocking::run_blocking_call(context.lookup_timeout(), find).await? {
        match file {
            None => unusable.push(format!("{name}, which is not installed")),
            Some(file) => {
                let dependency = find_missing_dependency(file, server, context).await;
                // The server may have its own LD_LIBRARY_PATH. Only this case is tried, because LOAD runs the library's code.
                if let Some(dependency) = dependency
                    && !can_load(&name, session).await?
                {
                    unusable.push(format!("{name}, which cannot be loaded without {dependency}"));
                }
            }
        }
    }
    Ok(unusable)
}

/// Finds nothing on a host without `ldd`.
async fn find_missing_dependency(file: PathBuf, server: &LocalPgServer, context: &ActionContext) -> Option<String> {
    let resolved = || RESOLVED.lock();
    if resolved().get(&file).is_some_and(|at| at.elapsed() < RESOLVED_LIFETIME) {
        return None;
    }

    let argv = vec!["/usr/bin/ldd".to_owned(), file.display().to_string()];
    let output = run_as_owner(server, argv, Vec::new(), context).await.ok()?;
    let listed = String::from_utf8_lossy(&output.stdout);
    let missing = listed.lines().find_map(|line| line.trim().strip_suffix(" => not found"));
    if missing.is_none() {
        resolved().insert(file, Instant::now());
    }
    missing.map(str::to_owned)
}

async fn can_load(name: &str, session: &PgSession) -> Result<bool, Fault> {
    let statement: String = session.row("SELECT format('LOAD %L', $1::text)", &[&name]).await?.get(0);
    match session.batch(&statement).await {
        Err(PgError::Statement { .. }) => Ok(false),
        loaded => Ok(loaded.map(|()| true)?),
    }
}

/// From version 18, PostgreSQL also searches the path for a name that starts with `$libdir/`.
fn candidates(name: &str, libdir: &str, search_path: &str) -> Vec<PathBuf> {
    let name = name.strip_prefix("$libdir/").unwrap_or(name);
    let directories =
        search_path.split(':').map(|directory| directory.replace("$libdir", libdir)).chain([libdir.into()]);
    let files = [name.to_owned(), format!("{name}.so")];
    directories.flat_map(|directory| files.clone().map(|file| Path::new(&directory).join(file))).collect()
}

/// Splits the value of a setting such as `shared_preload_libraries`.
pub fn parse_list(value: &str) -> impl Iterator<Item = String> {
    value.split(',').map(|name| name.trim().trim_matches('"').to_owned()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_is_searched_like_postgresql_does() {
        for (name, expected) in [("$libdir/a", "/lib/a.so"), ("a", "/opt/a.so"), ("/x/a.so", "/x/a.so")] {
            assert!(candidates(name, "/lib", "/opt:$libdir").contains(&PathBuf::from(expected)), "{name}");
        }
        assert_eq!(Vec::from_iter(parse_list(r#" a, "$libdir/b","#)), ["a", "$libdir/b"]);
    }
}
