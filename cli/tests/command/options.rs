//! Tests that each command option reaches the coordinators unchanged.

use baton_model::plan::RunbookKind;
use serde_json::json;

use crate::{
    coordinator::{CliFixture, CliTestEnv},
    documents,
};

#[test]
fn plan_options_are_forwarded_by_all_start_commands() {
    const PLAN_OPTIONS: [&str; 8] =
        ["--to", "db2", "--input", "mode=fast", "--reason", "patching", "--override", "window=tonight"];
    let commands: [(&[&str], RunbookKind); 5] = [
        (&["plan", "pom", "switchover"], RunbookKind::Planned),
        (&["switchover", "pom", "--yes", "--detach", "--accept-data-loss=pom"], RunbookKind::Planned),
        (&["failover", "pom", "--yes", "--detach", "--accept-data-loss=pom"], RunbookKind::Forced),
        (&["run", "pom", "switchover", "--yes", "--detach", "--accept-data-loss=pom"], RunbookKind::Planned),
        (&["adopt", "pom", "--yes", "--detach", "--accept-data-loss=pom"], RunbookKind::Planned),
    ];
    for (args, kind) in commands {
        let cli = CliFixture::with(|state| state.plan = Some(documents::plan(kind)));
        let ended = cli.run(&[args, &PLAN_OPTIONS].concat()).expect(0);
        let script = cli.state();
        let plan = &script.plans[0];
        assert_eq!((plan.to.as_str(), plan.reason.as_str()), ("db2", "patching"), "{args:?}");
        assert_eq!((plan.inputs["mode"].as_str(), plan.overrides["window"].as_str()), ("fast", "tonight"), "{args:?}");
        if args[0] == "plan" {
            assert!(script.starts.is_empty());
            continue;
        }
        assert_eq!(ended.stdout, "pom-17\n", "the run is not watched");
        assert!(plan.accept_data_loss, "{args:?}");
        assert_eq!(script.starts[0].accepted_data_loss, "pom", "{args:?}");
    }
}

#[test]
fn rejoin_and_restart_forward_their_options_to_the_runbook() {
    const OPTIONS: [&str; 9] = [
        "--input",
        "mode=fast",
        "--reason",
        "patching",
        "--override",
        "window=tonight",
        "--yes",
        "--detach",
        "--accept-data-loss=pom",
    ];
    for (args, member) in [(&["rejoin", "pom", "db2"][..], Some("db2")), (&["restart", "pom"], None)] {
        let plan = Some(documents::plan(RunbookKind::Maintenance));
        let cli = CliFixture::with(|state| state.plan = plan);
        assert_eq!(cli.run(&[args, &OPTIONS].concat()).expect(0).stdout, "pom-17\n");

        let script = cli.state();
        let plan = &script.plans[0];
        assert_eq!((plan.runbook.as_str(), plan.inputs.get("member").map(String::as_str)), (args[0], member));
        assert_eq!([&plan.inputs["mode"], &plan.reason, &plan.overrides["window"]], ["fast", "patching", "tonight"]);
        assert_eq!(script.starts[0].accepted_data_loss, "pom");
    }
}

#[test]
fn rejoin_of_an_unreachable_member_starts_no_run() {
    let cli = CliFixture::new();
    let refusal = cli.run(&["rejoin", "pom", "db1", "--yes"]).expect(5).stderr;
    assert!(refusal.contains("no coordinator can reach it"), "{refusal}");
    assert!(cli.state().starts.is_empty());
}

#[test]
fn run_predicted_to_halt_after_promotion_requires_anyway_flag() {
    let cli = CliFixture::with(|state| state.plan = Some(documents::plan(RunbookKind::Planned)));
    cli.state().plan.as_mut().unwrap().fails_after_move = vec!["step 7: no".into()];
    for args in [&["run", "pom", "switchover"][..], &["adopt", "pom", "--reason", "by hand"]] {
        let run = [args, &["--yes", "--detach"]].concat();
        assert!(cli.run(&run).expect(5).stderr.contains("BTN-0818"));
        cli.run(&[&run[..], &["--anyway"]].concat()).expect(0);
    }
    assert_eq!(cli.state().starts.len(), 2);
}

