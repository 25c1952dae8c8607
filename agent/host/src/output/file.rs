//! Stores a task's output in a file on the host. Very long output is cut down to its head and tail.
//!
//! The files are append-only, because the agent may exit at any moment and the restarted agent continues the task with
//! the same files. The tail of a long output is written to rotating segment files, which are appended to the main file
//! when the task finishes.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use baton_encoding::to_hex;
use baton_model::outcome::TaskAttachment;
use baton_platform::private_files;
use sha2::{Digest, Sha256};

/// The name of the output file in the task's directory.
const FILE_NAME: &str = "output.txt";
/// Number of leading bytes that are always stored.
const HEAD_BYTES: u64 = 4 << 20;
/// Size of a tail segment. One full segment and the current one are retained.
const SEGMENT_BYTES: u64 = 2 << 20;
/// File name prefix of an output segment; the segment's number is appended. Files with this prefix cannot be downloaded
/// from the agent.
const SEGMENT_PREFIX: &str = ".output-";

pub struct TaskOutputFile {
    directory: PathBuf,
    file: File,
    /// The size of the output file in bytes.
    bytes: u64,
    hash: Sha256,
    /// Whether the file already contained output when it was opened. That happens when a task continues after an agent
    /// restart.
    pub continued: bool,
    /// The number of output bytes received beyond the first `HEAD_BYTES`. It includes bytes in tail segments that have
    /// since been deleted.
    overflow_bytes: u64,
    segment: Option<File>,
    /// Bytes dropped since the first write error.
    lost: u64,
}

impl TaskOutputFile {
    pub fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join(FILE_NAME);
        let file = append(&path)?;
        let (bytes, hash) = hash_file(&path)?;
        let mut output = Self {
            directory: directory.to_owned(),
            file,
            bytes,
            hash,
            continued: bytes > 0,
            overflow_bytes: 0,
            segment: None,
            lost: 0,
        };
        if let Some(last) = list_segments(directory)?.into_iter().max() {
            // Segment files are left over from before the agent restarted. They may be partly merged into the main
            // file, so truncate that file to its first `HEAD_BYTES`.
            output.truncate_to_head()?;
            let segment = append(&output.segment_path(last))?;
            output.overflow_bytes = last * SEGMENT_BYTES + segment.metadata()?.len();
            output.segment = Some(segment);
        }
        Ok(output)
    }

    /// Writes output to the file. Write errors such as a full disk do not fail the task, because its effect does not
    /// depend on this file.
    pub fn write(&mut self, mut bytes: &[u8]) {
        while self.lost == 0 && !bytes.is_empty() {
            match self.write_some(bytes) {
                Ok(written) => bytes = &bytes[written..],
                Err(error) => {
                    tracing::warn!(%error, directory = %self.directory.display(), "cannot write the task's output file; discarding the remaining output");
                    break;
                }
            }
        }
        self.lost += bytes.len() as u64;
    }

    /// Writes as much as fits into the current file or segment, and returns the byte count.
    fn write_some(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.overflow_bytes == 0 && self.bytes < HEAD_BYTES {
            let part = &bytes[..bytes.len().min((HEAD_BYTES - self.bytes) as usize)];
            self.add(part)?;
            return Ok(part.len());
        }
        let (number, at) = (self.overflow_bytes / SEGMENT_BYTES, self.overflow_bytes % SEGMENT_BYTES);
        if at == 0 {
            self.segment = Some(append(&self.segment_path(number))?);
            // Failing to delete an old segment is harmless.
            let _ = number.checked_sub(2).map(|gone| fs::remove_file(self.segment_path(gone)));
        }
        let part = &bytes[..bytes.len().min((SEGMENT_BYTES - at) as usize)];
        append_whole(self.segment.as_mut().expect("a segment was created above or found on open"), part, at)?;
        self.overflow_bytes += part.len() as u64;
        Ok(part.len())
    }

    /// Merges all stored output into one file; `None` if there was no output.
    pub fn finish(&mut self) -> Option<TaskAttachment> {
        if let Err(error) = self.merge_segments() {
            tracing::warn!(%error, directory = %self.directory.display(), "cannot save the end of the task's output");
        }
        let sha256 = to_hex(&self.hash.clone().finalize());
        (self.bytes > 0).then(|| TaskAttachment { name: FILE_NAME.to_owned(), bytes: self.bytes, sha256 })
    }

    fn merge_segments(&mut self) -> io::Result<()> {
        if self.overflow_bytes > 0 {
            // If the task ran before, the file may already end with the tail of that attempt's output. Replace it with
            // this attempt's tail.
            let earlier = self.bytes.saturating_sub(HEAD_BYTES);
            self.truncate_to_head()?;
            let last = (self.overflow_bytes - 1) / SEGMENT_BYTES;
            let first = last.saturating_sub(1);
            self.write_omission_marker(earlier + first * SEGMENT_BYTES)?;
            for number in first..=last {
                let mut segment = File::open(self.segment_path(number))?;
                let mut part = vec![0; 64 * 1024];
                loop {
                    match segment.read(&mut part)? {
                        0 => break,
                        read => self.add(&part[..read])?,
                    }
                }
            }
            for number in list_segments(&self.directory)? {
                fs::remove_file(self.segment_path(number))?;
            }
            (self.overflow_bytes, self.segment) = (0, None);
        }
        let lost = std::mem::take(&mut self.lost);
        self.write_omission_marker(lost)
    }

    /// Writes a marker with the number of omitted bytes.
    fn write_omission_marker(&mut self, missing: u64) -> io::Result<()> {
        if missing == 0 { Ok(()) } else { self.add(format!("\n[{missing} bytes are left out here]\n").as_bytes()) }
    }

    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        append_whole(&mut self.file, bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        self.hash.update(bytes);
        Ok(())
    }

    fn truncate_to_head(&mut self) -> io::Result<()> {
        if self.bytes > HEAD_BYTES {
            self.file.set_len(HEAD_BYTES)?;
            (self.bytes, self.hash) = hash_file(&self.directory.join(FILE_NAME))?;
        }
        Ok(())
    }

    fn segment_path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{SEGMENT_PREFIX}{number}"))
    }
}

fn append(path: &Path) -> io::Result<File> {
    private_files::options().append(true).create(true).open(path)
}

/// Appends all of the bytes or none of them, because a partial write would make the recorded file size wrong.
fn append_whole(file: &mut File, bytes: &[u8], at: u64) -> io::Result<()> {
    file.write_all(bytes).inspect_err(|_| drop(file.set_len(at)))
}

fn hash_file(path: &Path) -> io::Result<(u64, Sha256)> {
    let (mut file, mut bytes, mut hash) = (File::open(path)?, 0, Sha256::new());
    let mut part = vec![0; 64 * 1024];
    loop {
        match file.read(&mut part)? {
            0 => return Ok((bytes, hash)),
            read => {
                bytes += read as u64;
                hash.update(&part[..read]);
            }
        }
    }
}

fn list_segments(directory: &Path) -> io::Result<Vec<u64>> {
    let names = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name()));
    let number = |name: io::Result<std::ffi::OsString>| match name {
        Ok(name) => name.to_str().and_then(|name| name.strip_prefix(SEGMENT_PREFIX)?.parse().ok()).map(Ok),
        Err(error) => Some(Err(error)),
    };
    names.filter_map(number).collect()
}
