//! Resolves a path on Windows, following links, short names and drives mapped to directories.
//!
//! A part that does not exist yet, or is on an unresponsive network share, is kept as written.

use std::{
    io,
    path::{Path, PathBuf},
};

/// A callback that is called with each path just before the path is accessed, for example to detect hung I/O. If it
/// returns an error, the access fails with that error.
pub type PathAccessHook<'a> = &'a dyn Fn(&Path) -> io::Result<()>;

/// The errors for a share whose server does not answer, for a removed share, and for an unreachable network.
const UNREACHABLE_ERRORS: [i32; 8] = [51, 53, 59, 64, 67, 121, 1231, 1232];

/// A [`PathAccessHook`] that does nothing. Use it only on threads that are allowed to block.
pub fn allow_any_path(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Resolves the links in a path. The path must be absolute and must not contain `..`.
pub fn real_path(path: &Path, enter: PathAccessHook<'_>) -> io::Result<PathBuf> {
    let mut missing = Vec::new();
    for ancestor in path.ancestors() {
        match enter(ancestor).and_then(|()| ancestor.canonicalize()) {
            Ok(real) => {
                let mut real = strip_verbatim_prefix(&real);
                real.extend(missing.iter().rev());
                return Ok(real);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_share_unreachable(&error) => {
                // Reject a dangling symlink, because its target could be created later without being checked against
                // the policy.
                if ancestor.symlink_metadata().is_ok_and(|found| found.is_symlink()) {
                    return Err(io::Error::other("the path is a dangling symlink"));
                }
                missing.extend(ancestor.file_name());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(path.to_owned())
}

/// Removes the `\\?\` prefix that `canonicalize` adds on Windows. `\\?\C:\a` becomes `C:\a`, and `\\?\UNC\server\share`
/// becomes `\\server\share`.
pub fn strip_verbatim_prefix(path: &Path) -> PathBuf {
    let text = path.to_string_lossy();
    let plain = match (text.strip_prefix(r"\\?\UNC\"), text.strip_prefix(r"\\?\")) {
        (Some(share), _) => format!(r"\\{share}"),
        (None, Some(plain)) => plain.to_owned(),
        (None, None) => return path.to_owned(),
    };
    PathBuf::from(plain)
}

/// Whether the error means that a network share is unreachable or timed out. Such a path is left unresolved, so that
/// the user sees the real I/O error instead of a denial by the agent's policy.
fn is_share_unreachable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
        || error.raw_os_error().is_some_and(|code| UNREACHABLE_ERRORS.contains(&code))
}
