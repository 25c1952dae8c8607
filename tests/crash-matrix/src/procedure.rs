//! Product-specific fixtures for the runbooks that ship with Baton. Each sets up the initial state and observes the
//! final state. The rest of the crash matrix is product-independent.
//!
//! A fixture finds out what a run did from the managed systems' own journals. From Baton, it reads only the group's
//! status: the primary, the epoch and any restrictions on switchover.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use baton_lab::{
    cluster::{BatonBinaries, TestBatonCluster},
    horizon,
    processes::TestProcessRegistry,
    story::command,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{
    crash_target::ProcessToCrash,
    drive::{ClusterEnvironment, RunExecutionTrace, start_run},
    end_state::{AllowedEndStateDifference, ObservedEndState},
    limits::SHORT_TIMEOUT,
    log::LoggedTaskId,
};

mod avaya_pom;
mod data_mover;
mod database_group;
mod genesys_framework;
mod horizon_daas;
mod mariadb;
mod persistent_chat;
mod postgresql;

/// The test environment of one shipped runbook. It is torn down on drop.
#[async_trait(?Send)]
pub trait RunbookFixture: ClusterEnvironment {
    /// Returns the group's name.
    fn group(&self) -> &str;

    /// Returns the CLI arguments that start the run, without `baton`, `--yes` and the reason.
    fn start_args(&self) -> Vec<String>;

    /// Whether the group uses a lease, so that agents stop components if no leader responds in time.
    fn has_lease(&self) -> bool {
        false
    }

    /// Returns the handles needed to kill and start coordinators and agents.
    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry);

    /// Returns the machine of the database server that a task operates on.
    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>>;

    /// Sends SIGKILL to a machine's database server. Returns `false` if it was not running.
    async fn kill_database(&mut self, machine: &str) -> Result<bool>;

    /// Restarts the database server as an administrator would. Does nothing if it is running.
    async fn start_database(&mut self, machine: &str) -> Result<()>;

    /// Returns the names that a halted run's error message may use for the database server on `machine`.
    fn database_names(&self, machine: &str) -> Vec<String>;

    /// Returns the error codes with which a run may halt while a killed database server is down or recovering. The test
    /// retries the run only after those halts.
    fn tolerated_error_codes(&self) -> &'static [&'static str];

    /// Configures the simulated SQL Server instances to crash while they execute certain SQL statements. Returns the
    /// machines of those instances.
    fn inject_statement_crashes(&self) -> Result<Vec<String>> {
        anyhow::bail!("this runbook has no statement crashes")
    }

    /// Returns the SQL statements that are configured to crash the server but have not done so yet.
    fn pending_statement_crashes(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Waits until a killed database has recovered, as an operator would before a retry.
    async fn wait_for_database_recovery(&mut self) -> Result<()> {
        Ok(())
    }

    /// Whether the product's manual expects more than a retry after a database crash: the run may be refused, roll back
    /// or take a conditional step, and the operator may have to abort it, repeat it or run other runbooks.
    fn needs_operator_after_database_crash(&self) -> bool {
        false
    }

    /// Restores the conditions for repeating a run that a database crash has ended. All killed servers are up again.
    async fn prepare_repeated_run(&mut self) -> Result<()> {
        Ok(())
    }

    /// Does what the manual asks of an operator if a server has crashed during a successful run. Implementations may
    /// only run the product's runbooks, and none that discards data.
    async fn repair_after_database_crash(&mut self, _view: &Value) -> Result<()> {
        Ok(())
    }

    /// Prepares this test environment for the runbook `next`, after the current runbook has finished. Performs the same
    /// setup for `next` that a new environment would get.
    async fn prepare_next(&mut self, next: &'static str) -> Result<()>;

    /// Simulates background activity during the run.
    async fn run_background_work(&mut self, _way: &RunExecutionTrace) -> Result<()> {
        Ok(())
    }

    /// Observes the current state of the external systems, and the changes made to them since setup. The test calls
    /// this repeatedly until the result matches the expected state.
    async fn end_state(&mut self) -> Result<ObservedEndState>;

    /// Returns the values expected at the end of a run without faults. That run is the reference for the crash tests,
    /// so it is first checked against these values.
    fn expected(&self) -> Vec<(&'static str, String)>;

    /// Restarts the components that agents stopped after losing contact with the coordinators. Called after the run,
    /// and acts as an administrator would.
    ///
    /// Implementations may restart a component only if it was stopped after the last runbook step that checks it. They
    /// must not repair anything else.
    async fn restart_fenced_components(&mut self, _run: &str, _view: &Value) -> Result<()> {
        Ok(())
    }

    /// Returns the allowed differences from the baseline run's final state when this kind of process is killed during a
    /// step.
    fn tolerances(&self, _party: ProcessToCrash) -> &'static [AllowedEndStateDifference] {
        &[]
    }
}

/// The fixture of any runbook.
pub type DynRunbookFixture = dyn RunbookFixture;

/// Describes one of the runbooks that ship with Baton in `deploy/products`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShippedRunbook {
    pub product: &'static str,
    /// The runbook's file name, without `.yaml`. If `self_healing` changes the steps of a file, its variant has the
    /// prefix `healing-`.
    pub name: &'static str,
    /// The reason why no step of this runbook uses a database server, or `None` if a step does.
    pub no_database: Option<&'static str>,
    /// The name of a runbook that this one can follow in the same test environment. It belongs to the same product, and
    /// its final state is a valid initial state for this one.
    after: Option<&'static str>,
}

