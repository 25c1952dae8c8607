//! CA rotation and certificate alerts.

use std::{fs, process::Command, time::Duration};

use baton_lab::cluster::BatonBinaries;
use baton_platform::{
    ca::{CertificateAuthority, CertificateOptions},
    clock::{Clock as _, ManualClock, SystemClock},
    identity::OperatorRole,
    tls::TlsMaterial,
};
use baton_system_tests::{TestInstallation, eventually, manual, procedure::define, world::CommandOutput};
use rustix::process::Signal;
use serde_json::Value;

use crate::{clocks::make_leader, identities};

const MOVE: (&str, &str) = ("move", "runbook: move\nsteps:\n  - role.transfer: {}\n");
/// Two certificate directories for each process. The process reads its identity from the first. `baton ca` writes the
/// new identity to the second.
const IDENTITIES: [(&str, &str); 5] = [
    ("c1/identity", "coordinator-c1"),
    ("c2/identity", "coordinator-c2"),
    ("c3/identity", "coordinator-c3"),
    ("db1/identity", "agent-db1"),
    ("operators/operator", "operator-dba"),
];

/// Returns the shell commands of the manual's procedure for a lost CA key.
fn documented_commands() -> Vec<String> {
    let commands = manual::procedure(manual::DISASTER_RECOVERY, "The CA key is lost or stolen");
    commands.into_iter().map(|command| command.text).collect()
}

/// Runs a shell command on the CA host.
fn shell(world: &TestInstallation, line: &str) {
    let baton = BatonBinaries::locate().expect("the programs are built").baton;
    let line = line.replace("~/.config/baton/identity", "operators/operator");
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(format!("baton() {{ '{}' \"$@\"; }}; {line}", baton.display()));
    let output = command.current_dir(world.cluster.directory()).envs(world.cluster.environment()).output();
    let result = CommandOutput::of(output.expect("a shell"));
    assert_eq!(result.code, 0, "{line}: {result:?}");
}

/// Does what `systemctl reload` does on every machine, and waits until it has taken effect.
fn reload_all(world: &TestInstallation) {
    let reloads = || {
        let log = |name: &str| fs::read_to_string(world.cluster.directory().join(name).join("log")).expect("a log");
        ["c1", "c2", "c3", "db1"].map(|name| log(name).matches("certificate reloaded").count())
    };
    let before = reloads();
    assert!((0..3).all(|number| world.cluster.signal_coordinator(number, Signal::HUP)));
    assert!(world.cluster.signal_agent("db1", Signal::HUP));
    eventually("every process has reloaded", || {
        let now = reloads();
        if now.iter().zip(before).all(|(now, before)| *now > before) { Ok(()) } else { Err(format!("{now:?}")) }
    });
}

/// Stops a coordinator, checks that the two others have a leader, and starts it again.
fn restart(world: &mut TestInstallation, number: usize) {
    assert!(world.cluster.signal_coordinator(number, Signal::TERM));
    eventually("the coordinator has stopped", || world.cluster.coordinator_exit_status(number).ok_or_else(String::new));
    world.cluster.kill_coordinator(number);
    define(world, &[MOVE]);
    world.cluster.start_coordinator(&world.registry, number).expect("the coordinator starts");
    world.wait_for_agents(&["db1"]);
}

fn alert(world: &TestInstallation, key: &str) -> Option<Value> {
    world.json(&["status"])["matters"].as_array()?.iter().find(|alert| alert["key"] == key).cloned()
}

