//! `baton revoke` refuses earlier certificates and accepts later ones, whatever the clocks say.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use baton_lab::{cluster::Binaries, namespaces::clocks::Leftovers};
use baton_model::time::Moment;
use baton_platform::{
    ca::{CertificateAuthority, IssueOptions},
    clock::{Clock as _, ManualClock, SystemClock},
    identity::Role,
};
use baton_system_tests::{
    World, eventually,
    world::{Said, in_background},
};

use crate::clocks::{make_leader, restart_with_clock, shifted};

/// `baton`, in the directory that has the authority.
fn on_authority(world: &World, arguments: &[&str]) -> Command {
    let mut command = world.cluster.command(arguments);
    command.current_dir(world.cluster.directory());
    command
}

#[track_caller]
fn succeeds(command: &mut Command) -> Said {
    let said = Said::of(command.output().expect("it runs"));
    assert_eq!(said.code, 0, "{said:?}");
    said
}

/// Issues a certificate of `eva` with an authority whose clock has this offset or time.
fn issue(world: &World, out: &str, offset: &str) -> PathBuf {
    succeeds(
        on_authority(world, &["ca", "operator", "eva", "--role", "admin", "--out", out])
            .envs(shifted(offset))
            .env("TZ", "UTC"),
    );
    world.cluster.directory().join(out)
}

/// Returns the revocation's ID.
fn revoke(world: &World, whom: &str) -> String {
    world.json(&["revoke", whom, "--reason", "stolen"])["id"].as_str().unwrap_or_default().to_owned()
}

fn revoke_again(world: &World, whom: &str, more: &[&str]) -> Said {
    world.baton(&[&["revoke", whom, "--reason", "again"], more].concat())
}

/// Waits, because a follower may not have applied the latest revocation yet.
fn expect_accepted(world: &World, identity: &Path) {
    eventually("the certificate is accepted", || {
        let said = world.baton_with(identity, &["runs"]);
        if said.code == 0 { Ok(()) } else { Err(said.stderr) }
    });
}

#[track_caller]
fn expect_revoked(world: &World, identity: &Path) {
    let said = world.baton_with(identity, &["runs"]);
    assert!(said.code != 0 && said.stderr.contains("BTN-0335"), "{said:?}");
}

#[test]
fn revocation_holds_when_the_leaders_clock_is_behind() {
    let mut world = World::start(&[]);
    let _leftovers = restart_with_clock(&mut world, 1, "-10m");
    make_leader(&world, 1);
    // The log's time does not go back, so the certificate must be clearly younger than the last entry.
    let stolen = issue(&world, "stolen", "+1m");
    expect_accepted(&world, &stolen);
    revoke(&world, "operator/eva");
    expect_revoked(&world, &stolen);
}

#[test]
fn revocation_ignores_the_authoritys_clock() {
    let (world, _leftovers) = (World::start(&[]), Leftovers);
    // As the releases issue it: without asking any coordinator.
    let authority = CertificateAuthority::open(&world.cluster.directory().join("ca")).expect("an authority");
    let ahead = ManualClock::at_unix_ms(SystemClock::new().now_unix_ms() + 20 * 60_000);
    let issued =
        authority.issue_operator(&"eva".parse().expect("a name"), Role::Admin, &IssueOptions::default(), &ahead);
    let first = world.root().join("first");
    issued.expect("issued").write(&first).expect("written");
    revoke(&world, "operator/eva");
    expect_revoked(&world, &first);

    let [behind, ahead] = [("behind", "-20m"), ("ahead", "+20m")].map(|(out, offset)| issue(&world, out, offset));
    expect_accepted(&world, &behind);
    expect_accepted(&world, &ahead);
    revoke(&world, "operator/eva");
    expect_revoked(&world, &behind);
    expect_revoked(&world, &ahead);
}

#[test]
fn certificate_issued_right_after_revocation_is_accepted() {
    let (world, _leftovers) = (World::start(&[]), Leftovers);
    revoke(&world, "operator/eva");
    // The authority's clock stands still in the second of the revocation.
    let revoked = world.json(&["cluster", "members"])["revoked"]["operator/eva"].as_u64().expect("a time");
    let second = Moment(revoked).rfc3339()[..19].replace('T', " ");
    expect_accepted(&world, &issue(&world, "new", &second));
}

#[test]
fn offline_authority_needs_the_revocation_id() {
    let world = World::start(&[]);
    let id = revoke(&world, "operator/eva");
    let identity = world.cluster.directory().join("operator-eva");
    let issue_offline = |more: &[&str]| {
        let arguments = [&["ca", "operator", "eva", "--role", "admin", "--replace"], more].concat();
        succeeds(on_authority(&world, &arguments).env("BATON_IDENTITY", world.root().join("missing")));
    };
    issue_offline(&[]);
    let refused = world.baton_with(&identity, &["runs"]);
    assert!(refused.stderr.contains(&format!("--after-revocation {id}")), "{refused:?}");
    issue_offline(&["--after-revocation", &id]);
    expect_accepted(&world, &identity);
    // A renewal keeps the ID.
    issue_offline(&[]);
    expect_accepted(&world, &identity);
}

