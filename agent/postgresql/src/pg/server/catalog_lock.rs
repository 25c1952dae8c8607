//! Detects a lock on a system catalog that blocks the agent's logins or queries, and keeps it from blocking a step.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use baton_agent_host::{
    action::{ActionContext, PollBackoff},
    system::processes::ProcessInfo,
};
use baton_model::{action::pg::PgServer, outcome::Fault};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL_MAX, state::WalSenderState};
use crate::postmaster::{LocalPgServer, Lsn};

/// Below the default `deadlock_timeout`, so that a sample gives way before a client's transaction is aborted for it.
pub const LOCK_TIMEOUT: Duration = Duration::from_millis(900);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a commit is watched before it counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);

/// By data directory.
static WAITING_LOGINS: Mutex<BTreeMap<PathBuf, ProcessInfo>> = Mutex::new(BTreeMap::new());
/// By data directory.
static STALLED_COMMITS: Mutex<BTreeMap<PathBuf, StalledCommit>> = Mutex::new(BTreeMap::new());

/// A commit that no synchronous standby confirms.
#[derive(Clone)]
pub struct StalledCommit {
    pid: i32,
    pub lsn: Lsn,
    /// Since when no synchronous standby has come closer to the commit. One with a backlog is slow, but not stalled.
    pub since: Instant,
    sent: BTreeMap<i32, Lsn>,
}

impl StalledCommit {
    /// A sender that was not sampled before the lock may serve a synchronous standby.
    fn is_approached(&self, sent: &BTreeMap<i32, Lsn>, senders: &[WalSenderState]) -> bool {
        let is_asynchronous = |pid: i32| senders.iter().any(|sender| sender.pid == pid && sender.sync == "async");
        self.sent
            .iter()
            .any(|(pid, before)| *before < self.lsn && Some(before) < sent.get(pid) && !is_asynchronous(*pid))
    }
}

pub fn lock_fault(server: &LocalPgServer) -> Fault {
    let message = format!("{} cannot be queried, because a system catalog is locked", server.name);
    Fault::new(
        btn::SQL_BLOCKED,
        message,
        "Wait for the VACUUM FULL, REINDEX or LOCK on the primary, or end its session.",
    )
}

/// Returns once the agent's login is seen to wait for a lock. Another user's login may wait for one in its own database.
pub(super) async fn detect_waiting_login(server: &LocalPgServer, context: &ActionContext) -> Result<Fault, Fault> {
    sleep(LOCK_TIMEOUT).await;
    let own = format!(": {} postgres [local] ", server.owner);
    loop {
        let status = server.inspect(context.lookup_timeout()).await?;
        if let Some(login) = status.waiting_logins().find(|login| login.command_line().contains(&own)) {
            WAITING_LOGINS.lock().insert(server.data.clone(), login.clone());
            return Ok(lock_fault(server));
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Fails while an earlier login still waits for a lock. Each such login keeps a connection slot even after its client
/// has left, so further ones would take them all.
pub(super) async fn wait_for_earlier_login(server: &LocalPgServer, context: &ActionContext) -> Result<(), Fault> {
    let Some(login) = WAITING_LOGINS.lock().get(&server.data).cloned() else { return Ok(()) };
    let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
    while server.inspect_process(login.pid).await?.is_some_and(|current| current == login) {
        if started.elapsed() >= LOCK_TIMEOUT || !backoff.pause(context).await {
            return Err(lock_fault(server));
        }
    }
    WAITING_LOGINS.lock().remove(&server.data);
    Ok(())
}

/// Finds a stalled commit without a query. `senders` are those of the last sample.
pub async fn find_stalled_commit(
    server: &LocalPgServer,
    senders: &[WalSenderState],
    context: &ActionContext,
) -> Result<Option<StalledCommit>, Fault> {
    let status = server.inspect(context.lookup_timeout()).await?;
    let mut waiting = status.waiting_commits();
    if let Some(commit) = STALLED_COMMITS.lock().get_mut(&server.data)
        && waiting.contains(&(commit.pid, commit.lsn))
    {
        let sent = status.sender_positions();
        if commit.is_approached(&sent, senders) {
            commit.since = Instant::now();
        }
        commit.sent = sent;
        return Ok(Some(commit.clone()));
    }

    let since = Instant::now();
    while !waiting.is_empty() && since.elapsed() < STALL_THRESHOLD {
        sleep(CHECK_INTERVAL).await;
        let current = server.inspect(context.lookup_timeout()).await?.waiting_commits();
        waiting.retain(|commit| current.contains(commit));
    }
    let Some((pid, lsn)) = waiting.into_iter().max_by_key(|(_, lsn)| *lsn) else { return Ok(None) };
    let commit = StalledCommit { pid, lsn, since, sent: status.sender_positions() };
    STALLED_COMMITS.lock().insert(server.data.clone(), commit.clone());
    Ok(Some(commit))
}

/// Returns once a sample has found a lock after `started`.
async fn wait_for_new_lock(location: &PgServer, context: &ActionContext, started: Instant) {
    loop {
        sleep(CHECK_INTERVAL).await;
        // If the server cannot be found, the caller's work reports that.
        let server = LocalPgServer::find(location, context.lookup_timeout()).await;
        if server.is_ok_and(|server| server.catalog_locked_since() > Some(started)) {
            break;
        }
    }
}

/// Runs `work`, and runs it again if a sample finds a catalog locked meanwhile. It must then use no queries.
pub async fn despite_catalog_lock<T, E, Work: Future<Output = Result<T, E>>>(
    location: &PgServer,
    context: &ActionContext,
    work: impl Fn() -> Work,
) -> Result<T, E> {
    tokio::select! {
        result = work() => return result,
        () = wait_for_new_lock(location, context, Instant::now()) => {}
    }
    work().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_synchronous_standbys_with_a_backlog_approach_a_commit() {
        for (sync, before, now, expected) in [
            ("quorum", 10, 15, true),
            ("quorum", 10, 30, true),
            ("quorum", 10, 10, false),
            ("quorum", 20, 30, false),
            ("async", 10, 15, false),
        ] {
            let commit = StalledCommit { pid: 1, lsn: Lsn(20), since: Instant::now(), sent: [(2, Lsn(before))].into() };
            let sender = WalSenderState { pid: 2, sync: sync.to_owned(), ..WalSenderState::default() };

            let is_approached = commit.is_approached(&[(2, Lsn(now))].into(), &[sender]);
            assert_eq!(is_approached, expected, "{sync} from {before} to {now}");
        }
    }
}
