//! Saves a copy of each file that a runbook step replaces, so that the step can be undone. The copies stay until the
//! run's directory is removed.
//!
//! A copy is written to disk before the file changes, so the agent may be killed at any point. A retried step keeps the
//! first copy instead of saving the changed file as the original.

use std::{
    io,
    path::{Path, PathBuf},
};

use baton_agent_host::{action::ActionContext, system::files::if_found};
use baton_model::{action::file::TaskOrigin, outcome::Fault};
use baton_platform::atomic_file::{self, AtomicWriteOptions};
use serde::{Deserialize, Serialize};

use super::original::{FileSnapshot, sha256};

/// The subdirectory of the run's directory that holds the originals.
const ORIGINALS_DIRECTORY: &str = "files";

/// Metadata of a file as it was before a step changed it. For a file saved by the `file.backup` action, which changes
/// nothing, `written_sha256` equals `original_sha256`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalFileMetadata {
    pub step: String,
    pub path: PathBuf,
    pub existed: bool,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub original_sha256: String,
    /// The digest of the content that the step was about to write.
    pub written_sha256: String,
    /// The position of this file in the sequence of files that the run has saved, starting at 0.
    pub number: u64,
}

/// Stores copies of the files that a runbook step replaces, so that the step can be undone.
#[derive(Debug, Clone)]
pub struct FileUndoStore {
    /// The directory that holds the saved originals. It is `None` in a dry run.
    directory: Option<PathBuf>,
    step: String,
    is_undo: bool,
}

impl FileUndoStore {
    pub fn of(context: &ActionContext) -> Self {
        let step = context.task().map(|task| task.step.to_string()).unwrap_or_default();
        Self::of_step(context.run_directory(), &step)
    }

    fn of_step(run_directory: Option<impl AsRef<Path>>, step: &str) -> Self {
        // An undo step uses the originals saved by the step that it undoes, so strip the suffix: `4/undo` becomes `4`.
        let own = step.split("/undo").next().unwrap_or_default().to_owned();
        let directory = run_directory.map(|run| run.as_ref().join(ORIGINALS_DIRECTORY));
        Self { directory, is_undo: own != step, step: own }
    }

    /// Returns the store from which to restore `path`: that of the run of `origin`, unless only this run has changed it.
    pub fn for_origin(&self, origin: Option<&TaskOrigin>, path: &Path) -> Result<Self, Fault> {
        let Some((origin, own_run)) = origin.zip(self.directory.as_deref().and_then(Path::parent)) else {
            return Ok(self.clone());
        };
        let run_directory = own_run.with_file_name(origin.run.to_string());
        let earlier = Self::of_step(Some(&run_directory), &origin.step);

        if earlier.is_undo && !run_directory.exists() {
            let message = format!("cannot restore {}: this host has no files of run {}.", path.display(), origin.run);
            return Err(Fault::new(btn::ORIGINAL_FILE_IO, message, "Check the file by hand, then skip the step."));
        }
        Ok(if earlier.is_undo || find_original(&earlier, path)?.is_some() { earlier } else { self.clone() })
    }

    pub fn is_dry_run(&self) -> bool {
        self.directory.is_none()
    }

    fn directory(&self) -> Result<&Path, Fault> {
        self.directory.as_deref().ok_or_else(|| {
            let message = "cannot save the original of a file during a dry run.";
            Fault::new(btn::ORIGINAL_FILE_IO, message, "Run the step outside a dry run.")
        })
    }
}

/// Saves the file at `path` before `written` replaces it. Returns the path of the saved copy.
pub fn save_original(
    originals: &FileUndoStore,
    path: &Path,
    original: &FileSnapshot,
    written: &[u8],
) -> Result<PathBuf, Fault> {
    let directory = originals.directory()?;
    let step = originals.step.clone();
    let stem = stem(directory, &step, path);
    let bytes = original.bytes.as_deref().unwrap_or_default();
    let (original_sha256, written_sha256) = (sha256(bytes), sha256(written));
    let failed = |error: String| store_error("save the original of", path, &error);
    let options = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    let all = list_saved(directory).map_err(|error| failed(error.to_string()))?;
    let earlier = all.iter().find(|saved| saved.step == step && saved.path == path);
    if let Some(earlier) = earlier
        && original.exists()
        && (original_sha256 == earlier.written_sha256 || original_sha256 == earlier.original_sha256)
        && earlier.existed
    {
        // An earlier attempt of this step has already saved the original file. Keep that copy, and update only the
        // digest of the new content.
        let meta = OriginalFileMetadata { written_sha256, ..earlier.clone() };
        write_metadata(&stem, &meta, &options).map_err(failed)?;
        return Ok(stem.with_extension("original"));
    }
    if earlier.is_some_and(|earlier| !earlier.existed && original_sha256 == earlier.written_sha256) {
        return Ok(stem.with_extension("original"));
    }
    std::fs::create_dir_all(directory).map_err(|error| failed(error.to_string()))?;
    let saved_path = stem.with_extension("original");
    atomic_file::write(&saved_path, bytes, &options).map_err(|error| failed(error.to_string()))?;
    // Write a metadata file for the saved copy. A copy without one is treated as a leftover of an interrupted attempt.
    let meta = OriginalFileMetadata {
        step,
        path: path.to_owned(),
        existed: original.exists(),
        mode: original.mode,
        uid: original.uid,
        gid: original.gid,
        original_sha256,
        written_sha256,
        number: all.iter().map(|saved| saved.number + 1).max().unwrap_or_default(),
    };
    write_metadata(&stem, &meta, &options).map_err(failed)?;
    Ok(saved_path)
}

