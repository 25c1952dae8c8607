//! Tests the forecast against the event, and the advice that status gives afterwards.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use self::{
    case::{Automation, Case, Degradation, Replication},
    comparison::{Comparison, compare},
};
use super::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, with_group};

mod case;
mod comparison;

pub use comparison::run_printed_command;

fn wait_for_alert(group: &HealingGroup, text: &str) -> Result<Value> {
    poll_until(RECOVERY_TIMEOUT, "alert", || {
        let alerts = group.status()?["matters"].clone();
        let mut found = alerts.as_array().into_iter().flatten();
        found
            .find(|alert| alert["says"].to_string().contains(text))
            .cloned()
            .with_context(|| format!("{text} is not in {alerts}"))
    })
}

fn healthy_case(sites: &[&'static str], replication: Replication, loss: &'static str) -> Case {
    let (automation, degradation) = (Automation::On, Degradation::None);
    Case { sites: sites.to_vec(), third_site: "north", replication, automation, degradation, loss }
}

/// Waits until the alert that contains `text` recommends a command that starts with `prefix`.
fn wait_for_advice(group: &HealingGroup, text: &str, prefix: &str) -> Result<String> {
    poll_until(RECOVERY_TIMEOUT, prefix, || {
        let alert = wait_for_alert(group, text)?;
        let command = alert["command"].as_str().filter(|command| command.starts_with(prefix));
        command.map(str::to_owned).with_context(|| alert.to_string())
    })
}

mod long {
    use std::{env, panic, sync::Mutex, thread, time::Instant};

    use baton_system_tests::seed;
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    const DEFAULT_CASES: u64 = 6;
    /// A case mostly waits for timeouts.
    const PARALLEL_CASES: usize = 2;
    /// Of this many forecasts, one may be needlessly pessimistic.
    const CASES_PER_PESSIMISTIC: u64 = 20;

    fn run_case(seed: u64) -> Option<Comparison> {
        let case = Case::random(&mut StdRng::seed_from_u64(seed));
        let mut comparison = None;
        let run = || {
            with_group(&case.options(), |group| {
                let forecast = case.prepare(group).with_context(|| format!("BATON_SEED={seed} {case:?}"))?;
                let title = format!("BATON_SEED={seed} {case:?}\n  forecast: {}", forecast["says"]);
                let result = compare(&case, &forecast, group).context(title.clone())?;
                match &result {
                    Comparison::Matched { downtime } => {
                        println!("{title}\n  as forecast; downtime {:.1?}", downtime.unwrap_or(Duration::ZERO));
                    }
                    Comparison::Pessimistic(event) => println!("{title}\n  PESSIMISTIC: {event}"),
                }
                comparison = Some(result);
                Ok(())
            });
        };
        // The panic has printed the failure. The other cases continue, so that one run shows every wrong forecast.
        panic::catch_unwind(panic::AssertUnwindSafe(run)).ok().and(comparison)
    }

    /// `BATON_CASES` sets the number of cases. To repeat one, set it to 1 and `BATON_SEED` to the printed seed.
    #[test]
    fn forecast_matches_event_in_random_states() {
        let cases = env::var("BATON_CASES").map_or(DEFAULT_CASES, |text| text.parse().expect("a number of cases"));
        let first = seed::seed();
        let seeds = Mutex::new((0..cases).map(|number| first.wrapping_add(number)));
        let next_seed = || seeds.lock().expect("the lock is not poisoned").next();
        let work = || std::iter::from_fn(next_seed).map(|seed| (seed, run_case(seed))).collect::<Vec<_>>();
        let results: Vec<_> = thread::scope(|scope| {
            let workers: Vec<_> = (0..PARALLEL_CASES).map(|_| scope.spawn(work)).collect();
            workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
        });
        let failed: Vec<u64> = results.iter().filter(|(_, result)| result.is_none()).map(|(seed, _)| *seed).collect();
        let pessimistic =
            results.iter().filter(|(_, result)| matches!(result, Some(Comparison::Pessimistic(_)))).count();
        println!("{cases} cases: {} failed, {pessimistic} needlessly pessimistic", failed.len());
        assert!(failed.is_empty(), "these seeds failed: {failed:?}");
        assert!(pessimistic as u64 <= cases.div_ceil(CASES_PER_PESSIMISTIC), "too many forecasts were pessimistic");
    }

    #[test]
    fn site_loss_without_proof_is_announced_and_explained() {
        let replication = Replication::SelfHealing { count: 1, min: 0, fencing: "standbys" };
        let case = healthy_case(&["east", "west", "west", "east"], replication, "site");
        with_group(&case.options(), |group| {
            group.reconfigure("objective: { served_by: writes, lose_at_most: 0s }")?;
            wait_for_alert(group, "would be missed if site east is lost")?;
            let forecast = case.prepare(group)?;
            case.cause_loss(group)?;
            let blocked = wait_for_alert(group, "should have failed over and could not")?;
            ensure!(blocked["says"].to_string().contains("may lack acknowledged commits"), "{blocked}");
            ensure!(
                blocked["command"]
                    == format!("baton plan {NAME} failover --to {}", forecast["to"].as_str().unwrap_or_default()),
                "{blocked}"
            );
            Ok(())
        });
    }

    fn mistype_and_correct_secret(group: &HealingGroup) -> Result<()> {
        let secret = group.cluster.directory().join(HOSTS[1]).join("secrets/replication");
        let correct = fs::read_to_string(&secret)?;
        fs::write(&secret, "mistyped")?;
        let alert = wait_for_alert(group, "BTN-0840")?;
        ensure!(alert["says"].to_string().contains(HOSTS[1]), "{alert}");
        let forecast = group.status()?["forecast"][1].clone();
        ensure!(forecast["to"] == "a2", "the target would be left without a standby: {forecast}");
        fs::write(&secret, correct)?;
        poll_until(RECOVERY_TIMEOUT, "end of the alert", || {
            let alerts = group.status()?["matters"].clone();
            ensure!(alerts.is_null(), "{alerts}");
            Ok(())
        })
    }

    /// An expired certificate has the same effect: the standbys keep their connections, and no new one works.
    fn lose_primary_that_refuses_logins(group: &mut HealingGroup) -> Result<()> {
        let rules = group.servers[0].data().join("pg_hba.conf");
        let correct = fs::read_to_string(&rules)?;
        fs::write(&rules, format!("host replication all all reject\n{correct}"))?;
        group.sql(0, "SELECT pg_reload_conf()")?;

        let alert = wait_for_alert(group, "BTN-0840")?;
        ensure!(alert["says"].to_string().contains(&format!("to {}:", group.servers[0].address)), "{alert}");
        group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
        ensure!(group.clients.current_writer() == Some(0), "the failed login has caused a failover");

        group.power_off(0)?;
        poll_until(RECOVERY_TIMEOUT, "commits on a new primary", || {
            group.clients.current_writer().filter(|writer| *writer != 0).context("no standby commits").map(drop)
        })
    }

    #[test]
    fn failing_replication_logins_raise_alert_without_preventing_failover() {
        with_group(&HealingOptions { requires_password: true, ..HealingOptions::default() }, |group| {
            mistype_and_correct_secret(group)?;
            lose_primary_that_refuses_logins(group)
        });
    }

    #[test]
    fn failover_avoids_target_that_refuses_other_standby() {
        let replication = Replication::SelfHealing { count: 1, min: 1, fencing: "standbys" };
        let case = healthy_case(&["east"; 3], replication, "host");
        with_group(&case.options(), |group| {
            // The results of the readiness checks are lost with the leader.
            case.prepare(group)?;
            let primary = group.cluster.leader()?;
            if primary != 0 {
                group.run("switchover", &["--to", MEMBERS[primary]])?;
                group.wait_until_healthy()?;
            }

            let (first, second) = [(1, 2), (0, 2), (0, 1)][primary];
            let rules = |host: usize| group.servers[host].data().join("pg_hba.conf");
            let correct = fs::read_to_string(rules(second))?;
            for (host, refused) in [(first, second), (second, first)] {
                let rejection = format!("host replication all {}/32 reject", group.servers[refused].address);
                fs::write(rules(host), format!("{rejection}\n{correct}"))?;
                group.sql(host, "SELECT pg_reload_conf()")?;
            }
            let blocked = format!("block commits until {} can log in to {}", HOSTS[second], MEMBERS[first]);
            group.wait_for_output("status", &blocked)?;

            fs::write(rules(second), correct)?;
            group.sql(second, "SELECT pg_reload_conf()")?;
            poll_until(RECOVERY_TIMEOUT, "forecast of the target that admits its standby", || {
                let forecast = group.status()?["forecast"][1].clone();
                ensure!(forecast["recovery"] == "automatic" && forecast["to"] == MEMBERS[second], "{forecast}");
                Ok(())
            })?;

            // The target could not fetch missing WAL from the standby that refuses it, so it must be ahead.
            group.cut_one_way(primary, first)?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            group.power_off(primary)?;
            let writer = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            ensure!(writer == second, "{} has taken over", MEMBERS[writer]);
            group.check_commits(writer)
        });
    }

    fn check_forecast_for_asynchronous_role(group: &HealingGroup) -> Result<()> {
        group.sql(0, "CREATE ROLE importer")?;
        for (value, expected) in [("local", ["none", "possible"]), ("off", ["possible"; 2]), ("on", ["none"; 2])] {
            group.sql(0, &format!("ALTER ROLE importer SET synchronous_commit = {value}"))?;
            poll_until(RECOVERY_TIMEOUT, "forecast for the role's setting", || {
                let forecast = group.status()?["forecast"].clone();
                ensure!(
                    forecast[0]["data_loss"] == expected[0] && forecast[1]["data_loss"] == expected[1],
                    "{forecast}"
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    #[test]
    fn status_reports_commits_that_bypass_or_await_the_standby() {
        let case = healthy_case(&["east"; 2], Replication::Synchronous, "host");
        // The primary lists a standby that has stalled as streaming until this timeout.
        let options = HealingOptions { server_settings: "wal_sender_timeout = 0".to_owned(), ..case.options() };
        with_group(&options, |group| {
            check_forecast_for_asynchronous_role(group)?;

            group.servers[0].pause_wal_senders();
            let alert = wait_for_alert(group, "commits on a1 are blocked");
            group.end_faults()?;
            alert.map(drop)
        });
    }

    #[test]
    fn advice_after_loss_of_asynchronous_primary_restores_service() {
        let case = healthy_case(&["east"; 3], Replication::Asynchronous, "host");
        with_group(&case.options(), |group| {
            // The target is the standby with the least lag in its last sample, which either of them can be.
            let forecast = case.prepare(group)?;
            let expected = forecast["to"].as_str().context("the forecast has no target")?;
            ensure!(forecast["command"] == format!("baton run {NAME} force --to {expected} --accept-data-loss"));

            case.cause_loss(group)?;
            let advice =
                wait_for_advice(group, "no coordinator can reach pg1", &format!("baton plan {NAME} force --to"))?;
            let host =
                MEMBERS.iter().position(|member| advice.ends_with(member)).context("the advice has no target")?;
            let refusal =
                group.run("failover", &["--to", MEMBERS[host]]).err().context("there is no proof")?.to_string();
            ensure!(refusal.contains("Nothing was stopped") && refusal.contains("force --to"), "{refusal}");
            group.run("force", &["--to", MEMBERS[host], &format!("--accept-data-loss={NAME}")])?;
            ensure!(group.clients.wait_for_commit(std::time::Instant::now(), RECOVERY_TIMEOUT)? == host, "{advice}");
            ensure!(
                wait_for_alert(group, "a1 is detached")?["command"].is_null(),
                "an unreachable member cannot rejoin"
            );

            group.boot(0)?;
            let rejoin = wait_for_advice(group, "a1 is detached", &format!("baton run {NAME} rejoin"))?;
            let rejoin = rejoin.replace("--accept-data-loss", &format!("--accept-data-loss={NAME}"));
            group.command(&rejoin.split(' ').skip(1).chain(["--yes"]).collect::<Vec<_>>()).map(drop)
        });
    }
}
