//! Changes that an administrator makes to the servers without Baton.

use std::{fs, time::Instant};

use anyhow::{Context, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// Pauses the group, stops its primary, and restores a backup there that lacks the table `newer`.
fn restore_primary_from_backup(group: &HealingGroup) -> Result<()> {
    let server = &group.servers[0];
    let (data, backup) = (server.data(), server.data().with_extension("backup"));
    let target = backup.display().to_string();
    server.postgres("pg_basebackup", &["-D", &target, "-h", &server.address, "-U", "postgres", "-c", "fast"])?;
    group.sql(0, "CREATE TABLE newer (); SELECT pg_switch_wal(); INSERT INTO newer DEFAULT VALUES")?;
    group.sql(0, "SELECT pg_switch_wal(); INSERT INTO newer DEFAULT VALUES")?;
    // A switchover plan takes a fresh sample of the primary.
    group.cluster.baton(&["plan", NAME, "switchover", "--to", "a2"])?;
    group.command(&["auto", "pause", NAME])?;
    server.run_init_script("stop")?;
    fs::rename(&data, data.with_extension("lost"))?;
    Ok(fs::rename(&backup, &data)?)
}

fn restart_primary_on_backup(group: &HealingGroup) -> Result<()> {
    restore_primary_from_backup(group)?;
    start_outdated_primary(group)
}

fn start_outdated_primary(group: &HealingGroup) -> Result<()> {
    group.servers[0].run_init_script("start")?;
    poll_until(RECOVERY_TIMEOUT, "alert", || {
        ensure!(group.status()?["replication"]["primary_outdated"] == true);
        Ok(())
    })
}

fn wait_for_standby_names(group: &HealingGroup, names: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, names, || {
        ensure!(group.query(0, "current_setting('synchronous_standby_names')")? == names);
        ensure!(group.status()?["open_run"].is_null());
        Ok(())
    })
}

/// Admission takes `saved_to` on trust, so it admits this runbook whether or not the member is possibly diverged.
const REWIND: &str = r#"runbook: rewind
description: Rewind a member
on_failure: rollback
inputs:
  member: { type: member, required: true, description: the member to rewind }
steps:
  - { name: Stop, on: input.member.database, pg.stop: { server: "${host.vars.local_server}", checkpoint: false } }
  - name: Rewind
    on: input.member.database
    overwrites_data: true
    saved_to: nowhere
    pg.follow:
      server: "${host.vars.local_server}"
      name: "${host.name}"
      at_worst: rewind
      upstream: { host: "${old.database.address}", port: "${vars.port}", user: "${vars.replicator}" }
"#;

/// Orders a rewind that only the missing permit can prevent, and checks that the host still has the rows of `newer`.
fn expect_refused_rewind(group: &HealingGroup, member: &str, host: usize) -> Result<()> {
    fs::write(group.group_file.path().with_file_name("rewind.yaml"), REWIND)?;
    poll_until(RECOVERY_TIMEOUT, "the runbook", || group.reconfigure("runbooks: { rewind: rewind.yaml }"))?;
    poll_until(RECOVERY_TIMEOUT, "the agent's refusal", || {
        let outcome = group.run("rewind", &["-i", &format!("member={member}")]);
        ensure!(outcome.as_ref().is_err_and(|error| error.to_string().contains("BTN-0870")), "{outcome:?}");
        Ok(())
    })?;

    poll_until(RECOVERY_TIMEOUT, "the acknowledged commits", || {
        group.sql(host, "SELECT pg_wal_replay_resume()")?;
        ensure!(group.query(host, "SELECT count(*) FROM newer")? == "2");
        Ok(())
    })
}

mod long {
    use super::*;

