//! The gRPC service that handles agent sessions. An agent's host name comes from its certificate, never from a message.

mod reports;

use std::{collections::BTreeSet, net::IpAddr, pin::Pin, sync::Arc, time::Duration};

use baton_log::RaftLog;
use baton_model::{
    ids::{HostName, TaskId},
    outcome::Fault,
};
use baton_platform::identity::require_agent;
use baton_proto::v1::{self, FromAgent, ToAgent, agent_sessions_server::AgentSessions, from_agent, to_agent};
use baton_wire::{agent as wire, assignment, fault, host_resources};
use futures::{Stream, future::join_all};
use tokio::{net::lookup_host, sync::mpsc, time::Instant};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming};

use self::reports::{record_declined_order, record_interventions, spawn_report};
use crate::{
    agents::sessions::{AgentInfo, AgentSessionRegistry, CLONE_FORGOTTEN_AFTER, SessionId},
    api::{report_rate_limit::AgentReportConcurrencyLimiter, report_size},
    leases::renewal::LeaseRenewalManager,
    peers::reachability::{certificate_expiry, parse_identity_error},
    proposer::RaftProposer,
    state::{definitions::group_of, replica::StateReplica},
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
            let (task, fault) = (require_own_task(host, task)?, report_size::truncate_fault(fault));
            tracing::warn!(%task, %seen, %fault, "agent declined an order");
            record_declined_order(context, host, task, fault).await;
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
