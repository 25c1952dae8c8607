//! Planned moves to a standby that hangs, has a full disk, has lost its slot, or is switched off.
//!
//! Commits do not wait for the standby here. A planned move loses nothing all the same.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use baton_lab::postgresql::{MEMBERS, NAME};

use crate::pair::{Pair, Round, tell, times};

/// What is wrong with the standby that shall take over when the command is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Nothing,
    /// It does not answer, and receives no more log.
    Frozen,
    DiskFull,
    /// It asks for a replication slot that is gone.
    SlotLost,
    /// Its host has no power, and boots later.
    SwitchedOff,
}

const ALL: [Obstacle; 5] =
    [Obstacle::Nothing, Obstacle::Frozen, Obstacle::DiskFull, Obstacle::SlotLost, Obstacle::SwitchedOff];

impl Obstacle {
    async fn raise(self, pair: &mut Pair, standby: usize) -> Result<()> {
        match self {
            Obstacle::Nothing => {}
            Obstacle::Frozen => pair.servers()[standby].freeze(),
            Obstacle::DiskFull => pair.disks[standby].fill(),
            Obstacle::SlotLost => {
                let server = &pair.servers()[standby];
                server.run("ALTER SYSTEM SET primary_slot_name = 'lost'").await?;
                server.run("SELECT pg_reload_conf()").await?;
                // Once it no longer streams, it has asked for the slot and was refused.
                let is_alone = "SELECT count(*) = 0 FROM pg_stat_wal_receiver WHERE status = 'streaming'";
                pair.until_true(standby, is_alone).await?;
            }
            Obstacle::SwitchedOff => pair.lab.crash(standby)?,
        }
        Ok(())
    }

    async fn lift(self, pair: &mut Pair, standby: usize) -> Result<()> {
        match self {
            Obstacle::Nothing | Obstacle::SlotLost => {}
            Obstacle::Frozen => pair.servers()[standby].thaw(),
            Obstacle::DiskFull => pair.disks[standby].free(),
            Obstacle::SwitchedOff => {
                pair.servers()[standby].boot()?;
                pair.lab.boot(standby)?;
            }
        }
        Ok(())
    }
}

async fn go(pair: &mut Pair, obstacle: Obstacle) -> Result<String> {
    let (round, writer) = pair.begin().await?;
    let Round { old, new, .. } = round;
    let words = ["switchover", NAME, "--to", MEMBERS[new], "--yes", "--reason", "the long test"];
    let mut first = String::new();
    if obstacle != Obstacle::Nothing {
        obstacle.raise(pair, new).await?;
        // The move may be refused, may halt, or may succeed all the same.
        first = pair.say(&words)?.1;
        obstacle.lift(pair, new).await?;
        pair.until_at_rest()?;
        // If the move was refused or aborted, the standby may need help to follow.
        if pair.servers()[old].writes().await.unwrap_or(false) {
            pair.until_followed(new).await?;
        }
    }
    pair.until_moved(new, Some(&words))?;
    pair.until_followed(old).await?;
    let took = pair.judge(round, writer, &BTreeSet::new()).await?;
    Ok(format!("{} ms without a write; {first}", took.as_millis()))
}

#[test]
fn a_planned_move_loses_nothing_whatever_is_wrong_with_the_standby() {
    tell(async |pair: &mut Pair| {
        for (turn, obstacle) in pair.plan(ALL, times("BATON_MOVES")).into_iter().enumerate() {
            let told = go(pair, obstacle).await.with_context(|| format!("move {}: {obstacle:?}", turn + 1))?;
            println!("move {}: {obstacle:?}: {told}", turn + 1);
        }
        anyhow::Ok(())
    });
}
