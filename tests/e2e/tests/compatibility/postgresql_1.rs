//! Compatibility tests for a `postgresql@1` group without `self_healing`. No other product stores the actions
//! `pg.promote` and `pg.synchronous`, or their proofs.

use crate::{
    comparison::ResponseComparisonMode,
    installation::RecordedInstallation,
    operations::wait_for,
    replay::{ResponseComparisonCallback, check_command},
};

/// Whether the recording includes the group `till`.
pub fn is_recorded(installation: &RecordedInstallation) -> bool {
    installation.root().join("groups/till.yaml").exists()
}

/// Requires the group's servers, and leaves them stopped.
pub fn record(installation: &RecordedInstallation) {
    installation.succeed(&["apply", "../groups/till.yaml", "-r", "first definition"]);
    wait_for(installation, &["status", "till"], "db1 holds the lease", |view| {
        view["lease"]["holders"]["db1"].is_string()
    });
    wait_for(installation, &["plan", "till", "switchover"], "the standby is ready", |view| {
        view["plan"].is_object() && view["blockers"].as_array().is_none_or(Vec::is_empty)
    });

    installation.succeed(&["run", "till", "synchronous", "--yes", "-r", "no sale may be lost"]);
    installation.succeed(&["failover", "till", "--yes", "-r", "db1 smokes"]);
    installation.succeed(&["run", "till", "stop", "--yes", "-r", "closing time"]);
    installation.succeed(&["auto", "pause", "till", "--keep-running", "-r", "Baton is moved"]);
}

/// Checks that the recorded data can be read. No agent is connected at this point.
pub fn check_stored(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in ["show till-1", "show till-2", "status till", "files till"] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
}
