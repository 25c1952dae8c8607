//! Tests faults of the secondary Data Mover repository. For each fault, `baton status` must name the problem, automatic
//! failover must not stop any service, and an operator must still be able to force a failover. Switchbacks are tested
//! separately.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    data_mover::{
        DataMoverComponentToKill, DataMoverInstallation, DataMoverSite,
        installation::{ACCEPT_DATA_LOSS, NAME},
        side::REST,
    },
    processes::signal,
    story::command,
};
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;

use crate::driver::{self, DataMoverGroupOptions, drive};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogicalSubscriberFault {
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

/// Each case holds the injected fault, the replication state that `baton status` must show, and a substring of the
/// reason shown.
const CASES: &[(LogicalSubscriberFault, &str, &str)] = &[
    (LogicalSubscriberFault::Paused, "not_ready", "datamover_sub is disabled"),
    (LogicalSubscriberFault::Disconnected, "not_ready", "receives nothing"),
    (LogicalSubscriberFault::Conflict, "not_ready", "keeps failing"),
    (LogicalSubscriberFault::UnpublishedTable, "not_ready", "table public.audit"),
    (LogicalSubscriberFault::Lagging, "lagging", "replication lag is"),
    (LogicalSubscriberFault::UnsubscribedTable, "not_ready", "table public.audit"),
    (LogicalSubscriberFault::IncompleteCopy, "not_ready", "initial copy is not complete"),
    (LogicalSubscriberFault::Frozen, "unknown", "sample replication failed"),
    (LogicalSubscriberFault::Stopped, "not_ready", "Start it first"),
];

const CREATE_AUDIT: &str = "create table audit(id int primary key); insert into audit values (1)";
const PUBLISH_AUDIT: &str = "alter publication datamover_pub add table audit";

async fn execute(lab: &DataMoverInstallation, side: DataMoverSite, sql: &str) -> Result<()> {
    Ok(lab.data_mover.administrator(side).run(sql, sql).await?)
}

fn signal_secondary_repository(lab: &DataMoverInstallation, which: Signal) {
    for process in lab.data_mover.repository_processes(DataMoverSite::Secondary) {
        signal(process.id, which);
    }
}

impl LogicalSubscriberFault {
    /// Injects this fault. `session` is a connection to the secondary repository database.
    async fn inject(self, lab: &DataMoverInstallation, session: &tokio_postgres::Client) -> Result<()> {
        let on_primary = async |sql| execute(lab, DataMoverSite::Primary, sql).await;
        match self {
            Self::Paused => session.batch_execute("alter subscription datamover_sub disable").await?,
            Self::Disconnected => lab.data_mover.cut_replication().await?,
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
                // Make the subscription's initial table copy fail, by creating the same row in both databases.
                execute(lab, DataMoverSite::Primary, &format!("{CREATE_AUDIT}; {PUBLISH_AUDIT}")).await?;
                session.batch_execute(CREATE_AUDIT).await?;
                session.batch_execute("alter subscription datamover_sub refresh publication").await?;
            }
            Self::Frozen => signal_secondary_repository(lab, Signal::STOP),
            Self::Stopped => drop(lab.data_mover.kill_repository(DataMoverSite::Secondary)?),
        }
        Ok(())
    }

    async fn repair(self, lab: &DataMoverInstallation, session: &tokio_postgres::Client) -> Result<()> {
        match self {
            Self::Paused => session.batch_execute("alter subscription datamover_sub enable").await?,
            Self::Disconnected => lab.data_mover.restore_replication().await?,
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
            Self::Stopped => lab.data_mover.start_repository(DataMoverSite::Secondary).await?,
        }
        Ok(())
    }
}

