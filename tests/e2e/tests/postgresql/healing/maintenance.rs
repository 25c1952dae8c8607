//! A member that is out of service blocks no commit, gets no readers, and is left alone by the repairs.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_status::view::RunView;
use baton_test_kit::poll::poll_until;

use super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

fn wait_for_endpoint(group: &HealingGroup, host: usize, status: u16) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "the read endpoint", || group.check_endpoint(host, "readable", status))
}

/// Makes the installer of `patch` run until the test removes the file `running`. It then creates the file `done`.
fn configure_installer(group: &HealingGroup) -> Result<[PathBuf; 2]> {
    let [running, done] = ["running", "done"].map(|name| group.cluster.directory().join(name));
    let script =
        format!("touch {0}; while [ -e {0} ]; do sleep 0.1; done; touch {1}", running.display(), done.display());
    group.reconfigure(&format!("vars: {{ drain_time: 1s, patch: [/bin/sh, -c, '{script}'] }}"))?;
    group.wait_until_healthy()?;
    Ok([running, done])
}

fn wait_for_file(file: &Path) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "the installer", || {
        file.metadata().map(drop).with_context(|| file.display().to_string())
    })
}

/// Each installation lasts until a commit has succeeded while its server was stopped.
fn check_patch(options: &HealingOptions) {
    with_group(options, |group| {
        let [running, _] = configure_installer(group)?;

        let group = &*group;
        let install = |host: usize| {
            wait_for_file(&running)?;
            group.check_endpoint(host, "readable", 503)?;
            group.servers[host].run_init_script("stop")?;
            let primary = group.wait_for_writer()?;
            let synchronous =
                group.query(primary, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")?;
            ensure!(synchronous == (group.servers.len() - 2).to_string(), "{synchronous} standbys are synchronous");
            Ok(fs::remove_file(&running)?)
        };
        group.run("patch", &["--to", "a2", "--detach"])?;
        (1..group.servers.len()).chain([0]).try_for_each(install)?;

        ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");
        wait_for_endpoint(group, 0, 200)?;
        group.wait_for_clean_status()
    });
}

mod long {
    use super::*;

    /// Loses a host while the installer runs on a2. It must neither block commits nor be cut short.
    fn lose_host_during_installation(lost: usize) {
        with_group(&HealingOptions::default(), |group| {
            let [running, done] = configure_installer(group)?;
            group.run("patch", &["--to", "a2", "--detach"])?;
            wait_for_file(&running)?;

            group.power_off(lost)?;
            let primary = group.wait_for_writer()?;
            group.end_faults()?;
            poll_until(RECOVERY_TIMEOUT, "the rejoin of the lost host", || {
                let status = group.status()?;
                ensure!(status["members"][lost]["standing"] == "standby" && status["open_run"].is_null(), "{status}");
                ensure!(status["members"][1]["drained"] == true && status["owed"].is_null(), "{status}");
                Ok(())
            })?;

            fs::remove_file(&running)?;
            wait_for_file(&done)?;
            poll_until(RECOVERY_TIMEOUT, "the rejoin", || group.run("rejoin", &["-i", "member=a2"]))?;
            ensure!(group.wait_until_healthy()? == primary, "the role has moved again");
            group.wait_for_clean_status()
        });
    }

    #[test]
    fn installer_outlives_a_failover() {
        lose_host_during_installation(0);
    }

    #[test]
    fn standby_lost_during_an_installation_blocks_no_commit() {
        lose_host_during_installation(2);
    }

    #[test]
    fn primary_that_crashes_during_an_installation_is_reported_or_restarted() {
        with_group(&HealingOptions::pair(), |group| {
            let [running, _] = configure_installer(group)?;
            group.run("patch", &["--detach"])?;
            wait_for_file(&running)?;

            group.command(&["auto", "pause", NAME])?;
            group.servers[0].kill()?;
            group.wait_for_output("status", r#""critical""#)?;

            group.command(&["auto", "resume", NAME])?;
            ensure!(group.wait_for_writer()? == 0, "the drained member was promoted");
            Ok(fs::remove_file(&running)?)
        });
    }

    /// The installer fails on the old primary, after the role has moved. Its step must not be owed.
    fn abort_failed_installer(group: &HealingGroup) -> Result<()> {
        let first = group.cluster.directory().join("first");
        group.reconfigure(&format!("vars: {{ drain_time: 1s, patch: [/bin/sh, -c, 'mkdir {}'] }}", first.display()))?;
        let old = group.wait_until_healthy()?;
        group.run("patch", &[]).err().context("the second installation has succeeded")?;

        let run = group.status()?["open_run"]["id"].as_str().context("the run has not halted")?.to_owned();
        group.command(&["abort", &run])?;
        ensure!(group.wait_until_healthy()? != old, "the role has not moved");
        let owed = &group.status()?["owed"];
        ensure!(owed.is_null(), "{owed}");
        Ok(())
    }

    fn check_downtime_includes_promotion(group: &HealingGroup) -> Result<()> {
        let id = group.command(&["switchover", NAME, "--yes", "--detach"])?;
        poll_until(RECOVERY_TIMEOUT, "the end of the outage", || {
            let run: RunView = serde_json::from_value(group.cluster.json(&["show", &id])?)?;
            let promotion = run.steps.iter().find(|step| step.name.starts_with("Promote")).context("no step")?;
            let end = run.outage.and_then(|outage| outage.to).filter(|_| run.summary.over).context("no end")?;
            ensure!(Some(end) >= promotion.ended, "{end:?} is before {:?}", promotion.ended);
            Ok(())
        })
    }

    #[test]
    fn reported_downtime_includes_commits_that_the_minimum_blocks() {
        let overrides = "replication: { synchronous: { count: 1, min: 1 } }\n\
                         vars: { drain_time: 1s, patch: [/bin/sh, -c, 'true'] }";
        with_group(&HealingOptions { overrides: overrides.into(), ..HealingOptions::pair() }, |group| {
            group.sql(1, "ALTER SYSTEM SET shared_buffers = '24MB'")?;
            let id = group.command(&["run", NAME, "patch", "--yes", "--detach"])?;
            poll_until(RECOVERY_TIMEOUT, "the downtime", || {
                let run: RunView = serde_json::from_value(group.cluster.json(&["show", &id])?)?;
                let restart =
                    run.steps.iter().find(|step| step.name.contains("new version on a2")).context("no step")?;
                let outage = run.outage.filter(|_| run.summary.over).context("none")?;
                ensure!(Some(outage.from) < restart.ended, "{outage:?} begins after {:?}", restart.ended);
                Ok(())
            })?;

            group.run("synchronous", &["-i", "on=false"])?;
            group.wait_for_output("status", "turned off despite replication.synchronous.min")
        });
    }

    #[test]
    fn drained_primary_gets_no_readers_and_no_repairs() {
        with_group(&HealingOptions::with_overrides("vars: { drain_time: 1s }"), |group| {
            group.command(&["drain", NAME, "a1", "--to", "a2", "--yes"])?;
            group.wait_for_output("status", "a1 is out of service for maintenance")?;
            group.check_endpoint(0, "readable", 503)?;
            let plan = String::from_utf8(group.cluster.baton(&["plan", NAME, "drain", "-i", "member=a3"])?.stdout)?;
            ensure!(plan.contains("no standby is left while a3"), "{plan}");
            let plan = String::from_utf8(group.cluster.baton(&["plan", NAME, "restart"])?.stdout)?;
            ensure!(plan.contains("the run omits a1"), "{plan}");
            group.expect_no_harm(|group| group.servers[0].run_init_script("stop"))?;

            // A repair of a1 would have been due before this one.
            group.servers[2].run_init_script("stop")?;
            wait_for_endpoint(group, 2, 200)?;
            poll_until(RECOVERY_TIMEOUT, "the end of the repair", || {
                let status = group.status()?;
                ensure!(status["members"][2]["standing"] == "standby" && status["open_run"].is_null(), "{status}");
                Ok(())
            })?;
            ensure!(group.servers[0].postmaster().is_none(), "a repair has started a1");

            group.run("rejoin", &["-i", "member=a1"])?;
            ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");
            wait_for_endpoint(group, 0, 200)
        });
    }

    fn restart_standby_without_blocking_commits(group: &mut HealingGroup) -> Result<()> {
        group.sql(1, "ALTER SYSTEM SET shared_buffers = '24MB'")?;
        let plan = String::from_utf8(group.cluster.baton(&["plan", NAME, "restart"])?.stdout)?;
        ensure!(plan.contains("no standby is left while a2"), "{plan}");

        group.expect_no_harm(|group| group.run("restart", &[]))?;
        ensure!(group.query(1, "current_setting('shared_buffers')")? == "24MB");
        group.wait_until_healthy().map(drop)
    }

    #[test]
    fn pair_stays_healthy_through_restart_switchover_and_failed_patch() {
        with_group(&HealingOptions::pair(), |group| {
            restart_standby_without_blocking_commits(group)?;
            check_downtime_includes_promotion(group)?;
            group.wait_until_healthy()?;
            abort_failed_installer(group)
        });
    }

    #[test]
    fn restart_stops_neither_the_last_server_nor_one_without_its_library() {
        with_group(
            &HealingOptions { overrides: "vars: { drain_time: 1s }".into(), ..HealingOptions::pair() },
            |group| {
                let expect_error = |group: &HealingGroup, text: &str| {
                    let error = group.run("restart", &[]).err().context("the restart succeeds")?.to_string();
                    ensure!(error.split_whitespace().collect::<Vec<_>>().join(" ").contains(text), "{error}");
                    Ok(())
                };
                group.configure_all("shared_preload_libraries = 'absent'")?;
                group.expect_no_harm(|group| expect_error(group, "lists absent, which is not installed"))?;
                ensure!(group.wait_until_healthy()? == 0);

                group.configure_all("shared_preload_libraries = ''\nhuge_pages = on\nhuge_page_size = 1GB")?;
                expect_error(group, "FATAL: could not map anonymous shared memory")?;
                group.wait_for_writer()?;
                group.expect_no_harm(|group| expect_error(group, "a1 is the only running server"))
            },
        );
    }

    #[test]
    fn patch_of_a_pair_blocks_no_commit_during_installations() {
        check_patch(&HealingOptions::pair());
    }

    mod release {
        use super::*;

        #[test]
        fn patch_of_three_servers_keeps_one_standby_synchronous() {
            check_patch(&HealingOptions::default());
        }
    }
}
