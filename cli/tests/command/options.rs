//! Each option of a command goes to the coordinators as it was typed.

use baton_model::plan::Kind;
use serde_json::json;

use crate::{
    coordinator::{Coordinator, Script, World},
    documents,
};

#[test]
fn what_is_wished_of_a_run_goes_with_it() {
    const WISH: [&str; 8] =
        ["--to", "db2", "--input", "mode=fast", "--reason", "patching", "--override", "window=tonight"];
    let world = World::new();
    let commands: [(&[&str], Kind); 5] = [
        (&["plan", "pom", "switchover"], Kind::Planned),
        (&["switchover", "pom", "--yes", "--detach", "--accept-data-loss=pom"], Kind::Planned),
        (&["failover", "pom", "--yes", "--detach", "--accept-data-loss=pom"], Kind::Forced),
        (&["run", "pom", "switchover", "--yes", "--detach", "--accept-data-loss=pom"], Kind::Planned),
        (&["adopt", "pom", "--yes", "--detach", "--accept-data-loss=pom"], Kind::Planned),
    ];
    for (words, kind) in commands {
        let leader = Coordinator::start(&world, Script { plan: Some(documents::plan(kind)), ..Script::default() });
        let ended = world.run(&[&leader], &[words, &WISH].concat()).expect(0);
        let script = leader.script.lock().unwrap();
        let plan = &script.plans[0];
        assert_eq!((plan.to.as_str(), plan.reason.as_str()), ("db2", "patching"), "{words:?}");
        assert_eq!((plan.inputs["mode"].as_str(), plan.overrides["window"].as_str()), ("fast", "tonight"), "{words:?}");
        if words[0] == "plan" {
            assert!(script.starts.is_empty());
            continue;
        }
        assert_eq!(ended.stdout, "pom-17\n", "it is not watched");
        assert!(plan.accept_data_loss, "{words:?}");
        assert_eq!(script.starts[0].accepted_data_loss, "pom", "{words:?}");
    }
}

#[test]
fn what_would_halt_after_the_move_is_run_where_that_is_said() {
    let world = World::new();
    let leader = Coordinator::start(&world, Script { plan: Some(documents::plan(Kind::Planned)), ..Script::default() });
    leader.script.lock().unwrap().plan.as_mut().unwrap().fails_after_move = vec!["step 7: no".into()];
    for words in [&["run", "pom", "switchover"][..], &["adopt", "pom", "--reason", "by hand"]] {
        let run = [words, &["--yes", "--detach"]].concat();
        assert!(world.run(&[&leader], &run).expect(5).stderr.contains("BTN-0818"));
        world.run(&[&leader], &[&run[..], &["--anyway"]].concat()).expect(0);
    }
    assert_eq!(leader.script.lock().unwrap().starts.len(), 2);
}

#[test]
fn an_adoption_runs_the_runbook_of_that_name_and_says_why() {
    let world = World::new();
    let leader = Coordinator::start(&world, Script { plan: Some(documents::plan(Kind::Planned)), ..Script::default() });
    let adopt = ["adopt", "pom", "--yes", "--detach", "--reason", "the DBA has moved it"];
    let silent = world.run(&[&leader], &adopt[..4]).expect(2);
    assert!(silent.stderr.contains("--reason <REASON>"), "{}", silent.stderr);
    world.run(&[&leader], &adopt).expect(0);
    let runbooks: Vec<_> = leader.script.lock().unwrap().plans.iter().map(|plan| plan.runbook.clone()).collect();
    assert_eq!(runbooks, ["adopt"]);
}

