//! An access file that limits an admin to some groups also keeps that admin off the hosts of other groups.

use std::{fs, time::SystemTime};

use baton_model::time::Moment;
use baton_platform::identity::Role;
use baton_system_tests::{World, eventually, procedure::gate, world::Said};

const TEAM: &str = r#"team: { role: admin, groups: ["test-*"] }, ci: { role: operator, groups: ["test-*"] }"#;

/// Writes a group on one host, with a precheck, and a step that creates the file `GROUP.ran`.
fn group_file(world: &World, group: &str, host: &str) -> String {
    let files = world.path("").display().to_string();
    let runbook = format!(
        "runbook: work\nprechecks:\n  - {{ name: Check, on: app, exec.check: {{ argv: [/bin/sh, -c, 'exit 0'] }} }}\n\
         steps:\n  - {{ on: app, exec.run: {{ argv: [/bin/sh, -c, 'touch \"$0\"', '{files}{group}.ran'], repeatable: true }} }}\n"
    );
    world.write(&format!("{group}-work.yaml"), &runbook);
    let text = format!(
        "group: {group}\nprimary: a\nmembers:\n  a: {{ hosts: {{ database: {host} }} }}\n  b: {{ hosts: {{ database: {group}-b }} }}\n\
         roles: {{ app: {host} }}\nhosts: {{ {host}: {{ address: 127.0.0.1 }}, {group}-b: {{ address: 127.0.0.1 }} }}\n\
         vars: {{ files: '{}' }}\nrunbooks: {{ work: {group}-work.yaml }}\n",
        files.trim_end_matches('/'),
    );
    world.write(&format!("{group}.yaml"), &text).display().to_string()
}

fn set_access(world: &World, rights: &str) {
    world.write("access.yaml", &format!("access: {{ {rights} }}\n"));
    world.apply("access");
}

fn by(world: &World, who: &str, arguments: &[&str]) -> Said {
    world.baton_as(who, Role::Admin, &[arguments, &["--reason", "a test"]].concat())
}

#[track_caller]
fn succeeds(said: Said) {
    assert_eq!(said.code, 0, "{said:?}");
}

