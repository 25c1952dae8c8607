//! Crash test fixture for VMware Horizon DaaS. Horizon runs on pairs of virtual machines, called appliances, which here
//! use real PostgreSQL and Slony-I. One appliance fails, its standby takes over, and the failed one returns.
//!
//! The fixture observes what a run did through the appliances' own scripts, the database contents and the configuration
//! files.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    horizon::{
        ApplianceDatabase, HorizonAppliance, HorizonOrganization, PositionInAppliancePair,
        appliance::ApplianceService,
        power::ApplianceBootOptions,
        verification::{self, primaries, read_node_status},
    },
    installation::{HorizonEnvironmentSize, HorizonInstallation},
    packages,
    processes::{TestProcessRegistry, kill_until_gone, registry},
    story::command::PRIMARY_IS_OFF,
};
use baton_test_kit::poll::poll_until;

use super::{CrashTestBinaries, DynRunbookFixture, RunbookFixture, args, record_group_status};
use crate::{
    crash_target::ProcessToCrash,
    drive::{ClusterEnvironment, complete},
    end_state::{AllowedEndStateDifference, EndStateToleranceRule, ObservedEndState},
    limits::{SETUP_RUN_TIMEOUT, SHORT_TIMEOUT, STABILIZE_TIMEOUT},
    log::LoggedTaskId,
};

const TOLERANCES: [AllowedEndStateDifference; 2] = [
    AllowedEndStateDifference {
        prefix: "start of slon_",
        rule: EndStateToleranceRule::AtLeast,
        reason: "a slon exits with its database, and the appliance's watchdog restarts it",
    },
    AllowedEndStateDifference {
        prefix: "run-failed of av-setup",
        rule: EndStateToleranceRule::AtLeast,
        reason: "av-setup fails if its database crashes, and the operator retries it",
    },
];

struct HorizonDaasFixture {
    lab: HorizonInstallation,
    runbook: &'static str,
    organization: HorizonOrganization,
    /// The number of entries in the journal of each of the two Horizon servers before the run started.
    journals: [usize; 2],
}

impl ClusterEnvironment for HorizonDaasFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }
}

impl ClusterEnvironment for HorizonInstallation {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }
}

const SIDES: [PositionInAppliancePair; 2] = [PositionInAppliancePair::A, PositionInAppliancePair::B];

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let installed = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await?;
    let (helper, binaries) = (programs.helper.clone(), programs.binaries.clone());
    let tenant = runbook == "promote-tenant";
    let organization = if tenant { HorizonOrganization::Tenant } else { HorizonOrganization::Provider };
    let size = HorizonEnvironmentSize { tenant, thousands: 1 };
    let mut lab = HorizonInstallation::build(directory, installed, helper, binaries, size, |_| {}).await?;
    let group = lab.group(organization);
    if matches!(runbook, "switchover" | "start") {
        // The crash tests retry a failed step and then compare the final state with the baseline run.
        lab.group_file(organization).disable_rollback(&lab.cluster, "switchover.yaml")?;
    } else {
        let a = lab.world.appliance(organization, PositionInAppliancePair::A).clone();
        lab.world.crash(&a, &[])?;
        lab.cluster.kill_agent(&a.name);
        poll_until(SHORT_TIMEOUT, "disconnection of the lost appliance", || {
            let hosts = lab.cluster.json(&["hosts"])?;
            let host = hosts.as_array().into_iter().flatten().find(|host| host["name"] == a.name.as_str());
            ensure!(host.is_some_and(|host| host["connected"] != true), "{hosts}");
            Ok(())
        })?;
    }
    if matches!(runbook, "promote-provider" | "promote-tenant" | "rejoin") {
        let accept = format!("--accept-data-loss={group}");
        complete(&mut lab, &["failover", group, &accept, PRIMARY_IS_OFF], SETUP_RUN_TIMEOUT).await?;
    }
    if runbook == "rejoin" {
        complete(&mut lab, &["run", group, "promote"], SETUP_RUN_TIMEOUT).await?;
        boot_lost_appliance(&mut lab, organization).await?;
    }
    if runbook == "start" {
        complete(&mut lab, &["switchover", group, "--to", "b"], SETUP_RUN_TIMEOUT).await?;
        stop_services(&lab, organization).await?;
    }
    let mut horizon = HorizonDaasFixture { lab, runbook, organization, journals: [0, 0] };
    horizon.reset_counters(runbook)?;
    Ok(Box::new(horizon))
}

