//! File ownership by uid and gid, and the atomic exchange of two directories.
//!
//! The PostgreSQL actions need both, and a PostgreSQL server runs as its own OS user. On Windows, these operations
//! always fail, and every file is reported as owned by uid 0.

#[cfg_attr(unix, path = "ownership/unix.rs")]
#[cfg_attr(windows, path = "ownership/windows.rs")]
mod system;

pub use system::{
    create_private_directory, device, effective_uid, exchange, inode, is_writable, mode, of, set_mode, set_owner,
};
