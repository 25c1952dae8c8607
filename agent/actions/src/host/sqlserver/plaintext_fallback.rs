//! Remembers instances that cannot encrypt even the login, because they share no cipher with us. Each failed attempt is
//! an error in the instance's log, and a sampled instance is asked every few seconds. After an hour encryption is tried
//! again, since the instance may have been updated.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use super::SqlServerConnectionTarget;

const RETRY_ENCRYPTION_AFTER: Duration = Duration::from_secs(3600);

static PLAINTEXT_SINCE: Mutex<BTreeMap<(String, u16), Instant>> = Mutex::new(BTreeMap::new());

/// Whether this instance is known to need the login in clear text.
pub(super) fn is_needed(target: &SqlServerConnectionTarget) -> bool {
    let since = PLAINTEXT_SINCE.lock().unwrap_or_else(PoisonError::into_inner);
    since.get(&(target.host.clone(), target.port)).is_some_and(|at| at.elapsed() < RETRY_ENCRYPTION_AFTER)
}

pub(super) fn record_fallback(target: &SqlServerConnectionTarget) {
    let mut since = PLAINTEXT_SINCE.lock().unwrap_or_else(PoisonError::into_inner);
    since.insert((target.host.clone(), target.port), Instant::now());
}
