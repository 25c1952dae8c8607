//! Failsafe mode: writes the heartbeat records that extend a primary's lease while no coordinator renews it.
//!
//! This task is separate from the fencing supervisor. If it hangs or fails, the lease simply expires.

use std::{collections::BTreeMap, time::Duration};

use baton_agent_postgresql::pg::write_heartbeat;
use baton_model::{action::Action, ids::GroupName};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    assignments::server_of,
    host_state::{FailsafeHeartbeat, HostState},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

/// How often a primary in failsafe mode checks whether a record is due, and retries one that has failed.
const TICK: Duration = Duration::from_millis(100);
/// The interval if no group on this host needs heartbeat records.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Writes heartbeat records until `stop` is cancelled. Each group has at most one in flight.
pub async fn maintain(host_state: SharedHostState, runner: ActionRunner, stop: CancellationToken) {
    let (mut writes, mut in_flight) = (JoinSet::new(), Vec::new());
    let mut last_results: BTreeMap<GroupName, Result<(), String>> = BTreeMap::new();
    loop {
        let due = host_state.read(HostState::due_heartbeats);
        last_results.retain(|group, _| {
            due.iter().any(|heartbeat| heartbeat.group == *group)
                || host_state.read(|state, now_ms| state.heartbeat_age(group, now_ms).is_some())
        });
        for heartbeat in due {
            if !in_flight.contains(&heartbeat.group) {
                in_flight.push(heartbeat.group.clone());
                let (host_state, runner) = (host_state.clone(), runner.clone());
                writes.spawn(async move { (extend_lease(&host_state, &runner, &heartbeat).await, heartbeat.group) });
            }
        }
        let is_used =
            host_state.read(|state, _| state.assigned().list.iter().any(|of| !of.failsafe_standbys.is_empty()));
        let mut tick = std::pin::pin!(tokio::time::sleep(if is_used { TICK } else { IDLE_TICK }));
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = &mut tick => break,
                Some(ended) = writes.join_next() => {
                    // The task supervisor reports the early return.
                    let Ok((result, group)) = ended else { return };
                    in_flight.retain(|other| *other != group);
                    if last_results.get(&group) != Some(&result) {
                        log_result(&group, &result);
                    }
                    last_results.insert(group, result);
                }
            }
        }
    }
}

fn log_result(group: &GroupName, result: &Result<(), String>) {
    match result {
        Ok(()) => tracing::warn!(%group, "no coordinator has renewed the lease; failsafe mode is extending it"),
        Err(reason) => tracing::warn!(%group, reason, "failsafe mode cannot extend the lease"),
    }
}

async fn extend_lease(
    host_state: &SharedHostState,
    runner: &ActionRunner,
    heartbeat: &FailsafeHeartbeat,
) -> Result<(), String> {
    let databases: Vec<_> = host_state.read(|state, _| {
        let components = state.assigned().of(&heartbeat.group).into_iter().flat_map(|of| &of.components);
        components.filter_map(|component| Some((server_of(component)?, component.stop.clone()?))).collect()
    });
    // The standbys of another server could have the same names.
    let [(server, stop)] = databases.as_slice() else {
        return Err("the group must have exactly one exclusive component that uses pg.stop".to_owned());
    };
    let timeout = heartbeat.timeout.to_std();
    let write = async {
        // The host's policy must allow the agent to manage this server.
        let stop = Action::parse(&stop.action, &stop.params).map_err(|error| error.to_string())?;
        runner.prepare(&stop, timeout).await.map_err(|fault| fault.message)?;
        write_heartbeat(server, &heartbeat.standbys, &runner.context(timeout), timeout).await
    };
    let timed_out = |_| "not every standby flushed the heartbeat record before the lease expired".to_owned();
    tokio::time::timeout(timeout, write).await.map_err(timed_out)??;
    match host_state.confirm_heartbeat(heartbeat) {
        true => Ok(()),
        false => Err("the lease has expired, or the role assignment has changed".to_owned()),
    }
}
