//! Persistent Chat with an unfit log shipping secondary, and with a returning site that holds lost writes.

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::until,
    persistent_chat::{DATABASE, GROUP, Installation, Site},
    sqlserver::{
        SERVICE, Writer,
        control::{ShippingJob, StatementFault, What},
        world::{database::State, fault::Clients, server::Server},
    },
    story::{
        Show, Teller,
        persistent_chat::{alerts, begin, first_failure, follow, wait_for_alert},
    },
};
use baton_system_tests::table_tests;
use serde_json::Value;

use super::{PAUSE, WITHIN, build, succeeds};

const ATLANTA: Site = Site::Atlanta;
const DALLAS: Site = Site::Dallas;
const FAILOVER: [&str; 4] = ["failover", GROUP, "--reason", "Atlanta is lost"];
const FAILBACK: [&str; 5] = ["run", GROUP, "failback", "--reason", "Atlanta is back"];
const ACCEPT: &str = "--accept-data-loss=persistent-chat";

/// A way in which the secondary is unfit.
#[derive(Debug, Clone, Copy)]
enum Defect {
    BackupJobDisabled,
    CopyJobDisabled,
    RestoreJobDisabled,
    AgentStopped,
    Lagging,
    Gap,
    Unconfigured,
    Recovered,
    Suspect,
    Missing,
    Stopped,
    Frozen,
}

table_tests! {
    /// The defect, the assessment, a part of its reason, and what a failover says to do first, if it is refused.
    const CASES: (Defect, &str, &str, Option<&str>);
    mod forced_failover => check_forced_failover;
    backup_job_disabled: (Defect::BackupJobDisabled, "not_ready", "LSBackup_mgc is disabled", None),
    copy_job_disabled: (Defect::CopyJobDisabled, "not_ready", "LSCopy_ATL-SQL-1_mgc is disabled", None),
    restore_job_disabled: (Defect::RestoreJobDisabled, "not_ready", "LSRestore_ATL-SQL-1_mgc is disabled", None),
    agent_stopped: (Defect::AgentStopped, "not_ready", "SQL Server Agent", None),
    lagging: (Defect::Lagging, "lagging", "", None),
    gap: (Defect::Gap, "not_ready", "4305", None),
    unconfigured: (Defect::Unconfigured, "not_ready", "not configured", None),
    recovered: (Defect::Recovered, "not_ready", "recovered by hand", Some("from a full backup")),
    suspect: (Defect::Suspect, "not_ready", "SUSPECT", Some("from a full backup")),
    missing: (Defect::Missing, "not_ready", "does not exist", Some("from a full backup")),
    stopped: (Defect::Stopped, "unknown", "", Some("Start SQL Server")),
    frozen: (Defect::Frozen, "unknown", "", Some("restart it if it hangs")),
}

impl Defect {
    async fn cause(self, chat: &Installation) -> Result<()> {
        let disable = |job| format!("EXEC msdb.dbo.sp_update_job @job_name = N'{job}_ATL-SQL-1_mgc', @enabled = 0");
        match self {
            Self::BackupJobDisabled => change(chat, ATLANTA, |server| server.msdb.jobs[0].enabled = false),
            Self::CopyJobDisabled => chat.run_in_master(DALLAS, &disable("LSCopy")).await,
            Self::RestoreJobDisabled => chat.run_in_master(DALLAS, &disable("LSRestore")).await,
            Self::AgentStopped => change(chat, DALLAS, |server| server.agent_running = false),
            Self::Lagging => change(chat, DALLAS, |server| {
                server.msdb.shipped_to[0].databases[0].last_restored_latency_minutes = 120;
            }),
            Self::Gap => {
                let before = chat.on_share()?;
                chat.job(ATLANTA, ShippingJob::Backup)?;
                let skipped = chat.on_share()?.difference(&before).next().context("a log backup")?.clone();
                chat.job(ATLANTA, ShippingJob::Backup)?;
                let aside = skipped.with_extension("aside");
                fs::rename(&skipped, &aside)?;
                chat.job(DALLAS, ShippingJob::Copy)?;
                ensure!(chat.job(DALLAS, ShippingJob::Restore).is_err(), "the restore job must fail");
                Ok(fs::rename(&aside, &skipped)?)
            }
            Self::Unconfigured => {
                chat.run_in_master(DALLAS, "EXEC master.dbo.sp_delete_log_shipping_secondary_database N'mgc'").await
            }
            Self::Recovered => chat.run_in_master(DALLAS, "RESTORE DATABASE mgc WITH RECOVERY").await,
            Self::Suspect => set_state(chat, DALLAS, State::Suspect),
            Self::Missing => change(chat, DALLAS, |server| drop(server.databases.remove(DATABASE))),
            Self::Stopped => chat.fleet.service(&DALLAS.database(), SERVICE, "stop").await.map(drop),
            Self::Frozen => Ok(chat.control().set_clients(&DALLAS.instance(), Clients::Silent)?),
        }
    }
}

