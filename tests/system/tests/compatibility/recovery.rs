//! Records and checks disaster recovery: a backup file, and a cluster that the release itself restored from that file.
//!
//! The restored cluster's data folders are in `installation/restored`. They use the same addresses and identities as
//! the original coordinators.

use std::{fs, path::PathBuf};

use baton_system_tests::{PATIENCE, eventually};
use serde_json::{Value, json};

use crate::{
    comparison::By,
    installation::{HOSTS, Installation},
    operations,
    retelling::{Hear, document},
};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];

/// Writes the backup file. The cluster is running.
pub fn record_backup(on: &Installation) {
    on.succeed(&["cluster", "backup", "backup.baton"]);
}

/// Restores the backup, confirms one group's primary and adds the other coordinators. No process is running, and the
/// original data folders are back in their places afterwards.
pub fn record_restored_cluster(on: &mut Installation) {
    move_data_out(on, "original");
    restore_backup(on);
    on.succeed(&["cluster", "confirm-primary", "kiosk", "b", "--anyway", "-r", "checked on the hosts"]);
    for number in [1, 2] {
        on.cluster.start_coordinator(&on.registry, number).expect("started");
    }
    eventually("the other coordinators are added", || {
        let said = on.baton(&["cluster", "add", "c2", "c3", "--yes", "-r", "new disks"]);
        if said.code == 0 { Ok(()) } else { Err(format!("{said:?}")) }
    });
    kill_all(on);
    move_data_out(on, "restored");
    move_data_in(on, "original");
}

/// Replaces the running cluster, first with the backup and then with the cluster that the release restored.
pub fn check(on: &mut Installation, hear: Hear<'_>) {
    kill_all(on);
    document(on, By::Value, "cluster check-backup backup.baton", hear);
    move_data_out(on, "original");
    restore_backup(on);
    check_restored_cluster(on, "the backup", hear);
    operations::check_audit_trail(on, true);

    kill_all(on);
    move_data_out(on, "restored-today");
    move_data_in(on, "restored");
    on.start_coordinators();
    check_restored_cluster(on, "the restored cluster", hear);
}

fn check_restored_cluster(on: &Installation, source: &str, hear: Hear<'_>) {
    let mut hear = |by: By, question: String, ask: &dyn Fn() -> Value| hear(by, format!("{source}: {question}"), ask);
    hear(By::Value, "the groups".to_owned(), &|| {
        let status = on.document(&["status"])["stdout"].take();
        let summary = |group: &Value| json!([group["name"], group["primary"], group["unsettled"].is_null()]);
        status["groups"].as_array().into_iter().flatten().map(summary).collect()
    });
    for line in
        ["bookings", "show depot-1", "--identity operators/shift status shop", "--identity operators/former status"]
    {
        document(on, By::Value, line, &mut hear);
    }
    for line in ["cluster members", "notices"] {
        document(on, By::Type, line, &mut hear);
    }
    for line in ["run stall paint --yes --detach", "cluster confirm-primary stall a --anyway -r checked"] {
        document(on, By::Deed, line, &mut hear);
    }
}

fn restore_backup(on: &mut Installation) {
    let said = on.coordinator("c1", &["--config", "coordinator.toml", "--restore", "../backup.baton"]);
    assert_eq!(said.code, 0, "{said:?}");
    on.cluster.start_coordinator(&on.registry, 0).expect("started");
    on.cluster.wait_for_leader(PATIENCE).expect("a leader");
}

fn kill_all(on: &mut Installation) {
    HOSTS.iter().for_each(|host| on.cluster.kill_agent(host));
    (0..COORDINATORS.len()).for_each(|number| on.cluster.kill_coordinator(number));
}

fn data_folder(on: &Installation, coordinator: &str) -> PathBuf {
    on.cluster.directory().join(coordinator).join("data")
}

/// Moves the coordinators' data into a folder of this name.
fn move_data_out(on: &Installation, name: &str) {
    let folder = on.cluster.directory().join(name);
    fs::create_dir(&folder).expect("a new folder");
    for coordinator in COORDINATORS.into_iter().filter(|coordinator| data_folder(on, coordinator).exists()) {
        fs::rename(data_folder(on, coordinator), folder.join(coordinator)).expect("moved");
    }
}

fn move_data_in(on: &Installation, name: &str) {
    let folder = on.cluster.directory().join(name);
    for coordinator in COORDINATORS {
        fs::rename(folder.join(coordinator), data_folder(on, coordinator)).expect("moved");
    }
    fs::remove_dir(folder).expect("an empty folder");
}
