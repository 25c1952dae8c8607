//! Crash test fixture for the Persistent Chat product. Its `mgc` database is replicated to a second data centre by log
//! shipping. The first data centre fails and later returns.
//!
//! The fixture observes what a run did in three places: SQL Server's msdb history, the server topology that the
//! product's management shell reports, and the writes acknowledged to clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use baton_lab::{
    cluster::TestBatonCluster,
    persistent_chat::{
        ACCEPT_DATA_LOSS, COMPLIANCE, DATABASE, GROUP, PersistentChatLab, PersistentChatSite,
        log_backups::is_unbroken_chain,
    },
    processes::TestProcessRegistry,
    sqlserver::{
        SERVICE, SqlServerWriter,
        control::{
            StatementFault,
            StatementFaultKind::{self, DieAfter, DieBefore},
        },
    },
    story::command::PRIMARY_IS_OFF,
};

use super::{CrashTestBinaries, DynRunbookFixture, RunbookFixture, args, record_group_status};
use crate::{
    drive::{ClusterEnvironment, RunExecutionTrace, complete},
    end_state::ObservedEndState,
    limits::{SETUP_RUN_TIMEOUT, SHORT_TIMEOUT},
    log::LoggedTaskId,
};

/// The site that the test fails over to. `LOST_SITE` is the site that the test crashes.
const TARGET_SITE: PersistentChatSite = PersistentChatSite::Dallas;
const LOST_SITE: PersistentChatSite = PersistentChatSite::Atlanta;
/// The ID of the step in the failback runbook that starts the first log shipping job.
const FIRST_SHIPPING_STEP: &str = "29";
/// The interval of the log shipping jobs.
const SHIPPING_INTERVAL: Duration = Duration::from_secs(5);

/// A SQL Server crash to inject. The fields are the site, the SQL statement that triggers the crash, the number of
/// crashes, and whether the server dies before or after the statement takes effect.
type StatementCrash = (PersistentChatSite, &'static str, u32, StatementFaultKind);
const FAILOVER_CRASHES: &[StatementCrash] = &[
    (TARGET_SITE, "sp_delete_log_shipping_secondary_database", 1, DieAfter),
    (TARGET_SITE, "RESTORE LOG", 2, DieAfter),
    (TARGET_SITE, "WITH RECOVERY", 1, DieBefore),
];
const FAILBACK_CRASHES: &[StatementCrash] = &[
    (TARGET_SITE, "BACKUP DATABASE", 1, DieAfter),
    (TARGET_SITE, "BACKUP LOG", 1, DieBefore),
    (LOST_SITE, "RESTORE DATABASE", 1, DieBefore),
    (LOST_SITE, "RESTORE LOG", 1, DieAfter),
    (TARGET_SITE, "RESTORE DATABASE", 1, DieAfter),
    (LOST_SITE, "BACKUP DATABASE", 1, DieAfter),
    (TARGET_SITE, "sp_add_log_shipping_secondary_database", 1, DieAfter),
];

struct PersistentChatFixture {
    // This field is declared first so that the writer stops before the test environment that it writes to is dropped.
    writer: Option<SqlServerWriter>,
    chat: PersistentChatLab,
    runbook: &'static str,
    /// The IDs of the rows that were in the log backups when the failover started. These rows must survive the
    /// failover. The failback test does not use this field, because it checks every row that was acknowledged to
    /// `writer`.
    covered: BTreeSet<i64>,
    /// The ID of the last row written before the primary site was lost.
    last: i64,
    before: OperationCountsBeforeRun,
    shipped: Instant,
}

/// Operation counts taken before the run: backups and restores of the `mgc` database per site, and changes made by
/// PowerShell cmdlets.
struct OperationCountsBeforeRun {
    backups: [usize; 2],
    restored: [usize; 2],
    performed: BTreeMap<String, u64>,
}

impl ClusterEnvironment for PersistentChatFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.chat.cluster
    }
}

impl ClusterEnvironment for PersistentChatLab {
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
    let mut chat = PersistentChatLab::build(directory, helper, binaries, false, |_| {}).await?;
    chat.disable_rollback()?;
    let writer = SqlServerWriter::start(vec![chat.endpoint(LOST_SITE)], Duration::from_millis(20));
    let (_, covered) = chat.take_five_uncopied_backups(&writer).await?;
    let record = writer.stop().await;
    let last = record.acknowledged.iter().chain(&record.unknown).max().copied().context("rows")?;
    let [one, two] = LOST_SITE.chat();
    chat.crash(&[LOST_SITE.database(), one, two])?;
    let mut writer = None;
    if runbook == "failback" {
        complete(&mut chat, &["failover", GROUP, ACCEPT_DATA_LOSS, PRIMARY_IS_OFF], SETUP_RUN_TIMEOUT).await?;
        writer = Some(boot_lost_site(&mut chat, last).await?);
    }
    let before = OperationCountsBeforeRun::of(&chat)?;
    Ok(Box::new(PersistentChatFixture { writer, chat, runbook, covered, last, before, shipped: Instant::now() }))
}

