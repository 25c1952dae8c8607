//! Tests `rejoin`, `switchover`, `start`, `adopt` and `force` in states that the contract of all products does not reach.

mod long {
    use std::{collections::BTreeSet, fs};

    use anyhow::{Context as _, Result, ensure};
    use baton_lab::{
        persistent_chat::{
            GROUP,
            PersistentChatSite::{self, Atlanta, Dallas},
        },
        sqlserver::{
            SqlServerWriter,
            control::{LogShippingJobType, StatementFault, StatementFaultKind},
            world::database::DatabaseState,
        },
        story::{
            RunOutputVerbosity, ScenarioReporter,
            persistent_chat::{alerts, first_failure, follow, start_run},
        },
    };
    use baton_system_tests::{
        contract::{Loss, ProductLab as _},
        verdict::wait_for_service,
    };
    use baton_test_kit::poll::poll_until;

    use crate::{
        TIMEOUT, WRITE_INTERVAL, abort,
        contract::Lab,
        standby_health::{
            ACCEPT, IS_OFF, LogShippingSecondaryFault, assert_refused, modify_server, wait_for_assessment,
        },
        wait_for_prompt,
    };

    const SWITCHOVER: [&str; 2] = ["switchover", GROUP];
    const REJOIN_ATLANTA: [&str; 5] = ["run", GROUP, "rejoin", "-i", "member=atlanta"];
    const REJOIN_DALLAS: [&str; 5] = ["run", GROUP, "rejoin", "-i", "member=dallas"];

    fn start(lab: &Lab, command: &[&str]) -> Result<String> {
        start_run(&lab.chat, &ScenarioReporter::new(GROUP), &[command, &["--reason", "test"]].concat())
    }

    /// Runs a command until it reaches `phase`. Returns the run and its first failure.
    fn run(lab: &Lab, command: &[&str], phase: &str) -> Result<(String, String)> {
        let id = start(lab, command)?;
        let view = follow(&lab.chat, &ScenarioReporter::new(GROUP), RunOutputVerbosity::Quiet, &id)?;
        ensure!(view["phase"] == phase, "{command:?} is {}: {} {}", view["phase"], view["why"], first_failure(&view));
        Ok((id, first_failure(&view)))
    }

    fn succeed(lab: &Lab, command: &[&str]) -> Result<()> {
        run(lab, command, "succeeded").map(drop)
    }

    fn refuse_statement(lab: &Lab, site: PersistentChatSite, statement: &str) -> Result<()> {
        let what = StatementFaultKind::Refuse { number: 3201, text: None };
        let (instance, statement) = (Some(site.instance()), statement.to_owned());
        Ok(lab.chat.control().add_fault(StatementFault { instance, statement, times: None, what })?)
    }

    /// Takes a log backup at Atlanta, and deletes its file.
    fn break_log_chain(lab: &Lab) -> Result<()> {
        let before = lab.chat.backups_on_share()?;
        lab.chat.run_job(Atlanta, LogShippingJobType::Backup)?;
        Ok(fs::remove_file(lab.chat.backups_on_share()?.difference(&before).next().context("a log backup")?)?)
    }

    /// Returns the common prefix of the files in which the only rejoin that saved a database has saved it.
    fn saved_prefix(lab: &Lab) -> Result<String> {
        let names = fs::read_dir(lab.chat.share())?.flatten().filter_map(|file| file.file_name().into_string().ok());
        let saved = Vec::from_iter(names.filter_map(|name| name.strip_suffix("-replaced.bak").map(str::to_owned)));
        ensure!(saved.len() == 1, "{saved:?}");
        Ok(saved[0].clone())
    }

