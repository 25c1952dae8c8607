//! A coordinator with scripted answers, over the real wire: mutual TLS, operator.proto, a runtime of its own, so that
//! it can die with all its connections at once.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_model::{
    audit::Head,
    bill::Bill,
    digest::Digest,
    outcome::Fault,
    time::Moment,
    view::{AuditView, ClusterView, MembersChangeView, PlanView, RunView, StatusView},
};
use baton_platform::{
    ca::{CertificateAuthority, CreateOptions, IssueOptions},
    clock::{Clock as _, ManualClock, SystemClock},
    identity::Identity,
    listen::{Listen as _, TcpListen},
    tls::{AcceptOptions, Incoming, ReloadableTls},
};
use baton_proto::v1::{
    certificates_server::{Certificates, CertificatesServer},
    operator_server::{Operator, OperatorServer},
    *,
};
use baton_wire::fault::{not_leader, to_status};
use serde::Serialize;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// Its answers, and the requests that it got.
#[derive(Default)]
pub struct Script {
    /// It is a follower: where the leader is, if it knows.
    pub follows: Option<Option<String>>,
    /// It refuses everything with this.
    pub refuses: Option<Fault>,
    /// How many starts it takes without an answer.
    pub starts_unanswered: usize,
    pub plan: Option<PlanView>,
    /// It starts runs with this bill.
    pub bill: Option<Bill>,
    /// It refuses to start with this.
    pub start_refuses: Option<Fault>,
    /// What a watch shows; it then stays open.
    pub views: Vec<RunView>,
    pub runs: Vec<RunView>,
    pub files: BTreeMap<(String, String), Vec<u8>>,
    /// The documents that were asked for: kind, and name or group.
    pub asked: Vec<String>,
    pub plans: Vec<PlanRequest>,
    pub starts: Vec<StartRequest>,
    pub acts: Vec<ActRequest>,
    pub applied: Vec<ApplyRequest>,
    /// The coordinators that were to take over the leadership.
    pub transfers: Vec<String>,
    /// The changes of the coordinators themselves. The second step is the last one.
    pub changes: Vec<ClusterRequest>,
    /// After a change it leads no more.
    pub restarts: bool,
    /// It takes groups with these warnings.
    pub warnings: Vec<String>,
    /// Its answer to commands on a group.
    pub says: Option<serde_json::Value>,
    /// Certificate requests that wait with it, and what was brought for them.
    pub requests: Vec<CertificateRequest>,
    pub answers: Vec<CertificateAnswer>,
    /// Who trusts which authorities, and what it was told of a new one.
    pub trust: Vec<Trust>,
    pub succession: String,
    /// The revoked certificates, as far as it knows them.
    pub revoked: BTreeMap<String, Moment>,
    /// Its audit trail, which it shows two lines at a time.
    pub audit: Vec<String>,
    /// The coordinator lacks this many lines at the start of `audit`.
    pub audit_lines_lost: usize,
    /// What it sends as a backup, whether it is one or not.
    pub backup: Vec<u8>,
}

pub struct Coordinator {
    pub address: String,
    pub script: Arc<Mutex<Script>>,
    pub tls: Arc<ReloadableTls>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Coordinator {
    pub fn start(world: &World, script: Script) -> Self {
        let tls = ReloadableTls::load(world.identity("baton://coordinator/c1", &["127.0.0.1"])).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let script = Arc::new(Mutex::new(script));
        let (api, shown) = (Api { script: script.clone() }, tls.clone());
        let address = runtime.block_on(async {
            let listener = TcpListen::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let options = AcceptOptions::default();
            let incoming = Incoming::start(listener, shown, options.clone(), CancellationToken::new());
            let certificates = CertificatesServer::new(Api { script: api.script.clone() });
            let server = options.server().add_service(OperatorServer::new(api)).add_service(certificates);
            tokio::spawn(server.serve_with_incoming(incoming));
            address
        });
        Self { address, script, tls, runtime: Some(runtime) }
    }

    /// Ends it with all its connections, as SIGKILL would.
    pub fn die(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(std::time::Duration::from_secs(5));
        }
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        self.die();
    }
}

/// An authority, an operator's identity, and a folder for the command to run in.
pub struct World {
    directory: tempfile::TempDir,
    ca: CertificateAuthority,
}

