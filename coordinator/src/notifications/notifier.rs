//! Records alerts that stay active long enough, and delivers each channel's pending notifications.
//!
//! The Raft log determines which notifications are pending ([`baton_engine::notifications`]). A delivery is recorded in
//! the log only after the notification was sent. If the leader changes in between, the next leader resends the
//! notification under the same id. A slow channel does not block other channels or any other task.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use baton_engine::{
    command::{DeliveredNotification, LogCommand},
    notifications::{self, AlertChanges, AlertTracker, PendingNotification},
};
use baton_log::RaftLog;
use baton_model::{
    ids::ChannelName,
    notifications::{AlertNotification, NotificationConfig},
    outcome::Fault,
    parse::parse_notices,
};
use baton_platform::supervisor::spawn_child;
use baton_proto::v1::{TryChannelRequest, coordinators_client::CoordinatorsClient};
use baton_status::{
    alert::Alert,
    view::{ExternalMonitorHeartbeatView, FailingNotificationChannelView, NotificationTestResultView},
};
use futures::future::join_all;
use tokio::time::Instant;
use tonic::Code;

use self::channel_state::{ChannelDeliveryState, FAILURE_THRESHOLD};
use crate::{
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation},
    notifications::delivery::NotificationSender,
    peers::clients::PeerClients,
    proposer::RaftProposer,
    state::{passwords::StoredPasswords, replica::StateReplica},
};

mod channel_state;

/// Interval between checks for pending notifications.
const DELIVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between scans for new and resolved alerts. A scan reads every group and can be slow. The notifier
/// then waits ten times as long as the scan took, up to `MAX_SCAN_INTERVAL`.
const MIN_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum interval between alert scans. The interval is capped because scans are slow when a coordinator is down, and
/// that is when alerts are most urgent.
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum notifications batched into one human-readable message.
const MAX_BATCH_SIZE: usize = 20;
/// If a majority has not confirmed this coordinator as leader for this long, it may no longer be the leader.
const MAX_QUORUM_AGE: Duration = Duration::from_secs(15);
/// Retry delay after a failed liveness ping.
const PING_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long to wait for a peer coordinator to report the result of a test notification. It exceeds the time limit of
/// the test itself.
const PEER_TEST_TIMEOUT: Duration = Duration::from_secs(22);

/// Provides the open alerts, as `baton status` shows them.
#[async_trait]
pub trait AlertSource: Send + Sync {
    async fn alerts(&self) -> Vec<Alert>;

    /// The alerts to send. One of them may stand for several.
    async fn notified_alerts(&self) -> Vec<Alert> {
        self.alerts().await
    }

    /// Returns the keys of alerts that must stay open for now, because no health check result has arrived yet for the
    /// affected components.
    async fn unverified_keys(&self) -> BTreeSet<String>;
}

/// Records alerts and delivers notifications. Clones share state.
#[derive(Clone)]
pub struct AlertNotifier {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sender: NotificationSender,
    local_name: String,
    /// `None` in a test without other coordinators.
    peers: Option<PeerClients>,
    passwords: StoredPasswords,
    term_state: Arc<Mutex<NotificationDeliveryState>>,
}

/// The notifier's alert tracking and delivery state. It is discarded when the leader term ends.
#[derive(Default)]
struct NotificationDeliveryState {
    term: u64,
    alert_tracker: AlertTracker,
    last_scan: Option<(Instant, Duration)>,
    /// The last parsed notifications file, with its revision.
    file: Option<(u64, Option<Arc<NotificationConfig>>)>,
    channels: BTreeMap<ChannelName, ChannelDeliveryState>,
    /// When the next liveness ping is due.
    next_ping_at: Option<Instant>,
    alive: ExternalMonitorHeartbeatView,
}

impl NotificationDeliveryState {
    /// Whether this leader term and this notifications file are still current.
    fn is_current(&self, term: u64, file: &Arc<NotificationConfig>) -> bool {
        let known = self.file.as_ref().and_then(|(_, known)| known.as_ref());
        self.term == term && known.is_some_and(|known| Arc::ptr_eq(known, file))
    }
}

/// Records alerts and sends notifications while this coordinator leads.
pub struct AlertNotifierTask {
    pub notifier: AlertNotifier,
    pub alert_source: Arc<dyn AlertSource>,
}

impl LeaderTask for AlertNotifierTask {
    const NAME: &'static str = "notifications";
    const INTERVAL: Duration = DELIVERY_INTERVAL;
    type TermState = ();

