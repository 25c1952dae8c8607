//! The gRPC service that handles agent sessions. An agent's host name comes from its certificate, never from a message.

use std::{collections::BTreeSet, net::IpAddr, pin::Pin, sync::Arc, time::Duration};

use baton_engine::{apply::is_redundant, command::LogCommand};
use baton_log::{ProposeError, RaftLog};
use baton_model::{
    assignment::AgentIntervention,
    author::ChangeActor,
    ids::{HostName, TaskId},
    outcome::{Fault, TaskOutcome, TaskOutput, TaskReport},
    time::Moment,
};
use baton_platform::identity::require_agent;
use baton_proto::v1::{self, FromAgent, ToAgent, agent_sessions_server::AgentSessions, from_agent, to_agent};
use baton_wire::{agent as wire, assignment, fault, host_resources};
use futures::{Stream, future::join_all};
use tokio::{net::lookup_host, sync::mpsc, time::Instant};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::{
    agents::sessions::{AgentInfo, AgentSessionRegistry, CLONE_FORGOTTEN_AFTER, SessionId},
    api::{report_rate_limit::AgentReportConcurrencyLimiter, report_size},
    leases::renewal::LeaseRenewalManager,
    peers::reachability::{certificate_expiry, parse_identity_error},
    proposer::{ProposalError, RaftProposer},
    state::{
        definitions::{group_of, passwords},
        replica::StateReplica,
    },
};

/// An agent counts as disconnected after missing this many heartbeats. A network partition does not close the
/// connection.
const HEARTBEATS_MISSED_MAX: u32 = 5;
/// Maximum number of coordinator names accepted in an agent's heartbeat. This is more than any cluster has.
const CONNECTED_COORDINATORS_MAX: usize = 64;
/// If the heartbeat timer fires more than this much late, the coordinator process itself was stalled. The coordinator
/// then waits for this duration, so that it can read pending messages before it disconnects the agent.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// How long an agent may take for its first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to resolve a host's address when two agents claim its session. The real agent may be the one that waits.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);

pub struct AgentApi {
    name: String,
    /// The name of this Baton cluster.
    cluster: String,
    heartbeat_ms: u64,
    context: Arc<AgentApiContext>,
}

struct AgentApiContext {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    lease_renewal: LeaseRenewalManager,
    permits: AgentReportConcurrencyLimiter,
}

impl AgentApi {
    pub fn new(
        name: String,
        cluster: String,
        heartbeat_ms: u64,
        log: RaftLog<StateReplica>,
        proposer: RaftProposer,
        sessions: AgentSessionRegistry,
        lease_renewal: LeaseRenewalManager,
    ) -> Self {
        let permits = AgentReportConcurrencyLimiter::default();
        Self {
            name,
            cluster,
            heartbeat_ms,
            context: Arc::new(AgentApiContext { log, proposer, sessions, lease_renewal, permits }),
        }
    }
}

#[async_trait::async_trait]
impl AgentSessions for AgentApi {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<ToAgent, Status>> + Send>>;

