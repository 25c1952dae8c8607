//! An agent's session. The host's name comes from the certificate, never from a message.

use std::{pin::Pin, sync::Arc, time::Duration};

use baton_engine::{apply::is_in_vain, command::Command};
use baton_log::{Log, ProposeError};
use baton_model::{
    assignment::Intervention,
    author::Actor,
    ids::{HostName, TaskId},
    outcome::{Fault, Outcome, Output, Report},
    time::Moment,
};
use baton_platform::identity::require_agent;
use baton_proto::v1::{self, FromAgent, ToAgent, agent_sessions_server::AgentSessions, from_agent, to_agent};
use baton_wire::{agent as wire, assignment, fault, room};
use futures::Stream;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::{
    api::{bounds, peer::certificate_end, permits::Permits},
    leader::LeaseRenewal,
    proposer::{ProposalError, Proposer},
    replica::Replica,
    sessions::{About, SessionId, Sessions},
};

/// An agent that is silent for this many heartbeats counts as gone. A cut network does not close
/// the connection.
const HEARTBEATS_MISSED_MAX: u32 = 5;
/// Coordinators that an agent can name as connected. A cluster has fewer.
const HEARD_MAX: usize = 64;
/// If this process notices an agent's silence later than this, it was held up itself. Then it first
/// reads for as long what has come meanwhile.
const HELD_UP: Duration = Duration::from_millis(100);
/// How long an agent may take for its first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

pub struct AgentApi {
    name: String,
    /// The installation's name.
    cluster: String,
    heartbeat_ms: u64,
    context: Arc<Context>,
}

struct Context {
    log: Log<Replica>,
    proposer: Proposer,
    sessions: Sessions,
    lease_renewal: LeaseRenewal,
    permits: Permits,
}

impl AgentApi {
    pub fn new(
        name: String,
        cluster: String,
        heartbeat_ms: u64,
        log: Log<Replica>,
        proposer: Proposer,
        sessions: Sessions,
        lease_renewal: LeaseRenewal,
    ) -> Self {
        let permits = Permits::default();
        Self {
            name,
            cluster,
            heartbeat_ms,
            context: Arc::new(Context { log, proposer, sessions, lease_renewal, permits }),
        }
    }
}

#[tonic::async_trait]
impl AgentSessions for AgentApi {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<ToAgent, Status>> + Send>>;

