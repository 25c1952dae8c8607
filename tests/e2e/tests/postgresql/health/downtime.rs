//! Compares the downtime that Baton reports with the one that clients measure.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::PostgresWriteClients;
use baton_status::view::RunView;
use baton_test_kit::poll::poll_until;

use super::{PostgresTestCluster, TIMEOUT};

/// Switches over to server 1. The reported downtime must begin at the stop, and contain the clients' outage.
pub(super) fn check_switchover(cluster: &PostgresTestCluster) -> Result<()> {
    let clients = cluster.runtime.block_on(PostgresWriteClients::start(&cluster.lab.world.servers, 0))?;
    let began = Instant::now();
    cluster.runtime.block_on(clients.wait_for_ack(0, began, TIMEOUT))?;
    cluster.wait_until_ready(1)?;
    cluster.run("switchover", &[])?.expect(0, &[])?;
    cluster.runtime.block_on(clients.wait_for_ack(1, began, TIMEOUT))?;
    let measured = u64::try_from(clients.outage(0, 1, began)?.duration.as_millis())?;

    let id = cluster.newest_run()?.context("no run")?;
    let (run, outage) = poll_until(TIMEOUT, "end of the outage", || {
        let run: RunView = serde_json::from_value(cluster.lab.cluster.json(&["show", &id])?)?;
        let outage = run.outage.filter(|outage| outage.to.is_some()).context("the outage has not ended")?;
        Ok((run, outage))
    })?;
    let stop = run.summary.transfer.and_then(|transfer| transfer.stop_began).context("nothing was stopped")?;
    ensure!(outage.from >= stop, "{outage:?} begins before the stop at {stop:?}");
    let longest = outage.max_duration(run.now).0;
    println!("clients: {measured} ms, Baton: at most {longest} ms");
    let reported = longest.saturating_sub(outage.within.0)..=longest;
    ensure!(reported.contains(&measured), "clients measured {measured} ms, but Baton reports {reported:?}");
    Ok(())
}
