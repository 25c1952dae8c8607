//! Supervises the background tasks of a process.
//!
//! tokio drops a task that panics, and the process would look healthy without it. The supervisor reports the first
//! failure to its owner, which exits so that the service manager restarts the process. No task is restarted on its
//! own, because it may have left shared state half changed.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    /// The supervisor and the name of the running task, which its children inherit.
    static CURRENT: (Supervisor, &'static str);
}

/// A supervised task is gone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "BTN-0232 background task \"{task}\" {cause}. Restart the process if its service manager does not. This is a bug in \
     Baton: report it with the log."
)]
pub struct TaskFailure {
    pub task: &'static str,
    pub cause: FailureCause,
}

/// How a task failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FailureCause {
    #[error("panicked: {0}")]
    Panicked(String),
    #[error("ended unexpectedly")]
    Ended,
}

/// A cheap handle.
#[derive(Debug, Clone)]
pub struct Supervisor {
    shutdown: CancellationToken,
    failure: watch::Sender<Option<TaskFailure>>,
}

impl Supervisor {
    /// Tasks are expected to end once `shutdown` is cancelled.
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
    pub async fn failed(&self) -> TaskFailure {
        let mut failures = self.failure.subscribe();
        let failure = failures.wait_for(Option::is_some).await.expect("this handle holds the sender");
        failure.clone().expect("the wait ends with a failure")
    }

    fn start(&self, task: &'static str, may_end: bool, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let supervisor = self.clone();
        tokio::spawn(CURRENT.scope((self.clone(), task), async move {
            let cause = match AssertUnwindSafe(work).catch_unwind().await {
                Ok(()) if may_end || supervisor.shutdown.is_cancelled() => return,
                Ok(()) => FailureCause::Ended,
                Err(panic) => FailureCause::Panicked(panic_message(panic.as_ref())),
            };
            supervisor.failure.send_modify(|first| {
                first.get_or_insert(TaskFailure { task, cause });
            });
        }))
    }
}

/// Starts work on behalf of the calling task. If that task is supervised, a panic in the work counts as its failure.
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

    fn failure(supervisor: &Supervisor) -> Option<(&'static str, FailureCause)> {
        supervisor.failed().now_or_never().map(|failure| (failure.task, failure.cause))
    }

    #[tokio::test]
    async fn first_panic_is_reported_with_task_and_message() {
        let supervisor = Supervisor::new(CancellationToken::new());
        supervisor.spawn_finite("first", async { panic!("a bug") }).await.expect("the panic is caught");
        supervisor.spawn("second", async { panic!("its consequence") }).await.expect("the panic is caught");
        assert_eq!(failure(&supervisor), Some(("first", FailureCause::Panicked("a bug".to_owned()))));
    }

    #[tokio::test]
    async fn long_lived_task_that_returns_is_a_failure() {
        let supervisor = Supervisor::new(CancellationToken::new());
        supervisor.spawn("loop", async {}).await.expect("it ends");
        assert_eq!(failure(&supervisor), Some(("loop", FailureCause::Ended)));
    }

    #[tokio::test]
    async fn finished_work_and_shutdown_are_not_failures() {
        let shutdown = CancellationToken::new();
        let supervisor = Supervisor::new(shutdown.clone());
        supervisor
            .spawn_finite("once", async { spawn_child(async {}).await.expect("it ends") })
            .await
            .expect("it ends");
        shutdown.cancel();
        supervisor.spawn("loop", async {}).await.expect("it ends");
        assert_eq!(failure(&supervisor), None);
    }

    #[tokio::test]
    async fn panic_in_child_fails_its_parent() {
        let supervisor = Supervisor::new(CancellationToken::new());
        let parent = async { spawn_child(async { panic!("a bug") }).await.expect("the panic is caught") };
        supervisor.spawn_finite("parent", parent).await.expect("it ends");
        assert_eq!(failure(&supervisor), Some(("parent", FailureCause::Panicked("a bug".to_owned()))));
    }
}
