//! Platform rules for path syntax and name comparison.
//!
//! Runbook paths are checked against the host's policy, so two spellings of the same path must compare equal.

#[cfg_attr(unix, path = "paths/unix.rs")]
#[cfg_attr(windows, path = "paths/windows.rs")]
mod system;

use std::path::Path;

use glob::MatchOptions;

use system::CASE_SENSITIVE;
pub use system::{
    ABSOLUTE_PREFIX, EXAMPLE_PROGRAM_DIRECTORY, SEPARATORS, affects_code_loading, directory_name, is_absolute,
    is_normal, is_same, program_name,
};

/// Options for matching a file path against a glob pattern. `*` does not match a directory separator.
pub const PATH_MATCH_OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: CASE_SENSITIVE,
    require_literal_separator: true,
    require_literal_leading_dot: false,
};
pub const NAME_MATCH_OPTIONS: MatchOptions = MatchOptions {
    case_sensitive: CASE_SENSITIVE,
    require_literal_separator: false,
    require_literal_leading_dot: false,
};

/// Whether the text contains a directory, not just a file name.
pub fn has_directory(text: &str) -> bool {
    text.contains(SEPARATORS)
}

/// The last component of a path.
pub fn last_component(text: &str) -> &str {
    text.rsplit(SEPARATORS).next().unwrap_or_default()
}

/// If the pattern matches everything in a directory, returns that directory. For example, returns `/srv/app` for both
/// `/srv/app/*` and `/srv/app/**`.
pub fn wildcard_directory(pattern: &str) -> Option<&str> {
    let directory = pattern.strip_suffix("**").or_else(|| pattern.strip_suffix('*'))?;
    directory.strip_suffix(SEPARATORS)
}

/// Whether two resolved paths mean the same file.
pub fn is_same_path(one: &Path, other: &Path) -> bool {
    one == other || (!CASE_SENSITIVE && is_same(&one.to_string_lossy(), &other.to_string_lossy()))
}

/// Whether the path `program` is inside `directory`. Symlinks are not resolved.
pub fn is_ancestor(directory: &str, program: &str) -> bool {
    is_normal(Path::new(directory)) && is_normal(Path::new(program)) && Path::new(program).starts_with(directory)
}
