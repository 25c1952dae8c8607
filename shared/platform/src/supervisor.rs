//! Supervises the background tasks of a process.
//!
//! When a task panics, tokio drops it, and the process would still look healthy. The supervisor reports the first
//! failure, so that the process exits and the service manager restarts it. A failed task is never restarted alone,
//! because it may have left shared state inconsistent.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    /// The supervisor and the name of the current task. Child tasks inherit both.
    static CURRENT: (TaskSupervisor, &'static str);
}

/// The failure of a supervised background task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "BTN-0232 background task \"{task}\" {cause}. Restart the process, unless its service manager restarts \
     it automatically. This is a bug in Baton: report it with the log."
)]
pub struct BackgroundTaskFailure {
    pub task: &'static str,
    pub cause: BackgroundTaskFailureCause,
}

/// How a task failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackgroundTaskFailureCause {
    #[error("panicked: {0}")]
    Panicked(String),
    #[error("ended unexpectedly")]
    Ended,
}

/// Spawns background tasks and records the first failure. Clones share state.
#[derive(Debug, Clone)]
pub struct TaskSupervisor {
    shutdown: CancellationToken,
    failure: watch::Sender<Option<BackgroundTaskFailure>>,
}

impl TaskSupervisor {
    /// Creates a supervisor. A task that ends after `shutdown` is cancelled does not count as failed.
    pub fn new(shutdown: CancellationToken) -> Self {
        Self { shutdown, failure: watch::Sender::new(None) }
    }

    /// Starts a task that must run until the shutdown.
    pub fn spawn(&self, task: &'static str, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.start(task, false, work.boxed())
    }

    /// Starts a task that ends when its work is done. Only a panic is a failure.
    pub fn spawn_finite(&self, task: &'static str, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.start(task, true, work.boxed())
    }

    /// Resolves with the first failure.
    pub async fn failed(&self) -> BackgroundTaskFailure {
        let mut failures = self.failure.subscribe();
        let failure = failures.wait_for(Option::is_some).await.expect("this handle holds the sender");
        failure.clone().expect("the wait ends with a failure")
    }

    fn start(&self, task: &'static str, may_end: bool, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let supervisor = self.clone();
        tokio::spawn(CURRENT.scope((self.clone(), task), async move {
            let cause = match AssertUnwindSafe(work).catch_unwind().await {
                Ok(()) if may_end || supervisor.shutdown.is_cancelled() => return,
                Ok(()) => BackgroundTaskFailureCause::Ended,
                Err(panic) => BackgroundTaskFailureCause::Panicked(panic_message(panic.as_ref())),
            };
            supervisor.failure.send_modify(|first| {
                first.get_or_insert(BackgroundTaskFailure { task, cause });
            });
        }))
    }
}

/// Spawns a child task of the calling task. If the caller is supervised, a panic in the child is reported as the
/// caller's failure.
pub fn spawn_child(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    match CURRENT.try_with(Clone::clone) {
        Ok((supervisor, task)) => supervisor.spawn_finite(task, work),
        Err(_) => tokio::spawn(work.boxed()),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(supervisor: &TaskSupervisor) -> Option<(&'static str, BackgroundTaskFailureCause)> {
        supervisor.failed().now_or_never().map(|failure| (failure.task, failure.cause))
    }

    #[tokio::test]
    async fn supervisor_reports_first_panic_with_task_name() {
        let supervisor = TaskSupervisor::new(CancellationToken::new());
        supervisor.spawn_finite("first", async { panic!("a bug") }).await.expect("the panic is caught");
        supervisor.spawn("second", async { panic!("its consequence") }).await.expect("the panic is caught");
        assert_eq!(failure(&supervisor), Some(("first", BackgroundTaskFailureCause::Panicked("a bug".to_owned()))));
    }

    #[tokio::test]
    async fn supervisor_reports_unexpected_exit_of_long_lived_task() {
        let supervisor = TaskSupervisor::new(CancellationToken::new());
        supervisor.spawn("loop", async {}).await.expect("it ends");
        assert_eq!(failure(&supervisor), Some(("loop", BackgroundTaskFailureCause::Ended)));
    }

    #[tokio::test]
    async fn supervisor_does_not_report_expected_task_exits() {
        let shutdown = CancellationToken::new();
        let supervisor = TaskSupervisor::new(shutdown.clone());
        supervisor
            .spawn_finite("once", async { spawn_child(async {}).await.expect("it ends") })
            .await
            .expect("it ends");
        shutdown.cancel();
        supervisor.spawn("loop", async {}).await.expect("it ends");
        assert_eq!(failure(&supervisor), None);
    }

    #[tokio::test]
    async fn child_task_panic_is_reported_as_parent_failure() {
        let supervisor = TaskSupervisor::new(CancellationToken::new());
        let parent = async { spawn_child(async { panic!("a bug") }).await.expect("the panic is caught") };
        supervisor.spawn_finite("parent", parent).await.expect("it ends");
        assert_eq!(failure(&supervisor), Some(("parent", BackgroundTaskFailureCause::Panicked("a bug".to_owned()))));
    }
}
