//! A simulated network share whose server never responds: any access blocks in the kernel.
//!
//! It is a FUSE mount with no server, so it needs root but no extra package. Only the test's thread and its child
//! processes can see it.

use std::{
    ffi::CString,
    fs::File,
    io,
    os::{fd::AsRawFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    ptr,
};

/// A mounted share that hangs on access. Dropping it unblocks all waiting calls.
pub struct HungNetworkShare {
    mount_point: PathBuf,
    /// The server end of the FUSE mount. Once it is closed, the kernel fails all requests to the share.
    server: Option<File>,
}

/// Returns whether this thread may mount, and if so moves it into a private mount namespace. Call this before starting
/// any process.
///
/// Without root the test reports that it was skipped; in CI that is a failure.
pub fn can_mount() -> bool {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "mounting a test share needs root");
        eprintln!("NOT TRIED: mounting a test share needs root");
        return false;
    }
    // SAFETY: a plain system call, about this thread alone.
    let unshared = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    assert_eq!(unshared, 0, "a namespace of mounts: {}", io::Error::last_os_error());
    mount(None, Path::new("/"), libc::MS_REC | libc::MS_PRIVATE, None).expect("make the mounts private");
    true
}

impl HungNetworkShare {
    /// Creates the directory and mounts the share on it.
    pub fn at(place: &Path) -> Self {
        std::fs::create_dir(place).expect("made");
        let server = File::options().read(true).write(true).open("/dev/fuse").expect("the kernel has FUSE");
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", server.as_raw_fd());
        mount(Some("fuse"), place, 0, Some(&options)).expect("mounted");
        Self { mount_point: place.to_owned(), server: Some(server) }
    }
}

impl Drop for HungNetworkShare {
    fn drop(&mut self) {
        drop(self.server.take());
        let place = CString::new(self.mount_point.as_os_str().as_bytes()).expect("it was mounted by this name");
        // SAFETY: `place` is a C string that outlives the call.
        unsafe { libc::umount2(place.as_ptr(), libc::MNT_DETACH) };
    }
}

fn mount(kind: Option<&str>, place: &Path, flags: libc::c_ulong, options: Option<&str>) -> io::Result<()> {
    let text = |text: Option<&str>| text.map(|text| CString::new(text).expect("no zero in it"));
    let (kind, options) = (text(kind), text(options));
    let place = CString::new(place.as_os_str().as_bytes())?;
    let pointer = |text: &Option<CString>| text.as_ref().map_or(ptr::null(), |text| text.as_ptr());
    // SAFETY: every pointer is either null or points to a C string that outlives the call.
    let done = unsafe { libc::mount(pointer(&kind), place.as_ptr(), pointer(&kind), flags, pointer(&options).cast()) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
