//! Path rules on Linux.

use std::{
    borrow::Cow,
    path::{Component, Path},
};

pub const SEPARATORS: [char; 1] = ['/'];
pub(super) const CASE_SENSITIVE: bool = true;
/// The prefix of an absolute path, for messages.
pub const ABSOLUTE_PREFIX: &str = "/";
/// An example program directory, for messages.
pub const EXAMPLE_PROGRAM_DIRECTORY: &str = "/usr/bin/";

/// Whether a path, or a pattern of paths, is absolute.
pub fn is_absolute(text: &str) -> bool {
    text.starts_with('/')
}

/// Whether a path is absolute and has no `.` or `..` components. Two different paths of this form refer to different
/// files, unless links are involved.
pub fn is_normal(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)))
}

/// Whether two names mean the same file.
pub fn is_same(one: &str, other: &str) -> bool {
    one == other
}

/// Returns the directory name to use for a failover group or step name. On Linux, the name is used unchanged.
pub fn directory_name(name: &str) -> Cow<'_, str> {
    Cow::Borrowed(name)
}

/// Returns the program's name unchanged, because Linux programs have no `.exe` extension to remove.
pub fn program_name(name: &str) -> &str {
    name
}

/// Whether a platform-specific environment variable affects which code a program runs.
pub fn affects_code_loading(_: &str) -> bool {
    false
}
