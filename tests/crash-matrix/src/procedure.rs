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
    crash_target::{
        CrashTiming::{self, After, Again, Before, During, Statement},
        ProcessToCrash::{self, Agent, CommandLine, Database, Everything, Follower, Leader},
    },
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
    /// The runbook's file name, without `.yaml`. `postgresql/force` is `failover` with accepted data loss, which takes
    /// other steps.
    pub name: &'static str,
    /// The reason why no step of this runbook uses a database server, or `None` if a step does.
    pub no_database: Option<&'static str>,
    /// The name of a runbook that this one can follow in the same test environment. It belongs to the same product, and
    /// its final state is a valid initial state for this one.
    after: Option<&'static str>,
    /// The cell that `--sample` runs.
    pub sample: (ProcessToCrash, CrashTiming),
    /// Whether passive processes are killed too. One runbook of each product has these cells.
    pub has_passive_cells: bool,
}

/// The shipped runbooks, grouped by product, each with its cell of the sample.
///
/// A runbook that has the same cell as its predecessor reuses that environment. The sample allows no second attempt, so
/// choose `During` and `Again` only for a runbook with a slow step.
pub const RUNBOOKS: [ShippedRunbook; 39] = [
    runbook(AVAYA_POM, "start", (Agent, After)).after("stop"),
    ShippedRunbook { no_database: Some("no step uses a database"), ..runbook(AVAYA_POM, "stop", (Agent, After)) },
    runbook(AVAYA_POM, "switchover", (Leader, During)).after("start").with_passive_cells(),
    runbook(AVAYA_POM, "resume-data-movement", (Database, Before)).after("switchover"),
    runbook(GENESYS_FRAMEWORK, "start", (Leader, Before)),
    runbook(GENESYS_FRAMEWORK, "failover", (Leader, Before)).after("start").with_passive_cells(),
    runbook(GENESYS_FRAMEWORK, "switchback", (Leader, Before)).after("failover"),
    runbook(GENESYS_FRAMEWORK, "reseed", (Database, After)),
    runbook(GENESYS_FRAMEWORK, "add-database", (Everything, Before)),
    runbook(HORIZON_DAAS, "enable-writes", (Agent, During)),
    runbook(HORIZON_DAAS, "promote-provider", (Agent, During)).after("enable-writes"),
    runbook(HORIZON_DAAS, "promote-tenant", (Leader, After)),
    runbook(HORIZON_DAAS, "rejoin", (Agent, During)).after("promote-provider"),
    runbook(HORIZON_DAAS, "switchover", (Follower, Before)).with_passive_cells(),
    runbook(HORIZON_DAAS, "start", (Everything, After)).after("switchover"),
    runbook(MARIADB, "start", (Agent, After)),
    runbook(MARIADB, "switchover", (Agent, After)).after("start").with_passive_cells(),
    runbook(MARIADB, "failover", (Agent, After)).after("switchover"),
    runbook(MARIADB, "rejoin", (Agent, After)).after("failover"),
    runbook(PERSISTENT_CHAT, "failover", (Agent, Again)).with_passive_cells(),
    runbook(PERSISTENT_CHAT, "failback", (Database, Statement)).after("failover"),
    runbook(POSTGRESQL, "synchronous", (Everything, After)),
    runbook(POSTGRESQL, "switchover", (Everything, After)).after("synchronous").with_passive_cells(),
    runbook(POSTGRESQL, "patch", (Everything, After)).after("switchover"),
    runbook(POSTGRESQL, "start", (Agent, During)).after("patch"),
    runbook(POSTGRESQL, "failover", (Agent, During)).after("start"),
    runbook(POSTGRESQL, "force", (Agent, During)).after("failover"),
    runbook(POSTGRESQL, "rejoin", (Agent, During)).after("force"),
    runbook(POSTGRESQL, "adjust-synchronous", (Leader, Before)),
    runbook(POSTGRESQL, "restart", (Agent, Again)).after("adjust-synchronous"),
    runbook(POSTGRESQL, "rotate-password", (Database, Before)).after("restart"),
    runbook(POSTGRESQL, "copy-slots", (Agent, After)),
    runbook(POSTGRESQL, "slots", (Agent, After)).after("copy-slots"),
    runbook(DATA_MOVER, "configure", (Agent, After)),
    runbook(DATA_MOVER, "failover", (Agent, After)).after("configure"),
    runbook(DATA_MOVER, "switchback", (Agent, After)).after("failover"),
    runbook(DATA_MOVER, "rejoin", (Agent, Before)),
    runbook(DATA_MOVER, "start", (Leader, Before)),
    runbook(DATA_MOVER, "switchover", (CommandLine, After)).with_passive_cells(),
];

// The product names, which are also the directory names in `deploy/products`.
const AVAYA_POM: &str = "avaya-pom";
const GENESYS_FRAMEWORK: &str = "genesys-framework";
const HORIZON_DAAS: &str = "horizon-daas";
const MARIADB: &str = "mariadb";
const PERSISTENT_CHAT: &str = "persistent-chat";
const POSTGRESQL: &str = "postgresql";
const DATA_MOVER: &str = "teradata-data-mover";

const fn runbook(product: &'static str, name: &'static str, sample: (ProcessToCrash, CrashTiming)) -> ShippedRunbook {
    ShippedRunbook { product, name, no_database: None, after: None, sample, has_passive_cells: false }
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

    const fn with_passive_cells(self) -> Self {
        Self { has_passive_cells: true, ..self }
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
