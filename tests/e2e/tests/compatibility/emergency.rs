//! Compatibility tests for the data of feature level 9: emergency control, retried owed steps, drained members, tests
//! of notification channels, and the products that need that level.

use std::fs;

use crate::{
    comparison::ResponseComparisonMode,
    installation::RecordedInstallation,
    operations::wait_for,
    replay::{ResponseComparisonCallback, check_command},
};

/// Whether the recording includes the features that this module tests.
pub fn is_recorded(installation: &RecordedInstallation) -> bool {
    installation.root().join("groups/well.yaml").exists()
}

/// Uses each feature once, so that the recording contains its data. Requires the notification channels.
pub fn record(installation: &RecordedInstallation) {
    let run = |exit: i32, line: &str| {
        let output = installation.baton(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, exit, "{line}: {output:?}");
    };
    for group in ["barge", "well", "pantry", "cellar", "larder"] {
        installation.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "first definition"]);
    }

    run(3, "switchover barge --yes -r ice");
    run(1, "abort barge-1 -r later --watch");
    let flag = installation.file("db2", "flag");
    fs::write(&flag, "").expect("written");
    run(0, "retry barge-1 --watch");
    fs::remove_file(&flag).expect("removed");
    run(0, "drain barge a --yes -r leak");

    wait_for(installation, &["status", "well"], "db1 holds the lease", |view| {
        view["lease"]["holders"]["db1"].is_string()
    });
    run_on_db1(installation, &["take-control", "well", "--reason", "drought", "--yes"]);
    wait_for(installation, &["status", "well"], "db1 serves under emergency control", |view| {
        view["emergency"]["db1"]["has_served"] == true
    });

    run(0, "notifications test journal");
}

fn run_on_db1(installation: &RecordedInstallation, args: &[&str]) {
    let output = installation.cluster.agent_command("db1", args).expect("baton-agent runs");
    assert!(output.status.success(), "{args:?}: {output:?}");
}

/// Checks that the recorded data can be read. No agent is connected at this point.
pub fn check_stored(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in ["show barge-1", "show barge-2", "status barge", "status well", "status pantry", "files pantry"] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
}

/// Checks that emergency control has lasted, and can be ended. All agents are connected at this point.
pub fn check_changes(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    check_command(installation, ResponseComparisonMode::Mutation, "run well start --yes", observe);

    run_on_db1(installation, &["hand-back", "well"]);
    wait_for(installation, &["status", "well"], "emergency control has ended", |view| {
        view["name"] == "well" && view["emergency"].is_null()
    });
    installation.succeed(&["run", "well", "start", "--yes"]);
    assert!(installation.file("db1", "well").exists(), "the start runbook must have its effect");
}
