//! Makes the agent's exit safe for groups with a lease, which nothing enforces afterwards.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::supervisor;
use crate::{config::AgentShutdownBehavior, os_service, state::shared_state::SharedHostState};

/// How long the leader may take to suspend a lease.
const SUSPENSION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Extra time for killing components that do not stop gracefully. The total must stay below the systemd unit's
/// `TimeoutStopSec`.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when each lease is suspended, or its exclusive components have stopped.
pub async fn prepare_exit(on_stop: Option<AgentShutdownBehavior>, host_state: &SharedHostState) {
    match on_stop {
        Some(AgentShutdownBehavior::LeaveRunning) => return,
        Some(AgentShutdownBehavior::StopComponents) => {}
        None => suspend_leases(host_state).await,
    }

    host_state.begin_shutdown();
    let limit = host_state.shutdown_timeout().to_std() + KILL_TIMEOUT;
    if timeout(limit, supervisor::wait_until_fenced(host_state)).await.is_err() {
        tracing::error!(
            "exiting while an exclusive component may still be running; it will not be fenced when its lease expires"
        );
    }
}

async fn suspend_leases(host_state: &SharedHostState) {
    let is_possible =
        host_state.read(|state, now_ms| state.assigned().list.iter().any(|of| state.can_suspend(of, now_ms)));
    // A host that goes down must be replaced, which a suspension would prevent.
    if !is_possible || os_service::is_system_stopping().await {
        return;
    }

    host_state.request_suspension();
    let granted = async {
        while host_state.read(|state, _| state.awaits_suspension()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    match timeout(SUSPENSION_TIMEOUT, granted).await {
        Ok(()) => tracing::info!("the lease is suspended; the exclusive components keep running"),
        Err(_) => tracing::warn!("no leader has suspended the lease; stopping the exclusive components"),
    }
}