    async fn tick(&mut self, LeaderTaskActivation { term, .. }: LeaderTaskActivation, _: &mut ()) -> Duration {
        let notifier = &self.notifier;
        let Some(file) = notifier.current_config() else { return Self::INTERVAL };
        if notifier.is_scan_due() {
            let started = Instant::now();
            notifier.record_alerts(&file, self.alert_source.as_ref()).await;
            notifier.lock().last_scan = Some((Instant::now(), started.elapsed()));
        }
        notifier.deliver_pending(term, &file);
        notifier.send_liveness_ping(term, &file);
        Self::INTERVAL
    }

    fn reset(&mut self, term: Option<u64>) {
        *self.notifier.lock() =
            NotificationDeliveryState { term: term.unwrap_or_default(), ..NotificationDeliveryState::default() };
    }
}

impl AlertNotifier {
    pub fn new(
        log: RaftLog<StateReplica>,
        proposer: RaftProposer,
        sender: NotificationSender,
        local_name: String,
    ) -> Self {
        Self {
            log,
            proposer,
            sender,
            local_name,
            peers: None,
            passwords: StoredPasswords::default(),
            term_state: Arc::default(),
        }
    }

    /// Sets the clients for the other coordinators. They are used to make every coordinator send its own test
    /// notification when a channel is tested.
    pub fn with_peers(self, peers: PeerClients) -> Self {
        Self { peers: Some(peers), ..self }
    }

    fn lock(&self) -> MutexGuard<'_, NotificationDeliveryState> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// The most recently applied notifications file. `None` if notifications are not configured.
    fn current_config(&self) -> Option<Arc<NotificationConfig>> {
        let source = self.log.with(|replica| {
            let notices = replica.state.notices.as_ref()?;
            Some((notices.revision, notices.source.clone()))
        });
        let (revision, source) = source?;
        let mut term_state = self.lock();
        if term_state.file.as_ref().is_none_or(|(known, _)| *known != revision) {
            let read = parse_notices(&source.path, &source.text).map(Arc::new);
            if let Err(faults) = &read {
                let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
                tracing::error!(
                    "BTN-0247 no notifications will be sent: this version cannot parse the notifications file: {}",
                    faults.join("; ")
                );
            }
            term_state.file = Some((revision, read.ok()));
            // Discard the channel state of the old file, so that a corrected channel is tried immediately.
            term_state.channels.clear();
            (term_state.next_ping_at, term_state.alive) = (None, ExternalMonitorHeartbeatView::default());
        }
        term_state.file.as_ref().and_then(|(_, file)| file.clone())
    }

    fn is_scan_due(&self) -> bool {
        self.lock().last_scan.is_none_or(|(at, took)| at.elapsed() >= scan_delay(took))
    }

    /// Records the alerts that were raised or resolved since the last scan.
    async fn record_alerts(&self, file: &NotificationConfig, alert_source: &dyn AlertSource) {
        let alerts = &alert_source.notified_alerts().await;
        let now = self.proposer.now();
        let recorded = self.log.with(|replica| {
            let notices = replica.state.notices.as_ref()?;
            Some((notices.noted.clone(), notifications::expired_alerts(&replica.state, &file.channels, now)))
        });
        let Some((recorded, forgotten)) = recorded else { return };
        let AlertChanges { raised: started, resolved: mut ended } =
            self.lock().alert_tracker.update(alerts, &recorded, now);
        if !ended.is_empty() {
            let unverified = alert_source.unverified_keys().await;
            ended.retain(|key| !unverified.contains(key));
        }
        if started.is_empty() && ended.is_empty() && forgotten.is_empty() {
            return;
        }
        let command = LogCommand::NoteMatters { begun: started, ended, forgotten };
        if let Err(error) = self.proposer.propose_own("", command).await {
            tracing::debug!(%error, "failed to record alert changes; the next scan will retry");
        }
    }