/// Boots the crashed Horizon server (appliance) with all its services, and waits until its Baton agent has stopped them.
async fn boot_lost_appliance(lab: &mut HorizonInstallation, organization: HorizonOrganization) -> Result<()> {
    let a = lab.world.appliance(organization, PositionInAppliancePair::A).clone();
    lab.world.boot(&a, ApplianceBootOptions::EVERYTHING).await?;
    lab.cluster.start_agent(lab.world.registry(), &a.name)?;
    lab.cluster.wait_for_agents(&[&a.name], SHORT_TIMEOUT)?;

    poll_until(STABILIZE_TIMEOUT, "fencing of the replaced appliance", || {
        let effects = lab.world.effects(&a)?;
        for service in ApplianceService::ALL {
            let last = effects.iter().rfind(|effect| effect.subject == service.name());
            ensure!(last.is_some_and(|effect| effect.verb.starts_with("stop")), "{last:?}");
        }
        Ok(())
    })
}

async fn stop_services(lab: &HorizonInstallation, organization: HorizonOrganization) -> Result<()> {
    for side in SIDES {
        for service in ApplianceService::ALL {
            lab.world.service(lab.world.appliance(organization, side), service, "stop").await?;
        }
    }
    Ok(())
}

impl HorizonDaasFixture {
    /// Records the current journal lengths of both appliances, so that only the effects of the next run are counted.
    fn reset_counters(&mut self, runbook: &'static str) -> Result<()> {
        self.runbook = runbook;
        for (number, side) in SIDES.into_iter().enumerate() {
            self.journals[number] = self.lab.world.effects(self.appliance(side))?.len();
        }
        Ok(())
    }

    fn appliance(&self, side: PositionInAppliancePair) -> &HorizonAppliance {
        self.lab.world.appliance(self.organization, side)
    }

    fn find_appliance(&self, machine: &str) -> Result<&HorizonAppliance> {
        let found = self.lab.world.appliances().iter().find(|appliance| appliance.name == machine);
        found.with_context(|| format!("there is no appliance {machine}"))
    }

