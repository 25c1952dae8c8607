//! Detects whether other users can write the agent's policy or configuration file. That would be a security risk,
//! because the configuration names a program that runs as root. The check only warns, so that existing hosts keep
//! working.

use std::{
    fmt,
    fs::Metadata,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

const STICKY: u32 = 0o1000;

/// Checks whether a user other than root or the agent's user can write the file or a directory above it. If so, returns
/// a warning with that path and the reason.
pub fn find_insecure_path(file: &Path) -> Option<InsecureFileWarning> {
    let real = file.canonicalize().ok()?;
    let find = |path: &Path| Some((path.to_owned(), untrusted_write_access(&path.metadata().ok()?, false, None)?));
    let (path, reason) = real.ancestors().find_map(find)?;
    Some(InsecureFileWarning { file: file.to_owned(), writable_path: path, why: reason })
}

/// A warning that untrusted users can modify a trusted file.
#[derive(Debug)]
pub struct InsecureFileWarning {
    file: PathBuf,
    writable_path: PathBuf,
    why: String,
}

impl fmt::Display for InsecureFileWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, path, reason) = (self.file.display(), self.writable_path.display(), &self.why);
        write!(f, "BTN-0411 other users can modify {file} and thereby control this agent: {path} {reason}. ")?;
        write!(f, "Run \"chown root:root {path} && chmod go-w {path}\" on this host.")
    }
}

/// Returns the reason why an untrusted user can modify this file or directory, if any. The trusted users are root, the
/// agent's user, and the uid in `besides`.
///
/// A sticky directory lets users add files, but not replace existing ones. It is reported only if `new` is true.
pub fn untrusted_write_access(metadata: &Metadata, new: bool, besides: Option<u32>) -> Option<String> {
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let is_own = [0, user].contains(&metadata.uid());
    if !is_own && Some(metadata.uid()) != besides {
        return Some(format!("is owned by user {}", metadata.uid()));
    }
    // Symlinks and sticky directories are safe even if their mode is world-writable. Only a user who can write to a
    // symlink's directory can replace the symlink. In a sticky directory, users cannot replace each other's files.
    if metadata.is_symlink() || metadata.is_dir() && !new && metadata.mode() & STICKY != 0 {
        return None;
    }
    if metadata.mode() & 0o002 != 0 {
        return Some("is world-writable".to_owned());
    }
    // Group write access is safe only if root or the agent's user owns the file, and the group is root's or the
    // agent's.
    let is_shared = metadata.mode() & 0o020 != 0 && !(is_own && [0, group].contains(&metadata.gid()));
    is_shared.then(|| format!("is writable by group {}", metadata.gid()))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn warning_names_file_or_directory_that_other_users_can_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let config_directory = directory.path().canonicalize().expect("real").join("baton");
        let file = config_directory.join("policy.toml");
        fs::create_dir(&config_directory).expect("the directory is created");
        fs::write(&file, "").expect("written");
        for (directory_mode, file_mode, path) in [
            (0o755, 0o644, None),
            (0o755, 0o646, Some(&file)),
            (0o757, 0o644, Some(&config_directory)),
            (0o1777, 0o644, None),
            (0o700, 0o600, None),
        ] {
            fs::set_permissions(&config_directory, fs::Permissions::from_mode(directory_mode)).expect("set");
            fs::set_permissions(&file, fs::Permissions::from_mode(file_mode)).expect("set");
            let finding = find_insecure_path(&file);
            assert_eq!(
                finding.as_ref().map(|finding| &finding.writable_path),
                path,
                "{directory_mode:o} {file_mode:o}: {finding:?}"
            );
            if let (Some(finding), Some(path)) = (finding, path) {
                let remedy = format!("chmod go-w {}", path.display());
                assert!(finding.to_string().contains(&remedy), "{finding}");
            }
        }
        assert!(find_insecure_path(&config_directory.join("absent")).is_none());
    }
}