/// Boots the crashed site, and starts a client that writes to the site that took over.
async fn boot_lost_site(chat: &mut PersistentChatLab, last: i64) -> Result<SqlServerWriter> {
    chat.boot(LOST_SITE).await?;
    // Keep writing during the final log backup, to test that no write is lost. Pause between writes, so that the backup
    // gets a chance to run.
    let writer = SqlServerWriter::start_after(vec![chat.endpoint(TARGET_SITE)], Duration::from_millis(100), last);
    writer.wait_for_writes(10, SHORT_TIMEOUT).await?;
    Ok(writer)
}

/// Returns the types of the backups that an instance took of a database.
fn backups(chat: &PersistentChatLab, site: PersistentChatSite, database: &str) -> Result<String> {
    let world = chat.control().world()?;
    let msdb = &world.servers[&site.instance()].msdb;
    let made = msdb.backups.iter().filter(|set| set.server == site.instance() && set.database == database);
    Ok(made.map(|set| set.kind).collect())
}

impl OperationCountsBeforeRun {
    fn of(chat: &PersistentChatLab) -> Result<Self> {
        Ok(Self {
            backups: [backups(chat, LOST_SITE, DATABASE)?.len(), backups(chat, TARGET_SITE, DATABASE)?.len()],
            restored: [
                chat.restore_history(LOST_SITE, DATABASE)?.len(),
                chat.restore_history(TARGET_SITE, DATABASE)?.len(),
            ],
            performed: chat.topology().change_counts()?,
        })
    }
}

impl PersistentChatFixture {
    /// Returns the site where the `mgc` database is active after the run.
    fn final_site(&self) -> PersistentChatSite {
        if self.runbook == "failover" { TARGET_SITE } else { LOST_SITE }
    }

    fn sites(&self) -> &'static [PersistentChatSite] {
        if self.runbook == "failover" { &[TARGET_SITE] } else { &PersistentChatSite::BOTH }
    }

    /// Records one site's backups and restores of the `mgc` database since the run started.
    ///
    /// After a failback, at least one log shipping job must have succeeded. The exact number is not compared, because
    /// the jobs run on a schedule.
    fn record_msdb(&self, site: PersistentChatSite, state: &mut ObservedEndState) -> Result<()> {
        let number = usize::from(site == TARGET_SITE);
        let restored = self.chat.restore_history(site, DATABASE)?.split_off(self.before.restored[number]);
        let made = backups(&self.chat, site, DATABASE)?.split_off(self.before.backups[number]);
        let kinds: String = restored.iter().map(|one| one.kind).collect();
        let name = site.name();
        let shipping = self.runbook == "failback";
        let shipped = |kinds: &str| kinds.trim_end_matches('L').to_owned();
        let (made, kinds, arrived) = match (shipping, site) {
            (true, PersistentChatSite::Atlanta) => (shipped(&made), kinds, None),
            (true, PersistentChatSite::Dallas) => (made, shipped(&kinds), Some(kinds.ends_with('L'))),
            (false, _) => (made, kinds, None),
        };
        if let Some(arrived) = arrived {
            state.record(format!("a shipped log has arrived in {name}"), arrived);
        }
        if !shipping {
            let sets: BTreeSet<i128> = restored.iter().map(|log| log.last).collect();
            state.record(format!("logs applied in order in {name}"), is_unbroken_chain(&restored));
            state.record(format!("logs applied twice in {name}"), restored.len() - sets.len());
        }
        state.record(format!("backups of mgc made in {name}"), made);
        state.record(format!("restores of mgc in {name}"), kinds);
        let compliance =
            self.chat.restore_history(site, COMPLIANCE)?.len() + backups(&self.chat, site, COMPLIANCE)?.len();
        state.record(format!("backups and restores of mgccomp in {name}"), compliance);
        let shipped_to = self.chat.shipped_to(site)?.map_or_else(|| "nobody".to_owned(), |(primary, ..)| primary);
        state.record(format!("{name} is shipped to by"), shipped_to);
        let world = self.chat.control().world()?;
        let online = world.database(&site.instance(), DATABASE).is_some_and(|database| database.is_online());
        state.record(format!("mgc is online in {name}"), online);
        Ok(())
    }
}

#[async_trait(?Send)]
impl RunbookFixture for PersistentChatFixture {
    fn group(&self) -> &str {
        GROUP
    }

