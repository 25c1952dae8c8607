//! Watches a Windows service's state by polling.

use std::time::Duration;

use super::scm_api::LocalScm;
use crate::system::{
    blocking::{BlockingCallHandle, run_blocking_call},
    services::scm::{api::ScmApi as _, rules},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a status query. The Service Control Manager responds at once or hangs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub struct ServiceStateChangeStream {
    name: String,
    last_state: Option<String>,
}

impl ServiceStateChangeStream {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), last_state: None }
    }

    /// Returns the description of the current state first, then that of each change; `None` if the Service Control
    /// Manager stops responding. Cancel safe.
    pub async fn next(&mut self) -> Option<String> {
        loop {
            let name = self.name.clone();
            let status =
                run_blocking_call(STATUS_TIMEOUT, move |_: &BlockingCallHandle| LocalScm.status(&name)).await.ok()?;
            let now = rules::state_of(&status.ok()?).text().to_owned();
            if self.last_state.as_ref() != Some(&now) {
                self.last_state = Some(now.clone());
                return Some(now);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Forgets the last state, so that [`ServiceStateChangeStream::next`] returns the current state even if it has not
    /// changed.
    pub fn discard_pending(&mut self) -> bool {
        self.last_state = None;
        true
    }
}
