//! On Unix, systemd starts the agent as an ordinary process, sends it signals, and captures its stderr.

use std::path::{Path, PathBuf};

use baton_platform::telemetry::LogTarget;

/// Would measure the agent's restart time, but always returns an error on Unix. Only Windows needs that measurement; on
/// Unix, systemd and the watchdog enforce leases.
pub async fn measure(_: &Path) -> anyhow::Result<String> {
    anyhow::bail!("BTN-0567 cannot run this self-test: the agent's restart time is measured only on Windows hosts")
}

/// Always returns `None` on Unix. The agent's restart time matters only on Windows, because on Unix systemd and the
/// watchdog enforce leases.
pub fn restart_time_problem(_: &Path) -> Option<String> {
    None
}

/// Runs the agent on this thread.
pub fn serve(work: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> anyhow::Result<()> {
    work()
}

/// Returns where to write the log: the configured file, or stderr if there is none.
pub fn log_target(file: Option<PathBuf>) -> LogTarget {
    file.map_or(LogTarget::Stderr, LogTarget::File)
}
