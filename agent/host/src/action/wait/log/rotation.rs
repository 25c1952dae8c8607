//! Positions in log files, and the search for the file that holds a position after the log was rotated.
//!
//! A position records the file's identity and a digest of the bytes before it. The identity finds a renamed file. The
//! digest detects a file that was truncated and has grown again, and finds the copy that `copytruncate` made.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::Path,
};

use baton_encoding::to_hex;
use sha2::{Digest, Sha256};

use crate::{
    policy::Policy,
    system::{blocking::BlockingCallHandle, file_identity, files::if_found, replace_file::DirEntryHandle},
};

/// How many bytes before a position its digest covers.
const DIGEST_INPUT_BYTES: u64 = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFilePosition {
    file: u64,
    pub offset: u64,
    digest: String,
}

impl LogFilePosition {
    pub fn parse(text: &str) -> Option<Self> {
        let (file, rest) = text.split_once('-')?;
        let (offset, digest) = rest.split_once('-')?;
        Some(Self { file: file.parse().ok()?, offset: offset.parse().ok()?, digest: digest.to_owned() })
    }
}

impl fmt::Display for LogFilePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.file, self.offset, self.digest)
    }
}

pub struct OpenLogFile {
    file: File,
    identity: u64,
    pub length: u64,
}

impl OpenLogFile {
    /// Opens a regular file without following symlinks. Returns `None` if it does not exist.
    pub fn open(path: &Path, call: &BlockingCallHandle) -> io::Result<Option<Self>> {
        call.enter(path)?;
        let opened = DirEntryHandle::of(path).and_then(|entry| match entry.find()? {
            Some(metadata) if !metadata.is_file() => Err(io::Error::other("it is not a regular file")),
            _ => entry.open(),
        });
        let Some(file) = if_found(opened)? else { return Ok(None) };
        let metadata = file.metadata()?;
        Ok(Some(Self { file, identity: file_identity::of(&metadata), length: metadata.len() }))
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    pub fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (&self.file, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(length as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    pub fn position_at(&self, offset: u64) -> io::Result<LogFilePosition> {
        let length = offset.min(DIGEST_INPUT_BYTES);
        let digest = Sha256::digest(self.read_at(offset - length, length as usize)?);
        Ok(LogFilePosition { file: self.identity, offset, digest: to_hex(&digest[..8]) })
    }
}

/// Finds the file in the log's directory that now holds `position`. `current` is the file that has the log's name.
pub fn find_rotated(
    log: &Path,
    current: Option<&OpenLogFile>,
    position: &LogFilePosition,
    policy: &Policy,
    call: &BlockingCallHandle,
) -> io::Result<Option<OpenLogFile>> {
    let Some(directory) = log.parent() else { return Ok(None) };
    call.enter(directory)?;
    let (mut renamed, mut copies) = (Vec::new(), Vec::new());
    for entry in if_found(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let path = entry.path();
        let Some(metadata) = if_found(entry.metadata())?.filter(|found| found.is_file() && path != log) else {
            continue;
        };
        let is_rotated = has_rotation_suffix(log, &path);
        // The position comes from the coordinators, so it must not open a file that the policy does not cover.
        let is_allowed = || policy.check_path_with_hook(&path.to_string_lossy(), &|part| call.enter(part)).is_ok();
        if file_identity::of(&metadata) == position.file && (is_rotated || is_allowed()) {
            renamed.push(path);
        } else if is_rotated {
            copies.push((metadata.modified()?, path));
        }
    }
    // Only the newest copy is considered, because an older one can begin with the same text.
    let was_truncated = current.is_some_and(|current| current.identity == position.file);
    let copy = copies.into_iter().max().map(|(_, path)| path).filter(|_| was_truncated);
    for path in renamed.into_iter().chain(copy) {
        if let Some(file) = OpenLogFile::open(&path, call)?
            && file.position_at(position.offset)?.digest == position.digest
        {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Whether `other` is the log's name followed by a number or date, as in `app.log.1` and `app.log-20240131`.
fn has_rotation_suffix(log: &Path, other: &Path) -> bool {
    let (log, other) = (log.to_string_lossy(), other.to_string_lossy());
    let suffix = other.strip_prefix(&*log).and_then(|suffix| suffix.strip_prefix(['.', '-', '_']));
    suffix.is_some_and(|suffix| {
        !suffix.is_empty() && suffix.bytes().all(|byte| byte.is_ascii_digit() || b".-_".contains(&byte))
    })
}
