//! Tests that after `baton revoke`, certificates issued before the revocation are rejected and later ones are accepted,
//! regardless of clock skew.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use baton_lab::{cluster::BatonBinaries, namespaces::clocks::FaketimeCleanupGuard};
use baton_platform::{
    ca::{CertificateAuthority, CertificateOptions},
    clock::{Clock as _, ManualClock, SystemClock},
    identity::OperatorRole,
};
use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, define},
    world::{CommandOutput, in_background},
};

use crate::clocks::{faketime_environment, make_leader};

/// Builds a `baton` command that runs in the directory containing the CA.
fn ca_command(world: &TestInstallation, arguments: &[&str]) -> Command {
    let mut command = world.cluster.command(arguments);
    command.current_dir(world.cluster.directory());
    command
}

#[track_caller]
fn assert_succeeds(command: &mut Command) -> CommandOutput {
    let output = CommandOutput::of(command.output().expect("the command runs"));
    assert_eq!(output.code, 0, "{output:?}");
    output
}

/// Issues a certificate for the operator `ada` while libfaketime changes the CA's clock. `offset` is a shift such as
/// `+20m`.
fn issue(world: &TestInstallation, out: &str, offset: &str) -> PathBuf {
    assert_succeeds(
        ca_command(world, &["ca", "operator", "ada", "--role", "admin", "--out", out])
            .envs(faketime_environment(offset)),
    );
    world.cluster.directory().join(out)
}

/// Like `ca_command`, on a machine that has no CLI configuration.
fn offline_ca_command(world: &TestInstallation, arguments: &[&str]) -> Command {
    let mut command = ca_command(world, arguments);
    for name in ["BATON_COORDINATORS", "BATON_IDENTITY", "BATON_CONFIG", "XDG_CONFIG_HOME"] {
        command.env_remove(name);
    }
    command.env("HOME", world.root().join("empty"));
    command
}

/// Revokes the subject's certificates and returns the revocation's ID.
fn revoke(world: &TestInstallation, subject: &str) -> String {
    world.json(&["revoke", subject, "--reason", "stolen"])["id"].as_str().unwrap_or_default().to_owned()
}

fn revoke_again(world: &TestInstallation, subject: &str, more: &[&str]) -> CommandOutput {
    world.baton(&[&["revoke", subject, "--reason", "again"], more].concat())
}