    /// Sends the next pending notifications to each idle channel.
    fn deliver_pending(&self, term: u64, file: &Arc<NotificationConfig>) {
        let now = self.proposer.now();
        for (name, channel) in &file.channels {
            let (failed, unrecorded) = {
                let term_state = self.lock();
                let channel_state = term_state.channels.get(name);
                if channel_state.is_some_and(|channel_state| !channel_state.is_idle(Instant::now())) {
                    continue;
                }
                channel_state.map_or_else(Default::default, |channel_state| {
                    (channel_state.failures, channel_state.unrecorded.clone())
                })
            };
            let pending = self.log.with(|replica| {
                notifications::pending_notifications(&replica.state, &file.notices, name, channel, now)
            });
            let (delivered, pending): (Vec<PendingNotification>, Vec<PendingNotification>) =
                pending.into_iter().partition(|pending| unrecorded.contains(&pending.delivered));
            if pending.is_empty() && delivered.is_empty() {
                continue;
            }
            self.lock().channels.entry(name.clone()).or_default().busy = true;
            let (notifier, file, name) = (self.clone(), file.clone(), name.clone());
            if pending.is_empty() {
                let delivered: Vec<DeliveredNotification> =
                    delivered.into_iter().map(|pending| pending.delivered).collect();
                spawn_child(async move { notifier.retry_record_delivery(term, &file, &name, delivered).await });
                continue;
            }
            // Start at a different notification after each failure, so that one rejected notification does not block
            // the others.
            let first = failed as usize % pending.len();
            let batch_size = if channel.supports_batching() { MAX_BATCH_SIZE } else { 1 };
            let pending: Vec<PendingNotification> = pending.into_iter().skip(first).take(batch_size).collect();
            spawn_child(async move { notifier.send(term, &file, &name, pending).await });
        }
    }

    async fn send(
        &self,
        term: u64,
        file: &Arc<NotificationConfig>,
        name: &ChannelName,
        pending: Vec<PendingNotification>,
    ) {
        let Some(channel) = file.channels.get(name) else { return };
        let complete = |PendingNotification { mut notification, delivered }| {
            notification.link = file.link_to(&notification);
            self.passwords.collect(&self.log, notification.group.as_ref()).mask().mask_text(&mut notification.message);
            (notification, delivered)
        };
        let (notices, delivered): (Vec<AlertNotification>, Vec<DeliveredNotification>) =
            blocking::run_queued(|| pending.into_iter().map(complete).unzip()).await;
        {
            let mut term_state = self.lock();
            if term_state.is_current(term, file) {
                term_state.channels.entry(name.clone()).or_default().record_attempt(self.proposer.now());
            }
        }
        let sent = self.sender.send(channel, &notices).await;
        let unrecorded = if sent.is_ok() { self.record_delivery(name, delivered).await } else { Vec::new() };
        let mut term_state = self.lock();
        if !term_state.is_current(term, file) {
            return;
        }
        let channel_state = term_state.channels.entry(name.clone()).or_default();
        channel_state.unrecorded.extend(unrecorded);
        match sent {
            Ok(()) => channel_state.record_success(),
            Err(error) => {
                channel_state.record_failure(&error, Instant::now());
                if channel_state.failures == FAILURE_THRESHOLD {
                    tracing::warn!(channel = %name, "notification channel is failing: {error}");
                }
            }
        }
    }

