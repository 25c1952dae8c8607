//! Crash tests for the Persistent Chat failover and failback. At every step a process is killed: the leader, the
//! executing agent, or the SQL Server instance that the step uses. Both runs must always reach the same final state,
//! with no backup restored twice. The checks use the instances' msdb and the shell's topology, not Baton's records.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_crashes::{
    drive::{RunExecutionTrace, RunObserver, drive, start_run},
    news::{ClusterLogEvent, ClusterLogReader},
};
use baton_lab::{
    cluster::{BatonBinaries, poll_until},
    horizon,
    persistent_chat::{
        COMPLIANCE, DATABASE, GROUP, PersistentChatLab, PersistentChatSite, log_backups::is_unbroken_chain,
    },
    sqlserver::{
        SERVICE, SqlServerWriter,
        control::{StatementFault as Mishap, StatementFaultKind},
    },
};

/// Timeout for a run including its injected faults, on a loaded machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(240);
/// The site to which the Persistent Chat database `mgc` fails over.
const BACKUP_SITE: PersistentChatSite = PersistentChatSite::Dallas;
const ORIGINAL_SITE: PersistentChatSite = PersistentChatSite::Atlanta;
/// The failback step that starts the first log shipping job.
const LOG_SHIPPING_STEP: &str = "24";
/// How long a killed instance stays down while a step waits for it. Also the interval of the log shipping jobs.
const INSTANCE_DOWNTIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillTarget {
    Leader,
    Agent,
    Instance,
    /// The instance crashes during certain statements: before they take effect, or afterwards but before it responds.
    Statement,
}

impl KillTarget {
    fn is_instance(self) -> bool {
        matches!(self, Self::Instance | Self::Statement)
    }
}

