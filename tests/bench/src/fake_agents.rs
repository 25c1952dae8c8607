//! Runs many fake agents in one process. Each has its own certificate and connections, and speaks the agent protocol.
//!
//! A fake agent reports every task as completed: `/bin/sleep SECONDS` after that time, and any other immediately. Other
//! benchmarks measure the work of the real agent.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use baton_model::{
    outcome::{DryRunObservation, TaskOutcome, TaskReport},
    time::Moment,
};
use baton_platform::{
    address::HostPort,
    ca::{CertificateAuthority, CertificateOptions},
    clock::{Clock as _, SystemClock},
    tls::MtlsConnector,
};
use baton_proto::v1::{
    Finished, FromAgent, Heartbeat, Hello, ToAgent, agent_sessions_client::AgentSessionsClient,
    from_agent::Message as Up, to_agent::Message as Down,
};
use baton_wire::agent as wire;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::environment;

/// The maximum number of concurrent connection handshakes. Any more would only queue at the coordinators.
const CONNECTING_MAX: usize = 64;

/// The interval at which an agent resends a task result that the coordinators have not acknowledged.
const RESEND: Duration = Duration::from_secs(3);

/// Counters summed over all fake agents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FakeAgentCounters {
    pub welcomed: usize,
    pub acknowledged: usize,
    pub ordered: usize,
    /// The number of task results that the coordinators have committed and acknowledged with a `Forget` message.
    pub forgotten: usize,
    /// The number of task results that were resent because no coordinator had acknowledged them.
    pub repeated: usize,
    pub lost: usize,
}

