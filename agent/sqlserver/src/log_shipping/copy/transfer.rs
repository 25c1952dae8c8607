//! Copies log backup files from the network share to the secondary's directory. A copy keeps a temporary name until it
//! is verified against its source, so that an incomplete copy is never mistaken for a backup.
//!
//! The host's path policy is checked for each file's canonical path, because a listed name may be a symlink.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use baton_agent_host::{
    action::{ActionContext, ActionFailure},
    system::{
        blocking::{BlockingCallHandle, run_blocking_call, run_blocking_io},
        files::remove_if_found,
    },
};
use baton_encoding::to_hex;
use baton_model::outcome::Fault;
use baton_platform::atomic_file::fsync_path;
use sha2::{Digest, Sha256};

use super::super::directory::PARTIAL_COPY_SUFFIX;

#[derive(Clone)]
pub struct BackupTransferPaths {
    /// The source directory, as a canonical path that the policy allows.
    pub source: PathBuf,
    pub destination: PathBuf,
}

impl BackupTransferPaths {
    /// Copies a file to `NAME.baton-copy`, syncs it to disk and returns its SHA-256.
    pub async fn copy(&self, file: &str, context: &ActionContext) -> Result<String, ActionFailure> {
        let from = check_policy(&self.source.join(file), context).await?;
        let to = check_policy(&self.temp_path(file), context).await?;
        let (from_display, to_display) = (from.clone(), to.clone());
        let cancel = context.cancel_token().clone();
        let copying = move |call: &BlockingCallHandle| copy(&from, &to, call, || cancel.is_cancelled());
        match run_blocking_io(context.lookup_timeout(), copying).await {
            Ok(hash) => Ok(hash),
            Err(error) => {
                let message = format!("cannot copy {} to {}: {error}", from_display.display(), to_display.display());
                let cleanup = match self.discard(file, context).await {
                    Ok(()) => "no partial copy was left",
                    Err(_) => "an incomplete copy may still exist, and the retry removes it",
                };
                let remedy = format!("Check the share and the free disk space, then retry: {cleanup}.");
                Err(Fault::new(btn::BACKUP_NOT_COPIED, message, remedy).into())
            }
        }
    }

    /// Whether the source and destination files have identical content.
    pub async fn same_bytes(&self, file: &str, context: &ActionContext) -> Result<bool, Fault> {
        let a = check_policy(&self.source.join(file), context).await?;
        let b = check_policy(&self.destination.join(file), context).await?;
        let unreadable = |error: io::Error| {
            Fault::new(
                btn::BACKUP_NOT_COPIED,
                format!("cannot read {file} to compare it with its copy: {error}"),
                "Check the share, then retry.",
            )
        };
        let both = run_blocking_io(context.lookup_timeout(), move |call| Ok((hash(&a, call)?, hash(&b, call)?))).await;
        let (a, b) = both.map_err(unreadable)?;
        Ok(a == b)
    }

    /// Gives a copy its final name, and returns its size in bytes.
    pub async fn finalize(&self, file: &str, name: &str, context: &ActionContext) -> Result<u64, Fault> {
        let (file, name) = (file.to_owned(), name.to_owned());
        self.modify_destination(context, move |paths| paths.rename_temp_file(&file, &name)).await
    }

    pub async fn discard(&self, file: &str, context: &ActionContext) -> Result<(), Fault> {
        let temp_path = self.temp_path(file);
        self.modify_destination(context, move |_| remove(&temp_path)).await
    }

    /// Removes incomplete copies of earlier attempts.
    pub async fn remove_incomplete(&self, context: &ActionContext) -> Result<(), Fault> {
        self.modify_destination(context, Self::remove_temp_files).await
    }

    /// Runs an operation on the destination directory on a separate thread, because that directory may be on a slow
    /// network share.
    async fn modify_destination<T: Send + 'static>(
        &self,
        context: &ActionContext,
        change: impl FnOnce(&Self) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let paths = self.clone();
        let changing = move |call: &BlockingCallHandle| {
            call.write(&paths.destination).map_err(|error| {
                let message =
                    format!("cannot change the destination directory {}: {error}", paths.destination.display());
                Fault::new(btn::BACKUP_NOT_COPIED, message, "Check the destination directory, then retry.")
            })?;
            change(&paths)
        };
        run_blocking_call(context.lookup_timeout(), changing).await?
    }

    fn rename_temp_file(&self, file: &str, name: &str) -> Result<u64, Fault> {
        let path = self.destination.join(name);
        let renamed = (|| {
            let bytes = fs::metadata(self.temp_path(file))?.len();
            fs::rename(self.temp_path(file), &path)?;
            fsync_path(&self.destination)?;
            Ok(bytes)
        })();
        renamed.map_err(|error: io::Error| {
            Fault::new(
                btn::BACKUP_NOT_COPIED,
                format!("cannot rename the copy to {}: {error}", path.display()),
                "Check the destination directory, then retry.",
            )
        })
    }

    fn remove_temp_files(&self) -> Result<(), Fault> {
        let Ok(entries) = fs::read_dir(&self.destination) else { return Ok(()) };
        let temp_path =
            entries.flatten().filter(|entry| entry.file_name().to_string_lossy().ends_with(PARTIAL_COPY_SUFFIX));
        temp_path.map(|entry| entry.path()).try_for_each(|path| remove(&path))
    }

    fn temp_path(&self, file: &str) -> PathBuf {
        self.destination.join(format!("{file}{PARTIAL_COPY_SUFFIX}"))
    }
}

