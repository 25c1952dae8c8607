//! Crash test fixture for Genesys Framework: two sites with a SQL Server availability group between them. One site is
//! lost and later returns.
//!
//! A run's effects are counted from the components' own journals, and from each SQL Server instance's received
//! statements, state and msdb history.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    genesys::{
        GenesysInstallation, GenesysSimulationSpeed, GenesysSite,
        installation::{ACCEPT_DATA_LOSS, NAME},
        site::{ADDED_DATABASE, DATABASES, GROUP},
    },
    processes::TestProcessRegistry,
    sqlserver::SERVICE,
    story::{command::PRIMARY_IS_OFF, genesys::GenesysStateSnapshot},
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

/// The SQL statements to count, each with the name under which its count is recorded in the final state.
const STATEMENTS: [(&str, &str); 3] =
    [("FORCE", "FORCE_FAILOVER"), ("FAILOVER", "] FAILOVER"), ("ADD DATABASE", "] ADD DATABASE")];
const RESENT_REASON: &str = "a statement interrupted by the instance's crash is resent";

const UNPROVEN_CHAIN_REASON: &str = "no backup header proves that a restarted primary's log continues from the full backup; the join shows that \
 no log restore is needed";

const TOLERANCES: [AllowedEndStateDifference; 7] = [
    AllowedEndStateDifference { prefix: "FORCE sent", rule: EndStateToleranceRule::AtLeast, reason: RESENT_REASON },
    AllowedEndStateDifference { prefix: "FAILOVER sent", rule: EndStateToleranceRule::AtLeast, reason: RESENT_REASON },
    AllowedEndStateDifference {
        prefix: "ADD DATABASE sent",
        rule: EndStateToleranceRule::AtLeast,
        reason: RESENT_REASON,
    },
    AllowedEndStateDifference {
        prefix: "restores of reports at NODE2",
        rule: EndStateToleranceRule::Instead { of: "DL", is: "D" },
        reason: "the log backup taken after a restart is empty, and empty backups are not restored",
    },
    AllowedEndStateDifference {
        prefix: "restores of config at NODE1",
        rule: EndStateToleranceRule::Instead { of: "DL", is: "D" },
        reason: UNPROVEN_CHAIN_REASON,
    },
    AllowedEndStateDifference {
        prefix: "restores of logs1 at NODE1",
        rule: EndStateToleranceRule::Instead { of: "DL", is: "D" },
        reason: UNPROVEN_CHAIN_REASON,
    },
    AllowedEndStateDifference {
        prefix: "restores of logs2 at NODE1",
        rule: EndStateToleranceRule::Instead { of: "DL", is: "D" },
        reason: UNPROVEN_CHAIN_REASON,
    },
];

struct GenesysFrameworkFixture {
    lab: GenesysInstallation,
    runbook: &'static str,
    /// The number of entries in the Genesys components' start/stop journal before the run started. The next two fields
    /// hold the numbers of SQL statements and of msdb history entries at that time.
    journal: usize,
    statement_counts: Vec<usize>,
    msdb_counts: Vec<usize>,
}

impl ClusterEnvironment for GenesysFrameworkFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }
}

impl ClusterEnvironment for GenesysInstallation {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }
}

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let (helper, binaries) = (programs.helper.clone(), programs.binaries.clone());
    let mut lab =
        GenesysInstallation::build(directory, helper, binaries, GenesysSimulationSpeed::Quick, |_| {}).await?;
    // Disable automatic rollback, because the crash tests retry a failed step and then compare the final state with the
    // baseline run.
    lab.disable_rollback()?;
    if runbook != "start" {
        complete(&mut lab, &["run", NAME, "start"], SETUP_RUN_TIMEOUT).await?;
    }
    match runbook {
        "failover" => crash_site_one(&mut lab)?,
        "switchback" | "reseed" => {
            crash_site_one(&mut lab)?;
            let words = failover();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            complete(&mut lab, &words, SETUP_RUN_TIMEOUT).await?;
            lab.boot(GenesysSite::One)?;
        }
        "add-database" => {
            let mut session = lab.genesys.database(GenesysSite::One, "master").connect().await?;
            session.run(&format!("CREATE DATABASE [{ADDED_DATABASE}]")).await?;
        }
        _ => {}
    }
    if runbook == "reseed" {
        // Simulate new disks on the SQL Server at site one: delete its databases, so that they must be reseeded.
        lab.genesys.instances.control().change(|world| {
            let server = world.servers.get_mut(&GenesysSite::One.instance()).expect("Node 1 is in this world");
            DATABASES.iter().for_each(|database| drop(server.databases.remove(*database)));
        })?;
    }
    let mut framework =
        GenesysFrameworkFixture { lab, runbook, journal: 0, statement_counts: Vec::new(), msdb_counts: Vec::new() };
    framework.reset_counters(runbook)?;
    Ok(Box::new(framework))
}

