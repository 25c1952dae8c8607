//! Restarts, outages and wrong definitions of Baton that once stopped a healthy primary. `harm` searches for more.

use std::{fs, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// Longer than the grace period, and than a primary runs without any confirmation. No condition shows that Baton has
/// decided to do nothing.
pub const REACTION_TIME: Duration = Duration::from_secs(20);
/// Longer than the default lease and its `stop_within`.
const LEASE_EXPIRY: Duration = Duration::from_secs(8);

fn with_unharmed_group(options: &HealingOptions, event: impl FnOnce(&mut HealingGroup) -> Result<()> + Send) {
    with_group(options, |group| {
        group.expect_no_harm(|group| {
            event(group)?;
            group.wait_until_healthy().map(drop)
        })
    });
}

/// Kills two coordinators, and starts them again after `outage`.
fn without_quorum(group: &mut HealingGroup, outage: impl FnOnce(&HealingGroup) -> Result<()>) -> Result<()> {
    (1..3).for_each(|number| group.cluster.kill_coordinator(number));
    outage(group)?;
    (1..3).try_for_each(|number| group.cluster.start_coordinator(&group.registry, number))
}

fn wait_until_writable(group: &HealingGroup) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "passing health checks", || {
        ["primary", "writable"].into_iter().try_for_each(|check| group.check_endpoint(0, check, 200))
    })
}

fn restart_agent(group: &mut HealingGroup, absence: Duration) -> Result<()> {
    group.stop_agent(0);
    thread::sleep(absence);
    group.start_agent(0)?;
    wait_until_writable(group)?;
    group.wait_for_clean_status()
}

/// Checks that the lease is in force, and that Baton restarts the primary after it has expired.
fn expire_lease(group: &mut HealingGroup) -> Result<()> {
    without_quorum(group, |group| group.wait_until_stopped(0))?;
    ensure!(group.wait_until_healthy()? == 0, "the primary has moved");
    Ok(())
}

#[test]
fn primary_stays_writable_without_quorum() {
    with_unharmed_group(&HealingOptions::default(), |group| {
        without_quorum(group, |group| {
            thread::sleep(REACTION_TIME);
            group.wait_for_writer()?;
            wait_until_writable(group)
        })
    });
}

mod long {
    use super::*;
    use crate::healing::{faults::exhaust_connections, witness::read_alerts};

    fn check_full_connection_slots(group: &mut HealingGroup) -> Result<()> {
        let sessions = exhaust_connections(group, 0, "postgres");
        group.wait_for_output("status", "connection slots")?;
        without_quorum(group, |group| {
            thread::sleep(LEASE_EXPIRY);
            wait_until_writable(group)
        })?;

        sessions.abort();
        ensure!(group.wait_until_healthy()? == 0, "the primary has moved");
        Ok(())
    }

    fn check_new_firewall(group: &mut HealingGroup) -> Result<()> {
        // The agent must have reached the standbys before.
        thread::sleep(LEASE_EXPIRY);
        group.block_outgoing_logins(0)?;
        without_quorum(group, |group| {
            (0..LEASE_EXPIRY.as_secs()).try_for_each(|_| {
                thread::sleep(Duration::from_secs(1));
                group.check_endpoint(0, "writable", 200)
            })
        })?;
        group.wait_until_healthy().map(drop)
    }

    #[test]
    fn primary_stays_writable_without_quorum_although_its_agents_logins_fail() {
        with_group(&HealingOptions::default(), |group| {
            check_full_connection_slots(group)?;
            group.expect_no_harm(check_new_firewall)
        });
    }

    #[test]
    fn dead_agent_raises_critical_alert_instead_of_failover() {
        with_unharmed_group(&HealingOptions::pair(), |group| {
            group.cluster.kill_agent(HOSTS[0]);
            thread::sleep(REACTION_TIME);

            ensure!(group.wait_for_writer()? == 0 && group.query(1, "pg_is_in_recovery()")? == "true");
            let alerts = read_alerts(group)?;
            ensure!(alerts.iter().any(|alert| alert.is_critical && alert.text.contains(HOSTS[0])), "{alerts:#?}");
            group.start_agent(0)
        });
    }

    fn check_first_file_with_wrong_primary(group: &HealingGroup) -> Result<()> {
        group.group_file.merge("primary: a2")?;
        let path = group.group_file.path().display().to_string();
        for arguments in [&["apply", &path, "--dry-run"][..], &["apply", &path]] {
            let refusal = group.command(arguments).err().with_context(|| format!("{arguments:?} has succeeded"))?;
            ensure!(refusal.to_string().contains("the service runs on a1"), "{refusal}");
        }
        group.group_file.merge("primary: a1")
    }

    fn check_first_file_with_wrong_port(group: &HealingGroup) -> Result<()> {
        let correct = fs::read_to_string(group.group_file.path())?;
        group.group_file.merge("{ vars: { port: 5433 }, lease: { lasts: 15s, stop_within: 2s } }")?;
        let path = group.group_file.path().display().to_string();
        for option in ["--dry-run", "--reason=test"] {
            let output = group.cluster.baton(&["apply", &path, option])?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            let names_probe = text.lines().any(|line| line.contains("answers") && line.contains(HOSTS[0]));
            ensure!(output.status.success() && names_probe, "{option}: {text}");
        }

        thread::sleep(REACTION_TIME);
        group.wait_for_writer()?;
        group.group_file.write(&correct)?;
        group.reconfigure("vars: { port: 5432 }")
    }

