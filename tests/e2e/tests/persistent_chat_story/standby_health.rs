//! Tests Persistent Chat with an unhealthy log shipping secondary, and with an old primary site that returns with
//! unreplicated writes.

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    persistent_chat::{DATABASE, GROUP, PersistentChatLab, PersistentChatSite},
    sqlserver::{
        SERVICE, SqlServerWriter,
        control::{LogShippingJobType, StatementFault, StatementFaultKind},
        world::{database::DatabaseState, fault::ClientConnectionMode, server::SqlServerInstance},
    },
    story::{
        RunOutputVerbosity, ScenarioReporter,
        persistent_chat::{alerts, first_failure, follow, start_run, wait_for_alert},
    },
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{TIMEOUT, WRITE_INTERVAL, assert_succeeds, build};

const ATLANTA: PersistentChatSite = PersistentChatSite::Atlanta;
const DALLAS: PersistentChatSite = PersistentChatSite::Dallas;
const FAILOVER: [&str; 5] = ["failover", GROUP, IS_OFF, "--reason", "Atlanta is lost"];
const FAILBACK: [&str; 5] = ["run", GROUP, "failback", "--reason", "Atlanta is back"];
pub use baton_lab::{persistent_chat::ACCEPT_DATA_LOSS as ACCEPT, story::command::PRIMARY_IS_OFF as IS_OFF};