/// A statement that crashes the instance: the site, the statement, how many times, and whether before or after it takes
/// effect.
type CrashingStatement = (PersistentChatSite, &'static str, u32, StatementFaultKind);
const FAILOVER_CRASHES: [CrashingStatement; 3] = [
    (BACKUP_SITE, "sp_delete_log_shipping_secondary_database", 1, StatementFaultKind::DieAfter),
    (BACKUP_SITE, "RESTORE LOG", 2, StatementFaultKind::DieAfter),
    (BACKUP_SITE, "WITH RECOVERY", 1, StatementFaultKind::DieBefore),
];
/// The statements that crash an instance during the failback.
const FAILBACK_CRASHES: [CrashingStatement; 7] = [
    (BACKUP_SITE, "BACKUP DATABASE", 1, StatementFaultKind::DieAfter),
    (BACKUP_SITE, "BACKUP LOG", 1, StatementFaultKind::DieBefore),
    (ORIGINAL_SITE, "RESTORE DATABASE", 1, StatementFaultKind::DieBefore),
    (ORIGINAL_SITE, "RESTORE LOG", 1, StatementFaultKind::DieAfter),
    (BACKUP_SITE, "RESTORE DATABASE", 1, StatementFaultKind::DieAfter),
    (ORIGINAL_SITE, "BACKUP DATABASE", 1, StatementFaultKind::DieAfter),
    (BACKUP_SITE, "sp_add_log_shipping_secondary_database", 1, StatementFaultKind::DieAfter),
];

/// The effects of the failover, as recorded outside Baton.
#[derive(Debug, PartialEq, Eq)]
struct FailoverEffects {
    /// The types of the backups restored into the `mgc` database after the five log backups were taken, in order. No
    /// backup may be restored twice.
    restored: String,
    in_order: bool,
    once_each: bool,
    online: bool,
    shipped: bool,
    /// How many backups and restores the compliance database had.
    compliance: usize,
    pool: String,
    active: Vec<String>,
    principals: Vec<String>,
    primary: String,
    epoch: u64,
    /// How many rows of the log backups are missing in the new primary's mgc.
    rows_missing: usize,
}

fn effects(chat: &PersistentChatLab, applied_before: usize, covered: &BTreeSet<i64>) -> FailoverEffects {
    let logs = chat.restore_history(BACKUP_SITE, DATABASE).expect("msdb").split_off(applied_before);
    let sets: BTreeSet<i128> = logs.iter().map(|log| log.last).collect();
    let world = chat.control().world().expect("the simulator's state");
    let topology = chat.topology();
    let status = poll_until(RUN_TIMEOUT, "answer", || chat.cluster.json(&["status", GROUP])).expect("status");
    let group = if status["name"] == GROUP { status.clone() } else { status["groups"][0].clone() };
    FailoverEffects {
        restored: logs.iter().map(|log| log.kind).collect(),
        in_order: is_unbroken_chain(&logs),
        once_each: sets.len() == logs.len(),
        online: world.database(&BACKUP_SITE.instance(), DATABASE).is_some_and(|database| database.is_online()),
        shipped: chat.shipped_to(BACKUP_SITE).expect("msdb").is_some(),
        compliance: chat.restore_history(BACKUP_SITE, COMPLIANCE).expect("msdb").len(),
        pool: topology.pool_state().expect("the topology"),
        active: topology.active().expect("the topology"),
        principals: topology.principals().expect("the topology"),
        primary: group["primary"].as_str().unwrap_or_default().to_owned(),
        epoch: group["epoch"].as_u64().unwrap_or_default(),
        rows_missing: covered.difference(&chat.rows(BACKUP_SITE).expect("rows")).count(),
    }
}

/// The effects of the failback, as recorded outside Baton.
#[derive(Debug, PartialEq, Eq)]
struct FailbackEffects {
    /// The full and tail-log backups of the `mgc` database, and the restores from them, at the old primary site and at
    /// the new one.
    backups: [String; 2],
    restored: [String; 2],
    online: bool,
    /// The destination and the source of log shipping, and whether a log of the new primary has arrived.
    shipped: Option<String>,
    shipped_back: bool,
    arrived: bool,
    /// How many backups and restores the compliance database had at any site.
    compliance: usize,
    pool: String,
    active: Vec<String>,
    principals: Vec<String>,
    primary: String,
    epoch: u64,
    /// How many rows were acknowledged in Dallas and are missing in Atlanta.
    rows_missing: usize,
}

/// The number of backups and restores at each site before the failback.
struct BackupHistoryCounts {
    backups: [usize; 2],
    restored: [usize; 2],
}

/// The kinds of the backups of mgc that an instance made.
fn backups(chat: &PersistentChatLab, site: PersistentChatSite, database: &str) -> String {
    let world = chat.control().world().expect("the simulator's state");
    let msdb = &world.servers[&site.instance()].msdb;
    let made = msdb.backups.iter().filter(|set| set.server == site.instance() && set.database == database);
    made.map(|set| set.kind).collect()
}

impl BackupHistoryCounts {
    fn of(chat: &PersistentChatLab) -> Self {
        Self {
            backups: [ORIGINAL_SITE, BACKUP_SITE].map(|site| backups(chat, site, DATABASE).len()),
            restored: [ORIGINAL_SITE, BACKUP_SITE]
                .map(|site| chat.restore_history(site, DATABASE).expect("msdb").len()),
        }
    }
}

fn failback_effects(
    chat: &PersistentChatLab,
    before: &BackupHistoryCounts,
    acknowledged: &BTreeSet<i64>,
) -> FailbackEffects {
    let since = |site: PersistentChatSite| {
        let number = usize::from(site == BACKUP_SITE);
        let restored = chat.restore_history(site, DATABASE).expect("msdb").split_off(before.restored[number]);
        let restored: String = restored.iter().map(|one| one.kind).collect();
        (backups(chat, site, DATABASE).split_off(before.backups[number]), restored)
    };
    let ((made_home, restored_home), (made_away, restored_away)) = (since(ORIGINAL_SITE), since(BACKUP_SITE));
    // A job that was started twice ships twice, which does no harm. At least one log must have been shipped.
    let shipped = |kinds: &str| kinds.trim_end_matches('L').to_owned();
    let world = chat.control().world().expect("the simulator's state");
    let topology = chat.topology();
    let status = poll_until(RUN_TIMEOUT, "answer", || chat.cluster.json(&["status", GROUP])).expect("status");
    let group = if status["name"] == GROUP { status.clone() } else { status["groups"][0].clone() };
    let touched = |site: PersistentChatSite| {
        chat.restore_history(site, COMPLIANCE).expect("msdb").len() + backups(chat, site, COMPLIANCE).len()
    };
    FailbackEffects {
        backups: [shipped(&made_home), made_away],
        arrived: restored_away.ends_with('L'),
        restored: [restored_home, shipped(&restored_away)],
        online: world.database(&ORIGINAL_SITE.instance(), DATABASE).is_some_and(|database| database.is_online()),
        shipped: chat.shipped_to(BACKUP_SITE).expect("msdb").map(|(primary, ..)| primary),
        shipped_back: chat.shipped_to(ORIGINAL_SITE).expect("msdb").is_some(),
        compliance: touched(ORIGINAL_SITE) + touched(BACKUP_SITE),
        pool: topology.pool_state().expect("the topology"),
        active: topology.active().expect("the topology"),
        principals: topology.principals().expect("the topology"),
        primary: group["primary"].as_str().unwrap_or_default().to_owned(),
        epoch: group["epoch"].as_u64().unwrap_or_default(),
        rows_missing: acknowledged.difference(&chat.rows(ORIGINAL_SITE).expect("rows")).count(),
    }
}

/// The kills and halts of one run.
#[derive(Debug)]
struct CrashRunResult {
    /// The steps that had a kill.
    killed: BTreeSet<String>,
    ordered: BTreeSet<String>,
    /// The reason for each halt.
    halts: Vec<String>,
}

/// Kills a process when each step is first dispatched, and retries a run that has halted because an instance was
/// killed.
///
/// `sites` lists the sites that are up. If only one is up, its instance is killed at every step. Otherwise the instance
/// on the step's host is killed.
struct CrashInjector<'a> {
    victim: Option<KillTarget>,
    sites: &'a [PersistentChatSite],
    ordered: BTreeSet<String>,
    killed: BTreeSet<String>,
    /// When an instance was killed. It stays down until the run halts or has waited long enough.
    killed_at: Option<Instant>,
    shipped: Instant,
}