    fn start_args(&self) -> Vec<String> {
        match self.runbook {
            "failover" => args(&["failover", GROUP, ACCEPT_DATA_LOSS, PRIMARY_IS_OFF]),
            other => args(&["run", GROUP, other]),
        }
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.chat.cluster, self.chat.fleet.registry())
    }

    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        // If only one site is up, every task uses that site's SQL Server instance. If both are up, a task uses the
        // instance on its own host, if there is one.
        Ok(match self.sites() {
            [only] => Some(only.database()),
            both => both.iter().map(|site| site.database()).find(|machine| *machine == task.host),
        })
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        self.chat.fleet.kill(machine, SERVICE)
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        self.chat.fleet.service(machine, SERVICE, "start").await.map(drop)
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        let site = PersistentChatSite::BOTH.into_iter().find(|site| site.database() == machine);
        site.map(|site| site.instance()).into_iter().chain([machine.to_owned()]).collect()
    }

    /// Returns the error codes that a SQL Server crash may cause: an unreachable instance, a broken session, or a
    /// database that is not online yet.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &["BTN-0601", "BTN-0616", "BTN-0608", "BTN-0678", "BTN-0723"]
    }

    fn inject_statement_crashes(&self) -> Result<Vec<String>> {
        let crashes = if self.runbook == "failover" { FAILOVER_CRASHES } else { FAILBACK_CRASHES };
        for (site, statement, times, what) in crashes {
            let (instance, statement, times) = (Some(site.instance()), (*statement).to_owned(), Some(*times));
            self.chat.control().add_fault(StatementFault { instance, statement, times, what: what.clone() })?;
        }
        Ok(self.sites().iter().map(|site| site.database()).collect())
    }

    fn pending_statement_crashes(&self) -> Result<Vec<String>> {
        Ok(self.chat.control().world()?.faults.iter().map(|fault| fault.statement.clone()).collect())
    }

    /// Simulates the log shipping schedule, so that a job interrupted by a SQL Server crash runs again.
    async fn run_background_work(&mut self, way: &RunExecutionTrace) -> Result<()> {
        if self.runbook == "failback"
            && way.ordered.contains(FIRST_SHIPPING_STEP)
            && self.shipped.elapsed() > SHIPPING_INTERVAL
        {
            // As with the real schedule, a failed job runs again at the next interval.
            if let Err(error) = self.chat.ship(LOST_SITE, TARGET_SITE) {
                eprintln!("a log shipping job failed: {error:#}");
            }
            self.shipped = Instant::now();
        }
        Ok(())
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        self.writer = Some(boot_lost_site(&mut self.chat, self.last).await?);
        (self.runbook, self.before, self.shipped) = (next, OperationCountsBeforeRun::of(&self.chat)?, Instant::now());
        Ok(())
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        record_group_status(&self.chat.cluster, GROUP, &mut state)?;
        let home = self.final_site();
        let mut acknowledged = self.covered.clone();
        if let Some(writer) = &self.writer {
            acknowledged = writer.record().acknowledged;
        }
        for server in home.chat() {
            let page = self.chat.health(&server).await?;
            let own = page.contains(&self.chat.endpoint(home).address.to_string());
            state.record(format!("{server} writes in {}", home.name()), own);
        }
        for site in self.sites() {
            self.record_msdb(*site, &mut state)?;
        }
        let topology = self.chat.topology();
        state.record("pool", topology.pool_state()?);
        state.record("active servers", topology.active()?.join(", "));
        state.record("principals", topology.principals()?.join(", "));
        for (cmdlet, times) in topology.change_counts()? {
            state.record(
                format!("{cmdlet} performed"),
                times - self.before.performed.get(&cmdlet).copied().unwrap_or(0),
            );
        }
        state.record("rows that are lost", acknowledged.difference(&self.chat.rows(home)?).count());
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let expected: &[(&'static str, &str)] = match self.runbook {
            "failover" => &[
                ("primary by Baton", "dallas"),
                ("epoch", "2"),
                ("restores of mgc in dallas", "LLLLL"),
                ("logs applied twice in dallas", "0"),
                ("dallas is shipped to by", "nobody"),
                ("pool", "FailedOver"),
                ("rows that are lost", "0"),
            ],
            _ => &[
                ("primary by Baton", "atlanta"),
                ("epoch", "3"),
                ("backups of mgc made in dallas", "DL"),
                ("backups of mgc made in atlanta", "DLD"),
                ("restores of mgc in atlanta", "DL"),
                ("restores of mgc in dallas", "D"),
                ("a shipped log has arrived in dallas", "true"),
                ("dallas is shipped to by", "ATL-SQL-1"),
                ("pool", "Normal"),
                ("rows that are lost", "0"),
            ],
        };
        expected.iter().map(|(fact, value)| (*fact, (*value).to_owned())).collect()
    }
}
