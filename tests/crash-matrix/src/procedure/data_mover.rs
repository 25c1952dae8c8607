//! Crash test fixture for Teradata Data Mover: a primary and a secondary site with real PostgreSQL repositories. Only
//! one site may be active at a time.
//!
//! A run's effects are counted from the services' own journals, the responses that clients got, and the jobs in the
//! repositories.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    data_mover::{
        DataMoverInstallation, DataMoverJobClient, DataMoverSite, checker,
        installation::{ACCEPT_DATA_LOSS, DataMoverGroupOptions, NAME},
        side::{AGENT, BROKER, DAEMON, DSA, REST, SYNC, services},
    },
    horizon::properties,
    packages,
    processes::TestProcessRegistry,
    story::command,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{CrashTestBinaries, DynRunbookFixture, RunbookFixture, args, record_group_status};
use crate::{
    agent_log::AgentLogExcerpt,
    crash_target::ProcessToCrash,
    drive::{ClusterEnvironment, complete},
    end_state::{AllowedEndStateDifference, EndStateToleranceRule, ObservedEndState},
    limits::{SETUP_RUN_TIMEOUT, SHORT_TIMEOUT, STABILIZE_TIMEOUT},
    log::LoggedTaskId,
};

const fn lease_tolerance(facts: &'static str, leases: &'static str) -> AllowedEndStateDifference {
    let because =
        "a restarted agent with no coordinator for a second stops exclusive components, which are then restarted";
    AllowedEndStateDifference { prefix: facts, rule: EndStateToleranceRule::MoreBy(leases), reason: because }
}

const LEASES: AllowedEndStateDifference = AllowedEndStateDifference {
    prefix: "lease ended for ",
    rule: EndStateToleranceRule::NotCompared,
    reason: "it bounds the extra starts and stops",
};

/// The allowed differences from a run without faults, for runbooks that leave the primary site active. Only services on
/// that site may differ.
const ON_PRIMARY: [AllowedEndStateDifference; 13] = [
    LEASES,
    lease_tolerance("start of activemq on dm1", "lease ended for activemq on dm1"),
    lease_tolerance("start of dsc on dm1", "lease ended for dsc on dm1"),
    lease_tolerance("start of dmdaemon on dm1", "lease ended for dmdaemon on dm1"),
    lease_tolerance("start of dmrest on dm1", "lease ended for dmrest on dm1"),
    lease_tolerance("start of dmsync on dm1", "lease ended for dmsync on dm1"),
    lease_tolerance("start of dmagent on dma", "lease ended for dmagent"),
    lease_tolerance("stop of activemq on dm1", "lease ended for activemq on dm1"),
    lease_tolerance("stop of dsc on dm1", "lease ended for dsc on dm1"),
    lease_tolerance("stop of dmdaemon on dm1", "lease ended for dmdaemon on dm1"),
    lease_tolerance("stop of dmrest on dm1", "lease ended for dmrest on dm1"),
    lease_tolerance("stop of dmsync on dm1", "lease ended for dmsync on dm1"),
    lease_tolerance("stop of dmagent on dma", "lease ended for dmagent"),
];
const ON_SECONDARY: [AllowedEndStateDifference; 13] = [
    LEASES,
    lease_tolerance("start of activemq on dm2", "lease ended for activemq on dm2"),
    lease_tolerance("start of dsc on dm2", "lease ended for dsc on dm2"),
    lease_tolerance("start of dmdaemon on dm2", "lease ended for dmdaemon on dm2"),
    lease_tolerance("start of dmrest on dm2", "lease ended for dmrest on dm2"),
    lease_tolerance("start of dmsync on dm2", "lease ended for dmsync on dm2"),
    lease_tolerance("start of dmagent on dmb", "lease ended for dmagent"),
    lease_tolerance("stop of activemq on dm2", "lease ended for activemq on dm2"),
    lease_tolerance("stop of dsc on dm2", "lease ended for dsc on dm2"),
    lease_tolerance("stop of dmdaemon on dm2", "lease ended for dmdaemon on dm2"),
    lease_tolerance("stop of dmrest on dm2", "lease ended for dmrest on dm2"),
    lease_tolerance("stop of dmsync on dm2", "lease ended for dmsync on dm2"),
    lease_tolerance("stop of dmagent on dmb", "lease ended for dmagent"),
];

