//! Decides when the agent may exit after a background task has failed.
//!
//! Exiting has two risks. First, the agent could no longer fence primary-only components, so its watchdog might reset
//! the host. Second, the commands of running runbook steps would be killed. The agent therefore keeps running without
//! the failed task until it holds no lease and no step is running.
//!
//! If the failed task was the one that renews leases, the leases expire. The fencing supervisor then stops the
//! components, and the agent exits.

use std::time::Duration;

use baton_platform::supervisor::{BackgroundTaskFailure, TaskSupervisor};

use crate::{host_state::DesiredWatchdogState, state::shared_state::SharedHostState};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until a background task has failed and it is safe to exit: this host runs no component under a lease, and no
/// runbook step.
pub async fn failed_and_safe_to_exit(tasks: &TaskSupervisor, host_state: &SharedHostState) -> BackgroundTaskFailure {
    let failure = tasks.failed().await;
    if !is_safe_to_exit(host_state) {
        tracing::error!("{failure} The agent exits when this host holds no lease and runs no step.");
    }
    while !is_safe_to_exit(host_state) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    failure
}

fn is_safe_to_exit(host_state: &SharedHostState) -> bool {
    host_state.watchdog_demand() == DesiredWatchdogState::Off && !*host_state.watch_task_running().borrow()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_model::{
        assignment::{HostRole, LeaseRenewalMessage, RoleAssignment},
        fence::LeaderTerm,
        group::Lease,
        ids::{Epoch, GroupName},
        time::TimeSpan,
    };
    use baton_platform::clock::ManualClock;
    use futures::FutureExt as _;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::ledger::{AcceptedLeader, JournalContents, StoredRoleAssignments};

    async fn supervisor_with_failed_task() -> TaskSupervisor {
        let tasks = TaskSupervisor::new(CancellationToken::new());
        tasks.spawn("session", async { panic!("a bug") }).await.expect("the panic is caught");
        tasks
    }

    #[tokio::test]
    async fn agent_with_failed_background_task_exits_after_current_step_finishes() {
        let tasks = supervisor_with_failed_task().await;
        let host_state = SharedHostState::new(Arc::new(ManualClock::default()), &JournalContents::default());
        host_state.set_task_running(true);
        let mut exit = std::pin::pin!(failed_and_safe_to_exit(&tasks, &host_state));
        assert_eq!(exit.as_mut().now_or_never(), None);
        host_state.set_task_running(false);
        assert_eq!(exit.await.task, "session");
    }

    #[tokio::test]
    async fn agent_with_failed_background_task_keeps_running_while_holding_lease() {
        let (group, lasts): (GroupName, _) = ("g".parse().expect("a name"), TimeSpan(5_000));
        let assignment = RoleAssignment {
            group: group.clone(),
            epoch: Epoch(3),
            index: 10,
            member: None,
            part: HostRole::Primary,
            lease: Some(Lease { lasts, stop_within: TimeSpan(1_000) }),
            components: vec![crate::test_support::exclusive_component()],
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let leader = AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
        let assigned = Arc::new(StoredRoleAssignments { generation: 1, index: 10, list: vec![assignment] });
        let clock = ManualClock::default();
        let host_state = SharedHostState::new(
            Arc::new(clock.clone()),
            &JournalContents { leader, assigned, ..JournalContents::default() },
        );
        host_state.tick();
        host_state.apply_leader_response(
            "c1",
            2,
            host_state.now_ms(),
            &[LeaseRenewalMessage { group, epoch: Epoch(3), index: 10, lasts }],
        );
        let tasks = supervisor_with_failed_task().await;
        assert_eq!(failed_and_safe_to_exit(&tasks, &host_state).now_or_never(), None);
        clock.advance_ms(5_000);
        host_state.tick();
        assert_eq!(failed_and_safe_to_exit(&tasks, &host_state).now_or_never(), None, "the component may still run");
    }
}