impl RunObserver<PersistentChatLab> for CrashInjector<'_> {
    async fn on_event(&mut self, chat: &mut PersistentChatLab, news: &ClusterLogEvent) -> Result<()> {
        let ClusterLogEvent::Ordered { coordinator, task } = news else { return Ok(()) };
        if self.ordered.insert(task.step.clone())
            && kill_target(chat, self.victim, *coordinator, &task.host, self.sites)
        {
            self.killed_at = (self.victim == Some(KillTarget::Instance)).then(Instant::now);
            self.killed.insert(task.step.clone());
        }
        Ok(())
    }

    async fn on_halt(&mut self, chat: &mut PersistentChatLab, reason: &str) -> Result<()> {
        assert!(self.victim.is_some_and(KillTarget::is_instance), "killed at {:?}: {reason}", self.killed);
        restart_instances(chat, self.sites).await;
        self.killed_at = None;
        Ok(())
    }

    async fn on_tick(&mut self, chat: &mut PersistentChatLab, _: &RunExecutionTrace) -> Result<()> {
        if self.killed_at.is_some_and(|since| since.elapsed() > INSTANCE_DOWNTIME) {
            restart_instances(chat, self.sites).await;
            self.killed_at = None;
        }
        // A job that died with its instance is started again by its schedule.
        if self.ordered.contains(LOG_SHIPPING_STEP) && self.shipped.elapsed() > INSTANCE_DOWNTIME {
            drop(chat.ship(ORIGINAL_SITE, BACKUP_SITE));
            self.shipped = Instant::now();
        }
        Ok(())
    }
}

/// Drives a run to completion, killing `victim` when each step is first dispatched.
async fn run_with_kills(
    chat: &mut PersistentChatLab,
    victim: Option<KillTarget>,
    args: &[&str],
    sites: &[PersistentChatSite],
) -> CrashRunResult {
    let mut chronicle = ClusterLogReader::of(&chat.cluster).expect("the logs");
    let run = start_run(&chat.cluster, args).expect("a run");
    let (ordered, killed, gone, shipped) = (BTreeSet::new(), BTreeSet::new(), None, Instant::now());
    let mut injector = CrashInjector { victim, sites, ordered, killed, killed_at: gone, shipped };
    let driven = drive(chat, &mut chronicle, &run, RUN_TIMEOUT, &mut injector).await;
    let outcome = driven.unwrap_or_else(|error| panic!("killed at {:?}: {error:#}", injector.killed));
    restart_instances(chat, sites).await;
    CrashRunResult { killed: injector.killed, ordered: outcome.ordered, halts: outcome.halts }
}

