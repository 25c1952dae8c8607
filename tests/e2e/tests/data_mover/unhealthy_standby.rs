//! For each fault of the secondary repository: the status names the problem, automatic failover stops nothing, and an
//! operator can still fail over. Data Mover's only planned role change is `switchback`, which is tested separately.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::poll_until,
    data_mover::{
        DataMoverFault, DataMoverInstallation, DataMoverSite,
        installation::{ACCEPT_DATA_LOSS, NAME},
        side::REST,
    },
    processes::signal,
    story::command,
};
use baton_system_tests::table_tests;
use rustix::process::Signal;

use crate::driver::{self, DataMoverGroupOptions, drive};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubscriberFault {
    Paused,
    Disconnected,
    Conflict,
    Lagging,
    UnpublishedTable,
    UnsubscribedTable,
    IncompleteCopy,
    Frozen,
    Stopped,
}

table_tests! {
    /// Each case holds the injected fault, the expected replication assessment, and a substring of the expected reason.
    const CASES: (SubscriberFault, &str, &str);
    mod forced_failover => check_forced_failover;
    paused: (SubscriberFault::Paused, "not_ready", "datamover_sub is disabled"),
    disconnected: (SubscriberFault::Disconnected, "not_ready", "receives nothing"),
    conflict: (SubscriberFault::Conflict, "not_ready", "keeps failing"),
    unpublished_table: (SubscriberFault::UnpublishedTable, "not_ready", "table public.audit"),
    lagging: (SubscriberFault::Lagging, "lagging", "replication lag is"),
    unsubscribed_table: (SubscriberFault::UnsubscribedTable, "not_ready", "table public.audit"),
    incomplete_copy: (SubscriberFault::IncompleteCopy, "not_ready", "initial copy is not complete"),
    frozen: (SubscriberFault::Frozen, "unknown", "sample replication failed"),
    stopped: (SubscriberFault::Stopped, "not_ready", "Start it first"),
}

const CREATE_AUDIT: &str = "create table audit(id int primary key); insert into audit values (1)";
const PUBLISH_AUDIT: &str = "alter publication datamover_pub add table audit";

async fn execute(lab: &DataMoverInstallation, side: DataMoverSite, sql: &str) -> Result<()> {
    Ok(lab.world.administrator(side).run(sql, sql).await?)
}

fn signal_secondary_repository(lab: &DataMoverInstallation, which: Signal) {
    for process in lab.world.repository_processes(DataMoverSite::Secondary) {
        signal(process.id, which);
    }
}

impl SubscriberFault {
    /// Injects this fault. `session` is a connection to the secondary repository database.
    async fn inject(self, lab: &DataMoverInstallation, session: &tokio_postgres::Client) -> Result<()> {
        let on_primary = async |sql| execute(lab, DataMoverSite::Primary, sql).await;
        match self {
            Self::Paused => session.batch_execute("alter subscription datamover_sub disable").await?,
            Self::Disconnected => lab.world.cut_replication().await?,
            Self::Conflict => {
                session.batch_execute("insert into setting values ('conflict', 'dm2')").await?;
                on_primary("insert into setting values ('conflict', 'dm1')").await?;
            }
            Self::Lagging => {
                session.batch_execute("begin; lock table setting").await?;
                on_primary("insert into setting values ('late', 'dm1')").await?;
            }
            Self::UnpublishedTable => on_primary(CREATE_AUDIT).await?,
            Self::UnsubscribedTable => on_primary(&format!("{CREATE_AUDIT}; {PUBLISH_AUDIT}")).await?,
            Self::IncompleteCopy => {
                // The subscription's initial table copy fails on a row that exists in both repositories.
                execute(lab, DataMoverSite::Primary, &format!("{CREATE_AUDIT}; {PUBLISH_AUDIT}")).await?;
                session.batch_execute(CREATE_AUDIT).await?;
                session.batch_execute("alter subscription datamover_sub refresh publication").await?;
            }
            Self::Frozen => signal_secondary_repository(lab, Signal::STOP),
            Self::Stopped => drop(lab.world.kill_repository(DataMoverSite::Secondary)?),
        }
        Ok(())
    }

    async fn repair(self, lab: &DataMoverInstallation, session: &tokio_postgres::Client) -> Result<()> {
        match self {
            Self::Paused => session.batch_execute("alter subscription datamover_sub enable").await?,
            Self::Disconnected => lab.world.restore_replication().await?,
            Self::Conflict => session.batch_execute("delete from setting where name = 'conflict'").await?,
            Self::Lagging => session.batch_execute("rollback").await?,
            Self::UnpublishedTable | Self::UnsubscribedTable => {
                execute(lab, DataMoverSite::Primary, "drop table audit").await?
            }
            Self::IncompleteCopy => {
                execute(lab, DataMoverSite::Primary, "drop table audit").await?;
                session.batch_execute("alter subscription datamover_sub refresh publication").await?;
            }
            Self::Frozen => signal_secondary_repository(lab, Signal::CONT),
            Self::Stopped => lab.world.start_repository(DataMoverSite::Secondary).await?,
        }
        Ok(())
    }
}

async fn armed_lab(directory: &Path) -> DataMoverInstallation {
    let setting = DataMoverGroupOptions {
        automatic: "on",
        probe_interval: "1s",
        max_lag: "3s",
        ..DataMoverGroupOptions::manual()
    };
    let mut lab = driver::build(directory, &setting).await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    lab.arm().expect("automatic failover is on");
    lab
}

