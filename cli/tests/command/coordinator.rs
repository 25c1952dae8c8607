//! A mock coordinator with scripted responses, served over real gRPC and mutual TLS. It has its own runtime, so that it
//! can be killed with all its connections at once.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_model::{
    audit::AuditChainHead, data_loss::DataLossEstimate, digest::Digest, discovery::DiscoveryResponse, outcome::Fault,
    time::Moment,
};
use baton_platform::{
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::{Clock as _, ManualClock, SystemClock},
    identity::Identity,
    listen::{ConnectionListener as _, TcpConnectionListener},
    tls::{IncomingTlsConnections, ReloadableTlsIdentity, TlsAcceptOptions},
};
use baton_proto::v1::{
    certificates_server::{Certificates, CertificatesServer},
    operator_server::{Operator, OperatorServer},
    *,
};
use baton_status::view::{AuditExportPage, ClusterView, MembershipChangeView, PlanView, RunView, SystemStatusView};
use baton_wire::fault::{mark_active_leader, not_leader, to_status};
use serde::Serialize;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// The scripted responses of the mock coordinator, and the requests that it has received.
#[derive(Default)]
pub struct MockCoordinatorState {
    /// If set, the mock is a follower. The inner value is the leader's address, if known.
    pub redirect_to: Option<Option<String>>,
    /// If set, redirects say that the leader has this name and a quorum.
    pub active_leader: Option<&'static str>,
    /// If set, every request fails with this error.
    pub rejection: Option<Fault>,
    /// The number of upcoming start requests to fail with `Unavailable` after recording them. The CLI cannot tell
    /// whether such a request took effect.
    pub starts_unanswered: usize,
    pub plan: Option<PlanView>,
    /// The data-loss estimate returned when a run starts.
    pub bill: Option<DataLossEstimate>,
    /// If set, start requests fail with this error.
    pub start_rejection: Option<Fault>,
    /// The run states that the mock sends on a watch stream. The stream stays open after the last one.
    pub views: Vec<RunView>,
    pub runs: Vec<RunView>,
    pub files: BTreeMap<(String, String), Vec<u8>>,
    /// The get and list requests that the mock has received, each as "KIND NAME" or "KIND GROUP".
    pub queries: Vec<String>,
    pub plans: Vec<PlanRequest>,
    pub starts: Vec<StartRequest>,
    pub acts: Vec<ActRequest>,
    pub applied: Vec<ApplyRequest>,
    /// The targets of leadership transfer requests.
    pub transfers: Vec<String>,
    /// The membership change requests received. The mock reports a change as complete on the second request.
    pub changes: Vec<ClusterRequest>,
    /// If set, the mock stops being the leader after a membership change.
    pub restarts: bool,
    /// Whether an applied group is reported as changed instead of created.
    pub group_exists: bool,
    /// The warnings returned when a group is applied.
    pub warnings: Vec<String>,
    /// The scripted response to commands such as `baton auto` or `baton lost`. If it is `None`, the mock responds with
    /// the first entry of its `runs` field.
    pub act_response: Option<serde_json::Value>,
    /// Pending certificate requests, and the responses delivered for them.
    pub requests: Vec<CertificateRequest>,
    pub answers: Vec<CertificateAnswer>,
    /// The CAs that each identity trusts, and the last announced CA rotation.
    pub trust: Vec<Trust>,
    pub succession: String,
    /// The revocations that this coordinator knows.
    pub revoked: BTreeMap<String, Moment>,
    /// The audit trail, served two lines at a time.
    pub audit: Vec<String>,
    /// The number of lines that the mock omits from the start of `audit`, to simulate lost audit lines.
    pub audit_lines_lost: usize,
    /// What the agents have found for `baton init`, by host.
    pub discoveries: BTreeMap<String, DiscoveryResponse>,
    /// The results of discovery queries: the host, a text in the query, and the data. The mock rejects any other query
    /// as coordinators of earlier releases do.
    pub discovery_queries: Vec<(&'static str, &'static str, serde_json::Value)>,
    /// The bytes sent as a backup, which need not be valid.
    pub backup: Vec<u8>,
}

