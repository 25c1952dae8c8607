//! Test fixture for disaster recovery: a cluster that manages one primary-only service, with helpers that run the
//! procedures in `docs/how-to/disaster-recovery.md`.

use std::{fs, path::PathBuf, process::Command};

use baton_lab::{cluster::BatonBinaries, namespaces::clocks::FakeClocks};
use baton_system_tests::{
    TestInstallation, eventually,
    manual::{DISASTER_RECOVERY, DocumentedCommand, procedure},
    world::CommandOutput,
};
use serde_json::Value;

const HOSTS: [&str; 2] = ["db1", "db2"];
/// The script of the test service. The service counts as running on a host while that host's `serves` file exists.
const SERVICE: &str = r#"file="$(dirname "$0")/serves.$2"
case $1 in
start) touch "$file" ;;
stop) rm -f "$file" ;;
status) [ -e "$file" ] || { echo stopped; exit 3; } ;;
esac
"#;
const GROUP: &str = r#"group: shop
stateless: true
primary: a
members: { a: { hosts: { app: db1 } }, b: { hosts: { app: db2 } } }
hosts: { db1: { address: 127.0.0.1, vars: { me: db1 } }, db2: { address: 127.0.0.1, vars: { me: db2 } } }
lease: 6s
components:
  app:
    on: app
    exclusive: true
    every: 1s
    probe: { command: { argv: [/bin/sh, SERVICE, status, "${host.vars.me}"], stopped: "output.contains('stopped')" } }
    stop: { exec.run: { argv: [/bin/sh, SERVICE, stop, "${host.vars.me}"], repeatable: true } }
runbooks: { switchover: switchover.yaml, failover: failover.yaml, rejoin: rejoin.yaml, start: start.yaml }
"#;
const SWITCHOVER: &str = r#"runbook: switchover
steps:
  - { name: Stop, on: old.app, exec.run: { argv: [/bin/sh, SERVICE, stop, "${host.vars.me}"], repeatable: true } }
  - role.transfer: { detach_old: false }
  - { name: Start, on: new.app, exec.run: { argv: [/bin/sh, SERVICE, start, "${host.vars.me}"], repeatable: true } }
"#;
const FAILOVER: &str = r#"runbook: failover
kind: forced
steps:
  - name: Stop
    on: old.app
    unreachable: skip
    exec.run: { argv: [/bin/sh, SERVICE, stop, "${host.vars.me}"], repeatable: true }
  - role.transfer: {}
  - { name: Start, on: new.app, exec.run: { argv: [/bin/sh, SERVICE, start, "${host.vars.me}"], repeatable: true } }
"#;
const REJOIN: &str = r#"runbook: rejoin
inputs: { member: { type: member, required: true } }
steps:
  - role.rejoined: { member: "${input.member}" }
"#;
const START: &str = r#"runbook: start
kind: maintenance
steps:
  - { name: Start, on: old.app, exec.run: { argv: [/bin/sh, SERVICE, start, "${host.vars.me}"], repeatable: true } }
"#;

pub struct RecoveryTestCluster {
    pub world: TestInstallation,
}

impl RecoveryTestCluster {
    /// Starts the cluster with the service running on member a.
    pub fn start() -> Self {
        let world = TestInstallation::start(&HOSTS);
        let service = world.write("service.sh", SERVICE).display().to_string();
        let runbooks = [("switchover", SWITCHOVER), ("failover", FAILOVER), ("rejoin", REJOIN), ("start", START)];
        for (name, text) in [("shop", GROUP)].into_iter().chain(runbooks) {
            world.write(&format!("{name}.yaml"), &text.replace("SERVICE", &service));
        }
        world.apply("shop");
        let site = Self { world };
        site.operator("baton run shop start");
        site
    }

    /// Runs a command in the operator's directory, with the flag that skips its confirmation prompt.
    pub fn try_operator(&self, line: &str) -> CommandOutput {
        let asks = |verbs: &[&str]| verbs.iter().any(|verb| line.starts_with(&format!("baton {verb} ")));
        let confirmation = match () {
            () if asks(&["cluster force-quorum", "cluster recover"]) => "--cluster baton",
            () if asks(&["cluster add", "cluster replace", "run", "switchover", "failover"]) => "--yes",
            () => "",
        };
        self.shell(&format!("{line} {confirmation}"))
    }

    /// Retries an operator command until it succeeds, because coordinators and agents need a moment to reconnect.
    pub fn operator(&self, line: &str) -> CommandOutput {
        eventually(line, || {
            let output = self.try_operator(line);
            if output.code == 0 { Ok(output) } else { Err(format!("{output:?}")) }
        })
    }

    fn shell(&self, line: &str) -> CommandOutput {
        let programs = BatonBinaries::locate().expect("the programs are built").baton;
        let path = format!("{}:/usr/bin:/bin", programs.parent().expect("a parent directory").display());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(self.world.path(""));
        command.envs(self.world.cluster.environment()).env("PATH", path);
        CommandOutput::of(command.output().expect("the shell runs"))
    }

    /// Runs the commands listed under `heading` in `docs/how-to/disaster-recovery.md`.
    pub fn follow_manual_section(&mut self, heading: &str) {
        self.run_commands(procedure(DISASTER_RECOVERY, heading));
    }

    pub fn run_commands(&mut self, commands: Vec<DocumentedCommand>) {
        for DocumentedCommand { text, machines } in commands {
            if machines.is_empty() {
                self.operator(&text);
            }
            for machine in &machines {
                if HOSTS.contains(&machine.as_str()) {
                    self.on_host(machine, &text);
                } else {
                    self.on_coordinator(machine, &text);
                }
            }
        }
    }

