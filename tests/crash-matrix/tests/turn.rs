//! Runs the shard of the crash tests that CI selects for the current git commit. Set `CRASHES_SLICE` to run another
//! shard.

use std::process::Command;

#[test]
fn crash_matrix_shard_for_current_commit_passes() {
    let run =
        // Remove `CARGO` from the environment. Otherwise `baton-crashes` would rebuild binaries that were already built
        // for the tests.
        Command::new(env!("CARGO_BIN_EXE_baton-crashes"))
            .args(["--turn", "--jobs", "2"])
            .env_remove("CARGO")
            .output()
            .expect("baton-crashes starts");
    let (stderr, table) = (String::from_utf8_lossy(&run.stderr), String::from_utf8_lossy(&run.stdout));
    // Show which shard ran, even on success.
    println!("{stderr}\n{table}");
    assert!(run.status.success(), "{stderr}\n{table}");
    // At least one crash test case must have passed, and none may have failed.
    assert!(table.contains(" 0 red") && !table.contains(" 0 green"), "{table}");
}