    async fn session(&self, request: Request<Streaming<FromAgent>>) -> Result<Response<Self::SessionStream>, Status> {
        let name = require_agent(&request)?;
        let host = HostName::new(name.as_str()).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let source = request.remote_addr().map(|peer| peer.ip().to_canonical());
        let mut incoming = request.into_inner();
        let hello = match tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await {
            Ok(Ok(Some(FromAgent { message: Some(from_agent::Message::Hello(hello)) }))) => hello,
            Ok(Err(status)) if is_protocol_error(&status) => {
                return Err(reject_session(&host, malformed(status.message())));
            }
            Ok(Err(status)) => return Err(status),
            Ok(Ok(_)) => return Err(reject_session(&host, malformed("the first message of a session must be Hello"))),
            Err(_) => return Err(Status::deadline_exceeded("timed out waiting for the agent's Hello message")),
        };
        // Only warn if the agent is configured with another cluster name. Its certificate is valid, and rejecting it
        // could cut off a host that depends on this coordinator.
        if !hello.cluster.is_empty() && hello.cluster != self.cluster {
            let (own, configured) = (&self.cluster, &hello.cluster);
            tracing::warn!(%host, "cluster name mismatch: this coordinator belongs to {own:?}, but the host's agent.toml has \
             {configured:?}; correct \"cluster\" or \"coordinators\" there");
        }
        if let Some(source) = source {
            refuse_clone(&self.context, &host, &hello, source).await.map_err(|error| fault::to_status(&error))?;
        }
        let opened = self.context.sessions.open(&host, hello);
        self.context.sessions.record_source(&host, opened.id, source);
        let welcome = v1::Welcome { coordinator: self.name.clone(), heartbeat_ms: self.heartbeat_ms };
        // Box the messages, because the channel preallocates slots that would waste memory in idle sessions.
        let (sender, receiver) = mpsc::channel::<Box<Result<ToAgent, Status>>>(1);
        let context = self.context.clone();
        let (session, end) = (opened.id, opened.end.clone());
        let heartbeat_ms = self.heartbeat_ms.max(50);
        tracing::info!(%host, session, "agent connected");
        tokio::spawn(async move {
            let mut outgoing = opened.messages;
            let first = ToAgent { message: Some(to_agent::Message::Welcome(welcome)) };
            if sender.send(Box::new(Ok(first))).await.is_ok() {
                // The heartbeat timeout starts with the agent's first heartbeat.
                let mut last_heard: Option<Instant> = None;
                loop {
                    let timeout = context.lease_renewal.heartbeat_timeout(&host, heartbeat_ms, HEARTBEATS_MISSED_MAX);
                    let timeout_at = last_heard.map(|last_heard| last_heard + timeout);
                    tokio::select! {
                        () = heartbeat_timeout(timeout_at) => {
                            tracing::warn!(%host, session, "no heartbeat for {timeout:?}: closing the agent session");
                            let _ = sender.try_send(Box::new(Err(Status::deadline_exceeded("timed out waiting for the agent's heartbeat"))));
                            break;
                        }
                        () = end.cancelled() => {
                            let _ = sender.send(Box::new(Err(Status::aborted("the coordinator closed the session")))).await;
                            break;
                        }
                        message = outgoing.recv() => match message {
                            // Also stop sending when the session ends, so that an agent that never reads cannot keep
                            // its session open.
                            Some(message) => tokio::select! {
                                sent = sender.send(Box::new(Ok(*message))) => if sent.is_err() { break },
                                () = end.cancelled() => break,
                            },
                            None => break,
                        },
                        message = incoming.next() => match message {
                            Some(Ok(FromAgent { message: Some(message) })) => {
                                if last_heard.is_some() || matches!(message, from_agent::Message::Heartbeat(_)) {
                                    last_heard = Some(Instant::now());
                                }
                                // Box the future, so that an idle session does not reserve memory for it.
                                if let Err(status) = Box::pin(handle_message(&context, &host, session, message)).await {
                                    tracing::warn!(%host, session, "closing the agent session: {}", format_status(&status));
                                    let _ = sender.send(Box::new(Err(status))).await;
                                    break;
                                }
                            }
                            Some(Ok(FromAgent { message: None })) => {}
                            // An oversized or invalid message is a protocol error, not a broken connection.
                            Some(Err(status)) if is_protocol_error(&status) => {
                                let status = malformed(status.message());
                                tracing::warn!(%host, session, "closing the agent session: {}", format_status(&status));
                                let _ = sender.send(Box::new(Err(status))).await;
                                break;
                            }
                            Some(Err(_)) | None => break,
                        },
                    }
                }
            }
            context.sessions.close(&host, session);
            tracing::info!(%host, session, "agent disconnected");
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver).map(|message| *message))))
    }
}

