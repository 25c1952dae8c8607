//! Test cases for power fencing, with a fence agent that keeps its host's state in a file.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt as _, path::Path};

use async_trait::async_trait;
use baton_model::{outcome::TaskOutcome, time::TimeSpan};
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    power_off_is_idempotent("fence.off", "fence.status");
}

/// Like a real one, it reads its options from standard input only if it has no arguments.
const FENCE_AGENT: &str = r#"#!/bin/sh
[ $# = 0 ] || exit 1
options=$(cat)
state=$(echo "$options" | sed -n 's/^status_file=//p')
echo "$options" | grep -q '^password=.' && [ -e "$state" ] || exit 1
case $options in
*action=off) echo off >"$state" ;;
*action=status) [ "$(cat "$state")" = on ] || exit 2 ;;
*) exit 1 ;;
esac
"#;

struct PowerFixture(tempfile::TempDir);

impl PowerFixture {
    fn new(state: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let program = directory.path().join("fence_test");
        fs::write(&program, FENCE_AGENT).expect("written");
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("permissions");
        fs::write(directory.path().join("state"), state).expect("written");
        Self(directory)
    }

    fn params(&self, port: u16) -> Value {
        let argv = ["{}/fence_test", "--status-file={}/state"];
        let argv = argv.map(|word| word.replace("{}", &self.0.path().display().to_string()));
        json!({ "device": { "argv": argv, "password": "word", "host": "db1", "address": "127.0.0.1", "port": port } })
    }
}

#[async_trait]
impl SystemUnderTest for PowerFixture {
    async fn snapshot(&self, _: &Path) -> String {
        fs::read_to_string(self.0.path().join("state")).unwrap_or_default()
    }

    async fn undo(&self) {
        fs::write(self.0.path().join("state"), "on").expect("written");
    }

    async fn inject_failure(&self) {
        fs::remove_file(self.0.path().join("state")).expect("removed");
    }
}

async fn power_off_is_idempotent(off: &'static str, status: &'static str) {
    let (agent, fixture) = (CrashableAgent::new(), PowerFixture::new("on"));
    let closed_port = 1;
    let params = fixture.params(closed_port);
    agent.test_change(off, params.clone(), ActionUndoMethod::RestoreFixture, &fixture).await;
    agent.test_check(status, params, TimeSpan::from_secs(5), &fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn device_that_said_off_for_a_responding_host_is_no_fence() {
    let (agent, fixture) = (CrashableAgent::new(), PowerFixture::new("off"));
    let host = TcpListener::bind("127.0.0.1:0").expect("a port");
    let params = fixture.params(host.local_addr().expect("an address").port());
    agent.next_run();
    assert_eq!(agent.perform("1", "fence.status", &params).await.data["wrong_device_of"], "db1");

    drop(host);
    assert_eq!(agent.perform("2", "fence.off", &params).await.outcome, TaskOutcome::Failed);

    fixture.undo().await;
    assert_eq!(agent.perform("3", "fence.off", &params).await.outcome, TaskOutcome::Changed);
}