#[test]
fn limited_admin_cannot_apply_hosts_of_hidden_groups() {
    let world = World::start(&["db1", "lab1"]);
    succeeds(by(&world, "ana", &["apply", &group_file(&world, "shop", "db1")]));
    set_access(&world, TEAM);
    let copy = group_file(&world, "test-shop", "db1");
    for arguments in [&["apply", &copy][..], &["apply", &copy, "--dry-run"]] {
        by(&world, "team", arguments).is_refused("BTN-0341", &["team may not use host db1"]);
    }
    succeeds(by(&world, "team", &["apply", &group_file(&world, "test-shop", "lab1")]));
    succeeds(by(&world, "team", &["run", "test-shop", "work", "--yes"]));
    let edited = group_file(&world, "test-shop", "db1");
    by(&world, "team", &["apply", &edited]).is_refused("BTN-0341", &["db1"]);

    set_access(&world, r#"team: { role: admin, groups: ["test-*"], hosts: [db1, "test-*"] }"#);
    succeeds(by(&world, "team", &["apply", &edited]));
    succeeds(by(&world, "team", &["run", "test-shop", "work", "--yes"]));
    let unlisted = group_file(&world, "test-new", "unused1");
    by(&world, "team", &["apply", &unlisted]).is_refused("BTN-0341", &["unused1", "does not list it"]);
}

#[test]
fn host_claimed_by_limited_admin_cannot_join_hidden_group() {
    let world = World::start(&["db1"]);
    set_access(&world, TEAM);
    succeeds(by(&world, "team", &["apply", &group_file(&world, "test-shop", "db1")]));
    let shop = group_file(&world, "shop", "db1");
    by(&world, "ana", &["apply", &shop]).is_refused("BTN-0342", &["db1", "group test-shop", "team"]);
    succeeds(by(&world, "ana", &["remove", "test-shop", "--yes"]));
    succeeds(by(&world, "ana", &["apply", &shop]));
}

#[test]
fn stored_overlap_blocks_only_the_limited_team() {
    let world = World::start(&["db1"]);
    let [shop, copy] = ["shop", "test-shop"].map(|group| group_file(&world, group, "db1"));
    succeeds(by(&world, "ana", &["apply", &shop, &copy]));
    set_access(&world, &format!("{TEAM}, shift: {{ role: operator, groups: [shop] }}"));
    let plan = |who| world.baton_as(who, Role::Admin, &["plan", "test-shop", "work", "-o", "json"]).document();
    assert_ne!(plan("ana")["observations"], plan("team")["observations"], "no host is asked for team");
    let tomorrow = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 86_400;
    let tomorrow = Moment(tomorrow * 1000).utc();
    let run = ["run", "test-shop", "work", "--yes"];
    let schedule = [&run[..], &["--at", tomorrow.trim_end_matches(" UTC")]].concat();
    for who in ["team", "ci"] {
        for arguments in [&run[..], &schedule, &["auto", "resume", "test-shop"]] {
            by(&world, who, arguments).is_refused("BTN-0341", &["db1"]);
        }
    }
    assert!(!world.path("test-shop.ran").exists());
    let status = world.baton(&["status"]).stdout;
    assert!(status.contains("does not grant host db1 to team"), "{status}");

    succeeds(by(&world, "team", &["apply", &copy]));
    succeeds(by(&world, "shift", &["run", "shop", "work", "--yes"]));
    succeeds(by(&world, "ana", &run));
    fs::write(&copy, format!("description: edited\n{}", world.read("test-shop.yaml"))).expect("written");
    by(&world, "team", &["apply", &copy]).is_refused("BTN-0341", &["db1"]);
    succeeds(by(&world, "team", &["remove", "test-shop", "--yes"]));
}

#[test]
fn open_run_refuses_and_marks_commands_beyond_the_access_file() {
    let world = World::start(&["db1"]);
    let [shop, copy] = ["shop", "test-shop"].map(|group| group_file(&world, group, "db1"));
    world.write("test-shop-work.yaml", &format!("runbook: work\nsteps:\n  - name: Wait\n    {}", gate("app", "wait")));
    succeeds(by(&world, "ana", &["apply", &shop, &copy]));
    set_access(&world, &format!("{TEAM}, guest: {{ role: viewer }}"));
    let run = world.begin(&["run", "test-shop", "work"]);
    world.begun("wait", 1);
    let abort = |who| world.baton_as(who, Role::Admin, &["show", &run, "-o", "json"]).document()["words"][0].clone();
    assert!(abort("guest")["refused"].as_str().is_some_and(|why| why.contains("viewer")), "{}", abort("guest"));
    assert!(abort("ana")["verb"] == "abort" && abort("ana")["refused"].is_null(), "{}", abort("ana"));
    by(&world, "team", &["abort", &run]).is_refused("BTN-0341", &["db1"]);
    world.release("wait");
    world.ends(&run, "succeeded");
}

/// A scheduled run has a resolution of one minute, so every clock is moved ahead instead.
#[test]
fn scheduled_run_is_dropped_when_its_host_is_withdrawn() {
    let mut world = World::start(&["db1"]);
    let [shop, copy] = ["shop", "test-shop"].map(|group| group_file(&world, group, "db1"));
    succeeds(by(&world, "ana", &["apply", &shop, &copy]));
    let at = Moment((SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 600) * 1000).utc();
    let mut schedule =
        world.cluster.command(&["run", "test-shop", "work", "--yes", "--at", at.trim_end_matches(" UTC")]);
    let team = world.cluster.operator("team", Role::Admin).expect("an identity");
    succeeds(Said::of(schedule.env("TZ", "UTC").env("BATON_IDENTITY", team).output().expect("baton runs")));
    set_access(&world, TEAM);
    let _leftovers = [0, 1, 2].map(|number| crate::clocks::restart_with_clock(&mut world, number, "+600"));
    eventually("the scheduled run is dropped", || {
        assert!(!world.path("test-shop.ran").exists(), "the run has started");
        let bookings = world.baton(&["bookings", "-o", "json"]).stdout;
        if bookings.contains("team may not use host db1") { Ok(()) } else { Err(bookings) }
    });
}