/// Refuses a second agent process if the host's session comes from the host's address, and this one does not. It would
/// otherwise keep replacing the real agent's session, which costs a primary its lease.
///
/// A known clone stays refused after that session has closed, because it would hide the loss of the host.
async fn refuse_clone(
    context: &AgentApiContext,
    host: &HostName,
    hello: &v1::Hello,
    source: IpAddr,
) -> Result<(), Fault> {
    let other_source = || context.sessions.source_of_other_agent(host, hello).filter(|other| *other != source);
    let is_known_clone = context.sessions.is_known_clone(host, source);
    if !is_known_clone && other_source().is_none() {
        return Ok(());
    }
    let addresses = resolve_host_addresses(context, host).await;
    if addresses.contains(&source) {
        return Ok(());
    }

    // The session may have closed during the lookup.
    let reason = match other_source().filter(|other| addresses.contains(other)) {
        Some(other) => format!("another agent is connected as {host} from the host's address, {other}"),
        None if is_known_clone => format!("it was running while {host} was connected from the host's address"),
        None => return Ok(()),
    };
    let error = Fault::new(
        btn::DUPLICATE_AGENT,
        format!("refused the agent at {source}: {reason}."),
        format!(
            "If {source} is a clone, stop its agent, and give it its own name and certificate. If the host has moved, \
             stop both agents, and start the one at {source} after {} seconds.",
            CLONE_FORGOTTEN_AFTER.as_secs()
        ),
    );
    // The clone retries every few seconds, so log it only once.
    if context.sessions.record_refusal(host, source) {
        tracing::warn!(%host, "{error}");
    }
    Err(error)
}

/// Returns the IP addresses that the host has in its groups. A name that does not resolve in time is left out.
async fn resolve_host_addresses(context: &AgentApiContext, host: &HostName) -> BTreeSet<IpAddr> {
    let groups = context.log.with(|replica| {
        Vec::from_iter(replica.state.groups.values().filter(|group| group.definition.hosts.contains(host)).cloned())
    });
    let names: BTreeSet<String> =
        groups.iter().filter_map(|group| Some(group_of(group).ok()?.hosts.get(host)?.address.clone())).collect();
    let lookups = Vec::from_iter(names.into_iter().map(resolve_address));
    join_all(lookups).await.into_iter().flatten().collect()
}

