//! Checks a program's `PATH` and `HOME`. These variables need no policy entry if their directories are safe, meaning
//! that no untrusted user can put code there.
//!
//! Safety depends on who owns a directory, and on whether the policy lets runbooks write to it. The host's
//! administrator is a trusted owner. So is the user that the program runs as, because Oracle and many other products
//! are installed in directories of that user.

use std::{
    cell::{Cell, LazyCell, RefCell},
    io,
    path::Path,
};

use baton_model::outcome::Fault;
use glob::Pattern;

use super::{PATH_MATCH_OPTIONS, Policy, is_normal};
use crate::system::{
    file_permissions, program,
    real_path::{PathAccessHook, real_path},
    users::{self, OsUser},
};

impl Policy {
    /// Checks that the directories in a program's `PATH` or `HOME` are safe. `user` is the user that the program runs
    /// as, if that is not the agent's own.
    pub(super) fn check_directories_with_hook(
        &self,
        variable: &str,
        value: &str,
        user: Option<&str>,
        enter: PathAccessHook<'_>,
    ) -> Result<(), Fault> {
        let Err(mut fault) = self.check_variable(variable) else { return Ok(()) };
        // Look up the user only when needed, because the directory service may not respond.
        let own = LazyCell::new(|| user.and_then(|user| account(user, enter)));
        let reason = if variable == "HOME" {
            let is_own = own.as_ref().is_some_and(|own| own.home == value);
            if is_own { None } else { self.unsafe_reason(value, own.as_ref(), enter) }
        } else {
            non_default_directories(value).find_map(|dir| self.unsafe_reason(dir, own.as_ref(), enter))
        };
        let Some(reason) = reason else { return Ok(()) };
        fault.message = format!("{}, and {reason}", fault.message);
        Err(fault)
    }

    pub(super) fn needs_directory_check(&self, variable: &str, value: &str) -> bool {
        self.check_variable(variable).is_err()
            && (variable == "HOME" || non_default_directories(value).next().is_some())
    }

    /// Returns why a directory is unsafe, or `None` if it is safe. A directory is unsafe if an untrusted user could put
    /// a program in it, or if that cannot be ruled out. Only root, the agent's user and the program's user are trusted.
    fn unsafe_reason(&self, dir: &str, own: Option<&OsUser>, enter: PathAccessHook<'_>) -> Option<String> {
        let path = Path::new(dir);
        if !is_normal(path) {
            return Some(format!("{dir:?} is not absolute or contains \"..\""));
        }
        // Include symlinks along the path: a user who can change a symlink controls its target.
        let (passed, is_unreadable) = (RefCell::new(Vec::new()), Cell::new(false));
        let record = |component: &Path| -> io::Result<()> {
            let found = enter(component).and_then(|()| component.symlink_metadata());
            is_unreadable.set(found.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotFound));
            passed.borrow_mut().push((component.to_owned(), found?));
            Ok(())
        };
        let real = match real_path(path, &record) {
            Ok(real) if !is_unreadable.get() => real,
            _ => return Some(format!("{dir} cannot be resolved")),
        };
        let passed = passed.into_inner();
        // Find the directory itself or, if it does not exist yet, its nearest existing ancestor.
        let last = real.ancestors().find(|component| passed.iter().any(|(seen, _)| seen == component));
        let writable = passed.iter().find_map(|(component, found)| {
            let reason = file_permissions::untrusted_write_access(
                found,
                Some(component.as_path()) == last,
                own.map(|own| own.uid),
            )?;
            Some(format!("{} {reason}", component.display()))
        });
        let reached = || self.paths.iter().find(|pattern| may_match_below(pattern.as_str(), &real));
        writable.or_else(|| Some(format!("runbooks may write into {dir}: paths = [\"{}\"]", reached()?)))
    }
}

/// Returns the directories of a `PATH` that are not in the default one.
fn non_default_directories(value: &str) -> impl Iterator<Item = &str> {
    value.split(':').filter(|dir| !program::DEFAULT_PATH.split(':').any(|usual| usual == *dir))
}

/// Looks up the user that the program runs as, first in `/etc/passwd` and then through the name service. The user's
/// home directory is the program's default `HOME`.
fn account(user: &str, enter: PathAccessHook<'_>) -> Option<OsUser> {
    let look_up = || {
        enter(Path::new(&format!("accounts/{user}"))).ok()?;
        users::by_name(user)
    };
    users::find_local(user).or_else(look_up)
}