#[test]
fn adopt_command_requires_a_reason() {
    let cli = CliFixture::with(|state| state.plan = Some(documents::plan(RunbookKind::Planned)));
    let adopt = ["adopt", "pom", "--yes", "--detach", "--reason", "the DBA has moved it"];
    let silent = cli.run(&adopt[..4]).expect(2);
    assert!(silent.stderr.contains("--reason <REASON>"), "{}", silent.stderr);
    cli.run(&adopt).expect(0);
    let runbooks: Vec<_> = cli.state().plans.iter().map(|plan| plan.runbook.clone()).collect();
    assert_eq!(runbooks, ["adopt"]);
}

#[test]
fn run_control_commands_send_step_host_and_reason_to_coordinator() {
    let (runs, views) = (vec![documents::halted()], vec![documents::skipped()]);
    let cli = CliFixture::with(|state| (state.runs, state.views) = (runs, views));
    // Each entry holds a run command, its extra arguments, and the step, host and safety check that the coordinator
    // must receive.
    let verbs: [(&str, &[&str], [&str; 3]); 8] = [
        ("resume", &[], ["", "", ""]),
        ("abort", &[], ["", "", ""]),
        ("retry", &["4", "--host", "db2"], ["4", "db2", ""]),
        ("skip", &["4", "--host", "db2"], ["4", "db2", ""]),
        ("skip", &["--accept-data-loss"], ["", "", "accept-data-loss"]),
        ("confirm", &["4"], ["4", "", ""]),
        ("approve", &["4"], ["4", "", ""]),
        ("override", &["window"], ["", "", "window"]),
    ];
    for (verb, rest, expected) in verbs {
        let args = [&[verb, "pom-17"][..], rest, &["--reason", "seen", "--watch"]].concat();
        let ended = cli.run(&args).expect(0);
        assert!(ended.stdout.contains("pom-17 has succeeded"), "{verb} is watched: {}", ended.stdout);
        let act = cli.state().acts.pop().expect("the command was sent");
        let actual = [&act.verb, &act.run, &act.reason, &act.step, &act.host, &act.guard].map(String::as_str);
        assert_eq!(actual, [verb, "pom-17", "seen", expected[0], expected[1], expected[2]]);
    }
}

#[test]
fn group_commands_send_member_and_reason_to_coordinator() {
    let cli = CliFixture::with(|state| state.act_response = Some(json!({ "done": true })));
    let commands: [(&[&str], [&str; 3]); 7] = [
        (&["cluster", "confirm-primary", "pom", "db1"], ["primary", "", "db1"]),
        (&["cluster", "confirm-primary", "pom", "db1", "--anyway"], ["primary", "anyway", "db1"]),
        (&["auto", "pause", "pom"], ["auto", "pause", ""]),
        (&["auto", "resume", "pom"], ["auto", "resume", ""]),
        (&["auto", "rearm", "pom"], ["auto", "rearm", ""]),
        (&["lost", "pom", "db1"], ["lost", "", "db1"]),
        (&["lost", "pom", "db1", "--anyway"], ["lost", "anyway", "db1"]),
    ];
    for (args, expected) in commands {
        cli.run(&[args, &["--reason", "seen"]].concat()).expect(0);
        let act = cli.state().acts.pop().expect("the command was sent");
        assert_eq!((act.group.as_str(), act.reason.as_str()), ("pom", "seen"), "{args:?}");
        assert_eq!([&act.verb, &act.guard, &act.member].map(String::as_str), expected);
    }
}

#[test]
fn revoke_command_sends_identity_and_reason() {
    let cli = CliFixture::with(|state| state.act_response = Some(json!({ "done": true })));
    let output = cli.run(&["revoke", "agent/db1", "--reason", "stolen"]).expect(0).stderr;
    assert_eq!(output, "");
    let act = cli.state().acts.pop().expect("the command was sent");
    assert_eq!([&act.verb, &act.member, &act.reason].map(String::as_str), ["revoke", "agent/db1", "stolen"]);
    cli.run(&["revoke", "db1", "--reason", "stolen"]).expect(2);
    assert!(cli.state().acts.is_empty());
    cli.state().act_response = Some(json!({ "done": true, "unknown": true }));
    let output = cli.run(&["revoke", "agent/bd1", "--reason", "stolen"]).expect(0).stderr;
    assert!(output.starts_with("The coordinators do not know the identity agent/bd1."), "{output}");
}

