//! A minimal coordinator for tests: real TLS and gRPC, and the test decides what it says.

pub mod world;

use std::{path::Path, sync::Arc, time::Duration};

use baton_model::{
    assignment::{Assigning, Assignment, Intervention, LeaseReport, Renewal, Seen},
    fence::{Fence, LeaderTerm},
    ids::{StepId, TaskId},
    order::Order,
    outcome::{Fault, Report},
    time::Span,
};
use baton_platform::{
    address::Address,
    ca::{CertificateAuthority, CreateOptions, IssueOptions},
    clock::SystemClock,
    listen::TcpListen,
    tls::{AcceptOptions, Incoming, ReloadableTls},
};
use baton_proto::v1::{
    self as pb,
    agent_sessions_server::{AgentSessions, AgentSessionsServer},
    from_agent::Message as Up,
    to_agent::Message as Down,
};
use baton_wire::{agent as wire, assignment};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

pub const PATIENCE: Duration = Duration::from_secs(30);
/// An agent ends a session after five unanswered heartbeats. A busy machine may delay the test for seconds.
const HEARTBEAT_MS: u64 = 1_000;

/// An authority in a directory, and identities beside it.
pub fn authority(directory: &Path) -> CertificateAuthority {
    let options = CreateOptions::named("test".parse().expect("a name"));
    CertificateAuthority::create(&directory.join("ca"), &options, &SystemClock::new()).expect("an authority")
}

pub fn agent_identity(authority: &CertificateAuthority, directory: &Path, host: &str) -> std::path::PathBuf {
    let issued = authority
        .issue_agent(&host.parse().expect("a name"), &IssueOptions::default(), &SystemClock::new())
        .expect("issued");
    let place = directory.join(format!("agent-{host}"));
    issued.write(&place).expect("written");
    place
}

/// One session of an agent, as the coordinator sees it.
pub struct Peer {
    up: Streaming<pb::FromAgent>,
    down: mpsc::Sender<Result<pb::ToAgent, Status>>,
    /// All messages that arrived while the test waited for something else.
    pub log: Vec<Up>,
    /// How heartbeats are answered: the confirmed term (0 for none), and the renewed leases.
    pub confirms: u64,
    pub renews: Vec<Renewal>,
    /// None answers like an older coordinator.
    pub confirmation: Option<pb::Confirmation>,
    /// The reports of the last heartbeat.
    pub lease_reports: Vec<LeaseReport>,
    /// The last state of each component.
    pub seen: Vec<Seen>,
    /// The agent's interventions, once for each time they were sent.
    pub deeds: Vec<Intervention>,
}

pub struct Coordinator {
    pub address: Address,
    sessions: mpsc::Receiver<Peer>,
    _stop: tokio_util::sync::DropGuard,
}

struct Service {
    name: String,
    sessions: mpsc::Sender<Peer>,
}

#[tonic::async_trait]
impl AgentSessions for Service {
    type SessionStream = ReceiverStream<Result<pb::ToAgent, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<pb::FromAgent>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        baton_platform::identity::require_agent(&request)?;
        let (down, messages) = mpsc::channel(64);
        let welcome = pb::Welcome { coordinator: self.name.clone(), heartbeat_ms: HEARTBEAT_MS };
        down.send(Ok(pb::ToAgent { message: Some(Down::Welcome(welcome)) })).await.expect("the stream is open");
        let peer = Peer {
            up: request.into_inner(),
            down,
            log: Vec::new(),
            confirms: 0,
            renews: Vec::new(),
            confirmation: None,
            lease_reports: Vec::new(),
            seen: Vec::new(),
            deeds: Vec::new(),
        };
        self.sessions.send(peer).await.map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

fn accession(term: u64) -> Down {
    let leader_term = LeaderTerm { generation: 1, term };
    Down::Reign(wire::reign(&wire::Accession {
        cluster_id: String::new(),
        request: term,
        term: leader_term,
        marks: Vec::new(),
        floors: Vec::new(),
    }))
}

impl Coordinator {
    pub async fn start(authority: &CertificateAuthority, directory: &Path, name: &str) -> Self {
        let issued = authority
            .issue_coordinator(
                &name.parse().expect("a name"),
                &["127.0.0.1".to_owned()],
                &IssueOptions::default(),
                &SystemClock::new(),
            )
            .expect("issued");
        let place = directory.join(format!("coordinator-{name}"));
        issued.write(&place).expect("written");
        Self::start_as(name, &place).await
    }