/// Starts the instances of these sites that do not run, as an administrator would.
async fn restart_instances(chat: &PersistentChatLab, sites: &[PersistentChatSite]) {
    for site in sites {
        if !chat.fleet.is_running(&site.database(), SERVICE) {
            chat.fleet.service(&site.database(), SERVICE, "start").await.expect("the instance starts again");
        }
    }
}

fn inject_statement_crashes(chat: &PersistentChatLab, victim: Option<KillTarget>, statements: &[CrashingStatement]) {
    for (site, statement, times, what) in statements.iter().filter(|_| victim == Some(KillTarget::Statement)) {
        let (instance, statement, times) = (Some(site.instance()), (*statement).to_owned(), Some(*times));
        chat.control().add_fault(Mishap { instance, statement, times, what: what.clone() }).expect("a fault");
    }
}

/// The effects, kills and halts of a failover and the following failback.
struct FailoverAndFailbackResults {
    failover: (FailoverEffects, CrashRunResult),
    failback: (FailbackEffects, CrashRunResult),
}

/// Fails over from a dead data centre with five uncopied log backups, and fails back once it has restarted.
async fn fail_over_and_back(victim: Option<KillTarget>) -> FailoverAndFailbackResults {
    let directory = tempfile::tempdir().expect("a folder");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let mut chat = PersistentChatLab::build(directory.path(), helper, binaries, false, |_| {}).await.expect("a world");
    if victim.is_some_and(KillTarget::is_instance) {
        chat.disable_rollback().expect("applied");
    }
    let writer = SqlServerWriter::start(vec![chat.endpoint(ORIGINAL_SITE)], Duration::from_millis(20));
    let applied_before = chat.restore_history(BACKUP_SITE, DATABASE).expect("msdb").len();
    let (_, covered) = chat.take_five_uncopied_backups(&writer).await.expect("five log backups");
    let record = writer.stop().await;
    let last = record.acknowledged.iter().chain(&record.unknown).max().copied().expect("rows");
    let [one, two] = ORIGINAL_SITE.chat();
    chat.crash(&[ORIGINAL_SITE.database(), one, two]).expect("the power cut");
    inject_statement_crashes(&chat, victim, &FAILOVER_CRASHES);
    let failover = run_with_kills(&mut chat, victim, &["failover", GROUP], &[BACKUP_SITE]).await;
    for server in BACKUP_SITE.chat() {
        chat.health(&server).await.expect("the chat server works");
    }
    let failover = (effects(&chat, applied_before, &covered), failover);

    chat.boot(ORIGINAL_SITE).await.expect("Atlanta is back");
    // Write slowly, so that the last log backup finds a gap between writes, but keep writing while it is taken.
    let writer = SqlServerWriter::start_after(vec![chat.endpoint(BACKUP_SITE)], Duration::from_millis(100), last);
    writer.wait_for_writes(10, RUN_TIMEOUT).await.expect("writes in Dallas");
    let before = BackupHistoryCounts::of(&chat);
    inject_statement_crashes(&chat, victim, &FAILBACK_CRASHES);
    let outcome = run_with_kills(&mut chat, victim, &["run", GROUP, "failback"], &PersistentChatSite::BOTH).await;
    let record = writer.stop().await;
    for server in ORIGINAL_SITE.chat() {
        chat.health(&server).await.expect("the chat server works");
    }
    FailoverAndFailbackResults { failover, failback: (failback_effects(&chat, &before, &record.acknowledged), outcome) }
}

/// Kills the target with SIGKILL. Coordinators and agents are restarted immediately; an instance stays down. Returns
/// false if the step has no such target.
fn kill_target(
    chat: &mut PersistentChatLab,
    victim: Option<KillTarget>,
    leader: usize,
    host: &str,
    sites: &[PersistentChatSite],
) -> bool {
    match victim {
        None | Some(KillTarget::Statement) => {}
        Some(KillTarget::Leader) => {
            chat.cluster.kill_coordinator(leader);
            chat.cluster.start_coordinator(chat.fleet.registry(), leader).expect("start it again");
        }
        Some(KillTarget::Agent) => {
            chat.cluster.kill_agent(host);
            chat.cluster.start_agent(chat.fleet.registry(), host).expect("start it again");
        }
        Some(KillTarget::Instance) => {
            let of_host = || sites.iter().find(|site| site.database() == host);
            let Some(site) = (if let [only] = sites { Some(only) } else { of_host() }) else { return false };
            chat.fleet.kill(&site.database(), SERVICE).expect("killed");
        }
    }
    true
}

