//! A cluster with two agents and a sample group whose files are adapted to this machine.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use baton_lab::{cluster::TestAgentConfig, processes::TestChildProcess};
use baton_system_tests::{CommandOutput, TestInstallation, eventually};
use rustix::process::Signal;
use serde_json::Value;

pub const PASSWORD: &str = "sample-password";

/// A Baton cluster that manages one of the shipped sample groups. The group's two members have the indexes 0 and 1.
/// Each member's server listens at its own loopback address.
pub struct ExampleGroupFixture {
    pub world: TestInstallation,
    pub name: &'static str,
    pub members: [&'static str; 2],
    hosts: [String; 2],
    directory: PathBuf,
}

impl ExampleGroupFixture {
    /// Starts the agents with empty policies. The group is not applied yet.
    pub fn start(directory: PathBuf, name: &'static str, members: [&'static str; 2], hosts: [&str; 2]) -> Self {
        let mut group =
            Self { world: TestInstallation::start(&[]), name, members, hosts: hosts.map(str::to_owned), directory };
        let setting = TestAgentConfig {
            secrets: BTreeMap::from(
                ["mariadb", "mysql", "redis"].map(|secret| (secret.to_owned(), PASSWORD.to_owned())),
            ),
            extra_tables: "[watchdog]\nmode = \"off\"\n".to_owned(),
            ..TestAgentConfig::default()
        };
        for host in hosts {
            group.world.cluster.add_agent(&group.world.registry, host, &setting).expect("an agent");
        }
        group.world.wait_for_agents(&hosts);
        group
    }

    fn shipped(&self, file: &str) -> String {
        fs::read_to_string(self.directory.join(file)).expect("a shipped file")
    }

    pub fn address(&self, member: usize) -> String {
        let coordinator = self.world.cluster.coordinator_address(0).ip().to_string();
        let (network, _) = coordinator.rsplit_once('.').expect("an IPv4 address");
        format!("{network}.{}", member + 1)
    }

    /// Applies the sample's group file and the named runbooks, under their generated policies. The files are first edited to use this machine's
    /// addresses, and each text pair in `replacements` is substituted.
    pub fn apply(&self, runbooks: &[&str], replacements: &[(&str, &str)]) {
        for file in ["group"].iter().chain(runbooks).map(|name| format!("{name}.yaml")) {
            let text = self.shipped(&file).replace("10.0.0.11", &self.address(0));
            let text = text.replace("10.0.0.12", &self.address(1)).replace("every: 5s", "every: 1s");
            let text = text.replace("exclusive: true", "exclusive: true\n    every: 500ms");
            self.world.write(&file, &replacements.iter().fold(text, |text, (from, to)| text.replace(from, to)));
        }
        self.install_policies();
        self.world.apply("group");
    }

    fn install_policies(&self) {
        let file = self.world.path("group.yaml").display().to_string();
        for host in &self.hosts {
            let policy = self.world.baton(&["policy", &file, "--host", host]);
            assert_eq!(policy.code, 0, "{policy:?}");
            fs::write(self.world.cluster.agent_directory(host).join("policy.toml"), policy.stdout).expect("written");
            // An agent that is down reads the file when it starts.
            self.world.cluster.signal_agent(host, Signal::HUP);
        }
    }

    pub fn start_server(&self, member: usize, command: std::process::Command) -> TestChildProcess {
        let name = format!("server{member}");
        TestChildProcess::start(&self.world.registry, &name, None, command, &self.world.path(&format!("{name}.log")))
            .expect("the server is installed; tests/run does so")
    }

    pub fn status(&self) -> Value {
        self.world.json(&["status", self.name])
    }

    pub fn primary(&self) -> usize {
        let status = self.status();
        self.members.iter().position(|member| status["primary"] == *member).expect("a member")
    }

    pub fn newest_run(&self) -> Value {
        self.world.json(&["runs", self.name])[0]["id"].clone()
    }

    /// Waits until `baton status` shows the member's replication in the state `assessment`, such as `ready`. The reason
    /// shown must contain `reason`.
    pub fn wait_for_assessment(&self, member: usize, assessment: &str, reason: &str) {
        eventually(&format!("{} is {assessment}: {reason}", self.members[member]), || {
            let replication = self.status()["members"][member]["replication"].take();
            let has_reason = replication["reason"].as_str().unwrap_or_default().contains(reason);
            if replication["assessment"] == assessment && has_reason { Ok(()) } else { Err(replication.to_string()) }
        });
    }

    /// Waits until the group has the alert `GROUP/subject`.
    pub fn wait_for_alert(&self, subject: &str) {
        let key = format!("{}/{subject}", self.name);
        eventually(&format!("the alert {key}"), || {
            let alerts = self.status()["matters"].take();
            let found = alerts.as_array().into_iter().flatten().any(|alert| alert["key"] == key);
            if found { Ok(()) } else { Err(alerts.to_string()) }
        });
    }

    pub fn wait_until_healthy(&self) {
        self.wait_for_assessment(1 - self.primary(), "ready", "");
        eventually("the group has no alert", || {
            let alerts = self.status()["matters"].take();
            // Ignore two alerts that stay open after the group has recovered. One reports that a runbook could not run,
            // and is rechecked only once a minute. The other reports that an agent stopped a service.
            let is_current = |alert: &Value| {
                alert["key"].as_str().is_some_and(|key| !key.contains("/ready") && !key.contains("/stopped"))
            };
            if alerts.as_array().into_iter().flatten().any(is_current) { Err(alerts.to_string()) } else { Ok(()) }
        });
    }

    pub fn switchover(&self) -> CommandOutput {
        self.world.baton(&["switchover", self.name, "--yes"])
    }

    pub fn failover(&self) -> CommandOutput {
        self.world.baton(&["failover", self.name, "--yes"])
    }

    pub fn failover_accepting_loss(&self) -> CommandOutput {
        self.world.baton(&["failover", self.name, "--yes", &format!("--accept-data-loss={}", self.name)])
    }

    pub fn rejoin(&self, member: usize) -> CommandOutput {
        self.world.baton(&["run", self.name, "rejoin", "--yes", "-i", &format!("member={}", self.members[member])])
    }

    /// Returns the contents of the files with this name prefix, oldest first.
    pub fn saved_files(&self, prefix: &str) -> Vec<String> {
        let files = fs::read_dir(self.world.path("")).expect("a folder").flatten();
        let files = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
        let read = |path: &Path| String::from_utf8_lossy(&fs::read(path).expect("a saved file")).into_owned();
        let sorted: BTreeMap<_, _> = files.map(|file| (file.file_name(), read(&file.path()))).collect();
        sorted.into_values().collect()
    }
}

#[track_caller]
pub fn assert_exit(output: &CommandOutput, code: i32) {
    assert_eq!(output.code, code, "{}{}", output.stdout, output.stderr);
}
