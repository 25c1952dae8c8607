//! An operator takes a host out of Baton's control, and hands it back.

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_system_tests::product_forecast::fill_command;
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const TAKE_CONTROL: [&str; 5] = ["take-control", NAME, "--reason", "no quorum", "--yes"];

fn on_agent(group: &HealingGroup, host: usize, arguments: &[&str]) -> Result<()> {
    let output = group.cluster.agent_command(HOSTS[host], arguments)?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn expect_refusal(result: Result<()>, text: &str) -> Result<()> {
    ensure!(format!("{result:?}").contains(text), "{result:?}");
    Ok(())
}

mod long {
    use serde_json::Value;

    use super::*;

    fn adopt_as_advised(group: &HealingGroup) -> Result<()> {
        poll_until(RECOVERY_TIMEOUT, "the adoption", || {
            let status = group.status()?;
            let alert =
                status["matters"].as_array().into_iter().flatten().find(|own| own["key"] == "orders/emergency/pg2");
            let line = alert.and_then(|own| own["command"].as_str()).with_context(|| status["matters"].to_string())?;
            let words = fill_command(&line.replace("--reason …", "--yes"), NAME)?;
            group.command(&Vec::from_iter(words.iter().map(String::as_str))).map(drop)
        })
    }

    #[test]
    fn stopped_emergency_host_is_rewound_only_with_consent() {
        with_group(&HealingOptions::pair(), |group| {
            group.kill_coordinators();
            group.power_off(0)?;
            on_agent(group, 1, &TAKE_CONTROL)?;
            group.check_commits(1)?;
            group.start_coordinators()?;
            group.wait_for_output("status", "orders/emergency/pg2")?;
            group.command(&["auto", "pause", NAME])?;

            group.end_faults()?;
            group.wait_for_replication(0, "role", "down")?;
            group.check_endpoint(0, "primary", 503)?;

            on_agent(group, 1, &["hand-back", NAME, "--stop"])?;
            group.wait_until_stopped(1)?;
            group.clients.accept_loss_of(1)?;
            poll_until(RECOVERY_TIMEOUT, "the start", || group.run("start", &[]))?;

            expect_refusal(group.run("rejoin", &["-i", "member=a2"]), "only copy")?;
            group.run("rejoin", &["-i", "member=a2", "--accept-data-loss=orders"])?;
            group.command(&["auto", "resume", NAME])?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn failover_is_refused_while_primary_serves_without_its_agent() {
        with_group(&HealingOptions { product_version: 2, ..HealingOptions::pair() }, |group| {
            group.kill_coordinators();
            group.wait_until_stopped(0)?;
            group.stop_agent(0);
            on_agent(group, 0, &TAKE_CONTROL)?;
            group.start_coordinators()?;

            group.wait_for_output("status", "make sure that pg1 is off")?;
            expect_refusal(group.run("failover", &[]), "may still be primary")?;
            group.check_commits(0)
        });
    }

    #[test]
    fn returning_emergency_host_ends_its_failover() {
        with_group(&HealingOptions { product_version: 2, ..HealingOptions::pair() }, |group| {
            on_agent(group, 0, &TAKE_CONTROL)?;
            group.wait_for_output("status", "orders/emergency/pg1")?;
            group.power_off(0)?;
            let failover = ["failover", NAME, "--accept-data-loss=orders", "--yes", "--detach"];
            poll_until(RECOVERY_TIMEOUT, "the failover", || group.command(&failover))?;

            group.end_faults()?;
            group.wait_for_output("runs", "ended by emergency control")?;
            on_agent(group, 0, &["hand-back", NAME])?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn replaced_emergency_host_returns_without_stopping_primary() {
        with_group(&HealingOptions::pair(), |group| {
            on_agent(group, 0, &TAKE_CONTROL)?;
            group.wait_for_output("status", "orders/emergency/pg1")?;
            // Otherwise the restored link may deliver one last acknowledgement.
            group.servers[0].kill()?;
            group.power_off(0)?;
            group.clients.accept_loss_of(0)?;
            let failover = ["--accept-data-loss=orders", "--override", "lease=it is off"];
            poll_until(RECOVERY_TIMEOUT, "the failover", || group.run("failover", &failover))?;
            group.check_commits(1)?;

            group.expect_no_harm(|group| {
                group.end_faults()?;
                group.wait_for_output("status", "a2 is serving, so run")?;
                on_agent(group, 0, &["hand-back", NAME, "--stop"])
            })?;

            poll_until(RECOVERY_TIMEOUT, "the rejoin", || {
                group.run("rejoin", &["-i", "member=a1", "--accept-data-loss=orders"])
            })?;
            group.wait_until_healthy().map(drop)
        });
    }

    #[test]
    fn switchover_by_hand_in_a_paused_group_is_adopted() {
        with_group(&HealingOptions::bare_pair(), |group| {
            group.command(&["auto", "pause", NAME])?;
            group.servers[0].run_init_script("stop")?;
            group.wait_for_output("status", "promoted by hand keeps running")?;
            group.sql(1, "SELECT pg_promote()")?;

            adopt_as_advised(group)?;
            ensure!(group.wait_for_writer()? == 1);
            group.check_commits(1)
        });
    }

    #[test]
    fn last_server_that_is_promoted_by_hand_keeps_running() {
        with_group(&HealingOptions::bare_pair(), |group| {
            group.power_off(0)?;
            group.clients.accept_loss_of(0)?;
            group.wait_for_output("status", "promoted by hand keeps running")?;
            group.sql(1, "SELECT pg_promote()")?;

            adopt_as_advised(group)?;
            group.check_commits(1)?;
            poll_until(RECOVERY_TIMEOUT, "the end of emergency control", || {
                ensure!(group.status()?["emergency"].is_null());
                Ok(())
            })?;
            group.check_commits(1)
        });
    }

    #[test]
    fn removed_group_leaves_no_second_primary() {
        with_group(&HealingOptions::bare_pair(), |group| {
            // Otherwise the restored link may deliver one last acknowledgement.
            group.servers[0].kill()?;
            group.power_off(0)?;
            group.clients.accept_loss_of(0)?;
            let failover = ["--accept-data-loss=orders", "--override", "lease=it is off"];
            poll_until(RECOVERY_TIMEOUT, "the failover", || group.run("failover", &failover))?;
            group.end_faults()?;
            poll_until(RECOVERY_TIMEOUT, "the new role of pg1", || {
                let components = group.status()?["components"].take();
                let is_stopped = |own: &Value| own["host"] == "pg1" && own["health"] == "stopped";
                ensure!(components.as_array().into_iter().flatten().any(is_stopped), "{components}");
                Ok(())
            })?;

            let output = group.cluster.baton(&["remove", NAME, "--reason", "test", "--yes"])?;
            poll_until(RECOVERY_TIMEOUT, "standby.signal", || {
                ensure!(group.servers[0].data().join("standby.signal").exists());
                Ok(())
            })?;
            let remains = String::from_utf8(output.stderr)?;
            ensure!(remains.contains("a1 is not a standby") && !remains.contains("a2 is not"), "{remains}");
            group.check_commits(1)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn standby_without_agent_is_taken_over_and_adopted() {
            with_group(&HealingOptions::pair(), |group| {
                group.kill_coordinators();
                group.power_off(0)?;
                group.stop_agent(1);
                on_agent(group, 1, &TAKE_CONTROL)?;
                group.check_commits(1)?;

                group.cluster.start_agent(&group.registry, HOSTS[1])?;
                group.start_coordinators()?;
                expect_refusal(on_agent(group, 1, &["hand-back", NAME]), "would stop the service")?;
                adopt_as_advised(group)?;
                on_agent(group, 1, &["hand-back", NAME])?;
                group.check_commits(1)?;

                group.end_faults()?;
                poll_until(RECOVERY_TIMEOUT, "the rejoin", || {
                    group.run("rejoin", &["-i", "member=a1", "--accept-data-loss=orders"])
                })?;
                ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");
                Ok(())
            });
        }

        #[test]
        fn writes_under_emergency_control_survive_hand_back_and_failover() {
            with_group(&HealingOptions::version_2(""), |group| {
                group.isolate(0)?;
                group.kill_coordinators();
                group.wait_until_stopped(0)?;
                expect_refusal(on_agent(group, 0, &TAKE_CONTROL[..4]), "nothing was changed")?;
                on_agent(group, 0, &TAKE_CONTROL)?;
                group.check_commits(0)?;
                group.check_endpoint(0, "writable", 200)?;

                group.expect_no_harm(|group| {
                    group.stop_agent(0);
                    group.cluster.start_agent(&group.registry, HOSTS[0])?;
                    group.end_faults()?;
                    group.start_coordinators()?;
                    group.wait_for_output("status", "orders/emergency/pg1")?;
                    expect_refusal(group.run("failover", &["--to", "a2"]), "BTN-0857")?;
                    on_agent(group, 0, &["hand-back", NAME])?;
                    group.wait_until_healthy().map(drop)
                })?;
                let audit = String::from_utf8(group.cluster.baton(&["audit", "export"])?.stdout)?;
                ensure!(audit.contains("no quorum"), "{audit}");

                group.power_off(0)?;
                group.wait_for_writer()?;
                group.end_faults()?;
                group.wait_until_healthy().map(drop)
            });
        }
    }
}
