//! The sessions: the agent opens one to each coordinator, and opens it again whenever it ends.
//!
//! A session only carries messages. It parses what arrives, passes it to the executor, and sends the executor's
//! answers. Each has its own task, so a slow coordinator does not delay the others.
//!
//! The [`Connector`] ends the handshake with an error unless the server's certificate names `baton://coordinator/...`.
//! That name is the one that counts here. A `Welcome` under another name is refused.

use std::{path::PathBuf, sync::Arc, time::Duration};

use baton_model::{action::Action, assignment::Assigning, ids::GroupName, outcome::Fault, time::Span};
use baton_platform::{
    address::Address,
    backoff::{Backoff, BackoffOptions},
    clock::Clock,
    random::Random,
    tls::{Connector, Peer},
};
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, to_agent::Message as Down,
};
use baton_wire::{
    agent as wire, assignment,
    length::{FROM_AGENT_BYTES_MAX, TO_AGENT_BYTES_MAX},
    room,
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{
    assignments,
    confirmations::Confirmations,
    distrust::Distrust,
    executor::{Handle, Question, Request, UP_CAPACITY},
    host::room::Gauge,
    shared_state::{Pulse, SharedHostState},
};

mod beats;
pub mod directory;
mod files;

use beats::Beats;
use directory::Directory;

/// How long a coordinator may take to send its Welcome.
const WELCOME_PATIENCE: Duration = Duration::from_secs(10);
/// A session ends if the coordinator has sent nothing for so many heartbeat periods.
const HEARTBEATS_MISSED_MAX: u32 = 5;
/// If another address already leads to the same coordinator, this address is tried again after so long: the other
/// session may have ended.
const TAKEN_AGAIN: Duration = Duration::from_secs(30);
/// How often everything that was seen of components is sent again, because a coordinator may have lost it.
const TELL_ALL: Duration = Duration::from_secs(10);

/// What all sessions share.
#[derive(Clone)]
pub struct Options {
    pub connector: Connector,
    pub clock: Arc<dyn Clock>,
    pub random: Random,
    pub backoff: BackoffOptions,
    /// The cluster's name from the configuration. Empty if it has none.
    pub cluster: String,
    /// A value that changes with each start of the process.
    pub boot: String,
    /// The longest period between heartbeats, even if a coordinator asks for a longer one.
    pub heartbeat_max: Duration,
    pub state_directory: PathBuf,
    pub host_state: SharedHostState,
    /// What coordinators confirm with each answer, for load balancers.
    pub confirmations: Confirmations,
    /// Reads this host's free memory and load, which heartbeats report.
    pub gauge: Gauge,
    /// The addresses of the coordinators.
    pub directory: Directory,
    /// The coordinators whose certificates are revoked.
    pub distrust: Distrust,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{}", status.message())]
    Status {
        #[from]
        status: tonic::Status,
    },
    #[error("the coordinator ended the stream")]
    Stream,
    #[error("no {0} came in time")]
    Silent(&'static str),
    #[error("the first message was not Welcome")]
    NotWelcome,
    #[error(
        "it calls itself {said:?}, and its certificate is for {proven:?}: correct its installation, or its host is in other hands"
    )]
    Impostor { said: String, proven: String },
    #[error(transparent)]
    Malformed(#[from] wire::Malformed),
    #[error("it took no more messages")]
    Slow,
    #[error("the executor has ended")]
    Executor,
    #[error("no answer for longer than a lease lasts, so that what comes may be old")]
    Stale,
}

/// Holds a session to this address until the token is cancelled.
pub async fn hold(options: Options, address: Address, executor: Handle, stop: CancellationToken) {
    let connect = || {
        let (channel, peer) = options.connector.channel_and_peer(&address);
        let client = AgentSessionsClient::new(channel)
            .max_decoding_message_size(TO_AGENT_BYTES_MAX)
            .max_encoding_message_size(FROM_AGENT_BYTES_MAX);
        (client, peer)
    };
    let (mut client, mut peer) = connect();
    let mut backoff = Backoff::new(options.backoff);
    let mut told = String::new();
    loop {
        let is_taken = tokio::select! {
            () = stop.cancelled() => return,
            is_taken = options.directory.is_taken(&options.connector, &address) => is_taken,
        };
        if is_taken {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(TAKEN_AGAIN) => {}
            }
            continue;
        }
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            ended = once(&options, &address, &mut client, &peer, &executor, &mut backoff) => ended,
        };
        // A connection keeps the certificate with which it was opened, and that one may have been replaced since.
        if matches!(&ended, Ended::Status { status } if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied))
        {
            (client, peer) = connect();
        }
        let wait = backoff.next(&options.random);
        // The first failure is logged as a warning, and later ones quietly: a coordinator that is down for a day must
        // not fill the log. A refusal of this host is logged whenever its reason changes.
        let reason = ended.to_string();
        if backoff.failures() <= 1 || (reason.starts_with("BTN-03") && reason != told) {
            tracing::warn!(%address, %reason, "no session with the coordinator; it is tried again until there is one");
            told = reason;
        } else {
            tracing::debug!(%address, reason = %ended, ?wait, "no session with the coordinator");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// One session, from Hello to its end.
async fn once(
    options: &Options,
    address: &Address,
    client: &mut AgentSessionsClient<tonic::transport::Channel>,
    peer: &Peer,
    executor: &Handle,
    backoff: &mut Backoff,
) -> Ended {
    let (up, messages) = mpsc::channel(UP_CAPACITY);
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
            _ => Err(Ended::NotWelcome),
        }
    };
    let (down, welcome) = match tokio::time::timeout(WELCOME_PATIENCE, opened).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(ended)) => return ended,
        Err(_) => return Ended::Silent("Welcome"),
    };
    if let Err(impostor) = check_name(&welcome.coordinator, peer) {
        tracing::warn!(reason = %impostor, "a coordinator is refused");
        return impostor;
    }
    backoff.reset();
    let _present = options.directory.enter(&welcome.coordinator, address);
    tracing::info!(coordinator = %welcome.coordinator, "session begun");
    let session = Session {
        options,
        executor,
        coordinator: welcome.coordinator.clone(),
        files: files::Files::default(),
        beats: Beats::new(hello_ms),
        begun_ms: hello_ms,
        told: 0,
        all_told: Instant::now(),
    };
    if !executor.send(Request::Attach { coordinator: welcome.coordinator.clone(), up: up.clone() }).await {
        return Ended::Executor;
    }
    let weak = up.downgrade();
    let period = Duration::from_millis(welcome.heartbeat_ms.max(50)).min(options.heartbeat_max);
    // From here on only the executor, and the files that this session sends, keep the channel open. When the executor
    // drops its end, the session ends.
    drop(up);
    let ended = session.carry(down, weak.clone(), period).await;
    if let Some(up) = weak.upgrade() {
        executor.send(Request::Detach { coordinator: welcome.coordinator, up }).await;
    }
    ended
}

