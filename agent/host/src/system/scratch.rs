//! Large temporary directories outside the agent's state directory, which no crash leaves behind.
//!
//! Before such a directory is created, a note with its path is synced to the group's directory. Only a directory that a
//! note names is ever deleted, and deleting follows no symbolic link.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_platform::atomic_file::{self, AtomicWriteOptions};

use super::files::{if_found, remove_if_found};

const PREFIX: &str = "baton-copy-";

pub struct ScratchDirectory {
    pub path: PathBuf,
    note: PathBuf,
}

impl ScratchDirectory {
    pub fn create(parent: &Path, group_directory: &Path) -> io::Result<Self> {
        let name = format!("{PREFIX}{:08x}", rand::random::<u32>());
        let (path, note) = (parent.join(&name), group_directory.join(&name));
        let text = parent.to_str().ok_or(io::ErrorKind::InvalidFilename)?;
        atomic_file::write(&note, text.as_bytes(), &AtomicWriteOptions::default()).map_err(io::Error::other)?;
        match fs::create_dir(&path) {
            Ok(()) => Ok(Self { path, note }),
            Err(error) => remove_if_found(&note).and(Err(error)),
        }
    }

    /// Lists the group's directories that were not deleted.
    pub fn list_leftovers(group_directory: &Path) -> Vec<Self> {
        let read = |note: fs::DirEntry| {
            let name = note.file_name().into_string().ok().filter(|name| name.starts_with(PREFIX))?;
            Some(Self { path: Path::new(&fs::read_to_string(note.path()).ok()?).join(name), note: note.path() })
        };
        fs::read_dir(group_directory).into_iter().flatten().flatten().filter_map(read).collect()
    }

    /// Blocks until the directory is deleted. If it is missing, the note stays: its volume may not be mounted yet.
    pub fn remove(&self) -> io::Result<()> {
        let removed = if_found(fs::remove_dir_all(&self.path))
            .and_then(|found| found.map_or(Ok(()), |()| remove_if_found(&self.note)));
        removed.map_err(|error| io::Error::new(error.kind(), format!("cannot delete {}: {error}", self.path.display())))
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn leftover_is_deleted_without_its_neighbours_or_link_targets() {
        let [parent, group, outside] = [(); 3].map(|()| tempfile::tempdir().expect("a directory"));
        let (neighbour, file) = (parent.path().join(format!("{PREFIX}mine")), outside.path().join("table"));
        fs::create_dir(&neighbour).expect("made");
        fs::write(&file, "").expect("written");
        let path = ScratchDirectory::create(parent.path(), group.path()).expect("made").path;
        std::os::unix::fs::symlink(outside.path(), path.join("pg_wal")).expect("linked");

        ScratchDirectory::list_leftovers(group.path()).iter().try_for_each(ScratchDirectory::remove).expect("deleted");
        assert!(!path.exists() && neighbour.exists() && file.exists());
        assert!(ScratchDirectory::list_leftovers(group.path()).is_empty());
    }
}