    fn on_host(&mut self, host: &str, line: &str) {
        match line {
            "sudo systemctl stop baton-agent" => self.world.cluster.kill_agent(host),
            "sudo systemctl start baton-agent" => {
                self.world.cluster.start_agent(&self.world.registry, host).expect("started");
            }
            _ => {
                let state = self.world.cluster.agent_directory(host).join("state").display().to_string();
                self.run_locally(&line.replace("/var/lib/baton-agent", &state));
            }
        }
    }

    fn run_locally(&self, line: &str) {
        let output = self.shell(&line.replace("sudo ", ""));
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }

    /// Returns a handle that sets the wall clocks of coordinators running under libfaketime.
    pub fn clocks(&self) -> FakeClocks {
        FakeClocks::new(crate::clocks::faketime_library(), self.world.root().to_owned())
    }

    /// Runs a command from the manual, mapping systemd commands and package paths to the test's processes and
    /// directories.
    pub fn on_coordinator(&mut self, name: &str, line: &str) {
        let data = self.data(name).display().to_string();
        let config = self.data(name).with_file_name("coordinator.toml").display().to_string();
        let directory = self.world.cluster.coordinator_directory(coordinator_index(name)).display().to_string();
        let local = line.replace("/var/lib/baton-coordinator", &data).replace("/etc/baton", &directory);
        let local = match line {
            "sudo systemctl stop baton-coordinator" => return self.kill(&[name]),
            "sudo systemctl start baton-coordinator" => return self.start_coordinators(&[name]),
            "sudo systemctl restart baton-coordinator" => {
                self.kill(&[name]);
                return self.start_coordinators(&[name]);
            }
            "sudo chronyc makestep" => return self.clocks().set(name, "+0").expect("the clock is set"),
            // This command from the manual adds `--bootstrap` to the coordinator's options. Skip it, because the test
            // environment always starts c1 with that flag.
            "echo BATON_OPTIONS=--bootstrap > /etc/default/baton-coordinator" => return assert_eq!(name, "c1"),
            _ => local
                .replace("sudo -u baton baton-coordinator", &format!("baton-coordinator --config {config}"))
                .replace("-o baton -g baton ", ""),
        };
        self.run_locally(&local);
    }

    pub fn data(&self, name: &str) -> PathBuf {
        self.world.cluster.coordinator_directory(coordinator_index(name)).join("data")
    }

    pub fn kill(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.world.cluster.kill_coordinator(coordinator_index(name)));
    }

    pub fn start_coordinators(&mut self, names: &[&str]) {
        for name in names {
            self.world.cluster.start_coordinator(&self.world.registry, coordinator_index(name)).expect("started");
        }
    }

    pub fn lose_disks(&mut self, names: &[&str]) {
        self.kill(names);
        names.iter().for_each(|name| fs::remove_dir_all(self.data(name)).expect("removed"));
    }

    /// Kills the coordinators and copies their data directories.
    pub fn snapshot(&mut self, names: &[&str]) {
        self.kill(names);
        names.iter().for_each(|name| {
            self.on_coordinator(name, "cp -a /var/lib/baton-coordinator /var/lib/baton-coordinator.snapshot")
        });
    }

    /// Kills the coordinators and restores their data directories from the copies made by `snapshot`.
    pub fn revert(&mut self, names: &[&str]) {
        self.lose_disks(names);
        names.iter().for_each(|name| {
            self.on_coordinator(name, "cp -a /var/lib/baton-coordinator.snapshot /var/lib/baton-coordinator")
        });
    }

    pub fn serving(&self) -> Vec<&'static str> {
        HOSTS.into_iter().filter(|host| self.world.path(&format!("serves.{host}")).exists()).collect()
    }

    /// Switches the primary role over to member b. Returns when all running coordinators have the switchover in their
    /// Raft logs.
    pub fn switch_over(&self) {
        self.operator("baton switchover shop --reason test");
        assert_eq!(self.serving(), ["db2"]);
        self.wait_for_replication();
    }

    pub fn wait_for_replication(&self) {
        self.wait_for_status("the log is replicated", |status| {
            let cluster = &status["cluster"];
            let mut members = cluster["members"].as_array().into_iter().flatten();
            members.all(|member| member["silent"] == true || member["matched"].as_u64() >= cluster["applied"].as_u64())
        });
    }

    pub fn wait_for_status(&self, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(description, || {
            let status = self.world.cluster.json(&["status"]).map_err(|error| format!("{error:#}"))?;
            if condition(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    /// Waits for the alert with this key, and returns it.
    pub fn wait_for_alert(&self, key: &str) -> Value {
        let find = |status: &Value| status["matters"].as_array()?.iter().find(|alert| alert["key"] == key).cloned();
        find(&self.wait_for_status(key, |status| find(status).is_some())).expect("the awaited alert is in the status")
    }

    /// Asserts that member b is serving and is reported as primary, that three coordinators are voters, and that no
    /// alert is critical.
    pub fn assert_healthy_on_b(&self) {
        let status = self.wait_for_status("a healthy cluster", |status| {
            let mut members = status["cluster"]["members"].as_array().into_iter().flatten();
            let mut alerts = status["matters"].as_array().into_iter().flatten();
            members.all(|member| ["spare", "silent", "apart", "diverged"].iter().all(|key| member[key].is_null()))
                && alerts.all(|alert| alert["grade"] != "critical")
        });
        assert_eq!(status["cluster"]["members"].as_array().map(Vec::len), Some(3), "{status}");
        assert_eq!(status["groups"][0]["primary"], "b", "{status}");
        assert_eq!(self.serving(), ["db2"]);
    }
}

fn coordinator_index(name: &str) -> usize {
    name.trim_start_matches('c').parse::<usize>().expect("a coordinator's name") - 1
}