    async fn session(&self, request: Request<Streaming<FromAgent>>) -> Result<Response<Self::SessionStream>, Status> {
        let name = require_agent(&request)?;
        let host = HostName::new(name.as_str()).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut from = request.into_inner();
        let hello = match tokio::time::timeout(HELLO_TIMEOUT, from.message()).await {
            Ok(Ok(Some(FromAgent { message: Some(from_agent::Message::Hello(hello)) }))) => hello,
            Ok(Err(status)) if is_garbage(&status) => return Err(not_begun(&host, malformed(status.message()))),
            Ok(Err(status)) => return Err(status),
            Ok(Ok(_)) => return Err(not_begun(&host, malformed("a session begins with Hello"))),
            Err(_) => return Err(Status::deadline_exceeded("no Hello came")),
        };
        // The certificate is valid, and the host may depend on this coordinator. So the agent gets
        // a warning instead of a refusal.
        if !hello.cluster.is_empty() && hello.cluster != self.cluster {
            let (own, named) = (&self.cluster, &hello.cluster);
            tracing::warn!(%host, "this coordinator is of cluster {own:?}, and agent.toml there says {named:?}: correct its cluster or its coordinators");
        }
        let opened = self.context.sessions.open(&host, hello);
        let welcome = v1::Welcome { coordinator: self.name.clone(), heartbeat_ms: self.heartbeat_ms };
        // Boxed for the same reason as the session's own queue.
        let (sender, receiver) = mpsc::channel::<Box<Result<ToAgent, Status>>>(1);
        let context = self.context.clone();
        let (session, end) = (opened.id, opened.end.clone());
        let heartbeat_ms = self.heartbeat_ms.max(50);
        tracing::info!(%host, session, "agent on the line");
        tokio::spawn(async move {
            let mut down = opened.messages;
            let first = ToAgent { message: Some(to_agent::Message::Welcome(welcome)) };
            if sender.send(Box::new(Ok(first))).await.is_ok() {
                // The agent counts as silent only after its first heartbeat.
                let mut heard: Option<Instant> = None;
                loop {
                    let silence = context.lease_renewal.silence(&host, heartbeat_ms, HEARTBEATS_MISSED_MAX);
                    let silent_at = heard.map(|heard| heard + silence);
                    tokio::select! {
                        () = fallen_silent(silent_at) => {
                            tracing::warn!(%host, session, "no heartbeat for {silence:?}: the session is ended");
                            let _ = sender.try_send(Box::new(Err(Status::deadline_exceeded("no heartbeat came"))));
                            break;
                        }
                        () = end.cancelled() => {
                            let _ = sender.send(Box::new(Err(Status::aborted("the session was ended by the coordinator")))).await;
                            break;
                        }
                        message = down.recv() => match message {
                            // This also watches `end`, because an agent that does not read must not
                            // keep its session open.
                            Some(message) => tokio::select! {
                                sent = sender.send(Box::new(Ok(*message))) => if sent.is_err() { break },
                                () = end.cancelled() => break,
                            },
                            None => break,
                        },
                        message = from.next() => match message {
                            Some(Ok(FromAgent { message: Some(message) })) => {
                                if heard.is_some() || matches!(message, from_agent::Message::Heartbeat(_)) {
                                    heard = Some(Instant::now());
                                }
                                // Boxed, so that an idle session needs no memory for it.
                                if let Err(status) = Box::pin(hear(&context, &host, session, message)).await {
                                    tracing::warn!(%host, session, "the session is ended: {}", told(&status));
                                    let _ = sender.send(Box::new(Err(status))).await;
                                    break;
                                }
                            }
                            Some(Ok(FromAgent { message: None })) => {}
                            // A message that is too long or invalid does not mean that the
                            // connection has broken.
                            Some(Err(status)) if is_garbage(&status) => {
                                let status = malformed(status.message());
                                tracing::warn!(%host, session, "the session is ended: {}", told(&status));
                                let _ = sender.send(Box::new(Err(status))).await;
                                break;
                            }
                            Some(Err(_)) | None => break,
                        },
                    }
                }
            }
            context.sessions.close(&host, session);
            tracing::info!(%host, session, "agent off the line");
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).map(|message| *message))))
    }
}

/// Resolves at that moment, or never without one. If this process was held up, heartbeats wait to
/// be read, and its agents are not silent.
async fn fallen_silent(at: Option<Instant>) {
    let Some(at) = at else { return std::future::pending().await };
    tokio::time::sleep_until(at).await;
    if at.elapsed() > HELD_UP {
        tokio::time::sleep(HELD_UP).await;
    }
}

