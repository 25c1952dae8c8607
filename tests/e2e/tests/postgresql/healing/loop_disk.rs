//! A file system on a loop device, which a test can freeze or fill.

use std::{
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, Result, ensure};
use rustix::{
    fs::{FallocateFlags, fallocate, statvfs},
    io::Errno,
};

/// The image is sparse. It holds a server's WAL at its limit, and the copies that base backups leave behind.
const IMAGE_BYTES: u64 = 8 << 30;
const BLOCK_BYTES: u64 = 4096;

/// Dropping it thaws and unmounts the file system.
pub struct LoopDisk {
    mount_point: PathBuf,
    is_frozen: AtomicBool,
}

fn run(program: &str, options: &[&str], paths: &[&Path]) -> Result<()> {
    let output = Command::new(program).args(options).args(paths.iter().map(OsStr::new)).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} {paths:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

impl LoopDisk {
    /// Creates the directory, and mounts an empty file system on it. The thread must have its own mount namespace.
    pub fn mount(mount_point: &Path) -> Result<Self> {
        let image = mount_point.with_extension("img");
        File::create(&image)?.set_len(IMAGE_BYTES)?;
        fs::create_dir_all(mount_point)?;
        run("mkfs.ext4", &["-q", "-m", "0", "-N", "65536", "-E", "lazy_journal_init=1"], &[&image])?;
        run("mount", &["-o", "loop,noinit_itable"], &[&image, mount_point])?;
        Ok(Self { mount_point: mount_point.to_owned(), is_frozen: AtomicBool::new(false) })
    }

    /// Blocks every write until [`Self::thaw`]. Not even SIGKILL ends a process that waits for one.
    pub fn freeze(&self) -> Result<()> {
        run("fsfreeze", &["--freeze"], &[&self.mount_point])?;
        self.is_frozen.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub fn thaw(&self) -> Result<()> {
        match self.is_frozen.swap(false, Ordering::Relaxed) {
            true => run("fsfreeze", &["--unfreeze"], &[&self.mount_point]),
            false => Ok(()),
        }
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::Relaxed)
    }

    /// Allocates all but `spare_bytes` of the free blocks to a file, without writing them.
    pub fn fill(&self, spare_bytes: u64) -> Result<()> {
        let (filler, mut offset, mut length) = (File::create(self.mount_point.join("filler"))?, 0, 1 << 30);
        while length >= BLOCK_BYTES {
            match fallocate(&filler, FallocateFlags::empty(), offset, length) {
                Ok(()) => offset += length,
                Err(Errno::NOSPC) => length /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(filler.set_len(offset - spare_bytes)?)
    }

    /// Undoes [`Self::fill`].
    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.mount_point.join("filler"))?)
    }

    pub fn free_bytes(&self) -> Result<u64> {
        let stats = statvfs(&self.mount_point)?;
        Ok(stats.f_bavail * stats.f_frsize)
    }

    /// Replaces a directory with a link to a copy on this disk. No process may use the directory.
    pub fn adopt(&self, directory: &Path) -> Result<()> {
        let moved = self.mount_point.join(directory.file_name().context("the directory has no name")?);
        run("mv", &[], &[directory, &moved])?;
        Ok(std::os::unix::fs::symlink(moved, directory)?)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if let Err(error) = self.thaw().and_then(|()| run("umount", &["--lazy"], &[&self.mount_point])) {
            eprintln!("cannot release the disk: {error:#}");
        }
    }
}