/// A fault of the log shipping secondary.
#[derive(Debug, Clone, Copy)]
pub enum LogShippingSecondaryFault {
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

/// Each case holds the injected fault, the replication state that `baton status` must show, and a substring of the
/// reason shown. The last field is set if Baton must refuse the failover, and holds the fix that the error must
/// suggest.
const CASES: &[(LogShippingSecondaryFault, &str, &str, Option<&str>)] = &[
    (LogShippingSecondaryFault::Lagging, "lagging", "", None),
    (LogShippingSecondaryFault::Gap, "not_ready", "4305", None),
    (LogShippingSecondaryFault::Recovered, "not_ready", "recovered manually", Some("from a full backup")),
    (LogShippingSecondaryFault::Suspect, "not_ready", "SUSPECT", Some("from a full backup")),
    (LogShippingSecondaryFault::Missing, "not_ready", "does not exist", Some("from a full backup")),
    (LogShippingSecondaryFault::Stopped, "unknown", "", Some("Start SQL Server")),
    (LogShippingSecondaryFault::Frozen, "unknown", "", Some("restart it if it hangs")),
];

impl LogShippingSecondaryFault {
    pub async fn inject(self, chat: &PersistentChatLab) -> Result<()> {
        let disable = |job| format!("EXEC msdb.dbo.sp_update_job @job_name = N'{job}_ATL-SQL-1_mgc', @enabled = 0");
        match self {
            Self::CopyJobDisabled => chat.run_in_master(DALLAS, &disable("LSCopy")).await,
            Self::RestoreJobDisabled => chat.run_in_master(DALLAS, &disable("LSRestore")).await,
            Self::AgentStopped => modify_server(chat, DALLAS, |server| server.agent_running = false),
            Self::Lagging => modify_server(chat, DALLAS, |server| {
                server.msdb.shipped_to[0].databases[0].last_restored_latency_minutes = 120;
            }),
            Self::Gap => {
                let before = chat.backups_on_share()?;
                chat.run_job(ATLANTA, LogShippingJobType::Backup)?;
                let skipped = chat.backups_on_share()?.difference(&before).next().context("a log backup")?.clone();
                chat.run_job(ATLANTA, LogShippingJobType::Backup)?;
                let aside = skipped.with_extension("aside");
                fs::rename(&skipped, &aside)?;
                chat.run_job(DALLAS, LogShippingJobType::Copy)?;
                ensure!(chat.run_job(DALLAS, LogShippingJobType::Restore).is_err(), "the restore job must fail");
                Ok(fs::rename(&aside, &skipped)?)
            }
            Self::Unconfigured => {
                chat.run_in_master(DALLAS, "EXEC master.dbo.sp_delete_log_shipping_secondary_database N'mgc'").await
            }
            Self::Recovered => chat.run_in_master(DALLAS, "RESTORE DATABASE mgc WITH RECOVERY").await,
            Self::Suspect => set_state(chat, DALLAS, DatabaseState::Suspect),
            Self::Missing => modify_server(chat, DALLAS, |server| drop(server.databases.remove(DATABASE))),
            Self::Stopped => chat.fleet.service(&DALLAS.database(), SERVICE, "stop").await.map(drop),
            Self::Frozen => Ok(chat.control().set_clients(&DALLAS.instance(), ClientConnectionMode::Silent)?),
        }
    }
}

pub fn modify_server(
    chat: &PersistentChatLab,
    site: PersistentChatSite,
    how: impl FnOnce(&mut SqlServerInstance),
) -> Result<()> {
    Ok(chat.control().change(|world| how(world.servers.get_mut(&site.instance()).expect("an instance")))?)
}

fn set_state(chat: &PersistentChatLab, site: PersistentChatSite, state: DatabaseState) -> Result<()> {
    modify_server(chat, site, |server| server.databases.get_mut(DATABASE).expect("mgc").state = state)
}

/// Waits until `baton status` shows the Dallas site's replication in the state `assessment`, such as `ready`. The
/// reason shown must contain `reason`.
pub fn wait_for_assessment(chat: &PersistentChatLab, assessment: &str, reason: &str) {
    let assessed = poll_until(TIMEOUT, &format!("assessment {assessment} ({reason})"), || {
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
pub fn assert_refused(chat: &PersistentChatLab, command: &[&str], flags: &[&str], expected: &[&str]) {
    let output = chat.cluster.baton(&[command, flags, &["--yes", "--detach"]].concat()).expect("run baton");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && expected.iter().all(|part| message.contains(part)), "{expected:?}: {output:?}");
}

/// Writes at least `count` rows with IDs above `last` at a site. Returns the IDs of the acknowledged rows.
pub async fn write_rows(
    chat: &PersistentChatLab,
    site: PersistentChatSite,
    last: i64,
    count: usize,
) -> Result<BTreeSet<i64>> {
    let writer = SqlServerWriter::start_after(vec![chat.endpoint(site)], WRITE_INTERVAL, last);
    writer.wait_for_writes(count, TIMEOUT).await?;
    Ok(writer.stop().await.acknowledged)
}

pub fn crash_atlanta(chat: &mut PersistentChatLab) -> Result<()> {
    let [one, two] = ATLANTA.chat();
    chat.crash(&[ATLANTA.database(), one, two]).map(drop)
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failover_to_unconfigured_secondary_keeps_the_shipped_rows() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let mut chat = build(directory.path(), false).await;
        let reporter = ScenarioReporter::new(GROUP);
        let shipped = write_rows(&chat, ATLANTA, 0, 3).await?;
        chat.ship(ATLANTA, DALLAS)?;
        LogShippingSecondaryFault::Unconfigured.inject(&chat).await?;
        wait_for_assessment(&chat, "not_ready", "not configured");

        crash_atlanta(&mut chat)?;
        assert_succeeds(&chat, &reporter, &start_run(&chat, &reporter, &[&FAILOVER[..], &[ACCEPT]].concat())?);
        assert!(shipped.is_subset(&chat.rows(DALLAS)?));
        write_rows(&chat, DALLAS, 1000, 1).await.map(drop)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn risky_failover_and_failback_steps_require_explicit_operator_input() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let mut chat = build(directory.path(), false).await;
        let reporter = ScenarioReporter::new(GROUP);
        chat.ship(ATLANTA, DALLAS)?;
        LogShippingSecondaryFault::Recovered.inject(&chat).await?;
        write_rows(&chat, ATLANTA, 0, 5).await?;
        crash_atlanta(&mut chat)?;
        let away = chat.fleet.directory().join("away");
        fs::rename(chat.share(), &away)?;

        assert_refused(&chat, &FAILOVER, &[ACCEPT], &["BTN-0262", "from a full backup"]);
        let forced = [ACCEPT, "--override", "standby=nothing else is left"];
        assert_refused(&chat, &FAILOVER, &forced, &["-i use_recovered_copy=true"]);
        assert!(chat.shipped_to(DALLAS)?.is_some(), "nothing was removed");
        let command = [&FAILOVER[..], &forced, &["-i", "use_recovered_copy=true"]].concat();
        assert_succeeds(&chat, &reporter, &start_run(&chat, &reporter, &command)?);

        fs::rename(&away, chat.share())?;
        chat.boot(ATLANTA).await?;
        set_state(&chat, ATLANTA, DatabaseState::Suspect)?;
        assert_refused(&chat, &FAILBACK, &[], &["-i discard_old_database=true"]);
        assert_refused(&chat, &FAILBACK, &["-i", "discard_old_database=true"], &["BTN-0170"]);

        // Add an invalid backup file, which makes the restore job fail. The run must report the failure instead of
        // waiting for its timeout.
        let obstacle = chat.copy_destination(DALLAS).join("mgc_0.trn");
        fs::write(&obstacle, "not a backup")?;
        let run = start_run(&chat, &reporter, &[&FAILBACK[..], &["-i", "discard_old_database=true", ACCEPT]].concat())?;
        let view = follow(&chat, &reporter, RunOutputVerbosity::Quiet, &run)?;
        assert!(view["phase"] == "halted" && first_failure(&view).contains("3241"), "{}", first_failure(&view));
        fs::remove_file(&obstacle)?;
        chat.run_job(DALLAS, LogShippingJobType::Restore)?;
        chat.cluster.json(&["retry", &run, "--reason", "the file is removed"])?;
        assert_succeeds(&chat, &reporter, &run);
        Ok(())
    }

    /// Only a manual failover is tested, because Persistent Chat has no automatic failover.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failover_to_unhealthy_secondary_requires_accepting_data_loss() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let mut chat = build(directory.path(), false).await;
        let reporter = ScenarioReporter::new(GROUP);
        chat.ship(ATLANTA, DALLAS)?;
        let healthy = chat.control().world()?.servers[&DALLAS.instance()].clone();
        for &(defect, assessment, reason, remedy) in CASES {
            eprintln!("{defect:?}");
            wait_for_assessment(&chat, "ready", "");
            defect.inject(&chat).await?;
            wait_for_assessment(&chat, assessment, reason);
            wait_for_alert(&chat, "standby/dallas")?;
            match remedy {
                Some(remedy) => assert_refused(&chat, &FAILOVER, &[ACCEPT], &[remedy]),
                None => assert_refused(&chat, &FAILOVER, &[], &["BTN-0170"]),
            }
            if matches!(defect, LogShippingSecondaryFault::Gap) {
                let observations = chat.cluster.json(&["plan", GROUP, "failover"])?["observations"].take();
                let mut predicted = observations.as_array().into_iter().flatten();
                assert!(predicted.any(|observed| observed["fault"]["code"] == "BTN-0668"), "{observations}");
            }
            assert!(chat.endpoint(ATLANTA).is_writable().await?, "{defect:?}");

            chat.control().heal()?;
            modify_server(&chat, DALLAS, |server| {
                server.databases.clone_from(&healthy.databases);
                server.msdb.clone_from(&healthy.msdb);
            })?;
            if !chat.fleet.is_running(&DALLAS.database(), SERVICE) {
                chat.fleet.service(&DALLAS.database(), SERVICE, "start").await?;
            }
        }

        // Inject every fault that leaves the secondary usable. Then simulate a primary crash in the middle of a log
        // backup.
        let shipped = write_rows(&chat, ATLANTA, 0, 3).await?;
        for defect in [
            LogShippingSecondaryFault::Gap,
            LogShippingSecondaryFault::CopyJobDisabled,
            LogShippingSecondaryFault::RestoreJobDisabled,
            LogShippingSecondaryFault::AgentStopped,
            LogShippingSecondaryFault::Lagging,
        ] {
            defect.inject(&chat).await?;
        }
        chat.run_job(ATLANTA, LogShippingJobType::Backup)?;
        let newest = chat.backups_on_share()?.pop_last().context("a log backup")?;
        let whole = fs::read(&newest)?;
        fs::write(&newest, &whole[..whole.len() / 2])?;
        crash_atlanta(&mut chat)?;
        assert_refused(&chat, &FAILOVER, &[ACCEPT, "-i", "use_recovered_copy=true"], &["without use_recovered_copy"]);
        assert_succeeds(&chat, &reporter, &start_run(&chat, &reporter, &[&FAILOVER[..], &[ACCEPT]].concat())?);
        assert!(shipped.is_subset(&chat.rows(DALLAS)?));
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failback_backs_up_diverged_database_only_once() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let mut chat = build(directory.path(), false).await;
        let reporter = ScenarioReporter::new(GROUP);
        chat.ship(ATLANTA, DALLAS)?;
        let mut lost = write_rows(&chat, ATLANTA, 0, 3).await?;
        crash_atlanta(&mut chat)?;
        assert_succeeds(&chat, &reporter, &start_run(&chat, &reporter, &[&FAILOVER[..], &[ACCEPT]].concat())?);

        // Write more rows in Atlanta before its agent fences it. Its next log backup then ends at a later LSN than
        // the log of the new primary in Dallas.
        chat.start_services(ATLANTA).await?;
        lost.extend(write_rows(&chat, ATLANTA, 1000, 40).await?);
        chat.start_agents(ATLANTA)?;
        chat.run_job(ATLANTA, LogShippingJobType::Backup)?;
        let stale = chat.backups_on_share()?.pop_last().context("a log backup")?;
        assert!(wait_for_alert(&chat, "drift")?.contains("TWO ACTIVE"));

        // Make the first failback attempt fail midway. At that point the service is down, and the failback has
        // already overwritten the chat database `mgc` in Atlanta.
        let what = StatementFaultKind::Refuse { number: 3201, text: None };
        let (instance, statement) = (Some(ATLANTA.instance()), "RESTORE LOG".to_owned());
        chat.control().add_fault(StatementFault { instance, statement, times: None, what })?;
        let view = follow(&chat, &reporter, RunOutputVerbosity::Quiet, &start_run(&chat, &reporter, &FAILBACK)?)?;
        assert_eq!(view["phase"], "aborted", "{}", first_failure(&view));
        wait_for_alert(&chat, "rollback")?;
        assert_eq!(chat.topology().active()?, DALLAS.chat());
        let kept = write_rows(&chat, DALLAS, 2000, 1).await?;
        chat.control().heal()?;

        assert_refused(&chat, &FAILBACK, &[], &["-i attempt=2"]);
        assert_succeeds(
            &chat,
            &reporter,
            &start_run(&chat, &reporter, &[&FAILBACK[..], &["-i", "attempt=2"]].concat())?,
        );
        assert!(kept.is_subset(&chat.rows(ATLANTA)?));
        assert!(lost.is_subset(&chat.saved_rows(ATLANTA, "failback-2-1").await?));
        assert!(!stale.exists() && stale.with_extension("trn.diverged").exists());
        wait_for_assessment(&chat, "ready", "");
        poll_until(TIMEOUT, "end of the alerts", || {
            let open = alerts(&chat)?;
            ensure!(open.is_empty(), "{open:?}");
            Ok(())
        })?;

        // The two failback attempts left files on the backup share. These files must not block the next failover.
        crash_atlanta(&mut chat)?;
        assert_succeeds(&chat, &reporter, &start_run(&chat, &reporter, &[&FAILOVER[..], &[ACCEPT]].concat())?);
        assert!(kept.is_subset(&chat.rows(DALLAS)?));
        Ok(())
    }
}
