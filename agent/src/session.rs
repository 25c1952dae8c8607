//! Coordinator sessions: the agent opens one to each coordinator, and reconnects whenever it closes.
//!
//! A session only transports messages: it parses incoming ones, passes them to the executor, and sends the responses.
//! Each session has its own tokio task, so a slow coordinator does not delay the others.
//!
//! The [`MtlsConnector`] accepts only a server whose certificate names `baton://coordinator/...`. The coordinator's
//! first message, `Welcome`, is rejected if it gives a different name than the certificate.

use std::{path::PathBuf, sync::Arc, time::Duration};

use baton_model::{
    action::Action,
    assignment::{PROBE_TRIAL, RoleAssignmentList},
    discovery::DISCOVER_CHECK,
    ids::GroupName,
    outcome::Fault,
    time::TimeSpan,
};
use baton_platform::{
    address::HostPort,
    backoff::{Backoff, BackoffOptions},
    clock::Clock,
    random::RandomSource,
    tls::{ConnectedCoordinatorName, MtlsConnector},
};
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, to_agent::Message as Down,
};
use baton_wire::{
    agent as wire, assignment, host_resources,
    length::{FROM_AGENT_BYTES_MAX, TO_AGENT_BYTES_MAX},
};
use btn::ErrorCodeClass;
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{
    assignments,
    executor::{ExecutorHandle, ExecutorRequest, OUTBOUND_CAPACITY, ReadOnlyQueryKind},
    session::revoked_coordinators::RevokedCoordinators,
    state::{
        role_confirmations::RoleConfirmations,
        shared_state::{HostStateChangeCounters, SharedHostState},
    },
    system::resources::HostResourceGauge,
};

mod heartbeats;
pub mod discovery;
mod files;
pub mod revoked_coordinators;

use discovery::CoordinatorAddressBook;
use heartbeats::HeartbeatTracker;

/// Timeout for the coordinator's `Welcome` message.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);
/// The session is closed after this many heartbeat periods without a message from the coordinator.
const HEARTBEATS_MISSED_MAX: u32 = 5;
/// Delay before retrying an address that leads to a coordinator which already has a session through another address.
const DUPLICATE_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Interval for resending the health of all components, in case a coordinator has lost it.
const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Configuration and state shared by all coordinator sessions.
#[derive(Clone)]
pub struct CoordinatorSessionOptions {
    pub connector: MtlsConnector,
    pub clock: Arc<dyn Clock>,
    pub random: RandomSource,
    pub backoff: BackoffOptions,
    /// The cluster's name from the configuration. Empty if it has none.
    pub cluster: String,
    /// An identifier for this agent process. It changes on each restart.
    pub boot: String,
    /// The longest period between heartbeats, even if a coordinator asks for a longer one.
    pub heartbeat_max: Duration,
    pub state_directory: PathBuf,
    pub host_state: SharedHostState,
    /// When the coordinators last confirmed this host's roles. Heartbeat responses update this, and the HTTP endpoints
    /// for load balancers read it.
    pub confirmations: RoleConfirmations,
    /// Reads this host's free memory and load, which heartbeats report.
    pub gauge: HostResourceGauge,
    /// The addresses of the coordinators.
    pub directory: CoordinatorAddressBook,
    /// The coordinators whose certificates are revoked.
    pub revoked_coordinators: RevokedCoordinators,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEndReason {
    #[error("{}", status.message())]
    Status {
        #[from]
        status: tonic::Status,
    },
    #[error("the coordinator closed the stream")]
    Stream,
    #[error("timed out waiting for the {0}")]
    Timeout(&'static str),
    #[error("the first message was not Welcome")]
    NotWelcome,
    #[error(
        "the coordinator identifies as {claimed:?}, but its certificate is for {certified:?}; it is misconfigured \
         or its host is compromised"
    )]
    Impostor { claimed: String, certified: String },
    #[error(transparent)]
    Malformed(#[from] wire::MalformedMessage),
    #[error("the coordinator stopped reading messages")]
    Slow,
    #[error("the executor has stopped")]
    Executor,
    #[error("no heartbeat response for longer than the lease duration; incoming messages may be stale")]
    Stale,
}

impl SessionEndReason {
    /// A working connection is kept, because a new one needs a name server.
    fn needs_new_connection(&self) -> bool {
        match self {
            // It may still use a certificate that has since been replaced.
            Self::Status { status } => matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied),
            // After a partition, TCP's backoff can keep it silent for as long again as the partition has lasted.
            Self::Timeout(_) => true,
            Self::Stream
            | Self::NotWelcome
            | Self::Impostor { .. }
            | Self::Malformed(_)
            | Self::Slow
            | Self::Executor
            | Self::Stale => false,
        }
    }
}