#[test]
fn a_word_on_a_run_goes_with_its_step_its_host_and_its_reason() {
    let world = World::new();
    let (runs, views) = (vec![documents::halted()], vec![documents::skipped()]);
    let leader = Coordinator::start(&world, Script { runs, views, ..Script::default() });
    // Each command, with the step, the host and the guard that the coordinator must get.
    let verbs: [(&str, &[&str], [&str; 3]); 7] = [
        ("resume", &[], ["", "", ""]),
        ("abort", &[], ["", "", ""]),
        ("retry", &["4", "--host", "db2"], ["4", "db2", ""]),
        ("skip", &["4", "--host", "db2"], ["4", "db2", ""]),
        ("confirm", &["4"], ["4", "", ""]),
        ("approve", &["4"], ["4", "", ""]),
        ("override", &["window"], ["", "", "window"]),
    ];
    for (verb, rest, expected) in verbs {
        let words = [&[verb, "pom-17"][..], rest, &["--reason", "seen", "--watch"]].concat();
        let ended = world.run(&[&leader], &words).expect(0);
        assert!(ended.stdout.contains("pom-17 is succeeded"), "{verb} is watched: {}", ended.stdout);
        let act = leader.script.lock().unwrap().acts.pop().expect("it was said");
        let said = [&act.verb, &act.run, &act.reason, &act.step, &act.host, &act.guard].map(String::as_str);
        assert_eq!(said, [verb, "pom-17", "seen", expected[0], expected[1], expected[2]]);
    }
}

#[test]
fn a_word_on_a_group_goes_with_its_reason() {
    let world = World::new();
    let says = Some(serde_json::json!({ "done": true }));
    let leader = Coordinator::start(&world, Script { says, ..Script::default() });
    let commands: [(&[&str], [&str; 3]); 7] = [
        (&["cluster", "confirm-primary", "pom", "db1"], ["primary", "", "db1"]),
        (&["cluster", "confirm-primary", "pom", "db1", "--anyway"], ["primary", "anyway", "db1"]),
        (&["auto", "pause", "pom"], ["auto", "pause", ""]),
        (&["auto", "resume", "pom"], ["auto", "resume", ""]),
        (&["auto", "rearm", "pom"], ["auto", "rearm", ""]),
        (&["lost", "pom", "db1"], ["lost", "", "db1"]),
        (&["lost", "pom", "db1", "--anyway"], ["lost", "anyway", "db1"]),
    ];
    for (words, expected) in commands {
        world.run(&[&leader], &[words, &["--reason", "seen"]].concat()).expect(0);
        let act = leader.script.lock().unwrap().acts.pop().expect("it was said");
        assert_eq!((act.group.as_str(), act.reason.as_str()), ("pom", "seen"), "{words:?}");
        assert_eq!([&act.verb, &act.guard, &act.member].map(String::as_str), expected);
    }
}

#[test]
fn whose_certificates_are_revoked_goes_with_the_reason() {
    let world = World::new();
    let says = Some(serde_json::json!({ "done": true }));
    let leader = Coordinator::start(&world, Script { says, ..Script::default() });
    let told = world.run(&[&leader], &["revoke", "agent/db1", "--reason", "stolen"]).expect(0).stderr;
    assert_eq!(told, "");
    let act = leader.script.lock().unwrap().acts.pop().expect("it was said");
    assert_eq!([&act.verb, &act.member, &act.reason].map(String::as_str), ["revoke", "agent/db1", "stolen"]);
    world.run(&[&leader], &["revoke", "db1", "--reason", "stolen"]).expect(2);
    assert!(leader.script.lock().unwrap().acts.is_empty());
    leader.script.lock().unwrap().says = Some(json!({ "done": true, "unknown": true }));
    let told = world.run(&[&leader], &["revoke", "agent/bd1", "--reason", "stolen"]).expect(0).stderr;
    assert!(told.starts_with("The coordinators know nobody called agent/bd1."), "{told}");
}

#[test]
fn a_test_of_a_channel_says_what_became_of_each_coordinators_own() {
    let world = World::new();
    let refused = serde_json::json!({ "code": "BTN-0244", "message": "this coordinator may not run it." });
    let says = serde_json::json!([{ "coordinator": "c1" }, { "coordinator": "c2", "fault": refused }]);
    let leader = Coordinator::start(&world, Script { says: Some(says), ..Script::default() });
    let tried = world.run(&[&leader], &["notices", "test", "pager"]).expect(1).stdout;
    assert!(tried.contains("c1           taken\nc2           BTN-0244 this coordinator"), "{tried}");
    leader.script.lock().unwrap().says = Some(serde_json::json!([{ "coordinator": "c1" }]));
    world.run(&[&leader], &["notices", "test", "pager"]).expect(0);
    let act = leader.script.lock().unwrap().acts.pop().expect("it was said");
    assert_eq!([&act.verb, &act.guard].map(String::as_str), ["notify", "pager"]);
}

