//! The coordinator client: finds a reachable coordinator, follows redirects and retries unanswered requests.
//!
//! A write is retried only with its original request ID, because a new ID would apply it twice. An unanswered write is
//! reported as an unknown outcome, never as a failure.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use baton_encoding::to_hex;
use baton_model::{
    data_loss::DataLossEstimate,
    ids::{HostName, RunId},
    outcome::Fault,
};
use baton_platform::{
    address::HostPort,
    backoff::{Backoff, BackoffOptions},
    dial::TcpDialer,
    random::RandomSource,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use baton_proto::v1::{
    ActRequest, ApplyRequest, BackupRequest, ClusterRequest, FileChunk, GetRequest, ListRequest, PlanRequest,
    ReadTaskFileRequest, SitePlanRequest, SiteStartRequest, StartRequest, WatchReply, WatchRequest,
    operator_client::OperatorClient,
};
use baton_status::view::{PlanView, RunView, SitePlanView};
use baton_wire::length::{REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, check_apply};
use serde::de::DeserializeOwned;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tonic::{Response, Status, Streaming, transport::Channel};

use crate::{exit::CliExitStatus, failure::CliError, settings::CoordinatorConnectionSettings};

mod retry;
mod status;
mod unreachable_leader;

pub use retry::{CoordinatorRetryDecision, classify_status};
use unreachable_leader::UnreachableLeaderCheck;

/// Timeout for connecting to one coordinator before trying the next. Connections to a failed site hang instead of being
/// refused.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for checking whether any coordinator accepts connections, after a request has timed out.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The delays between retries. They are short, because a Raft leader election takes less than a second.
const BACKOFF: BackoffOptions =
    BackoffOptions { first: Duration::from_millis(50), max: Duration::from_secs(1), min: Duration::from_millis(20) };
/// Maximum number of leader redirects to follow without backing off. If coordinators keep redirecting to each other, a
/// leader election is in progress.
const REDIRECTS_MAX: u32 = 3;

type OperatorGrpcClient = OperatorClient<Channel>;

/// The response to a successful start request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartedRun {
    pub run: RunId,
    /// The data-loss estimate at the time the run started. It is present only if the run may lose data.
    pub data_loss: Option<DataLossEstimate>,
}

/// Whether a request to a coordinator is a read or a write. The two produce different errors when no response arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CoordinatorRequestKind {
    Read,
    /// A request that changes state. The change may have been applied even if no response arrived.
    Write,
}

/// A client for the coordinator cluster. Clones make independent calls over shared connections.
#[derive(Clone)]
pub struct CoordinatorClient {
    connector: MtlsConnector,
    /// The configured addresses, in the order in which they are tried.
    coordinators: Vec<HostPort>,
    /// The coordinator that last responded, or the last redirect target.
    preferred: Option<HostPort>,
    next: usize,
    channels: BTreeMap<HostPort, Channel>,
    random: RandomSource,
    timeout: Duration,
}

impl CoordinatorClient {
    /// Loads the client certificate. Does not connect yet.
    pub fn open(settings: &CoordinatorConnectionSettings) -> Result<Self, CliError> {
        let tls = ReloadableTlsIdentity::load(&settings.identity)?;
        if !tls.material().valid_at(std::time::SystemTime::now()) {
            return Err(CliError::new(
                CliExitStatus::Usage,
                btn::CERTIFICATE_EXPIRED,
                format!("the client certificate in {} has expired or is not yet valid.", settings.identity.display()),
                "Renew it with \"baton ca operator NAME --role ROLE --replace\", or correct the system clock.",
            ));
        }
        let options =
            ConnectOptions { connect_timeout: CONNECT_TIMEOUT.min(settings.timeout), ..ConnectOptions::default() };
        let connector = MtlsConnector::new(Arc::new(TcpDialer), tls, options);
        Ok(Self::with_connector(
            connector,
            settings.coordinators.clone(),
            RandomSource::from_system(),
            settings.timeout,
        ))
    }

    /// If the client certificate is due for renewal, returns the number of whole days until it expires.
    pub fn days_to_renew(&self) -> Option<u64> {
        self.connector.days_to_renew()
    }