pub struct MockCoordinator {
    pub address: String,
    pub state: Arc<Mutex<MockCoordinatorState>>,
    pub tls: Arc<ReloadableTlsIdentity>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl MockCoordinator {
    fn start(env: &CliTestEnv, script: MockCoordinatorState) -> Self {
        let tls = ReloadableTlsIdentity::load(env.identity("baton://coordinator/c1", &["127.0.0.1"])).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let script = Arc::new(Mutex::new(script));
        let (api, server_tls) = (MockOperatorApi { state: script.clone() }, tls.clone());
        let address = runtime.block_on(async {
            let listener = TcpConnectionListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let options = TlsAcceptOptions::default();
            let incoming =
                IncomingTlsConnections::start(listener, server_tls, options.clone(), CancellationToken::new());
            let certificates = CertificatesServer::new(MockOperatorApi { state: api.state.clone() });
            let server = options.server().add_service(OperatorServer::new(api)).add_service(certificates);
            tokio::spawn(server.serve_with_incoming(incoming));
            address
        });
        Self { address, state: script, tls, runtime: Some(runtime) }
    }

    /// Stops the mock and drops all its connections, as SIGKILL would.
    pub fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(std::time::Duration::from_secs(5));
        }
    }
}

impl Drop for MockCoordinator {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A CA, an operator identity and a working directory for the CLI.
pub struct CliTestEnv {
    directory: tempfile::TempDir,
    ca: CertificateAuthority,
}

impl CliTestEnv {
    pub fn new() -> Self {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().unwrap();
        let options = CaOptions::named("test".parse().unwrap());
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new()).unwrap();
        let env = Self { directory, ca };
        env.identity("baton://operator/ana?role=operator", &[]);
        env
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn identity(&self, identity: &str, addresses: &[&str]) -> PathBuf {
        let identity: Identity = identity.parse().unwrap();
        let directory = self.path().join(format!("{}-{}", identity.kind(), identity.name()));
        let addresses: Vec<String> = addresses.iter().map(|&address| address.to_owned()).collect();
        let issued = self.ca.issue(identity, &addresses, &CertificateOptions::default(), &SystemClock::new()).unwrap();
        issued.replace(&directory).unwrap();
        directory
    }

    /// Starts a mock coordinator, after `script` has set its responses.
    pub fn coordinator(&self, script: impl FnOnce(&mut MockCoordinatorState)) -> MockCoordinator {
        let mut state = MockCoordinatorState::default();
        script(&mut state);
        MockCoordinator::start(self, state)
    }

    /// Issues a 90-day certificate with `days` days left.
    pub fn expiring_identity(&self, identity: &str, days: u64) -> PathBuf {
        const DAY: Duration = Duration::from_secs(86_400);
        let made = SystemClock::new().now_unix_ms() - (90 - days) * 86_400_000;
        let options = CertificateOptions { validity: DAY * 90 };
        let issued = self.ca.issue(identity.parse().unwrap(), &[], &options, &ManualClock::at_unix_ms(made)).unwrap();
        let directory = self.path().join("old");
        issued.replace(&directory).unwrap();
        directory
    }

    /// Builds a command whose environment names these coordinators and the identity of operator ana.
    pub fn command(&self, coordinators: &[&MockCoordinator], arguments: &[&str]) -> std::process::Command {
        let addresses: Vec<&str> = coordinators.iter().map(|coordinator| coordinator.address.as_str()).collect();
        let mut command = crate::baton::command(self.path(), arguments);
        command.env("BATON_COORDINATORS", addresses.join(",")).env("BATON_IDENTITY", self.path().join("operator-ana"));
        command
    }

    pub fn run(&self, coordinators: &[&MockCoordinator], arguments: &[&str]) -> crate::baton::CliProcessOutput {
        crate::baton::run_to_completion(self.command(coordinators, arguments))
    }
}

/// The common set-up: a [`CliTestEnv`] whose only coordinator is the leader.
pub struct CliFixture {
    leader: MockCoordinator,
    env: CliTestEnv,
}

impl CliFixture {
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    pub fn with(script: impl FnOnce(&mut MockCoordinatorState)) -> Self {
        let env = CliTestEnv::new();
        Self { leader: env.coordinator(script), env }
    }

    /// The leader returns this plan, and a run that starts succeeds.
    pub fn with_plan(plan: PlanView) -> Self {
        Self::with(|state| (state.plan, state.views) = (Some(plan), vec![crate::documents::skipped()]))
    }

    pub fn path(&self) -> &Path {
        self.env.path()
    }

    pub fn state(&self) -> MutexGuard<'_, MockCoordinatorState> {
        self.leader.state.lock().unwrap()
    }

    pub fn command(&self, arguments: &[&str]) -> std::process::Command {
        self.env.command(&[&self.leader], arguments)
    }

    pub fn run(&self, arguments: &[&str]) -> crate::baton::CliProcessOutput {
        self.env.run(&[&self.leader], arguments)
    }
}

struct MockOperatorApi {
    state: Arc<Mutex<MockCoordinatorState>>,
}