    /// Starts with any identity, even one that is not a coordinator's.
    pub async fn start_as(name: &str, identity: &Path) -> Self {
        let tls: Arc<ReloadableTls> = ReloadableTls::load(identity).expect("an identity");
        let stop = CancellationToken::new();
        let listen = TcpListen::bind("127.0.0.1:0".parse().expect("an address")).await.expect("a port");
        let incoming = Incoming::start(listen, tls, AcceptOptions::default(), stop.clone());
        let address = Address::from(incoming.local_addr().expect("a port"));
        let (sender, sessions) = mpsc::channel(8);
        let service = AgentSessionsServer::new(Service { name: name.to_owned(), sessions: sender });
        let server = AcceptOptions::default().server().add_service(service);
        let ended = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                served = server.serve_with_incoming(incoming) => served.expect("served"),
                () = ended.cancelled() => {}
            }
        });
        Self { address, sessions, _stop: stop.drop_guard() }
    }

    /// The next session that an agent opens, after its Hello.
    pub async fn peer(&mut self) -> Peer {
        let mut peer = tokio::time::timeout(PATIENCE, self.sessions.recv()).await.expect("in time").expect("a session");
        peer.wait("Hello", |message| matches!(message, Up::Hello(_)).then_some(())).await;
        peer
    }

    /// The next session that lasts until a leader term is acknowledged. An agent that notices a pause ends all open
    /// sessions, even one that it has just opened because a message was old.
    pub async fn lasting_peer(&mut self, term: u64) -> (Peer, wire::Acknowledgement) {
        loop {
            let opened = tokio::time::timeout(PATIENCE, self.sessions.recv()).await;
            let mut peer = opened.expect("in time").expect("a session");
            // If the agent has gone, this is lost, and the next read shows that.
            let _ = peer.down.send(Ok(pb::ToAgent { message: Some(accession(term)) })).await;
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
            if let Some(answer) = tokio::time::timeout(PATIENCE, acknowledged).await.expect("an answer or the end") {
                return (peer, answer);
            }
        }
    }

    /// Whether an agent opens a session within this time.
    pub async fn is_called(&mut self, within: Duration) -> bool {
        tokio::time::timeout(within, self.sessions.recv()).await.is_ok()
    }
}

impl Peer {
    pub async fn send(&self, message: Down) {
        self.down.send(Ok(pb::ToAgent { message: Some(message) })).await.expect("the session is open");
    }

    /// Reads messages until one fits, and answers heartbeats.
    pub async fn wait<T>(&mut self, what: &str, mut fits: impl FnMut(&Up) -> Option<T>) -> T {
        let reading = async {
            loop {
                let message = self.read().await;
                if let Some(found) = fits(&message) {
                    return found;
                }
                self.log.push(message);
            }
        };
        tokio::time::timeout(PATIENCE, reading).await.unwrap_or_else(|_| panic!("{what} did not come in time"))
    }

    async fn read(&mut self) -> Up {
        self.next().await.expect("the session goes on")
    }

    /// The next message, or None if the agent has ended the session. Reports about leases, components and interventions
    /// are stored, and heartbeats are answered.
    async fn next(&mut self) -> Option<Up> {
        let message = self.up.message().await.ok()??;
        let message = message.message.expect("a known message");
        match &message {
            Up::Heartbeat(beat) => {
                self.lease_reports = assignment::parse_lease_reports(&beat.tenures).expect("well formed");
                let reply = pb::HeartbeatReply {
                    sequence: beat.sequence,
                    // This time is wrong on purpose: an agent must not count a lease from it.
                    sent_monotonic_ms: beat.sent_monotonic_ms + 3_600_000,
                    confirmed_term: self.confirms,
                    renewals: self.renews.iter().map(assignment::renewal).collect(),
                    confirmation: self.confirmation.clone(),
                    ..pb::HeartbeatReply::default()
                };
                // If the session has ended, the next read shows that.
                let _ = self.down.send(Ok(pb::ToAgent { message: Some(Down::HeartbeatReply(reply)) })).await;
            }
            Up::Probed(probed) => {
                for seen in assignment::parse_probed(probed).expect("well formed") {
                    self.seen.retain(|old| (&old.group, &old.component) != (&seen.group, &seen.component));
                    self.seen.push(seen);
                }
            }
            Up::Deeds(deeds) => self.deeds.extend(assignment::parse_deeds(deeds).expect("well formed")),
            _ => {}
        }
        Some(message)
    }