#[test]
fn what_is_looked_at_is_asked_for_by_its_name() {
    let world = World::new();
    let leader = Coordinator::start(&world, Script::default());
    let commands: [(&[&str], &str, &str); 7] = [
        (&["notices"], "notices ", "pager    webhook  critical"),
        (&["status"], "status ", "pom"),
        (&["status", "pom"], "group pom", "Proactive Outreach Manager"),
        (&["hosts"], "hosts ", "db2.example.org"),
        (&["runs"], "runs ", ""),
        (&["runs", "pom"], "runs pom", ""),
        (&["cluster", "members"], "members ", "c1.example.org:7400"),
    ];
    for (words, asked, shown) in commands {
        let ended = world.run(&[&leader], words).expect(0);
        assert_eq!(leader.script.lock().unwrap().asked.pop().as_deref(), Some(asked));
        assert!(ended.stdout.contains(shown), "{}", ended.stdout);
    }
}

#[test]
fn files_are_applied_with_a_reason_or_only_tried() {
    let world = World::new();
    let group = "group: pom\nmembers:\n  db1: { hosts: { database: db1 } }\n  db2: { hosts: { database: db2 } }\nprimary: db1\n\
                 hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }\n";
    std::fs::write(world.path().join("pom.yaml"), group).unwrap();
    let leader = Coordinator::start(&world, Script::default());
    world.run(&[&leader], &["apply", "pom.yaml", "--reason", "first"]).expect(0);
    let tried = world.run(&[&leader], &["apply", "pom.yaml", "--dry-run"]).expect(0);
    assert!(tried.stderr.contains("Dry run: nothing was changed."), "{}", tried.stderr);
    std::fs::write(world.path().join("access.yaml"), "access: { ana: { role: admin } }\nothers: viewer\n").unwrap();
    world.run(&[&leader], &["check", "access.yaml"]).expect(0);
    world.run(&[&leader], &["apply", "access.yaml"]).expect(0);
    assert_eq!(leader.script.lock().unwrap().applied.pop().unwrap().files[0].path, "access.yaml");
    let script = leader.script.lock().unwrap();
    let applied: Vec<_> = script.applied.iter().map(|request| (request.reason.as_str(), request.dry_run)).collect();
    assert_eq!(applied, [("first", false), ("", true)]);
}

#[test]
fn a_group_is_removed_with_a_reason_after_a_question() {
    let world = World::new();
    let says = Some(serde_json::json!({ "done": true }));
    let leader = Coordinator::start(&world, Script { says, ..Script::default() });
    let remove = ["remove", "pom", "--reason", "it is switched off"];
    let asked = world.run(&[&leader], &remove).expect(5);
    assert!(asked.stderr.contains("db2 is primary in pom, and stays as it is."), "{}", asked.stderr);
    assert!(leader.script.lock().unwrap().acts.is_empty());
    world.run(&[&leader], &[&remove[..], &["--yes"]].concat()).expect(0);
    let script = leader.script.lock().unwrap();
    let act = &script.acts[0];
    assert_eq!((&*act.verb, &*act.group, &*act.reason), ("remove", "pom", "it is switched off"));
}

#[test]
fn coordinators_are_changed_by_name_with_a_reason_after_the_plan_was_shown() {
    let world = World::new();
    let changes: [(&[&str], &[&str], u32); 4] = [
        (&["add", "c4", "c5"], &["c4", "c5"], 0),
        (&["replace", "c2"], &["c2"], 0),
        (&["replace", "c2", "c4"], &["c2", "c4"], 0),
        (&["remove", "c3", "--down-to", "2"], &["c3"], 2),
    ];
    for (words, names, down_to) in changes {
        let leader = Coordinator::start(&world, Script::default());
        let change = [&["cluster"][..], words, &["--reason", "moved"]].concat();
        let asked = world.run(&[&leader], &change).expect(5);
        assert!(asked.stderr.contains("c4 joins.") && asked.stderr.contains("BTN-0807"), "{}", asked.stderr);
        assert!(leader.script.lock().unwrap().changes.iter().all(|request| request.dry_run), "{words:?}");
        world.run(&[&leader], &[&change[..], &["--yes"]].concat()).expect(0);
        // Now it is done, and nobody is asked.
        world.run(&[&leader], &change).expect(0);
        let script = leader.script.lock().unwrap();
        let dry: Vec<bool> = script.changes.iter().map(|request| request.dry_run).collect();
        assert_eq!(dry, [true, true, false, false, true], "{words:?}");
        for request in &script.changes {
            assert_eq!((&*request.verb, &*request.reason, request.down_to), (words[0], "moved", down_to));
            assert_eq!(request.names, names);
        }
    }
}

