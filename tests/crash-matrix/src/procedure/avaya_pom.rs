//! Crash test fixture for Avaya POM, a product whose SQL Server database is switched over while the application is
//! stopped. Both database servers are in one data centre.
//!
//! The fixture observes what a run did in three places: POM's own journals, the statements that SQL Server received,
//! and the writes that it acknowledged to a client.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    pom::{AVAILABILITY_GROUP, AvayaPomLab, AvayaPomLabOptions, DATABASE, GROUP, POM_SERVERS, PORT, SERVERS, SERVICE},
    processes::TestProcessRegistry,
    sqlserver::{self, SqlServerWriter, world},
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
const STATEMENTS: [(&str, &str); 3] = [
    ("FAILOVER sent", "availability group [pom] failover"),
    ("RESUME sent", "set hadr resume"),
    ("FORCE sent", "force_failover"),
];
const WINDOW: [&str; 2] = ["--override", "window=a test"];
const RESUME: &str = "resume-data-movement";
/// The pause between the test client's writes. The table must stay small, because the simulated SQL Server scans all
/// rows on each insert. Up to four runbooks share one test environment, and its rows accumulate.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

const TOLERANCES: [AllowedEndStateDifference; 4] = [
    AllowedEndStateDifference {
        prefix: "FAILOVER sent",
        rule: EndStateToleranceRule::AtLeast,
        reason: "a statement interrupted by the instance's crash is resent",
    },
    AllowedEndStateDifference {
        prefix: "RESUME sent",
        rule: EndStateToleranceRule::AtLeast,
        reason: "a statement interrupted by the instance's crash is resent",
    },
    AllowedEndStateDifference {
        prefix: "data movement to pomdb1",
        rule: EndStateToleranceRule::Or(&["moves"]),
        reason: "an instance that crashed as primary returns as a secondary with data movement not suspended",
    },
    AllowedEndStateDifference {
        prefix: "limits",
        rule: EndStateToleranceRule::Or(&["0"]),
        reason: "data movement is not suspended; a separate fact covers unreported suspensions",
    },
];

struct AvayaPomFixture {
    // This field is declared first so that the writer stops before the test environment that it writes to is dropped.
    writer: Option<SqlServerWriter>,
    pom: AvayaPomLab,
    runbook: &'static str,
    /// The length of each POM server's journal before the run started. `statement_counts` holds the SQL statement
    /// counts at that time.
    journals: BTreeMap<&'static str, usize>,
    statement_counts: BTreeMap<&'static str, usize>,
}

impl ClusterEnvironment for AvayaPomFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.pom.cluster
    }
}

impl ClusterEnvironment for AvayaPomLab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }
}

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let setting = AvayaPomLabOptions {
        timing: world::SimulationTimings::quick(),
        warm_up_ms: 5,
        ..AvayaPomLabOptions::default()
    };
    let (helper, binaries) = (programs.helper.clone(), programs.binaries.clone());
    let mut pom = AvayaPomLab::build(directory, helper, binaries, &setting, |_| {}).await?;
    // Disable automatic rollback, because the crash tests retry a failed step and then compare the final state with the
    // baseline run.
    pom.disable_rollback()?;
    match runbook {
        "start" => drop(complete(&mut pom, &["run", GROUP, "stop"], SETUP_RUN_TIMEOUT).await?),
        RESUME => {
            let switchover = [&["switchover", GROUP, "--to", "db2"][..], &WINDOW].concat();
            complete(&mut pom, &switchover, SETUP_RUN_TIMEOUT).await?;
            stop_and_check_suspended(&mut pom).await?;
        }
        _ => {}
    }
    let writer =
        SqlServerWriter::start((0..SERVERS.len()).map(|server| pom.database(server)).collect(), WRITE_INTERVAL);
    let mut procedure = AvayaPomFixture {
        writer: Some(writer),
        pom,
        runbook,
        journals: BTreeMap::new(),
        statement_counts: BTreeMap::new(),
    };
    procedure.reset_counters(runbook).await?;
    Ok(Box::new(procedure))
}

