//! Tests that the crash matrix detects a deliberate bug: an agent that repeats an action whenever it restarts after a
//! crash.
//!
//! Crash tests are compared with a run without crashes. The bug never triggers in that run, so the comparison must show
//! a difference.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::Command,
};

use baton_lab::cluster::BatonBinaries;

/// The binaries that a test environment needs, other than the agent.
const PROGRAMS: [&str; 4] = ["baton-coordinator", "baton", "baton-lab", "baton-pwsh"];

/// A wrapper script for the agent that contains the planted bug. When the agent restarts, the script also restarts the
/// Avaya POM service if it is running.
const FAULTY_AGENT_SCRIPT: &str = r#"#!/bin/sh
home=$(dirname "$2")
scripts=$(sed -n 's/^init_scripts = "\(.*\)"$/\1/p' "$2")
if [ -e "$home/lived" ] && [ -e "$scripts/POM" ] && "$scripts/POM" status; then
    "$scripts/POM" restart
fi </dev/null >/dev/null 2>&1
touch "$home/lived"
exec "$(dirname "$0")/baton-agent-itself" "$@"
"#;

mod long {
    use super::*;

    #[test]
    fn crash_matrix_detects_agent_repeating_action_after_restart() {
        let binaries = BatonBinaries::locate().expect("the programs are built");
        let built = binaries.agent.parent().expect("the binary has a parent directory");
        // Create the directory on the same file system as the binaries, so that they can be hard-linked into it.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
        let link = |program: &str, name: &str| {
            fs::hard_link(built.join(program), directory.path().join(name))
                .unwrap_or_else(|error| panic!("{program}: {error}"));
        };
        PROGRAMS.iter().for_each(|program| link(program, program));
        link("baton-agent", "baton-agent-itself");
        let faulty = directory.path().join("baton-agent");
        fs::write(&faulty, FAULTY_AGENT_SCRIPT).expect("a script");
        fs::set_permissions(&faulty, Permissions::from_mode(0o755)).expect("a program");

        let selected = ["--only", "avaya-pom/start", "--party", "agent", "--moment", "after"];
        let mut crashes = Command::new(env!("CARGO_BIN_EXE_baton-crashes"));
        crashes.env("BATON_TEST_PROGRAMS", directory.path()).args(selected).args(["--jobs", "1"]);
        let run = crashes.output().expect("baton-crashes starts");
        let (stderr, table) = (String::from_utf8_lossy(&run.stderr), String::from_utf8_lossy(&run.stdout));
        assert_eq!(run.status.code(), Some(1), "{stderr}\n{table}");
        assert!(stderr.contains("avaya-pom/start baseline: ") && !stderr.contains("baseline: RED"), "{stderr}");
        assert!(table.contains("1 cells: 0 green, 1 red"), "{table}");
        // The crash test must have failed for the right reason. Either the deliberate bug caused an extra start or stop of
        // Avaya POM, or it halted the run.
        assert!(table.contains(" of POM on pom") || table.contains("the run halted"), "{table}");
        assert!(table.contains("rerun: cargo crashes --only avaya-pom/start --party agent --moment after"), "{table}");
    }
}
