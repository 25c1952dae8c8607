//! Runs the `grpcurl` example of `docs/reference/grpc.md` as printed.

use std::process::Command;

use baton_system_tests::{CommandOutput, TestInstallation, code_blocks::read_code_blocks, eventually};
use serde_json::json;

/// The installation has one group, `shop`, whose primary is `a`.
pub fn assert_example_lists_groups(world: &TestInstallation) {
    if let Some(missing) = ["grpcurl", "jq"].iter().find(|name| Command::new(name).arg("--version").output().is_err()) {
        eprintln!("NOT TRIED: the example in docs/reference/grpc.md needs {missing} on PATH");
        return;
    }
    let [example] = &read_code_blocks("reference/grpc.md")[..] else { panic!("the page must have one example") };
    let address = |number: usize| world.cluster.coordinator_address(number % 3).to_string();
    let run_example = |number: usize| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &example.text]).envs(world.cluster.environment()).env("LEADER", address(number));
        CommandOutput::of(shell.output().expect("run sh"))
    };
    // Repeat, because a busy machine can cause a leader election between the calls.
    let groups = eventually("a response from the leader, and a redirect from a follower", || {
        let leader = world.cluster.leader().map_err(|error| error.to_string())?;
        let (response, redirect) = (run_example(leader), run_example(leader + 1).stderr);
        let is_redirected = redirect.contains("FailedPrecondition") && redirect.contains(&address(leader));
        if response.stderr.is_empty() && is_redirected { Ok(response) } else { Err(response.stderr + &redirect) }
    });
    assert_eq!(groups.document(), json!({ "name": "shop", "primary": "a" }));
}
