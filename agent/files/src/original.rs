//! Reads a file with its mode, owner and other attributes that a replacement must preserve.

use std::{
    io::{self, Read},
    path::Path,
};

use baton_agent_host::system::blocking::{BlockingCallHandle, hung_path_fault};
use baton_encoding::to_hex;
use baton_model::outcome::Fault;
use sha2::{Digest, Sha256};

use super::replace_file::{self, DirEntryHandle, ExtendedAttribute, FileVersion};

/// Maximum size of a file to edit. A larger file is unlikely to be a configuration file, so it is rejected instead of
/// being read into memory.
pub const BYTES_MAX: u64 = 64 << 20;
/// Files larger than this many bytes are processed one at a time.
const LARGE_FILE_BYTES: u64 = 1 << 20;
/// Files are read in chunks of this size, so that a slow network share is not mistaken for a hung one as long as chunks
/// keep arriving.
const READ_CHUNK_BYTES: u64 = 1 << 20;

/// The content and attributes of a file before an edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSnapshot {
    /// The file's content, or `None` if the file does not exist.
    pub bytes: Option<Vec<u8>>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub attributes: Vec<ExtendedAttribute>,
    /// The version of the file when it was read, used to detect later changes. It is `None` if the file does not exist.
    stamp: Option<FileVersion>,
}

impl FileSnapshot {
    const ABSENT: Self = Self { bytes: None, mode: 0o644, uid: 0, gid: 0, attributes: Vec::new(), stamp: None };

    pub fn read(path: &Path, call: &BlockingCallHandle) -> Result<Self, Fault> {
        let read_error = |reason: String, remedy: &str| {
            Fault::new(btn::FILE_UNREADABLE, format!("cannot read {}: {reason}.", path.display()), remedy)
        };
        let failed = |error: io::Error| {
            let timeout_error = hung_path_fault(&error, &format!("cannot read {}: {error}.", path.display()));
            timeout_error
                .unwrap_or_else(|| read_error(error.to_string(), "Check that the agent's user can read the file."))
        };
        let dir_entry = match call.enter(path).and_then(|()| DirEntryHandle::of(path)) {
            Ok(dir_entry) => dir_entry,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::ABSENT),
            Err(error) => return Err(failed(error)),
        };
        let Some(metadata) = dir_entry.find().map_err(failed)? else { return Ok(Self::ABSENT) };
        if !metadata.is_file() {
            return Err(read_error("it is not a regular file".to_owned(), "Correct the step's path."));
        }
        if metadata.len() > BYTES_MAX {
            let message = format!(
                "{} is too large to edit: {} bytes exceeds the limit of {BYTES_MAX}.",
                path.display(),
                metadata.len()
            );
            return Err(Fault::new(
                btn::FILE_TOO_LARGE,
                message,
                "Use exec.run with a program that can handle large files.",
            ));
        }
        if metadata.len() > LARGE_FILE_BYTES {
            call.acquire_large_file_slot().map_err(failed)?;
        }
        Self::read_contents(&dir_entry, path, call).map_err(failed)
    }

    fn read_contents(dir_entry: &DirEntryHandle, path: &Path, call: &BlockingCallHandle) -> io::Result<Self> {
        call.enter(path)?;
        let mut file = dir_entry.open()?;
        // Read the file's metadata before its content, so that a write during the read shows up later as a changed
        // version.
        let metadata = file.metadata()?;
        let mut bytes = Vec::with_capacity(metadata.len().min(BYTES_MAX) as usize);
        while (&mut file).take(READ_CHUNK_BYTES).read_to_end(&mut bytes)? > 0 {
            call.enter(path)?;
        }
        let (mode, uid, gid) = replace_file::mode_and_owner(&metadata);
        let (attributes, stamp) = (replace_file::attributes(&file), Some(FileVersion::of(&metadata)));
        Ok(Self { bytes: Some(bytes), mode, uid, gid, attributes, stamp })
    }

    pub fn exists(&self) -> bool {
        self.bytes.is_some()
    }

    /// Returns the file's content, or an error if the file does not exist.
    pub fn required(&self, path: &str) -> Result<&[u8], Fault> {
        self.bytes.as_deref().ok_or_else(|| {
            Fault::new(
                btn::NO_SUCH_FILE,
                format!("file {path} does not exist."),
                "Correct the step's path, or create the file.",
            )
        })
    }

    /// Whether the file is unmodified since it was read, judging by size, timestamps and inode.
    pub fn is_unmodified(&self, dir_entry: &DirEntryHandle) -> io::Result<bool> {
        Ok(dir_entry.find()?.as_ref().map(FileVersion::of) == self.stamp)
    }

    /// Whether the two snapshots have the same content, mode, owner and attributes. Timestamps are ignored.
    pub fn is_same(&self, other: &Self) -> bool {
        let Self { bytes, mode, uid, gid, attributes, stamp: _ } = self;
        (bytes, mode, uid, gid, attributes) == (&other.bytes, &other.mode, &other.uid, &other.gid, &other.attributes)
    }
}

pub fn sha256(bytes: &[u8]) -> String {
    to_hex(&Sha256::digest(bytes))
}
