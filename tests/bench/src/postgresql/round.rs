//! One round of the PostgreSQL benchmark: triggers an event on healthy servers, measures the outage, and waits until the
//! servers are healthy again.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    postgresql::{ObservedOutage, PostgresServer, PostgresWriteClients},
    processes::registry,
};

use super::{
    compared_tool::{FailoverTool, OutageEvent, STANDBYS},
    load,
    scenario::Scenario,
    until,
};

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);
const WARM_UP: Duration = Duration::from_millis(300);
const LOAD_CLIENTS: u32 = 8;
/// The time allowed for the servers to become healthy again after an event.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long commits are watched after a standby is lost. A tool may block them when it reacts to the loss.
const STANDBY_LOSS_PERIOD: Duration = Duration::from_secs(3);
/// Lists the standbys that may confirm a commit. The first confirmed the latest one.
const SYNCHRONOUS_STANDBYS: &str = "SELECT application_name FROM pg_stat_replication
    WHERE state = 'streaming' AND sync_state IN ('sync', 'quorum') ORDER BY flush_lsn DESC, flush_lag";

/// How the loss of a host is simulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum HostFailureMode {
    /// They stay open and get no response, as after a power failure
    Silent,
    /// They are closed at once, which makes the failure easier to detect
    Reset,
}

/// The downtime and the number of lost writes that the clients observed during one event.
pub struct OutageMeasurement {
    pub outage: ObservedOutage,
    pub lost: usize,
    /// When the downtime and each of the tool's steps began, if the tool records its steps.
    pub timeline: Option<String>,
}

pub async fn measure_event(
    tool: &mut dyn FailoverTool,
    scenario: Scenario,
    event: OutageEvent,
    mode: HostFailureMode,
) -> Result<OutageMeasurement> {
    let servers = tool.world().servers.clone();
    let old = wait_until_healthy(tool, &servers).await?;
    let is_loaded = scenario == Scenario::Loaded;
    let warm_up = if is_loaded { load::WARM_UP } else { WARM_UP };
    tokio::time::sleep(tool.prepare(event, old)?.saturating_sub(warm_up)).await;
    let writer = PostgresWriteClients::start(&servers, old).await?;
    let load = is_loaded.then(|| load::start(tool.world(), &servers[old], LOAD_CLIENTS)).transpose()?;
    tokio::time::sleep(warm_up).await;
    let failed = if event == OutageEvent::StandbyLost { confirming_standby(&servers, old).await? } else { old };
    let triggered = Instant::now();
    let outage = match event {
        OutageEvent::Switchover => switch_over(tool, &writer, old).await,
        OutageEvent::ServerKilled => {
            servers[old].kill()?;
            wait_for_failover(tool, &writer, old).await
        }
        OutageEvent::HostLost | OutageEvent::StandbyLost => lose_host(tool, &writer, failed, old, mode).await,
    }?;
    let observed_until = Instant::now();
    drop(load);
    let primary = find_primary(&servers).await?;
    let lost = writer.lost(primary).await?.len();
    drop(writer);
    // A tool may have restarted a killed server as the primary.
    if event != OutageEvent::Switchover && primary != failed {
        tool.recover_host(event, failed, primary)?;
    }
    wait_until_healthy(tool, &servers).await?;
    // Finding a server's processes takes a while, so the last commit is the better estimate of when a primary failed.
    let (origin, label) = match event {
        OutageEvent::Switchover => (triggered, "command"),
        OutageEvent::ServerKilled | OutageEvent::HostLost => (outage.began, "fault"),
        OutageEvent::StandbyLost => (triggered, "fault"),
    };
    let timeline = tool.step_timings(origin..observed_until).map(|steps| {
        let began = outage.began.saturating_duration_since(origin).as_millis();
        format!("ms after the {label}: {began}-{} downtime; {steps}", began + outage.duration.as_millis())
    });
    Ok(OutageMeasurement { outage, lost, timeline })
}

