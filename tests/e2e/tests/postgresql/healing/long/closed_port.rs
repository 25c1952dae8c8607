//! A firewall drops new connections to the coordinator c2. Established connections survive until a process restarts.

use anyhow::{Result, ensure};
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// Closes the port while c1 leads on the primary's host. Then runs `event`, and restarts the agent on pg3.
fn close_port(group: &mut HealingGroup, event: impl FnOnce(&mut HealingGroup) -> Result<()>) -> Result<()> {
    let output = group.cluster.baton(&["cluster", "transfer", "--to", "c1"])?;
    ensure!(output.status.success(), "{output:?}");
    group.drop_new_coordinator_connections(1)?;

    event(group)?;
    group.stop_agent(2);
    group.cluster.start_agent(&group.registry, HOSTS[2])?;

    group.wait_for_output("status", "coordinator c2 has no connection to the agent on pg3")?;
    group.wait_until_healthy().map(drop)
}

fn wait_for_protection(group: &HealingGroup, is_automatic: bool) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "forecast", || {
        let status = group.status()?;
        ensure!((status["verdict"]["protection"] == "automatic") == is_automatic, "{}", status["forecast"]);
        Ok(())
    })
}

#[test]
fn failover_succeeds_although_a_coordinator_refuses_new_connections() {
    with_group(&HealingOptions::default(), |group| {
        close_port(group, |_| Ok(()))?;
        wait_for_protection(group, true)?;

        group.power_off(0)?;
        let primary = group.wait_for_writer()?;
        ensure!(primary != 0, "the lost primary commits");
        group.check_commits(primary)
    });
}

/// After its restart, c3 cannot connect to c2 either. Without c1, only c2 could lead.
#[test]
fn status_warns_if_only_the_closed_coordinator_can_lead() {
    with_group(&HealingOptions::default(), |group| {
        group.expect_no_harm(|group| {
            close_port(group, |group| {
                group.cluster.kill_coordinator(2);
                group.cluster.start_coordinator(&group.registry, 2)
            })?;
            wait_for_protection(group, false)
        })?;

        group.power_off(0)?;
        poll_until(RECOVERY_TIMEOUT, "remedy in status", || {
            let output = group.cluster.baton(&["status", "--timeout", "10s"])?;
            let error = String::from_utf8(output.stderr)?;
            let names_remedy = ["the leader c2 at ", "Open that port", "emergency.md"].map(|text| error.contains(text));
            ensure!(output.status.code() == Some(6) && names_remedy == [true; 3], "{}: {error}", output.status);
            Ok(())
        })?;

        group.accept_new_coordinator_connections(1)?;
        let primary = group.wait_for_writer()?;
        ensure!(primary != 0, "the lost primary commits");
        group.check_commits(primary)
    });
}
