//! Tests `baton watch`: exit codes, leader failure and Ctrl-C.

use std::io::{BufRead as _, BufReader, Read as _};

use crate::{
    coordinator::{CliFixture, CliTestEnv},
    documents,
};

#[test]
fn watch_exit_code_reflects_run_state() {
    let env = CliTestEnv::new();
    for (view, code) in [
        (documents::skipped(), 0),
        (documents::rolled_back(), 1),
        (documents::halted(), 3),
        (documents::waiting(), 3),
        (documents::unknown(), 3),
    ] {
        let leader = env.coordinator(|state| state.views = vec![documents::running(), view]);
        let stderr = env.run(&[&leader], &["watch", "pom-17"]).expect(code).stderr;
        // Piped output does not list the commands that continue a stopped run, so stderr refers the user to `baton
        // show`.
        assert_eq!(stderr.contains("\"baton show pom-17\" to see the available commands."), code == 3, "{stderr}");
    }
    let leader = env.coordinator(|state| state.views = vec![documents::running(), documents::skipped()]);
    let lines = env.run(&[&leader], &["watch", "pom-17", "-o", "json"]).expect(0).stdout;
    let phases: Vec<serde_json::Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(phases.iter().map(|view| view["phase"].as_str().unwrap()).collect::<Vec<_>>(), ["running", "succeeded"]);
    let empty = env.coordinator(|_| {});
    env.run(&[&empty], &["watch", "pom-99"]).expect(4);
}

#[test]
fn watch_survives_leader_failure() {
    let env = CliTestEnv::new();
    let mut old = env.coordinator(|state| state.views = vec![documents::running()]);
    let new = env.coordinator(|state| state.redirect_to = Some(Some(old.address.clone())));
    let mut watching = env.command(&[&new, &old], &["watch", "pom-17"]).spawn().unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("pom-17 is running")));
    {
        let mut script = new.state.lock().unwrap();
        script.redirect_to = None;
        script.views = vec![documents::transferred(), documents::finished(documents::transferred(), "succeeded", "")];
    }
    old.kill();
    let rest: Vec<String> = lines.map(Result::unwrap).collect();
    assert!(rest.iter().any(|line| line.ends_with("pom-17: db2 is primary now")), "{rest:?}");
    assert!(rest.last().unwrap().ends_with("pom-17 has succeeded"), "{rest:?}");
    assert_eq!(watching.wait().unwrap().code(), Some(0));
    let mut stderr = String::new();
    watching.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert!(stderr.starts_with("Lost the connection to the coordinator; the run continues."), "{stderr}");
}

#[test]
fn ctrl_c_stops_watching_without_affecting_run() {
    let cli = CliFixture::with(|state| state.views = vec![documents::running()]);
    let mut watching = cli.command(&["watch", "pom-17"]).spawn().unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("pom-17 is running")));
    let interrupt = std::process::Command::new("kill").args(["-INT", &watching.id().to_string()]).status().unwrap();
    assert!(interrupt.success());
    assert_eq!(watching.wait().unwrap().code(), Some(130));
    let mut stderr = String::new();
    watching.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert_eq!(stderr, "Stopped watching; pom-17 continues. Watch it again with \"baton watch pom-17\".\n");
    assert!(cli.state().acts.is_empty());
}

mod slow {
    use super::*;

    #[test]
    fn watch_reports_lost_coordinators_as_connection_error_not_run_failure() {
        let env = CliTestEnv::new();
        let mut only = env.coordinator(|state| state.views = vec![documents::running()]);
        let mut watching = env.command(&[&only], &["watch", "pom-17", "--timeout", "10s"]).spawn().unwrap();
        let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().ends_with("pom-17 is running")));
        only.kill();
        assert_eq!(watching.wait().unwrap().code(), Some(6));
        let mut stderr = String::new();
        watching.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        assert!(stderr.contains("BTN-0806 cannot watch pom-17") && stderr.contains("The run continues"), "{stderr}");
    }
}
