//! Rejects actions that cannot work on this operating system.
//!
//! Some actions locate their servers through files and processes that exist only on Linux. On other systems, these
//! actions are rejected before they inspect the host.

#[cfg_attr(unix, path = "supported_actions/unix.rs")]
#[cfg_attr(windows, path = "supported_actions/windows.rs")]
mod system;

pub use system::check;
