//! Tests the outcome of a task that was interrupted by an agent restart or a leader change.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use baton_model::{
    assignment::HostRole,
    fence::{FencingToken, LeaderTerm},
    ids::StepId,
    time::TimeSpan,
};
use baton_platform::clock::SystemClock;
use serde_json::json;

use super::*;
use crate::{
    executor::failpoints::NoFailpoints,
    ledger::{AcceptedLeader, JournalContents},
    policy::Policy,
    runner::ActionRunner,
    secrets::SecretStore,
    state::shared_state::SharedHostState,
    system::HostServiceEnvironment,
    test_support::leased_journal,
};

/// A mock service that is already stopping, and is down by the time the action runs.
#[derive(Default)]
struct MockStoppingService {
    is_down: AtomicBool,
}

#[async_trait]
impl HostAction for MockStoppingService {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match self.is_down.load(Ordering::Relaxed) {
            true => DryRunObservation::InPlace { note: "it is down".to_owned() },
            false => DryRunObservation::Differs { change: "it is stopping".to_owned() },
        })
    }

    async fn act(&self, _: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        self.is_down.store(true, Ordering::Relaxed);
        Ok(ActionSuccess { changed: Some(false), ..ActionSuccess::new("it is down") })
    }
}

/// Runs one task attempt and returns its outcome. The mock executor accepts or refuses the attempt's request to start,
/// as the second argument specifies.
async fn attempt_outcome(interrupted: bool, begin_reply: Result<(), Fault>) -> TaskOutcome {
    perform(interrupted, &JournalContents::default(), move |_| begin_reply.clone()).await
}

async fn perform(
    interrupted: bool,
    journal: &JournalContents,
    mut on_begin: impl FnMut(&SharedHostState) -> Result<(), Fault> + Send + 'static,
) -> TaskOutcome {
    let directory = tempfile::tempdir().expect("a directory");
    let clock = Arc::new(SystemClock::new());
    let policy = Policy::parse(Path::new("policy"), "services = ['*']").expect("a policy");
    let options = ExecutorOptions {
        host_name: "db1".parse().expect("a host"),
        state_directory: directory.path().to_owned(),
        runner: ActionRunner {
            policy: Arc::new(ArcSwap::from_pointee(policy)),
            secrets: Arc::new(SecretStore::new(Default::default())),
            host: HostServiceEnvironment::default(),
            bind: Arc::new(|_: &Action| Ok(Box::new(MockStoppingService::default()) as Box<dyn HostAction>)),
        },
        clock: clock.clone(),
        tasks_max: 1,
        observations_max: 1,
        crash: Arc::new(NoFailpoints),
        host_state: SharedHostState::new(clock, journal),
    };
    let run = "g-1".parse().expect("a run");
    let order = TaskOrder {
        task: TaskId { run, step: StepId("1".into()), host: "db1".parse().expect("a host"), attempt: 1 },
        fence: FencingToken { generation: 1, term: 1, index: 10 },
        action: "service.stop".to_owned(),
        params: json!({ "name": "app" }),
        timeout: TimeSpan::from_secs(60),
        discard_permits: None,
        is_planned_move: false,
    };
    let (requests, mut receiver) = mpsc::channel(1);
    let host_state = options.host_state.clone();
    tokio::spawn(async move {
        while let Some(request) = receiver.recv().await {
            if let AttemptToExecutorMessage::Begin { reply: answer, .. } = request {
                let _ = answer.send(on_begin(&host_state));
            }
        }
    });
    let attempt = TaskAttempt {
        order,
        received: Moment(options.clock.now_unix_ms()),
        interrupted,
        superseded: false,
        cancel: CancellationToken::new(),
        directories: RunDirectories::new(options.state_directory.clone()),
        options,
        requests,
    };
    attempt.perform().await.outcome
}

/// Regression test. One agent process stopped the database, and the restarted agent reported the task as "unchanged" or
/// "refused". Aborting the run then left the database stopped.
#[tokio::test]
async fn task_resumed_after_restart_never_claims_host_was_left_untouched() {
    let stale_fence = || Err(Fault::new("BTN-0435", "the run has gone on", ""));
    assert_eq!(attempt_outcome(false, Ok(())).await, TaskOutcome::Unchanged);
    assert_eq!(attempt_outcome(true, Ok(())).await, TaskOutcome::Changed);
    assert_eq!(attempt_outcome(false, stale_fence()).await, TaskOutcome::Refused);
    assert_eq!(attempt_outcome(true, stale_fence()).await, TaskOutcome::Failed);
}

#[tokio::test]
async fn task_waits_for_leader_that_is_elected_while_its_start_is_journaled() {
    let mut requests = 0;
    let on_begin = move |host_state: &SharedHostState| {
        requests += 1;
        if requests == 1 {
            let term = LeaderTerm { generation: 1, term: 3 };
            host_state.accept_leader(AcceptedLeader { term, coordinator: "c2".into() });
        } else {
            host_state.apply_leader_response("c2", 3, host_state.now_ms(), &[]);
        }
        Ok(())
    };
    assert_eq!(perform(false, &leased_journal(HostRole::Standby), on_begin).await, TaskOutcome::Unchanged);
}
