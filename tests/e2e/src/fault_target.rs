//! The process that a fault is injected into: its exit status, its log, and restarting it as systemd would.
//!
//! All fault tests use this to check that the process tells the operator what is wrong. A process that exits without
//! reporting an error fails the test.

use std::{fs, process::ExitStatus};

use rustix::process::{Pid, Resource, Rlimit};

use crate::{TestInstallation, eventually};

/// The process under test: a coordinator or an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessUnderTest<'a> {
    Coordinator(usize),
    Agent(&'a str),
}

impl ProcessUnderTest<'_> {
    /// The process's complete log, across restarts.
    pub fn log(self, world: &TestInstallation) -> String {
        let path = match self {
            ProcessUnderTest::Coordinator(number) => world.cluster.coordinator_log(number).to_owned(),
            ProcessUnderTest::Agent(host) => world.cluster.agent_directory(host).join("log"),
        };
        fs::read_to_string(path).unwrap_or_default()
    }

    /// Waits for a log line after byte offset `after` that contains all the given strings, and returns it.
    pub fn wait_for_log_line(self, world: &TestInstallation, after: usize, expected: &[&str]) -> String {
        eventually(&format!("{self:?} logs {expected:?}"), || {
            let log = self.log(world);
            let found =
                log[after.min(log.len())..].lines().find(|line| expected.iter().all(|word| line.contains(word)));
            found.map(str::to_owned).ok_or_else(|| log.lines().rev().take(5).collect::<Vec<_>>().join("\n"))
        })
    }

    /// The exit status, or `None` if the process is still running.
    pub fn exit_status(self, world: &mut TestInstallation) -> Option<ExitStatus> {
        match self {
            ProcessUnderTest::Coordinator(number) => world.cluster.coordinator_exit_status(number),
            ProcessUnderTest::Agent(host) => world.cluster.agent_exit_status(host),
        }
    }

    pub fn start(self, world: &mut TestInstallation) {
        let (cluster, registry) = (&mut world.cluster, &world.registry);
        match self {
            ProcessUnderTest::Coordinator(number) => cluster.start_coordinator(registry, number).expect("started"),
            ProcessUnderTest::Agent(host) => cluster.start_agent(registry, host).expect("started"),
        }
    }

    pub fn kill(self, world: &mut TestInstallation) {
        match self {
            ProcessUnderTest::Coordinator(number) => world.cluster.kill_coordinator(number),
            ProcessUnderTest::Agent(host) => world.cluster.kill_agent(host),
        }
    }

    /// Stops the process with SIGTERM, as systemd would, and waits for it to exit.
    pub fn stop(self, world: &mut TestInstallation) -> ExitStatus {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let stopped = runtime.block_on(async {
            match self {
                ProcessUnderTest::Coordinator(number) => world.cluster.stop_coordinator(number).await,
                ProcessUnderTest::Agent(host) => world.cluster.stop_agent(host).await,
            }
        });
        stopped.expect("the process is running")
    }

    /// Waits until the process exits with an error. Returns its last log line, which must contain all the given
    /// strings.
    pub fn expect_exit_with(self, world: &mut TestInstallation, expected: &[&str]) -> String {
        let status = eventually(&format!("{self:?} exits"), || {
            let log = self.log(world);
            self.exit_status(world).ok_or_else(|| log.lines().rev().take(3).collect::<Vec<_>>().join("\n"))
        });
        let log = self.log(world);
        assert!(status.code().is_some_and(|code| code != 0), "{self:?} {status:?}: {log}");
        assert!(!log.contains("panicked"), "{log}");
        let last = log.lines().last().unwrap_or_default().to_owned();
        for word in expected {
            assert!(last.contains(word), "{word:?} not found in the last log line of {self:?}: {last}");
        }
        last
    }

    /// Restarts the process without removing the injected fault, as systemd would. The process must exit again, and its
    /// last log line must contain all the `expected` strings.
    pub fn restart_and_expect_exit_with(self, world: &mut TestInstallation, expected: &[&str]) -> String {
        self.start(world);
        self.expect_exit_with(world, expected)
    }

    /// Sets the process's open file limit. Returns the previous limit.
    pub fn limit_files(self, world: &TestInstallation, limit: u64) -> u64 {
        let process = self.process(world);
        let now = Rlimit { current: Some(limit), maximum: None };
        // Keep the hard limit and change only the soft limit, so that the test can raise it again.
        let (_, maximum) = limits(process);
        let before = rustix::process::prlimit(Pid::from_raw(process), Resource::Nofile, Rlimit { maximum, ..now });
        before.expect("its limit is set").current.unwrap_or(u64::MAX)
    }

    /// The number of open file descriptors.
    pub fn open_files(self, world: &TestInstallation) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.process(world))).expect("the process is running").count()
    }

    /// The PID of the running process.
    pub fn process(self, world: &TestInstallation) -> i32 {
        let process = match self {
            ProcessUnderTest::Coordinator(number) => world.cluster.coordinator_process(number),
            ProcessUnderTest::Agent(host) => world.cluster.agent_process(host),
        };
        process.filter(|process| process.alive()).expect("the process is running").pid
    }
}

/// The soft and hard open file limits of a process.
fn limits(process: i32) -> (Option<u64>, Option<u64>) {
    let text = fs::read_to_string(format!("/proc/{process}/limits")).expect("the process is running");
    let line = text.lines().find(|line| line.starts_with("Max open files")).expect("a limit of open files");
    let mut numbers = line.split_whitespace().skip(3).map(|word| word.parse().ok());
    (numbers.next().flatten(), numbers.next().flatten())
}