#[test]
fn lost_ca_key_recovery_keeps_cluster_available() {
    let mut world = TestInstallation::start(&["db1"]);
    let cluster_directory = world.cluster.directory().to_owned();
    let old_identity = world.cluster.operator("former", OperatorRole::Admin).expect("an identity");
    fs::remove_file(cluster_directory.join("ca/ca-key.pem")).expect("removed");
    let commands = documented_commands();
    let [create @ .., coordinator, agent, operator] = &commands[..] else { panic!("{commands:?}") };
    let distribute = |world: &TestInstallation, file: &str| {
        IDENTITIES.iter().for_each(|(directory, _)| shell(world, &format!("cp {file} {directory}/ca.pem")));
        reload_all(world);
    };

    // Follow steps 1 and 2 of the manual's procedure for a lost CA key.
    create.iter().for_each(|line| shell(&world, line));
    distribute(&world, "ca/ca.pem");
    // Follow step 3 of the manual's procedure: issue and install new certificates. To check that the cluster stays
    // available, restart the leader at a point when only one follower has its new certificate.
    for number in 0..3 {
        let address = world.cluster.coordinator_address(number).ip().to_string();
        shell(&world, &coordinator.replace("c1.example.org", &address).replace("c1", &format!("c{}", number + 1)));
    }
    shell(&world, agent);
    shell(&world, operator);
    make_leader(&world, 1);
    for (done, (directory, new)) in IDENTITIES.into_iter().enumerate() {
        shell(&world, &format!("cp {new}/* {directory}"));
        reload_all(&world);
        if done == 0 {
            assert_eq!(alert(&world, "coordinators/authorities"), None);
            restart(&mut world, 1);
        }
    }
    // Follow steps 4 and 5 of the manual's procedure for a lost CA key.
    shell(&world, "cp new.pem ca/ca.pem");
    distribute(&world, "new.pem");
    (0..3).for_each(|number| restart(&mut world, number));

    let leader = world.cluster.leader().expect("a leader");
    restart(&mut world, leader);
    assert_eq!(alert(&world, "coordinators/authorities"), None);
    shell(&world, "cat new.pem >> operators/former/ca.pem");
    assert_ne!(world.baton_with(&old_identity, &["runs", "--timeout", "1s"]).code, 0, "the old authority is trusted");
}

/// Each part restores the identities that later parts use.
#[test]
fn certificate_changes_take_effect_or_raise_alerts() {
    let mut world = TestInstallation::start(&["db1", "web1"]);
    identities::assert_revocation_closes_session_of_enrolled_host(&mut world, "web1");
    define(&world, &[MOVE]);
    assert_untrusted_coordinator_is_reported(&world);
    assert_certificate_without_own_address_is_not_loaded(&mut world);
    assert_unusable_files_are_reported_until_repaired(&world);
    assert_expired_agent_certificate_stays_critical(&mut world);
    assert_rotation_survives_coordinator_restarts(&mut world);
}

fn assert_untrusted_coordinator_is_reported(world: &TestInstallation) {
    make_leader(world, 0);
    // Wait until all connections are established before giving c3 an untrusted certificate. These connections stay open
    // afterwards. Without them, Baton would report c3 as unreachable instead of untrusted.
    world.wait_for_agents(&["db1"]);
    let address = world.cluster.coordinator_address(2).ip();
    shell(world, "cp -a c3/identity c3/saved; baton ca init other");
    shell(world, &format!("baton ca coordinator c3 --address {address} --ca other --out c3/identity --replace"));
    reload_all(world);
    let alert = alert(world, "coordinators/authorities").expect("an alert");
    assert_eq!(alert["grade"], "critical");
    assert!(alert["says"].as_str().is_some_and(|says| says.contains("c3 is not trusted by c1, c2")), "{alert}");

    shell(world, "rm -r c3/identity; mv c3/saved c3/identity");
    reload_all(world);
}

fn assert_certificate_without_own_address_is_not_loaded(world: &mut TestInstallation) {
    let reissue = "baton ca coordinator c3 --ca ca --out c3/identity --replace --address c3.example.org";
    shell(world, reissue);
    assert!(world.cluster.signal_coordinator(2, Signal::HUP));
    eventually("status warns", || {
        let found = format!("{:?}", alert(world, "coordinators/identity"));
        if found.contains("is not valid for") { Ok(()) } else { Err(found) }
    });

    world.cluster.kill_agent("db1");
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);

    shell(world, &format!("{reissue} --address {}", world.cluster.coordinator_address(2).ip()));
    reload_all(world);
    eventually("the alert ends", || alert(world, "coordinators/identity").map_or(Ok(()), |own| Err(own.to_string())));
}

fn assert_unusable_files_are_reported_until_repaired(world: &TestInstallation) {
    let wait_for_alerts = |are_open: bool| {
        for (key, names) in [("coordinators/identity", "on c1, c2, c3 "), ("shop/identity", "on db1 ")] {
            eventually(key, || {
                let found = alert(world, key);
                let says = found.as_ref().and_then(|alert| alert["says"].as_str()).unwrap_or_default();
                let is_complete = says.contains(names) && says.contains("key.pem");
                let is_expected = if are_open { is_complete } else { found.is_none() };
                if is_expected { Ok(()) } else { Err(format!("{found:?}")) }
            });
        }
    };

    shell(world, "for own in c1 c2 c3 db1; do mv $own/identity/key.pem $own/key; done");
    assert!((0..3).all(|number| world.cluster.signal_coordinator(number, Signal::HUP)));
    assert!(world.cluster.signal_agent("db1", Signal::HUP));
    wait_for_alerts(true);

    shell(world, "for own in c1 c2 c3 db1; do mv $own/key $own/identity/key.pem; done");
    reload_all(world);
    wait_for_alerts(false);
}