#[test]
fn notifications_test_command_reports_result_per_coordinator() {
    let refused = serde_json::json!({ "code": "BTN-0244", "message": "this coordinator may not run it." });
    let response = serde_json::json!([{ "coordinator": "c1" }, { "coordinator": "c2", "fault": refused }]);
    let cli = CliFixture::with(|state| state.act_response = Some(response));
    let tried = cli.run(&["notifications", "test", "pager"]).expect(1).stdout;
    assert!(tried.contains("c1           delivered\nc2           BTN-0244 this coordinator"), "{tried}");
    cli.state().act_response = Some(serde_json::json!([{ "coordinator": "c1" }]));
    cli.run(&["notifications", "test", "pager"]).expect(0);
    let act = cli.state().acts.pop().expect("the command was sent");
    assert_eq!([&act.verb, &act.guard].map(String::as_str), ["notify", "pager"]);
}

#[test]
fn each_read_only_command_sends_expected_query_to_coordinator() {
    let cli = CliFixture::new();
    let commands: [(&[&str], &str, &str); 7] = [
        (&["notifications"], "notices ", "pager    webhook  critical"),
        (&["status"], "status ", "pom"),
        (&["status", "pom"], "group pom", "Proactive Outreach Manager"),
        (&["hosts"], "hosts ", "db2.example.org"),
        (&["runs"], "runs ", ""),
        (&["runs", "pom"], "runs pom", ""),
        (&["cluster", "members"], "members ", "c1.example.org:7400"),
    ];
    for (args, asked, shown) in commands {
        let ended = cli.run(args).expect(0);
        assert_eq!(std::mem::take(&mut cli.state().queries), [asked]);
        assert!(ended.stdout.contains(shown), "{}", ended.stdout);
    }
}

#[test]
fn apply_command_sends_reason_and_dry_run_flag() {
    let env = CliTestEnv::new();
    let group = "group: pom\nmembers:\n  db1: { hosts: { database: db1 } }\n  db2: { hosts: { database: db2 } }\nprimary: db1\n\
                 hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }\n";
    std::fs::write(env.path().join("pom.yaml"), group).unwrap();
    let leader = env.coordinator(|_| {});
    env.run(&[&leader], &["apply", "pom.yaml", "--reason", "first"]).expect(0);
    let tried = env.run(&[&leader], &["apply", "pom.yaml", "--dry-run"]).expect(0);
    assert!(tried.stderr.contains("Dry run: nothing was changed."), "{}", tried.stderr);
    std::fs::write(env.path().join("access.yaml"), "access: { ana: { role: admin } }\nothers: viewer\n").unwrap();
    env.run(&[&leader], &["check", "access.yaml"]).expect(0);
    env.run(&[&leader], &["apply", "access.yaml"]).expect(0);
    assert_eq!(leader.state.lock().unwrap().applied.pop().unwrap().files[0].path, "access.yaml");
    let script = leader.state.lock().unwrap();
    let applied: Vec<_> = script.applied.iter().map(|request| (request.reason.as_str(), request.dry_run)).collect();
    assert_eq!(applied, [("first", false), ("", true)]);
}

#[test]
fn remove_command_requires_confirmation() {
    let cli = CliFixture::with(|state| state.act_response = Some(json!({ "done": true })));
    let remove = ["remove", "pom", "--reason", "it is switched off"];
    let asked = cli.run(&remove).expect(5);
    assert!(asked.stderr.contains("db2 remains the primary of pom."), "{}", asked.stderr);
    assert!(cli.state().acts.is_empty());
    cli.run(&[&remove[..], &["--yes"]].concat()).expect(0);
    let script = cli.state();
    let act = &script.acts[0];
    assert_eq!((&*act.verb, &*act.group, &*act.reason), ("remove", "pom", "it is switched off"));
}

