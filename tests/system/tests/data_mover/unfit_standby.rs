//! Every way in which the secondary repository can be unfit: status names the problem, the automatic failover stops
//! nothing, and an operator can still fail over. The only planned move of Data Mover is `switchback`: see `way_back`.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::until,
    data_mover::{
        Fault, Installation, Side,
        installation::{ACCEPT_DATA_LOSS, NAME},
        side::REST,
    },
    processes::signal,
    story::command,
};
use baton_system_tests::table_tests;
use rustix::process::Signal;

use crate::driver::{self, Setting, drive};

const WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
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
    /// The defect, the assessment, and a part of its reason.
    const CASES: (Defect, &str, &str);
    mod forced_failover => check_forced_failover;
    paused: (Defect::Paused, "not_ready", "datamover_sub is disabled"),
    disconnected: (Defect::Disconnected, "not_ready", "receives nothing"),
    conflict: (Defect::Conflict, "not_ready", "keeps failing"),
    unpublished_table: (Defect::UnpublishedTable, "not_ready", "table public.audit"),
    lagging: (Defect::Lagging, "lagging", "replication lag is"),
    unsubscribed_table: (Defect::UnsubscribedTable, "not_ready", "table public.audit"),
    incomplete_copy: (Defect::IncompleteCopy, "not_ready", "initial copy is not complete"),
    frozen: (Defect::Frozen, "unknown", "sample replication failed"),
    stopped: (Defect::Stopped, "not_ready", "Start it first"),
}

const CREATE_AUDIT: &str = "create table audit(id int primary key); insert into audit values (1)";
const PUBLISH_AUDIT: &str = "alter publication datamover_pub add table audit";

async fn execute(lab: &Installation, side: Side, sql: &str) -> Result<()> {
    Ok(lab.world.administrator(side).run(sql, sql).await?)
}

fn signal_secondary_repository(lab: &Installation, which: Signal) {
    for process in lab.world.repository_processes(Side::Secondary) {
        signal(process.id, which);
    }
}

impl Defect {
    /// `session` is on the secondary repository.
    async fn inject(self, lab: &Installation, session: &tokio_postgres::Client) -> Result<()> {
        let on_primary = async |sql| execute(lab, Side::Primary, sql).await;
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
                // The copy fails on the row that both sides have.
                execute(lab, Side::Primary, &format!("{CREATE_AUDIT}; {PUBLISH_AUDIT}")).await?;
                session.batch_execute(CREATE_AUDIT).await?;
                session.batch_execute("alter subscription datamover_sub refresh publication").await?;
            }
            Self::Frozen => signal_secondary_repository(lab, Signal::STOP),
            Self::Stopped => drop(lab.world.kill_repository(Side::Secondary)?),
        }
        Ok(())
    }

    async fn repair(self, lab: &Installation, session: &tokio_postgres::Client) -> Result<()> {
        match self {
            Self::Paused => session.batch_execute("alter subscription datamover_sub enable").await?,
            Self::Disconnected => lab.world.mend_replication().await?,
            Self::Conflict => session.batch_execute("delete from setting where name = 'conflict'").await?,
            Self::Lagging => session.batch_execute("rollback").await?,
            Self::UnpublishedTable | Self::UnsubscribedTable => execute(lab, Side::Primary, "drop table audit").await?,
            Self::IncompleteCopy => {
                execute(lab, Side::Primary, "drop table audit").await?;
                session.batch_execute("alter subscription datamover_sub refresh publication").await?;
            }
            Self::Frozen => signal_secondary_repository(lab, Signal::CONT),
            Self::Stopped => lab.world.start_repository(Side::Secondary).await?,
        }
        Ok(())
    }
}

async fn armed_lab(directory: &Path) -> Installation {
    let setting = Setting { automatic: "on", every: "1s", max_lag: "3s", ..Setting::by_hand() };
    let mut lab = driver::build(directory, &setting).await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    lab.arm().expect("automatic failover is on");
    lab
}

/// Kills a component on dm1. Baton must raise an alert, and neither start a run nor stop anything.
fn check_no_automatic_failover(lab: &Installation, fault: Fault, reason: &str) -> Result<()> {
    let (run, effects) = (command::newest_run(&lab.cluster, NAME)?, lab.world.effects()?.len());
    lab.world.strike(Side::Primary, fault)?;
    let alert = lab.wait_for_missed_failover(reason);
    ensure!(command::newest_run(&lab.cluster, NAME)? == run, "a failover has started");
    let stopped: Vec<_> = lab.world.effects()?.into_iter().skip(effects).filter(|(.., verb)| verb == "stop").collect();
    ensure!(stopped.is_empty(), "stopped: {stopped:?}");
    alert.map(drop)
}

