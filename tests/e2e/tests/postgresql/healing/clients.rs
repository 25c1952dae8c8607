//! Clients that try to commit on every server all the time, and record each acknowledgement.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::postgresql::PostgresServer;
use baton_test_kit::poll::poll_until;
use tokio::{
    runtime::Runtime,
    time::{sleep, timeout},
};
use tokio_postgres::{Client, SimpleQueryMessage};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// After this time without a response, a client continues on a new connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The old connection stays open this long, because a late acknowledgement is the most likely one to be wrong.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub struct AcknowledgedCommit {
    pub id: i64,
    pub host: usize,
    /// False if the client connected through a route.
    pub is_direct: bool,
    pub timeline: u32,
    pub sent: Instant,
    pub acknowledged: Instant,
}

/// The clients run until their runtime is dropped. Commits through a route count in the checks for lost commits and
/// split brain, but not for the current writer or for outages.
#[derive(Clone, Default)]
pub struct WriteClients {
    next_id: Arc<AtomicI64>,
    /// Identify the server behind a route.
    data_directories: Arc<[PathBuf]>,
    /// In the order of acknowledgement.
    commits: Arc<Mutex<Vec<AcknowledgedCommit>>>,
    /// The last failure of a direct write on each host.
    failures: Arc<Mutex<BTreeMap<usize, (Instant, String)>>>,
}

impl WriteClients {
    pub fn start(runtime: &Runtime, servers: &[PostgresServer]) -> Self {
        let clients = Self { data_directories: servers.iter().map(PostgresServer::data).collect(), ..Self::default() };
        for (host, server) in servers.iter().enumerate() {
            runtime.spawn(clients.clone().write_forever(host, server.clone()));
        }
        clients
    }

    async fn write_forever(self, host: usize, server: PostgresServer) {
        let connect = || async {
            let client = server.client().await?;
            // Keep the rejected writes out of a standby's log.
            client.batch_execute("SET log_min_messages = fatal").await?;
            anyhow::Ok(Arc::new(client))
        };
        loop {
            let connected = timeout(RESPONSE_TIMEOUT, connect()).await;
            if let Some(client) = connected.ok().and_then(|result| self.record_failure(host, result)) {
                while self.record_failure(host, (!client.is_closed()).then_some(()).context("disconnected")).is_some() {
                    let (clients, client) = (self.clone(), client.clone());
                    let commit = async move {
                        let result = timeout(LATE_RESPONSE_TIMEOUT, clients.commit(&client, Some(host))).await;
                        clients.record_failure(host, result.unwrap_or_else(|_| bail!("the commit hangs")))
                    };
                    if timeout(RESPONSE_TIMEOUT, tokio::spawn(commit)).await.is_err() {
                        break;
                    }
                    sleep(WRITE_INTERVAL).await;
                }
            }
            sleep(RECONNECT_INTERVAL).await;
        }
    }

