//! The `baton` commands that these tests run, and the conditions that they wait for.

use std::{process::Output, time::Duration};

use anyhow::{Context as _, ensure};
use baton_lab::{cluster::TestBatonCluster, story::command::newest_run};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

/// The deadline of every wait. It allows for a loaded machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `baton` commands against one group, as an operator would.
#[derive(Clone, Copy)]
pub struct GroupCliRunner<'a> {
    pub cluster: &'a TestBatonCluster,
    pub group: &'a str,
}

impl GroupCliRunner<'_> {
    fn request(self, command: &[&str]) -> Output {
        self.cluster.baton(&[command, &["--yes", "--detach", "--reason", "a test"]].concat()).expect("run baton")
    }

    /// Starts a run and returns its id.
    pub fn start(self, command: &[&str]) -> String {
        let output = self.request(command);
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Asserts that the command is refused with `expected` in its message, and that no run starts.
    pub fn assert_refused(self, command: &[&str], expected: &str) {
        let before = newest_run(self.cluster, self.group).expect("the runs");
        let output = self.request(command);
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(5), "{command:?} was not refused: {message}");
        assert!(message.contains(expected), "{command:?}: no {expected:?} in: {message}");
        assert_eq!(newest_run(self.cluster, self.group).expect("the runs"), before);
    }

    /// Confirms every `confirm` step until the run finishes or halts, or until `stop` is true for one of its steps.
    pub fn follow_until(self, run: &str, stop: impl Fn(&Value) -> bool) -> Value {
        let view = poll_until(WAIT_TIMEOUT, "end of the run", || {
            let view = self.cluster.json(&["show", run])?;
            let steps = || view["steps"].as_array().into_iter().flatten();
            if steps().any(|step| step["state"] == "waiting") {
                self.cluster.json(&["confirm", run, "--reason", "a test"])?;
            }
            let settled = view["over"] == true || view["phase"] == "halted" || steps().any(&stop);
            ensure!(settled, "{}", baton_crashes::drive::summarize_run(&view));
            Ok(view)
        });
        view.unwrap_or_else(|error| panic!("{run}: {error:#}"))
    }

    /// Runs the command, and asserts the phase in which the run ends or halts.
    pub fn run_to(self, command: &[&str], phase: &str) -> Value {
        let view = self.follow_until(&self.start(command), |_| false);
        assert_eq!(view["phase"], phase, "{command:?}: {}", baton_crashes::drive::summarize_run(&view));
        view
    }

    pub fn abort(self, run: &str) {
        self.cluster.json(&["abort", run, "--reason", "a test"]).expect("aborted");
        let view = self.follow_until(run, |_| false);
        assert_eq!(view["over"], true, "{}", baton_crashes::drive::summarize_run(&view));
    }

    pub fn status(self) -> Value {
        self.cluster.json(&["status", self.group]).expect("status")
    }

    /// Waits until `baton status` shows the member's replication in the state `assessment`, such as `ready` or
    /// `lagging`. The reason shown must contain `reason`.
    pub fn wait_for_assessment(self, member: &str, assessment: &str, reason: &str) {
        let found = poll_until(WAIT_TIMEOUT, "matching assessment", || {
            let status = self.cluster.json(&["status", self.group])?;
            let entry = status["members"].as_array().into_iter().flatten().find(|entry| entry["name"] == member);
            let replication = &entry.context("no such member")?["replication"];
            let actual = replication["reason"].as_str().unwrap_or_default();
            ensure!(replication["assessment"] == assessment && actual.contains(reason), "{replication}");
            Ok(())
        });
        found.unwrap_or_else(|error| panic!("{member} is not {assessment} ({reason}): {error:#}"));
    }

    /// Waits for the alert `GROUP/key`.
    pub fn wait_for_alert(self, key: &str) {
        let key = format!("{}/{key}", self.group);
        let found = poll_until(WAIT_TIMEOUT, "matching alert", || {
            let alerts = self.cluster.json(&["status", self.group])?["matters"].take();
            ensure!(alerts.as_array().into_iter().flatten().any(|alert| alert["key"] == key.as_str()), "{alerts}");
            Ok(())
        });
        found.unwrap_or_else(|error| panic!("{key}: {error:#}"));
    }
}