/// The shipped runbooks, grouped by product.
pub const RUNBOOKS: [ShippedRunbook; 43] = [
    runbook(AVAYA_POM, "start").after("stop"),
    ShippedRunbook { no_database: Some("no step uses a database"), ..runbook(AVAYA_POM, "stop") },
    runbook(AVAYA_POM, "switchover").after("start"),
    runbook(AVAYA_POM, "resume-data-movement").after("switchover"),
    runbook(GENESYS_FRAMEWORK, "start"),
    runbook(GENESYS_FRAMEWORK, "failover").after("start"),
    runbook(GENESYS_FRAMEWORK, "switchback").after("failover"),
    runbook(GENESYS_FRAMEWORK, "reseed"),
    runbook(GENESYS_FRAMEWORK, "add-database"),
    runbook(HORIZON_DAAS, "enable-writes"),
    runbook(HORIZON_DAAS, "promote-provider").after("enable-writes"),
    runbook(HORIZON_DAAS, "promote-tenant"),
    runbook(HORIZON_DAAS, "rejoin").after("promote-provider"),
    runbook(HORIZON_DAAS, "switchover"),
    runbook(HORIZON_DAAS, "start").after("switchover"),
    runbook(MARIADB, "start"),
    runbook(MARIADB, "switchover").after("start"),
    runbook(MARIADB, "failover").after("switchover"),
    runbook(MARIADB, "rejoin").after("failover"),
    runbook(PERSISTENT_CHAT, "failover"),
    runbook(PERSISTENT_CHAT, "failback").after("failover"),
    runbook(POSTGRESQL, "synchronous"),
    runbook(POSTGRESQL, "switchover").after("synchronous"),
    runbook(POSTGRESQL, "switch-site").after("switchover"),
    runbook(POSTGRESQL, "patch").after("switch-site"),
    runbook(POSTGRESQL, "start").after("patch"),
    runbook(POSTGRESQL, "failover").after("start"),
    runbook(POSTGRESQL, "force").after("failover"),
    runbook(POSTGRESQL, "rejoin").after("force"),
    runbook(POSTGRESQL, "return"),
    runbook(POSTGRESQL, "healing-synchronous"),
    runbook(POSTGRESQL, "healing-switchover").after("healing-synchronous"),
    runbook(POSTGRESQL, "healing-start").after("healing-switchover"),
    runbook(POSTGRESQL, "healing-failover").after("healing-start"),
    runbook(POSTGRESQL, "healing-force").after("healing-failover"),
    runbook(POSTGRESQL, "healing-rejoin").after("healing-force"),
    runbook(POSTGRESQL, "slots"),
    runbook(DATA_MOVER, "configure"),
    runbook(DATA_MOVER, "failover").after("configure"),
    runbook(DATA_MOVER, "switchback").after("failover"),
    runbook(DATA_MOVER, "rejoin"),
    runbook(DATA_MOVER, "start"),
    runbook(DATA_MOVER, "switchover"),
];

