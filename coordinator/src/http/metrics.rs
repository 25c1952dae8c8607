//! Prometheus metrics for this coordinator and, on the leader, for the groups.
//!
//! A coordinator without quorum reports no group metrics, because its data would be stale. Group metrics are rebuilt
//! every few seconds and only while they are being scraped, so that frequent requests cannot slow down the cluster.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use baton_log::FsyncLatencyStats;
use baton_model::{ids::GroupName, time::Moment};
use baton_platform::tls::ReloadableTlsIdentity;
use baton_status::view::SystemStatusView;
use baton_web::{
    UNCONFIRMED_MAX,
    metrics::{DurationHistogram, MetricDefinition, MetricsWriter, ProcessMetrics},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use self::databases::DatabaseLag;
use crate::{api::operator::OperatorApi, authorization::VisibleGroups, state::definitions};

mod databases;
mod groups;

/// Interval for rebuilding the group metrics.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How many times the group metrics are refreshed after the last scrape. This covers three minutes, which is longer
/// than a typical scrape interval.
const REFRESHES_PER_SCRAPE: u32 = 36;
/// Cached group metrics older than this are not reported.
const MAX_CACHE_AGE: Duration = Duration::from_secs(20);
/// How long the first scrape waits for the group metrics before it responds without them. This is shorter than the time
/// allowed for an HTTP response.
const FIRST_SCRAPE_TIMEOUT: Duration = Duration::from_millis(1_500);

const LEADING: MetricDefinition<0> =
    MetricDefinition::gauge("baton_coordinator_leading", [], "1 if this coordinator is the leader and has quorum.");
const ENTRIES: MetricDefinition<0> =
    MetricDefinition::counter("baton_log_entries_total", [], "Raft log entries that this coordinator has applied.");
const SESSIONS: MetricDefinition<0> =
    MetricDefinition::gauge("baton_sessions", [], "Agents that have a session with this coordinator.");
const UNDELIVERED: MetricDefinition<0> = MetricDefinition::gauge(
    "baton_notices_undelivered",
    [],
    "Notifications that have not been delivered to their channels yet.",
);
const SYNCS: (&str, &str) =
    ("baton_log_sync_duration_seconds", "Time taken to sync Raft log entries to this coordinator's disk.");

/// Produces the Prometheus metrics of this coordinator.
pub struct CoordinatorMetrics {
    operators: OperatorApi,
    tls: Arc<ReloadableTlsIdentity>,
    process: ProcessMetrics,
    cache: watch::Sender<Option<CachedMetrics>>,
    /// The number of remaining refreshes of the group metrics.
    refreshes_left: AtomicU32,
    scraped: Notify,
}

/// The rendered group metrics.
struct CachedMetrics {
    term: u64,
    at: Instant,
    text: String,
}

impl CoordinatorMetrics {
    pub fn new(operators: OperatorApi, tls: Arc<ReloadableTlsIdentity>, started_unix_ms: u64) -> Arc<Self> {
        let (process, cached) = (ProcessMetrics::new(started_unix_ms), watch::Sender::new(None));
        Arc::new(Self {
            operators,
            tls,
            process,
            cache: cached,
            refreshes_left: AtomicU32::new(0),
            scraped: Notify::new(),
        })
    }

    /// Renders all metrics.
    pub async fn render(&self) -> String {
        let term = self.confirmed_leader_term();
        let mut page = MetricsWriter::default();
        self.process.write_metrics(&mut page, &self.tls.identity().to_string(), self.tls.certificate_ends_unix_s());
        let (log, sessions) = (&self.operators.log, self.operators.sessions.hosts().len());
        let undelivered = term.and_then(|_| self.operators.notifier.undelivered());
        write_coordinator_metrics(
            &mut page,
            term.is_some(),
            log.status().applied_index,
            sessions,
            undelivered,
            &log.sync_times(),
        );
        if let Some(term) = term {
            self.refreshes_left.store(REFRESHES_PER_SCRAPE, Ordering::Relaxed);
            self.scraped.notify_one();
            let is_fresh = |cached: &CachedMetrics| cached.term == term && cached.at.elapsed() < MAX_CACHE_AGE;
            let mut cached = self.cache.subscribe();
            let fresh =
                timeout(FIRST_SCRAPE_TIMEOUT, cached.wait_for(|cached| cached.as_ref().is_some_and(is_fresh))).await;
            if let Ok(Ok(cached)) = fresh {
                cached.iter().for_each(|cached| page.append(&cached.text));
            }
        }
        page.into_text()
    }

    /// Refreshes the group metrics while they are being scraped, until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.refresh() => {}
            }
        }
    }

    async fn refresh(&self) {
        let Some(term) = self.confirmed_leader_term().filter(|_| self.refreshes_left.load(Ordering::Relaxed) > 0)
        else {
            return self.scraped.notified().await;
        };
        self.refreshes_left.fetch_sub(1, Ordering::Relaxed);
        let at = Instant::now();
        let text = self.operators.with_status(&VisibleGroups::default(), |status| self.render_groups(&status)).await;
        self.cache.send_replace(Some(CachedMetrics { term, at, text }));
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }

    /// The current term, if this coordinator is the leader and a quorum has confirmed that recently.
    fn confirmed_leader_term(&self) -> Option<u64> {
        let leadership = self.operators.log.leadership().borrow().clone();
        let is_confirmed = self.operators.log.quorum_confirmation_age().is_some_and(|ago| ago < UNCONFIRMED_MAX);
        (leadership.ready && is_confirmed).then_some(leadership.term)
    }

    fn render_groups(&self, status: &SystemStatusView) -> String {
        let mut page = MetricsWriter::default();
        groups::write_metrics(&mut page, status);
        let lags: Vec<DatabaseLag> =
            status.groups.iter().flat_map(|group| self.lags(&group.name, status.cluster.now)).collect();
        databases::write_metrics(&mut page, &lags);
        page.into_text()
    }

    /// Returns the replication lag of the group's standbys, according to the latest replication status that their hosts
    /// reported.
    fn lags(&self, name: &GroupName, now: Moment) -> Vec<DatabaseLag> {
        let group = self.operators.stored_group(name);
        let read = group.and_then(|group| Some((definitions::group_of(&group).ok()?, group.primary)));
        let Some((definition, primary)) = read else { return Vec::new() };
        databases::lags(&definition, &primary, &self.operators.sampler.samples(name), now)
    }
}

/// Writes this coordinator's own metrics. On the leader, `undelivered` is the number of pending notifications.
fn write_coordinator_metrics(
    page: &mut MetricsWriter,
    is_leader: bool,
    entries: u64,
    sessions: usize,
    undelivered: Option<usize>,
    syncs: &FsyncLatencyStats,
) {
    page.write_value(&LEADING, Some(f64::from(is_leader)));
    page.write_value(&ENTRIES, Some(entries as f64));
    page.write_value(&SESSIONS, Some(sessions as f64));
    page.write_value(&UNDELIVERED, undelivered.map(|notices| notices as f64));
    let within = syncs.buckets.iter().map(|(end, count)| (end.as_secs_f64(), *count)).collect();
    let durations = DurationHistogram { buckets: within, count: syncs.count, seconds: syncs.total.as_secs_f64() };
    page.write_histogram(SYNCS.0, SYNCS.1, &durations);
}

#[cfg(test)]
mod tests;
