//! Finds the shared libraries that a server refers to, and that its host lacks.

use std::path::{Path, PathBuf};

use baton_model::outcome::Fault;

use crate::{
    action::ActionContext,
    host::{
        blocking::{self, BlockingCallHandle},
        postgres::PgSession,
    },
};

const DIRECTORIES_QUERY: &str =
    "SELECT setting, current_setting('dynamic_library_path') FROM pg_config WHERE name = 'PKGLIBDIR'";

pub async fn find_missing(
    names: Vec<String>,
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
        let is_installed = |name: &String| candidates(name, &libdir, &search_path).iter().any(|path| path.is_file());
        names.into_iter().filter(|name| is_visible && !is_installed(name)).collect()
    };
    Ok(blocking::run_blocking_call(context.lookup_timeout(), find).await?)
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