    fn record_failure<T>(&self, host: usize, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            let failure = (Instant::now(), format!("{error:#}"));
            self.failures.lock().unwrap_or_else(PoisonError::into_inner).insert(host, failure);
        }
        result.ok()
    }

    /// Fails if the host has refused or closed a connection after `since`, or a commit there has failed or hung.
    pub fn check_no_failure(&self, host: usize, since: Instant) -> Result<()> {
        match self.failures.lock().unwrap_or_else(PoisonError::into_inner).get(&host) {
            Some((time, error)) if *time > since => bail!("a write failed after {:.1?}: {error}", *time - since),
            _ => Ok(()),
        }
    }

    /// Commits a row, and records the acknowledgement. `direct_host` is `None` for a connection through a route.
    pub async fn commit(&self, client: &Client, direct_host: Option<usize>) -> Result<()> {
        let (id, sent) = (self.next_id.fetch_add(1, Ordering::Relaxed), Instant::now());
        let sql = format!(
            "INSERT INTO commits VALUES ({id}) \
             RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8), current_setting('data_directory')"
        );
        // A simple query returns only after the commit, whereas a row can arrive before it.
        let messages = client.simple_query(&sql).await?;
        let row = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some((u32::from_str_radix(row.get(0)?, 16).ok()?, Path::new(row.get(1)?))),
            _ => None,
        });
        let (timeline, data) = row.expect("the insert returns the timeline and the data directory");
        let host = direct_host.or_else(|| self.data_directories.iter().position(|known| known == data));
        let (host, is_direct) = (host.expect("a server of the group"), direct_host.is_some());
        self.commits().push(AcknowledgedCommit { id, host, is_direct, timeline, sent, acknowledged: Instant::now() });
        Ok(())
    }

    fn last_direct_commit(&self) -> Option<AcknowledgedCommit> {
        self.commits().iter().rfind(|commit| commit.is_direct).copied()
    }

    fn commits(&self) -> MutexGuard<'_, Vec<AcknowledgedCommit>> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn acknowledgements(&self) -> Vec<AcknowledgedCommit> {
        self.commits().clone()
    }

    /// Returns the host that has just acknowledged a commit, if any.
    pub fn current_writer(&self) -> Option<usize> {
        self.last_direct_commit().filter(|commit| commit.sent.elapsed() < RESPONSE_TIMEOUT).map(|commit| commit.host)
    }

    /// Waits for the acknowledgement of a commit that was sent after `since`, and returns its host.
    pub fn wait_for_commit(&self, since: Instant, limit: Duration) -> Result<usize> {
        poll_until(limit, "acknowledged commit", || self.writer_since(since))
    }

    /// Returns the host of the last acknowledged commit, if that was sent after `since`.
    pub fn writer_since(&self, since: Instant) -> Result<usize> {
        let last = self.last_direct_commit().filter(|commit| commit.sent > since);
        last.map(|commit| commit.host).context("no server acknowledges commits")
    }

    /// Returns the longest time without an acknowledgement between `since` and now.
    pub fn longest_outage(&self, since: Instant) -> Duration {
        longest_gap(since, self.commits().iter().filter(|commit| commit.is_direct).map(|commit| commit.acknowledged))
    }

    /// Checks the commits so far for a second writer, and then accepts the loss of those that a dead host acknowledged.
    pub fn accept_loss_of(&self, host: usize) -> Result<()> {
        self.check_single_writer()?;
        self.commits().retain(|commit| commit.host != host);
        Ok(())
    }

    /// Checks that two servers never acknowledged commits at the same time. Each timeline must have one server, and
    /// once it has acknowledged a commit, no earlier timeline may acknowledge a commit that was sent afterwards.
    pub fn check_single_writer(&self) -> Result<()> {
        let mut first_commits = BTreeMap::new();
        for commit in self.acknowledgements() {
            let first = *first_commits.entry(commit.timeline).or_insert(commit);
            ensure!(first.host == commit.host, "split brain on one timeline: {first:?} and {commit:?}");
            for (_, newer) in first_commits.range(commit.timeline + 1..) {
                ensure!(commit.sent < newer.acknowledged, "split brain: {commit:?} was sent after {newer:?}");
            }
        }
        Ok(())
    }
}

/// Returns the longest time between `since` and now that contains none of the ascending `times`.
pub fn longest_gap(since: Instant, times: impl Iterator<Item = Instant>) -> Duration {
    let times: Vec<Instant> =
        [since].into_iter().chain(times.filter(|time| *time >= since)).chain([Instant::now()]).collect();
    times.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0])).max().unwrap_or_default()
}

/// Checks that every acknowledged commit is among the `stored` ids.
pub fn check_no_loss(acknowledged: &[AcknowledgedCommit], stored: &BTreeSet<i64>) -> Result<()> {
    let lost: Vec<_> = acknowledged.iter().filter(|commit| !stored.contains(&commit.id)).collect();
    if let Some(first) = lost.first() {
        bail!("{} acknowledged commits are lost; the first is {first:?}", lost.len());
    }
    Ok(())
}

/// Builds a history from each commit's host, timeline, and the milliseconds at which it was sent and acknowledged.
fn clients_with(commits: &[(usize, u32, u64, u64)]) -> WriteClients {
    let (clients, start) = (WriteClients::default(), Instant::now());
    let at = |ms| start + Duration::from_millis(ms);
    clients.commits().extend(commits.iter().zip(0..).map(|(&(host, timeline, sent, acknowledged), id)| {
        AcknowledgedCommit { id, host, is_direct: true, timeline, sent: at(sent), acknowledged: at(acknowledged) }
    }));
    clients
}

#[test]
fn checker_detects_two_writers() {
    let check = |commits| clients_with(commits).check_single_writer();
    assert!(check(&[(0, 1, 0, 1), (1, 1, 2, 3)]).is_err(), "two servers on one timeline");
    assert!(check(&[(0, 1, 0, 1), (1, 2, 2, 3), (0, 1, 4, 5)]).is_err(), "the old primary still commits");
    assert!(check(&[(1, 3, 0, 1), (0, 1, 2, 3)]).is_err(), "an earlier timeline starts to commit");
    check(&[(0, 1, 0, 1), (1, 2, 3, 4), (0, 1, 2, 5)]).expect("a late response is not a second writer");
}

#[test]
fn checker_detects_lost_commit() {
    let acknowledged = clients_with(&[(0, 1, 0, 1), (0, 1, 2, 3), (1, 2, 4, 5)]).acknowledgements();
    assert!(check_no_loss(&acknowledged, &[0, 2, 3].into()).is_err());
    check_no_loss(&acknowledged, &[0, 1, 2, 3].into()).expect("an unacknowledged commit may be stored");
}