#[test]
fn revoked_host_and_coordinator_rejoin_with_new_certificates() {
    let (mut world, _leftovers) = (World::start(&["db1"]), Leftovers);
    make_leader(&world, 0);
    revoke(&world, "agent/db1");
    revoke(&world, "coordinator/c3");
    world.cluster.kill_coordinator(2);
    let address = world.cluster.coordinator_address(2).ip().to_string();
    let reissue = ["ca", "coordinator", "c3", "--address", &address, "--out", "c3/identity", "--replace"];
    succeeds(on_authority(&world, &reissue).envs(shifted("-20m")));
    world.cluster.start_coordinator(&world.registry, 2).expect("it starts");

    let line = succeeds(&mut on_authority(&world, &["ca", "invite", "agent", "db1"])).stdout;
    world.cluster.kill_agent("db1");
    let mut join = Command::new(Binaries::beside_this().expect("the programs are built").agent);
    join.arg("--config").arg(world.cluster.agent_directory("db1").join("agent.toml")).args(["join", line.trim()]);
    let mut joining = in_background(join, &world.path("join"));
    eventually("its request is signed", || {
        let said = succeeds(&mut on_authority(&world, &["ca", "sign"]));
        if said.stdout == "baton://agent/db1 is signed\n" { Ok(()) } else { Err(world.read("join")) }
    });
    assert!(joining.wait().expect("it ends").success(), "{}", world.read("join"));
    world.cluster.start_agent(&world.registry, "db1").expect("it starts");
    make_leader(&world, 2);
    world.ready(&["db1"]);
}

#[test]
fn running_agent_reconnects_with_its_replacement_certificate() {
    let world = World::start(&["db1"]);
    revoke(&world, "agent/db1");
    eventually("every coordinator has refused the old certificate", || {
        let log = std::fs::read_to_string(world.cluster.agent_directory("db1").join("log")).unwrap_or_default();
        let refused_by = |number| {
            let address = world.cluster.coordinator_address(number).to_string();
            log.lines().any(|line| line.contains("BTN-0335") && line.contains(&address))
        };
        if (0..3).all(refused_by) { Ok(()) } else { Err(log) }
    });
    let identity = world.cluster.agent_identity("db1").display().to_string();
    succeeds(&mut on_authority(&world, &["ca", "agent", "db1", "--out", &identity, "--replace"]));
    world.ready(&["db1"]);
}

#[test]
fn superseded_revocation_cannot_be_repeated() {
    let world = World::start(&["db1"]);
    let [first, _] = [(); 2].map(|()| revoke(&world, "operator/eva"));
    world.baton(&["revoke", "operator/eva", "--id", &first, "--reason", "again"]).is_refused("BTN-0345", &[&first]);
}

#[test]
fn repeated_revocation_after_restore_keeps_the_new_certificate() {
    let mut world = World::start(&["db1"]);
    let backup = world.path("backup.baton").display().to_string();
    succeeds(&mut world.cluster.command(&["cluster", "backup", &backup]));
    let stolen = world.cluster.operator("eva", Role::Admin).expect("an identity");
    let [eva_id, host_id] = ["operator/eva", "agent/db1"].map(|whom| revoke(&world, whom));
    let replacement = world.cluster.directory().join("operator-eva");
    succeeds(&mut on_authority(&world, &["ca", "operator", "eva", "--role", "admin"]));
    succeeds(&mut on_authority(&world, &["ca", "agent", "db1", "--out", "db1/identity", "--replace"]));
    world.cluster.kill_agent("db1");

    (0..3).for_each(|number| world.cluster.kill_coordinator(number));
    let directory = world.cluster.coordinator_directory(1);
    fs::remove_dir_all(directory.join("data")).expect("removed");
    let mut restore = Command::new(Binaries::beside_this().expect("the programs are built").coordinator);
    succeeds(restore.arg("--config").arg(directory.join("coordinator.toml")).args(["--restore", &backup]));
    world.cluster.start_coordinator(&world.registry, 1).expect("it starts");
    world.cluster.start_agent(&world.registry, "db1").expect("it starts");
    world.ready(&["db1"]);

    revoke_again(&world, "agent/db1", &[]).is_refused("BTN-0343", &[&format!("--id {host_id}")]);
    assert_eq!(revoke_again(&world, "agent/db1", &["--id", &host_id]).code, 0);
    world.cluster.kill_agent("db1");
    world.cluster.start_agent(&world.registry, "db1").expect("it starts");
    world.ready(&["db1"]);

    // The restored coordinator has not seen eva's new certificate, so it can only warn.
    let warned = revoke_again(&world, "operator/eva", &[]);
    assert!(warned.code == 0 && warned.stderr.contains("--id"), "{warned:?}");
    let shown = succeeds(&mut on_authority(&world, &["ca", "show", "operator-eva"])).stdout;
    assert!(shown.contains(&format!("issued after revocation {eva_id}")), "{shown}");
    assert_eq!(revoke_again(&world, "operator/eva", &["--id", &eva_id]).code, 0);
    expect_accepted(&world, &replacement);
    expect_revoked(&world, &stolen);

    // Bob's replacement is stolen too.
    succeeds(&mut on_authority(
        &world,
        &["ca", "operator", "bob", "--role", "admin", "--after-revocation", "0000000a"],
    ));
    let bob = world.cluster.directory().join("operator-bob");
    expect_accepted(&world, &bob);
    revoke_again(&world, "operator/bob", &[]).is_refused("BTN-0343", &["--anyway"]);
    assert_eq!(revoke_again(&world, "operator/bob", &["--anyway"]).code, 0);
    expect_revoked(&world, &bob);
}
