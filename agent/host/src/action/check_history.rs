//! Keeps a diagnostic query from failing a sample. If it fails or hangs, its last result stands.

use std::{collections::BTreeMap, time::Duration};

use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::ActionContext;

/// A check that has hung is left out for this long, times the number of its failures. It would delay every sample, and
/// each attempt may keep a connection slot.
const PAUSE_AFTER_HANG: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What is known about one check of one server.
#[derive(Clone)]
pub struct CheckHistory<T> {
    /// `None` if the check has never succeeded.
    pub result: Option<T>,
    /// The failures since that result.
    failures: u32,
    reason: String,
    paused_until: Option<Instant>,
}

impl<T> Default for CheckHistory<T> {
    fn default() -> Self {
        Self { result: None, failures: 0, reason: String::new(), paused_until: None }
    }
}

impl<T> CheckHistory<T> {
    pub async fn run(&mut self, limit: Duration, attempt: impl Future<Output = Result<T, Fault>>) {
        if limit.is_zero() {
            return self.record_failure("the other checks took too long");
        }
        if self.paused_until.is_some_and(|until| until > Instant::now()) {
            return;
        }

        let has_hung = match timeout(limit, attempt).await {
            Ok(Ok(result)) => return *self = Self { result: Some(result), ..Self::default() },
            Ok(Err(fault)) => {
                self.record_failure(fault.message.trim_end_matches('.'));
                fault.code == btn::SQL_BLOCKED
            }
            Err(_) => {
                self.record_failure("it timed out");
                true
            }
        };
        self.paused_until = has_hung.then(|| Instant::now() + PAUSE_MAX.min(PAUSE_AFTER_HANG * self.failures));
    }

    fn record_failure(&mut self, reason: &str) {
        self.failures += 1;
        reason.clone_into(&mut self.reason);
    }

    /// Why the check counts as not checked. A single failure is usual while a server shuts down.
    pub fn failure(&self) -> Option<&str> {
        (self.result.is_none() || self.failures > 1).then_some(&self.reason)
    }

    pub fn warning(&self, server: &str, subject: &str) -> Option<String> {
        self.failure().map(|reason| format!("not checked on {server}: {subject} ({reason})"))
    }
}

/// The histories of one check, by a key that names the server and its role.
pub struct CheckHistories<T>(Mutex<BTreeMap<String, CheckHistory<T>>>);

impl<T: Clone> CheckHistories<T> {
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Fails only in a step, which acts on the result and has its own timeout.
    pub async fn run(
        &self,
        context: &ActionContext,
        key: String,
        limit: Duration,
        attempt: impl Future<Output = Result<T, Fault>>,
    ) -> Result<CheckHistory<T>, Fault> {
        if context.task().is_some() {
            return Ok(CheckHistory { result: Some(attempt.await?), ..CheckHistory::default() });
        }

        let mut history = self.0.lock().get(&key).cloned().unwrap_or_default();
        history.run(limit, attempt).await;
        self.0.lock().insert(key, history.clone());
        Ok(history)
    }
}