#[test]
fn who_goes_on_alone_goes_with_who_is_gone_and_with_the_typed_name() {
    let world = World::new();
    let last = Coordinator::start(&world, Script::default());
    let force = ["cluster", "force-quorum", "c3", "--gone", "c1, c2", "--reason", "it has burnt", "--unheard", "2"];
    let asked = world.run(&[&last], &force).expect(5);
    assert!(asked.stderr.contains("c4 joins.") && asked.stderr.contains("BTN-0807"), "{}", asked.stderr);
    world.run(&[&last], &[&force[..], &["--cluster", "shop"]].concat()).expect(0);
    let script = last.script.lock().unwrap();
    let dry: Vec<bool> = script.changes.iter().map(|request| request.dry_run).collect();
    assert_eq!(dry, [true, true, false]);
    let done = &script.changes[2];
    let said = [&done.verb, &done.to, &done.reason, &done.typed].map(String::as_str);
    assert_eq!(said, ["force-quorum", "c3", "it has burnt", "shop"]);
    assert_eq!((done.names.join(" ").as_str(), done.unheard), ("c1 c2", 2));
}

#[test]
fn recover_sends_the_reason_and_the_cluster_name() {
    let world = World::new();
    let leader = Coordinator::start(&world, Script::default());
    let recover = ["cluster", "recover", "--reason", "snapshots", "--unheard", "2"];
    let unconfirmed = world.run(&[&leader], &recover).expect(5);
    assert!(unconfirmed.stderr.contains("BTN-0807"), "{}", unconfirmed.stderr);
    world.run(&[&leader], &[&recover[..], &["--cluster", "shop"]].concat()).expect(0);
    let script = leader.script.lock().unwrap();
    assert_eq!(script.changes.iter().map(|request| request.dry_run).collect::<Vec<_>>(), [true, true, false]);
    let sent = &script.changes[2];
    assert_eq!([&sent.verb, &sent.reason, &sent.typed].map(String::as_str), ["recover", "snapshots", "shop"]);
    assert_eq!(sent.unheard, 2);
}

#[test]
fn who_goes_on_alone_and_does_not_lead_yet_is_not_said_to_have_changed_nothing() {
    let world = World::new();
    let last = Coordinator::start(&world, Script { restarts: true, ..Script::default() });
    let force = ["cluster", "force-quorum", "c3", "--gone", "c1,c2", "--reason", "it has burnt", "--cluster", "shop"];
    let said = world.run(&[&last], &[&force[..], &["--timeout", "10s"]].concat()).expect(6).stderr;
    assert!(said.contains("c3 was told to go on alone") && !said.contains("--bootstrap"), "{said}");
}

#[test]
fn who_asks_whom_is_said_by_options_or_by_a_file() {
    let world = World::new();
    let (leader, mut gone) =
        (Coordinator::start(&world, Script::default()), Coordinator::start(&world, Script::default()));
    gone.die();
    let own = world.path().join("own");
    std::fs::create_dir(&own).unwrap();
    std::fs::rename(world.path().join("operator-ana"), own.join("ana")).unwrap();
    // `identity` is looked for beside the file.
    let text = format!("coordinators = [{:?}]\nidentity = \"ana\"\n", leader.address);
    std::fs::write(own.join("config.toml"), text).unwrap();
    let both = format!("{},{}", gone.address, leader.address);
    let ways: [&[&str]; 3] = [
        &["--config", "own/config.toml"],
        &["--coordinator", &both, "--identity", "own/ana"],
        &["--coordinator", &gone.address, "--coordinator", &leader.address, "--identity", "own/ana"],
    ];
    for options in ways {
        // Without anything in the environment.
        crate::baton::run(world.path(), &[options, &["cluster", "members"]].concat()).expect(0);
    }
    assert_eq!(leader.script.lock().unwrap().asked.len(), 3);
}