    fn check_change_to_wrong_server(group: &HealingGroup) -> Result<()> {
        let correct = fs::read_to_string(group.group_file.path())?;
        for (slip, reason) in [
            ("hosts: { pg1: { vars: { local_server: { data: /nonexistent } } } }", "names another server"),
            ("hosts: { pg1: { address: 10.77.0.2 }, pg2: { address: 10.77.0.1 } }", "belongs to pg2"),
        ] {
            let refusal = group.reconfigure(slip).err().with_context(|| format!("{slip} was applied"))?;
            ensure!(refusal.to_string().contains(reason), "{refusal}");
            group.group_file.write(&correct)?;
        }
        wait_until_writable(group)
    }

    #[test]
    fn wrong_group_files_stop_nothing() {
        with_unharmed_group(&HealingOptions { is_applied: false, ..HealingOptions::pair() }, |group| {
            check_first_file_with_wrong_primary(group)?;
            check_first_file_with_wrong_port(group)?;
            group.wait_until_healthy()?;
            check_change_to_wrong_server(group)
        });
    }

    #[test]
    fn wrong_primary_applied_before_agents_start_stops_nothing() {
        with_group(&HealingOptions { is_applied: false, ..HealingOptions::pair() }, |group| {
            group.expect_no_harm(|group| {
                (0..2).for_each(|host| group.stop_agent(host));
                group.reconfigure("primary: a2")?;
                (0..2).try_for_each(|host| group.start_agent(host))?;

                thread::sleep(REACTION_TIME);
                ensure!(group.query(1, "pg_is_in_recovery()")? == "true", "the standby was promoted");
                Ok(())
            })
        });
    }

    #[test]
    fn dropping_and_adding_the_lease_interrupts_nothing() {
        with_group(&HealingOptions::version_2(""), |group| {
            group.expect_no_harm(|group| {
                group.reconfigure("use: [postgresql@3]")?;
                thread::sleep(LEASE_EXPIRY);
                without_quorum(group, |_| {
                    thread::sleep(LEASE_EXPIRY);
                    Ok(())
                })?;
                group.wait_for_clean_status()?;
                restart_agent(group, Duration::ZERO)?;

                group.reconfigure("lease: { lasts: 5s, stop_within: 2s }")?;
                thread::sleep(LEASE_EXPIRY);
                group.wait_for_clean_status()
            })?;
            expire_lease(group)
        });
    }

    fn check_loss_of_host_with_suspended_lease(group: &mut HealingGroup) -> Result<()> {
        group.stop_agent(0);
        group.wait_for_output("status", "can still log in")?;
        group.power_off(0)?;
        group.wait_for_output("status", "--override lease=REASON")?;

        let plan = group.command(&["plan", NAME, "failover", "--to", "a2"])?;
        ensure!(plan.contains("whose lease is suspended"), "{plan}");
        group.run("failover", &["--to", "a2", "--override", "lease=powered off"])?;
        group.check_commits(group.wait_for_writer()?)
    }

    #[test]
    fn stopped_agent_suspends_the_lease_until_it_returns() {
        with_group(&HealingOptions { product_version: 2, ..HealingOptions::pair() }, |group| {
            group.expect_no_harm(|group| restart_agent(group, REACTION_TIME))?;
            expire_lease(group)?;
            check_loss_of_host_with_suspended_lease(group)
        });
    }

    #[test]
    fn pause_with_keep_running_lets_all_of_baton_stop() {
        with_group(&HealingOptions { product_version: 2, ..HealingOptions::pair() }, |group| {
            group.expect_no_harm(|group| {
                group.command(&["auto", "pause", NAME, "--keep-running"])?;
                group.kill_coordinators();
                thread::sleep(LEASE_EXPIRY);
                (0..2).for_each(|host| group.stop_agent(host));
                group.wait_for_writer()?;

                // The agents return first, so they must remember the suspension.
                HOSTS[..2].iter().try_for_each(|host| group.cluster.start_agent(&group.registry, host))?;
                thread::sleep(LEASE_EXPIRY);
                group.start_coordinators()?;
                group.cluster.wait_for_agents(&HOSTS[..2], RECOVERY_TIMEOUT)?;
                group.command(&["auto", "resume", NAME])?;
                group.wait_for_clean_status()
            })?;

            // A plain pause leaves the lease in force, and Baton restarts the primary after it has expired.
            group.command(&["auto", "pause", NAME])?;
            without_quorum(group, |group| group.wait_until_stopped(0))?;
            ensure!(group.wait_for_writer()? == 0, "the primary has moved");
            group.command(&["auto", "resume", NAME])?;
            group.wait_until_healthy().map(drop)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn primary_is_not_restarted_beside_a_standby_promoted_by_hand() {
            with_group(&HealingOptions { product_version: 2, ..HealingOptions::bare_pair() }, |group| {
                group.stop_agent(1);
                without_quorum(group, |group| {
                    group.wait_until_stopped(0)?;
                    group.sql(1, "SELECT pg_promote()")
                })?;
                group.cluster.wait_for_agents(&HOSTS[..1], RECOVERY_TIMEOUT)?;

                thread::sleep(REACTION_TIME);
                ensure!(group.query(1, "pg_is_in_recovery()")? == "false", "the standby was not promoted");
                ensure!(group.query(0, "1").is_err(), "the old primary was started");
                Ok(())
            });
        }
    }
}