fn assert_rotation_survives_coordinator_restarts(world: &mut TestInstallation) {
    world.cluster.kill_agent("db1");
    shell(world, "baton ca replace ca new; test $? = 3");
    for number in 0..3 {
        world.cluster.kill_coordinator(number);
        world.cluster.start_coordinator(&world.registry, number).expect("the coordinator starts");
    }
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    eventually("the host trusts both CAs", || {
        let material = TlsMaterial::load(&world.cluster.agent_identity("db1")).map_err(|error| error.to_string())?;
        if material.authorities().len() == 2 { Ok(()) } else { Err(format!("{:?}", material.authorities())) }
    });
}

fn assert_expired_agent_certificate_stays_critical(world: &mut TestInstallation) {
    world.cluster.kill_agent("db1");
    shell(world, "cp -a db1/identity db1/saved");
    // Issue a certificate that expires in 15 seconds. A certificate must be valid for at least one minute, so backdate
    // it by 45 seconds.
    let authority = CertificateAuthority::open(&world.cluster.directory().join("ca")).expect("an authority");
    let earlier = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() - 45_000);
    let options = CertificateOptions { validity: Duration::from_secs(60) };
    let issued = authority.issue_agent(&"db1".parse().expect("a name"), &options, &earlier).expect("issued");
    issued.replace(&world.cluster.agent_identity("db1")).expect("written");
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);
    let host = eventually("its session ends", || {
        let hosts = world.json(&["hosts"]);
        let host = hosts.as_array().into_iter().flatten().find(|host| host["name"] == "db1").expect("listed");
        if host["reached_by"][0].is_null() { Ok(host.clone()) } else { Err(host.to_string()) }
    });
    assert!(host["certificate_ends"].is_u64(), "{host}");
    let alert = alert(world, "shop/certificates").expect("an alert");
    assert_eq!(alert["grade"], "critical");
    assert!(alert["says"].as_str().is_some_and(|says| says.contains("certificate of db1 expired")), "{alert}");

    world.cluster.kill_agent("db1");
    shell(world, "rm -r db1/identity; mv db1/saved db1/identity");
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);
}

mod long {
    use baton_test_kit::repository;

    use super::*;

    /// Returns the first code block in this language after a heading.
    fn code_block(page: &str, heading: &str, language: &str) -> String {
        let text = repository::read(format!("docs/how-to/{page}"));
        let (_, section) = text.split_once(heading).expect("the heading");
        let (_, block) = section.split_once(&format!("```{language}\n")).expect("a code block");
        block.split_once("```").expect("its end").0.replace("~/", "$HOME/")
    }

    /// It leaves out the commands that need root. The service's user cannot read the admin's home, so that is deleted.
    /// The service must outlive that admin, and must exit once its own identity is revoked.
    #[test]
    fn documented_renewal_service_needs_nothing_from_the_admins_home() {
        let world = TestInstallation::start(&["db1"]);
        let [configure, configuration] =
            ["sh", "toml"].map(|language| code_block("install.md", "Configure the CLI\n", language));
        let recipe = code_block("certificates.md", "## Renew certificates", "sh").replace("/var/lib/", "../");
        let copies =
            |line: &&str| ["mv ", "mkdir ", "cp $HOME", "baton "].iter().any(|command| line.starts_with(*command));
        let recipe = Vec::from_iter(recipe.lines().filter(copies)).join("\n");

        let baton = BatonBinaries::locate().expect("the programs are built").baton;
        let script = format!(
            "set -e; unset BATON_IDENTITY XDG_CONFIG_HOME
             mkdir dba; cp -r ca dba/ca; cp -r operators/operator dba/operator-dba; cd dba; export HOME=$PWD
             {configure}
             echo '{configuration}' >$HOME/.config/baton/config.toml
             {recipe}
             cd ../baton-ca; rm -r ../dba; export HOME=$PWD
             baton ca operator successor --role admin --ca . --out ../successor
             baton --identity ../successor revoke operator/operator --reason left
             baton ca sign --ca .
             baton --identity ../successor revoke operator/baton-ca --reason retired
             code=0; timeout 60 {baton:?} ca serve --ca . || code=$?
             test $code != 0; test $code != 124"
        );
        shell(&world, &script);
    }
}
