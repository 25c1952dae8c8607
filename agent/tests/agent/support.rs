//! A mock coordinator for tests, with real TLS and gRPC. The test controls what it sends.

pub mod world;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use baton_model::{
    assignment::{
        AgentIntervention, ComponentHealth, ComponentProbeResult, LeaseRenewalMessage, LeaseReport, RoleAssignment,
        RoleAssignmentList,
    },
    fence::{FencingToken, LeaderTerm},
    ids::{StepId, TaskId},
    order::TaskOrder,
    outcome::{Fault, TaskReport},
    time::TimeSpan,
};
use baton_platform::{
    address::HostPort,
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    listen::TcpConnectionListener,
    tls::{IncomingTlsConnections, ReloadableTlsIdentity, TlsAcceptOptions},
};
use baton_proto::v1::{
    self as pb,
    agent_sessions_server::{AgentSessions, AgentSessionsServer},
    from_agent::Message as Up,
    to_agent::Message as Down,
};
use baton_wire::{agent as wire, assignment};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::daemon::DummyDaemon;

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The heartbeat period. It is long because an agent closes its session after five unanswered heartbeats, and a busy
/// machine may stall the test for seconds.
const HEARTBEAT_MS: u64 = 1_000;

/// Creates a test CA under `directory`. Identities are written next to it.
pub fn create_ca(directory: &Path) -> CertificateAuthority {
    let options = CaOptions::named("test".parse().expect("a name"));
    CertificateAuthority::create(&directory.join("ca"), &options, &SystemClock::new()).expect("an authority")
}

pub fn agent_identity(authority: &CertificateAuthority, directory: &Path, host: &str) -> std::path::PathBuf {
    let issued = authority
        .issue_agent(&host.parse().expect("a name"), &CertificateOptions::default(), &SystemClock::new())
        .expect("issued");
    let path = directory.join(format!("agent-{host}"));
    issued.write(&path).expect("written");
    path
}

/// One session of an agent, as the coordinator sees it.
pub struct AgentConnection {
    up: Streaming<pb::FromAgent>,
    down: mpsc::Sender<Result<pb::ToAgent, Status>>,
    /// All messages that arrived while the test waited for something else.
    pub log: Vec<Up>,
    /// The Raft term that the mock puts in its heartbeat responses, to say that a quorum has confirmed its leadership
    /// in that term. 0 means not confirmed.
    pub confirmed_term: u64,
    pub renewals: Vec<LeaseRenewalMessage>,
    /// The part of each heartbeat response that confirms the host's role in its groups. `None` confirms every
    /// reported group.
    pub confirmation: Option<pb::Confirmation>,
    /// The lease reports from the agent's last heartbeat.
    pub lease_reports: Vec<LeaseReport>,
    /// The latest health report of each component.
    pub health_reports: Vec<ComponentProbeResult>,
    /// The agent's reports of component stops that it initiated, including duplicates.
    pub interventions: Vec<AgentIntervention>,
}

pub struct MockCoordinator {
    pub address: HostPort,
    sessions: mpsc::Receiver<AgentConnection>,
    _stop: tokio_util::sync::DropGuard,
}

struct MockSessionService {
    name: String,
    sessions: mpsc::Sender<AgentConnection>,
}

#[async_trait::async_trait]
impl AgentSessions for MockSessionService {
    type SessionStream = ReceiverStream<Result<pb::ToAgent, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<pb::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        baton_platform::identity::require_agent(&request)?;
        let (down, messages) = mpsc::channel(64);
        let welcome = pb::Welcome { coordinator: self.name.clone(), heartbeat_ms: HEARTBEAT_MS };
        down.send(Ok(pb::ToAgent { message: Some(Down::Welcome(welcome)) })).await.expect("the stream is open");
        let peer = AgentConnection {
            up: request.into_inner(),
            down,
            log: Vec::new(),
            confirmed_term: 0,
            renewals: Vec::new(),
            confirmation: None,
            lease_reports: Vec::new(),
            health_reports: Vec::new(),
            interventions: Vec::new(),
        };
        self.sessions.send(peer).await.map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

fn leader_announcement(term: u64) -> Down {
    let leader_term = LeaderTerm { generation: 1, term };
    Down::Reign(wire::leader_announcement(&wire::LeaderAnnouncement {
        cluster_id: String::new(),
        request: term,
        term: leader_term,
        marks: Vec::new(),
        floors: Vec::new(),
    }))
}

impl MockCoordinator {
    pub async fn start(authority: &CertificateAuthority, directory: &Path, name: &str) -> Self {
        let issued = authority
            .issue_coordinator(
                &name.parse().expect("a name"),
                &["127.0.0.1".to_owned()],
                &CertificateOptions::default(),
                &SystemClock::new(),
            )
            .expect("issued");
        let path = directory.join(format!("coordinator-{name}"));
        issued.write(&path).expect("written");
        Self::start_as(name, &path).await
    }