    /// Returns a channel to each configured coordinator, for requests that go to all of them.
    pub fn all_channels(&self) -> Vec<(HostPort, Channel)> {
        self.coordinators.iter().map(|address| (address.clone(), self.connector.channel(address))).collect()
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The client's TLS certificate and key. They are reloaded from disk only if a background task watches the files.
    pub fn tls(&self) -> &Arc<ReloadableTlsIdentity> {
        self.connector.tls()
    }

    /// Caps the request timeout at `timeout`.
    pub fn with_max_timeout(self, timeout: Duration) -> Self {
        Self { timeout: self.timeout.min(timeout), ..self }
    }

    /// Creates a client with a custom connector. `coordinators` must not be empty.
    pub fn with_connector(
        connector: MtlsConnector,
        coordinators: Vec<HostPort>,
        random: RandomSource,
        timeout: Duration,
    ) -> Self {
        Self { connector, coordinators, preferred: None, next: 0, channels: BTreeMap::new(), random, timeout }
    }

    /// Returns the names of the coordinators at the configured addresses, by connecting to each address. This is done
    /// only if the client has been redirected to an address that is not configured. Otherwise returns `None`.
    pub async fn configured_names(&self) -> Option<Vec<String>> {
        if self.preferred.as_ref().is_none_or(|answered| self.coordinators.contains(answered)) {
            return None;
        }
        let mut names = Vec::new();
        for address in &self.coordinators {
            names.extend(self.connector.fetch_peer_name(address).await.ok().map(|name| name.to_string()));
        }
        Some(names)
    }

    /// Generates a request ID. Retries with the same ID are applied only once.
    pub fn request_id(&self) -> String {
        to_hex(&self.random.bytes::<16>())
    }

    pub async fn apply<T: DeserializeOwned>(&mut self, request: ApplyRequest) -> Result<T, CliError> {
        check_apply(&request).map_err(|fault| CliError { exit: CliExitStatus::Usage, fault })?;
        let reply = self
            .call(CoordinatorRequestKind::Write, request, |mut stub, request| async move { stub.apply(request).await });
        parse_document(&reply.await?.document)
    }

    pub async fn plan(&mut self, request: PlanRequest) -> Result<PlanView, CliError> {
        let reply = self
            .call(CoordinatorRequestKind::Read, request, |mut stub, request| async move { stub.plan(request).await });
        parse_document(&reply.await?.document)
    }

    pub async fn start(&mut self, request: StartRequest) -> Result<StartedRun, CliError> {
        let reply = self
            .call(CoordinatorRequestKind::Write, request, |mut stub, request| async move { stub.start(request).await });
        let reply = reply.await?;
        let data_loss = if reply.bill.is_empty() { None } else { Some(parse_document(&reply.bill)?) };
        Ok(StartedRun { run: reply.run.parse().map_err(invalid_response)?, data_loss })
    }

    pub async fn plan_site(&mut self, request: SitePlanRequest) -> Result<SitePlanView, CliError> {
        let reply = self.call(CoordinatorRequestKind::Read, request, |mut stub, request| async move {
            stub.plan_site(request).await
        });
        parse_document(&reply.await?.json)
    }

    pub async fn start_site<T: DeserializeOwned>(
        &mut self,
        plan: SitePlanRequest,
        shown: &SitePlanView,
        accepted: &str,
    ) -> Result<T, CliError> {
        let request = baton_console::site_requests::start_request(self.request_id(), plan, shown, accepted);
        self.send_site_start(request).await
    }

    pub async fn send_site_start<T: DeserializeOwned>(&mut self, request: SiteStartRequest) -> Result<T, CliError> {
        let reply = self.call(CoordinatorRequestKind::Write, request, |mut stub, request| async move {
            stub.start_site(request).await
        });
        parse_document(&reply.await?.json)
    }

    pub async fn act<T: DeserializeOwned>(&mut self, request: ActRequest) -> Result<T, CliError> {
        let reply = self
            .call(CoordinatorRequestKind::Write, request, |mut stub, request| async move { stub.act(request).await });
        parse_document(&reply.await?.document)
    }

    pub async fn get<T: DeserializeOwned>(&mut self, kind: &str, name: &str) -> Result<T, CliError> {
        let request = GetRequest { kind: kind.to_owned(), name: name.to_owned(), allow_stale: false };
        let reply = self
            .call(CoordinatorRequestKind::Read, request, |mut stub, request| async move { stub.get(request).await });
        parse_document(&reply.await?.json)
    }

    /// Fetches a run with the full output of one task. Other tasks' output is truncated if the response would be too
    /// large.
    pub async fn run_with_output(&mut self, run: &RunId, step: &str, host: &HostName) -> Result<RunView, CliError> {
        self.get("run", &format!("{run} {step} {host}")).await
    }

    pub async fn list<T: DeserializeOwned>(&mut self, kind: &str, group: &str) -> Result<T, CliError> {
        let request = ListRequest { kind: kind.to_owned(), group: group.to_owned() };
        let reply = self
            .call(CoordinatorRequestKind::Read, request, |mut stub, request| async move { stub.list(request).await });
        parse_document(&reply.await?.json)
    }

    pub async fn cluster<T: DeserializeOwned>(&mut self, request: ClusterRequest) -> Result<T, CliError> {
        let reply = self.call(CoordinatorRequestKind::Write, request, |mut stub, request| async move {
            stub.cluster(request).await
        });
        parse_document(&reply.await?.json)
    }

    /// Downloads a task's file. An interrupted transfer restarts from the beginning.
    pub async fn read_task_file(&mut self, request: ReadTaskFileRequest) -> Result<Vec<u8>, CliError> {
        self.call(CoordinatorRequestKind::Read, request, |mut stub, request| async move {
            collect_chunks(stub.read_task_file(request).await?).await
        })
        .await
    }

    /// Downloads a backup of the cluster state. An interrupted transfer restarts from the beginning.
    pub async fn backup(&mut self) -> Result<Vec<u8>, CliError> {
        self.call(CoordinatorRequestKind::Read, BackupRequest {}, |mut stub, request| async move {
            collect_chunks(stub.backup(request).await?).await
        })
        .await
    }

    /// Streams updates of a run. The stream ends if its coordinator stops; the caller must then reopen it.
    pub async fn watch(&mut self, run: &RunId) -> Result<Streaming<WatchReply>, CliError> {
        let request = WatchRequest { run: run.to_string() };
        self.call(CoordinatorRequestKind::Read, request, |mut stub, request| async move { stub.watch(request).await })
            .await
    }

    /// Handles a broken stream: picks the next coordinator based on `status`, or returns a non-retryable error.
    pub fn handle_stream_error(&mut self, status: &Status) -> Result<(), CliError> {
        match classify_status(status) {
            CoordinatorRetryDecision::Redirect(leader) => self.preferred = leader,
            CoordinatorRetryDecision::TryAnother { .. } => self.try_next_coordinator(),
            CoordinatorRetryDecision::Final(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Returns the address of the coordinator that gets the next request, for display.
    pub fn current_address(&self) -> &HostPort {
        self.preferred.as_ref().unwrap_or(&self.coordinators[self.next])
    }

    async fn call<R: Clone, T, F>(
        &mut self,
        effect: CoordinatorRequestKind,
        request: R,
        send: impl Fn(OperatorGrpcClient, R) -> F,
    ) -> Result<T, CliError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + self.timeout;
        let mut backoff = Backoff::new(BACKOFF);
        let mut errors: BTreeMap<HostPort, String> = BTreeMap::new();
        let (mut redirects, mut may_have_happened, mut answered) = (0, false, false);
        let mut leader_check = UnreachableLeaderCheck::default();
        loop {
            let address = self.current_address().clone();
            let stub = self.stub(&address);
            let sent = Instant::now();
            let status = match timeout_at(deadline, send(stub, request.clone())).await {
                Ok(Ok(reply)) => {
                    self.preferred = Some(address);
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => {
                    errors.remove(&address);
                    let is_write = effect == CoordinatorRequestKind::Write;
                    if !is_write && let Some(error) = leader_check.find_error(&self.coordinators) {
                        return Err(error);
                    }
                    return Err(self.timeout_failure(is_write, answered, errors, [address]).await);
                }
            };
            leader_check.record(&address, &status, sent, Instant::now());
            match classify_status(&status) {
                CoordinatorRetryDecision::Final(failure) => return Err(failure),
                CoordinatorRetryDecision::Redirect(leader) => {
                    answered = true;
                    errors.insert(address.clone(), status.message().to_owned());
                    let known = leader.filter(|leader| *leader != address && redirects < REDIRECTS_MAX);
                    if let Some(leader) = known {
                        redirects += 1;
                        self.preferred = Some(leader);
                        continue;
                    }
                    self.try_next_coordinator();
                }
                CoordinatorRetryDecision::TryAnother { reason, reached } => {
                    may_have_happened |= reached;
                    errors.insert(address, reason);
                    self.try_next_coordinator();
                }
            }
            redirects = 0;
            // Try every coordinator once before backing off.
            if errors.len() >= self.coordinators.len() {
                let wait = backoff.next(&self.random);
                if Instant::now() + wait >= deadline {
                    let is_unknown = effect == CoordinatorRequestKind::Write && may_have_happened;
                    if !is_unknown && let Some(error) = leader_check.find_error(&self.coordinators) {
                        return Err(error);
                    }
                    return Err(self.timeout_failure(is_unknown, answered, errors, []).await);
                }
                tokio::time::sleep(wait).await;
            }
        }
    }

    /// Copies the connection state from `other`: its open connections, and which coordinator to try first.
    pub fn adopt_connections(&mut self, other: Self) {
        (self.preferred, self.next) = (other.preferred, other.next);
        self.channels.extend(other.channels);
    }

    /// Sends the next request to a different coordinator.
    pub fn try_next_coordinator(&mut self) {
        let failed = self.current_address().clone();
        self.preferred = None;
        self.next = (self.next + 1) % self.coordinators.len();
        if self.coordinators[self.next] == failed {
            self.next = (self.next + 1) % self.coordinators.len();
        }
    }

    fn stub(&mut self, address: &HostPort) -> OperatorGrpcClient {
        let connector = &self.connector;
        let channel = self.channels.entry(address.clone()).or_insert_with(|| connector.channel(address));
        OperatorClient::new(channel.clone())
            .max_decoding_message_size(RESPONSE_BYTES_MAX)
            .max_encoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Whether a coordinator that has not failed yet accepts a connection. Others may have used up the timeout.
    async fn can_reach_any_except(&self, failed: &BTreeMap<HostPort, String>) -> bool {
        let mut probes = JoinSet::new();
        for address in self.coordinators.iter().filter(|address| !failed.contains_key(*address)) {
            let (connector, address) = (self.connector.clone(), address.clone());
            probes.spawn(async move { timeout(PROBE_TIMEOUT, connector.fetch_peer_name(&address)).await });
        }
        while let Some(probe) = probes.join_next().await {
            if matches!(probe, Ok(Ok(Ok(_)))) {
                return true;
            }
        }
        false
    }

    /// `asked` are coordinators that got a request. Those without an entry in `errors` have not responded.
    async fn timeout_failure(
        &self,
        may_have_happened: bool,
        answered: bool,
        mut errors: BTreeMap<HostPort, String>,
        asked: impl IntoIterator<Item = HostPort>,
    ) -> CliError {
        let is_reachable = !may_have_happened && !answered && self.can_reach_any_except(&errors).await;
        for address in asked {
            errors.entry(address).or_insert_with(|| "no response".to_owned());
        }
        let details: Vec<String> = errors.iter().map(|(address, error)| format!("{address}: {error}")).collect();
        let (details, timeout) = (details.join("; "), self.timeout);
        let fault = if may_have_happened {
            Fault::new(
                btn::OUTCOME_UNKNOWN,
                format!("no response within {timeout:?}; the change may or may not have been applied ({details})."),
                "Check \"baton status\" and \"baton runs\" before you retry.",
            )
        } else if answered {
            Fault::new(
                btn::NO_LEADER,
                format!("the reachable coordinators had no leader for {timeout:?} ({details})."),
                "Check that a majority of coordinators are running and can reach each other. If the majority is lost \
                 for good, see docs/how-to/disaster-recovery.md. In a new installation, \
                 start one of them once with --bootstrap.",
            )
        } else if is_reachable {
            Fault::new(
                btn::NO_LEADER,
                format!("no leader responded within {timeout:?} ({details})."),
                "Run \"baton status\", which also works without a quorum.",
            )
        } else {
            Fault::new(
                btn::NO_COORDINATOR_REACHABLE,
                format!("no coordinator can be reached ({details})."),
                "Check that the coordinators are running at these addresses, and that the client certificate was issued by the cluster's CA.",
            )
        };
        CliError { exit: CliExitStatus::Unreachable, fault }
    }
}

/// Collects a streamed file into memory.
async fn collect_chunks(parts: Response<Streaming<FileChunk>>) -> Result<Response<Vec<u8>>, Status> {
    let (mut parts, mut content) = (parts.into_inner(), Vec::new());
    while let Some(part) = parts.message().await? {
        content.extend_from_slice(&part.content);
    }
    Ok(Response::new(content))
}

/// Parses a JSON document from a coordinator response.
pub fn parse_document<T: DeserializeOwned>(json: &[u8]) -> Result<T, CliError> {
    serde_json::from_slice(json).map_err(invalid_response)
}

fn invalid_response(error: impl std::fmt::Display) -> CliError {
    CliError::new(
        CliExitStatus::Failed,
        btn::INVALID_RESPONSE,
        format!("cannot parse the coordinator's response: {error}."),
        "The coordinator may be newer than this CLI. Compare \"baton version\" with \"baton hosts\".",
    )
}