    /// A switchover names its backup after the current second, and relies on that name being free.
    fn backup_job_waits_for_recovery_and_an_unused_name(lab: &Lab) -> Result<()> {
        lab.chat.control().change(|world| {
            let until = world.clock + 1500;
            world.database_mut(&Atlanta.instance(), "mgc").expect("mgc").state = DatabaseState::Recovering { until };
        })?;
        for _ in 0..5 {
            lab.chat.run_job(Atlanta, LogShippingJobType::Backup)?;
            let world = lab.chat.control().world()?;
            let backup = world.servers[&Atlanta.instance()].msdb.backups.last().context("no backup")?;
            let second = baton_sqlserver::sql::value::format_file_timestamp(backup.started);
            assert!(backup.device.ends_with(&format!("_{second}.trn")), "{} at {second}", backup.device);
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejoined_site_takes_the_pool_back_by_failover_or_failback() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        succeed(&lab, &SWITCHOVER)?;
        lab.check_replicates_from(1).await?;
        // Enough for Dallas' last log backup to end after those of the next primary.
        let lost = lab.write(Dallas, 40).await?;
        lab.lose(1, Loss::Host).await?;
        succeed(&lab, &["failover", GROUP, ACCEPT, IS_OFF])?;
        assert_eq!(lab.chat.topology().pool_state()?, "Normal");
        lab.restart(1, Loss::Host).await?;
        lab.chat.run_job(Dallas, LogShippingJobType::Backup)?;
        succeed(&lab, &REJOIN_DALLAS)?;
        lab.check_replicates_from(0).await?;
        assert!(lost.is_subset(&lab.chat.saved_rows(Dallas, &saved_prefix(&lab)?).await?));

        succeed(&lab, &SWITCHOVER)?;
        succeed(&lab, &["run", GROUP, "failback"])?;
        lab.check_replicates_from(0).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejoin_settles_failback_that_was_aborted_after_its_transfer() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        lab.lose(0, Loss::Host).await?;
        succeed(&lab, &["failover", GROUP, ACCEPT, IS_OFF])?;
        lab.restart(0, Loss::Host).await?;
        refuse_statement(&lab, Dallas, "RESTORE DATABASE")?;
        abort(&lab.chat, &run(&lab, &["run", GROUP, "failback"], "halted")?.0, "aborted");
        lab.chat.control().heal()?;
        succeed(&lab, &REJOIN_DALLAS)?;
        lab.check_replicates_from(0).await?;
        // A catch-up would otherwise replace the secondary again.
        poll_until(TIMEOUT, "end of the alerts about log shipping", || {
            let open = serde_json::to_string(&alerts(&lab.chat)?)?;
            ensure!(!open.contains("secondary") && !open.contains("member/dallas"), "{open}");
            Ok(())
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failed_switchover_rolls_back_without_losing_writes() -> Result<()> {
        let mut lab = Lab::start(true).await?;
        let (endpoints, last) = (vec![lab.chat.endpoint(Atlanta)], lab.reserve_rows());
        // The pause lets the tail-log backup get exclusive access.
        let writer = SqlServerWriter::start_after(endpoints, 5 * WRITE_INTERVAL, last);
        writer.wait_for_writes(3, TIMEOUT).await?;

        // The standby has not restored the tail when the run is aborted, so its jobs must find it.
        let hook = "hooks: { before_stop: [{ name: Pause, confirm: Pause here }] }";
        let original = fs::read_to_string(lab.chat.group_file.path())?;
        lab.chat.group_file.apply_overrides(&lab.chat.cluster, hook)?;
        let id = start(&lab, &SWITCHOVER)?;
        wait_for_prompt(&lab.chat, &id, "Pause here");
        refuse_statement(&lab, Dallas, "RESTORE LOG")?;
        let view = follow(&lab.chat, &ScenarioReporter::new(GROUP), RunOutputVerbosity::Quiet, &id)?;
        assert_eq!(view["phase"], "aborted", "{}", first_failure(&view));
        lab.chat.control().heal()?;
        lab.chat.group_file.write(&original)?;
        lab.chat.group_file.apply(&lab.chat.cluster, "a test")?;
        lab.check_replicates_from(0).await.context("after the rollback")?;

        wait_for_assessment(&lab.chat, "ready", "");
        break_log_chain(&lab)?;
        let changes = lab.chat.topology().changes();
        assert!(run(&lab, &SWITCHOVER, "aborted")?.1.contains("BTN-0668"));
        assert_eq!(lab.chat.topology().changes(), changes, "users stay connected");

        succeed(&lab, &REJOIN_DALLAS)?;
        writer.wait_for_writes(3, TIMEOUT).await?;
        succeed(&lab, &SWITCHOVER)?;
        lab.committed.extend(writer.stop().await.acknowledged);
        lab.check_replicates_from(1).await
    }

    /// Loses Atlanta with rows that it has not shipped, fails over, and boots Atlanta. Returns those rows once it is
    /// fenced.
    async fn fence_returned_atlanta(lab: &mut Lab) -> Result<BTreeSet<i64>> {
        let lost = lab.write(Atlanta, 3).await?;
        lab.lose(0, Loss::Host).await?;
        succeed(lab, &["failover", GROUP, ACCEPT, IS_OFF])?;

        lab.restart(0, Loss::Host).await?;
        wait_until_atlanta_is_fenced(lab)?;
        Ok(lost)
    }

    fn wait_until_atlanta_is_fenced(lab: &Lab) -> Result<()> {
        poll_until(TIMEOUT, "the fence", || {
            ensure!(lab.chat.control().world()?.servers[&Atlanta.instance()].databases["mgc"].read_only);
            Ok(())
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn start_makes_fenced_primary_writable() -> Result<()> {
        let lab = Lab::start(false).await?;
        lab.chat.run_in_master(Atlanta, "ALTER DATABASE mgc SET READ_ONLY WITH ROLLBACK IMMEDIATE").await?;

        succeed(&lab, &["run", GROUP, "start"])?;
        assert!(lab.chat.endpoint(Atlanta).is_writable().await?);

        backup_job_waits_for_recovery_and_an_unused_name(&lab)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn force_makes_fenced_site_writable() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        let rows = fence_returned_atlanta(&mut lab).await?;
        lab.lose(1, Loss::Host).await?;

        succeed(&lab, &["run", GROUP, "force", ACCEPT, IS_OFF])?;
        lab.write(Atlanta, 1).await?;
        assert!(rows.is_subset(&lab.chat.rows(Atlanta)?));
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn database_that_was_failed_back_by_hand_is_not_fenced() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        fence_returned_atlanta(&mut lab).await?;
        let file = lab.chat.share().join("by-hand.bak").display().to_string();
        lab.chat.run_in_master(Dallas, &format!("BACKUP DATABASE mgc TO DISK = N'{file}'")).await?;

        let count_checks =
            |lab: &Lab| lab.chat.instances.requests_containing(&Atlanta.instance(), "m.mirroring_role_desc FROM").len();
        let wait_for_checks = |lab: &Lab| {
            let before = count_checks(lab);
            poll_until(TIMEOUT, "two checks of the fence", || {
                ensure!(count_checks(lab) >= before + 2);
                Ok(())
            })
        };
        // A restore in the failover's own second would not count as later.
        wait_for_checks(&lab)?;
        lab.chat.run_in_master(Atlanta, &format!("RESTORE DATABASE mgc FROM DISK = N'{file}' WITH REPLACE")).await?;
        wait_for_checks(&lab)?;
        assert!(lab.chat.endpoint(Atlanta).is_writable().await?);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rejoin_leaves_open_the_database_that_the_pool_uses() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        lab.lose(0, Loss::Host).await?;
        refuse_statement(&lab, Dallas, "WITH RECOVERY")?;
        abort(&lab.chat, &run(&lab, &["failover", GROUP, ACCEPT, IS_OFF], "halted")?.0, "aborted");
        lab.chat.control().heal()?;
        lab.restart(0, Loss::Host).await?;
        lab.chat.run_in_master(Dallas, "RESTORE DATABASE mgc WITH RECOVERY").await?;
        let (_, failure) = run(&lab, &REJOIN_ATLANTA, "halted")?;
        assert!(failure.contains("FailedOver"), "{failure}");
        // The role has moved, so users can only read.
        wait_until_atlanta_is_fenced(&lab)?;
        assert_eq!(
            lab.chat.control().world()?.servers[&Atlanta.instance()].databases["mgc"].state,
            DatabaseState::Online
        );
        Ok(())
    }

    /// Leaves Atlanta's `mgc` in the state RESTORING, as a DBA does who moves it by hand.
    async fn close_atlanta(lab: &Lab) -> Result<()> {
        let tail = lab.chat.share().join("by-hand.tail");
        lab.chat
            .run_in_master(Atlanta, &format!("BACKUP LOG mgc TO DISK = N'{}' WITH NORECOVERY", tail.display()))
            .await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn adopt_points_pool_to_database_that_was_moved_by_hand() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        assert_refused(&lab.chat, &["adopt", GROUP, "--reason", "test"], &[], &[]);
        close_atlanta(&lab).await?;
        wait_for_service(&lab.chat.cluster, GROUP, "down", "database");

        LogShippingSecondaryFault::Unconfigured.inject(&lab.chat).await?;
        LogShippingSecondaryFault::Recovered.inject(&lab.chat).await?;
        succeed(&lab, &["adopt", GROUP])?;
        assert_eq!(lab.chat.topology().pool_state()?, "FailedOver");
        succeed(&lab, &REJOIN_ATLANTA)?;
        lab.check_replicates_from(1).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn force_serves_from_site_that_switchover_detached() -> Result<()> {
        let mut lab = Lab::start(false).await?;
        let written = lab.write(Atlanta, 3).await?;
        lab.committed.extend(written);
        refuse_statement(&lab, Dallas, "WITH RECOVERY")?;
        run(&lab, &SWITCHOVER, "halted")?;
        lab.lose(1, Loss::Host).await?;
        lab.chat.control().heal()?;

        assert_refused(&lab.chat, &["run", GROUP, "force", IS_OFF, "--reason", "test"], &[], &["--accept-data-loss"]);
        succeed(&lab, &["run", GROUP, "force", ACCEPT, IS_OFF])?;
        assert!(lab.committed.is_subset(&lab.chat.rows(Atlanta)?));
        lab.write(Atlanta, 1).await?;
        lab.restart(1, Loss::Host).await?;
        succeed(&lab, &REJOIN_DALLAS)?;
        lab.check_replicates_from(0).await
    }

    mod release {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn rejoin_restores_log_shipping_from_every_standby_state() -> Result<()> {
            let mut lab = Lab::start(true).await?;
            assert_refused(&lab.chat, &REJOIN_ATLANTA, &[], &["atlanta is the primary"]);

            // A broken chain, a reader on the standby, and a retention that the group file does not have.
            modify_server(&lab.chat, Atlanta, |server| server.msdb.shipped_from[0].retention_minutes = 600)?;
            break_log_chain(&lab)?;
            let _reader = lab.chat.endpoint(Dallas).connect().await?;
            succeed(&lab, &REJOIN_DALLAS)?;
            lab.check_replicates_from(0).await.context("broken chain")?;

            LogShippingSecondaryFault::Recovered.inject(&lab.chat).await?;
            let diverged = lab.write(Dallas, 3).await?;
            refuse_statement(&lab, Dallas, "RESTORE DATABASE")?;
            abort(&lab.chat, &run(&lab, &REJOIN_DALLAS, "halted")?.0, "aborted");
            lab.chat.control().heal()?;
            succeed(&lab, &REJOIN_DALLAS)?;
            lab.check_replicates_from(0).await.context("diverged, then aborted halfway")?;
            assert!(diverged.is_disjoint(&lab.chat.rows(Dallas)?));
            assert!(diverged.is_subset(&lab.chat.saved_rows(Dallas, &saved_prefix(&lab)?).await?));

            LogShippingSecondaryFault::Suspect.inject(&lab.chat).await?;
            assert_refused(&lab.chat, &REJOIN_DALLAS, &[], &["-i discard_old_database=true"]);
            succeed(&lab, &[&REJOIN_DALLAS[..], &["-i", "discard_old_database=true", ACCEPT]].concat())?;
            lab.check_replicates_from(0).await.context("suspect")?;

            LogShippingSecondaryFault::Unconfigured.inject(&lab.chat).await?;
            LogShippingSecondaryFault::Missing.inject(&lab.chat).await?;
            modify_server(&lab.chat, Atlanta, |server| {
                server.msdb.shipped_from.clear();
                server.msdb.jobs.clear();
            })?;
            succeed(&lab, &REJOIN_DALLAS)?;
            lab.check_replicates_from(0).await.context("never set up")
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn start_serves_from_primary_that_an_aborted_failover_left_closed() -> Result<()> {
            let mut lab = Lab::start(false).await?;
            lab.check_replicates_from(0).await?;
            lab.lose(0, Loss::Host).await?;
            refuse_statement(&lab, Dallas, "WITH RECOVERY")?;
            abort(&lab.chat, &run(&lab, &["failover", GROUP, ACCEPT, IS_OFF], "halted")?.0, "aborted");
            lab.chat.control().heal()?;
            lab.restart(0, Loss::Host).await?;
            assert_refused(&lab.chat, &REJOIN_ATLANTA, &[], &["baton run persistent-chat start"]);

            let id = start(&lab, &["run", GROUP, "start"])?;
            wait_for_prompt(&lab.chat, &id, "is open for writing");
            crate::assert_succeeds(&lab.chat, &ScenarioReporter::new(GROUP), &id);
            succeed(&lab, &REJOIN_ATLANTA)?;
            lab.check_replicates_from(1).await
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn returned_site_is_read_only_until_rejoin_saves_its_rows() -> Result<()> {
            let mut lab = Lab::start(false).await?;
            let lost = fence_returned_atlanta(&mut lab).await?;
            assert!(!lab.chat.endpoint(Atlanta).is_writable().await.unwrap_or(false));
            assert!(lab.chat.endpoint(Dallas).is_writable().await?);

            succeed(&lab, &REJOIN_ATLANTA)?;
            assert!(lost.is_subset(&lab.chat.saved_rows(Atlanta, &saved_prefix(&lab)?).await?));
            succeed(&lab, &SWITCHOVER)?;
            lab.check_replicates_from(0).await
        }
    }
}