fn check_failover_refused(lab: &Installation, flags: &[&str], expected: &str) -> Result<()> {
    let output = lab.cluster.baton(&[&["failover", NAME, "--yes", "--reason", "a test"], flags].concat())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && stderr.contains(expected), "{}: {stderr}", output.status);
    Ok(())
}

async fn check_case(lab: &Installation, defect: Defect, assessment: &str, reason: &str) -> Result<()> {
    let session = lab.world.administrator(Side::Secondary).connect().await?;
    defect.inject(lab, &session).await?;
    lab.wait_for_standby(assessment, reason)?;
    check_no_automatic_failover(lab, Fault::Rest, reason)?;
    match defect {
        Defect::Stopped => check_failover_refused(lab, &[ACCEPT_DATA_LOSS], "Start it first")?,
        _ => check_failover_refused(lab, &[], ACCEPT_DATA_LOSS)?,
    }
    // Baton must see the service again before the repair, or it would rightly fail over.
    lab.world.start_service("dm1", REST).await?;
    until(WITHIN, "end of the outage", || {
        let alerts = lab.alerts()?;
        ensure!(alerts.keys().all(|key| !key.contains("/automatic/missed") && !key.contains("/rest")), "{alerts:#?}");
        Ok(())
    })?;
    defect.repair(lab, &session).await?;
    lab.wait_for_standby("ready", "").map(drop)
}

async fn force_failover(lab: &mut Installation) {
    drive(lab, &["failover", NAME, ACCEPT_DATA_LOSS], async |_, _| {}).await;
    let client = lab.start_client().expect("a client");
    client.has_written("dm2", 5, WITHIN).await.expect("dm2 serves");
}

/// The failover works once the loss is accepted, or after the operator has done what its refusal says.
async fn check_forced_failover((defect, assessment, reason): (Defect, &str, &str)) {
    let directory = driver::folder();
    let mut lab = driver::build(directory.path(), &Setting { every: "1s", max_lag: "3s", ..Setting::by_hand() }).await;
    drive(&mut lab, &["run", NAME, "configure"], async |_, _| {}).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    let session = lab.world.administrator(Side::Secondary).connect().await.expect("a session");
    defect.inject(&lab, &session).await.expect("the defect");
    lab.wait_for_standby(assessment, reason).expect("status names the defect");
    lab.world.strike(Side::Primary, Fault::Repository).expect("the primary repository dies");

    let remedy = match defect {
        Defect::Lagging => Some("End the session that holds the lock"),
        Defect::Frozen => Some("restart it if it hangs"),
        Defect::Stopped => Some("Start it first"),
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
async fn unfit_secondary_is_promoted_only_with_accepted_data_loss() {
    let directory = driver::folder();
    let mut lab = armed_lab(directory.path()).await;
    lab.wait_for_standby("ready", "").expect("an idle subscriber is ready");
    for &(defect, assessment, reason) in CASES {
        check_case(&lab, defect, assessment, reason).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }

    // One failover with several defects at once shows that no precheck halts it.
    let session = lab.world.administrator(Side::Secondary).connect().await.expect("a session");
    execute(&lab, Side::Secondary, "drop table audit").await.expect("left by an earlier case");
    for defect in [Defect::IncompleteCopy, Defect::Disconnected, Defect::Paused] {
        defect.inject(&lab, &session).await.unwrap_or_else(|error| panic!("{defect:?}: {error:#}"));
    }
    let exceed_behind_max = "select pg_logical_emit_message(true, 'test', repeat('x', 40 * 1024 * 1024))";
    execute(&lab, Side::Primary, exceed_behind_max).await.expect("WAL");
    force_failover(&mut lab).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflict_blocks_automatic_failover_after_primary_repository_dies() {
    let directory = driver::folder();
    let mut lab = armed_lab(directory.path()).await;
    let session = lab.world.administrator(Side::Secondary).connect().await.expect("a session");
    Defect::Conflict.inject(&lab, &session).await.expect("a conflict");
    let status = lab.wait_for_standby("not_ready", "keeps failing");
    check_no_automatic_failover(&lab, Fault::Repository, "keeps failing").expect("no failover");
    status.expect("status names the conflict");
    check_failover_refused(&lab, &[], ACCEPT_DATA_LOSS).expect("a refusal");
    force_failover(&mut lab).await;
    lab.world.repository(Side::Secondary).add_event("failed over").await.expect("the sequence was advanced");
}