    /// Reads and answers until a condition holds.
    pub async fn until(&mut self, what: &str, holds: impl AsyncFn(&Peer) -> bool) {
        let reading = async {
            while !holds(self).await {
                // A message that was read in part is not lost, because the stream keeps it.
                if let Ok(message) = tokio::time::timeout(Duration::from_millis(10), self.read()).await {
                    self.log.push(message);
                }
            }
        };
        if tokio::time::timeout(PATIENCE, reading).await.is_err() {
            panic!(
                "{what} did not come true; tenures {:?}, seen {:?}, deeds {:?}",
                self.lease_reports, self.seen, self.deeds
            )
        }
    }

    /// Sends assignments under a leader term and an index, and does not wait for the answer.
    pub async fn assign(&self, (term, index): (u64, u64), assignments: &[Assignment]) {
        let fence = Fence { generation: 1, term, index };
        let assigning = Assigning { request: index, fence, assignments: assignments.to_vec(), is_whole: true };
        self.send(assignment::assign(&assigning)).await;
    }

    pub async fn assigned(&mut self, index: u64) {
        self.wait("Assigned", |message| match message {
            Up::Assigned(answer) => (answer.index == index).then_some(()),
            _ => None,
        })
        .await
    }

    /// Renews these leases from the next heartbeat on.
    pub fn renew(&mut self, term: u64, assignments: &[Assignment]) {
        self.confirms = term;
        let of = |assignment: &Assignment| Renewal {
            group: assignment.group.clone(),
            epoch: assignment.epoch,
            index: assignment.index,
            lasts: assignment.lease.expect("a lease").lasts,
        };
        self.renews = assignments.iter().map(of).collect();
    }

    /// Announces a leader term and waits until it is acknowledged.
    pub async fn reign(&mut self, term: u64) -> wire::Acknowledgement {
        self.send(accession(term)).await;
        self.acknowledged(term).await
    }

    pub async fn acknowledged(&mut self, request: u64) -> wire::Acknowledgement {
        self.wait("Acknowledged", |message| match message {
            Up::Acknowledged(answer) if answer.request == request => {
                Some(wire::parse_acknowledged(answer.clone()).expect("well formed"))
            }
            _ => None,
        })
        .await
    }

    pub async fn execute(&mut self, order: &Order) {
        self.send(Down::Execute(wire::execute(order))).await;
    }

    pub async fn accepted(&mut self, task: &TaskId) {
        let wanted = wire::task_id(task);
        self.wait("Accepted", |message| match message {
            Up::Accepted(accepted) => (accepted.task.as_ref() == Some(&wanted)).then_some(()),
            _ => None,
        })
        .await
    }

    pub async fn finished(&mut self, task: &TaskId) -> Report {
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

/// An `exec.run` of a shell script, which appends what it does to a file.
pub fn order(host: &str, step: &str, (term, index): (u64, u64), script: &str, timeout: Span) -> Order {
    exec(host, step, (term, index), serde_json::json!({ "argv": ["/bin/sh", "-c", script] }), timeout)
}

pub fn exec(host: &str, step: &str, (term, index): (u64, u64), params: serde_json::Value, timeout: Span) -> Order {
    let task = TaskId {
        run: "g-1".parse().expect("a run"),
        step: StepId(step.to_owned()),
        host: host.parse().expect("a host"),
        attempt: 1,
    };
    Order { task, fence: Fence { generation: 1, term, index }, action: "exec.run".to_owned(), params, timeout }
}
