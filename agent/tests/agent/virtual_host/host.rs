//! A virtual host for agent tests, controlled from outside over its system D-Bus.
//!
//! It needs root and systemd; without them, tests report that they were skipped. This module only wraps the virtual
//! host of the test lab.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_agent::{
    action::{ActionContext, ActionContextOptions},
    policy::Policy,
    secrets::SecretStore,
    system::HostServiceEnvironment,
};
use baton_lab::virtual_host;
use baton_model::ids::TaskId;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub const LONG: Duration = Duration::from_secs(60);

pub struct VirtualHost(virtual_host::VirtualHost);

impl VirtualHost {
    pub async fn boot(units: &[(&str, &str)]) -> Option<Self> {
        if !virtual_host::is_supported() {
            return None;
        }
        // Boot on the test's own thread, because the host shuts down when that thread exits.
        let mut host = virtual_host::VirtualHost::make(None).expect("a host");
        for (name, text) in units {
            host.write(&format!("/etc/systemd/system/{name}"), text).expect("written");
        }
        host.boot().unwrap_or_else(|error| panic!("{error:#}"));
        Some(Self(host))
    }

    /// Runs one test of the current test binary inside the virtual host, so that the test sees that host's processes
    /// and systemd. Returns whether it succeeded, and its output.
    pub async fn test_inside(&self, name: &str, variable: &str) -> (bool, String) {
        let program = "/run/test";
        std::fs::copy(std::env::current_exe().expect("this program"), self.path(program)).expect("copied");
        let command = self.0.command(&["env", &format!("{variable}=1"), program, "--exact", name, "--nocapture"]);
        let ended = tokio::process::Command::new(&command[0]).args(&command[1..]).kill_on_drop(true).output();
        let ended = timeout(LONG, ended).await.expect("the test ends before the timeout").expect("it starts");
        let output = [ended.stdout, ended.stderr].concat();
        (ended.status.success(), String::from_utf8_lossy(&output).into_owned())
    }

    /// Maps a path inside the virtual host to the path seen from outside.
    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path(path)
    }

    /// The address of the virtual host's system bus.
    pub fn address(&self) -> String {
        self.0.address()
    }

    /// The command line that runs `systemctl` in the host.
    pub fn command(&self, arguments: &[&str]) -> Vec<String> {
        self.0.command(&[&["systemctl"][..], arguments].concat())
    }

    /// Runs `systemctl` in the virtual host and asserts that it succeeds.
    pub async fn systemctl(&self, arguments: &[&str]) {
        assert!(self.try_systemctl(arguments).await, "systemctl {arguments:?}");
    }

    /// Runs `systemctl` in the virtual host and returns whether it succeeded.
    pub async fn try_systemctl(&self, arguments: &[&str]) -> bool {
        let command = self.command(arguments);
        let ended = tokio::process::Command::new(&command[0]).args(&command[1..]).status();
        timeout(LONG, ended).await.expect("systemctl ends before the timeout").expect("it starts").success()
    }

    pub fn context(&self) -> ActionContext {
        self.context_with_other_units(&[])
    }

    /// Builds the action context that the agent uses when it stops a component on its own initiative. `others` lists
    /// the systemd units that belong to other groups on the host.
    pub fn context_with_other_units(&self, others: &[&str]) -> ActionContext {
        let other_groups_units = others.iter().map(|unit| (*unit).to_owned()).collect();
        context_on(
            HostServiceEnvironment {
                bus: Some(self.address()),
                other_groups_units,
                ..HostServiceEnvironment::default()
            },
            None,
        )
    }
}

/// Builds an action context for the given host. With a `task`, the action runs as a runbook step. Without one, it runs
/// on the agent's own initiative.
pub fn context_on(host: HostServiceEnvironment, task: Option<TaskId>) -> ActionContext {
    let policy = Policy::parse(Path::new("/policy"), "services = ['*']\nprograms = ['/**']").expect("a policy");
    ActionContext::new(ActionContextOptions {
        task,
        directory: None,
        run_directory: None,
        policy: Arc::new(policy),
        secrets: Arc::new(SecretStore::new(Default::default())),
        host,
        timeout: LONG,
        cancel: CancellationToken::new(),
        progress: None,
    })
    .expect("a context")
}

/// Polls until the condition holds.
pub async fn eventually(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, poll).await.unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}