// The product names, which are also the directory names in `deploy/products`.
const AVAYA_POM: &str = "avaya-pom";
const GENESYS_FRAMEWORK: &str = "genesys-framework";
const HORIZON_DAAS: &str = "horizon-daas";
const MARIADB: &str = "mariadb";
const PERSISTENT_CHAT: &str = "persistent-chat";
const POSTGRESQL: &str = "postgresql";
const DATA_MOVER: &str = "teradata-data-mover";

const fn runbook(product: &'static str, name: &'static str) -> ShippedRunbook {
    ShippedRunbook { product, name, no_database: None, after: None }
}

/// The binaries and the directory from which test environments are built.
#[derive(Debug, Clone)]
pub struct CrashTestBinaries {
    pub helper: PathBuf,
    pub binaries: BatonBinaries,
    /// The parent directory of all test environments.
    pub work_directory: PathBuf,
}

impl CrashTestBinaries {
    /// Finds the binaries that were built next to this executable.
    pub fn find(work_directory: PathBuf) -> Result<Self> {
        let helper =
            horizon::find_lab_binary().context("baton-lab not found: run \"cargo build --workspace --bins\" first")?;
        Ok(Self { helper, binaries: BatonBinaries::locate()?, work_directory })
    }

    /// Returns a digest of these binaries and of `this` executable, which identifies the build.
    pub fn digest(&self, this: &Path) -> Result<String> {
        let BatonBinaries { coordinator, agent, baton, .. } = &self.binaries;
        let mut hash = Sha256::new();
        let scripts = self.helper.with_file_name("baton-pwsh");
        for program in [self.helper.as_path(), &scripts, coordinator, agent, baton, this] {
            let bytes = fs::read(program).with_context(|| format!("read {}", program.display()))?;
            hash.update(Sha256::digest(bytes));
        }
        Ok(hash.finalize()[..6].iter().map(|byte| format!("{byte:02x}")).collect())
    }
}

impl ShippedRunbook {
    const fn after(self, name: &'static str) -> Self {
        Self { after: Some(name), ..self }
    }

    /// Whether this runbook can start in the test environment that the runbook `other` leaves behind after a successful
    /// run.
    pub fn follows(&self, other: &Self) -> bool {
        self.product == other.product && self.after == Some(other.name)
    }

    /// Whether the fixture implements [`RunbookFixture::inject_statement_crashes`].
    pub fn has_statement_crashes(&self) -> bool {
        self.product == PERSISTENT_CHAT
    }

    /// Returns the name used on the command line and in the table.
    pub fn id(&self) -> String {
        format!("{}/{}", self.product, self.name)
    }

    /// Builds this runbook's environment, in its initial state, in an empty directory.
    pub async fn build(&self, directory: &Path, programs: &CrashTestBinaries) -> Result<Box<DynRunbookFixture>> {
        let built = match self.product {
            AVAYA_POM => avaya_pom::build(self.name, directory, programs).await,
            GENESYS_FRAMEWORK => genesys_framework::build(self.name, directory, programs).await,
            HORIZON_DAAS => horizon_daas::build(self.name, directory, programs).await,
            PERSISTENT_CHAT => persistent_chat::build(self.name, directory, programs).await,
            MARIADB => mariadb::build(self.name, directory, programs).await,
            POSTGRESQL => postgresql::build(self.name, directory, programs).await,
            DATA_MOVER => data_mover::build(self.name, directory, programs).await,
            other => unreachable!("unknown product {other}"),
        };
        built.with_context(|| format!("build the test environment for {}", self.id()))
    }
}

/// Starts the run as an operator would, and returns its name.
pub fn start_fixture_run(world: &DynRunbookFixture) -> Result<String> {
    let args = world.start_args();
    start_run(world.cluster(), &args.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Records the group's status from `baton status`: the primary, the epoch, any unfinished run, and the number of
/// restrictions on switchover.
fn record_group_status(cluster: &TestBatonCluster, group: &str, state: &mut ObservedEndState) -> Result<()> {
    let view = poll_until(SHORT_TIMEOUT, "group status", || command::group(cluster, group))?;
    state.record("primary by Baton", view["primary"].as_str().unwrap_or_default());
    state.record("epoch", &view["epoch"]);
    state.record("limits", view["limits"].as_array().map_or(0, Vec::len));
    state.record("open run", &view["open_run"]);
    Ok(())
}

fn args(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