/// Takes one message. An error ends the session with that status.
async fn hear(
    context: &Arc<Context>,
    host: &HostName,
    session: SessionId,
    message: from_agent::Message,
) -> Result<(), Status> {
    use from_agent::Message;
    match message {
        Message::Hello(_) => return Err(malformed("a session has one Hello")),
        Message::Heartbeat(beat) => {
            let lease_reports = assignment::parse_lease_reports(&beat.tenures).map_err(malformed)?;
            context.sessions.stands(host, session, lease_reports);
            let certificate_ends = certificate_end(beat.certificate_ends_unix_s);
            let room = room::parse(&beat);
            // An agent can send any names, and they are kept.
            let hears = beat.hears.into_iter().filter(|name| name.len() < 256).take(HEARD_MAX).collect();
            let high_water_marks =
                beat.high_water_marks.map(bounds::high_water_marks).transpose().map_err(malformed)?;
            context.sessions.tells(host, session, About { certificate_ends, room, hears, high_water_marks });
            context.lease_renewal.answer(host, session, beat.sequence, beat.sent_monotonic_ms);
        }
        Message::Accepted(accepted) => {
            let task = own(host, wire::parse_task_id("Accepted", accepted.task).map_err(malformed)?)?;
            context.sessions.accepted(host, task);
        }
        Message::Progress(progress) => {
            let task = own(host, wire::parse_task_id("Progress", progress.task).map_err(malformed)?)?;
            let note: String = progress.note.chars().take(300).collect();
            context.sessions.progress(host, task, note, progress.percent, context.proposer.now());
        }
        Message::Finished(finished) => {
            let (task, _, report) = wire::parse_finished(finished).map_err(malformed)?;
            spawn_report(context, host, session, own(host, task)?, report).await;
        }
        Message::Declined(declined) => {
            let (task, fault, seen) = wire::parse_declined(declined).map_err(malformed)?;
            let task = own(host, task)?;
            let fault = bounds::fault(fault);
            tracing::warn!(%task, %seen, %fault, "declined");
            let Some(command) = entry_of_refusal(task, fault, context.proposer.now()) else { return Ok(()) };
            let Ok(permit) = context.permits.wait(host).await else { return Ok(()) };
            let (context, host) = (context.clone(), host.clone());
            tokio::spawn(async move {
                let _permit = permit;
                // The agent sends this only once, and keeps nothing of an order that it refused.
                while let Err(error) = record(&context, &host, command.clone()).await {
                    tracing::debug!(%error, "a declined order was not recorded");
                    // A deposed leader cannot commit this. The next one sends the order again.
                    if !is_worth_another(&error, &context) {
                        return;
                    }
                }
            });
        }
        Message::Acknowledged(acknowledged) => context.sessions.acknowledged(host, session, acknowledged),
        Message::Observed(observed) => {
            let (request, answer) = wire::parse_observed(observed).map_err(malformed)?;
            context.sessions.observed(host, request, answer);
        }
        Message::Sampled(sampled) => {
            let (request, answer) = wire::parse_sampled(sampled).map_err(malformed)?;
            context.sessions.sampled(host, request, answer);
        }
        Message::Assigned(assigned) => {
            let (_, leader_term, index) = assignment::parse_assigned(assigned);
            tracing::debug!(%host, reign = %leader_term, index, "assigned");
        }
        Message::Probed(probed) => {
            context.sessions.probed(host, session, assignment::parse_probed(&probed).map_err(malformed)?);
        }
        Message::Deeds(deeds) => {
            let deeds = assignment::parse_deeds(&deeds).map_err(malformed)?;
            record_deeds(context, host, session, deeds).await;
        }
        Message::FilePart(part) => {
            let answer = match wire::parse_file_fault(&part).map_err(malformed)? {
                None => Ok((part.content, part.last)),
                Some(fault) => Err(fault),
            };
            context.sessions.file_part(host, part.request, answer);
        }
    }
    Ok(())
}

fn malformed(error: impl std::fmt::Display) -> Status {
    fault::to_status(&Fault::new(
        "BTN-0153",
        format!("the agent sent an invalid message: {error}"),
        "Its session was ended, and it connects again. Install the same version on agents and coordinators.",
    ))
}

/// Whether the stream has ended because of its contents.
fn is_garbage(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::Internal | Code::InvalidArgument | Code::ResourceExhausted)
}

fn not_begun(host: &HostName, status: Status) -> Status {
    tracing::warn!(%host, "no session is begun: {}", told(&status));
    status
}

/// The text for the log.
fn told(status: &Status) -> String {
    fault::from_status(status).map_or_else(|| status.message().to_owned(), |fault| fault.to_string())
}

/// An agent may only report about its own host.
fn own(host: &HostName, task: TaskId) -> Result<TaskId, Status> {
    if task.host == *host {
        return Ok(task);
    }
    Err(Status::permission_denied(format!("BTN-0144 the agent of {host} reported a task of {}", task.host)))
}

