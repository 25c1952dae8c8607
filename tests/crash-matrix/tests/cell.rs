//! Runs one fixed cell of the crash matrix.

use std::process::Command;

#[test]
fn postgresql_switchover_survives_agent_crash_after_each_step() {
    let run = Command::new(env!("CARGO_BIN_EXE_baton-crashes"))
        .args(["--only", "postgresql/switchover", "--party", "agent", "--moment", "after", "--jobs", "2"])
        .output()
        .expect("baton-crashes starts");

    let stderr = String::from_utf8_lossy(&run.stderr);
    let table = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success() && table.contains("1 cells: 1 green"), "{stderr}\n{table}");
}