/// A pool of fake agents. They disconnect when it is dropped.
pub struct FakeAgentPool {
    counters: watch::Receiver<FakeAgentCounters>,
    sender: Arc<watch::Sender<FakeAgentCounters>>,
    connecting: Arc<Semaphore>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

pub fn host(number: usize) -> String {
    format!("h{number:05}")
}

/// Issues certificates for hosts `first..end`, each in its own directory.
pub fn identities(ca: &Path, directory: &Path, first: usize, end: usize) -> Result<Vec<PathBuf>> {
    let ca = CertificateAuthority::open(ca)?;
    fs::create_dir_all(directory)?;
    let issue = |number: usize| {
        let path = directory.join(host(number));
        let issued =
            ca.issue_agent(&environment::name(&host(number))?, &CertificateOptions::default(), &SystemClock::new())?;
        issued.write(&path)?;
        Ok(path)
    };
    (first..end).map(issue).collect()
}

impl FakeAgentPool {
    pub fn new() -> Self {
        let (sender, counters) = watch::channel(FakeAgentCounters::default());
        let connecting = Arc::new(Semaphore::new(CONNECTING_MAX));
        Self {
            counters,
            sender: Arc::new(sender),
            connecting,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Adds agents, each with a session to every given coordinator.
    pub fn join(&self, identities: &[PathBuf], coordinators: &[HostPort]) -> Result<()> {
        for (number, identity) in identities.iter().enumerate() {
            let connector = environment::connector(identity)?;
            for address in coordinators {
                let agent = FakeAgent {
                    connector: connector.clone(),
                    address: address.clone(),
                    counters: self.sender.clone(),
                    connecting: self.connecting.clone(),
                    // Give each agent a different offset, so that heartbeats are spread evenly over the heartbeat
                    // interval.
                    offset: number as f64 / identities.len() as f64,
                };
                let stop = self.stop.clone();
                self.tasks.spawn(async move {
                    tokio::select! {
                        () = stop.cancelled() => {}
                        ended = agent.run_session() => {
                            let mut first = false;
                            agent.counters.send_modify(|counters| {
                                first = counters.lost == 0;
                                counters.lost += 1;
                            });
                            if let (true, Err(error)) = (first, ended) {
                                eprintln!("first lost agent session: {error:#}");
                            }
                        }
                    }
                });
            }
        }
        Ok(())
    }

    /// Closes all sessions. Call this before stopping the coordinators, or the agents count their sessions as lost.
    pub async fn disconnect(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    pub fn counters(&self) -> FakeAgentCounters {
        *self.counters.borrow()
    }

    /// Waits until the counters satisfy `condition`, and returns the time at which that happened.
    pub async fn wait(
        &self,
        description: &str,
        timeout: Duration,
        condition: impl Fn(&FakeAgentCounters) -> bool,
    ) -> Result<Instant> {
        let mut counters = self.counters.clone();
        let waited = tokio::time::timeout(timeout, counters.wait_for(|counters| condition(counters))).await;
        match waited {
            Ok(Ok(_)) => Ok(Instant::now()),
            _ => bail!("timed out after {timeout:?} waiting for {description}; {:?}", self.counters()),
        }
    }
}

impl Drop for FakeAgentPool {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

struct FakeAgent {
    connector: MtlsConnector,
    address: HostPort,
    counters: Arc<watch::Sender<FakeAgentCounters>>,
    connecting: Arc<Semaphore>,
    offset: f64,
}

impl FakeAgent {
    async fn run_session(&self) -> Result<()> {
        let permit = self.connecting.acquire().await?;
        let (up, messages) = mpsc::channel(64);
        let hello =
            Hello { version: env!("CARGO_PKG_VERSION").to_owned(), boot: "bench".to_owned(), ..Hello::default() };
        up.try_send(FromAgent { message: Some(Up::Hello(hello)) }).context("send Hello")?;
        let mut client = AgentSessionsClient::new(self.connector.channel(&self.address));
        let mut down = client.session(ReceiverStream::new(messages)).await.context("open a session")?.into_inner();
        let first = down.message().await?.and_then(|message| message.message);
        let Some(Down::Welcome(welcome)) = first else { bail!("the first message was not Welcome") };
        drop(permit);
        self.counters.send_modify(|counters| counters.welcomed += 1);
        let period = Duration::from_millis(welcome.heartbeat_ms.max(50));
        let mut heartbeats =
            tokio::time::interval_at(tokio::time::Instant::now() + period.mul_f64(self.offset), period);
        let mut sequence = 0;
        let mut unacknowledged: Vec<(Finished, Instant)> = Vec::new();
        loop {
            tokio::select! {
                _ = heartbeats.tick() => {
                    sequence += 1;
                    let heartbeat = Heartbeat { sequence, ..Heartbeat::default() };
                    up.send(FromAgent { message: Some(Up::Heartbeat(heartbeat)) }).await?;
                    for (finished, sent_at) in unacknowledged.iter_mut().filter(|(_, sent_at)| sent_at.elapsed() >= RESEND) {
                        *sent_at = Instant::now();
                        self.counters.send_modify(|counters| counters.repeated += 1);
                        up.send(FromAgent { message: Some(Up::Finished(finished.clone())) }).await?;
                    }
                }
                message = down.message() => match message? {
                    Some(ToAgent { message: Some(message) }) => {
                        if let Down::Forget(forget) = &message {
                            unacknowledged.retain(|(finished, _)| finished.task != forget.task);
                        }
                        if let Some(response) = self.handle(message).await? {
                            if let Up::Finished(finished) = &response {
                                unacknowledged.push((finished.clone(), Instant::now()));
                            }
                            up.send(FromAgent { message: Some(response) }).await?;
                        }
                    }
                    Some(ToAgent { message: None }) => {}
                    None => bail!("the coordinator closed the session"),
                },
            }
        }
    }

    async fn handle(&self, message: Down) -> Result<Option<Up>> {
        Ok(match message {
            Down::Reign(message) => {
                let announcement = wire::parse_leader_announcement(message)?;
                self.counters.send_modify(|counters| counters.acknowledged += 1);
                let response = wire::FenceAcknowledgement {
                    request: announcement.request,
                    term: announcement.term,
                    index: 0,
                    open_tasks: Vec::new(),
                };
                Some(Up::Acknowledged(wire::acknowledged(&response)))
            }
            Down::Execute(message) => {
                let order = wire::parse_execute(message)?;
                self.counters.send_modify(|counters| counters.ordered += 1);
                if order.params["argv"][0] == "/bin/sleep" {
                    let seconds = order.params["argv"][1].as_str().unwrap_or_default().parse()?;
                    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
                }
                Some(Up::Finished(wire::finished(&order.task, order.fence, &success_report())))
            }
            Down::Observe(message) => {
                let observation = DryRunObservation::Differs { change: format!("run {}", message.action) };
                Some(Up::Observed(wire::observed(message.request, &Ok(observation))))
            }
            Down::Forget(_) => {
                self.counters.send_modify(|counters| counters.forgotten += 1);
                None
            }
            Down::Raise(_)
            | Down::Welcome(_)
            | Down::HeartbeatReply(_)
            | Down::Sample(_)
            | Down::Assign(_)
            | Down::Amend(_)
            | Down::DeedsKept(_)
            | Down::ReadFile(_) => None,
        })
    }
}

/// The report that an agent sends for a successful command.
fn success_report() -> TaskReport {
    let now = Moment(SystemClock::new().now_unix_ms());
    TaskReport {
        outcome: TaskOutcome::Changed,
        summary: "/bin/true ended with exit code 0".to_owned(),
        fault: None,
        output: Default::default(),
        data: serde_json::json!({ "exit_code": 0 }),
        attachments: Vec::new(),
        started: now,
        ended: now,
    }
}