async fn build_lab_with_automatic_failover(directory: &Path) -> DataMoverInstallation {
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

/// Kills a Data Mover service on dm1, and checks that Baton raises an alert without starting a failover or stopping any
/// service.
fn check_no_automatic_failover(
    lab: &DataMoverInstallation,
    fault: DataMoverComponentToKill,
    reason: &str,
) -> Result<()> {
    let (run, effects) = (command::newest_run(&lab.cluster, NAME)?, lab.data_mover.effects()?.len());
    lab.data_mover.inject_fault(DataMoverSite::Primary, fault)?;
    let alert = lab.wait_for_missed_failover(reason);
    ensure!(command::newest_run(&lab.cluster, NAME)? == run, "a failover has started");
    let stopped: Vec<_> =
        lab.data_mover.effects()?.into_iter().skip(effects).filter(|(.., verb)| verb == "stop").collect();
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
    defect: LogicalSubscriberFault,
    assessment: &str,
    reason: &str,
) -> Result<()> {
    let session = lab.data_mover.administrator(DataMoverSite::Secondary).connect().await?;
    defect.inject(lab, &session).await?;
    lab.wait_for_standby(assessment, reason)?;
    check_no_automatic_failover(lab, DataMoverComponentToKill::Rest, reason)?;
    match defect {
        LogicalSubscriberFault::Stopped => check_failover_refused(lab, &[ACCEPT_DATA_LOSS], "Start it first")?,
        _ => check_failover_refused(lab, &[], ACCEPT_DATA_LOSS)?,
    }
    // Restart the REST service and wait for its alerts to clear before repairing replication. Otherwise the repair
    // would trigger an automatic failover.
    lab.data_mover.start_service("dm1", REST).await?;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_failover_is_refused_until_its_remedies_are_applied() {
    let directory = driver::temp_dir();
    let mut lab = driver::build(
        directory.path(),
        &DataMoverGroupOptions { probe_interval: "1s", max_lag: "3s", ..DataMoverGroupOptions::manual() },
    )
    .await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    let session = lab.data_mover.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    LogicalSubscriberFault::Lagging.inject(&lab, &session).await.expect("the defect");
    lab.wait_for_standby("lagging", "replication lag is").expect("status names the defect");
    lab.data_mover
        .inject_fault(DataMoverSite::Primary, DataMoverComponentToKill::Repository)
        .expect("the primary repository dies");

    let last_run = command::newest_run(&lab.cluster, NAME).expect("the runs");
    check_failover_refused(&lab, &[ACCEPT_DATA_LOSS], "End the session that holds the lock").expect("a refusal");
    LogicalSubscriberFault::Lagging.repair(&lab, &session).await.expect("the repair");

    signal_secondary_repository(&lab, Signal::STOP);
    lab.wait_for_standby("unknown", "sample replication failed").expect("status names the defect");
    check_failover_refused(&lab, &[ACCEPT_DATA_LOSS], "restart it if it hangs").expect("a refusal");
    assert_eq!(command::newest_run(&lab.cluster, NAME).expect("the runs"), last_run);

    signal_secondary_repository(&lab, Signal::CONT);
    force_failover(&mut lab).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unhealthy_secondary_is_promoted_only_with_accepted_data_loss() {
    let directory = driver::temp_dir();
    let mut lab = build_lab_with_automatic_failover(directory.path()).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    for &(defect, assessment, reason) in CASES {
        check_case(&lab, defect, assessment, reason).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }

    // Inject several faults at once. A single failover then proves that none of these faults fails a precheck and halts
    // the run.
    let session = lab.data_mover.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    execute(&lab, DataMoverSite::Secondary, "drop table audit").await.expect("left by an earlier case");
    for defect in
        [LogicalSubscriberFault::IncompleteCopy, LogicalSubscriberFault::Disconnected, LogicalSubscriberFault::Paused]
    {
        defect.inject(&lab, &session).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }
    let exceed_behind_max = "select pg_logical_emit_message(true, 'test', repeat('x', 40 * 1024 * 1024))";
    execute(&lab, DataMoverSite::Primary, exceed_behind_max).await.expect("WAL");
    force_failover(&mut lab).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_conflict_blocks_automatic_failover_after_primary_dies() {
    let directory = driver::temp_dir();
    let mut lab = build_lab_with_automatic_failover(directory.path()).await;
    let session = lab.data_mover.administrator(DataMoverSite::Secondary).connect().await.expect("a session");
    // No row shows that these keys were issued.
    let queue = "insert into event (note) select 'done' from generate_series(1, 20); delete from event";
    execute(&lab, DataMoverSite::Primary, queue).await.expect("events");
    LogicalSubscriberFault::Conflict.inject(&lab, &session).await.expect("a conflict");
    let status = lab.wait_for_standby("not_ready", "keeps failing");
    check_no_automatic_failover(&lab, DataMoverComponentToKill::Repository, "keeps failing").expect("no failover");
    status.expect("status names the conflict");
    check_failover_refused(&lab, &[], ACCEPT_DATA_LOSS).expect("a refusal");
    force_failover(&mut lab).await;
    let key = lab.data_mover.repository(DataMoverSite::Secondary).add_event("failed over").await.expect("a key");
    assert!(key > 20, "{key}");
}