fn change(chat: &Installation, site: Site, how: impl FnOnce(&mut Server)) -> Result<()> {
    Ok(chat.control().change(|world| how(world.servers.get_mut(&site.instance()).expect("an instance")))?)
}

fn set_state(chat: &Installation, site: Site, state: State) -> Result<()> {
    change(chat, site, |server| server.databases.get_mut(DATABASE).expect("mgc").state = state)
}

/// Waits until status gives Dallas this assessment, with a reason that contains `reason`.
fn wait_for_assessment(chat: &Installation, assessment: &str, reason: &str) {
    let assessed = until(WITHIN, &format!("assessment {assessment} ({reason})"), || {
        let status: Value = serde_json::from_slice(&chat.cluster.baton(&["status", GROUP, "-o", "json"])?.stdout)?;
        let group = if status["name"] == GROUP { &status } else { &status["groups"][0] };
        let mut members = group["members"].as_array().into_iter().flatten();
        let replication = &members.find(|member| member["name"] == DALLAS.name()).context("Dallas")?["replication"];
        let explained = replication["reason"].as_str().unwrap_or_default().contains(reason);
        ensure!(replication["assessment"] == assessment && explained, "{replication}");
        Ok(())
    });
    assessed.expect("an assessment");
}

#[track_caller]
fn assert_refused(chat: &Installation, command: &[&str], flags: &[&str], expected: &[&str]) {
    let output = chat.cluster.baton(&[command, flags, &["--yes", "--detach"]].concat()).expect("run baton");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && expected.iter().all(|part| message.contains(part)), "{expected:?}: {output:?}");
}

/// Writes rows above `last` at a site, and returns them.
async fn write_rows(chat: &Installation, site: Site, last: i64, count: usize) -> Result<BTreeSet<i64>> {
    let writer = Writer::start_after(vec![chat.endpoint(site)], PAUSE, last);
    writer.has_written(count, WITHIN).await?;
    Ok(writer.stop().await.acknowledged)
}

fn crash_atlanta(chat: &mut Installation) -> Result<()> {
    let [one, two] = ATLANTA.chat();
    chat.crash(&[ATLANTA.database(), one, two]).map(drop)
}

/// The failover works once the loss is accepted, or its refusal says what to do first.
async fn check_forced_failover((defect, assessment, reason, remedy): (Defect, &str, &str, Option<&str>)) {
    let directory = tempfile::tempdir().expect("a folder");
    let mut chat = build(directory.path(), false).await;
    let teller = Teller::new(GROUP);
    let shipped = write_rows(&chat, ATLANTA, 0, 3).await.expect("rows");
    chat.ship(ATLANTA, DALLAS).expect("shipped");
    wait_for_assessment(&chat, "ready", "");
    defect.cause(&chat).await.expect("the defect");
    wait_for_assessment(&chat, assessment, reason);
    crash_atlanta(&mut chat).expect("the power cut");

    if let Some(remedy) = remedy {
        return assert_refused(&chat, &FAILOVER, &[ACCEPT], &[remedy]);
    }
    succeeds(&chat, &teller, &begin(&chat, &teller, &[&FAILOVER[..], &[ACCEPT]].concat()).expect("a run"));
    assert!(shipped.is_subset(&chat.rows(DALLAS).expect("the rows")));
    write_rows(&chat, DALLAS, 1000, 1).await.expect("Dallas accepts writes");
}