/// Prepares for the `resume-data-movement` runbook. Stops POM, and checks that the previous switchover left replication
/// to the old primary suspended.
async fn stop_and_check_suspended(pom: &mut AvayaPomLab) -> Result<()> {
    complete(pom, &["run", GROUP, "stop"], SETUP_RUN_TIMEOUT).await?;
    ensure!(movement(pom, "POMDB1")? == "suspended", "the failover has left pomdb1 paused");
    Ok(())
}

/// Returns a replica's data movement state according to SQL Server: moving, suspended or primary.
fn movement(pom: &AvayaPomLab, instance: &str) -> Result<&'static str> {
    let control = pom.instances.control();
    if control.primaries(AVAILABILITY_GROUP)?.iter().any(|primary| primary == instance) {
        return Ok("leads");
    }
    let world = control.world()?;
    let hadr = world.database(instance, DATABASE).and_then(|database| database.hadr.as_ref());
    let hadr = hadr.with_context(|| format!("{instance} has no copy"))?;
    Ok(match (hadr.suspended.is_some(), hadr.movement.is_receiving_log()) {
        (true, _) => "suspended",
        (false, true) => "moves",
        (false, false) => "does not move",
    })
}

fn instance(machine: &str) -> &'static str {
    SERVERS.iter().find(|server| server.0 == machine).expect("a database server of this environment").1
}

impl AvayaPomFixture {
    /// Records the current journal lengths and SQL statement counts, so that only the effects of the next run are
    /// counted.
    async fn reset_counters(&mut self, runbook: &'static str) -> Result<()> {
        self.runbook = runbook;
        self.writer.as_ref().context("the client writes")?.wait_for_writes(10, SHORT_TIMEOUT).await?;
        for (machine, _) in POM_SERVERS {
            self.journals.insert(machine, self.pom.fleet.effects(machine)?.len());
        }
        for (fact, statement) in STATEMENTS {
            self.statement_counts.insert(fact, self.statement_count(statement));
        }
        Ok(())
    }

    /// Returns the total number of times that the SQL Server instances have received this statement.
    fn statement_count(&self, statement: &str) -> usize {
        SERVERS.iter().map(|server| self.pom.instances.requests_containing(server.1, statement).len()).sum()
    }

    /// Whether POM should be running after the run. Only the `stop` runbook leaves it stopped.
    fn pom_runs_at_the_end(&self) -> bool {
        self.runbook != "stop"
    }
}

#[async_trait(?Send)]
impl RunbookFixture for AvayaPomFixture {
    fn group(&self) -> &str {
        GROUP
    }