async fn resolve_address(name: String) -> Vec<IpAddr> {
    match tokio::time::timeout(RESOLVE_TIMEOUT, lookup_host((name, 0_u16))).await {
        Ok(Ok(found)) => found.map(|address| address.ip().to_canonical()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Completes at the heartbeat deadline, or never if `at` is `None`. If the coordinator process was stalled, it first
/// allows time to read pending heartbeats.
async fn heartbeat_timeout(at: Option<Instant>) {
    let Some(at) = at else { return std::future::pending().await };
    tokio::time::sleep_until(at).await;
    if at.elapsed() > STALL_THRESHOLD {
        tokio::time::sleep(STALL_THRESHOLD).await;
    }
}

/// Handles one agent message. An error closes the session with that status.
async fn handle_message(
    context: &Arc<AgentApiContext>,
    host: &HostName,
    session: SessionId,
    message: from_agent::Message,
) -> Result<(), Status> {
    use from_agent::Message;
    match message {
        Message::Hello(_) => return Err(malformed("duplicate Hello message")),
        Message::Heartbeat(heartbeat) => {
            let lease_reports = assignment::parse_lease_reports(&heartbeat.tenures).map_err(malformed)?;
            context.sessions.record_lease_reports(host, session, lease_reports);
            let certificate_ends = certificate_expiry(heartbeat.certificate_ends_unix_s);
            let identity_error = parse_identity_error(&heartbeat.identity_error);
            let free_resources = host_resources::parse(&heartbeat);
            // Limit the reported coordinator names, because they are untrusted input that is kept in memory.
            let connected_coordinators =
                heartbeat.hears.into_iter().filter(|name| name.len() < 256).take(CONNECTED_COORDINATORS_MAX).collect();
            let high_water_marks = heartbeat
                .high_water_marks
                .map(report_size::validate_high_water_marks)
                .transpose()
                .map_err(malformed)?;
            context.sessions.record_agent_info(
                host,
                session,
                AgentInfo {
                    certificate_expiry: certificate_ends,
                    identity_error,
                    free_resources,
                    connected_coordinators,
                    high_water_marks,
                },
            );
            context.lease_renewal.handle_heartbeat(host, session, heartbeat.sequence, heartbeat.sent_monotonic_ms);
        }
        Message::Accepted(accepted) => {
            let task = require_own_task(host, wire::parse_task_id("Accepted", accepted.task).map_err(malformed)?)?;
            context.sessions.mark_accepted(host, task);
        }
        Message::Progress(progress) => {
            let task = require_own_task(host, wire::parse_task_id("Progress", progress.task).map_err(malformed)?)?;
            let note: String = progress.note.chars().take(300).collect();
            context.sessions.record_progress(host, task, note, progress.percent, context.proposer.now());
        }
        Message::Finished(finished) => {
            let (task, _, report) = wire::parse_finished(finished).map_err(malformed)?;
            spawn_report(context, host, session, require_own_task(host, task)?, report).await;
        }
        Message::Declined(declined) => {
            let (task, fault, seen) = wire::parse_declined(declined).map_err(malformed)?;
            let task = require_own_task(host, task)?;
            let fault = report_size::truncate_fault(fault);
            tracing::warn!(%task, %seen, %fault, "agent declined an order");
            let Some(command) = command_for_declined_order(task, fault, context.proposer.now()) else { return Ok(()) };
            let Ok(permit) = context.permits.acquire(host).await else { return Ok(()) };
            let (context, host) = (context.clone(), host.clone());
            tokio::spawn(async move {
                let _permit = permit;
                // The agent reports only once that it declined a task, so retry until that is recorded.
                while let Err(error) = record(&context, &host, command.clone()).await {
                    tracing::debug!(%error, "cannot record a declined order");
                    // Give up if this coordinator is no longer leader. The next leader sends the task to the agent
                    // again.
                    if !should_retry(&error, &context) {
                        return;
                    }
                }
            });
        }
        Message::Acknowledged(acknowledged) => context.sessions.acknowledged(host, session, acknowledged),
        Message::Observed(observed) => {
            let (request, response) = wire::parse_observed(observed).map_err(malformed)?;
            context.sessions.complete_observation(host, request, response);
        }
        Message::Sampled(sampled) => {
            let (request, response) = wire::parse_sampled(sampled).map_err(malformed)?;
            context.sessions.complete_sample(host, request, response);
        }
        Message::Assigned(assigned) => {
            let (_, leader_term, index) = assignment::parse_assigned(assigned);
            tracing::debug!(%host, reign = %leader_term, index, "agent acknowledged its assignment");
        }
        Message::Probed(probed) => {
            context.sessions.record_observations(host, session, assignment::parse_probed(&probed).map_err(malformed)?);
        }
        Message::Deeds(interventions) => {
            let interventions = assignment::parse_interventions(&interventions).map_err(malformed)?;
            record_interventions(context, host, session, interventions).await;
        }
        Message::FilePart(part) => {
            let response = match wire::parse_file_fault(&part).map_err(malformed)? {
                None => Ok((part.content, part.last)),
                Some(fault) => Err(fault),
            };
            context.sessions.file_part(host, part.request, response);
        }
    }
    Ok(())
}

fn malformed(error: impl std::fmt::Display) -> Status {
    fault::to_status(&Fault::new(
        btn::INVALID_AGENT_MESSAGE,
        format!("the agent sent an invalid message: {error}"),
        "The session was closed, and the agent will reconnect. Install the same version on agents and coordinators.",
    ))
}

/// Whether the stream failed because of an invalid or oversized message.
fn is_protocol_error(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::Internal | Code::InvalidArgument | Code::ResourceExhausted)
}

fn reject_session(host: &HostName, status: Status) -> Status {
    tracing::warn!(%host, "rejected an agent session: {}", format_status(&status));
    status
}

/// Formats a status for log output.
fn format_status(status: &Status) -> String {
    fault::from_status(status).map_or_else(|| status.message().to_owned(), |fault| fault.to_string())
}

/// An agent may only report about its own host.
fn require_own_task(host: &HostName, task: TaskId) -> Result<TaskId, Status> {
    if task.host == *host {
        return Ok(task);
    }
    Err(Status::permission_denied(format!(
        "BTN-0144 the agent of {host} may not report a task that belongs to host {}",
        task.host
    )))
}

/// Builds the Raft log command which records that an agent declined to run a task. Returns `None` if the refusal says
/// nothing about the task's outcome.
fn command_for_declined_order(task: TaskId, fault: Fault, now: Moment) -> Option<LogCommand> {
    match fault.code.as_str() {
        // Record nothing. The agent declined because it follows a newer leader, or already has a newer request for this
        // task. The task will either run on that newer request or time out.
        btn::STALE_LEADER | btn::UNANNOUNCED_LEADER | btn::STALE_ORDER => None,
        // The host has already finished this task, but the cluster was recovered from an older state in which the task
        // is still pending. Record the outcome as unknown. If the run is then aborted, its rollback undoes the task.
        btn::RUN_FINISHED | btn::TASK_FINISHED => {
            let remedy = "Check on the host what the step did. Then retry or skip it.".to_owned();
            let report = TaskReport {
                outcome: TaskOutcome::Unknown,
                summary: "the host had already finished this task".to_owned(),
                fault: Some(Fault { remedy, ..fault }),
                output: TaskOutput::default(),
                data: serde_json::Value::Null,
                attachments: Vec::new(),
                started: now,
                ended: now,
            };
            Some(LogCommand::ReportTask { task, report: Box::new(report) })
        }
        _ => Some(LogCommand::DeclineTask { task, fault }),
    }
}

/// Commits a task report to the Raft log in the background, then tells the agent that it may discard the task.
///
/// If too many reports are in flight, this call blocks the session, so a host that floods reports only delays itself.
async fn spawn_report(
    context: &Arc<AgentApiContext>,
    host: &HostName,
    session: SessionId,
    task: TaskId,
    report: TaskReport,
) {
    let Ok(permit) = context.permits.acquire(host).await else { return };
    let context = context.clone();
    let host = host.clone();
    tokio::spawn(async move {
        let _permit = permit;
        if commit_report(&context, &host, &task, report).await {
            context.sessions.forget_task(&host, &task);
            let forget = v1::Forget { task: Some(wire::task_id(&task)) };
            context.sessions.send(&host, session, to_agent::Message::Forget(forget));
        }
    });
}

/// Records and acknowledges the actions that the agent took on its own, without a command from a coordinator. The agent
/// resends them until they are acknowledged.
async fn record_interventions(
    context: &Arc<AgentApiContext>,
    host: &HostName,
    session: SessionId,
    mut interventions: Vec<AgentIntervention>,
) {
    let Some(number) = interventions.iter().map(|intervention| intervention.number).max() else { return };
    if !context.log.leadership().borrow().ready {
        return;
    }
    let Ok(permit) = context.permits.acquire(host).await else { return };
    for intervention in &mut interventions {
        let files = context.log.with(|replica| Some(replica.state.groups.get(&intervention.group)?.definition.clone()));
        files.iter().for_each(|files| passwords(files).mask().mask_text(&mut intervention.what));
        tracing::warn!(%host, group = %intervention.group, failed = intervention.failed, "{}", intervention.what);
    }
    let (context, host) = (context.clone(), host.clone());
    tokio::spawn(async move {
        let _permit = permit;
        let command = LogCommand::RecordDeeds { host: host.clone(), deeds: interventions };
        match record(&context, &host, command).await {
            Ok(()) => {
                let ack = v1::DeedsKept { number };
                context.sessions.send(&host, session, to_agent::Message::DeedsKept(ack));
            }
            Err(error) => tracing::debug!(%host, %error, "cannot record interventions on this coordinator"),
        }
    });
}

/// Commits a host's report to the Raft log. A report that would change nothing is skipped, to save disk space on every
/// coordinator.
async fn record(context: &AgentApiContext, host: &HostName, command: LogCommand) -> Result<(), ProposalError> {
    let is_no_op = || context.log.with(|replica| is_redundant(&replica.state, &command));
    // Before skipping a report as redundant, confirm with a quorum that the local state is current. A deposed leader
    // could otherwise acknowledge a report that is still needed, and the agent would discard it.
    if is_no_op() && context.log.read_index().await.is_ok() && is_no_op() {
        return Ok(());
    }
    context.proposer.propose(ChangeActor::Agent(host.clone()), "", None, command).await.map(drop)
}

/// Commits a task report. Returns true if it is in the Raft log or does not need to be. If this returns false, the
/// agent keeps the report and resends it.
async fn commit_report(context: &AgentApiContext, host: &HostName, task: &TaskId, report: TaskReport) -> bool {
    let mut report = report_size::truncate_report(report);
    loop {
        let command = LogCommand::ReportTask { task: task.clone(), report: Box::new(report.clone()) };
        match record(context, host, command).await {
            Ok(()) => return true,
            Err(error) if should_retry(&error, context) => {
                tracing::warn!(%task, "timed out committing a task report; retrying");
            }
            Err(ProposalError::Refused(fault)) if !report.data.is_null() || !report.output.is_empty() => {
                tracing::warn!(%task, %fault, "task report rejected; retrying without output and data");
                report.output = TaskOutput::default();
                report.data = serde_json::Value::Null;
                report.attachments.truncate(64);
            }
            Err(error) => {
                tracing::debug!(%task, %error, "cannot commit a task report on this coordinator");
                return false;
            }
        }
    }
}

/// Whether the proposal timed out while this coordinator is still the leader.
fn should_retry(error: &ProposalError, context: &AgentApiContext) -> bool {
    matches!(error, ProposalError::Log(ProposeError::Timeout)) && context.log.leadership().borrow().is_self
}

#[cfg(test)]
mod tests {
    use baton_model::ids::StepId;

    use super::*;
    use crate::{api::views::tests::api, fixtures::UNFENCED};

    /// If pending heartbeats were ignored, a coordinator that stalls for a few seconds would disconnect all its agents.
    #[tokio::test]
    async fn stalled_coordinator_reads_pending_heartbeats_before_timing_out_agent() {
        let at = Instant::now();
        std::thread::sleep(STALL_THRESHOLD * 2);
        let heartbeat = async { tokio::time::sleep(STALL_THRESHOLD / 4).await };
        tokio::select! {
            // Poll the heartbeat branch first. On a busy machine both branches may be ready, and the heartbeat must
            // win.
            biased;
            () = heartbeat => {}
            () = heartbeat_timeout(Some(at)) => panic!("timed out before the pending heartbeat was read"),
        }
    }

    /// After disaster recovery, the restored state may still wait for a task that ran long ago. If that task were
    /// recorded as declined, aborting the run would not undo it.
    #[test]
    fn task_outcome_is_unknown_if_agent_rejects_it_as_already_finished() {
        let task = TaskId {
            run: "shop-9".parse().expect("a run"),
            step: StepId("1".to_owned()),
            host: HostName::new("db1").expect("a name"),
            attempt: 1,
        };
        let entry = |code: &str| match command_for_declined_order(task.clone(), Fault::new(code, "no", ""), Moment(1)) {
            Some(LogCommand::ReportTask { report, .. }) => report.outcome.as_str(),
            Some(LogCommand::DeclineTask { .. }) => "declined",
            Some(other) => panic!("{other:?}"),
            None => "nothing",
        };
        let codes = ["BTN-0430", "BTN-0431", "BTN-0432", "BTN-0433", "BTN-0434", "BTN-0435", "BTN-0436"];
        let entries = ["declined", "nothing", "nothing", "unknown", "unknown", "nothing", "declined"];
        assert_eq!(codes.map(entry), entries);
    }

    /// If reports for unknown runs were written to the Raft log, one agent could fill every coordinator's disk and
    /// delay all lease renewals.
    #[tokio::test]
    async fn report_for_unknown_run_writes_no_log_entry() {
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
        let command = LogCommand::DeclineTask { task: task.clone(), fault: fault.clone() };
        record(&agents.context, &host, command).await.expect("an answer");
        let now = agents.context.proposer.now();
        let report = TaskReport {
            outcome: TaskOutcome::Failed,
            summary: String::new(),
            fault: Some(fault),
            output: TaskOutput::default(),
            data: serde_json::Value::Null,
            attachments: Vec::new(),
            started: now,
            ended: now,
        };
        assert!(commit_report(&agents.context, &host, &task, report).await, "the agent may forget it");
        assert_eq!(log.status().applied_index, before);
    }
}