/// Whether a `paths` pattern may match something below a directory.
fn may_match_below(pattern: &str, dir: &Path) -> bool {
    let mut parts = pattern.split('/').filter(|part| !part.is_empty());
    for name in dir.iter().skip(1) {
        let Some(part) = parts.next() else { return false };
        if part == "**" {
            return true;
        }
        // If a pattern component is not a valid pattern on its own, assume that it may match.
        let is_other = |part: Pattern| !part.matches_path_with(Path::new(name), PATH_MATCH_OPTIONS);
        if Pattern::new(part).is_ok_and(is_other) {
            return false;
        }
    }
    parts.next().is_some()
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{PermissionsExt, symlink},
    };

    use super::*;
    use crate::test_support::is_root;
    use crate::{policy::PolicyRequirement, system::real_path::allow_any_path};

    fn policy(text: &str) -> Policy {
        Policy::parse(Path::new("/etc/baton/policy.toml"), text).expect("a policy")
    }

    #[test]
    fn path_and_home_variables_need_policy_entry_only_for_insecure_directories() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("real");
        for (name, mode) in [("tools", 0o755), ("open", 0o757), ("shared", 0o1777), ("served", 0o755)] {
            fs::create_dir(root.join(name)).expect("made");
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).expect("set");
        }
        fs::create_dir(root.join("open/inner")).expect("made");
        symlink(root.join("tools"), root.join("current")).expect("a link");
        symlink(root.join("tools"), root.join("open/link")).expect("a link");
        let root = root.display();
        let policy = policy(&format!("paths = ['{root}/served/**']"));
        let is_allowed = |variable: &str, value: &str| {
            let need = PolicyRequirement::SearchPath { variable: variable.into(), value: value.into(), user: None };
            match policy.check(&[need]) {
                Ok(()) => true,
                Err(fault) => {
                    assert_eq!(fault.code, "BTN-0410", "{fault}");
                    assert!(fault.message.contains("which code runs, and "), "{fault}");
                    false
                }
            }
        };
        for (dir, expected) in [
            ("tools", true),
            ("current", true),
            ("tools/absent/bin", true),
            // The directory `shared` is world-writable, so any user could create the missing directory or redirect a
            // symlink in it.
            ("shared/absent", false),
            ("shared", false),
            ("open", false),
            ("open/inner", false),
            ("open/link", false),
            ("served", false),
            ("served/bin", false),
            ("tools/../open", false),
        ] {
            let dir = format!("{root}/{dir}");
            assert_eq!(is_allowed("HOME", &dir), expected, "{dir}");
            assert_eq!(is_allowed("PATH", &format!("/usr/bin:{dir}:/bin")), expected, "{dir}");
        }
        for (variable, value, expected) in [
            ("PATH", "/bin:/usr/bin:/usr/local/bin", true),
            ("PATH", "", false),
            ("PATH", "/usr/bin:", false),
            ("PATH", "/usr/bin::/bin", false),
            ("PATH", ".:/usr/bin", false),
            ("PATH", "bin", false),
            ("HOME", "", false),
            ("HOME", "~", false),
        ] {
            assert_eq!(is_allowed(variable, value), expected, "{variable}={value:?}");
        }
    }

    #[test]
    fn home_variable_must_match_user_home_or_be_listed_in_policy() {
        let home = |policy: &Policy, value: &str, user: Option<&str>| {
            policy.check_directories_with_hook("HOME", value, user, &allow_any_path).map_err(|fault| fault.code)
        };
        // `/root` would normally be unsafe here, because the policy lets runbooks write to it. It is still allowed as
        // `HOME` for a program that runs as root, because it is root's own home directory.
        let closed = policy("paths = ['/root/**']");
        assert_eq!(home(&closed, "/root", Some("root")), Ok(()));
        assert_eq!(home(&closed, "/root", None), Err("BTN-0410".to_owned()));
        assert_eq!(home(&closed, "/root", Some("no-such-user-here")), Err("BTN-0410".to_owned()));
        assert_eq!(home(&policy("environment = ['HOME']"), "anywhere", None), Ok(()));
    }

    #[test]
    fn user_owned_directory_in_path_variable_is_allowed_only_for_owner() {
        // Only root can change a directory's owner.
        if !is_root() {
            return;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let dir = directory.path().canonicalize().expect("real").join("bin");
        fs::create_dir(&dir).expect("made");
        let daemon = users::by_name("daemon").expect("the daemon user exists");
        std::os::unix::fs::chown(&dir, Some(daemon.uid), None).expect("owner changed");
        let path = format!("{}:/usr/bin", dir.display());
        let check = |mode: u32, user: Option<&str>| {
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).expect("set");
            policy("").check_directories_with_hook("PATH", &path, user, &allow_any_path).map_err(|fault| fault.code)
        };
        assert_eq!(check(0o755, Some("daemon")), Ok(()));
        // The directory belongs to root's group in all of these cases.
        for (mode, user) in [(0o755, None), (0o755, Some("nobody")), (0o757, Some("daemon")), (0o775, Some("daemon"))] {
            assert_eq!(check(mode, user), Err("BTN-0410".to_owned()), "{mode:o} {user:?}");
        }
    }

    #[test]
    fn path_pattern_that_can_match_inside_directory_is_detected() {
        for (pattern, expected) in [
            ("/**", true),
            ("/opt/**", true),
            ("/opt/app/*", true),
            ("/opt/*/psql", true),
            ("/opt/a[a-z]p/lib/x", true),
            ("/**/psql", true),
            ("/opt/app", false),
            ("/opt/*", false),
            ("/opt/apple/**", false),
            ("/srv/app/*", false),
        ] {
            assert_eq!(may_match_below(pattern, Path::new("/opt/app")), expected, "{pattern}");
        }
    }
}
