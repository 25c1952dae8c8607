//! Without a lease, the standbys fence a partitioned primary. Clients reach every server throughout, and the fixture
//! checks that two servers never both acknowledge commits, and that none is lost.

use anyhow::{Result, ensure};
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// Checks that the first primary withdraws, is replaced and stops while the partition lasts, and rejoins afterwards.
fn check_replaced(group: &mut HealingGroup) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "failed health checks", || {
        ["primary", "writable"].into_iter().try_for_each(|check| group.check_endpoint(0, check, 503))
    })?;
    let primary = group.wait_for_writer()?;
    ensure!(primary != 0, "{} commits without its standbys", HOSTS[0]);
    group.wait_until_stopped(0)?;
    group.check_commits(primary)?;

    group.end_faults()?;
    group.wait_until_healthy().map(drop)
}

#[test]
fn isolated_primary_withdraws_and_stops() {
    with_group(&HealingOptions::default(), |group| {
        group.isolate(0)?;
        check_replaced(group)
    });
}

mod long {
    use std::{thread, time::Duration};

    use anyhow::Context as _;
    use baton_lab::postgresql::NAME;
    use baton_system_tests::seed;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::healing::{fixture::SERVERS, unattended::RAISED_LIMITS};

    #[test]
    fn primary_that_cannot_send_withdraws_and_stops() {
        with_group(&HealingOptions::default(), |group| {
            (1..SERVERS).try_for_each(|other| group.cut_one_way(0, other))?;
            check_replaced(group)
        });
    }

    #[test]
    fn primary_that_cannot_receive_withdraws_and_stops() {
        with_group(&HealingOptions::default(), |group| {
            (1..SERVERS).try_for_each(|other| group.cut_one_way(other, 0))?;
            check_replaced(group)
        });
    }

    #[test]
    fn failover_gives_up_a_target_that_cannot_fetch_wal() {
        with_group(&HealingOptions::with_overrides("automatic: { to: [a2, a3, a1] }"), |group| {
            group.drop_outgoing_logins(1)?;
            group.servers[1].freeze_process("walreceiver");
            group.sql(0, "CREATE TABLE filler AS SELECT generate_series(1, 200000)")?;
            group.power_off(0)?;
            group.servers[1].thaw();

            ensure!(group.wait_for_writer()? == 2, "a3 is not the primary");
            group.check_commits(2)
        });
    }

    #[test]
    fn random_one_way_cuts_never_leave_two_writers() {
        println!("BATON_SEED={}", seed::seed());
        let mut rng = StdRng::seed_from_u64(seed::seed());
        with_group(&HealingOptions::with_overrides(&format!("automatic: {{ grace: 3s, {RAISED_LIMITS} }}")), |group| {
            for _ in 0..6 {
                // Each further cut can hit the failover that an earlier one has caused.
                for _ in 0..3 {
                    let from = rng.random_range(0..SERVERS);
                    let to = (from + rng.random_range(1..SERVERS)) % SERVERS;
                    println!("cut from {} to {}", HOSTS[from], HOSTS[to]);
                    group.cut_one_way(from, to)?;
                    thread::sleep(Duration::from_millis(rng.random_range(0..8000)));
                }
                group.end_faults()?;
                println!("  healed with primary {}", HOSTS[group.wait_until_healthy()?]);
            }
            Ok(())
        });
    }

    mod release {
        use super::*;

        #[test]
        fn forced_failover_without_proof_needs_override() {
            with_group(&HealingOptions::bare_pair(), |group| {
                let accepted = format!("--accept-data-loss={NAME}");
                group.expect_no_harm(|group| {
                    group.isolate(0)?;
                    group.wait_for_output("status", "no coordinator can reach pg1")?;
                    let refusal = group.run("failover", &[&accepted]).err().context("the failover has succeeded")?;
                    ensure!(refusal.to_string().contains("--override lease="), "{refusal}");
                    Ok(())
                })?;

                group.power_off(0)?;
                group.run("failover", &[&accepted, "--override", "lease=it is off"])?;
                ensure!(group.wait_for_writer()? == 1, "a2 is not the primary");
                Ok(())
            });
        }
    }
}