    /// Starts the mock coordinator with any TLS identity, even one that is not a coordinator's.
    pub async fn start_as(name: &str, identity: &Path) -> Self {
        let tls: Arc<ReloadableTlsIdentity> = ReloadableTlsIdentity::load(identity).expect("an identity");
        let stop = CancellationToken::new();
        let listen = TcpConnectionListener::bind("127.0.0.1:0".parse().expect("an address")).await.expect("a port");
        let incoming = IncomingTlsConnections::start(listen, tls, TlsAcceptOptions::default(), stop.clone());
        let address = HostPort::from(incoming.local_addr().expect("a port"));
        let (sender, sessions) = mpsc::channel(8);
        let service = AgentSessionsServer::new(MockSessionService { name: name.to_owned(), sessions: sender });
        let server = TlsAcceptOptions::default().server().add_service(service);
        let ended = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                served = server.serve_with_incoming(incoming) => served.expect("served"),
                () = ended.cancelled() => {}
            }
        });
        Self { address, sessions, _stop: stop.drop_guard() }
    }

    /// Waits for the agent's next session and its `Hello`.
    pub async fn accept_session(&mut self) -> AgentConnection {
        let mut peer = tokio::time::timeout(WAIT_TIMEOUT, self.sessions.recv())
            .await
            .expect("the agent connects before the timeout")
            .expect("a session");
        peer.wait("Hello", |message| matches!(message, Up::Hello(_)).then_some(())).await;
        peer
    }

    /// Accepts a session from the agent, announces the leader term, and waits for the acknowledgement. If the session
    /// closes first, tries the next one: an agent closes all its sessions when it detects that it was paused.
    pub async fn accept_as_leader(&mut self, term: u64) -> (AgentConnection, wire::FenceAcknowledgement) {
        loop {
            let opened = tokio::time::timeout(WAIT_TIMEOUT, self.sessions.recv()).await;
            let mut peer = opened.expect("the agent connects before the timeout").expect("a session");
            // If the agent has disconnected, the send fails and the next read detects it.
            let _ = peer.down.send(Ok(pb::ToAgent { message: Some(leader_announcement(term)) })).await;
            let acknowledged = async {
                while let Some(message) = peer.next().await {
                    match message {
                        Up::Acknowledged(answer) => {
                            return Some(wire::parse_acknowledged(answer).expect("well formed"));
                        }
                        other => peer.log.push(other),
                    }
                }
                None
            };
            if let Some(answer) =
                tokio::time::timeout(WAIT_TIMEOUT, acknowledged).await.expect("the agent acknowledges or disconnects")
            {
                return (peer, answer);
            }
        }
    }

    /// Whether an agent opens a session within this time.
    pub async fn receives_session(&mut self, within: Duration) -> bool {
        tokio::time::timeout(within, self.sessions.recv()).await.is_ok()
    }
}

impl AgentConnection {
    pub async fn send(&self, message: Down) {
        self.down.send(Ok(pb::ToAgent { message: Some(message) })).await.expect("the session is open");
    }

