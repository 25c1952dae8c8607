//! The steps with which an administrator sets up a group by discovery.

use std::{env, fs, path::PathBuf, process::Command, thread};

use baton_lab::{cluster::TestBatonCluster, group_file::LabGroupFile, processes::TestProcessRegistry};
use baton_model::yaml;
use baton_system_tests::{CommandOutput, WAIT_TIMEOUT, eventually};
use serde_json::Value;

const ISOLATED_VARIABLE: &str = "BATON_TEST_OWN_PIDS";

/// Runs the current test again in a PID namespace, because discovery inspects every PostgreSQL server that it can see.
pub fn run_isolated(test: impl Future<Output = ()>) {
    if env::var_os(ISOLATED_VARIABLE).is_some() {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        return runtime.worker_threads(2).enable_all().build().expect("a runtime").block_on(test);
    }
    let name = thread::current().name().expect("the test's name").to_owned();
    assert!(name.starts_with("long::"), "{name} is not the name of a test");
    // The shell is the namespace's init process, and reaps orphans.
    let mut command = Command::new("unshare");
    command.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", "\"$@\"; exit $?", "sh"]);
    command.arg(env::current_exe().expect("the test's program")).args([&name, "--exact", "--nocapture"]);
    assert!(command.env(ISOLATED_VARIABLE, "1").status().expect("unshare starts").success());
}

pub fn replace_policy(cluster: &mut TestBatonCluster, registry: &TestProcessRegistry, host: &str, policy: &str) {
    fs::write(policy_path(cluster, host), policy).expect("the policy is written");
    cluster.kill_agent(host);
    eventually("the coordinators notice that the agent is gone", || {
        cluster.wait_for_agents(&[host], std::time::Duration::ZERO).map_or(Ok(()), |()| Err(host.to_owned()))
    });
    cluster.start_agent(registry, host).expect("the agent starts");
    cluster.wait_for_agents(&[host], WAIT_TIMEOUT).expect("the agent connects");
}

fn policy_path(cluster: &TestBatonCluster, host: &str) -> PathBuf {
    cluster.directory().join(host).join("policy.toml")
}

/// Removes the lab's own group, and adds `discovery = true` to the policies of its database hosts.
pub fn prepare_site(cluster: &mut TestBatonCluster, registry: &TestProcessRegistry, group: &str, hosts: &[&str]) {
    cluster.json(&["remove", group, "--yes", "--reason", "a test"]).expect("the group is removed");
    for host in hosts {
        let policy = fs::read_to_string(policy_path(cluster, host)).expect("a policy");
        replace_policy(cluster, registry, host, &format!("discovery = true\n{policy}"));
    }
}

/// The result of one `baton init`.
pub struct WrittenGroup {
    pub name: String,
    pub directory: tempfile::TempDir,
    pub messages: String,
    pub text: String,
    pub values: Value,
}

impl WrittenGroup {
    /// Names the group after its first host. Each host is a name and the address of its server.
    pub fn init(cluster: &TestBatonCluster, product: &str, hosts: &[(&str, String)], options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let name = format!("found-{}", hosts[0].0);
        let mut command = cluster.command(&["init", product, "--group", &name, "--to"]);
        command.arg(directory.path()).args(hosts.iter().map(|(host, address)| format!("{host}={address}")));
        let output = CommandOutput::of(command.args(options).output().expect("baton starts"));
        assert_eq!(output.code, 0, "{}", output.stderr);
        let text = fs::read_to_string(directory.path().join(format!("{name}.yaml"))).expect("a group file");
        eprintln!("{}{text}", output.stderr);
        let values = yaml::parse("found.yaml", &text).expect("valid YAML").to_json();
        Self { name, directory, messages: output.stdout + &output.stderr, text, values }
    }

    /// Merges `additions` into the file, applies it, and waits until the standby is ready.
    pub fn complete_and_apply(&self, cluster: &TestBatonCluster, additions: &str, standby: &str) {
        let file = LabGroupFile::new(self.directory.path().join(format!("{}.yaml", self.name)));
        file.apply_overrides(cluster, additions).expect("the group is applied");
        eventually("the standby is ready", || {
            let status = cluster.json(&["status", &self.name]).map_err(|error| format!("{error:#}"))?;
            let member = status["members"].as_array().into_iter().flatten().find(|member| member["name"] == standby);
            let replication = &member.expect("the standby is a member")["replication"];
            if replication["assessment"] == "ready" { Ok(()) } else { Err(replication.to_string()) }
        });
    }
}