#[test]
fn cluster_membership_change_shows_plan_before_it_is_applied() {
    let changes: [(&[&str], &[&str], u32); 4] = [
        (&["add", "c4", "c5"], &["c4", "c5"], 0),
        (&["replace", "c2"], &["c2"], 0),
        (&["replace", "c2", "c4"], &["c2", "c4"], 0),
        (&["remove", "c3", "--down-to", "2"], &["c3"], 2),
    ];
    for (args, names, down_to) in changes {
        let cli = CliFixture::new();
        let change = [&["cluster"][..], args, &["--reason", "moved"]].concat();
        let asked = cli.run(&change).expect(5);
        assert!(asked.stderr.contains("c4 joins.") && asked.stderr.contains("BTN-0807"), "{}", asked.stderr);
        assert!(cli.state().changes.iter().all(|request| request.dry_run), "{args:?}");
        cli.run(&[&change[..], &["--yes"]].concat()).expect(0);
        // The membership change is already complete, so repeating the command succeeds without a prompt.
        cli.run(&change).expect(0);
        let script = cli.state();
        let dry: Vec<bool> = script.changes.iter().map(|request| request.dry_run).collect();
        assert_eq!(dry, [true, true, false, false, true], "{args:?}");
        for request in &script.changes {
            assert_eq!((&*request.verb, &*request.reason, request.down_to), (args[0], "moved", down_to));
            assert_eq!(request.names, names);
        }
    }
}

#[test]
fn force_quorum_command_sends_surviving_and_lost_coordinators() {
    let cli = CliFixture::new();
    let force =
        ["cluster", "force-quorum", "c3", "--gone", "c1, c2", "--reason", "it has burnt", "--unreachable-agents", "2"];
    let asked = cli.run(&force).expect(5);
    assert!(asked.stderr.contains("c4 joins.") && asked.stderr.contains("BTN-0807"), "{}", asked.stderr);
    cli.run(&[&force[..], &["--cluster", "shop"]].concat()).expect(0);
    let script = cli.state();
    let dry: Vec<bool> = script.changes.iter().map(|request| request.dry_run).collect();
    assert_eq!(dry, [true, true, false]);
    let done = &script.changes[2];
    let actual = [&done.verb, &done.to, &done.reason, &done.typed].map(String::as_str);
    assert_eq!(actual, ["force-quorum", "c3", "it has burnt", "shop"]);
    assert_eq!((done.names.join(" ").as_str(), done.unheard), ("c1 c2", 2));
}

#[test]
fn recover_command_sends_reason_and_cluster_name() {
    let cli = CliFixture::new();
    let recover = ["cluster", "recover", "--reason", "snapshots", "--unreachable-agents", "2"];
    let unconfirmed = cli.run(&recover).expect(5);
    assert!(unconfirmed.stderr.contains("BTN-0807"), "{}", unconfirmed.stderr);
    cli.run(&[&recover[..], &["--cluster", "shop"]].concat()).expect(0);
    let script = cli.state();
    assert_eq!(script.changes.iter().map(|request| request.dry_run).collect::<Vec<_>>(), [true, true, false]);
    let sent = &script.changes[2];
    assert_eq!([&sent.verb, &sent.reason, &sent.typed].map(String::as_str), ["recover", "snapshots", "shop"]);
    assert_eq!(sent.unheard, 2);
}

#[test]
fn connection_settings_come_from_options_or_config_file() {
    let env = CliTestEnv::new();
    let (leader, mut gone) = (env.coordinator(|_| {}), env.coordinator(|_| {}));
    gone.kill();
    let own = env.path().join("own");
    std::fs::create_dir(&own).unwrap();
    std::fs::rename(env.path().join("operator-ana"), own.join("ana")).unwrap();
    // `identity` is resolved relative to the config file.
    let text = format!("coordinators = [{:?}]\nidentity = \"ana\"\n", leader.address);
    std::fs::write(own.join("config.toml"), text).unwrap();
    let both = format!("{},{}", gone.address, leader.address);
    let ways: [&[&str]; 3] = [
        &["--config", "own/config.toml"],
        &["--coordinator", &both, "--identity", "own/ana"],
        &["--coordinator", &gone.address, "--coordinator", &leader.address, "--identity", "own/ana"],
    ];
    for options in ways {
        // Run with an empty environment.
        crate::baton::run(env.path(), &[options, &["cluster", "members"]].concat()).expect(0);
    }
    assert_eq!(leader.state.lock().unwrap().queries.len(), 3);
}