/// Identifies the last runbook step that checks each service. Each entry holds the service, its component name in the
/// group, and the start of the step's name.
const FINAL_CHECKS: [(&str, &str, &str); 6] = [
    (BROKER, "activemq", "Ensure that ActiveMQ is still running"),
    (DSA, "dsa", "Ensure that the bundled DSA is still running"),
    (AGENT, "agents", "Ensure that the agents are still running"),
    (DAEMON, "daemon", "Ensure that the Data Mover daemon is still running"),
    (REST, "rest", "Ensure that the REST service is still running"),
    (SYNC, "sync", "Ensure that synchronization is still running"),
];

struct DataMoverFixture {
    // This field is declared first so that the client stops before the test environment that it writes to is dropped.
    client: DataMoverJobClient,
    lab: DataMoverInstallation,
    runbook: &'static str,
    /// The number of journal lines before the run started.
    journal: usize,
    /// The length of each agent's log before the run started.
    logs: BTreeMap<&'static str, usize>,
}

impl ClusterEnvironment for DataMoverFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }
}

impl ClusterEnvironment for DataMoverInstallation {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }
}

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let installed = packages::ensure(&packages::DATA_MOVER, |line| eprintln!("{line}")).await?;
    let (helper, binaries) = (programs.helper.clone(), programs.binaries.clone());
    // Use manual failover, and a lease long enough to outlast a coordinator restart. An agent that is restarted still
    // loses its lease.
    let setting = DataMoverGroupOptions { probe_interval: "1s", ..DataMoverGroupOptions::manual() };
    let mut lab = DataMoverInstallation::build(directory, installed, helper, binaries, &setting, |_| {}).await?;
    lab.disable_rollback()?;
    for side in DataMoverSite::BOTH {
        lab.data_mover.start(side).await?;
    }
    let client = lab.start_client()?;
    if runbook != "configure" {
        complete(&mut lab, &["run", NAME, "configure"], SETUP_RUN_TIMEOUT).await?;
        client.wait_for_accepted_jobs(DataMoverSite::Primary.server(), 5, SHORT_TIMEOUT).await?;
    }
    if runbook == "switchback" {
        complete(&mut lab, &["failover", NAME, ACCEPT_DATA_LOSS], SETUP_RUN_TIMEOUT).await?;
        client.wait_for_accepted_jobs(DataMoverSite::Secondary.server(), 5, SHORT_TIMEOUT).await?;
    }
    if runbook == "rejoin" {
        let diverge = "delete from setting";
        lab.data_mover.administrator(DataMoverSite::Secondary).run(diverge, diverge).await?;
    }
    if runbook == "start" {
        for service in [REST, DAEMON] {
            lab.data_mover.fleet.service(DataMoverSite::Primary.server(), service, "stop").await?;
        }
    }
    let mut mover = DataMoverFixture { client, lab, runbook, journal: 0, logs: BTreeMap::new() };
    mover.reset_counters(runbook)?;
    Ok(Box::new(mover))
}

impl DataMoverFixture {
    /// Records the current lengths of the service journal and the agent logs, so that only the effects of the next run
    /// are counted.
    fn reset_counters(&mut self, runbook: &'static str) -> Result<()> {
        self.runbook = runbook;
        // For the `configure` runbook, count service starts and stops from the beginning of the journal. Services
        // initially run on both sites, and the agent may stop those on the inactive site before the run starts.
        self.journal = if runbook == "configure" { 0 } else { self.lab.data_mover.effects()?.len() };
        self.logs.clear();
        for machine in DataMoverSite::BOTH.map(DataMoverSite::machines).concat() {
            let length = self.agent_log(machine)?.length();
            self.logs.insert(machine, length);
        }
        Ok(())
    }

    /// Returns the Data Mover site that is active after the run.
    fn active(&self) -> DataMoverSite {
        if matches!(self.runbook, "failover" | "switchover") {
            DataMoverSite::Secondary
        } else {
            DataMoverSite::Primary
        }
    }

    /// Returns the log of a machine's agent since the run started.
    fn agent_log(&self, machine: &str) -> Result<AgentLogExcerpt> {
        let from = self.logs.get(machine).copied().unwrap_or_default();
        AgentLogExcerpt::read(&self.lab.cluster.agent_directory(machine).join("log"), from)
    }

