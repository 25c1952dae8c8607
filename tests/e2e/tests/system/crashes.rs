//! Kills all processes at every kind of step. Each time the run must resume automatically and reach the same result,
//! and no effect may be applied twice.
//!
//! The runbook's commands block midway until the test releases them, so the kill happens at that point.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
    world::format_run,
};
use serde_json::Value;

/// The point in the run at which the processes are killed. The variants follow the sequence of the runbook's steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CrashPointInRun {
    /// Step 1: midway through `exec.run` on the old database host.
    Program,
    /// The test has just unblocked step 1. Step 2, `file.line`, is being dispatched, executed or reported.
    File,
    /// Step 3 waits for confirmation.
    Confirm,
    /// Step 4: midway through two parallel steps on two hosts.
    Together,
    /// The test has just unblocked step 4, so step 5 is transferring the primary role at about this time.
    Transfer,
    /// Midway through step 6 on the new database host, after the role has moved.
    AfterTransfer,
    /// Step 7 targets a host whose agent never connects. The run is waiting until that host is declared unreachable.
    Unreachable,
}

fn runbook() -> String {
    format!(
        "runbook: switchover
inputs: {{ tag: {{ type: string, required: true }}, ghost: {{ type: boolean, default: false }} }}
steps:
  - name: Stop the old one
    {}  - name: Enter the list
    on: app
    file.line: {{ path: \"${{vars.files}}/list\", line: \"${{input.tag}}\" }}
  - confirm: Is everybody out?
  - together:
      - name: Application
        {}      - name: New database
        {}  - role.transfer: {{}}
  - name: Start the new one
    {}  - name: Tell the ghost
    when: input.ghost
    on: ghosts
    unreachable: skip
    exec.run: {{ argv: [/bin/sh, -c, 'exit 1'] }}
",
        gate("old.database", "${input.tag}.1"),
        gate("app", "${input.tag}.4a").replace("\n    ", "\n        "),
        gate("new.database", "${input.tag}.4n").replace("\n    ", "\n        "),
        gate("new.database", "${input.tag}.6"),
    )
}

/// Returns the runbook step that targets a host whose agent never connects.
fn unreachable_step(view: &Value) -> &Value {
    let steps = view["steps"].as_array().expect("steps");
    steps.iter().find(|step| step["id"] == "7").expect("a step")
}

/// One switchover run during which the test kills all processes once, at the point `at`.
struct SwitchoverCrashTest<'a> {
    world: &'a mut TestInstallation,
    tag: String,
    at: CrashPointInRun,
    /// The member that becomes primary.
    to: &'static str,
}

impl SwitchoverCrashTest<'_> {
    fn gate(&self, step: &str) -> String {
        format!("{}.{step}", self.tag)
    }

    /// Waits until the run reaches the given blocking steps, and then releases them. If this test injects its crash at
    /// the point `at`, their commands take effect while all processes are down.
    fn pass_gates(&mut self, at: CrashPointInRun, steps: &[&str]) {
        let names: Vec<String> = steps.iter().map(|step| self.gate(step)).collect();
        names.iter().for_each(|gate| self.world.wait_for_gate(gate, 1));
        if at != self.at {
            names.iter().for_each(|gate| self.world.release(gate));
            return;
        }

        self.kill();
        names.iter().for_each(|gate| self.world.release(gate));
        for gate in &names {
            eventually("the orphaned command takes effect", || match self.world.effects(gate) {
                0 => Err(format!("none of {gate}")),
                _ => Ok(()),
            });
        }
        self.restart();
    }

    /// Kills and restarts all processes if this test injects its crash at the point `at`. Used at points where no step
    /// is blocked.
    fn kill_if_at(&mut self, at: CrashPointInRun) {
        if at == self.at {
            self.kill();
            self.restart();
        }
    }

    fn kill(&mut self) {
        let cluster = &mut self.world.cluster;
        (0..cluster.coordinator_count()).for_each(|number| cluster.kill_coordinator(number));
        HOSTS.iter().for_each(|host| cluster.kill_agent(host));
    }

    fn restart(&mut self) {
        let world = &mut *self.world;
        let (cluster, registry) = (&mut world.cluster, &world.registry);
        for number in 0..cluster.coordinator_count() {
            cluster.start_coordinator(registry, number).expect("started");
        }
        HOSTS.iter().for_each(|host| cluster.start_agent(registry, host).expect("started"));
    }

    fn run(mut self) {
        let to = self.to;
        let epoch = self.world.json(&["status"])["groups"][0]["epoch"].as_u64().expect("an epoch");
        let ghost = self.at == CrashPointInRun::Unreachable;
        let (tag, ghost_input) = (format!("tag={}", self.tag), format!("ghost={ghost}"));
        let run = self.world.start_run(&["switchover", "shop", "--to", to, "-i", &tag, "-i", &ghost_input]);

        self.pass_gates(CrashPointInRun::Program, &["1"]);
        self.kill_if_at(CrashPointInRun::File);
        self.world.wait_for_run(&run, "waits for confirmation", |view| view["steps"][2]["state"] == "waiting");
        self.kill_if_at(CrashPointInRun::Confirm);
        let output = self.world.baton(&["confirm", &run]);
        assert_eq!(output.code, 0, "{output:?}");
        self.pass_gates(CrashPointInRun::Together, &["4a", "4n"]);
        self.kill_if_at(CrashPointInRun::Transfer);
        self.pass_gates(CrashPointInRun::AfterTransfer, &["6"]);
        if ghost {
            self.world.wait_for_run(&run, "waits for the unreachable host", |view| {
                unreachable_step(view)["state"] == "running"
            });
        }
        self.kill_if_at(CrashPointInRun::Unreachable);

        let view = self.world.wait_for_end(&run, "succeeded");
        self.verify(&view, to, epoch);
        self.world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
        self.world.wait_for_agents(&HOSTS);
    }

    fn verify(&self, view: &Value, to: &str, epoch: u64) {
        let case = format!("at {:?}: {}", self.at, format_run(view));
        for step in ["1", "4a", "4n", "6"] {
            assert_eq!(self.world.effects(&self.gate(step)), 1, "effects of {step}; {case}");
        }
        let list = self.world.read("list");
        assert_eq!(list.lines().filter(|line| **line == self.tag).count(), 1, "{list:?}; {case}");
        let group = &self.world.json(&["status"])["groups"][0];
        assert_eq!((&group["primary"], group["epoch"].as_u64()), (&to.into(), Some(epoch + 1)), "{case}");
        let tasks =
            view["steps"].as_array().expect("steps").iter().flat_map(|step| step["tasks"].as_array().expect("tasks"));
        for task in tasks {
            let skipped = task["state"] == "skipped";
            assert!(skipped || task["attempt"] == 1, "expected the first attempt, not a retry; {case}");
        }
        if self.at == CrashPointInRun::Unreachable {
            let note = unreachable_step(view)["tasks"][0]["summary"].as_str().expect("a summary");
            assert!(note.contains("no session with"), "{note}; {case}");
        }
    }
}

#[test]
fn switchover_survives_full_cluster_crash_at_each_step() {
    use CrashPointInRun::{AfterTransfer, Confirm, File, Program, Together, Transfer, Unreachable};

    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("switchover", &runbook())]);
    world.write("list", "");
    for (number, at) in [Program, File, Confirm, Together, Transfer, AfterTransfer, Unreachable].into_iter().enumerate()
    {
        let to = if number % 2 == 0 { "b" } else { "a" };
        let tag = format!("{at:?}");
        SwitchoverCrashTest { world: &mut world, tag, at, to }.run();
    }
}
