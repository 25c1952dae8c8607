//! Tests that a coordinator or agent with an invalid configuration or identity refuses to start, and says why.

use std::{fs, path::Path};

use baton_platform::identity::OperatorRole;
use baton_system_tests::{TestInstallation, fault_target::ProcessUnderTest};

/// Starts the stopped process with this text in `file`, and then restores the file. Returns what the process logged.
fn startup_error(world: &mut TestInstallation, target: ProcessUnderTest<'_>, file: &Path, text: &str) -> String {
    let good = fs::read(file).expect("a file");
    let logged = target.log(world).len();

    fs::write(file, text).expect("written");
    target.start(world);
    target.expect_exit_with(world, &[]);
    fs::write(file, good).expect("written");
    target.log(world)[logged..].to_owned()
}

fn operator_identity(world: &TestInstallation) -> String {
    world.cluster.operator("operator", OperatorRole::Admin).expect("an identity").display().to_string()
}

pub fn assert_agent_refuses_to_start(world: &mut TestInstallation, host: &str) {
    // Two agents with one journal would perform the same tasks.
    let second = world.cluster.agent_command(host, &[]).expect("started");
    assert!(!second.status.success() && String::from_utf8_lossy(&second.stderr).contains("journal"), "{second:?}");

    let target = ProcessUnderTest::Agent(host);
    let own = world.cluster.agent_identity(host).display().to_string();
    let operator = operator_identity(world);
    target.kill(world);
    for (name, from, to, expected) in [
        ("agent.toml", "coordinators =", "coordinator =", &["agent.toml", "coordinators"][..]),
        ("policy.toml", "programs =", "program =", &["BTN-0409", "policy.toml", "programs"][..]),
        ("agent.toml", own.as_str(), operator.as_str(), &["not to an agent", "baton://operator/operator"][..]),
    ] {
        let file = world.cluster.agent_directory(host).join(name);
        let text = fs::read_to_string(&file).expect("a file").replace(from, to);
        let output = startup_error(world, target, &file, &text);
        assert!(expected.iter().all(|word| output.contains(word)), "{expected:?}: {output}");
    }

    target.start(world);
    world.wait_for_agents(&[host]);
}

/// The coordinator is stopped, and stays so.
pub fn assert_coordinator_refuses_to_start(world: &mut TestInstallation, number: usize) {
    let table = world.baton(&["cluster", "members"]).stdout;
    let row = table.lines().find(|line| line.contains("unreachable")).expect("one coordinator is unreachable");
    assert!(row.starts_with(&format!("c{}", number + 1)), "{table}");

    let target = ProcessUnderTest::Coordinator(number);
    let peer = (number + 1) % 3;
    let file = world.cluster.coordinator_directory(number).join("coordinator.toml");
    let good = fs::read_to_string(&file).expect("a configuration");
    let [own, other] = [number, peer].map(|of| world.cluster.coordinator_directory(of).join("identity"));
    let own = own.display().to_string();
    let as_peer = good.replace(&own, &other.display().to_string());

    let (named, certified) = (format!("named c{}", number + 1), format!("certificate is for c{}", peer + 1));
    for (text, expected) in [
        (as_peer.clone(), &["BTN-0160", named.as_str(), certified.as_str()][..]),
        (good.replace(&own, &operator_identity(world)), &["BTN-0304", "baton ca"][..]),
        (good.replace("listen =", "lisen ="), &["coordinator.toml", "listen"][..]),
    ] {
        let output = startup_error(world, target, &file, &text);
        assert!(expected.iter().all(|word| output.contains(word)), "{expected:?}: {output}");
    }

    // The Raft votes in the data directory belong to another coordinator.
    let text = as_peer.replacen(&format!("id = {}\n", number + 1), &format!("id = {}\n", peer + 1), 1);
    let output = startup_error(world, target, &file, &text);
    assert!(output.contains("BTN-0") || output.contains("node"), "{output}");
}