type GrpcResult<T> = Result<Response<T>, Status>;
type GrpcStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn json<T: Serialize>(value: &T) -> tonic::codegen::Bytes {
    serde_json::to_vec(value).unwrap().into()
}

fn no_run() -> Status {
    to_status(&Fault::new("BTN-0111", "there is no such run.", "List the runs with \"baton runs\"."))
}

impl MockOperatorApi {
    fn with<T>(&self, answer: impl FnOnce(&mut MockCoordinatorState) -> Result<T, Status>) -> GrpcResult<T> {
        let mut script = self.state.lock().unwrap();
        if let Some(leader) = &script.redirect_to {
            let redirect = not_leader(leader.as_deref());
            return Err(match script.active_leader {
                Some(name) => mark_active_leader(redirect, name),
                None => redirect,
            });
        }
        if let Some(fault) = &script.rejection {
            return Err(to_status(fault));
        }
        answer(&mut script).map(Response::new)
    }
}

#[async_trait::async_trait]
impl Certificates for MockOperatorApi {
    async fn ask(&self, _: Request<AskRequest>) -> GrpcResult<AskReply> {
        Err(Status::unimplemented("not supported by the mock"))
    }

    async fn sign(&self, request: Request<SignRequest>) -> GrpcResult<SignReply> {
        self.with(|script| {
            let SignRequest { answers, succession, survey } = request.into_inner();
            script.answers.extend(answers);
            script.succession = String::from_utf8(succession.to_vec()).unwrap();
            let is_open =
                |request: &&CertificateRequest| !script.answers.iter().any(|answer| answer.request == request.request);
            let waiting = script.requests.iter().filter(is_open).cloned().collect();
            Ok(SignReply { waiting, trust: if survey { script.trust.clone() } else { Vec::new() } })
        })
    }
}

#[async_trait::async_trait]
impl Operator for MockOperatorApi {
    async fn apply(&self, request: Request<ApplyRequest>) -> GrpcResult<ApplyReply> {
        self.with(|script| {
            script.applied.push(request.into_inner());
            let change = serde_json::json!({
                "group": "pom", "change": if script.group_exists { "changed" } else { "created" },
                "revision": 1, "runbooks": ["switchover"],
                "warnings": script.warnings,
            });
            Ok(ApplyReply { document: json(&serde_json::json!({"changes": [change]})) })
        })
    }

    async fn plan(&self, request: Request<PlanRequest>) -> GrpcResult<PlanReply> {
        self.with(|script| {
            script.plans.push(request.into_inner());
            let plan =
                script.plan.as_ref().ok_or_else(|| to_status(&Fault::new("BTN-0110", "there is no group x.", "")))?;
            Ok(PlanReply { document: json(plan) })
        })
    }

    /// Responds as a released coordinator does.
    async fn plan_site(&self, _: Request<baton_proto::v1::SitePlanRequest>) -> GrpcResult<Document> {
        Err(Status::unimplemented(""))
    }

    async fn start_site(&self, _: Request<baton_proto::v1::SiteStartRequest>) -> GrpcResult<Document> {
        Err(Status::unimplemented(""))
    }

    async fn start(&self, request: Request<StartRequest>) -> GrpcResult<StartReply> {
        self.with(|script| {
            script.starts.push(request.into_inner());
            if script.starts_unanswered > 0 {
                script.starts_unanswered -= 1;
                return Err(Status::unavailable("no quorum"));
            }
            if let Some(fault) = &script.start_rejection {
                return Err(to_status(fault));
            }
            Ok(StartReply { run: "pom-17".into(), bill: script.bill.as_ref().map(json).unwrap_or_default() })
        })
    }

    async fn act(&self, request: Request<ActRequest>) -> GrpcResult<ActReply> {
        self.with(|script| {
            script.acts.push(request.into_inner());
            if let Some(response) = &script.act_response {
                return Ok(ActReply { document: json(response) });
            }
            Ok(ActReply { document: json(script.runs.first().ok_or_else(no_run)?) })
        })
    }

    type WatchStream = GrpcStream<WatchReply>;

    async fn watch(&self, _: Request<WatchRequest>) -> GrpcResult<Self::WatchStream> {
        self.with(|script| {
            let views: Vec<_> = script.views.iter().map(|view| Ok(WatchReply { document: json(view) })).collect();
            if views.is_empty() {
                return Err(no_run());
            }
            Ok(Box::pin(tokio_stream::iter(views).chain(tokio_stream::pending())) as Self::WatchStream)
        })
    }

