//! Reads the status of a PostgreSQL or MariaDB group. Their runbooks follow each other in one environment, and the
//! primary keeps moving, so all facts are relative to the state before the run.

use anyhow::{Context as _, Result, ensure};
use baton_lab::{cluster::TestBatonCluster, story::command};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::{end_state::ObservedEndState, limits::SHORT_TIMEOUT};

/// The names of the facts about the member that was primary before the run, and about the one that can take over.
pub const ROLES: [&str; 2] = ["former primary", "former standby"];
pub const WRITABLE: &str = "accepts writes";
pub const REPLICATING: &str = "replicates from the primary";
/// The server is down, or it is read-only and does not replicate from the primary.
pub const DETACHED: &str = "neither accepts writes nor replicates";
pub const LOST_WRITES: &str = "acknowledged writes that are lost";
pub const STRAY_WRITES: &str = "writes acknowledged by a second server";

/// The roles before a run. The primary only ever moves between the members 0 and 1.
#[derive(Debug, Clone, Copy, Default)]
pub struct InitialRoles {
    pub primary: usize,
    epoch: u64,
}

impl InitialRoles {
    pub fn read(cluster: &TestBatonCluster, group: &str) -> Result<Self> {
        Self::of(&status(cluster, group)?)
    }

    fn of(view: &Value) -> Result<Self> {
        let mut members = view["members"].as_array().into_iter().flatten();
        let primary = members.position(|member| member["name"] == view["primary"]).context("a primary")?;
        Ok(Self { primary, epoch: view["epoch"].as_u64().context("an epoch")? })
    }

    pub fn standby(self) -> usize {
        1 - self.primary
    }

    /// Returns the name of the facts about a member.
    pub fn fact(self, member: usize) -> &'static str {
        ROLES.get(if member < 2 { member ^ self.primary } else { member }).unwrap_or(&"other standby")
    }

    /// Records the primary according to Baton, how often the role has moved, and any unfinished run.
    pub fn record_changes(self, cluster: &TestBatonCluster, group: &str, state: &mut ObservedEndState) -> Result<()> {
        let view = status(cluster, group)?;
        let now = Self::of(&view)?;
        state.record("primary by Baton", self.fact(now.primary));
        state.record("role transfers", now.epoch - self.epoch);
        state.record("open run", &view["open_run"]);
        Ok(())
    }
}

/// Returns the facts that every runbook must end with. `former_primary` is the state of that server if the role moves.
pub fn expected(former_primary: Option<&str>) -> Vec<(&'static str, String)> {
    let moves = usize::from(former_primary.is_some());
    vec![
        ("primary by Baton", ROLES[moves].to_owned()),
        ("role transfers", moves.to_string()),
        (ROLES[moves], WRITABLE.to_owned()),
        (ROLES[1 - moves], former_primary.unwrap_or(REPLICATING).to_owned()),
        (LOST_WRITES, 0.to_string()),
        (STRAY_WRITES, 0.to_string()),
    ]
}

/// Waits until Baton considers every standby ready, as an operator does before starting a run.
pub fn wait_for_ready_standbys(cluster: &TestBatonCluster, group: &str) -> Result<()> {
    poll_until(SHORT_TIMEOUT, "standbys that are ready", || {
        let view = command::group(cluster, group)?;
        for member in view["members"].as_array().into_iter().flatten() {
            let is_ready = member["name"] == view["primary"] || member["replication"]["assessment"] == "ready";
            ensure!(is_ready, "{}: {}", member["name"], member["replication"]);
        }
        Ok(())
    })
}

fn status(cluster: &TestBatonCluster, group: &str) -> Result<Value> {
    poll_until(SHORT_TIMEOUT, "group status", || command::group(cluster, group))
}
