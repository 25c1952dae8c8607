//! Injects faults into the simulated Horizon DaaS machines (appliances): powers them off, boots them, and suspends or
//! resumes their processes.

use std::{fs, time::Duration};

use rustix::process::Signal;

use super::{HorizonAppliance, SimulatedHorizon, TestEnvironmentError, appliance::ApplianceService, replication};
use crate::processes::{PidWithStartTime, ProcessInfo, kill_until_gone, registry, signal};

/// The processes to start when an appliance boots, besides its database server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ApplianceBootOptions {
    /// Whether to start the Slony replication daemons (slons) of the appliance's databases.
    pub slons: bool,
    /// Whether to start the watchdog that restarts the Slony daemons.
    pub watchdog: bool,
    /// Whether to start the appliance's services: dtService, av-manager and diagnose.
    pub services: bool,
}

impl ApplianceBootOptions {
    /// Boot options that start only the database server.
    pub const SERVER: Self = Self { slons: false, watchdog: false, services: false };
    /// Boot options that start everything that a real appliance would start.
    pub const EVERYTHING: Self = Self { slons: true, watchdog: true, services: true };
}

impl SimulatedHorizon {
    /// Lists the processes that run on the simulated machine `appliance`. These are its database server, and every
    /// process that has the machine's name in its environment variables.
    pub fn running_on(&self, appliance: &HorizonAppliance) -> Result<Vec<ProcessInfo>, TestEnvironmentError> {
        Ok(self.registry().members_on(&appliance.name, &appliance.data())?)
    }

    /// Simulates a power failure by sending SIGKILL to all processes of the appliance, and to the extra processes in
    /// `also`, until none is left. Returns the number of killed processes.
    ///
    /// Unlike in a real power failure, peers see their connections closed immediately. Use [`SimulatedHorizon::freeze`]
    /// to leave connections open and unresponsive.
    pub fn crash(
        &self,
        appliance: &HorizonAppliance,
        also: &[PidWithStartTime],
    ) -> Result<usize, TestEnvironmentError> {
        // Kill the server first, so that nothing is replicated or acknowledged after the crash.
        let mut first = self.running_on(appliance)?;
        first.sort_by_key(|process| (process.name != "postgres", process.id.pid));
        for process in &first {
            signal(process.id, Signal::KILL);
        }
        let left = || {
            let mut left = self.running_on(appliance).unwrap_or_default();
            left.extend(also.iter().filter(|id| id.alive()).filter_map(|id| ProcessInfo::read(id.pid)));
            left
        };
        kill_until_gone(left, Duration::from_secs(10))?;
        Ok(first.len() + also.len())
    }

    /// Kills an appliance's Slony daemons (slons). Uses SIGKILL, because an orphaned slon worker ignores other signals.
    /// If the watchdog is running, it restarts the daemons.
    pub fn stop_slons(&self, appliance: &HorizonAppliance) -> Result<usize, TestEnvironmentError> {
        let slons = || {
            let running = self.running_on(appliance).unwrap_or_default();
            running.into_iter().filter(|process| process.name == "slon").collect()
        };
        Ok(kill_until_gone(slons, Duration::from_secs(10))?)
    }

    /// Simulates a boot: clears the pid files in `/run`, starts the server with crash recovery, and starts the
    /// processes selected in `boot`.
    pub async fn boot(
        &self,
        appliance: &HorizonAppliance,
        boot: ApplianceBootOptions,
    ) -> Result<(), TestEnvironmentError> {
        let run = appliance.path("/run");
        let failed = |source| TestEnvironmentError::File { verb: "empty", path: run.clone(), source };
        for entry in fs::read_dir(&run).map_err(failed)? {
            fs::remove_file(entry.map_err(failed)?.path()).map_err(failed)?;
        }
        if self.running_on(appliance)?.iter().all(|process| process.name != "postgres") {
            registry::clean_up_dead_server(&appliance.data());
        }
        self.server(appliance).start().await?;
        if boot.slons {
            self.start_slons(appliance).await?;
        }
        if boot.watchdog {
            replication::run_script(&appliance.watchdog_script(), &[]).await?;
        }
        if boot.services {
            for service in ApplianceService::ALL {
                self.service(appliance, service, "start").await?;
            }
        }
        Ok(())
    }

    /// Sends SIGSTOP to all processes of the appliance. Connections stay open but get no response.
    pub fn freeze(&self, appliance: &HorizonAppliance) -> Result<usize, TestEnvironmentError> {
        let running = self.running_on(appliance)?;
        Ok(running.iter().filter(|process| signal(process.id, Signal::STOP)).count())
    }

    /// Resumes all processes of the appliance with SIGCONT.
    pub fn thaw(&self, appliance: &HorizonAppliance) -> Result<usize, TestEnvironmentError> {
        let running = self.running_on(appliance)?;
        Ok(running.iter().filter(|process| signal(process.id, Signal::CONT)).count())
    }
}