impl World {
    pub fn new() -> Self {
        baton_platform::tls::install_crypto_provider();
        let directory = tempfile::tempdir().unwrap();
        let options = CreateOptions::named("test".parse().unwrap());
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &SystemClock::new()).unwrap();
        let world = Self { directory, ca };
        world.identity("baton://operator/ana?role=operator", &[]);
        world
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub fn identity(&self, identity: &str, addresses: &[&str]) -> PathBuf {
        let identity: Identity = identity.parse().unwrap();
        let directory = self.path().join(format!("{}-{}", identity.kind(), identity.name()));
        let addresses: Vec<String> = addresses.iter().map(|&address| address.to_owned()).collect();
        let issued = self.ca.issue(identity, &addresses, &IssueOptions::default(), &SystemClock::new()).unwrap();
        issued.replace(&directory).unwrap();
        directory
    }

    /// An identity whose certificate has this many of its ninety days left.
    pub fn old_identity(&self, identity: &str, days: u64) -> PathBuf {
        const DAY: Duration = Duration::from_secs(86_400);
        let made = SystemClock::new().now_unix_ms() - (90 - days) * 86_400_000;
        let options = IssueOptions { validity: DAY * 90 };
        let issued = self.ca.issue(identity.parse().unwrap(), &[], &options, &ManualClock::at_unix_ms(made)).unwrap();
        let directory = self.path().join("old");
        issued.replace(&directory).unwrap();
        directory
    }

    /// The command, with these coordinators and ana's identity in its environment.
    pub fn command(&self, coordinators: &[&Coordinator], arguments: &[&str]) -> std::process::Command {
        let addresses: Vec<&str> = coordinators.iter().map(|coordinator| coordinator.address.as_str()).collect();
        let mut command = crate::baton::command(self.path(), arguments);
        command.env("BATON_COORDINATORS", addresses.join(",")).env("BATON_IDENTITY", self.path().join("operator-ana"));
        command
    }

    pub fn run(&self, coordinators: &[&Coordinator], arguments: &[&str]) -> crate::baton::Ended {
        crate::baton::end(self.command(coordinators, arguments))
    }
}

struct Api {
    script: Arc<Mutex<Script>>,
}

type Reply<T> = Result<Response<T>, Status>;
type Flow<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn json<T: Serialize>(value: &T) -> tonic::codegen::Bytes {
    serde_json::to_vec(value).unwrap().into()
}

fn no_run() -> Status {
    to_status(&Fault::new("BTN-0111", "there is no such run.", "List the runs with \"baton runs\"."))
}

impl Api {
    fn with<T>(&self, answer: impl FnOnce(&mut Script) -> Result<T, Status>) -> Reply<T> {
        let mut script = self.script.lock().unwrap();
        if let Some(leader) = &script.follows {
            return Err(not_leader(leader.as_deref()));
        }
        if let Some(fault) = &script.refuses {
            return Err(to_status(fault));
        }
        answer(&mut script).map(Response::new)
    }
}

#[tonic::async_trait]
impl Certificates for Api {
    async fn ask(&self, _: Request<AskRequest>) -> Reply<AskReply> {
        Err(Status::unimplemented("it only gives what it has"))
    }

