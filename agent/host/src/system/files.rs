//! File operations for which a missing file is not an error, and the JSON files in which actions save their progress.

use std::{
    fs,
    io::{self, Write},
    path::Path,
};

use baton_platform::atomic_file::fsync_path;
pub use baton_platform::missing_files::{if_found, remove_if_found};
use serde::{Serialize, de::DeserializeOwned};

/// Returns `None` if the file does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    if_found(fs::read(path))?.map(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)).transpose()
}

/// Writes `value` as JSON to a file below the failover group's directory. The file is replaced atomically and synced to
/// disk.
pub fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let parent = path.parent().expect("it is in the group's directory");
    fs::create_dir_all(parent)?;
    let mut file = tempfile::NamedTempFile::new_in(parent)?;
    file.write_all(serde_json::to_string_pretty(value).expect("text and numbers").as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path).map_err(|error| error.error)?;
    fsync_path(parent)?;
    // The file's directory may have just been created, so sync its parent directory too.
    parent.parent().map_or(Ok(()), fsync_path)
}

/// Sets a directory's access time. This is the smallest write: it needs no space, and blocks on a frozen file system.
pub fn touch_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.set_times(fs::FileTimes::new().set_accessed(std::time::SystemTime::now()))
}

/// Ignores files that cannot be read, because a running server removes files at any time.
pub fn directory_size(directory: &Path) -> u64 {
    let size = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { directory_size(&entry.path()) } else { metadata.len() })
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(size).sum()
}