    async fn get(&self, request: Request<GetRequest>) -> GrpcResult<Document> {
        self.with(|script| {
            let GetRequest { kind, name, .. } = request.into_inner();
            script.queries.push(format!("{kind} {name}"));
            match kind.as_str() {
                "status" => {
                    let groups = vec![crate::clusters::group_view()];
                    return Ok(Document {
                        json: json(&SystemStatusView::new(crate::clusters::cluster_view(), groups)),
                    });
                }
                "group" => return Ok(Document { json: json(&crate::clusters::group_view()) }),
                "audit" => {
                    let from = name.parse::<usize>().unwrap().max(script.audit_lines_lost + 1);
                    let lines: Vec<String> = script.audit.iter().skip(from - 1).take(2).cloned().collect();
                    let head = AuditChainHead { lines: script.audit.len() as u64, digest: Digest::of_bytes(b"") };
                    let next = (from + lines.len()) as u64;
                    return Ok(Document { json: json(&AuditExportPage { head, lines, next }) });
                }
                "files" => return Err(to_status(&Fault::new(btn::NO_SUCH_GROUP, "there is no such group.", ""))),
                "discovery" if name.contains(' ') => {
                    let mut results = script.discovery_queries.iter();
                    let found = results.find(|(host, query, _)| name.starts_with(host) && name.contains(query));
                    let (.., data) =
                        found.ok_or_else(|| to_status(&Fault::new("BTN-0145", "invalid host name", "")))?;
                    return Ok(Document { json: json(&Ok::<_, Fault>(data)) });
                }
                "discovery" => return Ok(Document { json: json(&script.discoveries[&name]) }),
                "notices" => return Ok(Document { json: json(&crate::rendering::notices_view()) }),
                "quarter" => return Ok(Document { json: json(&crate::clusters::quarter_view()) }),
                _ => {}
            }
            // `name` is a run ID, optionally followed by a space and the task whose full output is requested. Use only
            // the run ID.
            let run = name.split(' ').next().unwrap_or_default();
            let view = script.runs.iter().find(|view| view.summary.id.to_string() == run).ok_or_else(no_run)?;
            Ok(Document { json: json(view) })
        })
    }

    async fn list(&self, request: Request<ListRequest>) -> GrpcResult<Document> {
        self.with(|script| {
            let ListRequest { kind, group } = request.into_inner();
            script.queries.push(format!("{kind} {group}"));
            match kind.as_str() {
                "members" => return Ok(Document { json: json(&crate::clusters::cluster_view()) }),
                "hosts" => {
                    let members = crate::clusters::group_view().members;
                    let hosts: Vec<_> = members.into_iter().flat_map(|member| member.hosts).collect();
                    return Ok(Document { json: json(&hosts) });
                }
                _ => {}
            }
            let runs: Vec<_> = script.runs.iter().map(|view| &view.summary).collect();
            Ok(Document { json: json(&runs) })
        })
    }

    type ReadTaskFileStream = GrpcStream<FileChunk>;

    async fn read_task_file(&self, request: Request<ReadTaskFileRequest>) -> GrpcResult<Self::ReadTaskFileStream> {
        self.with(|script| {
            let request = request.into_inner();
            let content = script.files.get(&(request.run, request.name)).cloned().ok_or_else(no_run)?;
            let chunks: Vec<_> =
                content.chunks(10).map(|part| Ok(FileChunk { content: part.to_vec().into() })).collect();
            Ok(Box::pin(tokio_stream::iter(chunks)) as Self::ReadTaskFileStream)
        })
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> GrpcResult<Document> {
        self.with(|script| {
            let (request, cluster) = (request.into_inner(), crate::clusters::cluster_view());
            if request.verb == "status" {
                return Ok(Document { json: json(&ClusterView { revoked: script.revoked.clone(), ..cluster }) });
            }
            if request.verb == "transfer" {
                script.transfers.push(request.to);
                return Ok(Document { json: json(&cluster) });
            }
            let done = script.changes.iter().any(|before| !before.dry_run);
            let plan = if request.dry_run { vec!["c4 joins.".to_owned()] } else { vec![] };
            if script.restarts && !request.dry_run {
                script.redirect_to = Some(None);
            }
            script.changes.push(request);
            Ok(Document { json: json(&MembershipChangeView { plan, done, waits: None, cluster }) })
        })
    }

    type BackupStream = GrpcStream<FileChunk>;

    async fn backup(&self, _: Request<BackupRequest>) -> GrpcResult<Self::BackupStream> {
        self.with(|script| {
            let parts = script.backup.chunks(100).map(|part| Ok(FileChunk { content: part.to_vec().into() }));
            Ok(Box::pin(tokio_stream::iter(parts.collect::<Vec<_>>())) as Self::BackupStream)
        })
    }
}