/// Refuses a coordinator that names itself otherwise than its certificate. Orders are obeyed because of who announced
/// the leader term, so no coordinator may speak for another.
fn check_name(said: &str, peer: &Peer) -> Result<(), Ended> {
    let proven = peer.name().map(|name| name.to_string()).unwrap_or_default();
    if proven == said && !said.is_empty() {
        return Ok(());
    }
    Err(Ended::Impostor { said: said.to_owned(), proven })
}

struct Session<'a> {
    options: &'a Options,
    executor: &'a Handle,
    coordinator: String,
    files: files::Files,
    beats: Beats,
    /// When the session began, by the clock that also counts sleep.
    begun_ms: u64,
    /// The version of what was seen of components that the coordinator has.
    told: u64,
    all_told: Instant,
}

impl Session<'_> {
    async fn carry(
        mut self,
        mut down: tonic::Streaming<pb::ToAgent>,
        up: mpsc::WeakSender<pb::FromAgent>,
        wished: Duration,
    ) -> Ended {
        let mut pulse = self.options.host_state.pulse();
        let mut known = *pulse.borrow_and_update();
        let mut heard = Instant::now();
        let mut beaten: Option<Instant> = None;
        loop {
            let period =
                beats::period(wished, self.options.host_state.shortest(), self.options.host_state.wants_word());
            let next = beaten.map_or_else(Instant::now, |beaten| beaten + period);
            tokio::select! {
                () = tokio::time::sleep_until(next) => {
                    if heard.elapsed() >= wished * HEARTBEATS_MISSED_MAX {
                        return Ended::Silent("answer to a heartbeat");
                    }
                    let Some(up) = up.upgrade() else { return Ended::Slow };
                    self.beat(&up);
                    self.tell(&up);
                    beaten = Some(Instant::now());
                }
                () = tokio::time::sleep_until(self.all_told + TELL_ALL) => {
                    (self.told, self.all_told) = (0, Instant::now());
                    let Some(up) = up.upgrade() else { return Ended::Slow };
                    self.tell(&up);
                }
                changed = changed(&mut pulse) => {
                    let before = std::mem::replace(&mut known, changed);
                    // Messages of this session from before the gap do not count. A new session gets them again.
                    let lost = changed.lost_ms != before.lost_ms && self.begun_ms <= changed.lost_ms;
                    if changed.paused != before.paused || lost {
                        return Ended::Stale;
                    }
                    let Some(up) = up.upgrade() else { return Ended::Slow };
                    if changed.lease_reports != before.lease_reports {
                        self.beat(&up);
                        beaten = Some(Instant::now());
                    }
                    self.tell(&up);
                }
                message = down.message() => {
                    let message = match message {
                        Ok(Some(pb::ToAgent { message: Some(message) })) => message,
                        // A newer coordinator sent a message that this version does not know.
                        Ok(Some(pb::ToAgent { message: None })) => continue,
                        Ok(None) => return Ended::Stream,
                        Err(status) => return status.into(),
                    };
                    // Any message shows that the coordinator is there.
                    heard = Instant::now();
                    if let Err(ended) = self.receive(message, &up).await {
                        return ended;
                    }
                }
                () = self.files.progress() => {}
            }
        }
    }

    fn beat(&mut self, up: &mpsc::Sender<pb::FromAgent>) {
        // The time is taken before the content is read, because a lease counts from here.
        let sent_monotonic_ms = self.options.clock.boot_ms();
        let sequence = self.beats.send(sent_monotonic_ms);
        let lease_reports = assignment::lease_reports(&self.options.host_state.lease_reports()).into();
        let certificate_ends_unix_s = self.options.connector.certificate_ends_unix_s();
        let hears = self.options.directory.heard();
        let beat = pb::Heartbeat {
            sequence,
            sent_monotonic_ms,
            tenures: lease_reports,
            certificate_ends_unix_s,
            hears,
            high_water_marks: Some(self.options.host_state.high_water_marks()),
            ..Default::default()
        };
        let beat = room::tell(beat, self.options.gauge.read());
        // If the channel is full, the coordinator does not read. The missing answers will end the session.
        let _ = up.try_send(pb::FromAgent { message: Some(Up::Heartbeat(beat)) });
    }

    /// Sends what was seen of components and is new to this coordinator. If there is no room, the next heartbeat
    /// repeats it.
    fn tell(&mut self, up: &mpsc::Sender<pb::FromAgent>) {
        let (seen, version) = self.options.host_state.seen_since(self.told);
        let mut parts = seen.chunks(assignment::SEEN_AT_ONCE).map(assignment::probed);
        if parts.all(|part| up.try_send(pb::FromAgent { message: Some(Up::Probed(part)) }).is_ok()) {
            self.told = version;
        }
    }

    async fn receive(&mut self, message: Down, up: &mpsc::WeakSender<pb::FromAgent>) -> Result<(), Ended> {
        let from = self.coordinator.clone();
        let heard_ms = self.options.clock.boot_ms();
        let answered = match &message {
            Down::HeartbeatReply(reply) => self.beats.answered(reply.sequence),
            _ => None,
        };
        let host_state = &self.options.host_state;
        if self.beats.is_stale(host_state.shortest(), heard_ms) {
            return Err(Ended::Stale);
        }
        let request = match message {
            Down::Welcome(_) => return Ok(()),
            Down::HeartbeatReply(reply) => {
                let named = &reply.coordinators;
                self.options.directory.hear(named.iter().map(String::as_str), Instant::now());
                let distrusted = self.options.distrust.hear(&from, named.len(), reply.revoked, reply.revocation_ids);
                self.options.connector.revoke(distrusted);
                let renewals = reply.renewals.into_iter().map(assignment::parse_renewal);
                let renewals = renewals.collect::<Result<Vec<_>, _>>()?;
                if let Some(sent_ms) = answered {
                    let told: Vec<GroupName> =
                        host_state.lease_reports().into_iter().map(|lease_report| lease_report.group).collect();
                    let confirmations = &self.options.confirmations;
                    confirmations.answered(sent_ms, reply.confirmation, told.iter().cloned());
                    host_state.heard(told.into_iter().filter(|group| confirmations.last(group.as_str()).is_some()));
                    host_state.confirmed(&from, reply.confirmed_term, sent_ms, &renewals);
                }
                return Ok(());
            }
            Down::Assign(message) => self.assigned(from, assignment::parse_assign(message)?, heard_ms)?,
            Down::Amend(message) => self.assigned(from, assignment::parse_amend(message)?, heard_ms)?,
            Down::DeedsKept(message) => Request::InterventionsKept { from, number: message.number },
            Down::Reign(message) => Request::AcceptLeader { from, accession: wire::parse_reign(message)? },
            Down::Raise(message) => Request::Raise { from, raised: wire::parse_raise(message)? },
            Down::Execute(message) => Request::Execute { from, order: wire::parse_execute(message)?, heard_ms },
            Down::Forget(message) => Request::Forget { from, task: wire::parse_task_id("Forget", message.task)? },
            Down::Observe(message) => Request::Ask {
                from,
                question: Question::DryRun,
                request: message.request,
                action: Box::new(parse_action(&message.action, &message.params)),
                timeout: Span(message.timeout_ms),
            },
            Down::Sample(message) => Request::Ask {
                from,
                question: Question::Sample,
                request: message.request,
                action: Box::new(parse_action(&message.action, &message.params)),
                timeout: Span(message.timeout_ms),
            },
            Down::ReadFile(message) => {
                let up = up.upgrade().ok_or(Ended::Slow)?;
                self.files.stream(&self.options.state_directory, message, up);
                return Ok(());
            }
        };
        if self.executor.send(request).await { Ok(()) } else { Err(Ended::Executor) }
    }

    fn assigned(&self, from: String, assigning: Assigning, heard_ms: u64) -> Result<Request, Ended> {
        // The new assignments may have a shorter lease, by which this message is already too old.
        if self.beats.is_stale(assignments::shortest(&assigning.assignments), heard_ms) {
            return Err(Ended::Stale);
        }
        Ok(Request::Assign { from, assigning, heard_ms })
    }
}

async fn changed(pulse: &mut watch::Receiver<Pulse>) -> Pulse {
    match pulse.changed().await {
        Ok(()) => *pulse.borrow_and_update(),
        Err(_) => std::future::pending().await,
    }
}

fn parse_action(action: &str, params: &[u8]) -> Result<Action, Fault> {
    let wrong = |reason: String| Fault::new("BTN-0497", reason, "Install the same version on agents and coordinators.");
    let params = serde_json::from_slice(params).map_err(|error| wrong(format!("params: {error}")))?;
    Action::parse(action, &params).map_err(|error| wrong(error.to_string()))
}