/// Maintains a session to this address, reconnecting until the token is cancelled.
pub async fn maintain_session(
    options: CoordinatorSessionOptions,
    address: HostPort,
    executor: ExecutorHandle,
    stop: CancellationToken,
) {
    let connect = || {
        let (channel, peer) = options.connector.channel_and_peer(&address);
        let client = AgentSessionsClient::new(channel)
            .max_decoding_message_size(TO_AGENT_BYTES_MAX)
            .max_encoding_message_size(FROM_AGENT_BYTES_MAX);
        (client, peer)
    };
    let (mut client, mut peer) = connect();
    let mut backoff = Backoff::new(options.backoff);
    let mut last_logged = String::new();
    loop {
        let is_duplicate = tokio::select! {
            () = stop.cancelled() => return,
            is_duplicate = options.directory.is_connected_elsewhere(&options.connector, &address) => is_duplicate,
        };
        if is_duplicate {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(DUPLICATE_RETRY_INTERVAL) => {}
            }
            continue;
        }
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            ended = run_session(&options, &address, &mut client, &peer, &executor, &mut backoff) => ended,
        };
        if ended.needs_new_connection() {
            (client, peer) = connect();
        }
        let wait = backoff.next(&options.random);
        // Log the first failure as a warning and later ones at debug level, so that a long coordinator outage does not
        // flood the log. An authentication error is logged whenever its reason changes.
        let reason = ended.to_string();
        let is_rejection = reason.split(' ').next().is_some_and(|code| ErrorCodeClass::Identity.contains(code));
        if backoff.failures() <= 1 || (is_rejection && reason != last_logged) {
            tracing::warn!(%address, %reason, "no session with the coordinator; retrying");
            last_logged = reason;
        } else {
            tracing::debug!(%address, reason = %ended, ?wait, "no session with the coordinator");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Runs one session, from `Hello` until it closes.
async fn run_session(
    options: &CoordinatorSessionOptions,
    address: &HostPort,
    client: &mut AgentSessionsClient<tonic::transport::Channel>,
    peer: &ConnectedCoordinatorName,
    executor: &ExecutorHandle,
    backoff: &mut Backoff,
) -> SessionEndReason {
    let (up, messages) = mpsc::channel(OUTBOUND_CAPACITY);
    let hello = pb::Hello {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boot: options.boot.clone(),
        cluster: options.cluster.clone(),
    };
    let hello_ms = options.clock.boot_ms();
    up.try_send(pb::FromAgent { message: Some(Up::Hello(hello)) }).expect("the channel is new and empty");
    let opened = async {
        let mut down = client.session(ReceiverStream::new(messages)).await?.into_inner();
        match down.message().await?.and_then(|message| message.message) {
            Some(Down::Welcome(welcome)) => Ok((down, welcome)),
            _ => Err(SessionEndReason::NotWelcome),
        }
    };
    let (down, welcome) = match tokio::time::timeout(WELCOME_TIMEOUT, opened).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(ended)) => return ended,
        Err(_) => return SessionEndReason::Timeout("Welcome"),
    };
    if let Err(impostor) = check_name(&welcome.coordinator, peer) {
        tracing::warn!(reason = %impostor, "rejected a coordinator");
        return impostor;
    }
    backoff.reset();
    let _present = options.directory.mark_connected(&welcome.coordinator, address);
    tracing::info!(coordinator = %welcome.coordinator, "session established");
    let session = CoordinatorSession {
        address,
        options,
        executor,
        coordinator: welcome.coordinator.clone(),
        files: files::TaskFileTransfers::default(),
        heartbeats: HeartbeatTracker::new(hello_ms),
        started_ms: hello_ms,
        reported_version: 0,
        last_full_report: Instant::now(),
    };
    if !executor.send(ExecutorRequest::Attach { coordinator: welcome.coordinator.clone(), up: up.clone() }).await {
        return SessionEndReason::Executor;
    }
    let weak = up.downgrade();
    let period = Duration::from_millis(welcome.heartbeat_ms.max(50)).min(options.heartbeat_max);
    // Drop this sender, so that only the executor and file transfers keep the channel open. The session then ends when
    // the executor drops its sender.
    drop(up);
    let ended = session.run_message_loop(down, weak.clone(), period).await;
    if let Some(up) = weak.upgrade() {
        executor.send(ExecutorRequest::Detach { coordinator: welcome.coordinator, up }).await;
    }
    ended
}

