//! A disk of the test's own, which can be full or read-only: a file system in memory that is mounted over one folder.
//!
//! It needs root. The mounts are in a namespace of the test's thread and the processes that it starts, so nobody else
//! sees them. They vanish with the last of these processes, even if the test crashes.

use std::{
    ffi::{CStr, CString},
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    ptr,
};

/// The sizes of the writes that fill the disk. The last free bytes are fewer than a page.
const PIECES: [usize; 4] = [1 << 20, 1 << 16, 1 << 12, 1];
/// More mebibytes than others write while the disk shrinks. It cannot become smaller than its files.
const MEANWHILE: u32 = 64;

/// See the module. When this is dropped, the disk is removed with everything on it.
pub struct SmallDisk {
    place: PathBuf,
    mebibytes: u32,
}

/// Whether this thread may mount. If so, its mounts are invisible to others from now on. This must be called before
/// anything is started.
///
/// Without root the test says that it did nothing; in the pipeline that is a failure.
pub fn can_mount() -> bool {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "a disk of one's own needs root");
        eprintln!("NOT TRIED: a disk of one's own needs root");
        return false;
    }
    // SAFETY: a plain system call, about this thread alone.
    let unshared = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    assert_eq!(unshared, 0, "a namespace of mounts: {}", io::Error::last_os_error());
    mount(None, Path::new("/"), None, libc::MS_REC | libc::MS_PRIVATE, None).expect("mounts that nobody else sees");
    true
}

impl SmallDisk {
    /// Mounts the disk over this folder, and copies the folder's files to it. No process may have one of them open.
    pub fn over(place: &Path, mebibytes: u32) -> Self {
        let kept = tempfile::tempdir().expect("a directory");
        let files: Vec<_> = fs::read_dir(place).expect("a folder").flatten().map(|entry| entry.path()).collect();
        let names: Vec<_> = files.iter().filter(|path| path.is_file()).collect();
        for path in &names {
            fs::copy(path, kept.path().join(path.file_name().expect("a name"))).expect("copied");
        }
        let size = CString::new(format!("size={mebibytes}m,mode=700")).expect("no zero in it");
        mount(Some(c"tmpfs"), place, Some(c"tmpfs"), 0, Some(&size)).expect("mounted");
        let disk = Self { place: place.to_owned(), mebibytes };
        for path in &names {
            let name = path.file_name().expect("a name");
            fs::copy(kept.path().join(name), place.join(name)).expect("copied");
        }
        disk
    }

    /// Fills the disk to the last byte. A large one shrinks first, because a gibibyte takes seconds to write.
    pub fn fill(&self) {
        let room = rustix::fs::statvfs(&self.place).expect("it is mounted");
        let used = ((room.f_blocks - room.f_bfree) * room.f_frsize) >> 20;
        self.resize(self.mebibytes.min(u32::try_from(used).expect("it is small") + MEANWHILE));
        let mut file = fs::File::create(self.filler()).expect("room for a name");
        for piece in PIECES {
            let bytes = vec![b'x'; piece];
            while io::Write::write(&mut file, &bytes).is_ok_and(|written| written > 0) {}
        }
    }

    /// Frees the space again.
    pub fn free(&self) {
        fs::remove_file(self.filler()).expect("removed");
        self.resize(self.mebibytes);
    }

    fn resize(&self, mebibytes: u32) {
        let size = CString::new(format!("size={mebibytes}m")).expect("no zero in it");
        mount(None, &self.place, None, libc::MS_REMOUNT, Some(&size)).expect("another size");
    }

    fn filler(&self) -> PathBuf {
        self.place.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.place);
    }
}

/// Makes a folder read-only. Files that are already open can still be written. When this is dropped, the folder is
/// writable again.
pub struct ReadOnly {
    place: PathBuf,
}

impl ReadOnly {
    pub fn over(place: &Path) -> Self {
        let source = CString::new(place.as_os_str().as_bytes()).expect("no zero in it");
        mount(Some(&source), place, None, libc::MS_BIND, None).expect("bound");
        let read_only = Self { place: place.to_owned() };
        mount(None, place, None, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY, None).expect("read only");
        read_only
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        unmount(&self.place);
    }
}

/// Mounts another folder over a path. When this is dropped, the path shows its own files again.
pub struct Cover {
    place: PathBuf,
}

impl Cover {
    pub fn over(place: &Path, folder: &Path) -> Self {
        let source = CString::new(folder.as_os_str().as_bytes()).expect("no zero in it");
        mount(Some(&source), place, None, libc::MS_BIND, None).expect("bound");
        Self { place: place.to_owned() }
    }
}

impl Drop for Cover {
    fn drop(&mut self) {
        unmount(&self.place);
    }
}

fn mount(
    source: Option<&CStr>,
    place: &Path,
    kind: Option<&CStr>,
    flags: libc::c_ulong,
    data: Option<&CStr>,
) -> io::Result<()> {
    let target = CString::new(place.as_os_str().as_bytes())?;
    let pointer = |text: Option<&CStr>| text.map_or(ptr::null(), CStr::as_ptr);
    // SAFETY: every pointer is null or of a text that lives through the call.
    let done = unsafe { libc::mount(pointer(source), target.as_ptr(), pointer(kind), flags, pointer(data).cast()) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Unmounts the folder, even if a process still has a file of it open. The disk vanishes with the last of them.
fn unmount(place: &Path) {
    let target = CString::new(place.as_os_str().as_bytes()).expect("it was mounted by this name");
    // SAFETY: the text lives through the call.
    let done = unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) };
    if done != 0 && !std::thread::panicking() {
        panic!("unmount {}: {}", place.display(), io::Error::last_os_error());
    }
}