/// Saves a file's current content before a restore overwrites it. This preserves changes that were made outside the
/// run.
pub fn save_overwritten(originals: &FileUndoStore, path: &Path, bytes: &[u8]) -> Result<PathBuf, Fault> {
    let saved_path = stem(originals.directory()?, &originals.step, path).with_extension("overwritten");
    let options = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    atomic_file::write(&saved_path, bytes, &options)
        .map_err(|error| store_error("save the current content of", path, &error.to_string()))?;
    Ok(saved_path)
}

/// Finds the saved version of `path` to restore.
///
/// For an undo step, this is the copy saved by the step being undone, or else the run's latest copy.
///
/// For any other step, this is the latest copy saved by `file.backup`, or else the file as it was before the run.
pub fn find_original(originals: &FileUndoStore, path: &Path) -> Result<Option<(OriginalFileMetadata, Vec<u8>)>, Fault> {
    let directory = originals.directory()?;
    let failed = |error: io::Error| store_error("read the original of", path, &error.to_string());
    let mut candidates: Vec<OriginalFileMetadata> =
        list_saved(directory).map_err(failed)?.into_iter().filter(|saved| saved.path == path).collect();
    candidates.sort_by_key(|saved| saved.number);
    let own = candidates.iter().find(|saved| saved.step == originals.step);
    let backup = || candidates.iter().rfind(|saved| saved.existed && saved.written_sha256 == saved.original_sha256);
    let saved = match originals.is_undo {
        true => own.or(candidates.last()),
        false => backup().or(candidates.first()),
    };
    let Some(saved) = saved else { return Ok(None) };
    let bytes = read_original(directory, saved).map_err(failed)?;
    if sha256(&bytes) != saved.original_sha256 {
        return Err(store_error("read the original of", path, "the saved copy's checksum does not match"));
    }
    Ok(Some((saved.clone(), bytes)))
}

/// Whether the run has read or written content with this digest at `path`.
pub fn is_known_content(originals: &FileUndoStore, path: &Path, sha256: &str) -> Result<bool, Fault> {
    let all = list_saved(originals.directory()?)
        .map_err(|error| store_error("read the original of", path, &error.to_string()))?;
    let mut candidates = all.iter().filter(|saved| saved.path == path);
    Ok(candidates.any(|saved| saved.written_sha256 == sha256 || saved.original_sha256 == sha256))
}

/// Whether a run of this failover group has already applied an edit to the file at `path`.
///
/// `make` computes the edited content from the original content. It is tried on each saved original of the file. If the
/// result equals what that run wrote, the edit was applied.
pub fn was_edit_applied(
    originals: &FileUndoStore,
    path: &Path,
    make: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Result<bool, Fault> {
    let failed = |error: io::Error| store_error("read the originals of", path, &error.to_string());
    let Some(group) = originals.directory()?.parent().and_then(Path::parent) else { return Ok(false) };
    for run in std::fs::read_dir(group).map_err(failed)? {
        let directory = run.map_err(failed)?.path().join(ORIGINALS_DIRECTORY);
        // An old run's directory may be deleted during this scan, so treat a missing directory as empty.
        let saved = match directory.is_dir() {
            true => list_saved(&directory).or_else(empty_if_not_found).map_err(failed)?,
            false => Vec::new(),
        };
        for saved in saved.iter().filter(|saved| saved.path == path && saved.existed) {
            let original = read_original(&directory, saved).or_else(empty_if_not_found).map_err(failed)?;
            if make(&original).is_some_and(|made| sha256(&made) == saved.written_sha256) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn empty_if_not_found<T>(error: io::Error) -> io::Result<Vec<T>> {
    if error.kind() == io::ErrorKind::NotFound { Ok(Vec::new()) } else { Err(error) }
}

fn read_original(directory: &Path, saved: &OriginalFileMetadata) -> io::Result<Vec<u8>> {
    std::fs::read(stem(directory, &saved.step, &saved.path).with_extension("original"))
}

fn write_metadata(stem: &Path, meta: &OriginalFileMetadata, options: &AtomicWriteOptions) -> Result<(), String> {
    let text = serde_json::to_vec_pretty(meta).expect("strings and numbers are always JSON");
    atomic_file::write(&stem.with_extension("json"), &text, options).map_err(|error| error.to_string())
}

fn list_saved(directory: &Path) -> io::Result<Vec<OriginalFileMetadata>> {
    let Some(entries) = if_found(std::fs::read_dir(directory))? else { return Ok(Vec::new()) };
    let mut all = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            all.push(serde_json::from_slice(&std::fs::read(path)?).map_err(io::Error::other)?);
        }
    }
    Ok(all)
}

fn stem(directory: &Path, step: &str, path: &Path) -> PathBuf {
    let digest = sha256(format!("{step}\n{}", path.display()).as_bytes());
    directory.join(&digest[..24])
}

fn store_error(operation: &str, path: &Path, reason: &str) -> Fault {
    Fault::new(
        btn::ORIGINAL_FILE_IO,
        format!("cannot {operation} {}: {reason}.", path.display()),
        "Check that the agent's state directory has free space and is owned by the agent's user.",
    )
}
