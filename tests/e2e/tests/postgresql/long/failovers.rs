//! Tests PostgreSQL failovers with synchronous replication. No commit may be lost, regardless of how the primary fails
//! or comes back.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{HOSTS, NAME};
use rand::RngExt as _;

use crate::pair::{PostgresPairFixture, PrimaryChangeRound, round_count, run_scenario, run_scenario_on_version};

/// How long to wait after a run before injecting a failure. Automatic failover in the test group ignores failures for 3
/// s after a run.
pub const GRACE: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrimaryFaultWithSyncReplication {
    /// The server is killed, but its host stays up.
    Killed,
    /// The host loses power. When it boots again, PostgreSQL is not started.
    HostLost,
    /// Like `HostLost`, while the standby is unresponsive.
    StandbyFrozen,
    /// The primary's disk has no space left for WAL.
    DiskFull,
    /// The host is lost. When it returns, an operator starts PostgreSQL on it, writes to it and shuts it down cleanly.
    Diverged,
    /// The WAL that the old primary needs to rejoin is gone, because its replication slot was lost.
    SlotLost,
    /// The host is lost. When it boots again, PostgreSQL starts as a primary before the agent runs.
    Rebooted,
}

const ALL: [PrimaryFaultWithSyncReplication; 7] = [
    PrimaryFaultWithSyncReplication::Killed,
    PrimaryFaultWithSyncReplication::HostLost,
    PrimaryFaultWithSyncReplication::StandbyFrozen,
    PrimaryFaultWithSyncReplication::DiskFull,
    PrimaryFaultWithSyncReplication::Diverged,
    PrimaryFaultWithSyncReplication::SlotLost,
    PrimaryFaultWithSyncReplication::Rebooted,
];

/// SQL that writes more WAL than fits on the disk, even if old segments are recycled. It does not write to a table,
/// because the table's files could fill the disk before the WAL does.
const FILL_WAL_SQL: &str =
    "SELECT count(pg_logical_emit_message(false, 'test', repeat('x', 1000000))) FROM generate_series(1, 600)";
/// SQL that makes a server diverge from its standby. The session bypasses synchronous replication, so the writes exist
/// only on this server.
pub const DIVERGENT_WRITES_SQL: &str =
    "SET synchronous_commit = local; CREATE TABLE strays (n int); INSERT INTO strays SELECT generate_series(1, 1000)";

impl PrimaryFaultWithSyncReplication {
    /// Injects the fault and waits for the failover. Most faults trigger an automatic failover. With a full disk the
    /// server keeps running, so the operator starts the failover.
    async fn inject(
        self,
        pair: &mut PostgresPairFixture,
        PrimaryChangeRound { old, new, .. }: PrimaryChangeRound,
    ) -> Result<()> {
        match self {
            PrimaryFaultWithSyncReplication::Killed => pair.servers()[old].kill()?,
            PrimaryFaultWithSyncReplication::HostLost
            | PrimaryFaultWithSyncReplication::Diverged
            | PrimaryFaultWithSyncReplication::SlotLost
            | PrimaryFaultWithSyncReplication::Rebooted => pair.lab.crash(old)?,
            PrimaryFaultWithSyncReplication::StandbyFrozen => {
                pair.servers()[new].freeze();
                pair.lab.crash(old)?;
                // Unfreeze the standby after a random delay, which may end before or during the failover.
                let seconds = pair.rng.random_range(1..=12);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                pair.servers()[new].thaw();
            }
            PrimaryFaultWithSyncReplication::DiskFull => {
                pair.disks[old].fill();
                // The server either reports the full disk or crashes.
                if let Err(full) = pair.servers()[old].run(FILL_WAL_SQL).await {
                    println!("  {full:#}");
                }
                return pair.wait_for_primary(new, Some(&["failover", NAME, "--yes", "--reason", "its disk is full"]));
            }
        }
        pair.wait_for_primary(new, None)
    }