/// Rejects a coordinator whose self-reported name differs from the name in its certificate. The agent recognizes the
/// leader by name, so a coordinator must not be able to impersonate another.
fn check_name(claimed: &str, peer: &ConnectedCoordinatorName) -> Result<(), SessionEndReason> {
    let certified = peer.name().map(|name| name.to_string()).unwrap_or_default();
    if certified == claimed && !claimed.is_empty() {
        return Ok(());
    }
    Err(SessionEndReason::Impostor { claimed: claimed.to_owned(), certified })
}

struct CoordinatorSession<'a> {
    address: &'a HostPort,
    options: &'a CoordinatorSessionOptions,
    executor: &'a ExecutorHandle,
    coordinator: String,
    files: files::TaskFileTransfers,
    heartbeats: HeartbeatTracker,
    /// Session start time, on the clock that includes system suspend.
    started_ms: u64,
    /// Version of the component health data last sent to this coordinator.
    reported_version: u64,
    last_full_report: Instant,
}

impl CoordinatorSession<'_> {
    async fn run_message_loop(
        mut self,
        mut down: tonic::Streaming<pb::ToAgent>,
        up: mpsc::WeakSender<pb::FromAgent>,
        requested_period: Duration,
    ) -> SessionEndReason {
        let mut changes = self.options.host_state.watch_changes();
        let mut known = *changes.borrow_and_update();
        let mut last_received = Instant::now();
        let mut last_heartbeat: Option<Instant> = None;
        loop {
            let fast_period = self.options.host_state.fast_heartbeat_period();
            let period = heartbeats::period(
                fast_period.map_or(requested_period, |period| period.to_std().min(requested_period)),
                self.options.host_state.shortest_lease(),
                self.options.host_state.awaits_renewal(),
            );
            let next = last_heartbeat.map_or_else(Instant::now, |last_heartbeat| last_heartbeat + period);
            tokio::select! {
                () = tokio::time::sleep_until(next) => {
                    if last_received.elapsed() >= requested_period * HEARTBEATS_MISSED_MAX {
                        return SessionEndReason::Timeout("heartbeat response");
                    }
                    let Some(up) = up.upgrade() else { return SessionEndReason::Slow };
                    self.send_heartbeat(&up);
                    self.send_health_reports(&up);
                    last_heartbeat = Some(Instant::now());
                }
                () = tokio::time::sleep_until(self.last_full_report + FULL_REPORT_INTERVAL) => {
                    (self.reported_version, self.last_full_report) = (0, Instant::now());
                    let Some(up) = up.upgrade() else { return SessionEndReason::Slow };
                    self.send_health_reports(&up);
                }
                changed = changed(&mut changes) => {
                    let before = std::mem::replace(&mut known, changed);
                    // Close the session if the VM was paused, or if the agent lost contact with a quorum-confirmed Raft
                    // leader during this session. Messages still in flight may be stale. The coordinator resends them
                    // on a new session.
                    let lost = changed.lost_ms != before.lost_ms && self.started_ms <= changed.lost_ms;
                    if changed.paused != before.paused || lost {
                        return SessionEndReason::Stale;
                    }
                    let Some(up) = up.upgrade() else { return SessionEndReason::Slow };
                    if changed.lease_reports != before.lease_reports {
                        self.send_heartbeat(&up);
                        last_heartbeat = Some(Instant::now());
                    }
                    self.send_health_reports(&up);
                }
                message = down.message() => {
                    let message = match message {
                        Ok(Some(pb::ToAgent { message: Some(message) })) => message,
                        // A newer coordinator sent a message that this version does not know.
                        Ok(Some(pb::ToAgent { message: None })) => continue,
                        Ok(None) => return SessionEndReason::Stream,
                        Err(status) => return status.into(),
                    };
                    // Any message proves that the coordinator is alive.
                    last_received = Instant::now();
                    if let Err(ended) = self.receive(message, &up).await {
                        return ended;
                    }
                }
                () = self.files.reap_finished() => {}
            }
        }
    }

    fn send_heartbeat(&mut self, up: &mpsc::Sender<pb::FromAgent>) {
        // Take the timestamp before reading the host state, because a lease renewal is counted from the time that the
        // heartbeat was sent.
        let sent_monotonic_ms = self.options.clock.boot_ms();
        let sequence = self.heartbeats.send(sent_monotonic_ms);
        let lease_reports = assignment::lease_reports(&self.options.host_state.lease_reports()).into();
        let certificate_ends_unix_s = self.options.connector.certificate_ends_unix_s();
        let connected_coordinators = self.options.directory.connected_names();
        let heartbeat = pb::Heartbeat {
            sequence,
            sent_monotonic_ms,
            tenures: lease_reports,
            certificate_ends_unix_s,
            identity_error: self.options.connector.reload_error().as_deref().cloned().unwrap_or_default(),
            hears: connected_coordinators,
            high_water_marks: Some(self.options.host_state.high_water_marks()),
            ..Default::default()
        };
        let heartbeat = host_resources::add_to_heartbeat(heartbeat, self.options.gauge.read());
        // Drop the heartbeat if the channel is full. The coordinator is then not reading, and the session will time
        // out.
        let _ = up.try_send(pb::FromAgent { message: Some(Up::Heartbeat(heartbeat)) });
    }

    /// Sends the component health changes that this coordinator has not received. If the channel is full, they are
    /// retried with the next heartbeat.
    fn send_health_reports(&mut self, up: &mpsc::Sender<pb::FromAgent>) {
        let (health_reports, version) = self.options.host_state.health_since(self.reported_version);
        let mut parts = health_reports.chunks(assignment::COMPONENT_REPORT_BATCH_SIZE).map(assignment::probed);
        if parts.all(|part| up.try_send(pb::FromAgent { message: Some(Up::Probed(part)) }).is_ok()) {
            self.reported_version = version;
        }
    }

    async fn receive(&mut self, message: Down, up: &mpsc::WeakSender<pb::FromAgent>) -> Result<(), SessionEndReason> {
        let from = self.coordinator.clone();
        let received_ms = self.options.clock.boot_ms();
        let acknowledged_sent_ms = match &message {
            Down::HeartbeatReply(reply) => self.heartbeats.acknowledge(reply.sequence),
            _ => None,
        };
        let host_state = &self.options.host_state;
        if self.heartbeats.is_stale(host_state.shortest_lease(), received_ms) {
            return Err(SessionEndReason::Stale);
        }
        let request = match message {
            Down::Welcome(_) => return Ok(()),
            Down::HeartbeatReply(reply) => {
                let addresses = &reply.coordinators;
                self.options.directory.record_addresses(addresses.iter().map(String::as_str), Instant::now());
                let revoked = self.options.revoked_coordinators.record_report(
                    &from,
                    addresses.len(),
                    reply.revoked,
                    reply.revocation_ids,
                );
                self.options.connector.revoke(revoked);
                let renewals = reply.renewals.into_iter().map(assignment::parse_renewal);
                let renewals = renewals.collect::<Result<Vec<_>, _>>()?;
                if let Some(sent_ms) = acknowledged_sent_ms {
                    let groups: Vec<GroupName> =
                        host_state.lease_reports().into_iter().map(|lease_report| lease_report.group).collect();
                    let voters = reply.confirmation.as_ref().and_then(|answer| answer.voters).unwrap_or(1) as usize;
                    let answer = reply.confirmation.as_ref().filter(|_| voters > 0);
                    let is_answered = |group: &&GroupName| {
                        answer.is_some_and(|answer| answer.groups.iter().any(|own| own == group.as_str()))
                    };
                    let answered = Vec::from_iter(groups.iter().filter(is_answered));

                    let confirmations = &self.options.confirmations;
                    confirmations.record_response(
                        sent_ms,
                        reply.confirmation.unwrap_or_default(),
                        groups.iter().cloned(),
                    );
                    host_state.record_evidence(|state, _| {
                        for group in answered {
                            state.record_epoch_answer(group, &from, voters, sent_ms);
                        }
                        let confirmed =
                            groups.iter().filter_map(|group| Some((group, confirmations.last(group.as_str())?)));
                        confirmed.for_each(|(group, at_ms)| state.confirm_role(group, at_ms));
                    });
                    host_state.mark_assignments_confirmed(
                        groups.into_iter().filter(|group| confirmations.last(group.as_str()).is_some()),
                    );
                    host_state.apply_leader_response(&from, reply.confirmed_term, sent_ms, &renewals);
                }
                return Ok(());
            }
            Down::Assign(message) => self.assignment_request(from, assignment::parse_assign(message)?, received_ms)?,
            Down::Amend(message) => self.assignment_request(from, assignment::parse_amend(message)?, received_ms)?,
            Down::DeedsKept(message) => ExecutorRequest::InterventionsRecorded { from, number: message.number },
            Down::Reign(message) => {
                ExecutorRequest::AcceptLeader { from, announcement: wire::parse_leader_announcement(message)? }
            }
            Down::Raise(message) => ExecutorRequest::AdvanceFence { from, raised: wire::parse_raise(message)? },
            Down::Execute(message) => ExecutorRequest::Execute {
                from,
                is_repair: message.is_repair,
                order: wire::parse_execute(message)?,
                received_ms,
            },
            Down::Forget(message) => {
                ExecutorRequest::Forget { from, task: wire::parse_task_id("Forget", message.task)? }
            }
            Down::Observe(message) => ExecutorRequest::Query {
                from,
                kind: ReadOnlyQueryKind::DryRun,
                request: message.request,
                action: Box::new(parse_action(&message.action, &message.params)),
                timeout: TimeSpan(message.timeout_ms),
            },
            Down::Sample(message) if message.action == DISCOVER_CHECK => ExecutorRequest::Discover {
                from,
                address: self.address.clone(),
                request: message.request,
                timeout: TimeSpan(message.timeout_ms),
            },
            Down::Sample(message) if message.action == PROBE_TRIAL => ExecutorRequest::TryProbe { from, message },
            Down::Sample(message) => ExecutorRequest::Query {
                from,
                kind: ReadOnlyQueryKind::Sample,
                request: message.request,
                action: Box::new(parse_action(&message.action, &message.params)),
                timeout: TimeSpan(message.timeout_ms),
            },
            Down::ReadFile(message) => {
                let up = up.upgrade().ok_or(SessionEndReason::Slow)?;
                self.files.stream(&self.options.state_directory, message, up);
                return Ok(());
            }
        };
        if self.executor.send(request).await { Ok(()) } else { Err(SessionEndReason::Executor) }
    }

    fn assignment_request(
        &self,
        from: String,
        assigning: RoleAssignmentList,
        received_ms: u64,
    ) -> Result<ExecutorRequest, SessionEndReason> {
        // Reject the message if it may be older than the shortest lease in the role assignments that it carries. That
        // lease may be shorter than the current one.
        if self.heartbeats.is_stale(assignments::shortest_lease(&assigning.assignments), received_ms) {
            return Err(SessionEndReason::Stale);
        }
        Ok(ExecutorRequest::Assign { from, assigning, received_ms })
    }
}

async fn changed(changes: &mut watch::Receiver<HostStateChangeCounters>) -> HostStateChangeCounters {
    match changes.changed().await {
        Ok(()) => *changes.borrow_and_update(),
        Err(_) => std::future::pending().await,
    }
}

fn parse_action(action: &str, params: &[u8]) -> Result<Action, Fault> {
    let invalid = |reason: String| {
        Fault::new(btn::ORDER_NOT_UNDERSTOOD, reason, "Install the same version on agents and coordinators.")
    };
    let params = serde_json::from_slice(params).map_err(|error| invalid(format!("params: {error}")))?;
    Action::parse(action, &params).map_err(|error| invalid(error.to_string()))
}
