//! Refuses actions that cannot work on this system.
//!
//! Some actions find their servers by files and processes that only Linux has. They are refused before anything is
//! observed.

#[cfg_attr(unix, path = "supported_actions/unix.rs")]
#[cfg_attr(windows, path = "supported_actions/windows.rs")]
mod system;

pub use system::check;
