//! A test agent whose process is killed and restarted, and that receives tasks from successive coordinator leaders.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    sync::Arc,
};

use baton_agent::{
    action::{ActionContext, ActionContextOptions},
    bind,
    executor::failpoints::Failpoint,
    system::HostServiceEnvironment,
};
use baton_model::{
    action::Action,
    fence::FencingToken,
    ids::{StepId, TaskId},
    order::TaskOrder,
    outcome::{DryRunObservation, Fault, TaskOutcome, TaskReport},
    time::TimeSpan,
};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::agent_process::{self, StaticSecretProvider};

/// A timeout longer than any action takes.
const LONG_TIMEOUT: TimeSpan = TimeSpan::from_secs(120);

/// A test agent that runs each task in a new process. All processes share one state directory.
pub struct CrashableAgent {
    directory: tempfile::TempDir,
    pub init_scripts: Option<PathBuf>,
    run: Cell<u64>,
    term: Cell<u64>,
    index: Cell<u64>,
}

impl CrashableAgent {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        Self { directory, init_scripts: None, run: Cell::new(0), term: Cell::new(1), index: Cell::new(10) }
    }

    fn state(&self) -> &Path {
        self.directory.path()
    }

    /// The directory of the current run.
    pub fn run_directory(&self) -> PathBuf {
        self.state().join("runs/g").join(self.run.get().to_string())
    }

    pub fn next_run(&self) {
        self.run.set(self.run.get() + 1);
    }

    fn task(&self, step: &str, attempt: u32) -> TaskId {
        TaskId {
            run: format!("g-{}", self.run.get()).parse().expect("a run"),
            step: StepId(step.to_owned()),
            host: "db1".parse().expect("a host"),
            attempt,
        }
    }

    pub fn order(&self, step: &str, attempt: u32, action: &str, params: &Value, timeout: TimeSpan) -> TaskOrder {
        self.index.set(self.index.get() + 1);
        let fence = FencingToken { generation: 1, term: self.term.get(), index: self.index.get() };
        TaskOrder {
            task: self.task(step, attempt),
            fence,
            action: action.to_owned(),
            params: params.clone(),
            timeout,
            discard_permits: None,
            is_planned_move: false,
        }
    }

    pub async fn execute_in_process(&self, order: &TaskOrder, dies_at: Option<Failpoint>) -> Option<TaskReport> {
        agent_process::spawn_and_wait(self.state(), self.init_scripts.as_deref(), order, dies_at).await
    }

    /// Performs a setup action in a new run, and asserts that it changed the system.
    pub async fn prepare(&self, action: &str, params: &Value) {
        self.next_run();
        let report = self.perform("0", action, params).await;
        assert_eq!(report.outcome, TaskOutcome::Changed, "{action}: {report:?}");
    }

    pub async fn perform(&self, step: &str, action: &str, params: &Value) -> TaskReport {
        self.attempt(step, 1, action, params).await
    }

    pub async fn perform_in_planned_move(&self, action: &str, params: &Value) -> TaskReport {
        self.next_run();
        let order = TaskOrder { is_planned_move: true, ..self.order("1", 1, action, params, LONG_TIMEOUT) };
        self.execute_in_process(&order, None).await.expect("the agent process is not killed")
    }

    pub async fn attempt(&self, step: &str, attempt: u32, action: &str, params: &Value) -> TaskReport {
        self.execute_in_process(&self.order(step, attempt, action, params, LONG_TIMEOUT), None)
            .await
            .expect("the agent process is not killed")
    }

    /// Runs the action as step 1, and kills the agent at the failpoint `point`. A new agent process then completes
    /// the task, with the next leader term.
    pub async fn perform_with_crash(&self, action: &str, params: &Value, point: Failpoint) -> TaskReport {
        let mut order = self.order("1", 1, action, params, LONG_TIMEOUT);
        self.execute_in_process(&order, Some(point)).await;
        self.term.set(self.term.get() + 1);
        order.fence.term = self.term.get();
        self.execute_in_process(&order, None).await.expect("the restarted agent process is not killed")
    }

    /// Checks what the action would change, as a dry run does, without starting a task. The action's context identifies
    /// it as step 1 of the current run.
    pub async fn observe(&self, action: &str, params: &Value) -> Result<DryRunObservation, Fault> {
        let perform = bind(&Action::parse(action, params).unwrap_or_else(|error| panic!("{error}")))?;
        let run_directory = self.run_directory();
        std::fs::create_dir_all(&run_directory).expect("made");
        let mut host = HostServiceEnvironment::default();
        if let Some(directory) = &self.init_scripts {
            host.init_scripts = directory.clone();
        }
        let context = ActionContext::new(ActionContextOptions {
            task: Some(self.task("1", 1)),
            directory: None,
            run_directory: Some(run_directory),
            policy: Arc::new(agent_process::policy()),
            secrets: Arc::new(StaticSecretProvider),
            host,
            timeout: LONG_TIMEOUT.to_std(),
            cancel: CancellationToken::new(),
            progress: None,
        });
        perform.observe(&context.expect("a context")).await
    }
}