/// The product has neither a switchover nor an automatic failover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_secondary_is_reported_and_needs_consent() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut chat = build(directory.path(), false).await;
    let teller = Teller::new(GROUP);
    chat.ship(ATLANTA, DALLAS)?;
    let healthy = chat.control().world()?.servers[&DALLAS.instance()].clone();
    for &(defect, assessment, reason, remedy) in CASES {
        eprintln!("{defect:?}");
        wait_for_assessment(&chat, "ready", "");
        defect.cause(&chat).await?;
        wait_for_assessment(&chat, assessment, reason);
        wait_for_alert(&chat, "standby/dallas")?;
        assert_refused(&chat, &FAILOVER, &[], &[remedy.unwrap_or("BTN-0170")]);
        assert!(chat.endpoint(ATLANTA).is_writable().await?, "{defect:?}");

        chat.control().heal()?;
        change(&chat, ATLANTA, |server| server.msdb.jobs[0].enabled = true)?;
        change(&chat, DALLAS, |server| {
            server.databases.clone_from(&healthy.databases);
            server.msdb.clone_from(&healthy.msdb);
            server.agent_running = true;
        })?;
        if !chat.fleet.runs(&DALLAS.database(), SERVICE) {
            chat.fleet.service(&DALLAS.database(), SERVICE, "start").await?;
        }
    }

    // Every defect that leaves the copy usable, and a primary that dies during a log backup.
    let shipped = write_rows(&chat, ATLANTA, 0, 3).await?;
    for defect in
        [Defect::Gap, Defect::CopyJobDisabled, Defect::RestoreJobDisabled, Defect::AgentStopped, Defect::Lagging]
    {
        defect.cause(&chat).await?;
    }
    chat.job(ATLANTA, ShippingJob::Backup)?;
    let newest = chat.on_share()?.pop_last().context("a log backup")?;
    let whole = fs::read(&newest)?;
    fs::write(&newest, &whole[..whole.len() / 2])?;
    crash_atlanta(&mut chat)?;
    assert_refused(&chat, &FAILOVER, &[ACCEPT, "-i", "use_recovered_copy=true"], &["without use_recovered_copy"]);
    succeeds(&chat, &teller, &begin(&chat, &teller, &[&FAILOVER[..], &[ACCEPT]].concat())?);
    assert!(shipped.is_subset(&chat.rows(DALLAS)?));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failback_saves_the_returning_database_once() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut chat = build(directory.path(), false).await;
    let teller = Teller::new(GROUP);
    chat.ship(ATLANTA, DALLAS)?;
    let mut lost = write_rows(&chat, ATLANTA, 0, 3).await?;
    crash_atlanta(&mut chat)?;
    succeeds(&chat, &teller, &begin(&chat, &teller, &FAILOVER)?);

    // Atlanta takes enough writes for its next log backup to end beyond Dallas' log.
    chat.boot(ATLANTA).await?;
    lost.extend(write_rows(&chat, ATLANTA, 1000, 40).await?);
    chat.job(ATLANTA, ShippingJob::Backup)?;
    let stale = chat.on_share()?.pop_last().context("a log backup")?;
    assert!(wait_for_alert(&chat, "drift")?.contains("TWO ACTIVE"));

    // The first attempt fails while users are out, after it has replaced Atlanta's mgc.
    let what = What::Refuse { number: 3201, text: None };
    let (instance, statement) = (Some(ATLANTA.instance()), "RESTORE LOG".to_owned());
    chat.control().add_fault(StatementFault { instance, statement, times: None, what })?;
    let view = follow(&chat, &teller, Show::Quiet, &begin(&chat, &teller, &FAILBACK)?)?;
    assert_eq!(view["phase"], "aborted", "{}", first_failure(&view));
    wait_for_alert(&chat, "rollback")?;
    assert_eq!(chat.topology().active()?, DALLAS.chat());
    let kept = write_rows(&chat, DALLAS, 2000, 1).await?;
    chat.control().heal()?;

    assert_refused(&chat, &FAILBACK, &[], &["-i attempt=2"]);
    succeeds(&chat, &teller, &begin(&chat, &teller, &[&FAILBACK[..], &["-i", "attempt=2"]].concat())?);
    assert!(kept.is_subset(&chat.rows(ATLANTA)?));
    assert!(lost.is_subset(&chat.saved_rows(ATLANTA, "failback-2-1").await?));
    assert!(!stale.exists() && stale.with_extension("trn.diverged").exists());
    wait_for_assessment(&chat, "ready", "");
    until(WITHIN, "end of the alerts", || {
        // Some of the lab's hosts have no agent.
        let open: Vec<Value> =
            alerts(&chat)?.into_iter().filter(|alert| alert["key"] != "persistent-chat/hosts").collect();
        ensure!(open.is_empty(), "{open:?}");
        Ok(())
    })?;

    // Nothing that the two attempts left on the share stops the next failover.
    crash_atlanta(&mut chat)?;
    succeeds(&chat, &teller, &begin(&chat, &teller, &FAILOVER)?);
    assert!(kept.is_subset(&chat.rows(DALLAS)?));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_copy_and_unsaved_database_need_consent() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut chat = build(directory.path(), false).await;
    let teller = Teller::new(GROUP);
    chat.ship(ATLANTA, DALLAS)?;
    Defect::Recovered.cause(&chat).await?;
    write_rows(&chat, ATLANTA, 0, 5).await?;
    crash_atlanta(&mut chat)?;
    let away = chat.fleet.directory().join("away");
    fs::rename(chat.share(), &away)?;

    assert_refused(&chat, &FAILOVER, &[ACCEPT], &["BTN-0262", "from a full backup"]);
    let forced = [ACCEPT, "--override", "standby=nothing else is left"];
    assert_refused(&chat, &FAILOVER, &forced, &["-i use_recovered_copy=true"]);
    assert!(chat.shipped_to(DALLAS)?.is_some(), "nothing was removed");
    let command = [&FAILOVER[..], &forced, &["-i", "use_recovered_copy=true"]].concat();
    succeeds(&chat, &teller, &begin(&chat, &teller, &command)?);

    fs::rename(&away, chat.share())?;
    chat.boot(ATLANTA).await?;
    set_state(&chat, ATLANTA, State::Suspect)?;
    assert_refused(&chat, &FAILBACK, &[], &["-i discard_old_database=true"]);
    assert_refused(&chat, &FAILBACK, &["-i", "discard_old_database=true"], &["BTN-0170"]);

    // The restore job fails on this file. The run must report that instead of waiting for its timeout.
    let obstacle = chat.received(DALLAS).join("mgc_0.trn");
    fs::write(&obstacle, "not a backup")?;
    let run = begin(&chat, &teller, &[&FAILBACK[..], &["-i", "discard_old_database=true", ACCEPT]].concat())?;
    let view = follow(&chat, &teller, Show::Quiet, &run)?;
    assert!(view["phase"] == "halted" && first_failure(&view).contains("3241"), "{}", first_failure(&view));
    fs::remove_file(&obstacle)?;
    chat.job(DALLAS, ShippingJob::Restore)?;
    chat.cluster.json(&["retry", &run, "--reason", "the file is removed"])?;
    succeeds(&chat, &teller, &run);
    Ok(())
}
