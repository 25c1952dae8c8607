//! Tests agents and coordinators with missing or corrupt data, or an invalid configuration. Each problem must be
//! reported clearly, and must not lead to an unsafe action.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, eventually};

/// Waits until a process exits with an error. Returns the end of its log.
fn wait_for_failure_log(log: PathBuf, mut exit_status: impl FnMut() -> Option<std::process::ExitStatus>) -> String {
    let status =
        eventually("the process exits", || exit_status().ok_or_else(|| "the process is still running".to_owned()));
    let text = fs::read_to_string(log).expect("a log");
    assert!(!status.success(), "{status:?}: {text}");
    text.lines().rev().take(8).collect::<Vec<_>>().into_iter().rev().collect::<Vec<_>>().join("\n")
}

fn agent_startup_error(world: &mut TestInstallation, host: &str) -> String {
    let log = world.cluster.agent_directory(host).join("log");
    fs::write(&log, "").expect("emptied");
    world.cluster.start_agent(&world.registry, host).expect("started");
    let cluster = &mut world.cluster;
    wait_for_failure_log(log, || cluster.agent_exit_status(host))
}

fn coordinator_startup_error(world: &mut TestInstallation, number: usize) -> String {
    let log = world.cluster.coordinator_directory(number).join("log");
    fs::write(&log, "").expect("emptied");
    world.cluster.start_coordinator(&world.registry, number).expect("started");
    let cluster = &mut world.cluster;
    wait_for_failure_log(log, || cluster.coordinator_exit_status(number))
}

/// Each part restores the files that it has damaged, and restarts its process.
#[test]
fn process_with_invalid_files_refuses_to_start() {
    let mut world = TestInstallation::start(&["app1"]);
    assert_agent_refuses_invalid_files(&mut world);
    assert_coordinator_refuses_invalid_files(&mut world);
}

fn assert_agent_refuses_invalid_files(world: &mut TestInstallation) {
    let directory = world.cluster.agent_directory("app1");
    world.cluster.kill_agent("app1");

    let journal = directory.join("state/journal.redb");
    let good = fs::read(&journal).expect("a journal");
    fs::write(&journal, b"this is no journal").expect("written");
    let output = agent_startup_error(world, "app1");
    assert!(output.contains("BTN-0") && output.contains("journal.redb"), "{output}");
    fs::write(&journal, good).expect("written");

    let config = directory.join("agent.toml");
    let text = fs::read_to_string(&config).expect("a configuration");
    fs::write(&config, text.replace("coordinators =", "coordinator =")).expect("written");
    let output = agent_startup_error(world, "app1");
    assert!(
        output.contains("agent.toml") && output.contains("coordinators"),
        "the closest valid key must be suggested: {output}"
    );
    fs::write(&config, &text).expect("written");

    let policy = directory.join("policy.toml");
    let allowed = fs::read_to_string(&policy).expect("a policy");
    fs::write(&policy, "program = ['/bin/sh']\n").expect("written");
    let output = agent_startup_error(world, "app1");
    assert!(output.contains("BTN-0409") && output.contains("policy.toml") && output.contains("programs"), "{output}");
    fs::write(&policy, allowed).expect("written");

    // An agent cannot use an operator's certificate.
    let operator = world.cluster.environment().into_iter().find(|(name, _)| name == "BATON_IDENTITY").expect("set").1;
    let identity = directory.join("identity").display().to_string();
    fs::write(&config, text.replace(&identity, &operator)).expect("written");
    let output = agent_startup_error(world, "app1");
    assert!(output.contains("not to an agent") && output.contains("baton://operator/operator"), "{output}");
    fs::write(&config, &text).expect("written");

    // A second agent must refuse to open the same journal, because both would then perform the same tasks.
    world.cluster.start_agent(&world.registry, "app1").expect("started");
    world.wait_for_agents(&["app1"]);
    let mut second = std::process::Command::new(baton_lab::cluster::BatonBinaries::locate().expect("built").agent);
    let second = second.arg("--config").arg(&config).output().expect("started");
    let output = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(!second.status.success() && output.contains("journal"), "{output}");
}

fn assert_coordinator_refuses_invalid_files(world: &mut TestInstallation) {
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.kill_coordinator(one);
    let table = world.baton(&["cluster", "members"]).stdout;
    let unreachable_row =
        table.lines().find(|line| line.contains("unreachable")).expect("one coordinator is unreachable");
    assert!(unreachable_row.starts_with(&format!("c{}", one + 1)), "{table}");
    let directory = world.cluster.coordinator_directory(one);
    let config = directory.join("coordinator.toml");
    let text = fs::read_to_string(&config).expect("a configuration");
    let mine = directory.join("identity").display().to_string();
    let of = |number: usize| world.cluster.coordinator_directory(number).join("identity").display().to_string();
    let (others, operator) = (of(two), world.cluster.environment()[1].1.clone());

    fs::write(&config, text.replace(&mine, &others)).expect("written");
    let output = coordinator_startup_error(world, one);
    let (expected_name, actual_name) = (format!("named c{}", one + 1), format!("certificate is for c{}", two + 1));
    assert!(
        output.contains("BTN-0160") && output.contains(&expected_name) && output.contains(&actual_name),
        "{output}"
    );

    fs::write(&config, text.replace(&mine, &operator)).expect("written");
    let output = coordinator_startup_error(world, one);
    assert!(output.contains("BTN-0304") && output.contains("baton ca"), "{output}");

    fs::write(&config, text.replace("listen =", "lisen =")).expect("written");
    let output = coordinator_startup_error(world, one);
    assert!(output.contains("coordinator.toml") && output.contains("listen"), "{output}");

    // Start a coordinator with another coordinator's data directory. It must refuse to start, because the Raft votes
    // stored there belong to the other coordinator.
    let (number, other) = (format!("id = {}\n", one + 1), format!("id = {}\n", two + 1));
    fs::write(&config, text.replacen(&number, &other, 1).replace(&mine, &others)).expect("written");
    let output = coordinator_startup_error(world, one);
    assert!(output.contains("BTN-0") || output.contains("node"), "{output}");
    assert!(!output.contains("panicked"), "{output}");

    fs::write(&config, &text).expect("written");
    let data = directory.join("data/log.redb");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o600)).expect("set");
    let good = fs::read(&data).expect("a log");
    fs::write(&data, b"this is no log").expect("written");
    let output = coordinator_startup_error(world, one);
    assert!(output.contains("log.redb") && !output.contains("panicked"), "{output}");
    fs::write(&data, good).expect("written");

    // With its original configuration and Raft log restored, the coordinator must rejoin the cluster.
    world.cluster.start_coordinator(&world.registry, one).expect("started");
    eventually("the coordinator has rejoined the cluster", || {
        let address = world.cluster.coordinator_address(one).to_string();
        let output = world.baton(&["--coordinator", &address, "--timeout", "2s", "status"]);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
}
