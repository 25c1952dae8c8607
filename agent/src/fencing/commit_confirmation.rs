//! Writes the commits that confirm the role of a primary without a lease, while no coordinator confirms it.

use std::{collections::BTreeSet, time::Duration};

use baton_model::{action::pg::PgServer, assignment::RoleAssignment, ids::GroupName, outcome::Fault};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    action::pg::TestCommit,
    assignments::server_of,
    host_state::{CommitCheck, HostState},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

const TICK: Duration = Duration::from_millis(100);
/// The interval if no group on this host is fenced by its standbys.
const IDLE_TICK: Duration = Duration::from_secs(1);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Longer than a commit may stay blocked.
const SESSION_LIFETIME: Duration = Duration::from_secs(30);

/// Runs until `stop` is cancelled. Each group has at most one commit in flight.
pub async fn maintain(host_state: SharedHostState, runner: ActionRunner, stop: CancellationToken) {
    let mut commits = JoinSet::new();
    let mut in_flight: BTreeSet<GroupName> = BTreeSet::new();
    loop {
        for (check, server) in host_state.read(due_checks) {
            if in_flight.insert(check.group.clone()) {
                commits.spawn(confirm(host_state.clone(), runner.clone(), check, server));
            }
        }

        let is_used =
            host_state.read(|state, _| state.assigned().list.iter().any(|of| of.supervision.standby_fence.is_some()));
        if stop.run_until_cancelled(sleep(if is_used { TICK } else { IDLE_TICK })).await.is_none() {
            return;
        }
        while let Some(ended) = commits.try_join_next() {
            // The task supervisor reports the early return.
            let Ok(group) = ended else { return };
            in_flight.remove(&group);
        }
    }
}

fn due_checks(state: &HostState, now_ms: u64) -> Vec<(CommitCheck, PgServer)> {
    let due = |of: &RoleAssignment| {
        Some((state.due_commit_check(&of.group, now_ms)?, of.components.iter().find_map(server_of)?))
    };
    state.assigned().list.iter().filter_map(due).collect()
}

async fn confirm(host_state: SharedHostState, runner: ActionRunner, check: CommitCheck, server: PgServer) -> GroupName {
    let watch = async {
        let commit = TestCommit::write(&server, &runner, SESSION_LIFETIME).await?;
        while host_state.record_commit_check(&check, commit.is_flushed(&check.quorum).await?) {
            sleep(FLUSH_POLL_INTERVAL).await;
        }
        Ok::<(), Fault>(())
    };

    // A refused login confirms nothing, and stops nothing.
    if let Err(fault) = watch.await {
        tracing::debug!(group = %check.group, %fault, "cannot confirm the role with a commit");
        sleep(RETRY_DELAY).await;
    }
    check.group
}