#[test]
fn scheduling_a_run_sends_displayed_plan_and_start_time() {
    let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
    let booked = json!({ "group": "pom", "runbook": "switchover", "to": "db2", "at": 1_796_436_000_000_u64, "by": by });
    let plan = Some(documents::plan(RunbookKind::Planned));
    let cli = CliFixture::with(|state| (state.plan, state.act_response) = (plan, Some(booked)));
    for command in [&["switchover", "pom"][..], &["run", "pom", "switchover"]] {
        let output = cli.run(&[command, &["--at", "2026-12-05 02:00", "--yes"]].concat()).expect(0).stdout;
        assert_eq!(output, "pom: switchover to db2 is scheduled for 2026-12-05 02:00 (2026-12-05 02:00 UTC)\n");
    }
    let output = cli.run(&["schedule", "cancel", "pom", "--reason", "not now"]).expect(0).stdout;
    assert_eq!(output, "pom: no run is scheduled\n");
    assert_eq!(cli.run(&["schedule", "list"]).expect(0).stdout, "no runs are scheduled\n");
    let script = cli.state();
    assert!(script.starts.is_empty() && script.plans.iter().all(|request| request.at_unix_ms == 1_796_436_000_000));
    let verbs: Vec<&str> = script.acts.iter().map(|act| act.verb.as_str()).collect();
    assert_eq!((verbs, script.acts[2].reason.as_str()), (vec!["book", "book", "unbook"], "not now"));
    let start = script.acts[0].start.as_ref().unwrap();
    assert_eq!(start.digest, documents::plan(RunbookKind::Planned).digest.0);
    assert_eq!(start.plan.as_ref().unwrap().at_unix_ms, 1_796_436_000_000);
}

#[test]
fn scheduling_run_predicted_to_halt_requires_anyway_flag() {
    let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
    let booked = json!({ "group": "pom", "runbook": "switchover", "to": "db2", "at": 1_796_436_000_000_u64, "by": by });
    let plan = Some(documents::plan(RunbookKind::Planned));
    let cli = CliFixture::with(|state| (state.plan, state.act_response) = (plan, Some(booked)));
    let book = ["switchover", "pom", "--at", "2026-12-05 02:00", "--yes", "--anyway"];
    cli.run(&book[..5]).expect(0);
    cli.state().plan.as_mut().unwrap().fails_after_move = vec!["step 7: no".into()];
    assert!(cli.run(&book[..5]).expect(5).stderr.contains("BTN-0818"));
    cli.run(&book).expect(0);
    let script = cli.state();
    let guards: Vec<&str> = script.acts.iter().map(|act| act.guard.as_str()).collect();
    assert_eq!(guards, ["end", ""]);
}

#[test]
fn drill_command_lists_starts_and_postpones_drills() {
    let cli = CliFixture::with(|state| state.act_response = Some(json!({ "done": true })));
    let listed = cli.run(&["drill"]).expect(0).stdout;
    assert!(listed.contains("\npom    switchover  none recorded"), "{listed}");
    for (command, verb) in [("start", "start"), ("postpone", "put-off")] {
        cli.run(&["drill", command, "pom", "--reason", "audit"]).expect(0);
        let script = cli.state();
        let act = script.acts.last().unwrap();
        let actual = (act.verb.as_str(), act.guard.as_str(), act.group.as_str(), act.reason.as_str());
        assert_eq!(actual, ("drill", verb, "pom", "audit"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn force_quorum_timeout_says_that_coordinator_is_restarting() {
        let cli = CliFixture::with(|state| state.restarts = true);
        let force =
            ["cluster", "force-quorum", "c3", "--gone", "c1,c2", "--reason", "it has burnt", "--cluster", "shop"];
        let actual = cli.run(&[&force[..], &["--timeout", "10s"]].concat()).expect(6).stderr;
        assert!(actual.contains("c3 accepted the command") && !actual.contains("--bootstrap"), "{actual}");
    }
}
