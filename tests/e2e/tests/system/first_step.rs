//! A one-step runbook end to end, as an operator sees it: `apply`, `plan`, `run`, `show` and `runs`, with their JSON
//! output and exit codes.

use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, define, write},
};

use crate::{grpcurl, handover};

const NOTE: &str = "runbook: note
description: Writes a line
inputs: { text: { type: string, required: true } }
steps:
  - name: Write it down
    on: app
    file.line: { path: \"${vars.files}/notes\", line: \"${input.text}\" }
    undo: { file.restore: { path: \"${vars.files}/notes\" } }
";
const FAILING_RUNBOOK: &str = "runbook: broken
steps:
  - name: Fail
    on: app
    exec.run: { argv: [/bin/sh, -c, \"echo it went wrong >&2; exit 7\"] }
";

#[test]
fn clients_report_each_outcome_of_a_one_step_runbook() {
    let mut world = TestInstallation::start(&HOSTS);
    assert_runbook_is_applied_planned_and_executed(&world);
    grpcurl::assert_example_lists_groups(&world);
    assert_exit_codes_reflect_outcome(&world);

    let run = ["run", "shop", "note", "-i", "text=second", "--yes"];
    handover::assert_followers_redirect_to_leader(&world, &run);
    handover::assert_run_is_refused_without_quorum(&mut world, &run);
}

fn assert_runbook_is_applied_planned_and_executed(world: &TestInstallation) {
    world.write("notes", "first\n");
    write(world, "", &[("note", NOTE)]);
    let group = world.path("shop.yaml").display().to_string();

    let dry = world.json(&["apply", "--dry-run", &group]);
    assert_eq!((&dry["changes"][0]["change"], &dry["changes"][0]["revision"]), (&"created".into(), &1.into()), "{dry}");
    assert_eq!(world.json(&["status"])["groups"], serde_json::json!([]), "a dry run defines nothing");
    let applied = world.json(&["apply", &group]);
    assert_eq!(applied["changes"][0]["group"], "shop");
    assert_eq!(applied["changes"][0]["runbooks"], serde_json::json!(["note"]));
    assert_eq!(world.json(&["apply", &group])["changes"][0]["change"], "unchanged");

    let plan = world.json(&["plan", "shop", "note", "-i", "text=second"]);
    let observed = &plan["observations"][0];
    assert_eq!(
        (&observed["host"], &observed["observation"]["observed"]),
        (&"app1".into(), &"differs".into()),
        "{plan}"
    );
    let change = observed["observation"]["change"].as_str().expect("a change");
    assert!(change.contains("+second"), "{change}");
    assert_eq!(plan["digest"].as_str().map(str::len), Some(64), "{plan}");
    let table = world.baton(&["plan", "shop", "note", "-i", "text=second"]);
    assert!(table.code == 0 && table.stdout.contains("+second") && table.stdout.contains("Write it down"), "{table:?}");
    assert_eq!(world.read("notes"), "first\n", "a plan changes nothing");

    let run = world.baton(&["run", "shop", "note", "-i", "text=second", "--yes"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(world.read("notes"), "first\nsecond\n");

    let shown = world.show("shop-1");
    assert_eq!(
        (&shown["phase"], &shown["over"], &shown["waiting"]),
        (&"succeeded".into(), &true.into(), &false.into())
    );
    assert_eq!(shown["digest"], plan["digest"], "the run must execute the plan that was shown");
    let task = &shown["steps"][0]["tasks"][0];
    assert_eq!((&task["state"], &task["attempt"]), (&"changed".into(), &1.into()), "{shown}");
    assert_eq!(shown["started"]["who"], serde_json::json!({"kind": "operator", "name": "operator"}), "{shown}");
    let again = world.json(&["plan", "shop", "note", "-i", "text=second"]);
    assert_eq!(again["observations"][0]["observation"]["observed"], "in_place", "{again}");
    assert_eq!(world.baton(&["run", "shop", "note", "-i", "text=second", "--yes"]).code, 0);
    assert_eq!(world.show("shop-2")["steps"][0]["tasks"][0]["state"], "unchanged");
    let runs = world.json(&["runs", "shop"]);
    let names: Vec<&str> = runs.as_array().expect("a list").iter().filter_map(|run| run["id"].as_str()).collect();
    assert_eq!(names, ["shop-2", "shop-1"]);
    let status = world.json(&["status"]);
    let group = &status["groups"][0];
    assert_eq!((&group["primary"], &group["epoch"], &group["revision"]), (&"a".into(), &1.into(), &1.into()));
    assert_eq!(status["cluster"]["members"].as_array().map(Vec::len), Some(3));
}

fn assert_exit_codes_reflect_outcome(world: &TestInstallation) {
    define(world, &[("note", NOTE), ("broken", FAILING_RUNBOOK)]);
    let usage = world.baton(&["frobnicate"]);
    assert_eq!(usage.code, 2, "{usage:?}");
    let file = world.write("wrong.yaml", "group: wrong\nprimery: a\n");
    let wrong = world.baton(&["apply", &file.display().to_string()]);
    assert_eq!(wrong.code, 2, "{wrong:?}");
    assert!(format!("{}{}", wrong.stdout, wrong.stderr).contains("wrong.yaml:2:1"), "{wrong:?}");
    world.baton(&["run", "shop", "note", "--yes"]).assert_refused("BTN-0130", &["text", "-i name=value"]);
    world.baton(&["run", "shop", "note", "-i", "text=x"]).assert_refused("BTN-0807", &["--yes"]);
    world.baton(&["show", "shop-9"]).assert_error(4, "BTN-0111", &["shop-9", "baton runs"]);
    world.baton(&["plan", "nothing", "note"]).assert_error(4, "BTN-0110", &["nothing", "shop"]);
    world.baton(&["plan", "shop", "nothing"]).assert_error(4, "BTN-01", &["nothing", "note"]);

    let halted = world.baton(&["run", "shop", "broken", "--yes"]);
    assert_eq!(halted.code, 3, "{halted:?}");
    assert_eq!(world.baton(&["watch", "shop-3"]).code, 3);
    let view = world.show("shop-3");
    let task = &view["steps"][0]["tasks"][0];
    assert_eq!((&task["state"], &task["fault"]["code"]), (&"failed".into(), &"BTN-0533".into()), "{view}");
    assert!(task["output"]["head"].as_str().expect("output").contains("it went wrong"), "{view}");
    let output = world.baton(&["output", "shop-3", "1", "app1"]);
    assert!(output.code == 0 && output.stdout.contains("it went wrong"), "{output:?}");
    world.baton(&["abort", "shop-3"]).assert_refused("BTN-0122", &["--reason"]);
    let aborted = world.baton(&["abort", "shop-3", "--reason", "a test", "--watch"]);
    assert_eq!(aborted.code, 1, "{aborted:?}");

    let document = world.baton(&["-o", "json", "show", "shop-9"]);
    let error: serde_json::Value = serde_json::from_str(&document.stderr).expect("a document");
    assert_eq!((document.code, &error["error"]["code"]), (4, &"BTN-0111".into()), "{document:?}");
}
