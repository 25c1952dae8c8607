//! Remembers SQL Server instances that share no cipher with the agent and therefore need a plaintext login.
//!
//! Every failed TLS attempt writes an error to the instance's log, and a monitored instance is polled every few
//! seconds. Encryption is therefore retried only after an hour, in case the instance was updated.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::SqlServerConnectionTarget;

const RETRY_ENCRYPTION_AFTER: Duration = Duration::from_secs(3600);

static PLAINTEXT_SINCE: Mutex<BTreeMap<(String, u16), Instant>> = Mutex::new(BTreeMap::new());

/// Whether this instance is known to need the login in clear text.
pub(super) fn is_needed(target: &SqlServerConnectionTarget) -> bool {
    let since = PLAINTEXT_SINCE.lock();
    since.get(&(target.host.clone(), target.port)).is_some_and(|at| at.elapsed() < RETRY_ENCRYPTION_AFTER)
}

pub(super) fn record_fallback(target: &SqlServerConnectionTarget) {
    let mut since = PLAINTEXT_SINCE.lock();
    since.insert((target.host.clone(), target.port), Instant::now());
}