#[test]
fn what_is_booked_goes_as_it_was_shown_with_its_time() {
    let world = World::new();
    let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
    let booked = json!({ "group": "pom", "runbook": "switchover", "to": "db2", "at": 1_796_436_000_000_u64, "by": by });
    let plan = Some(documents::plan(Kind::Planned));
    let leader = Coordinator::start(&world, Script { plan, says: Some(booked), ..Script::default() });
    for command in [&["switchover", "pom"][..], &["run", "pom", "switchover"]] {
        let told = world.run(&[&leader], &[command, &["--at", "2026-12-05 02:00", "--yes"]].concat()).expect(0).stdout;
        assert_eq!(told, "pom: switchover to db2 is booked for 2026-12-05 02:00 (2026-12-05 02:00 UTC)\n");
    }
    let told = world.run(&[&leader], &["unbook", "pom", "--reason", "not now"]).expect(0).stdout;
    assert_eq!(told, "pom: nothing is booked\n");
    assert_eq!(world.run(&[&leader], &["bookings"]).expect(0).stdout, "nothing is booked\n");
    let script = leader.script.lock().unwrap();
    assert!(script.starts.is_empty() && script.plans.iter().all(|wish| wish.at_unix_ms == 1_796_436_000_000));
    let verbs: Vec<&str> = script.acts.iter().map(|act| act.verb.as_str()).collect();
    assert_eq!((verbs, script.acts[2].reason.as_str()), (vec!["book", "book", "unbook"], "not now"));
    let start = script.acts[0].start.as_ref().unwrap();
    assert_eq!(start.digest, documents::plan(Kind::Planned).digest.0);
    assert_eq!(start.plan.as_ref().unwrap().at_unix_ms, 1_796_436_000_000);
}

#[test]
fn what_would_halt_after_the_move_is_booked_where_that_is_said_and_the_coordinators_learn_it() {
    let world = World::new();
    let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
    let booked = json!({ "group": "pom", "runbook": "switchover", "to": "db2", "at": 1_796_436_000_000_u64, "by": by });
    let plan = Some(documents::plan(Kind::Planned));
    let leader = Coordinator::start(&world, Script { plan, says: Some(booked), ..Script::default() });
    let book = ["switchover", "pom", "--at", "2026-12-05 02:00", "--yes", "--anyway"];
    world.run(&[&leader], &book[..5]).expect(0);
    leader.script.lock().unwrap().plan.as_mut().unwrap().fails_after_move = vec!["step 7: no".into()];
    assert!(world.run(&[&leader], &book[..5]).expect(5).stderr.contains("BTN-0818"));
    world.run(&[&leader], &book).expect(0);
    let script = leader.script.lock().unwrap();
    let guards: Vec<&str> = script.acts.iter().map(|act| act.guard.as_str()).collect();
    assert_eq!(guards, ["end", ""]);
}

#[test]
fn a_drill_is_started_or_put_off_with_a_reason_and_what_was_practised_is_listed() {
    let world = World::new();
    let leader = Coordinator::start(&world, Script { says: Some(json!({ "done": true })), ..Script::default() });
    let listed = world.run(&[&leader], &["drill"]).expect(0).stdout;
    assert!(listed.contains("\npom    switchover  never, as far as is known"), "{listed}");
    for word in ["start", "put-off"] {
        world.run(&[&leader], &["drill", word, "pom", "--reason", "audit"]).expect(0);
        let script = leader.script.lock().unwrap();
        let act = script.acts.last().unwrap();
        let said = (act.verb.as_str(), act.guard.as_str(), act.group.as_str(), act.reason.as_str());
        assert_eq!(said, ("drill", word, "pom", "audit"));
    }
}