fn failover() -> Vec<String> {
    args(&["failover", NAME, ACCEPT_DATA_LOSS, PRIMARY_IS_OFF])
}

/// Kills every process at site one, including its Baton coordinator. Waits until a new leader reports the site's hosts
/// as disconnected.
fn crash_site_one(lab: &mut GenesysInstallation) -> Result<()> {
    lab.crash(GenesysSite::One)?;
    lab.cluster.wait_for_leader(SHORT_TIMEOUT)?;
    let dead = GenesysSite::One.machines();
    poll_until(SHORT_TIMEOUT, "disconnection of the lost site", || {
        let hosts = lab.cluster.json(&["hosts"])?;
        let of = |name: &String| hosts.as_array().into_iter().flatten().find(|host| host["name"] == name.as_str());
        let reached: Vec<_> =
            dead.iter().filter(|name| of(name).is_some_and(|host| host["connected"] == true)).collect();
        ensure!(reached.is_empty(), "{reached:?} are connected");
        Ok(())
    })
}

impl GenesysFrameworkFixture {
    /// Records the current journal length, SQL statement counts and msdb history, so that only the effects of the next
    /// run are counted.
    fn reset_counters(&mut self, runbook: &'static str) -> Result<()> {
        self.runbook = runbook;
        self.journal = self.lab.genesys.effects()?.len();
        self.statement_counts = self.statements().into_iter().map(|(_, times)| times).collect();
        self.msdb_counts = self.msdb_history()?.into_iter().map(|(_, kinds)| kinds.len()).collect();
        Ok(())
    }

    /// Returns how often each instance has received each counted statement.
    fn statements(&self) -> Vec<(String, usize)> {
        let of = |site: GenesysSite| {
            STATEMENTS.iter().map(move |(fact, statement)| {
                let instance = site.instance();
                let times = self.lab.genesys.instances.requests_containing(&instance, statement).len();
                (format!("{fact} sent to {instance}"), times)
            })
        };
        GenesysSite::BOTH.into_iter().flat_map(of).collect()
    }

    /// Returns the backup and restore history of each database on each SQL Server instance. Each history is a string
    /// with one letter per operation, as in msdb: D for a full backup, L for a log backup.
    fn msdb_history(&self) -> Result<Vec<(String, String)>> {
        let world = self.lab.genesys.instances.control().world()?;
        let mut found = Vec::new();
        for site in GenesysSite::BOTH {
            let instance = site.instance();
            let msdb = &world.servers[&instance].msdb;
            for database in DATABASES.into_iter().chain([ADDED_DATABASE]) {
                let made = msdb.backups.iter().filter(|set| set.server == instance && set.database == database);
                found.push((format!("backups of {database} at {instance}"), made.map(|set| set.kind).collect()));
                let restored = msdb.restores.iter().filter(|one| one.database == database);
                found.push((format!("restores of {database} at {instance}"), restored.map(|one| one.kind).collect()));
            }
        }
        Ok(found)
    }
}

#[async_trait(?Send)]
impl RunbookFixture for GenesysFrameworkFixture {
    fn group(&self) -> &str {
        NAME
    }

