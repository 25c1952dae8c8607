//! Records Raft logs that span feature levels. The release opens the data of each earlier one, raises its level, and
//! finishes its open runs. A cluster without a snapshot replays such a log at every start.

use std::{
    fs,
    path::{Path, PathBuf},
};

use baton_lab::cluster::BatonBinaries;
use serde_json::Value;

use crate::{
    RecordedRelease,
    installation::{HOSTS, RecordedInstallation},
    operations,
    replay::{ResponseComparisonCallback, check_open_runs_finish, check_open_tasks_resume},
};

/// The directory of a recording that holds one directory for each earlier release.
pub const DIRECTORY: &str = "upgraded";
/// More than the interval of c1's snapshots, so that its last one follows the work after the upgrade.
const FINAL_ENTRIES: usize = 14;

/// Keeps two logs of each upgraded cluster: c3's has every entry, and c1's has the state that they must lead to.
pub fn record(root: &Path, programs: &BatonBinaries) {
    for release in RecordedRelease::recorded() {
        let mut installation = RecordedInstallation::open(release.unpacked(), programs.clone());
        installation.start_coordinators();
        let ignore: ResponseComparisonCallback<'_> = &mut |_, _, send: &dyn Fn() -> Value| drop(send());
        check_open_tasks_resume(&mut installation, ignore);
        check_open_runs_finish(&installation, ignore);
        HOSTS.iter().for_each(|host| installation.cluster.kill_agent(host));

        for word in ["resume", "pause"].into_iter().cycle().take(FINAL_ENTRIES) {
            installation.succeed(&["auto", word, "shop", "-r", "after the upgrade"]);
        }
        operations::wait_for(&installation, &["cluster", "members"], "every coordinator has every entry", |view| {
            let members = view["members"].as_array().expect("members");
            members.iter().all(|member| member["matched"] == members[0]["matched"])
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        for number in 0..installation.cluster.coordinator_count() {
            runtime.block_on(installation.cluster.stop_coordinator(number));
        }

        let kept = root.join(DIRECTORY).join(release.directory.file_name().expect("a release's name"));
        for data in ["c1/data", "c3/data"] {
            fs::create_dir_all(kept.join(data)).expect("a folder");
            let log = Path::new(data).join("log.redb");
            fs::copy(installation.cluster.directory().join(&log), kept.join(&log)).expect("copied");
        }
    }
}

/// Returns the directories of the upgraded clusters in an unpacked recording. There are none before commit 99d06aab.
pub fn clusters(root: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(root.join(DIRECTORY)).into_iter().flatten();
    entries.map(|entry| entry.expect("an entry").path()).collect()
}