    fn side(host: &str) -> Option<DataMoverSite> {
        DataMoverSite::BOTH.into_iter().find(|side| side.machines().contains(&host))
    }
}

#[async_trait(?Send)]
impl RunbookFixture for DataMoverFixture {
    fn group(&self) -> &str {
        NAME
    }

    fn start_args(&self) -> Vec<String> {
        match self.runbook {
            "failover" => args(&["failover", NAME, ACCEPT_DATA_LOSS]),
            "rejoin" => args(&["run", NAME, "rejoin", "-i", "member=secondary"]),
            other => args(&["run", NAME, other]),
        }
    }

    fn has_lease(&self) -> bool {
        true
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.lab.cluster, self.lab.data_mover.fleet.registry())
    }

    /// Returns the machine of the repository database at the site where the task runs.
    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        Ok(Self::side(&task.host).map(|side| side.server().to_owned()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        let side = Self::side(machine).context("a server of Data Mover")?;
        Ok(self.lab.data_mover.kill_repository(side)? > 0)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        let side = Self::side(machine).context("a server of Data Mover")?;
        if self.lab.data_mover.repository(side).endpoint().connect().await.is_ok() {
            return Ok(());
        }
        self.lab.data_mover.start_repository(side).await
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        let side = Self::side(machine).map(|side| self.lab.data_mover.repository(side).address.ip().to_string());
        side.into_iter().chain([machine.to_owned()]).collect()
    }

    /// Returns the error codes that a repository crash may cause: an unreachable database, a broken session, or a
    /// failed pg_dump.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &["BTN-0710", "BTN-0714", "BTN-0533"]
    }

    async fn restart_fenced_components(&mut self, run: &str, view: &Value) -> Result<()> {
        // Wait until every host of the primary site holds its lease again, and no agent is still stopping a component.
        // After that, agents will not stop any more components.
        let active = poll_until(SHORT_TIMEOUT, "lease", || {
            let view = command::group(&self.lab.cluster, NAME)?;
            let holders = view["lease"]["holders"].as_object().context("a lease")?;
            ensure!(
                !holders.is_empty() && holders.values().all(|left| !left.is_null()),
                "the lease: {}",
                view["lease"]
            );
            let primary = view["primary"].as_str().context("a primary")?;
            let active = DataMoverSite::BOTH.into_iter().find(|side| side.name() == primary).context("a side")?;
            for machine in active.machines() {
                let log = self.agent_log(machine)?;
                let open = log.being_stopped(NAME);
                ensure!(open.is_empty(), "{machine} is still stopping {open:?}");
            }
            Ok(active)
        })?;
        for machine in active.machines() {
            let log = self.agent_log(machine)?;
            for (_, service) in services().into_iter().filter(|(of, _)| *of == machine) {
                let (_, component, name) =
                    FINAL_CHECKS.into_iter().find(|(of, ..)| *of == service).context("a service")?;
                // Restart a service only if its agent stopped it after the last runbook step that checks it. If no step
                // checks the service, skip it, unless the runbook has no such steps at all.
                let steps = view["steps"].as_array().into_iter().flatten();
                let step = steps.filter(|step| step["name"].as_str().is_some_and(|one| one.starts_with(name)));
                let stopped = match step.filter_map(|step| step["id"].as_str()).next_back() {
                    Some(step) => log.was_stopped_after(NAME, component, run, step),
                    None => matches!(self.runbook, "rejoin" | "start") && log.lease_stops(NAME, component) > 0,
                };
                if stopped && !self.lab.data_mover.fleet.is_running(machine, service) {
                    self.lab.data_mover.start_service(machine, service).await?;
                }
            }
        }
        Ok(())
    }

    fn tolerances(&self, party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        match self.active() {
            _ if !party.can_isolate_agents() => &[],
            DataMoverSite::Primary => &ON_PRIMARY,
            DataMoverSite::Secondary => &ON_SECONDARY,
        }
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        let active = if next == "switchback" { DataMoverSite::Secondary } else { DataMoverSite::Primary };
        self.client.wait_for_accepted_jobs(active.server(), 5, SHORT_TIMEOUT).await?;
        self.reset_counters(next)
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        record_group_status(&self.lab.cluster, NAME, &mut state)?;
        let active = self.active();
        let fresh = self.client.wait_for_accepted_jobs(active.server(), 5, STABILIZE_TIMEOUT).await?;
        state.record("clients are served in epoch", fresh.epoch);
        for side in DataMoverSite::BOTH {
            state.record(format!("runs on the {} side", side.name()), self.lab.data_mover.running_on(side).join(", "));
            let text = self.lab.data_mover.properties(side)?;
            for name in ["cluster.mode", "cluster.epoch", "jobs.max.concurrent"] {
                let value = properties::value(&text, name).unwrap_or_else(|| "not set".to_owned());
                state.record(format!("{name} on {}", side.server()), value);
            }
        }
        let effects = self.lab.data_mover.effects()?.split_off(self.journal);
        // Ignore requests to start or stop a service that was already in that state, because they change nothing.
        let effects = effects.into_iter().filter(|(_, _, verb)| verb == "start" || verb == "stop");
        state.count(effects.map(|(machine, service_name, verb)| format!("{verb} of {service_name} on {machine}")));
        for (service, component, _) in FINAL_CHECKS {
            let mut of_agents = 0;
            for (machine, _) in services().into_iter().filter(|(_, of)| *of == service) {
                let leases = self.agent_log(machine)?.lease_stops(NAME, component);
                if service == AGENT {
                    of_agents += leases;
                } else {
                    state.record(format!("lease ended for {service} on {machine}"), leases);
                }
            }
            if service == AGENT {
                state.record(format!("lease ended for {service}"), of_agents);
            }
        }
        let record = self.client.record();
        let verdict = checker::check_single_active_side(&record.acknowledged);
        state.record("two actives, by the clients' record", verdict.violations.join("; "));
        if self.runbook == "switchover" {
            let jobs = self.lab.data_mover.repository(active).jobs().await?;
            let kept = checker::check_durability(&record.acknowledged, &jobs);
            state.record("jobs that are lost or altered", kept.missing.len() + kept.altered.len());
        }
        if self.runbook == "rejoin" {
            self.lab.wait_for_standby("ready", "")?;
            let standby = self.lab.data_mover.administrator(DataMoverSite::Secondary).connect().await?;
            let settings: i64 = standby.query_one("select count(*) from setting", &[]).await?.get(0);
            state.record("settings in the secondary repository", settings);
        }
        if self.runbook == "switchback" {
            // The jobs that the secondary site acknowledged must exist unaltered on the primary site after the run.
            let of_secondary = record.acknowledged.iter().filter(|one| one.epoch == 2);
            let kept = checker::check_durability(
                of_secondary,
                &self.lab.data_mover.repository(DataMoverSite::Primary).jobs().await?,
            );
            state.record("jobs that are lost or altered", kept.missing.len() + kept.altered.len());
            state.record("jobs that were brought home", kept.present > 0);
        }
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let expected: &[(&'static str, &str)] = match self.runbook {
            "configure" => &[
                ("primary by Baton", "primary"),
                ("epoch", "1"),
                ("stop of dmdaemon on dm1", "1"),
                ("runs on the secondary side", ""),
            ],
            "failover" => &[
                ("primary by Baton", "secondary"),
                ("epoch", "2"),
                ("start of dmdaemon on dm2", "1"),
                ("runs on the primary side", ""),
            ],
            "switchover" => {
                &[("primary by Baton", "secondary"), ("epoch", "2"), ("jobs that are lost or altered", "0")]
            }
            "rejoin" => &[("epoch", "1"), ("settings in the secondary repository", "2")],
            "start" => &[("epoch", "1"), ("start of dmdaemon on dm1", "1"), ("start of dmrest on dm1", "1")],
            _ => &[
                ("primary by Baton", "primary"),
                ("epoch", "3"),
                ("jobs that are lost or altered", "0"),
                ("jobs that were brought home", "true"),
                ("start of dmsync on dm1", "1"),
            ],
        };
        let mut expected: Vec<_> = expected.iter().map(|(fact, value)| (*fact, (*value).to_owned())).collect();
        expected.push(("two actives, by the clients' record", String::new()));
        expected
    }
}