async fn assert_survives_kills(victim: KillTarget) -> [CrashRunResult; 2] {
    let baseline = fail_over_and_back(None).await;
    let failover = &baseline.failover.0;
    assert_eq!((failover.primary.as_str(), failover.epoch), ("dallas", 2));
    assert_eq!(failover.restored, "LLLLL");
    assert!(failover.in_order && failover.once_each && failover.online && !failover.shipped);
    assert_eq!((failover.compliance, failover.rows_missing), (0, 0));
    assert_eq!((failover.pool.as_str(), failover.active.clone()), ("FailedOver", BACKUP_SITE.chat().to_vec()));
    let expected_failback = FailbackEffects {
        // D is a full backup and L a log backup. Atlanta has the old `mgc`, its log tail, and the backup that seeds the
        // secondary. Dallas has `mgc` and its log tail.
        backups: ["DLD".to_owned(), "DL".to_owned()],
        restored: ["DL".to_owned(), "D".to_owned()],
        online: true,
        shipped: Some(ORIGINAL_SITE.instance()),
        shipped_back: false,
        arrived: true,
        compliance: 0,
        pool: "Normal".to_owned(),
        active: ORIGINAL_SITE.chat().to_vec(),
        principals: vec![ORIGINAL_SITE.database()],
        primary: "atlanta".to_owned(),
        epoch: 3,
        rows_missing: 0,
    };
    assert_eq!(baseline.failback.0, expected_failback);

    let FailoverAndFailbackResults { failover: (effects, failover), failback: (home, failback) } =
        fail_over_and_back(Some(victim)).await;
    for (args, leg) in [("failover", &failover), ("failback", &failback)] {
        eprintln!("{args}: {victim:?} killed at steps {:?}; halts: {:#?}", leg.killed, leg.halts);
    }
    assert_eq!(failover.killed, failover.ordered, "a process was killed at every dispatched step");
    assert!(failover.killed.len() >= 12, "too few failover steps had a kill: {:?}", failover.killed);
    if victim != KillTarget::Instance {
        assert_eq!(failback.killed, failback.ordered, "a process was killed at every dispatched step");
    }
    let least = if victim == KillTarget::Instance { 14 } else { 20 };
    assert!(failback.killed.len() >= least, "too few failback steps had a kill: {:?}", failback.killed);
    assert_eq!(effects, baseline.failover.0);
    assert_eq!(home, expected_failback);
    [failover, failback]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_chat_runbooks_survive_leader_crash_at_every_step() {
    assert_survives_kills(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_chat_runbooks_survive_agent_crash_at_every_step() {
    assert_survives_kills(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_chat_runbooks_halt_until_sql_server_restarts() {
    let [failover, failback] = assert_survives_kills(KillTarget::Instance).await;
    assert!(failover.halts.len() >= 5, "{:#?}", failover.halts);
    for halt in &failover.halts {
        assert!(halt.contains(&BACKUP_SITE.instance()), "the halt reason must name the instance: {halt}");
    }
    assert!(failback.halts.len() >= 8, "{:#?}", failback.halts);
    for halt in &failback.halts {
        assert!(
            PersistentChatSite::BOTH.iter().any(|site| halt.contains(&site.instance())),
            "the halt reason must name the instance: {halt}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_backups_are_restored_once_despite_sql_server_crash() {
    let [failover, failback] = assert_survives_kills(KillTarget::Statement).await;
    let deaths =
        |statements: &[CrashingStatement]| statements.iter().map(|(_, _, times, _)| *times as usize).sum::<usize>();
    assert_eq!(failover.halts.len(), deaths(&FAILOVER_CRASHES), "{:#?}", failover.halts);
    assert_eq!(failback.halts.len(), deaths(&FAILBACK_CRASHES), "{:#?}", failback.halts);
}