    /// Records in the Raft log that a channel accepted these notifications. Returns the notifications that could not be
    /// recorded. The caller keeps them in memory, so that this leader does not resend them.
    async fn record_delivery(
        &self,
        name: &ChannelName,
        delivered: Vec<DeliveredNotification>,
    ) -> Vec<DeliveredNotification> {
        let command = LogCommand::RecordTold { channel: name.clone(), taken: delivered.clone() };
        match self.proposer.propose_own("", command).await {
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!(%error, channel = %name, "notification was delivered, but the delivery is not recorded yet");
                delivered
            }
        }
    }

    async fn retry_record_delivery(
        &self,
        term: u64,
        file: &Arc<NotificationConfig>,
        name: &ChannelName,
        delivered: Vec<DeliveredNotification>,
    ) {
        let unrecorded = self.record_delivery(name, delivered).await;
        let mut term_state = self.lock();
        if term_state.is_current(term, file) {
            let channel_state = term_state.channels.entry(name.clone()).or_default();
            (channel_state.busy, channel_state.unrecorded) = (false, unrecorded);
        }
    }

    /// Sends a liveness ping to the external monitor when one is due. A leader that is cut off from the quorum sends
    /// none, even if it still considers itself the leader.
    fn send_liveness_ping(&self, term: u64, file: &Arc<NotificationConfig>) {
        let Some(every) = file.alive.as_ref().map(|alive| alive.every.to_std()) else { return };
        let has_quorum = self.log.quorum_confirmation_age().is_some_and(|ago| ago < MAX_QUORUM_AGE);
        let mut term_state = self.lock();
        if !has_quorum || term_state.next_ping_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        term_state.next_ping_at = Some(Instant::now() + every);
        let (notifier, file) = (self.clone(), file.clone());
        spawn_child(async move {
            let Some(alive) = &file.alive else { return };
            let result = notifier.sender.send_ping(&alive.url).await;
            let now = notifier.proposer.now();
            let mut term_state = notifier.lock();
            if !term_state.is_current(term, &file) {
                return;
            }
            match result {
                Ok(()) => term_state.alive = ExternalMonitorHeartbeatView { at: Some(now), why: None },
                Err(error) => {
                    tracing::warn!("liveness ping failed: {error}");
                    term_state.alive.why = Some(error.to_string());
                    let delay = error.retry_after.unwrap_or_default().max(PING_RETRY_DELAY);
                    term_state.next_ping_at = Some(Instant::now() + every.min(delay));
                }
            }
        });
    }

    pub fn alive(&self) -> ExternalMonitorHeartbeatView {
        self.lock().alive.clone()
    }

    /// Makes every coordinator send a test notification from its own host, because any of them may become the leader.
    /// `notices` is the text of the notifications file.
    pub async fn test_channel(&self, notices: &str, channel: &str) -> Vec<NotificationTestResultView> {
        let peers = self.peers.as_ref().map(PeerClients::all).unwrap_or_default();
        let requests = peers.into_iter().map(|peer| async move {
            let mut client = CoordinatorsClient::new(peer.channel());
            let message = TryChannelRequest { notices: notices.to_owned(), channel: channel.to_owned() };
            let mut request = tonic::Request::new(message);
            request.set_timeout(PEER_TEST_TIMEOUT);
            let response = tokio::time::timeout(PEER_TEST_TIMEOUT, client.try_channel(request)).await;
            let fault = match response {
                Ok(Ok(reply)) if peer.has_expected_identity() => {
                    let payload = reply.into_inner().fault;
                    let read = |payload: &[u8]| {
                        serde_json::from_slice(payload).unwrap_or_else(|_| peer_test_error("sent an invalid response"))
                    };
                    (!payload.is_empty()).then(|| read(&payload))
                }
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    Some(peer_test_error("runs an older version"))
                }
                Ok(Err(status)) => Some(peer_test_error(&format!("did not respond: {}", status.message()))),
                Ok(Ok(_)) => Some(peer_test_error("is not the one that responds at its address")),
                Err(_) => Some(peer_test_error("did not respond")),
            };
            NotificationTestResultView { coordinator: peer.name, fault }
        });
        let own = self.sender.test_channel(notices, channel, &self.local_name);
        let (own, others) = futures::join!(own, join_all(requests));
        let own = NotificationTestResultView { coordinator: self.local_name.clone(), fault: own.err() };
        let mut results: Vec<NotificationTestResultView> = others.into_iter().chain([own]).collect();
        results.sort_by(|a, b| a.coordinator.cmp(&b.coordinator));
        results
    }

    /// The number of undelivered notifications. `None` if notifications are not configured.
    pub fn undelivered(&self) -> Option<usize> {
        let (file, now) = (self.current_config()?, self.proposer.now());
        let pending = |replica: &StateReplica| {
            let channels = file.channels.iter();
            channels
                .map(|(name, channel)| {
                    notifications::pending_notifications(&replica.state, &file.notices, name, channel, now).len()
                })
                .sum()
        };
        Some(self.log.with(pending))
    }

    /// The failing channels, for display in the status.
    pub fn failing_channels(&self) -> Vec<FailingNotificationChannelView> {
        let now = self.proposer.now();
        let view = |(name, channel_state): (&ChannelName, &ChannelDeliveryState)| {
            let (since, reason) = channel_state.failure(now, Instant::now())?;
            Some(FailingNotificationChannelView { channel: name.clone(), since, why: reason })
        };
        self.lock().channels.iter().filter_map(view).collect()
    }
}

/// The delay until the next alert scan, given the duration of the last one.
fn scan_delay(took: Duration) -> Duration {
    (took * 10).clamp(MIN_SCAN_INTERVAL, MAX_SCAN_INTERVAL)
}

/// Builds the error for a peer coordinator that did not send the requested test notification.
fn peer_test_error(problem: &str) -> Fault {
    Fault::new(
        btn::TEST_NOT_SENT,
        format!("cannot send the test notification: the coordinator {problem}."),
        "Upgrade or repair that coordinator. While it is the leader, notifications may not be delivered.",
    )
}

#[cfg(test)]
mod tests;
