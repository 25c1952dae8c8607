//! Records and checks disaster recovery: a backup file, and a cluster that the release itself restored from that file.
//!
//! The restored cluster's data directories are in `installation/restored`. They use the same addresses and identities
//! as the original coordinators.

use std::{fs, path::PathBuf};

use baton_system_tests::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::{
    comparison::ResponseComparisonMode,
    installation::{HOSTS, RecordedInstallation},
    operations,
    replay::{ResponseComparisonCallback, check_command},
};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];

/// Writes a backup file. The cluster must be running.
pub fn record_backup(installation: &RecordedInstallation) {
    installation.succeed(&["cluster", "backup", "backup.baton"]);
}

/// Restores the backup, confirms one group's primary and adds the other coordinators. Afterwards no process is running,
/// and the original data directories are back in place.
pub fn record_restored_cluster(installation: &mut RecordedInstallation) {
    move_data_out(installation, "original");
    restore_backup(installation);
    installation.succeed(&["cluster", "confirm-primary", "kiosk", "b", "--anyway", "-r", "checked on the hosts"]);
    for number in [1, 2] {
        installation.cluster.start_coordinator(&installation.registry, number).expect("started");
    }
    eventually("the other coordinators are added", || {
        let output = installation.baton(&["cluster", "add", "c2", "c3", "--yes", "-r", "new disks"]);
        if output.code == 0 { Ok(()) } else { Err(format!("{output:?}")) }
    });
    kill_all(installation);
    move_data_out(installation, "restored");
    move_data_in(installation, "original");
}

/// Checks two recoveries: restoring the recorded backup with the current binaries, and opening the cluster that the
/// earlier release restored. Kills the running cluster first.
pub fn check(installation: &mut RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    kill_all(installation);
    check_command(installation, ResponseComparisonMode::Value, "cluster check-backup backup.baton", observe);
    move_data_out(installation, "original");
    restore_backup(installation);
    check_restored_cluster(installation, "the backup", observe);
    operations::check_audit_trail(installation, true);

    kill_all(installation);
    move_data_out(installation, "restored-today");
    move_data_in(installation, "restored");
    installation.start_coordinators();
    check_restored_cluster(installation, "the restored cluster", observe);
}

fn check_restored_cluster(installation: &RecordedInstallation, source: &str, observe: ResponseComparisonCallback<'_>) {
    let mut observe = |by: ResponseComparisonMode, query: String, send: &dyn Fn() -> Value| {
        observe(by, format!("{source}: {query}"), send)
    };
    observe(ResponseComparisonMode::Value, "the groups".to_owned(), &|| {
        let status = installation.document(&["status"])["stdout"].take();
        let summary = |group: &Value| json!([group["name"], group["primary"], group["unsettled"].is_null()]);
        status["groups"].as_array().into_iter().flatten().map(summary).collect()
    });
    for line in [
        "schedule list",
        "show depot-1",
        "--identity operators/shift status shop",
        "--identity operators/former status",
    ] {
        check_command(installation, ResponseComparisonMode::Value, line, &mut observe);
    }
    for line in ["cluster members", "notifications"] {
        check_command(installation, ResponseComparisonMode::Type, line, &mut observe);
    }
    for line in ["run stall paint --yes --detach", "cluster confirm-primary stall a --anyway -r checked"] {
        check_command(installation, ResponseComparisonMode::Mutation, line, &mut observe);
    }
}

fn restore_backup(installation: &mut RecordedInstallation) {
    let output = installation.coordinator("c1", &["--config", "coordinator.toml", "--restore", "../backup.baton"]);
    assert_eq!(output.code, 0, "{output:?}");
    installation.cluster.start_coordinator(&installation.registry, 0).expect("started");
    installation.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
}

fn kill_all(installation: &mut RecordedInstallation) {
    HOSTS.iter().for_each(|host| installation.cluster.kill_agent(host));
    (0..COORDINATORS.len()).for_each(|number| installation.cluster.kill_coordinator(number));
}

fn data_dir(installation: &RecordedInstallation, coordinator: &str) -> PathBuf {
    installation.cluster.directory().join(coordinator).join("data")
}

/// Moves the coordinators' data directories into the subdirectory `name` of the installation.
fn move_data_out(installation: &RecordedInstallation, name: &str) {
    let directory = installation.cluster.directory().join(name);
    fs::create_dir(&directory).expect("a new folder");
    for coordinator in COORDINATORS.into_iter().filter(|coordinator| data_dir(installation, coordinator).exists()) {
        fs::rename(data_dir(installation, coordinator), directory.join(coordinator)).expect("moved");
    }
}

fn move_data_in(installation: &RecordedInstallation, name: &str) {
    let directory = installation.cluster.directory().join(name);
    for coordinator in COORDINATORS {
        fs::rename(directory.join(coordinator), data_dir(installation, coordinator)).expect("moved");
    }
    fs::remove_dir(directory).expect("an empty folder");
}
