//! Follows the upgrade steps of `CHANGELOG.md` for the files and command lines that a release has recorded.

use std::{fs, path::Path};

use crate::files::files_with_suffix;

const RENAMED_COMMANDS: [(&str, &str); 6] = [
    ("baton bookings", "baton schedule list"),
    (" unbook ", " schedule cancel "),
    ("baton notices", "baton notifications"),
    ("baton schema notices", "baton schema notifications"),
    ("baton drill put-off", "baton drill postpone"),
    ("baton ca issue", "baton ca"),
];

/// The runbooks of `postgresql@1` that later versions lack.
pub const MERGED_RUNBOOKS: [&str; 3] = ["force", "switch-site", "return"];

pub fn update_commands(text: &str) -> String {
    let text = text.replace("--unheard", "--unreachable-agents");
    RENAMED_COMMANDS.iter().fold(text, |text, (before, now)| text.replace(before, now))
}

pub fn update_files(root: &Path) {
    let edit = |file: &Path, change: &dyn Fn(String) -> String| {
        if file.exists() {
            fs::write(file, change(fs::read_to_string(file).expect("a group file"))).expect("written");
        }
    };

    // These groups have no proof for their automatic failover. The first has no sample for a `max_data_loss` either.
    let data_mover = root.join("deploy/runbooks/teradata-data-mover/group.yaml");
    edit(&data_mover, &|text| text.replace("\n  mode: on\n", "\n  mode: observe\n"));
    edit(&root.join("groups/kiln.yaml"), &|text| text + "stateless: true\n");

    for file in ["deploy", "groups"].iter().flat_map(|directory| files_with_suffix(&root.join(directory), ".yaml")) {
        edit(&file, &|text| {
            text.replace("use: postgresql@1", "use: postgresql@2").replace("[postgresql@1", "[postgresql@2")
        });
    }
}