async fn check_policy(path: &Path, context: &ActionContext) -> Result<PathBuf, Fault> {
    context.allowed_path(&path.to_string_lossy()).await
}

fn remove(path: &Path) -> Result<(), Fault> {
    remove_if_found(path).map_err(|error| {
        let message = format!("cannot remove the incomplete backup copy {}: {error}", path.display());
        Fault::new(btn::BACKUP_NOT_COPIED, message, "Remove the file manually, then retry.")
    })
}

/// Copies a file, reads the copy back to verify it, and returns its SHA-256. Fails if the source changes during the
/// copy, because that means it is still being written.
fn copy(from: &Path, to: &Path, call: &BlockingCallHandle, cancelled: impl Fn() -> bool) -> io::Result<String> {
    call.enter(from)?;
    let mut source = File::open(from)?;
    let before = source.metadata()?;
    call.write(to)?;
    let mut target = OpenOptions::new().write(true).create(true).truncate(true).open(to)?;
    let mut sum = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        if cancelled() {
            return Err(io::Error::other("the task was cancelled"));
        }
        call.enter(from)?;
        let read = source.read(&mut buffer)?;
        call.write(to)?;
        match read {
            0 => break,
            n => {
                sum.update(&buffer[..n]);
                target.write_all(&buffer[..n])?;
            }
        }
    }
    target.sync_all()?;
    call.enter(from)?;
    let after = fs::metadata(from)?;
    if (before.len(), before.modified().ok()) != (after.len(), after.modified().ok()) {
        return Err(io::Error::other("the source changed during the copy: it is still being written"));
    }
    let (read, written) = (to_hex(&sum.finalize()), hash(to, call)?);
    if read != written {
        return Err(io::Error::other(format!("checksum mismatch: the copy has sha256 {written}, expected {read}")));
    }
    Ok(written)
}

fn hash(path: &Path, call: &BlockingCallHandle) -> io::Result<String> {
    call.enter(path)?;
    let mut file = File::open(path)?;
    let mut sum = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        call.enter(path)?;
        match file.read(&mut buffer)? {
            0 => return Ok(to_hex(&sum.finalize())),
            n => sum.update(&buffer[..n]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_action_kit::ActionTestFixture;
    use baton_agent_host::system::blocking::IO_TIMEOUT;

    #[test]
    fn cleanup_removes_only_incomplete_backup_copies() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths =
            BackupTransferPaths { source: directory.path().to_owned(), destination: directory.path().to_owned() };
        for name in ["a.trn", "b.trn.baton-copy", "baton-copy.trn"] {
            fs::write(directory.path().join(name), name).expect("written");
        }
        paths.remove_temp_files().expect("remove the temporary files");
        let mut cleanup: Vec<_> =
            fs::read_dir(directory.path()).expect("listed").flatten().map(|entry| entry.file_name()).collect();
        cleanup.sort();
        assert_eq!(cleanup, ["a.trn", "baton-copy.trn"]);
    }

    #[tokio::test]
    async fn copy_error_reports_whether_partial_file_remains() {
        let fixture = ActionTestFixture::new();
        let paths = BackupTransferPaths { source: fixture.path("share"), destination: fixture.path("own") };
        fs::create_dir(&paths.source).expect("made");
        fs::write(paths.source.join("a.trn"), "log").expect("written");
        // Make the copy and its cleanup fail by creating a directory at the temporary path. Not even root can write or
        // remove a directory as a file.
        fs::create_dir_all(paths.temp_path("a.trn")).expect("made");
        let context = fixture.context("1", IO_TIMEOUT);
        for (file, cleanup) in [("a.trn", "may still exist"), ("absent.trn", "no partial copy was left")] {
            let Err(ActionFailure::Failed(fault)) = paths.copy(file, &context).await else {
                panic!("{file} was copied")
            };
            assert!(fault.code == "BTN-0677" && fault.remedy.contains(cleanup), "{fault:?}");
        }
    }

    #[tokio::test]
    async fn backup_copy_matches_source_unless_cancelled() {
        let directory = tempfile::tempdir().expect("a directory");
        let (from, to) = (directory.path().join("a"), directory.path().join("b"));
        fs::write(&from, vec![7; 3 << 20]).expect("written");
        let copying = move |call: &BlockingCallHandle| {
            assert_eq!(copy(&from, &to, call, || false).expect("copied"), hash(&from, call).expect("read"));
            assert_eq!(fs::read(&to).expect("read").len(), 3 << 20);
            copy(&from, &to, call, || true)
        };
        assert!(run_blocking_call(IO_TIMEOUT, copying).await.expect("the call finishes before the timeout").is_err());
    }
}
