//! Decides when the agent may exit after one of its background tasks has failed.
//!
//! An agent that exits cannot stop exclusive components when their lease expires, and its watchdog may reset the host.
//! It also kills the programs of running steps. So it keeps working without the failed task until neither can happen.
//! If leases can no longer be renewed without that task, they expire, the guard stops the components, and the agent
//! exits then.

use std::time::Duration;

use baton_platform::supervisor::{Supervisor, TaskFailure};

use crate::{host_state::WatchdogDemand, shared_state::SharedHostState};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Resolves when a task has failed, no component runs here under a lease, and no step is running.
pub async fn failed_and_safe_to_exit(tasks: &Supervisor, host_state: &SharedHostState) -> TaskFailure {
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
    host_state.watchdog_demand() == WatchdogDemand::Off && !*host_state.works().borrow()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_model::{
        assignment::{Assignment, Part, Renewal},
        fence::LeaderTerm,
        group::Lease,
        ids::{Epoch, GroupName},
        time::Span,
    };
    use baton_platform::clock::ManualClock;
    use futures::FutureExt as _;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::ledger::{Assigned, Leader, Ledger};

    async fn supervisor_with_failed_task() -> Supervisor {
        let tasks = Supervisor::new(CancellationToken::new());
        tasks.spawn("session", async { panic!("a bug") }).await.expect("the panic is caught");
        tasks
    }

    #[tokio::test]
    async fn agent_with_failed_task_exits_after_running_step() {
        let tasks = supervisor_with_failed_task().await;
        let host_state = SharedHostState::new(Arc::new(ManualClock::default()), &Ledger::default());
        host_state.is_at_work(true);
        let mut exit = std::pin::pin!(failed_and_safe_to_exit(&tasks, &host_state));
        assert_eq!(exit.as_mut().now_or_never(), None);
        host_state.is_at_work(false);
        assert_eq!(exit.await.task, "session");
    }

    #[tokio::test]
    async fn agent_with_failed_task_stays_while_it_holds_a_lease() {
        let (group, lasts): (GroupName, _) = ("g".parse().expect("a name"), Span(5_000));
        let assignment = Assignment {
            group: group.clone(),
            epoch: Epoch(3),
            index: 10,
            member: None,
            part: Part::Primary,
            lease: Some(Lease { lasts, stop_within: Span(1_000) }),
            components: vec![crate::trial::exclusive()],
            forced: false,
        };
        let leader = Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
        let assigned = Arc::new(Assigned { generation: 1, index: 10, list: vec![assignment] });
        let clock = ManualClock::default();
        let host_state =
            SharedHostState::new(Arc::new(clock.clone()), &Ledger { leader, assigned, ..Ledger::default() });
        host_state.tick();
        host_state.confirmed("c1", 2, host_state.now_ms(), &[Renewal { group, epoch: Epoch(3), index: 10, lasts }]);
        let tasks = supervisor_with_failed_task().await;
        assert_eq!(failed_and_safe_to_exit(&tasks, &host_state).now_or_never(), None);
        clock.advance_ms(5_000);
        host_state.tick();
        assert_eq!(failed_and_safe_to_exit(&tasks, &host_state).now_or_never(), None, "the component may still run");
    }
}