/// The entry for an order that an agent refused. `None` if the refusal says nothing about the task.
fn entry_of_refusal(task: TaskId, fault: Fault, now: Moment) -> Option<Command> {
    match fault.code.as_str() {
        // The agent obeys a newer leader or has a newer order. The task may be at work under that
        // order. If it is not, its deadline will show that.
        "BTN-0431" | "BTN-0432" | "BTN-0435" => None,
        // The host knows the end of a task for which this log still waits: the cluster has begun
        // anew with an older state. An abort must undo what may have been done.
        "BTN-0433" | "BTN-0434" => {
            let remedy = "Check on the host what the step did. Then retry or skip it.".to_owned();
            let report = Report {
                outcome: Outcome::Unknown,
                summary: "the host had ended it before".to_owned(),
                fault: Some(Fault { remedy, ..fault }),
                output: Output::default(),
                data: serde_json::Value::Null,
                attachments: Vec::new(),
                started: now,
                ended: now,
            };
            Some(Command::ReportTask { task, report: Box::new(report) })
        }
        _ => Some(Command::DeclineTask { task, fault }),
    }
}

/// Commits a report outside of the session, and lets the agent forget the task once the report is in the log.
///
/// If too many reports are on their way, this waits, and the session with it. So a host that
/// reports without end only delays itself.
async fn spawn_report(context: &Arc<Context>, host: &HostName, session: SessionId, task: TaskId, report: Report) {
    let Ok(permit) = context.permits.wait(host).await else { return };
    let context = context.clone();
    let host = host.clone();
    tokio::spawn(async move {
        let _permit = permit;
        if commit_report(&context, &host, &task, report).await {
            context.sessions.forget(&host, &task);
            let forget = v1::Forget { task: Some(wire::task_id(&task)) };
            context.sessions.send(&host, session, to_agent::Message::Forget(forget));
        }
    });
}

/// Records what an agent did without an order, and lets the agent forget it. Until then the agent repeats it.
async fn record_deeds(context: &Arc<Context>, host: &HostName, session: SessionId, deeds: Vec<Intervention>) {
    let Some(number) = deeds.iter().map(|deed| deed.number).max() else { return };
    if !context.log.leadership().borrow().ready {
        return;
    }
    let Ok(permit) = context.permits.wait(host).await else { return };
    for deed in &deeds {
        tracing::warn!(%host, group = %deed.group, failed = deed.failed, "{}", deed.what);
    }
    let (context, host) = (context.clone(), host.clone());
    tokio::spawn(async move {
        let _permit = permit;
        let command = Command::RecordDeeds { host: host.clone(), deeds };
        match record(&context, &host, command).await {
            Ok(()) => {
                let kept = v1::DeedsKept { number };
                context.sessions.send(&host, session, to_agent::Message::DeedsKept(kept));
            }
            Err(error) => tracing::debug!(%host, %error, "deeds were not recorded here"),
        }
    });
}

/// Commits a host's report if it changes anything. One that changes nothing must not take room on every disk.
async fn record(context: &Context, host: &HostName, command: Command) -> Result<(), ProposalError> {
    let in_vain = || context.log.with(|replica| is_in_vain(&replica.state, &command));
    // The agent forgets what is answered. So a majority must first confirm that this state is the
    // newest one, and not that of a deposed leader.
    if in_vain() && context.log.read_index().await.is_ok() && in_vain() {
        return Ok(());
    }
    context.proposer.propose(Actor::Agent(host.clone()), "", None, command).await.map(drop)
}

