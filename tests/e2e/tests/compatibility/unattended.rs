//! Compatibility tests for the data of feature level 8: superseded runs, owed and postponed steps, site drills,
//! scheduled site moves, rehearsals and the choice of synchronous standbys.

use std::fs;

use crate::{
    comparison::ResponseComparisonMode,
    installation::RecordedInstallation,
    operations::{DUE, wait_for},
    replay::{ResponseComparisonCallback, check_command},
};

/// Whether the recording includes the features that this module tests.
pub fn is_recorded(installation: &RecordedInstallation) -> bool {
    installation.root().join("groups/ferry.yaml").exists()
}

/// Uses each feature once, so that the recording contains its data. Requires the group `ledger` and its servers.
pub fn record(installation: &RecordedInstallation) {
    let run = |exit: i32, line: &str| {
        let output = installation.baton(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, exit, "{line}: {output:?}");
    };
    for group in ["ferry", "dock", "orchard", "farm", "cashbook", "vault"] {
        installation.succeed(&["apply", &format!("../groups/{group}.yaml"), "-r", "first definition"]);
    }

    run(3, "switchover ferry --yes -r tide");
    run(3, "failover ferry --yes -r storm");
    run(1, "abort ferry-2 -r later --watch");

    run(3, "switchover dock --yes -r dredging");

    run(0, "rehearse ledger -r audit");
    run(0, "revoke operator/twice -r lost");
    run(0, "revoke operator/twice -r stolen");

    run(3, "drill start --from north --to south --yes -r audit");
    run(0, "skip orchard-1 -r unneeded --watch");

    run(0, "drill start --from hill --to vale --stay 1s --yes -r audit");
    wait_for(installation, &["show", "farm-2"], "the farm has moved back", |run| run["phase"] == "succeeded");
    installation.succeed(&["switchover", "--from", "hill", "--to", "vale", "--yes", "--at", DUE.0, "-r", "winter"]);
}

/// Checks that the recorded data can be read. No agent is connected at this point.
pub fn check_stored(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in [
        "show ferry-1",
        "show ferry-2",
        "show dock-1",
        "show ledger-2",
        "show site/north-3",
        "show site/vale-5",
        "status ferry",
        "status farm",
        "status cashbook",
        "status vault",
        "files vault",
    ] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
    check_command(installation, ResponseComparisonMode::Type, "report --evidence", observe);
}

/// Checks that the owed and the postponed step take effect once. All agents are connected at this point.
pub fn check_changes(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    fs::write(installation.file("db2", "flag"), "").expect("written");
    for line in ["run ferry catch-up --yes", "retry dock-1 --watch", "schedule cancel farm -r thaw"] {
        check_command(installation, ResponseComparisonMode::Mutation, line, observe);
    }

    for group in ["ferry", "dock"] {
        assert_eq!(installation.lines("db2", &format!("{group}.hoisted")), 1, "{group}");
        assert_eq!(installation.lines("db2", &format!("{group}.rung")), 0, "{group} must not repeat a finished step");
    }
}