    /// Returns the Horizon servers (appliances) that are running after the run, with the primary first.
    fn running_sides(&self) -> &'static [PositionInAppliancePair] {
        match self.runbook {
            "rejoin" | "switchover" | "start" => &[PositionInAppliancePair::B, PositionInAppliancePair::A],
            _ => &[PositionInAppliancePair::B],
        }
    }

    /// Records the state of an appliance's services, Slony daemons and databases.
    async fn record_appliance(&self, side: PositionInAppliancePair, state: &mut ObservedEndState) -> Result<()> {
        let world = &self.lab.world;
        let appliance = self.appliance(side);
        let name = &appliance.name;
        for service in ApplianceService::ALL {
            let page = world.wait_until_ready(appliance, service, STABILIZE_TIMEOUT).await?;
            let primary = page.contains(&self.appliance(PositionInAppliancePair::B).server().to_string());
            state.record(format!("{} of {name} writes to the primary", service.name()), primary);
        }
        let running = world.running_on(appliance)?;
        state.record(format!("slons run on {name}"), running.iter().any(|process| process.name == "slon"));
        let watches = running.iter().any(|process| process.command.iter().any(|word| word.ends_with("/slon_watchdog")));
        state.record(format!("slons of {name} are watched"), watches);
        for database in appliance.databases() {
            let node = read_node_status(&world.superuser(appliance, *database)).await?;
            state.record(format!("{database} of {name} is"), format!("{:?}", verification::role(node.as_ref())));
        }
        Ok(())
    }

    async fn slon_is_connected(&self, appliance: &HorizonAppliance, database: ApplianceDatabase) -> Result<bool> {
        let client = self.lab.world.superuser(appliance, database).connect().await?;
        let sessions: i64 = client
            .query_one(
                "select count(*) from pg_stat_activity where datname = current_database() and application_name like 'slon.local%'",
                &[],
            )
            .await?
            .get(0);
        Ok(sessions > 0)
    }

    /// Records the contents of the properties files that the runbooks edit. Addresses and ports are replaced by
    /// placeholders, because they differ between test environments.
    fn record_files(&self, state: &mut ObservedEndState) -> Result<()> {
        let (a, b) = (self.appliance(PositionInAppliancePair::A), self.appliance(PositionInAppliancePair::B));
        for (path, text) in self.lab.properties()? {
            let Some(appliance) = [a, b].into_iter().find(|appliance| path.starts_with(&appliance.root)) else {
                continue;
            };
            let text = String::from_utf8(text).context("the properties file is not UTF-8")?;
            let text = text.replace(&a.address.to_string(), "A").replace(&b.address.to_string(), "B");
            let text = text.replace(&a.database_port.to_string(), "PORT");
            let inside = path.strip_prefix(&appliance.root)?.display().to_string();
            state.record(format!("{inside} of {}", appliance.name), text);
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl RunbookFixture for HorizonDaasFixture {
    fn group(&self) -> &str {
        self.lab.group(self.organization)
    }

    fn start_args(&self) -> Vec<String> {
        let group = self.group();
        match self.runbook {
            "enable-writes" => args(&["failover", group, &format!("--accept-data-loss={group}"), PRIMARY_IS_OFF]),
            "promote-provider" => args(&["run", group, "promote"]),
            "promote-tenant" => {
                let provider =
                    &self.lab.world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A).name;
                args(&["run", group, "promote", "-i", &format!("provider={provider}")])
            }
            "rejoin" => args(&["run", group, "rejoin", "-i", "member=a"]),
            "start" => args(&["run", group, "start"]),
            _ => args(&["switchover", group, "--to", "b"]),
        }
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.lab.cluster, self.lab.world.registry())
    }

    /// Returns the database server of the appliance on which the task runs.
    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        self.find_appliance(&task.host).map(|appliance| Some(appliance.name.clone()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        let appliance = self.find_appliance(machine)?;
        let servers = || {
            let members = self.lab.world.running_on(appliance).unwrap_or_default();
            members.into_iter().filter(|process| process.name == "postgres").collect()
        };
        Ok(kill_until_gone(servers, SHORT_TIMEOUT)? > 0)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        let appliance = self.find_appliance(machine)?;
        if self.lab.world.superuser(appliance, ApplianceDatabase::Fdb).connect().await.is_ok() {
            return Ok(());
        }
        registry::clean_up_dead_server(&appliance.data());
        Ok(self.lab.world.server(appliance).start().await?)
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        let address = self.find_appliance(machine).map(|appliance| appliance.address.to_string());
        address.into_iter().chain([machine.to_owned()]).collect()
    }

    /// Returns the error codes that a database crash may cause.
    ///
    /// The direct errors are an unreachable server and a broken session. The follow-up errors are a failure of
    /// Horizon's av-setup script, a service that is not ready, stalled replication, and a timeout of Slony's MOVE SET.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &[
            "BTN-0710", "BTN-0714", "BTN-0733", "BTN-0533", "BTN-0460", "BTN-0505", "BTN-0507", "BTN-0776", "BTN-0771",
            "BTN-0744",
        ]
    }

    /// Waits for the Slony daemons, which reconnect ten seconds after losing their database server.
    async fn wait_for_database_recovery(&mut self) -> Result<()> {
        for side in self.running_sides() {
            let appliance = self.appliance(*side);
            for database in appliance.databases() {
                let own = format!("slon_{database}.pid");
                let runs = || -> Result<bool> {
                    let running = self.lab.world.running_on(appliance)?;
                    Ok(running
                        .iter()
                        .any(|one| one.name == "slon" && one.command.iter().any(|word| word.ends_with(&own))))
                };
                let begun = Instant::now();
                while runs()? && !self.slon_is_connected(appliance, *database).await? {
                    ensure!(
                        begun.elapsed() < SHORT_TIMEOUT,
                        "the slon of {database} on {} did not reconnect",
                        appliance.name
                    );
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        Ok(())
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        match next {
            "promote-provider" => {}
            "rejoin" => boot_lost_appliance(&mut self.lab, self.organization).await?,
            "start" => stop_services(&self.lab, self.organization).await?,
            other => bail!("runbook {other} has no predecessor"),
        }
        self.reset_counters(next)
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        record_group_status(&self.lab.cluster, self.group(), &mut state)?;
        for side in self.running_sides() {
            self.record_appliance(*side, &mut state).await?;
        }
        self.record_files(&mut state)?;
        for (side, before) in SIDES.into_iter().zip(self.journals) {
            let appliance = self.appliance(side);
            let effects = self.lab.world.effects(appliance)?.split_off(before);
            let effects = effects.into_iter().filter(|effect| !effect.verb.ends_with("-again"));
            state.count(effects.map(|effect| format!("{} of {} on {}", effect.verb, effect.subject, appliance.name)));
        }
        let b = self.appliance(PositionInAppliancePair::B);
        let client = self.lab.world.superuser(b, ApplianceDatabase::Fdb).connect().await?;
        let setups: i64 = client.query_one("select count(*) from av_setup_run", &[]).await?.get(0);
        state.record("av-setups in the primary's database", setups);
        // Find out which servers Horizon has marked as primary. Horizon stores this in the service provider's primary
        // database, for both the provider and its tenants.
        let provider = match self.organization {
            HorizonOrganization::Provider => b,
            HorizonOrganization::Tenant => {
                self.lab.world.appliance(HorizonOrganization::Provider, PositionInAppliancePair::A)
            }
        };
        for (organization, holders) in primaries(&self.lab.world.superuser(provider, ApplianceDatabase::Fdb)).await? {
            state.record(format!("capabilities of organisation {organization}"), holders.join(", "));
        }
        if self.running_sides().len() == 2 {
            for database in b.databases() {
                let verified = self.lab.world.verify(b, self.appliance(PositionInAppliancePair::A), *database).await;
                let result = verified.map_or_else(|error| error.to_string(), |_| "replicates to the other".to_owned());
                state.record(format!("{database} of the primary"), result);
            }
        }
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let expected: &[(&'static str, &str)] = match self.runbook {
            "enable-writes" => &[
                ("fdb of sp-b is", "Standalone"),
                ("av-setups in the primary's database", "1"),
                ("start of dtService on sp-b", "1"),
                ("stop of diagnose on sp-b", "1"),
            ],
            "promote-provider" => &[("fdb of sp-b is", "Origin"), ("capabilities of organisation 1000", "sp-b")],
            "promote-tenant" => &[
                ("fdb of ta-b is", "Origin"),
                ("avdb of ta-b is", "Origin"),
                ("capabilities of organisation 1000", "sp-a"),
                ("capabilities of organisation 1001", "ta-b"),
            ],
            "rejoin" => &[
                ("fdb of sp-b is", "Origin"),
                ("fdb of sp-a is", "Subscriber"),
                ("slons of sp-a are watched", "true"),
                ("limits", "0"),
            ],
            _ => &[
                ("fdb of sp-b is", "Origin"),
                ("fdb of sp-a is", "Subscriber"),
                ("fdb of the primary", "replicates to the other"),
            ],
        };
        let mut expected: Vec<_> = expected.iter().map(|(fact, value)| (*fact, (*value).to_owned())).collect();
        expected.extend([("primary by Baton", "b".to_owned()), ("epoch", "2".to_owned())]);
        expected
    }

    fn tolerances(&self, party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        if party == ProcessToCrash::Database { &TOLERANCES } else { &[] }
    }
}