    async fn sign(&self, request: Request<SignRequest>) -> Reply<SignReply> {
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

#[tonic::async_trait]
impl Operator for Api {
    async fn apply(&self, request: Request<ApplyRequest>) -> Reply<ApplyReply> {
        self.with(|script| {
            script.applied.push(request.into_inner());
            let change = serde_json::json!({
                "group": "pom", "change": "created", "revision": 1, "runbooks": ["switchover"],
                "warnings": script.warnings,
            });
            Ok(ApplyReply { document: json(&serde_json::json!({"changes": [change]})) })
        })
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Reply<PlanReply> {
        self.with(|script| {
            script.plans.push(request.into_inner());
            let plan =
                script.plan.as_ref().ok_or_else(|| to_status(&Fault::new("BTN-0110", "there is no group x.", "")))?;
            Ok(PlanReply { document: json(plan) })
        })
    }

    async fn start(&self, request: Request<StartRequest>) -> Reply<StartReply> {
        self.with(|script| {
            script.starts.push(request.into_inner());
            if script.starts_unanswered > 0 {
                script.starts_unanswered -= 1;
                return Err(Status::unavailable("no quorum"));
            }
            if let Some(fault) = &script.start_refuses {
                return Err(to_status(fault));
            }
            Ok(StartReply { run: "pom-17".into(), bill: script.bill.as_ref().map(json).unwrap_or_default() })
        })
    }

    async fn act(&self, request: Request<ActRequest>) -> Reply<ActReply> {
        self.with(|script| {
            script.acts.push(request.into_inner());
            if let Some(said) = &script.says {
                return Ok(ActReply { document: json(said) });
            }
            Ok(ActReply { document: json(script.runs.first().ok_or_else(no_run)?) })
        })
    }

    type WatchStream = Flow<WatchReply>;

    async fn watch(&self, _: Request<WatchRequest>) -> Reply<Self::WatchStream> {
        self.with(|script| {
            let views: Vec<_> = script.views.iter().map(|view| Ok(WatchReply { document: json(view) })).collect();
            if views.is_empty() {
                return Err(no_run());
            }
            Ok(Box::pin(tokio_stream::iter(views).chain(tokio_stream::pending())) as Self::WatchStream)
        })
    }

    async fn get(&self, request: Request<GetRequest>) -> Reply<Document> {
        self.with(|script| {
            let GetRequest { kind, name } = request.into_inner();
            script.asked.push(format!("{kind} {name}"));
            match kind.as_str() {
                "status" => {
                    let groups = vec![crate::clusters::group_view()];
                    return Ok(Document { json: json(&StatusView::new(crate::clusters::cluster_view(), groups)) });
                }
                "group" => return Ok(Document { json: json(&crate::clusters::group_view()) }),
                "audit" => {
                    let from = name.parse::<usize>().unwrap().max(script.audit_lines_lost + 1);
                    let lines: Vec<String> = script.audit.iter().skip(from - 1).take(2).cloned().collect();
                    let head = Head { lines: script.audit.len() as u64, digest: Digest::of_bytes(b"") };
                    let next = (from + lines.len()) as u64;
                    return Ok(Document { json: json(&AuditView { head, lines, next }) });
                }
                "notices" => return Ok(Document { json: json(&crate::pictures::notices_view()) }),
                "quarter" => return Ok(Document { json: json(&crate::clusters::quarter_view()) }),
                _ => {}
            }
            // Behind the run's name there may be a task's, whose output is wanted whole.
            let run = name.split(' ').next().unwrap_or_default();
            let view = script.runs.iter().find(|view| view.summary.id.to_string() == run).ok_or_else(no_run)?;
            Ok(Document { json: json(view) })
        })
    }

    async fn list(&self, request: Request<ListRequest>) -> Reply<Document> {
        self.with(|script| {
            let ListRequest { kind, group } = request.into_inner();
            script.asked.push(format!("{kind} {group}"));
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

    type ReadTaskFileStream = Flow<FileChunk>;

    async fn read_task_file(&self, request: Request<ReadTaskFileRequest>) -> Reply<Self::ReadTaskFileStream> {
        self.with(|script| {
            let request = request.into_inner();
            let content = script.files.get(&(request.run, request.name)).cloned().ok_or_else(no_run)?;
            let chunks: Vec<_> =
                content.chunks(10).map(|part| Ok(FileChunk { content: part.to_vec().into() })).collect();
            Ok(Box::pin(tokio_stream::iter(chunks)) as Self::ReadTaskFileStream)
        })
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> Reply<Document> {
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
                script.follows = Some(None);
            }
            script.changes.push(request);
            Ok(Document { json: json(&MembersChangeView { plan, done, waits: None, cluster }) })
        })
    }

    type BackupStream = Flow<FileChunk>;

    async fn backup(&self, _: Request<BackupRequest>) -> Reply<Self::BackupStream> {
        self.with(|script| {
            let parts = script.backup.chunks(100).map(|part| Ok(FileChunk { content: part.to_vec().into() }));
            Ok(Box::pin(tokio_stream::iter(parts.collect::<Vec<_>>())) as Self::BackupStream)
        })
    }
}
