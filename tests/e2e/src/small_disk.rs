//! A per-test disk that can be made full or read-only: a tmpfs mounted over one directory.
//!
//! Mounting needs root. The mounts are in a namespace private to the test's thread and its child processes. They
//! disappear when the last of those exits, even if the test crashes.

use std::{
    ffi::{CStr, CString},
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    ptr,
};

/// The decreasing write sizes used to fill the disk completely, down to single bytes.
const FILL_WRITE_SIZES: [usize; 4] = [1 << 20, 1 << 16, 1 << 12, 1];
/// The free space to leave when shrinking the tmpfs before filling it. Other processes may still be writing, and the
/// shrink fails if the contents exceed the new size.
const SHRINK_HEADROOM_MIB: u32 = 64;
const AMPLE_INODES: u64 = 1 << 20;

/// A size-limited tmpfs. Dropping it unmounts it and discards its contents.
pub struct SizeLimitedTmpfs {
    mount_point: PathBuf,
    mebibytes: u32,
}

/// Returns whether this thread is allowed to mount file systems, which needs root. If so, also moves the thread to a
/// private mount namespace. Call this before starting any process.
///
/// Without root, prints that the test is skipped. In CI, panics instead.
pub fn can_mount() -> bool {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "mounting a test disk needs root");
        eprintln!("NOT TRIED: mounting a test disk needs root");
        return false;
    }
    // SAFETY: a plain system call that affects only this thread.
    let unshared = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    assert_eq!(unshared, 0, "cannot create a mount namespace: {}", io::Error::last_os_error());
    mount(None, Path::new("/"), None, libc::MS_REC | libc::MS_PRIVATE, None).expect("make mounts private");
    true
}

impl SizeLimitedTmpfs {
    /// Mounts a tmpfs over this directory, and copies the directory's files into it. No process may have those files
    /// open.
    pub fn over(mount_point: &Path, mebibytes: u32) -> Self {
        let saved = tempfile::tempdir().expect("a directory");
        let files: Vec<_> = fs::read_dir(mount_point)
            .expect("the mount point is a readable directory")
            .flatten()
            .map(|entry| entry.path())
            .collect();
        let names: Vec<_> = files.iter().filter(|path| path.is_file()).collect();
        for path in &names {
            fs::copy(path, saved.path().join(path.file_name().expect("a name"))).expect("copied");
        }
        let size = CString::new(format!("size={mebibytes}m,mode=700")).expect("no zero in it");
        mount(Some(c"tmpfs"), mount_point, Some(c"tmpfs"), 0, Some(&size)).expect("mounted");
        let disk = Self { mount_point: mount_point.to_owned(), mebibytes };
        for path in &names {
            let name = path.file_name().expect("a name");
            fs::copy(saved.path().join(name), mount_point.join(name)).expect("copied");
        }
        disk
    }

    /// Fills the disk to the last byte. A large tmpfs is shrunk first, because writing a gibibyte takes seconds.
    pub fn fill(&self) {
        let stats = rustix::fs::statvfs(&self.mount_point).expect("it is mounted");
        let used = ((stats.f_blocks - stats.f_bfree) * stats.f_frsize) >> 20;
        self.resize(self.mebibytes.min(u32::try_from(used).expect("the used size fits in u32") + SHRINK_HEADROOM_MIB));
        let mut file = fs::File::create(self.filler()).expect("the filler file can be created");
        for size in FILL_WRITE_SIZES {
            let bytes = vec![b'x'; size];
            while io::Write::write(&mut file, &bytes).is_ok_and(|written| written > 0) {}
        }
    }

    /// Like `fill`, and no file or directory can be created either, as on a full ext4 or XFS.
    pub fn fill_with_inodes(&self) {
        fs::File::create(self.filler()).expect("the filler file can be created");
        let stats = rustix::fs::statvfs(&self.mount_point).expect("it is mounted");
        self.limit_inodes(stats.f_files - stats.f_ffree);
        self.fill();
    }

    /// Undoes `fill`: removes the filler file and restores the original size of the tmpfs.
    pub fn free(&self) {
        fs::remove_file(self.filler()).expect("removed");
        self.resize(self.mebibytes);
        self.limit_inodes(AMPLE_INODES);
    }

    fn limit_inodes(&self, count: u64) {
        let limit = CString::new(format!("nr_inodes={count}")).expect("no zero in it");
        mount(None, &self.mount_point, None, libc::MS_REMOUNT, Some(&limit)).expect("the inodes are limited");
    }

    fn resize(&self, mebibytes: u32) {
        let size = CString::new(format!("size={mebibytes}m")).expect("no zero in it");
        mount(None, &self.mount_point, None, libc::MS_REMOUNT, Some(&size)).expect("the tmpfs is resized");
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }
}

impl Drop for SizeLimitedTmpfs {
    fn drop(&mut self) {
        unmount(&self.mount_point);
    }
}

/// Makes a directory read-only until dropped. Files that are already open remain writable.
pub struct ReadOnlyMount {
    mount_point: PathBuf,
}

impl ReadOnlyMount {
    pub fn over(mount_point: &Path) -> Self {
        let source = CString::new(mount_point.as_os_str().as_bytes()).expect("no zero in it");
        mount(Some(&source), mount_point, None, libc::MS_BIND, None).expect("bound");
        let read_only = Self { mount_point: mount_point.to_owned() };
        mount(None, mount_point, None, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY, None).expect("read only");
        read_only
    }
}

impl Drop for ReadOnlyMount {
    fn drop(&mut self) {
        unmount(&self.mount_point);
    }
}

/// Bind-mounts another directory over a path until dropped.
pub struct BindMount {
    mount_point: PathBuf,
}

impl BindMount {
    pub fn over(mount_point: &Path, source_dir: &Path) -> Self {
        let source = CString::new(source_dir.as_os_str().as_bytes()).expect("no zero in it");
        mount(Some(&source), mount_point, None, libc::MS_BIND, None).expect("bound");
        Self { mount_point: mount_point.to_owned() }
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        unmount(&self.mount_point);
    }
}

fn mount(
    source: Option<&CStr>,
    mount_point: &Path,
    kind: Option<&CStr>,
    flags: libc::c_ulong,
    data: Option<&CStr>,
) -> io::Result<()> {
    let target = CString::new(mount_point.as_os_str().as_bytes())?;
    let pointer = |text: Option<&CStr>| text.map_or(ptr::null(), CStr::as_ptr);
    // SAFETY: every pointer is null or points to a C string that outlives the call.
    let done = unsafe { libc::mount(pointer(source), target.as_ptr(), pointer(kind), flags, pointer(data).cast()) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Lazily unmounts the directory, even if files in it are open. The disk is freed when the last one is closed.
fn unmount(mount_point: &Path) {
    let target = CString::new(mount_point.as_os_str().as_bytes()).expect("it was mounted by this name");
    // SAFETY: the C string outlives the call.
    let done = unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) };
    if done != 0 && !std::thread::panicking() {
        panic!("unmount {}: {}", mount_point.display(), io::Error::last_os_error());
    }
}
