//! File ownership by uid and gid, and the atomic exchange of two directories.
//!
//! PostgreSQL servers need both, because they run as their own user. Windows supports neither: every request fails
//! there, and every file belongs to uid 0.

#[cfg_attr(unix, path = "ownership/unix.rs")]
#[cfg_attr(windows, path = "ownership/windows.rs")]
mod system;

pub use system::{create_private_directory, device, effective_uid, exchange, of, set_owner};