/// Kills a component on dm1. Baton must raise an alert, and neither start a run nor stop anything.
fn check_no_automatic_failover(lab: &DataMoverInstallation, fault: DataMoverFault, reason: &str) -> Result<()> {
    let (run, effects) = (command::newest_run(&lab.cluster, NAME)?, lab.world.effects()?.len());
    lab.world.inject_fault(DataMoverSite::Primary, fault)?;
    let alert = lab.wait_for_missed_failover(reason);
    ensure!(command::newest_run(&lab.cluster, NAME)? == run, "a failover has started");
    let stopped: Vec<_> = lab.world.effects()?.into_iter().skip(effects).filter(|(.., verb)| verb == "stop").collect();
    ensure!(stopped.is_empty(), "stopped: {stopped:?}");
    alert.map(drop)
}

fn check_failover_refused(lab: &DataMoverInstallation, flags: &[&str], expected: &str) -> Result<()> {
    let output = lab.cluster.baton(&[&["failover", NAME, "--yes", "--reason", "a test"], flags].concat())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && stderr.contains(expected), "{}: {stderr}", output.status);
    Ok(())
}

async fn check_case(
    lab: &DataMoverInstallation,
    defect: SubscriberFault,
    assessment: &str,
    reason: &str,
) -> Result<()> {
    let session = lab.world.administrator(DataMoverSite::Secondary).connect().await?;
    defect.inject(lab, &session).await?;
    lab.wait_for_standby(assessment, reason)?;
    check_no_automatic_failover(lab, DataMoverFault::Rest, reason)?;
    match defect {
        SubscriberFault::Stopped => check_failover_refused(lab, &[ACCEPT_DATA_LOSS], "Start it first")?,
        _ => check_failover_refused(lab, &[], ACCEPT_DATA_LOSS)?,
    }
    // Restart the service and let Baton see it before replication is repaired. Otherwise the repair would trigger an
    // automatic failover.
    lab.world.start_service("dm1", REST).await?;
    poll_until(EVENT_TIMEOUT, "end of the outage", || {
        let alerts = lab.alerts()?;
        ensure!(alerts.keys().all(|key| !key.contains("/automatic/missed") && !key.contains("/rest")), "{alerts:#?}");
        Ok(())
    })?;
    defect.repair(lab, &session).await?;
    lab.wait_for_standby("ready", "").map(drop)
}

async fn force_failover(lab: &mut DataMoverInstallation) {
    drive(lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
    let client = lab.start_client().expect("a client");
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
}

/// Checks that the failover succeeds once data loss is accepted, or after the operator applies the fix suggested in the
/// refusal.
async fn check_forced_failover((defect, assessment, reason): (SubscriberFault, &str, &str)) {
    let directory = driver::temp_dir();
    let mut lab = driver::build(
        directory.path(),
        &DataMoverGroupOptions { probe_interval: "1s", max_lag: "3s", ..DataMoverGroupOptions::manual() },
    )
    .await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    let session = lab.world.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    defect.inject(&lab, &session).await.expect("the defect");
    lab.wait_for_standby(assessment, reason).expect("status names the defect");
    lab.world.inject_fault(DataMoverSite::Primary, DataMoverFault::Repository).expect("the primary repository dies");

    let remedy = match defect {
        SubscriberFault::Lagging => Some("End the session that holds the lock"),
        SubscriberFault::Frozen => Some("restart it if it hangs"),
        SubscriberFault::Stopped => Some("Start it first"),
        _ => None,
    };
    if let Some(remedy) = remedy {
        let last_run = command::newest_run(&lab.cluster, NAME).expect("the runs");
        check_failover_refused(&lab, &[ACCEPT_DATA_LOSS], remedy).expect("a refusal");
        assert_eq!(command::newest_run(&lab.cluster, NAME).expect("the runs"), last_run);
        defect.repair(&lab, &session).await.expect("the repair");
    }
    force_failover(&mut lab).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unhealthy_secondary_is_promoted_only_with_accepted_data_loss() {
    let directory = driver::temp_dir();
    let mut lab = armed_lab(directory.path()).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    for &(defect, assessment, reason) in CASES {
        check_case(&lab, defect, assessment, reason).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }

    // Inject several faults at once, to show with a single failover that no precheck halts the run for any of them.
    let session = lab.world.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    execute(&lab, DataMoverSite::Secondary, "drop table audit").await.expect("left by an earlier case");
    for defect in [SubscriberFault::IncompleteCopy, SubscriberFault::Disconnected, SubscriberFault::Paused] {
        defect.inject(&lab, &session).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }
    let exceed_behind_max = "select pg_logical_emit_message(true, 'test', repeat('x', 40 * 1024 * 1024))";
    execute(&lab, DataMoverSite::Primary, exceed_behind_max).await.expect("WAL");
    force_failover(&mut lab).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_conflict_blocks_automatic_failover_after_primary_dies() {
    let directory = driver::temp_dir();
    let mut lab = armed_lab(directory.path()).await;
    let session = lab.world.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    SubscriberFault::Conflict.inject(&lab, &session).await.expect("a conflict");
    let status = lab.wait_for_standby("not_ready", "keeps failing");
    check_no_automatic_failover(&lab, DataMoverFault::Repository, "keeps failing").expect("no failover");
    status.expect("status names the conflict");
    check_failover_refused(&lab, &[], ACCEPT_DATA_LOSS).expect("a refusal");
    force_failover(&mut lab).await;
    lab.world.repository(DataMoverSite::Secondary).add_event("failed over").await.expect("the sequence was advanced");
}
