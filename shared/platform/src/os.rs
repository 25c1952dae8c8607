//! What differs between operating systems: clocks, default paths, terminals and browsers.

#[cfg_attr(unix, path = "os/unix.rs")]
#[cfg_attr(windows, path = "os/windows.rs")]
mod own;

#[cfg(test)]
pub(crate) use own::file_of;
#[cfg(unix)]
pub use own::limit_retained_memory;
pub use own::{
    AGENT_CONFIGURATION, AGENT_STATE, HAS_LOCALES, LocalSocketListener, PERSONAL_CONFIGURATION, RELOAD_HINT,
    bind_group_socket, boot_id, boot_ms, browser, hardware_ms, has_display, is_shell_job, stderr, supports_ansi,
};
