//! Resolves a path one component at a time, following every symlink.
//!
//! The standard library's `canonicalize` is not used, because it may hang without revealing which component it is stuck
//! on. Any part of the path that does not exist yet, or is on an unreachable network share, is kept as written.

use std::{
    collections::VecDeque,
    ffi::{OsStr, OsString},
    io,
    path::{Component, Path, PathBuf},
};

use rustix::io::Errno;

/// A callback that is called with each path just before the path is accessed, for example to detect hung I/O. If it
/// returns an error, the access fails with that error.
pub type PathAccessHook<'a> = &'a dyn Fn(&Path) -> io::Result<()>;

/// A [`PathAccessHook`] that does nothing. Use it only on threads that are allowed to block.
pub fn allow_any_path(_: &Path) -> io::Result<()> {
    Ok(())
}

/// The kernel's limit on symlinks per path.
const LINKS_MAX: usize = 40;

/// Resolves an absolute path.
pub fn real_path(path: &Path, enter: PathAccessHook<'_>) -> io::Result<PathBuf> {
    let mut real = PathBuf::from("/");
    let mut names: VecDeque<OsString> = path_components(path).collect();
    // `of_links` is the number of components at the front of `names` that came from a symlink's target. `links` counts
    // the symlinks followed so far.
    let (mut of_links, mut links) = (0_usize, 0);
    while let Some(name) = names.pop_front() {
        let is_of_link = of_links > 0;
        of_links = of_links.saturating_sub(1);
        if name == ".." {
            real.pop();
            continue;
        }
        let next = real.join(&name);
        match enter(&next).and_then(|()| next.symlink_metadata()) {
            Ok(found) if found.is_symlink() => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::LOOP.into());
                }
                let target = next.read_link()?;
                if target.is_absolute() {
                    real = PathBuf::from("/");
                }
                let target: Vec<OsString> = path_components(&target).collect();
                of_links += target.len();
                target.into_iter().rev().for_each(|name| names.push_front(name));
            }
            Ok(_) => real = next,
            // Reject a dangling symlink, because its target could be created later without being checked.
            Err(error) if error.kind() == io::ErrorKind::NotFound && is_of_link => {
                return Err(io::Error::other("the path is a dangling symlink"));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_mount_unreachable(&error) => {
                // The rest of the path is kept as written, so a `..` component in it cannot be resolved.
                if names.iter().any(|name| name == "..") {
                    return Err(error);
                }
                real = next;
                real.extend(names);
                return Ok(real);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(real)
}

fn path_components(path: &Path) -> impl Iterator<Item = OsString> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some(OsStr::new("..").to_owned()),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    })
}

/// Whether the error means that a network mount's server is unreachable, for example after a site is lost. Such a path
/// is left unresolved, so that the user sees the real I/O error instead of a denial by the agent's policy.
fn is_mount_unreachable(error: &io::Error) -> bool {
    const UNREACHABLE_ERRNOS: &[Errno] = &[
        Errno::HOSTDOWN,
        Errno::HOSTUNREACH,
        Errno::NETUNREACH,
        Errno::NOTCONN,
        Errno::TIMEDOUT,
        Errno::STALE,
        Errno::IO,
    ];
    // A mount that never answers counts as unreachable too.
    error.kind() == io::ErrorKind::TimedOut
        || Errno::from_io_error(error).is_some_and(|errno| UNREACHABLE_ERRNOS.contains(&errno))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn unreachable_mount_is_distinguished_from_access_errors() {
        for errno in [Errno::HOSTDOWN, Errno::STALE, Errno::NOTCONN, Errno::IO] {
            assert!(is_mount_unreachable(&errno.into()), "{errno}");
        }
        for errno in [Errno::ACCESS, Errno::LOOP, Errno::NOTDIR, Errno::NAMETOOLONG] {
            assert!(!is_mount_unreachable(&errno.into()), "{errno}");
        }
    }

    #[test]
    fn real_path_resolves_symlinks_like_canonicalize() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("real");
        std::fs::create_dir_all(root.join("a/b")).expect("the directories are created");
        std::fs::write(root.join("a/file"), "x").expect("written");
        for (link, target) in [
            ("up", "a/b/../file"),
            ("a/b/back", "../../up"),
            ("whole", root.join("a/b").to_str().expect("text")),
            ("self", "self"),
        ] {
            symlink(target, root.join(link)).expect("a link");
        }
        for path in ["a/file", "up", "a/b/back", "whole/back", "whole", "a/b"] {
            let path = root.join(path);
            let found = real_path(&path, &allow_any_path).expect("the path resolves");
            assert_eq!(found, path.canonicalize().expect("the path exists"), "{path:?}");
        }
        assert_eq!(real_path(&root.join("whole/new/file"), &allow_any_path).expect("new"), root.join("a/b/new/file"));
        for path in ["self", "a/file/below"] {
            let path = root.join(path);
            let refused = real_path(&path, &allow_any_path).expect_err("the path cannot be resolved");
            assert_eq!(
                refused.raw_os_error(),
                path.canonicalize().expect_err("canonicalize fails too").raw_os_error(),
                "{path:?}"
            );
        }
    }

    #[test]
    fn symlink_resolution_stops_at_unresponsive_network_share() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("real");
        std::fs::create_dir(root.join("share")).expect("the directory is created");
        symlink("share/logs", root.join("link")).expect("a link");
        let hanging_hook = |path: &Path| match path.starts_with(root.join("share")) {
            true => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer")),
            false => Ok(()),
        };
        assert_eq!(real_path(&root.join("link/a.trn"), &hanging_hook).expect("a path"), root.join("share/logs/a.trn"));
    }
}