/// Waits until the identity is accepted. A follower may not have applied the latest revocation yet.
fn expect_accepted(world: &TestInstallation, identity: &Path) {
    eventually("the certificate is accepted", || {
        let output = world.baton_with(identity, &["runs"]);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
}

#[track_caller]
fn expect_revoked(world: &TestInstallation, identity: &Path) {
    let output = world.baton_with(identity, &["runs"]);
    assert!(output.code != 0 && output.stderr.contains("BTN-0335"), "{output:?}");
}

#[test]
fn only_certificates_issued_after_a_revocation_are_accepted() {
    let (mut world, _leftovers) = (TestInstallation::start(&["db1", "db2"]), FaketimeCleanupGuard);
    check_ca_clock_is_irrelevant(&world);
    check_slow_offline_ca_needs_revocation_id(&world);
    check_offline_ca_warns_with_working_remedy(&world);
    check_replacement_dated_ahead_is_revoked(&world);
    check_host_and_coordinator_rejoin(&mut world);
    check_revocations_are_repeated_after_restore(&mut world);
}

fn check_ca_clock_is_irrelevant(world: &TestInstallation) {
    // Issue the certificate without contacting a coordinator, as released versions of Baton do.
    let authority = CertificateAuthority::open(&world.cluster.directory().join("ca")).expect("an authority");
    let ahead = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() + 20 * 60_000);
    let issued = authority.issue_operator(
        &"ada".parse().expect("a name"),
        OperatorRole::Admin,
        &CertificateOptions::default(),
        &ahead,
    );
    let first = world.root().join("first");
    issued.expect("issued").write(&first).expect("written");
    revoke(world, "operator/ada");
    expect_revoked(world, &first);

    let [behind, ahead] = [("behind", "-20m"), ("ahead", "+20m")].map(|(out, offset)| issue(world, out, offset));
    expect_accepted(world, &behind);
    expect_accepted(world, &ahead);
    revoke(world, "operator/ada");
    expect_revoked(world, &behind);
    expect_revoked(world, &ahead);
}

fn check_slow_offline_ca_needs_revocation_id(world: &TestInstallation) {
    let id = revoke(world, "operator/cleo");
    let identity = world.cluster.directory().join("operator-cleo");
    let issue_offline = |more: &[&str]| {
        let arguments = [&["ca", "operator", "cleo", "--role", "admin", "--replace"], more].concat();
        assert_succeeds(offline_ca_command(world, &arguments).envs(faketime_environment("-20m")));
    };
    issue_offline(&[]);
    let refused = world.baton_with(&identity, &["runs"]);
    assert!(refused.stderr.contains(&format!("--after-revocation {id}")), "{refused:?}");
    issue_offline(&["--after-revocation", &id]);
    expect_accepted(world, &identity);
    // Renew the certificate without `--after-revocation`. The new certificate must inherit the revocation ID from the
    // old one, and still be accepted.
    issue_offline(&[]);
    expect_accepted(world, &identity);
}

fn check_offline_ca_warns_with_working_remedy(world: &TestInstallation) {
    revoke(world, "operator/dora");
    let (issue, identity) =
        (["ca", "operator", "dora", "--role", "admin"], world.cluster.directory().join("operator-dora"));
    let warning = assert_succeeds(&mut offline_ca_command(world, &issue)).stderr;
    assert!(warning.contains("If operator/dora was ever revoked") && warning.contains("with --replace"), "{warning}");
    expect_revoked(world, &identity);
    assert_succeeds(offline_ca_command(world, &issue).arg("--replace"));
    expect_accepted(world, &identity);
}

fn check_replacement_dated_ahead_is_revoked(world: &TestInstallation) {
    let replace = |out: &str| {
        let arguments = ["ca", "operator", "fay", "--role", "admin", "--replace", "--out", out];
        assert_succeeds(offline_ca_command(world, &arguments).envs(faketime_environment("+20m")));
        world.cluster.directory().join(out)
    };
    make_leader(world, 0);
    let stolen = replace("stolen");
    expect_accepted(world, &stolen);
    revoke(world, "operator/fay");
    // The next leader has not seen the certificate. Its revocation must not make it valid again.
    make_leader(world, 2);
    revoke(world, "operator/fay");
    expect_revoked(world, &stolen);
    expect_accepted(world, &replace("new"));
}

fn check_host_and_coordinator_rejoin(world: &mut TestInstallation) {
    make_leader(world, 0);
    revoke(world, "agent/db2");
    revoke(world, "coordinator/c3");
    world.cluster.kill_coordinator(2);
    let address = world.cluster.coordinator_address(2).ip().to_string();
    let reissue = ["ca", "coordinator", "c3", "--address", &address, "--out", "c3/identity", "--replace"];
    assert_succeeds(ca_command(world, &reissue).envs(faketime_environment("-20m")));
    world.cluster.start_coordinator(&world.registry, 2).expect("the coordinator starts");

    let line = assert_succeeds(&mut ca_command(world, &["ca", "invite", "agent", "db2"])).stdout;
    world.cluster.kill_agent("db2");
    let mut join = Command::new(BatonBinaries::locate().expect("the programs are built").agent);
    join.arg("--config").arg(world.cluster.agent_directory("db2").join("agent.toml")).args(["join", line.trim()]);
    let mut joining = in_background(join, &world.path("join"));
    eventually("the agent's certificate request is signed", || {
        let output = assert_succeeds(&mut ca_command(world, &["ca", "sign"]));
        if output.stdout == "signed baton://agent/db2\n" { Ok(()) } else { Err(world.read("join")) }
    });
    assert!(joining.wait().expect("the join command exits").success(), "{}", world.read("join"));
    world.cluster.start_agent(&world.registry, "db2").expect("the agent starts");
    make_leader(world, 2);
    world.wait_for_agents(&["db2"]);
}

fn check_revocations_are_repeated_after_restore(world: &mut TestInstallation) {
    let backup = world.path("backup.baton").display().to_string();
    assert_succeeds(&mut world.cluster.command(&["cluster", "backup", &backup]));
    let stolen = world.cluster.operator("eva", OperatorRole::Admin).expect("an identity");
    let [eva_id, host_id] = ["operator/eva", "agent/db1"].map(|subject| revoke(world, subject));
    let replacement = world.cluster.directory().join("operator-eva");
    assert_succeeds(&mut ca_command(world, &["ca", "operator", "eva", "--role", "admin"]));
    assert_succeeds(&mut ca_command(world, &["ca", "agent", "db1", "--out", "db1/identity", "--replace"]));
    world.cluster.kill_agent("db1");

    (0..3).for_each(|number| world.cluster.kill_coordinator(number));
    let directory = world.cluster.coordinator_directory(1);
    fs::remove_dir_all(directory.join("data")).expect("removed");
    let mut restore = Command::new(BatonBinaries::locate().expect("the programs are built").coordinator);
    assert_succeeds(restore.arg("--config").arg(directory.join("coordinator.toml")).args(["--restore", &backup]));
    world.cluster.start_coordinator(&world.registry, 1).expect("the coordinator starts");
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);

    revoke_again(world, "agent/db1", &[]).assert_refused("BTN-0343", &[&format!("--id {host_id}")]);
    assert_eq!(revoke_again(world, "agent/db1", &["--id", &host_id]).code, 0);
    world.cluster.kill_agent("db1");
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);

    // Revoke the operator `eva` again, without passing the ID of the original revocation. The command succeeds with
    // only a warning, because the restored coordinator has never seen the certificate that was reissued to `eva`.
    let warned = revoke_again(world, "operator/eva", &[]);
    assert!(warned.code == 0 && warned.stderr.contains("--id"), "{warned:?}");
    let shown = assert_succeeds(&mut ca_command(world, &["ca", "show", "operator-eva"])).stdout;
    assert!(shown.contains(&format!("issued after revocation {eva_id}")), "{shown}");
    assert_eq!(revoke_again(world, "operator/eva", &["--id", &eva_id]).code, 0);
    expect_accepted(world, &replacement);
    expect_revoked(world, &stolen);

    // Give the operator `bob` a certificate that was reissued after an earlier revocation. If this certificate is
    // stolen too, revoking it requires `--anyway`.
    assert_succeeds(&mut ca_command(
        world,
        &["ca", "operator", "bob", "--role", "admin", "--after-revocation", "0000000a"],
    ));
    let bob = world.cluster.directory().join("operator-bob");
    expect_accepted(world, &bob);
    revoke_again(world, "operator/bob", &[]).assert_refused("BTN-0343", &["--anyway"]);
    assert_eq!(revoke_again(world, "operator/bob", &["--anyway"]).code, 0);
    expect_revoked(world, &bob);
}