    fn start_args(&self) -> Vec<String> {
        match self.runbook {
            "failover" => failover(),
            "add-database" => args(&["run", NAME, "add-database", "-i", &format!("databases={ADDED_DATABASE}")]),
            "switchback" | "reseed" => args(&["run", NAME, self.runbook, ACCEPT_DATA_LOSS]),
            other => args(&["run", NAME, other]),
        }
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.lab.cluster, self.lab.genesys.fleet.registry())
    }

    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        Ok(GenesysSite::BOTH.map(GenesysSite::node).contains(&task.host).then(|| task.host.clone()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        self.lab.genesys.fleet.kill(machine, SERVICE)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        self.lab.genesys.fleet.service(machine, SERVICE, "start").await.map(drop)
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        vec![machine.to_owned(), machine.to_uppercase()]
    }

    /// Returns the error codes that a SQL Server crash may cause: an unreachable instance, a broken session, recovering
    /// databases (error 922), no primary, no replica able to take over, lagging replicas or unexpected roles.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &["BTN-0601", "BTN-0616", "BTN-0607", "BTN-0608", "BTN-0632", "BTN-0633", "BTN-0645", "BTN-0647", "BTN-0722"]
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        match next {
            "failover" => crash_site_one(&mut self.lab)?,
            "switchback" => self.lab.boot(GenesysSite::One)?,
            other => bail!("runbook {other} has no predecessor"),
        }
        self.reset_counters(next)
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        record_group_status(&self.lab.cluster, NAME, &mut state)?;
        for (fact, value) in GenesysStateSnapshot::of(&self.lab.genesys)?.facts() {
            state.record(fact, value);
        }
        let effects = self.lab.genesys.effects()?.split_off(self.journal);
        // Do not count starts of the SQL Server service. After it is killed, either the test or a runbook step may
        // restart it.
        let effects =
            effects.into_iter().filter(|(_, component, verb)| !verb.ends_with("-again") && component != SERVICE);
        state.count(effects.map(|(machine, component, verb)| format!("{verb} of {component} on {machine}")));
        for ((fact, times), before) in self.statements().into_iter().zip(&self.statement_counts) {
            state.record(fact, times - before);
        }
        for ((fact, kinds), before) in self.msdb_history()?.into_iter().zip(&self.msdb_counts) {
            state.record(fact, kinds.get(*before..).context("msdb history must not shrink")?);
        }
        let world = self.lab.genesys.instances.control().world()?;
        for site in GenesysSite::BOTH {
            let copy = world.copy(&site.instance(), GROUP, ADDED_DATABASE).and_then(|copy| copy.hadr.as_ref());
            let membership = copy.map_or("is in no group", |hadr| {
                if hadr.suspended.is_some() { "is suspended" } else { "is in the group" }
            });
            state.record(format!("{ADDED_DATABASE} at {}", site.instance()), membership);
        }
        Ok(state)
    }

    async fn wait_for_database_recovery(&mut self) -> Result<()> {
        let lab = &self.lab;
        poll_until(STABILIZE_TIMEOUT, "at most one primary", || {
            let primaries = lab.genesys.instances.control().primaries(GROUP)?;
            ensure!(primaries.len() <= 1, "primaries are {primaries:?}");
            Ok(())
        })
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let (primary, epoch, leads) = match self.runbook {
            "failover" | "reseed" => ("site2", 2, "NODE2"),
            "switchback" => ("site1", 3, "NODE1"),
            _ => ("site1", 1, "NODE1"),
        };
        let mut expected = vec![
            ("primary by Baton", primary.to_owned()),
            ("epoch", epoch.to_string()),
            ("primary by SQL Server", leads.to_owned()),
        ];
        let more: &[(&'static str, &str)] = match self.runbook {
            "start" => &[("start of confserv on conf1", "1"), ("start of tserver on apps2", "1")],
            "failover" => {
                &[("FORCE sent to NODE2", "1"), ("start of confserv on conf2", "1"), ("FORCE sent to NODE1", "0")]
            }
            "switchback" => &[
                ("FAILOVER sent to NODE1", "1"),
                ("FORCE sent to NODE1", "0"),
                ("FORCE sent to NODE2", "0"),
                ("backups of config at NODE2", "D"),
                ("stop of confserv on conf2", "1"),
                ("limits", "0"),
            ],
            "reseed" => &[("restores of config at NODE1", "DL"), ("backups of config at NODE2", "DL")],
            "add-database" => &[("restores of reports at NODE2", "DL"), ("reports at NODE2", "is in the group")],
            _ => &[],
        };
        expected.extend(more.iter().map(|(fact, value)| (*fact, (*value).to_owned())));
        expected
    }

    fn tolerances(&self, party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        if party == ProcessToCrash::Database { &TOLERANCES } else { &[] }
    }
}
