//! Benchmark driver for Baton. It uses `baton-lab` to install Baton on a running PostgreSQL primary and standby.

use std::{path::Path, time::Duration};

use anyhow::Result;
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{LEASE, MEMBERS, NAME, PostgresServersWithBaton, PostgresTestServers},
    story::{
        ScenarioReporter,
        command::{self, RunOutputVerbosity},
    },
};
use serde_json::Value;

use super::{
    BENCHMARK, FAILOVER_TIMEOUT,
    compared_tool::{FailoverTool, OutageEvent},
};
use crate::installation::binaries;

/// How long to wait after a runbook has finished before injecting a failure. With the test configuration, Baton ignores
/// failures for 3 s after a runbook finishes.
const GRACE: Duration = Duration::from_secs(4);

pub struct BatonBenchmarkDriver {
    lab: PostgresServersWithBaton,
    printer: ScenarioReporter,
    /// Whether automatic failover is enabled.
    auto_failover_enabled: bool,
    /// The ID of the group's most recent run before the failure was injected. Used to recognize the new failover run.
    previous_run: Option<String>,
    /// The ID of the switchover or failover run in the current benchmark round. Its step timings are reported.
    transfer_run: Option<String>,
}

impl BatonBenchmarkDriver {
    pub async fn start(directory: &Path, programs: &DatabaseBinaries) -> Result<Self> {
        let binaries = binaries()?;
        let world = PostgresTestServers::build(directory, programs).await?;
        let lab = PostgresServersWithBaton::take_over(world, directory, binaries, |line| eprintln!("{line}"))?;
        Ok(Self {
            lab,
            printer: ScenarioReporter::new(BENCHMARK),
            auto_failover_enabled: false,
            previous_run: None,
            transfer_run: None,
        })
    }

    fn run(&mut self, args: &[&str]) -> Result<String> {
        let args = [args, &["--reason", "measured"][..]].concat();
        command::run(&self.lab.cluster, &mut self.printer, RunOutputVerbosity::Quiet, &args)
    }
}

impl FailoverTool for BatonBenchmarkDriver {
    fn name(&self) -> &'static str {
        "Baton"
    }

    fn description(&self) -> String {
        format!("lease {} s; synchronous replication enabled before host loss", LEASE.as_secs())
    }

    fn world(&self) -> &PostgresTestServers {
        &self.lab.world
    }

    fn configure_for(&mut self, event: OutageEvent) -> Result<()> {
        if event != OutageEvent::Switchover && !std::mem::replace(&mut self.auto_failover_enabled, true) {
            self.lab.apply("on", "measured")?;
        }
        // Enable synchronous replication before testing a host failure. Baton needs it to prove that promoting the
        // standby loses no data.
        if event == OutageEvent::HostLost { self.run(&["run", NAME, "synchronous"]).map(drop) } else { Ok(()) }
    }

    fn prepare(&mut self, event: OutageEvent) -> Result<Duration> {
        self.transfer_run = None;
        if event == OutageEvent::Switchover {
            return Ok(Duration::ZERO);
        }
        self.previous_run = command::newest_run(&self.lab.cluster, NAME)?;
        Ok(GRACE)
    }

    fn switch_over(&mut self, _old: usize, new: usize) -> Result<()> {
        self.transfer_run = Some(self.run(&["switchover", NAME, "--to", MEMBERS[new]])?);
        Ok(())
    }

    fn crash_host(&mut self, host: usize) -> Result<()> {
        self.lab.crash(host)
    }

    fn complete_failover(&mut self, _new: usize) -> Result<()> {
        let before = self.previous_run.as_deref();
        let run = command::wait_for_automatic_run(
            &self.lab.cluster,
            &mut self.printer,
            RunOutputVerbosity::Quiet,
            NAME,
            before,
            FAILOVER_TIMEOUT,
        )?;
        self.transfer_run = Some(run);
        Ok(())
    }

    fn rejoin_old_primary(&mut self, event: OutageEvent, old: usize, _new: usize) -> Result<()> {
        if event == OutageEvent::HostLost {
            self.lab.boot(old)?;
        }
        let member = format!("member={}", MEMBERS[old]);
        self.run(&["run", NAME, "rejoin", "-i", &member]).map(drop)
    }

    fn step_timings(&self) -> Option<String> {
        let view = self.lab.cluster.json(&["show", self.transfer_run.as_deref()?]).ok()?;
        let duration_ms = |step: &Value| Some(step["ended"].as_u64()?.saturating_sub(step["began"].as_u64()?));
        let format_step = |step: &Value| Some(format!("{} ms {}", duration_ms(step)?, step["name"].as_str()?));
        let steps: Vec<String> = view["steps"].as_array()?.iter().filter_map(format_step).collect();
        Some(steps.join("; "))
    }

    fn log_tail(&self) -> String {
        let status = match self.lab.cluster.baton(&["status", NAME]) {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) => format!("no status: {error}"),
        };
        format!("{}\n{status}", self.lab.world.log_tails())
    }
}