mod long {
    use super::*;

    fn check_offline_ca_replaces_certificate(world: &TestInstallation) {
        let identity = world.cluster.agent_identity("db1").display().to_string();
        let is_connected = |expected: bool| {
            eventually("the agent's connections change", || {
                let hosts = world.json(&["hosts"]);
                let db1 = hosts.as_array().into_iter().flatten().find(|host| host["name"] == "db1");
                let is_reached = db1.and_then(|host| host["reached_by"].as_array()).is_some_and(|by| !by.is_empty());
                if is_reached == expected { Ok(()) } else { Err(hosts.to_string()) }
            });
        };
        // The second revocation covers the first replacement.
        for _ in 0..2 {
            revoke(world, "agent/db1");
            is_connected(false);
            assert_succeeds(&mut offline_ca_command(world, &["ca", "agent", "db1", "--out", &identity, "--replace"]));
            is_connected(true);
        }
    }

    #[test]
    fn revoked_host_is_unreachable_until_its_certificate_is_replaced() {
        let mut world = TestInstallation::start(&HOSTS);
        check_offline_ca_replaces_certificate(&world);
        world.wait_for_agents(&HOSTS);

        let check = "{ on: new.database, exec.check: { argv: [/bin/sh, -c, 'exit 0'] } }";
        define(&world, &[("move", &format!("runbook: move\nsteps:\n  - {check}\n  - role.transfer: {{}}\n"))]);
        let wait_for_alert = |world: &TestInstallation, is_revoked: bool| {
            eventually("the alert about db2", || {
                let status = world.baton(&["status"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
                let is_expected = status.contains("no coordinator can reach db2")
                    && status.contains("replace the revoked certificate of db2") == is_revoked;
                if is_expected { Ok(()) } else { Err(status) }
            });
        };
        revoke(&world, "agent/db2");
        wait_for_alert(&world, true);
        assert_succeeds(&mut ca_command(&world, &["ca", "agent", "db2", "--out", "db2/identity", "--replace"]));
        world.wait_for_agents(&HOSTS);
        world.cluster.kill_agent("db2");
        wait_for_alert(&world, false);
    }
}
