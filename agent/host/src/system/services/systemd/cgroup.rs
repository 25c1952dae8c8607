//! The processes in a unit's control group, read from the kernel. This replaces D-Bus where systemd is too old to list
//! them, as in RHEL 7.

use std::{fs, io, path::Path};

use crate::system::files::if_found;

/// Where control groups are mounted; systemd's own hierarchy comes first.
const ROOTS: [&str; 3] = ["/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified", "/sys/fs/cgroup"];

/// The pids in a control group and in all groups below it. `group` is systemd's name for it
/// (`/system.slice/db.service`).
pub(super) fn processes(group: &str) -> io::Result<Vec<u32>> {
    // A unit without a control group has no process.
    if group.is_empty() {
        return Ok(Vec::new());
    }
    let root = ROOTS.iter().map(Path::new).find(|root| root.join("cgroup.procs").exists());
    let root = root.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no cgroup hierarchy is mounted"))?;
    read_pids_recursively(&root.join(group.trim_start_matches('/')))
}

fn read_pids_recursively(group: &Path) -> io::Result<Vec<u32>> {
    // The control group is removed when its last process exits.
    let Some(listed) = if_found(fs::read_to_string(group.join("cgroup.procs")))? else { return Ok(Vec::new()) };
    let mut found: Vec<u32> = listed.lines().filter_map(|line| line.trim().parse().ok()).collect();
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(read_pids_recursively(&entry.path())?);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_pid_list_includes_child_cgroups() {
        let root = tempfile::tempdir().expect("a directory");
        let group = root.path().join("db.service");
        fs::create_dir_all(group.join("worker")).expect("made");
        fs::write(group.join("cgroup.procs"), "12\n13\n").expect("written");
        fs::write(group.join("worker/cgroup.procs"), "14\n").expect("written");
        assert_eq!(read_pids_recursively(&group).expect("read"), [12, 13, 14]);
        assert_eq!(read_pids_recursively(&root.path().join("gone.service")).expect("read"), [0_u32; 0]);
        assert_eq!(processes("").expect("nothing to read"), [0_u32; 0]);
    }
}
