//! Runs `baton-agent self-test` on this machine, against a temporary product settings file.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use serde_json::Value;

const GROUP: &str = "group: dm
product: teradata-data-mover
primary: a
members: { a: { hosts: { daemon: dm1 } }, b: { hosts: { daemon: dm2 } } }
hosts: { dm1: { address: 127.0.0.1 }, dm2: { address: 127.0.0.2 } }
";

#[test]
fn self_test_writes_redacted_report_and_prints_warnings() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name);
    fs::write(path("daemon.properties"), "# mine\n\njobs.max=20\ndb.password=hunter2\n").expect("written");
    let vars = format!(
        "vars: {{ services: {{ daemon: no-such-daemon }}, daemon_properties: {:?} }}",
        path("daemon.properties")
    );
    fs::write(path("site.yaml"), format!("{GROUP}{vars}\n")).expect("written");
    let run = |more: &[&str]| {
        let mut agent = Command::new(env!("CARGO_BIN_EXE_baton-agent"));
        // The file `agent.toml` does not exist. This simulates a host on which the agent is not installed yet.
        agent.arg("--config").arg(path("agent.toml")).args(["self-test", "teradata-data-mover", "--group"]);
        let output = agent.arg(path("site.yaml")).args(more).current_dir(directory.path()).output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let (succeeded, printed) = run(&["--host", "dm1", "--to", "answers.json"]);
    assert!(succeeded && printed.contains("answers.json"), "{printed}");
    for warning in
        ["settings of the daemon: the daemon's settings have no broker.url", "service of no-such-daemon: BTN-05"]
    {
        assert!(printed.contains(warning), "no {warning:?} in\n{printed}");
    }
    let mode = fs::metadata(path("answers.json")).expect("the report file exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let text = fs::read_to_string(path("answers.json")).expect("read");
    assert!(!text.contains("hunter2"), "{text}");
    let report: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!((&report["evidence"], &report["host"]), (&1.into(), &"dm1".into()));
    let answers = report["answers"].as_array().expect("answers");
    let settings =
        answers.iter().find(|answer| answer["question"] == "settings of the daemon").expect("the settings check ran");
    assert_eq!(settings["found"]["output"], "jobs.max=20\ndb.password=[hidden]");

    let (succeeded, printed) = run(&["--host", "dm9"]);
    assert!(!succeeded && printed.contains("BTN-0482") && printed.contains("dm1, dm2"), "{printed}");
}
