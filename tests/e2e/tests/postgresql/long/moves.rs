//! Switchovers to a standby that hangs, has a full disk, has lost its slot, or is powered off.
//!
//! Replication is asynchronous here. A switchover must still lose no data.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use baton_lab::postgresql::{MEMBERS, NAME};

use crate::pair::{PostgresPairFixture, PrimaryChangeRound, round_count, run_scenario};

/// The fault on the target standby when the switchover is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SwitchoverTargetFault {
    Nothing,
    /// The standby is unresponsive and receives no WAL.
    Frozen,
    DiskFull,
    /// The standby requests a replication slot that no longer exists.
    SlotLost,
    /// The standby's host is powered off, and boots later.
    SwitchedOff,
}

const ALL: [SwitchoverTargetFault; 5] = [
    SwitchoverTargetFault::Nothing,
    SwitchoverTargetFault::Frozen,
    SwitchoverTargetFault::DiskFull,
    SwitchoverTargetFault::SlotLost,
    SwitchoverTargetFault::SwitchedOff,
];

impl SwitchoverTargetFault {
    async fn inject(self, pair: &mut PostgresPairFixture, standby: usize) -> Result<()> {
        match self {
            SwitchoverTargetFault::Nothing => {}
            SwitchoverTargetFault::Frozen => pair.servers()[standby].freeze(),
            SwitchoverTargetFault::DiskFull => pair.disks[standby].fill(),
            SwitchoverTargetFault::SlotLost => {
                let server = &pair.servers()[standby];
                server.run("ALTER SYSTEM SET primary_slot_name = 'lost'").await?;
                server.run("SELECT pg_reload_conf()").await?;
                // Wait until streaming stops. That happens once the standby has requested the missing slot and the
                // primary has refused.
                let is_alone = "SELECT count(*) = 0 FROM pg_stat_wal_receiver WHERE status = 'streaming'";
                pair.wait_for_sql(standby, is_alone).await?;
            }
            SwitchoverTargetFault::SwitchedOff => pair.lab.crash(standby)?,
        }
        Ok(())
    }

    async fn repair(self, pair: &mut PostgresPairFixture, standby: usize) -> Result<()> {
        match self {
            SwitchoverTargetFault::Nothing | SwitchoverTargetFault::SlotLost => {}
            SwitchoverTargetFault::Frozen => pair.servers()[standby].thaw(),
            SwitchoverTargetFault::DiskFull => pair.disks[standby].free(),
            SwitchoverTargetFault::SwitchedOff => {
                pair.servers()[standby].boot()?;
                pair.lab.boot(standby)?;
            }
        }
        Ok(())
    }
}

async fn run_round(pair: &mut PostgresPairFixture, fault: SwitchoverTargetFault) -> Result<String> {
    let (round, writer) = pair.begin_round().await?;
    let PrimaryChangeRound { old, new, .. } = round;
    let args = ["switchover", NAME, "--to", MEMBERS[new], "--yes", "--reason", "the long test"];
    let mut first = String::new();
    if fault != SwitchoverTargetFault::Nothing {
        fault.inject(pair, new).await?;
        // The switchover may be refused, halt, or succeed anyway.
        first = pair.run_cli(&args)?.1;
        fault.repair(pair, new).await?;
        pair.wait_until_idle()?;
        // After a refused or aborted switchover, the standby may need a rejoin.
        if pair.servers()[old].is_writable().await.unwrap_or(false) {
            pair.ensure_streaming(new).await?;
        }
    }
    pair.wait_for_primary(new, Some(&args))?;
    pair.ensure_streaming(old).await?;
    let took = pair.verify_round(round, writer, &BTreeSet::new()).await?;
    Ok(format!("{} ms of downtime; {first}", took.as_millis()))
}

mod release {
    use super::*;

    #[test]
    fn switchover_to_faulty_standby_loses_no_commits() {
        run_scenario(async |pair: &mut PostgresPairFixture| {
            for (index, fault) in pair.choose_faults(ALL, round_count("BATON_MOVES", ALL.len())).into_iter().enumerate()
            {
                let summary = run_round(pair, fault).await.with_context(|| format!("move {}: {fault:?}", index + 1))?;
                println!("move {}: {fault:?}: {summary}", index + 1);
            }
            anyhow::Ok(())
        });
    }
}
