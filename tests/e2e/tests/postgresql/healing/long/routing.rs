//! A move finishes while BIND or PgBouncer is down, and their clients follow once they are back.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use baton_lab::namespaces::network;
use baton_test_kit::poll::poll_until;
use tokio::task::JoinHandle;
use tokio_postgres::NoTls;

use crate::healing::{
    fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group},
    routing::{ROUTING_NODE, Route, pgbouncer},
    witness::{ALERT_DEADLINE, ObservedAlert, Witness, read_alerts},
};

fn with_all_routes(overrides: &str) -> HealingOptions {
    HealingOptions { routes: Route::ALL.to_vec(), ..HealingOptions::with_overrides(overrides) }
}

/// Waits until clients commit through the other routes, and the expected alert is raised.
fn wait_for_move_without(group: &HealingGroup, stopped: Route, is_expected: fn(&ObservedAlert) -> bool) -> Result<()> {
    let since = Instant::now();
    for route in Route::ALL.into_iter().filter(|route| *route != stopped) {
        poll_until(RECOVERY_TIMEOUT, "commit after the move", || group.route_clients.check(route, since))?;
    }
    poll_until(ALERT_DEADLINE, "critical alert about the stopped route", || {
        let alerts = read_alerts(group)?;
        ensure!(alerts.iter().any(is_expected), "the alerts are {alerts:#?}");
        Ok(())
    })
}

/// Starts the stopped program. All routes must then work, and all alerts must clear.
fn recover(group: &mut HealingGroup, primary: usize) -> Result<()> {
    group.end_faults()?;
    Witness::default().wait_for_recovery(group)?;
    ensure!(group.wait_until_healthy()? == primary, "the primary has moved again");
    Ok(())
}

/// Starts a query through PgBouncer that no TCP timeout would end.
fn start_endless_query(group: &mut HealingGroup) -> Result<JoinHandle<Result<(), tokio_postgres::Error>>> {
    for command in ["SET tcp_keepalive = 0", "SET tcp_user_timeout = 0", "RECONNECT"] {
        group.routing_host()?.pgbouncer.run_admin_command(command)?;
    }
    let (address, port, password) = (network::address(ROUTING_NODE), pgbouncer::PORT, pgbouncer::PASSWORD);
    let login = format!("host={address} port={port} dbname=orders user=postgres password={password}");
    let client = group.runtime.spawn(async move {
        let (client, connection) = tokio_postgres::connect(&login, NoTls).await?;
        tokio::join!(client.batch_execute("SELECT pg_sleep(3600)"), connection).0
    });

    poll_until(RECOVERY_TIMEOUT, "a running query", || {
        let running = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(3600)'";
        ensure!(group.query(0, running)? == "1");
        Ok(())
    })?;
    Ok(client)
}

#[test]
fn failover_without_dns_server_resumes_pgbouncer_and_catches_up() {
    with_group(&with_all_routes(""), |group| {
        let query = start_endless_query(group)?;
        group.routing_host()?.bind.stop()?;
        group.power_off(0)?;
        let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
        poll_until(RECOVERY_TIMEOUT, "the query's end", || query.is_finished().then_some(()).context("it hangs"))?;
        wait_for_move_without(group, Route::Dns, ObservedAlert::reports_owed_steps)?;

        // The owed steps must not block the rejoin, and the rejoin must not clear their alert.
        group.boot(0)?;
        poll_until(RECOVERY_TIMEOUT, "rejoin of the old primary", || group.check_servers())?;
        wait_for_move_without(group, Route::Dns, ObservedAlert::reports_owed_steps)?;
        recover(group, primary)
    });
}

#[test]
fn switchover_with_stopped_pgbouncer_makes_old_primary_a_standby() {
    // The confirmation lets the prechecks pass first. Without these repairs, only the run can start the old primary.
    let overrides = "hooks: { before_stop: [{ confirm: Continue, only: planned }] }\n\
                     automatic: { repairs: { rejoin: null, repoint: null } }";
    with_group(&with_all_routes(overrides), |group| {
        group.run("switchover", &["--to", "a2", "--detach"])?;
        let run = poll_until(RECOVERY_TIMEOUT, "request for confirmation", || {
            let run = &group.status()?["open_run"];
            ensure!(run["waiting"] == true, "{run}");
            Ok(run["id"].as_str().context("no run")?.to_owned())
        })?;
        group.routing_host()?.pgbouncer.stop()?;
        group.command(&["confirm", &run])?;
        poll_until(RECOVERY_TIMEOUT, "a2 as primary with two standbys", || {
            ensure!(group.check_servers()? == 1, "a2 is not the primary");
            Ok(())
        })?;
        // The step has edited the file, so nothing is owed.
        let reports_pgbouncer = |alert: &ObservedAlert| alert.is_critical && alert.text.contains("serving/pgbouncer");
        wait_for_move_without(group, Route::PgBouncer, reports_pgbouncer)?;
        recover(group, 1)
    });
}
