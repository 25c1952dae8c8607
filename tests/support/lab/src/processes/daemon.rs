//! A child process that a test starts and stops directly rather than through an init script, such as a coordinator or
//! an agent.

use std::{
    fs::OpenOptions,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::{APPLIANCE_VARIABLE, PidWithStartTime, TestProcessError, TestProcessRegistry, WORLD_VARIABLE, signal};

/// A child process of a test, in its own process group. It is killed on drop.
#[derive(Debug)]
pub struct TestChildProcess {
    name: String,
    id: PidWithStartTime,
    child: Child,
    exit_status: Option<ExitStatus>,
}

impl TestChildProcess {
    /// Starts and registers the process, appending its output to `log`. Environment variables mark the process as
    /// belonging to this test environment and to `machine`, so that a simulated crash of that machine also kills the
    /// process and its descendants.
    pub fn start(
        registry: &TestProcessRegistry,
        name: &str,
        machine: Option<&str>,
        mut command: Command,
        log: &Path,
    ) -> Result<Self, TestProcessError> {
        let output = OpenOptions::new().create(true).append(true).open(log);
        let output = output.and_then(|file| Ok((file.try_clone()?, file)));
        let (stdout, stderr) =
            output.map_err(|source| TestProcessError::File { verb: "open", path: log.to_owned(), source })?;
        command
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .process_group(0)
            .env(WORLD_VARIABLE, registry.mark());
        if let Some(machine) = machine {
            command.env(APPLIANCE_VARIABLE, machine);
        }
        let child = command.spawn().map_err(|source| TestProcessError::Start { name: name.to_owned(), source })?;
        let pid = i32::try_from(child.id()).unwrap_or_default();
        // Use 0 as the start time if the process has already exited, because the real value can no longer be read.
        let id = PidWithStartTime::of(pid).unwrap_or(PidWithStartTime { pid, started: 0 });
        registry.add(pid, name)?;
        Ok(Self { name: name.to_owned(), id, child, exit_status: None })
    }

    /// The name under which the process was registered.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The PID and start time.
    pub fn id(&self) -> PidWithStartTime {
        self.id
    }

    /// The exit status, or `None` while the process runs. Also reaps the process if it has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit_status.is_none() {
            self.exit_status = self.child.try_wait().ok().flatten();
        }
        self.exit_status
    }

    /// Sends a signal to this process only. Returns false if it has exited.
    pub fn signal(&self, sig: Signal) -> bool {
        signal(self.id, sig)
    }

    /// Kills this process only. Its children keep running, as after a real crash.
    pub fn kill(&mut self) -> ExitStatus {
        signal(self.id, Signal::KILL);
        self.reap()
    }

    /// Sends SIGTERM, then SIGKILL if the process has not exited in time. The signal in the returned exit status shows
    /// which one stopped it.
    pub async fn stop(&mut self, timeout: Duration) -> ExitStatus {
        let deadline = Instant::now() + timeout;
        signal(self.id, Signal::TERM);
        while Instant::now() < deadline {
            if let Some(status) = self.exit_status() {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.kill()
    }

    fn reap(&mut self) -> ExitStatus {
        if let Some(status) = self.exit_status {
            return status;
        }
        // `wait` fails if other code in this process has already reaped the child. Its exit status is then lost, so
        // report SIGKILL.
        let status = self.child.wait().unwrap_or_else(|_| ExitStatus::from_raw(Signal::KILL.as_raw()));
        self.exit_status = Some(status);
        status
    }
}

impl Drop for TestChildProcess {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            self.kill();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn child_process_is_tracked_until_it_exits() {
        let directory = tempfile::tempdir().unwrap();
        let (registry, _) = TestProcessRegistry::create(directory.path()).unwrap();
        let log = directory.path().join("log");
        let start = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            TestChildProcess::start(&registry, "a script", Some("sp-a"), command, &log).unwrap()
        };
        let mut cooperative = start("echo $BATON_LAB_APPLIANCE; exec sleep 600");
        // The script prints only after it has trapped SIGTERM, so wait for its output.
        let mut ignores_sigterm = start("trap '' TERM; echo deaf; while :; do sleep 0.05; done");
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let output = std::fs::read_to_string(&log).unwrap();
            if output.contains("sp-a") && output.contains("deaf") {
                break;
            }
            assert!(Instant::now() < deadline, "log so far: {output:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(registry.members().unwrap().len() >= 2);
        assert!(registry.members_on("sp-b", directory.path()).unwrap().is_empty());
        assert!(cooperative.exit_status().is_none());
        assert_eq!(cooperative.stop(Duration::from_secs(5)).await.signal(), Some(15));
        assert_eq!(ignores_sigterm.stop(Duration::from_millis(100)).await.signal(), Some(9));
        let mut short = start("exit 7");
        while short.exit_status().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(short.kill().code(), Some(7));
        drop(start("exec sleep 600"));
        // Wait for the killed script's last `sleep` child to exit on its own.
        while !registry.members().unwrap().is_empty() {
            assert!(Instant::now() < deadline, "left: {:?}", registry.members());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