    #[test]
    fn missing_permit_alone_protects_a_renamed_old_primary() {
        with_group(&HealingOptions::bare_pair(), |group| {
            group.servers[1].run_init_script("stop")?;
            group.sql(0, "CREATE TABLE newer AS SELECT generate_series(1, 2)")?;
            group.servers[0].kill()?;
            group.power_off(0)?;
            group.clients.accept_loss_of(0)?;
            group.servers[1].run_init_script("start")?;

            let acceptance = format!("--accept-data-loss={NAME}");
            let failover = ["--to", "a2", &acceptance, "--override", "lease=it is off"];
            poll_until(RECOVERY_TIMEOUT, "the failover", || group.run("failover", &failover))?;
            group.end_faults()?;

            let text = fs::read_to_string(group.group_file.path())?;
            group.group_file.write(&text.replace("primary: a1", "primary: a2").replace(" a1:", " renamed:"))?;
            expect_refused_rewind(group, "renamed", 0)
        });
    }

    #[test]
    fn operator_can_keep_restored_primary() {
        with_group(&HealingOptions::default(), |group| {
            restart_primary_on_backup(group)?;
            ensure!(group.run("rejoin", &["-i", "member=a2"]).is_err(), "a2 was overwritten without acceptance");
            for member in ["member=a2", "member=a3"] {
                group.run("rejoin", &["-i", member, &format!("--accept-data-loss={NAME}")])?;
            }
            let saved = group.servers[1].data().with_extension("diverged-wal");
            ensure!(saved.exists(), "the WAL that only a2 had was not saved");
            group.command(&["auto", "resume", NAME])?;
            poll_until(RECOVERY_TIMEOUT, "synchronous standbys", || {
                ensure!(group.query(0, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")? == "2");
                Ok(())
            })?;
            ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? == 0, "a1 is not the primary");
            Ok(())
        });
    }

    #[test]
    fn primary_restored_to_a_new_timeline_is_replaced_by_a_standby() {
        with_group(&HealingOptions::default(), |group| {
            restore_primary_from_backup(group)?;
            let data = group.servers[0].data();
            let settings = data.join("postgresql.auto.conf");
            fs::write(&settings, fs::read_to_string(&settings)? + "restore_command = 'false'\n")?;
            fs::write(data.join("recovery.signal"), "")?;
            start_outdated_primary(group)?;

            group.command(&["auto", "resume", NAME])?;
            let writer = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            ensure!(group.query(writer, "SELECT count(*) FROM newer")? == "2", "acknowledged commits are lost");
            group.check_commits(writer)
        });
    }

    #[test]
    fn paused_standby_confirms_commits_that_would_block_without_it() {
        let options = HealingOptions::with_overrides("replication: { synchronous: { count: 1, min: 1 } }");
        with_group(&options, |group| {
            group.sql(1, "SELECT pg_wal_replay_pause()")?;
            wait_for_standby_names(group, r#"ANY 1 ("pg3")"#)?;
            group.power_off(2)?;
            wait_for_standby_names(group, r#"ANY 1 ("pg2")"#)?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;

            group.sql(1, "SELECT pg_wal_replay_resume()")?;
            group.boot(2)?;
            group.wait_until_healthy()?;
            group.power_off(0)?;
            let writer = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            group.check_commits(writer)
        });
    }

    #[test]
    fn paused_synchronous_standby_keeps_commits_that_restored_primary_lacks() {
        restore_primary_beside_paused_standby(1, r#"ANY 1 ("pg2")"#);
    }

    fn restore_primary_beside_paused_standby(min: u8, standby_names: &str) {
        let overrides = format!("replication: {{ synchronous: {{ count: 1, min: {min} }} }}");
        with_group(&HealingOptions { overrides, ..HealingOptions::pair() }, |group| {
            group.sql(1, "SELECT pg_wal_replay_pause()")?;
            wait_for_standby_names(group, standby_names)?;
            restore_primary_from_backup(group)?;
            group.command(&["auto", "resume", NAME])?;
            group.wait_for_output("status", "a2 is detached")?;

            group.wait_for_output("status", "--to a2 --accept-data-loss --override standby=REASON")?;

            group.sql(1, "SELECT pg_wal_replay_resume()")?;
            poll_until(RECOVERY_TIMEOUT, "the acknowledged commits on a2", || {
                ensure!(group.query(1, "SELECT count(*) FROM newer")? == "2");
                Ok(())
            })?;

            let acceptance = format!("--accept-data-loss={NAME}");
            group.run("failover", &["--to", "a2", &acceptance, "--override", "standby=it has the commits"])?;
            ensure!(group.query(1, "SELECT count(*) = 2 AND NOT pg_is_in_recovery() FROM newer")? == "true");
            Ok(())
        });
    }

    #[test]
    fn queries_that_block_replay_do_not_prevent_failover() {
        let server_settings = "max_standby_streaming_delay = -1".to_owned();
        with_group(&HealingOptions { server_settings, ..HealingOptions::default() }, |group| {
            group.sql(0, "SET synchronous_commit = remote_apply; CREATE TABLE report ()")?;
            let mut sessions = Vec::new();
            for host in [1, 2] {
                poll_until(RECOVERY_TIMEOUT, "table", || group.query(host, "SELECT count(*) FROM report"))?;
                let session = group.runtime.block_on(group.servers[host].client())?;
                group.runtime.block_on(session.batch_execute("BEGIN; SELECT FROM report"))?;
                sessions.push(session);
            }
            group.sql(0, "ALTER TABLE report ADD total int")?;
            poll_until(RECOVERY_TIMEOUT, "blocked replay", || {
                ensure!(group.status()?.to_string().contains("WAL replay is blocked"));
                Ok(())
            })?;
            group.power_off(0)?;
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)
        });
    }

    #[test]
    fn standby_whose_replay_blocks_remote_apply_leaves_the_set() {
        let server_settings = "max_standby_streaming_delay = -1\nsynchronous_commit = remote_apply".to_owned();
        with_group(&HealingOptions { server_settings, ..HealingOptions::pair() }, |group| {
            group.sql(0, "CREATE TABLE report ()")?;
            let report = group.runtime.block_on(group.servers[1].client())?;
            group.runtime.block_on(report.batch_execute("BEGIN; SELECT FROM report"))?;
            group.sql(0, "SET synchronous_commit = local; ALTER TABLE report ADD total int")?;
            wait_for_standby_names(group, "")?;
            ensure!(group.wait_for_writer()? == 0);

            group.runtime.block_on(report.batch_execute("COMMIT"))?;
            ensure!(group.wait_until_healthy()? == 0);
            Ok(())
        });
    }

    fn refuse_target_that_rejects_standbys(group: &HealingGroup) -> Result<()> {
        let primary = group.wait_until_healthy()?;
        let file = group.servers[1].data().join("pg_hba.conf");
        fs::write(&file, format!("host replication all all reject\n{}", fs::read_to_string(&file)?))?;
        group.sql(1, "SELECT pg_reload_conf()")?;

        let refusal = group.run("switchover", &["--to", "a2"]).err().context("the switchover has succeeded")?;
        ensure!(group.wait_until_healthy()? == primary, refusal);
        Ok(())
    }

    fn promote_and_repoint_cascading_standbys(group: &HealingGroup) -> Result<()> {
        let cascade = |host: usize, upstream: usize| {
            let (name, address) = (&group.servers[host].name, &group.servers[upstream].address);
            let conninfo = format!("host={address} user=postgres application_name={name}");
            group.command(&["auto", "pause", NAME])?;
            group.sql(host, &format!("ALTER SYSTEM SET primary_conninfo = '{conninfo}'"))?;
            group.sql(host, "SELECT pg_reload_conf()")?;
            poll_until(RECOVERY_TIMEOUT, "a cascading standby", || {
                ensure!(group.query(upstream, "SELECT state FROM pg_stat_replication")? == "streaming");
                Ok(())
            })
        };
        cascade(2, 1)?;
        group.run("switchover", &["--to", "a3"])?;
        group.command(&["auto", "resume", NAME])?;
        ensure!(group.wait_until_healthy()? == 2);
        cascade(0, 1)?;
        group.command(&["auto", "resume", NAME])?;
        group.wait_until_healthy().map(drop)
    }

    #[test]
    fn switchover_accepts_cascading_target_but_none_that_rejects_standbys() {
        with_group(&HealingOptions::default(), |group| {
            promote_and_repoint_cascading_standbys(group)?;
            refuse_target_that_rejects_standbys(group)
        });
    }

    #[test]
    fn restarted_standbys_prove_a_failover() {
        with_group(&HealingOptions::default(), |group| {
            group.reconfigure("automatic: { mode: observe }")?;
            group.power_off(0)?;
            for standby in [1, 2] {
                group.servers[standby].power_off()?;
                group.servers[standby].boot()?;
            }
            poll_until(RECOVERY_TIMEOUT, "the failover", || group.run("failover", &["--to", "a2"]))?;
            group.check_commits(group.wait_for_writer()?)
        });
    }

    #[test]
    fn failover_after_restore_of_a_standby_is_refused_with_reason() {
        with_group(&HealingOptions::default(), |group| {
            group.reconfigure("automatic: { mode: observe }")?;
            group.servers[2].run_init_script("stop")?;
            let restore = "cp -p pg_control restored && mv restored pg_control";
            let mut shell = std::process::Command::new("sh");
            ensure!(
                shell.args(["-c", restore]).current_dir(group.servers[2].data().join("global")).status()?.success()
            );
            group.servers[2].run_init_script("start")?;
            poll_until(RECOVERY_TIMEOUT, "alert", || {
                let status = group.cluster.baton(&["status", NAME])?.stdout;
                ensure!(String::from_utf8_lossy(&status).contains("synchronous standby pg3 has restarted"));
                Ok(())
            })?;
            group.power_off(0)?;
            poll_until(RECOVERY_TIMEOUT, "refusal", || {
                let plan = group.cluster.baton(&["plan", NAME, "failover", "--to", "a2"])?;
                ensure!(
                    String::from_utf8_lossy(&[plan.stdout, plan.stderr].concat()).contains("paused or has restarted")
                );
                Ok(())
            })
        });
    }

    #[test]
    fn role_does_not_move_to_target_lost_during_lease_wait() {
        with_group(&HealingOptions::version_2("automatic: { to: [a2, a3, a1], cooldown: 1s }"), |group| {
            // The coordinators keep running, because two lost hosts would leave no majority.
            let lose = |group: &mut HealingGroup, host: usize| {
                group.cluster.kill_agent(HOSTS[host]);
                group.servers[host].power_off()
            };
            lose(group, 0)?;
            poll_until(RECOVERY_TIMEOUT, "wait for the lease", || {
                ensure!(group.query(1, "current_setting('primary_conninfo')")?.is_empty());
                let status = group.status()?;
                let run = group.cluster.json(&["show", status["open_run"]["id"].as_str().context("no open run")?])?;
                ensure!(run.to_string().contains("lease is released or has expired"), "{run}");
                Ok(())
            })?;
            lose(group, 1)?;
            poll_until(RECOVERY_TIMEOUT, "end of the failover", || {
                ensure!(group.status()?["open_run"].is_null());
                Ok(())
            })?;
            group.cluster.start_agent(&group.registry, HOSTS[0])?;
            group.check_commits(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn paused_asynchronous_standby_keeps_commits_that_restored_primary_lacks() {
            restore_primary_beside_paused_standby(0, "");
        }

        #[test]
        fn primary_running_on_old_copy_is_replaced() {
            with_group(&HealingOptions::default(), |group| {
                restart_primary_on_backup(group)?;
                group.command(&["auto", "resume", NAME])?;
                let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
                ensure!(primary != 0, "the restored server acknowledges commits");
                group.check_commits(primary)?;
                // The `rearm` repair would cancel the rejoin.
                poll_until(RECOVERY_TIMEOUT, "rearmed group", || {
                    let status = group.status()?;
                    ensure!(status["open_run"].is_null() && status["automatic"]["limited"].is_null());
                    Ok(())
                })?;
                group.run("rejoin", &["-i", "member=a1", &format!("--accept-data-loss={NAME}")])?;
                group.wait_until_healthy().map(drop)
            });
        }
    }
}