/// Returns true if the outcome is in the log, or is not needed there. A report that this
/// coordinator cannot commit comes again, because the agent keeps it until a leader sends `Forget`.
async fn commit_report(context: &Context, host: &HostName, task: &TaskId, report: Report) -> bool {
    let mut report = bounds::report(report);
    loop {
        let command = Command::ReportTask { task: task.clone(), report: Box::new(report.clone()) };
        match record(context, host, command).await {
            Ok(()) => return true,
            Err(error) if is_worth_another(&error, context) => {
                tracing::warn!(%task, "the report was not committed in time; again");
            }
            Err(ProposalError::Refused(fault)) if !report.data.is_null() || !report.output.is_empty() => {
                tracing::warn!(%task, %fault, "the report was refused; again without output and data");
                report.output = Output::default();
                report.data = serde_json::Value::Null;
                report.attachments.truncate(64);
            }
            Err(error) => {
                tracing::debug!(%task, %error, "the report was not committed here");
                return false;
            }
        }
    }
}

/// Whether it is unknown if the entry is in the log, while this coordinator still leads.
fn is_worth_another(error: &ProposalError, context: &Context) -> bool {
    matches!(error, ProposalError::Log(ProposeError::Timeout)) && context.log.leadership().borrow().is_self
}

#[cfg(test)]
mod tests {
    use baton_model::ids::StepId;

    use super::*;
    use crate::{api::documents::tests::api, definitions::tests::UNFENCED};

    /// A coordinator that stood still for some seconds would otherwise lose all its agents.
    #[tokio::test]
    async fn heartbeats_that_came_while_this_process_stood_still_are_read_first() {
        let at = Instant::now();
        std::thread::sleep(HELD_UP * 2);
        let heartbeat = async { tokio::time::sleep(HELD_UP / 4).await };
        tokio::select! {
            // First, so that it also counts if the machine was too busy to look in between.
            biased;
            () = heartbeat => {}
            () = fallen_silent(Some(at)) => panic!("its heartbeat was not read"),
        }
    }

    /// The log of a cluster that has begun anew may still wait for a task that was performed long
    /// ago. An abort undoes nothing for a refused one.
    #[test]
    fn what_a_host_had_ended_before_is_unknown_and_not_refused() {
        let task = TaskId {
            run: "shop-9".parse().expect("a run"),
            step: StepId("1".to_owned()),
            host: HostName::new("db1").expect("a name"),
            attempt: 1,
        };
        let entry = |code: &str| match entry_of_refusal(task.clone(), Fault::new(code, "no", ""), Moment(1)) {
            Some(Command::ReportTask { report, .. }) => report.outcome.as_str(),
            Some(Command::DeclineTask { .. }) => "declined",
            Some(other) => panic!("{other:?}"),
            None => "nothing",
        };
        let codes = ["BTN-0430", "BTN-0431", "BTN-0432", "BTN-0433", "BTN-0434", "BTN-0435", "BTN-0436"];
        let entries = ["declined", "nothing", "nothing", "unknown", "unknown", "nothing", "declined"];
        assert_eq!(codes.map(entry), entries);
    }

    /// One agent could fill every coordinator's disk and delay all leases.
    #[tokio::test]
    async fn what_an_agent_says_of_a_run_that_is_not_there_is_no_entry() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let log = api.log.clone();
        let agents =
            AgentApi::new("c1".to_owned(), String::new(), 100, api.log, api.proposer, api.sessions, api.lease_renewal);
        let host = HostName::new("db1").expect("a name");
        let run = "shop-9".parse().expect("a run");
        let task = TaskId { run, step: StepId("1".to_owned()), host: host.clone(), attempt: 1 };
        let before = log.status().applied_index;
        let fault = Fault::new("BTN-0430", "not admitted", "");
        let command = Command::DeclineTask { task: task.clone(), fault: fault.clone() };
        record(&agents.context, &host, command).await.expect("an answer");
        let now = agents.context.proposer.now();
        let report = Report {
            outcome: Outcome::Failed,
            summary: String::new(),
            fault: Some(fault),
            output: Output::default(),
            data: serde_json::Value::Null,
            attachments: Vec::new(),
            started: now,
            ended: now,
        };
        assert!(commit_report(&agents.context, &host, &task, report).await, "the agent may forget it");
        assert_eq!(log.status().applied_index, before);
    }
}
