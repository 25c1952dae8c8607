//! Tests the status summary and the notifications after a lost host, and the rejoin and restart commands.

mod long {
    use std::{
        fs,
        sync::{Arc, atomic::AtomicBool},
        time::Duration,
    };

    use anyhow::{Context as _, Result, ensure};
    use baton_lab::{
        namespaces::network::{self, OUTSIDE},
        postgresql::NAME,
    };
    use baton_system_tests::receivers::{ReceivedMessages, webhook_server};
    use baton_test_kit::poll::poll_until;

    use super::super::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

    /// Longer than the notification delay of any alert that a lost host causes.
    const ABSENCE_MS: u64 = 135_000;
    const TIMEOUT: Duration = Duration::from_secs(240);

    fn wait_for_summary(group: &HealingGroup, texts: &[&str]) -> Result<()> {
        poll_until(RECOVERY_TIMEOUT, "the summary", || {
            let status = String::from_utf8(group.cluster.baton(&["status", NAME, "--short"])?.stdout)?;
            ensure!(texts.iter().all(|text| status.contains(text)), "{status}");
            Ok(())
        })
    }

    fn check_report_of_failover(group: &HealingGroup) -> Result<()> {
        let status = group.status()?;
        let run = status["last_failover"]["run"].as_str().context("no failover")?;
        let report = String::from_utf8(group.cluster.baton(&["report", run])?.stdout)?;
        for event in ["a1 was last known to serve", "role moved to a2", "repair rejoin of a1: it is detached"] {
            ensure!(report.contains(event), "no {event:?} in {report}");
        }
        ensure!(group.cluster.json(&["show", run])?["verifies_no_loss"] == true);
        Ok(())
    }

    fn check_summary_names_stopped_coordinator(group: &mut HealingGroup) -> Result<()> {
        group.cluster.kill_coordinator(2);
        wait_for_summary(group, &["serving from a1", "coordinator c3"])?;
        group.cluster.start_coordinator(&group.registry, 2)
    }

    #[test]
    fn lost_primary_sends_one_notification_and_its_resolution() {
        let event = "a1 failed; automatic failover to a2";
        with_group(&HealingOptions::pair(), |group| {
            let (received, address) = (ReceivedMessages::default(), network::address(OUTSIDE));
            let port = webhook_server(address, received.clone(), Arc::new(AtomicBool::new(true)));
            let file = group.cluster.directory().join("notices.yaml");
            fs::write(
                &file,
                format!("notices: test\nchannels: {{ chat: {{ webhook: 'http://{address}:{port}/' }} }}"),
            )?;
            group.command(&["apply", &file.display().to_string()])?;
            let heard = || received.lock().expect("the mutex is not poisoned").clone();

            // The host also runs a coordinator.
            group.power_off(0)?;
            group.wait_for_writer()?;
            wait_for_summary(group, &["serving from", "not protected", event, "once reachable", "needed soon"])?;
            poll_until(TIMEOUT, "a long absence", || {
                let status = group.status()?;
                let since = status["members"][0]["since"].as_u64().context("it is not detached")?;
                ensure!(status["now"].as_u64() > Some(since + ABSENCE_MS));
                Ok(())
            })?;

            group.boot(0)?;
            group.wait_until_healthy()?;
            wait_for_summary(group, &[", protected"])?;
            poll_until(TIMEOUT, "the resolution", || {
                heard().iter().any(|own| own["state"] == "ended").then_some(()).context("none has arrived")
            })?;

            let all = heard();
            let says = |number: usize, text: &str| all[number]["says"].as_str().is_some_and(|own| own.contains(text));
            ensure!(all.len() == 2 && says(0, event) && says(0, "Action: bring back"), "{all:#?}");
            ensure!(says(1, event) && !says(1, "Action"), "{all:#?}");
            check_report_of_failover(group)
        });
    }

    #[test]
    fn status_names_the_last_failed_rejoin_and_the_failover() {
        with_group(&HealingOptions::pair(), |group| {
            check_summary_names_stopped_coordinator(group)?;
            group.wait_for_clean_status()?;

            let file = group.servers[0].data().join("postgresql.conf");
            let settings = fs::read_to_string(&file)?;
            fs::write(&file, format!("{settings}shared_preload_libraries = 'no_such_library'\n"))?;
            group.power_off(0)?;
            group.wait_for_writer()?;
            group.boot(0)?;
            poll_until(TIMEOUT, "advice that names the last attempt", || {
                let runs = group.cluster.json(&["runs", NAME])?;
                let command = format!("baton show {}", runs[0]["id"].as_str().context("no run")?);
                let status = String::from_utf8(group.cluster.baton(&["status", NAME, "--short"])?.stdout)?;
                ensure!(status.contains("times in a row") && status.contains(&command), "{status}");
                Ok(())
            })?;

            // The next repair is a minute away.
            fs::write(&file, settings)?;
            group.command(&["rejoin", NAME, "a1", "--yes"])?;
            group.wait_until_healthy()?;
            wait_for_summary(group, &["automatic failover to a2", "a1 is a standby again"])
        });
    }

    #[test]
    fn rejoin_and_restart_commands_run_their_runbooks() {
        with_group(&HealingOptions::bare_pair(), |group| {
            group.servers[0].stop_immediately()?;
            group.command(&["failover", NAME, "--yes"])?;
            wait_for_summary(group, &["rejoin a1"])?;
            group.command(&["rejoin", "--site", "east", "--yes"])?;
            ensure!(group.wait_until_healthy()? == 1);

            group.sql(0, "ALTER SYSTEM SET max_files_per_process = 900")?;
            let is_open = group.query(0, "current_setting('listen_addresses')")? == "*";
            let addresses = if is_open { group.servers[0].address.as_str() } else { "*" };
            group.sql(0, &format!("ALTER SYSTEM SET listen_addresses = '{addresses}'"))?;
            group.query(0, "SELECT pg_reload_conf()")?;
            group.command(&["restart", NAME, "--yes"])?;
            ensure!(group.query(0, "SELECT current_setting('max_files_per_process')")? == "900");
            group.wait_for_output("status", "listen_addresses is '")?;
            group.wait_for_writer().map(drop)
        });
    }
}