async fn switch_over(tool: &mut dyn FailoverTool, writer: &PostgresWriteClients, old: usize) -> Result<ObservedOutage> {
    let (servers, begun) = (tool.world().servers.clone(), Instant::now());
    tool.switch_over(old, (old + 1) % servers.len())?;
    until(FAILOVER_TIMEOUT, "new primary", async || Ok(find_primary(&servers).await? != old)).await?;
    let new = find_primary(&servers).await?;
    writer.wait_for_ack(new, begun, FAILOVER_TIMEOUT).await?;
    writer.outage(old, new, begun)
}

/// Cuts the power of `host`, and measures the outage. The host stays down.
async fn lose_host(
    tool: &mut dyn FailoverTool,
    writer: &PostgresWriteClients,
    host: usize,
    primary: usize,
    mode: HostFailureMode,
) -> Result<ObservedOutage> {
    let (server, begun) = (tool.world().servers[host].clone(), Instant::now());
    // The server goes first, so that the tool cannot start to detect the failure before the downtime has begun.
    server.freeze();
    tool.freeze_agent(host);
    if mode == HostFailureMode::Reset {
        tool.kill_agent(host);
        server.power_off()?;
    }
    let outage = match host == primary {
        true => wait_for_failover(tool, writer, host).await,
        false => measure_blocked_commits(writer, begun).await,
    };
    tool.kill_agent(host);
    server.power_off()?;
    registry::clean_up_dead_server(&server.data());
    outage
}

/// Measures the outage of a primary that has just failed.
async fn wait_for_failover(
    tool: &mut dyn FailoverTool,
    writer: &PostgresWriteClients,
    old: usize,
) -> Result<ObservedOutage> {
    let failed_at = Instant::now();
    tool.fail_over_manually(old)?;
    wait_for_write(writer, failed_at).await
}

/// Returns the longest time without commits after a standby has failed.
async fn measure_blocked_commits(writer: &PostgresWriteClients, since: Instant) -> Result<ObservedOutage> {
    tokio::time::sleep(STANDBY_LOSS_PERIOD).await;
    wait_for_write(writer, Instant::now()).await?;
    writer.longest_pause(since).context("no write was acknowledged")
}

/// Waits until a write that was sent after `since` succeeds, and returns the outage that it ended.
async fn wait_for_write(writer: &PostgresWriteClients, since: Instant) -> Result<ObservedOutage> {
    until(FAILOVER_TIMEOUT, "successful write", async || Ok(writer.interruption(since).is_some())).await?;
    writer.interruption(since).context("the measured outage is no longer available")
}

/// The index of the server that accepts writes.
async fn find_primary(servers: &[PostgresServer]) -> Result<usize> {
    for (index, server) in servers.iter().enumerate() {
        if server.is_writable().await.unwrap_or(false) {
            return Ok(index);
        }
    }
    bail!("no server accepts writes")
}

async fn synchronous_standbys(primary: &PostgresServer) -> Result<Vec<String>> {
    let rows = primary.client().await?.query(SYNCHRONOUS_STANDBYS, &[]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// The index of the standby that confirmed the latest commit.
async fn confirming_standby(servers: &[PostgresServer], primary: usize) -> Result<usize> {
    let standbys = synchronous_standbys(&servers[primary]).await?;
    let name = standbys.first().context("replication is asynchronous")?;
    // Every tool ends a standby's name with its number: pg2, or pgautofailover_standby_2.
    let index = (0..servers.len()).find(|index| name.ends_with(&(index + 1).to_string()));
    index.with_context(|| format!("unknown standby {name}"))
}

/// Waits until all standbys are synchronous and have caught up, and the tool is ready. Returns the index of the primary.
pub async fn wait_until_healthy(tool: &dyn FailoverTool, servers: &[PostgresServer]) -> Result<usize> {
    let condition = async || {
        let primary = find_primary(servers).await?;
        let standbys = synchronous_standbys(&servers[primary]).await?;
        ensure!(standbys.len() == usize::from(STANDBYS), "the synchronous standbys are {standbys:?}");
        servers[primary].wait_for_standbys_within(CATCH_UP_TIMEOUT, STANDBYS.into()).await?;
        tool.is_ready(primary)
    };
    until(SETTLE_TIMEOUT, "healthy set of servers", condition).await?;
    find_primary(servers).await
}