    /// Repairs the injected fault and, if the old primary's host was lost, restarts its agent.
    async fn repair(
        self,
        pair: &mut PostgresPairFixture,
        PrimaryChangeRound { old, new, .. }: PrimaryChangeRound,
    ) -> Result<()> {
        match self {
            PrimaryFaultWithSyncReplication::Killed => return Ok(()),
            PrimaryFaultWithSyncReplication::DiskFull => {
                pair.disks[old].free();
                return Ok(());
            }
            PrimaryFaultWithSyncReplication::HostLost | PrimaryFaultWithSyncReplication::StandbyFrozen => {}
            PrimaryFaultWithSyncReplication::Diverged => {
                let server = &pair.servers()[old];
                server.boot()?;
                server.run(DIVERGENT_WRITES_SQL).await?;
                server.run_init_script("stop")?;
            }
            PrimaryFaultWithSyncReplication::SlotLost => lose_slot(pair, new).await?,
            PrimaryFaultWithSyncReplication::Rebooted => pair.servers()[old].boot()?,
        }
        pair.lab.boot(old)
    }
}

/// Creates a replication slot, and writes until the server invalidates it and removes its WAL.
async fn lose_slot(pair: &PostgresPairFixture, primary: usize) -> Result<()> {
    let server = &pair.servers()[primary];
    for sql in [
        "SELECT pg_create_physical_replication_slot('test', true)",
        "ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'",
        "ALTER SYSTEM SET wal_keep_size = 0",
        "SELECT pg_reload_conf()",
    ] {
        server.run(sql).await?;
    }
    let client = server.client().await?;
    let mut is_lost = false;
    for _ in 0..100 {
        for sql in ["SELECT pg_logical_emit_message(true, 'test', 'x')", "SELECT pg_switch_wal()", "CHECKPOINT"] {
            client.batch_execute(sql).await?;
        }
        let status = "SELECT coalesce(wal_status = 'lost', false) FROM pg_replication_slots WHERE slot_name = 'test'";
        is_lost = client.query_one(status, &[]).await?.get(0);
        if is_lost {
            break;
        }
    }
    ensure!(is_lost, "{} still retains WAL for an unused slot", HOSTS[primary]);
    for sql in [
        "SELECT pg_drop_replication_slot('test')",
        "ALTER SYSTEM RESET max_slot_wal_keep_size",
        "ALTER SYSTEM RESET wal_keep_size",
        "SELECT pg_reload_conf()",
    ] {
        server.run(sql).await?;
    }
    Ok(())
}

async fn run_round(pair: &mut PostgresPairFixture, fault: PrimaryFaultWithSyncReplication) -> Result<String> {
    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, .. } = round;
    // Wait until synchronous replication is on again. The rejoin in the previous round should have turned it back on.
    let is_synchronous_sql = "SELECT current_setting('synchronous_standby_names') <> ''";
    pair.wait_for_sql(old, is_synchronous_sql)
        .await
        .context("synchronous replication is off after the previous round")?;
    tokio::time::sleep(GRACE).await;
    fault.inject(pair, round).await?;
    fault.repair(pair, round).await?;
    pair.rejoin(old)?;
    pair.ensure_streaming(old).await?;
    let client = pair.servers()[old].client().await?;
    let is_clean: bool = client.query_one("SELECT to_regclass('strays') IS NULL", &[]).await?.get(0);
    ensure!(is_clean, "{} has rejoined but still has its divergent writes", HOSTS[old]);
    let took = pair.verify_round(round, writer, &BTreeSet::new()).await?;
    Ok(format!("{} ms of downtime", took.as_millis()))
}

async fn run_rounds(pair: &mut PostgresPairFixture) -> Result<()> {
    pair.set_synchronous(true)?;
    pair.set_automatic_mode("on")?;
    for (index, fault) in pair.choose_faults(ALL, round_count("BATON_FAILOVERS", ALL.len())).into_iter().enumerate() {
        let summary = run_round(pair, fault).await.with_context(|| format!("failover {}: {fault:?}", index + 1))?;
        println!("failover {}: {fault:?}: {summary}", index + 1);
    }
    Ok(())
}

#[test]
fn failover_with_stored_proof_loses_no_commits() {
    run_scenario_on_version(1, run_rounds);
}

mod release {
    use super::*;

    #[test]
    fn synchronous_failover_loses_no_commits() {
        run_scenario(run_rounds);
    }
}
