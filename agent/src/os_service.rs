//! Runs the agent as an operating system service: startup, shutdown and logging.
//!
//! Windows has a service control protocol; on Linux the agent is an ordinary process.

use std::io;

use baton_platform::config::ConfigError;

#[cfg_attr(unix, path = "os_service/unix.rs")]
#[cfg_attr(windows, path = "os_service/windows.rs")]
mod own;

pub use own::{is_system_stopping, log_target, measure, restart_time_problem, serve};

/// The product name that makes `baton-agent self-test` measure the agent's restart time on this host, instead of
/// checking a product.
pub const SELF_TEST: &str = "windows";

/// Whether the agent exited because it has no configuration file yet. The service then stays stopped until an operator
/// starts it.
pub fn is_unconfigured(error: &anyhow::Error) -> bool {
    let unread = error.downcast_ref::<ConfigError>();
    matches!(unread, Some(ConfigError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use baton_platform::config::ConfigSource;

    use super::*;

    #[test]
    fn missing_config_is_distinguished_from_unreadable_config() {
        let directory = tempfile::tempdir().expect("a directory");
        let refused = |name: &str| ConfigSource::read(&directory.path().join(name)).expect_err("refused");
        assert!(is_unconfigured(&refused("agent.toml").into()));
        std::fs::create_dir(directory.path().join("folder")).expect("made");
        assert!(!is_unconfigured(&refused("folder").into()));
        assert!(!is_unconfigured(&anyhow::anyhow!("open the journal")));
    }
}
