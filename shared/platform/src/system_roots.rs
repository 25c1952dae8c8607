//! The CA certificates that the operating system trusts.

#[cfg_attr(unix, path = "system_roots/unix.rs")]
#[cfg_attr(windows, path = "system_roots/windows.rs")]
mod os;

pub use os::*;
