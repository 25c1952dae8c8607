//! Fault injection for a cluster's processes: sending signals, changing binaries or timings for the next start, and
//! locating their files.

use std::{fs, net::SocketAddr, path::PathBuf, process::ExitStatus};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::{BatonBinaries, TestBatonCluster};
use crate::processes::{PidWithStartTime, TestChildProcess};

impl TestBatonCluster {
    /// Sends a signal to one coordinator. Returns false if it is not running.
    pub fn signal_coordinator(&self, number: usize, signal: Signal) -> bool {
        self.coordinators[number].daemon.as_ref().is_some_and(|daemon| daemon.signal(signal))
    }

    /// Sends a signal to one agent, but not to its child processes. Returns false if it is not running.
    pub fn signal_agent(&self, host: &str, signal: Signal) -> bool {
        self.agents.get(host).and_then(|node| node.daemon.as_ref()).is_some_and(|daemon| daemon.signal(signal))
    }

    /// Returns the exit status of a coordinator that exited on its own, or `None` while it runs.
    pub fn coordinator_exit_status(&mut self, number: usize) -> Option<ExitStatus> {
        self.coordinators[number].daemon.as_mut()?.exit_status()
    }

    /// Returns the exit status of an agent that exited on its own, or `None` while it runs.
    pub fn agent_exit_status(&mut self, host: &str) -> Option<ExitStatus> {
        self.agents.get_mut(host)?.daemon.as_mut()?.exit_status()
    }

    /// The coordinators that were started and not killed or stopped since.
    pub fn running_coordinators(&self) -> Vec<usize> {
        let running = self.coordinators.iter().enumerate().filter(|(_, node)| node.daemon.is_some());
        running.map(|(number, _)| number).collect()
    }

    /// The hosts whose agents were started and not killed since.
    pub fn running_agents(&self) -> Vec<String> {
        let running = self.agents.iter().filter(|(_, node)| node.daemon.is_some());
        running.map(|(host, _)| host.clone()).collect()
    }

    /// Sets the binary that a coordinator uses from its next start.
    pub fn install_coordinator(&mut self, number: usize, programs: &BatonBinaries) {
        self.coordinators[number].program = programs.coordinator.clone();
    }

    /// Sets the binary that an agent uses from its next start.
    pub fn install_agent(&mut self, host: &str, programs: &BatonBinaries) {
        if let Some(node) = self.agents.get_mut(host) {
            node.program = programs.agent.clone();
        }
    }

    /// Replaces the `[raft]` and `[delivery]` tables in every coordinator's configuration file. The change takes effect
    /// at each coordinator's next start.
    pub fn set_timing_config(&mut self, timing_config: &str) -> Result<()> {
        for node in &self.coordinators {
            let context = || format!("cannot update the timing settings in {}", node.config.display());
            let text = fs::read_to_string(&node.config).with_context(context)?;
            ensure!(
                text.contains(&self.network.timing_config),
                "{}: the file has unexpected timing settings",
                context()
            );
            fs::write(&node.config, text.replacen(&self.network.timing_config, timing_config, 1))
                .with_context(context)?;
        }
        timing_config.clone_into(&mut self.network.timing_config);
        Ok(())
    }

    /// Returns a coordinator's process id, or `None` if it was not started.
    pub fn coordinator_process(&self, number: usize) -> Option<PidWithStartTime> {
        self.coordinators[number].daemon.as_ref().map(TestChildProcess::id)
    }

    /// Returns an agent's process id, or `None` if it was not started.
    pub fn agent_process(&self, host: &str) -> Option<PidWithStartTime> {
        self.agents.get(host)?.daemon.as_ref().map(TestChildProcess::id)
    }

    /// Returns a coordinator's listen address.
    pub fn coordinator_address(&self, number: usize) -> SocketAddr {
        self.address(number as u8)
    }

    /// Returns the directory with a coordinator's configuration, data, identity and log.
    pub fn coordinator_directory(&self, number: usize) -> PathBuf {
        self.directory.join(&self.coordinators[number].name)
    }

    /// Returns the directory with an agent's configuration, state, identity, secrets and log.
    pub fn agent_directory(&self, host: &str) -> PathBuf {
        self.directory.join(host)
    }
}