    /// Reads messages until one matches, answering heartbeats meanwhile.
    pub async fn wait<T>(&mut self, description: &str, mut matcher: impl FnMut(&Up) -> Option<T>) -> T {
        let reading = async {
            loop {
                let message = self.read().await;
                if let Some(found) = matcher(&message) {
                    return found;
                }
                self.log.push(message);
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, reading)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for {description}"))
    }

    async fn read(&mut self) -> Up {
        self.next().await.expect("the session is open")
    }

    /// The next message, or None if the agent has ended the session. Reports about leases, components and interventions
    /// are stored, and heartbeats are answered.
    async fn next(&mut self) -> Option<Up> {
        let message = self.up.message().await.ok()??;
        let message = message.message.expect("a known message");
        match &message {
            Up::Heartbeat(beat) => {
                self.lease_reports = assignment::parse_lease_reports(&beat.tenures).expect("well formed");
                let groups = self.lease_reports.iter().map(|report| report.group.to_string()).collect();
                let confirmation =
                    self.confirmation.clone().unwrap_or(pb::Confirmation { groups, ..Default::default() });
                let reply = pb::HeartbeatReply {
                    sequence: beat.sequence,
                    // Send a deliberately wrong timestamp. The agent must ignore it, and measure the lease by its own
                    // clock.
                    sent_monotonic_ms: beat.sent_monotonic_ms + 3_600_000,
                    confirmed_term: self.confirmed_term,
                    renewals: self.renewals.iter().map(assignment::renewal).collect(),
                    confirmation: Some(confirmation),
                    ..pb::HeartbeatReply::default()
                };
                // Ignore a send error, because the next read detects a closed session.
                let _ = self.down.send(Ok(pb::ToAgent { message: Some(Down::HeartbeatReply(reply)) })).await;
            }
            Up::Probed(probed) => {
                for seen in assignment::parse_probed(probed).expect("well formed") {
                    self.health_reports.retain(|old| (&old.group, &old.component) != (&seen.group, &seen.component));
                    self.health_reports.push(seen);
                }
            }
            Up::Deeds(deeds) => self.interventions.extend(assignment::parse_interventions(deeds).expect("well formed")),
            _ => {}
        }
        Some(message)
    }

    /// Reads messages and answers heartbeats until the condition holds.
    pub async fn until(&mut self, description: &str, condition: impl AsyncFn(&AgentConnection) -> bool) {
        let reading = async {
            while !condition(self).await {
                // Cancelling the read on timeout is safe, because the stream buffers any partially received message.
                if let Ok(message) = tokio::time::timeout(Duration::from_millis(10), self.read()).await {
                    self.log.push(message);
                }
            }
        };
        if tokio::time::timeout(WAIT_TIMEOUT, reading).await.is_err() {
            panic!(
                "timed out waiting for {description}; leases {:?}, health {:?}, interventions {:?}",
                self.lease_reports, self.health_reports, self.interventions
            )
        }
    }

    /// Repeats a check for this long, and answers heartbeats meanwhile.
    pub async fn during(&mut self, seconds: u64, check: impl Fn(&AgentConnection)) {
        let started = Instant::now();
        self.until("time to pass", async |peer| {
            check(peer);
            started.elapsed() > Duration::from_secs(seconds)
        })
        .await;
    }

    pub fn is_fenced(&self) -> bool {
        self.lease_reports.iter().any(|report| report.quiet)
    }

    pub fn has_lease(&self) -> bool {
        self.lease_reports.iter().any(|report| report.lease_left.0 > 0)
    }

    pub fn has_health(&self, health: ComponentHealth) -> bool {
        self.health_reports.iter().any(|seen| seen.health == health)
    }

    pub async fn until_health(&mut self, health: ComponentHealth) {
        self.until(&format!("a component that is {health:?}"), async |peer| peer.has_health(health)).await;
    }

    pub async fn until_stopped(&mut self, daemon: &DummyDaemon) {
        self.until("the component to stop", async |_| !daemon.is_running()).await;
    }

    /// Sends the assignment in term 1, and waits until the agent has accepted it.
    pub async fn assign_and_wait(&mut self, assignment: RoleAssignment) {
        let index = assignment.index;
        self.assign((1, index), &[assignment]).await;
        self.assigned(index).await;
    }

    /// Sends the assignment in term 1, renews its lease from now on, and waits until the agent holds the lease.
    pub async fn grant_lease(&mut self, primary: &RoleAssignment) {
        self.renew(1, std::slice::from_ref(primary));
        self.assign_and_wait(primary.clone()).await;
        self.until("the lease", async |peer| peer.has_lease()).await;
    }

    /// Sends role assignments with the given leader term and Raft log index, without waiting for the response.
    pub async fn assign(&self, (term, index): (u64, u64), assignments: &[RoleAssignment]) {
        let fence = FencingToken { generation: 1, term, index };
        let assigning =
            RoleAssignmentList { request: index, fence, assignments: assignments.to_vec(), is_complete: true };
        self.send(assignment::assign(&assigning)).await;
    }

    pub async fn assigned(&mut self, index: u64) {
        self.wait("Assigned", |message| match message {
            Up::Assigned(answer) => (answer.index == index).then_some(()),
            _ => None,
        })
        .await
    }

    /// Makes the mock renew the leases of these role assignments in every later heartbeat response.
    pub fn renew(&mut self, term: u64, assignments: &[RoleAssignment]) {
        self.confirmed_term = term;
        let of = |assignment: &RoleAssignment| LeaseRenewalMessage {
            group: assignment.group.clone(),
            epoch: assignment.epoch,
            index: assignment.index,
            lasts: assignment.lease.expect("a lease").lasts,
        };
        self.renewals = assignments.iter().map(of).collect();
    }

    /// Announces a leader term and waits until it is acknowledged.
    pub async fn announce_leader(&mut self, term: u64) -> wire::FenceAcknowledgement {
        self.send(leader_announcement(term)).await;
        self.acknowledged(term).await
    }

    pub async fn acknowledged(&mut self, request: u64) -> wire::FenceAcknowledgement {
        self.wait("Acknowledged", |message| match message {
            Up::Acknowledged(answer) if answer.request == request => {
                Some(wire::parse_acknowledged(answer.clone()).expect("well formed"))
            }
            _ => None,
        })
        .await
    }

    pub async fn execute(&mut self, order: &TaskOrder) {
        self.send(Down::Execute(wire::execute(order))).await;
    }

    /// Sends the task and waits for its report.
    pub async fn run(&mut self, order: &TaskOrder) -> TaskReport {
        self.execute(order).await;
        self.finished(&order.task).await
    }

    pub async fn accepted(&mut self, task: &TaskId) {
        let expected = wire::task_id(task);
        self.wait("Accepted", |message| match message {
            Up::Accepted(accepted) => (accepted.task.as_ref() == Some(&expected)).then_some(()),
            _ => None,
        })
        .await
    }

    pub async fn finished(&mut self, task: &TaskId) -> TaskReport {
        self.wait("Finished", |message| match message {
            Up::Finished(finished) => {
                let (of, _, report) = wire::parse_finished(finished.clone()).expect("well formed");
                (of == *task).then_some(report)
            }
            _ => None,
        })
        .await
    }

    pub async fn declined(&mut self, task: &TaskId) -> Fault {
        self.wait("Declined", |message| match message {
            Up::Declined(declined) => {
                let (of, fault, _) = wire::parse_declined(declined.clone()).expect("well formed");
                (of == *task).then_some(fault)
            }
            _ => None,
        })
        .await
    }
}

/// The parameters of a command that runs a shell script.
pub fn shell(script: &str) -> Value {
    json!({ "argv": ["/bin/sh", "-c", script] })
}

/// Like [`shell`], but the script is skipped if the script `unless` succeeds.
pub fn shell_unless(script: &str, unless: &str) -> Value {
    json!({ "argv": ["/bin/sh", "-c", script], "unless": shell(unless) })
}

/// Builds the task order (the command sent to the agent) that runs a shell script with `exec.run`.
pub fn order(step: &str, fence: (u64, u64), script: &str, timeout: TimeSpan) -> TaskOrder {
    exec(step, fence, shell(script), timeout)
}

pub fn exec(step: &str, (term, index): (u64, u64), params: Value, timeout: TimeSpan) -> TaskOrder {
    let task = TaskId {
        run: "g-1".parse().expect("a run"),
        step: StepId(step.to_owned()),
        host: "db1".parse().expect("a host"),
        attempt: 1,
    };
    TaskOrder {
        task,
        fence: FencingToken { generation: 1, term, index },
        action: "exec.run".to_owned(),
        params,
        timeout,
        discard_permits: None,
        is_planned_move: false,
    }
}