    fn start_args(&self) -> Vec<String> {
        let own: &[&str] = match self.runbook {
            "switchover" => &["switchover", GROUP, "--to", "db2"],
            RESUME => &["run", GROUP, RESUME, "-i", "member=db1"],
            other => return args(&["run", GROUP, other]),
        };
        args(&[own, &WINDOW].concat())
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.pom.cluster, self.pom.fleet.registry())
    }

    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        if SERVERS.iter().any(|server| server.0 == task.host) {
            return Ok(Some(task.host.clone()));
        }
        // This task runs on a POM application server, which uses the primary SQL Server instance. If a switchover is in
        // progress and there is no primary, return the switchover's target.
        let primaries = self.pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        let primary_server = SERVERS.iter().find(|server| primaries.iter().any(|primary| primary == server.1));
        Ok(Some(primary_server.map_or("pomdb2", |server| server.0).to_owned()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        self.pom.fleet.kill(machine, sqlserver::SERVICE)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        self.pom.fleet.service(machine, sqlserver::SERVICE, "start").await.map(drop)
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        vec![instance(machine).to_owned()]
    }

    /// Returns the error codes that a SQL Server crash may cause: an unreachable server, a broken session, no primary,
    /// no replica able to take over, or lagging replicas.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &["BTN-0601", "BTN-0616", "BTN-0608", "BTN-0632", "BTN-0633", "BTN-0645"]
    }

    async fn wait_for_database_recovery(&mut self) -> Result<()> {
        let pom = &self.pom;
        poll_until(STABILIZE_TIMEOUT, "replicas that are synchronizing or suspended", || {
            let primaries = pom.instances.control().primaries(AVAILABILITY_GROUP)?;
            ensure!(primaries.len() == 1, "primaries are {primaries:?}");
            for (_, name, _) in SERVERS {
                ensure!(movement(pom, name)? != "does not move", "data movement to {name} has stalled");
            }
            Ok(())
        })
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        if next == RESUME {
            stop_and_check_suspended(&mut self.pom).await?;
        }
        self.reset_counters(next).await
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        record_group_status(&self.pom.cluster, GROUP, &mut state)?;
        for (machine, _) in POM_SERVERS {
            let runs = self.pom.fleet.is_running(machine, SERVICE);
            if runs && self.pom_runs_at_the_end() {
                self.pom.fleet.wait_until_healthy(machine, PORT, STABILIZE_TIMEOUT).await?;
            }
            state.record(format!("POM on {machine}"), if runs { "works" } else { "is stopped" });
            let effects = self.pom.fleet.effects(machine)?.split_off(self.journals[machine]);
            // Ignore requests to start or stop a service that was already in that state, because they change nothing.
            let effects = effects.into_iter().filter(|effect| !effect.verb.ends_with("-again"));
            state.count(effects.map(|effect| format!("{} of POM on {machine}", effect.verb)));
        }
        for (fact, statement) in STATEMENTS {
            state.record(fact, self.statement_count(statement) - self.statement_counts[fact]);
        }
        let primaries = self.pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        state.record("primary by SQL Server", primaries.join(", "));
        for (machine, name, _) in SERVERS {
            state.record(format!("data movement to {machine}"), movement(&self.pom, name)?);
        }
        let paused = SERVERS
            .iter()
            .filter(|server| movement(&self.pom, server.1).is_ok_and(|movement_state| movement_state == "suspended"));
        let is_reported = state.get("limits") != Some("0");
        state.record("paused and not said", paused.count() > 0 && !is_reported);
        let writer = self.writer.as_ref().context("the client writes")?;
        writer.wait_for_writes(5, STABILIZE_TIMEOUT).await?;
        let acknowledged = writer.record().acknowledged;
        let present = match primaries.first() {
            Some(primary) => sqlserver::writer::hardened(self.pom.instances.control(), primary, DATABASE)?,
            None => Default::default(),
        };
        state.record("acknowledged writes that are lost", acknowledged.difference(&present).count());
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let (primary, epoch) = match self.runbook {
            "start" | "stop" => ("db1", 1),
            _ => ("db2", 2),
        };
        let failovers = usize::from(self.runbook == "switchover");
        let resumes = usize::from(self.runbook == RESUME);
        let limits = failovers;
        let mut expected = vec![
            ("primary by Baton", primary.to_owned()),
            ("epoch", epoch.to_string()),
            ("FAILOVER sent", failovers.to_string()),
            ("RESUME sent", resumes.to_string()),
            ("FORCE sent", 0.to_string()),
            ("limits", limits.to_string()),
            ("acknowledged writes that are lost", 0.to_string()),
        ];
        if self.runbook != "stop" {
            expected.push(("start of POM on pom2", 1.to_string()));
        }
        if matches!(self.runbook, "stop" | "switchover") {
            expected.push(("stop of POM on pom3", 1.to_string()));
        }
        expected
    }

    fn tolerances(&self, party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        if party != ProcessToCrash::Database || matches!(self.runbook, "start" | "stop") { &[] } else { &TOLERANCES }
    }
}
