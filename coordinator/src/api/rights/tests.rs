//! Every operator makes every call over a real connection, because a call that does not check
//! rights would be open to all.

use std::{net::SocketAddr, path::Path};

use baton_engine::command::Command;
use baton_model::view::{HostView, StatusView};
use baton_platform::{
    address::Address,
    ca::{CertificateAuthority, CreateOptions, IssueOptions},
    clock::SystemClock,
    dial::TcpDial,
    listen::{Listen as _, TcpListen},
    tls::{self, AcceptOptions, ConnectOptions, Connector, Incoming, ReloadableTls},
};
use baton_proto::v1::{
    ApplyRequest, BackupRequest, ClusterRequest, GetRequest, ListRequest, ReadTaskFileRequest, SignRequest, SourceFile,
    StartRequest, WatchRequest, certificates_client::CertificatesClient, certificates_server::CertificatesServer,
    operator_client::OperatorClient, operator_server::OperatorServer,
};
use baton_wire::fault::from_status;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::*;
use crate::{
    api::{certificates::CertificatesApi, documents::tests::api},
    definitions::tests::UNFENCED,
};

type Client = OperatorClient<Channel>;

/// Other operators are not named in the file.
const ACCESS: &str = "access:
  shift: { role: operator, groups: [\"sh*\"], runbooks: [failover] }
  night: { role: admin, groups: [bank] }
  robot: { role: admin, person: false }
  boss: { role: viewer }
  olga: { role: approver, same_as: otto }
  otto: { role: admin }
";

const CALLERS: [(&str, &str); 8] = [
    ("vera", "viewer"),
    ("otto", "operator"),
    ("anna", "approver"),
    ("adam", "admin"),
    ("shift", "admin"),
    ("night", "admin"),
    ("robot", "admin"),
    ("boss", "admin"),
];

/// One `+` for each operator who may make the call.
const MAY: &str = "
List: members                  ++++++++
Get, List, Watch, ReadTaskFile +++++-++
Plan                           +++++-++
Plan: hosts are asked          -++++-+-
Get: audit                     ++++--++
Get: notices                   ++++--++
Start                          -++++-+-
Start: loss is accepted        -++++---
Act: book                      -++++-+-
Act                            -++++-+-
Act: auto                      -++++-+-
Act: confirm                   -++++---
Act: approve                   --++----
Act: lost                      ---+--+-
Act: primary                   ---+--+-
Act: remove                    ---+--+-
Act: revoke                    ---+--+-
Act: notify                    -+++--+-
Apply                          ---+--+-
Apply: an access file          ---+--+-
Apply: notices                 ---+--+-
Cluster                        ---+--+-
Backup                         ---+--+-
Sign (certificates)            ---+--+-
";

fn is_refused(status: &Status) -> bool {
    from_status(status).is_some_and(|fault| ["BTN-0224", "BTN-0305"].contains(&fault.code.as_str()))
}

fn wish(runbook: &str) -> PlanRequest {
    PlanRequest { group: "shop".to_owned(), runbook: runbook.to_owned(), observe: true, ..PlanRequest::default() }
}

/// Tries each way to make this call. Returns for each whether it was allowed. The result does not
/// matter, and none of them changes anything.
async fn tried(client: &mut Client, channel: &Channel, call: Call) -> Vec<bool> {
    let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
    let act = |verb: &str| ActRequest { verb: verb.to_owned(), run: "shop-9".to_owned(), ..ActRequest::default() };
    let of_group = |verb: &str| ActRequest { run: String::new(), group: "shop".to_owned(), ..act(verb) };
    let list = |kind: &str, group: &str| ListRequest { kind: kind.to_owned(), group: group.to_owned() };
    let get = |kind: &str, name: &str| GetRequest { kind: kind.to_owned(), name: name.to_owned() };
    let apply = |files| ApplyRequest { files, dry_run: true, ..ApplyRequest::default() };
    let answers = match call {
        Call::Members => vec![client.list(list("members", "")).await.err()],
        Call::See => vec![
            client.get(get("run", "shop-9")).await.err(),
            client.get(get("group", "shop")).await.err(),
            client.list(list("runs", "shop")).await.err(),
            client.watch(WatchRequest { run: "shop-9".to_owned() }).await.err(),
            client
                .read_task_file(ReadTaskFileRequest { run: "shop-9".to_owned(), ..ReadTaskFileRequest::default() })
                .await
                .err(),
        ],
        Call::Plan => vec![client.plan(wish("failover")).await.err()],
        Call::Ask => {
            // Without the right, the plan is still shown, but without the hosts' answers.
            let shown = client.plan(wish("failover")).await;
            let told = shown.map(|shown| String::from_utf8_lossy(&shown.get_ref().document).into_owned());
            return vec![told.is_ok_and(|told| !told.contains("that takes an operator"))];
        }
        Call::Audit => vec![client.get(get("audit", "1")).await.err()],
        Call::Notices => vec![client.get(get("notices", "")).await.err()],
        Call::Start => {
            vec![client.start(StartRequest { plan: Some(wish("failover")), ..Default::default() }).await.err()]
        }
        Call::AcceptLoss => {
            let accepted_data_loss = "shop".to_owned();
            let request = StartRequest { plan: Some(wish("failover")), accepted_data_loss, ..Default::default() };
            vec![client.start(request).await.err()]
        }
        Call::Book => {
            let start = Some(StartRequest { plan: Some(wish("failover")), ..Default::default() });
            let book = ActRequest { verb: "book".to_owned(), start, ..Default::default() };
            let mut answers = vec![client.act(book).await.err()];
            for verb in ["unbook", "drill"] {
                answers.push(client.act(of_group(verb)).await.err());
            }
            answers
        }
        Call::Steer => {
            let mut answers = Vec::new();
            for verb in ["retry", "skip", "resume", "abort", "override"] {
                answers.push(client.act(act(verb)).await.err());
            }
            answers
        }
        Call::Automatic => vec![client.act(of_group("auto")).await.err()],
        Call::Confirm => vec![client.act(act("confirm")).await.err()],
        Call::Approve => vec![client.act(act("approve")).await.err()],
        Call::Lost => vec![client.act(of_group("lost")).await.err()],
        Call::Primary => vec![client.act(of_group("primary")).await.err()],
        // There is no such group.
        Call::Remove => vec![client.act(ActRequest { group: "shelf".to_owned(), ..of_group("remove") }).await.err()],
        Call::Revoke => vec![client.act(of_group("revoke")).await.err()],
        Call::Notify => vec![client.act(of_group("notify")).await.err()],
        Call::Define => {
            let runbook = file("failover.yaml", "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            vec![client.apply(apply(vec![file("shop.yaml", UNFENCED), runbook])).await.err()]
        }
        Call::DefineAccess => vec![client.apply(apply(vec![file("access.yaml", "access: {}\n")])).await.err()],
        Call::DefineNotices => vec![client.apply(apply(vec![file("notices.yaml", "notices: shop\n")])).await.err()],
        Call::Cluster => {
            let mut answers = Vec::new();
            for verb in ["transfer", "add", "replace", "remove", "force-quorum", "recover"] {
                let request =
                    ClusterRequest { verb: verb.to_owned(), to: "c9".to_owned(), ..ClusterRequest::default() };
                answers.push(client.cluster(request).await.err());
            }
            answers
        }
        Call::Backup => vec![client.backup(BackupRequest {}).await.err()],
        Call::Sign => vec![CertificatesClient::new(channel.clone()).sign(SignRequest::default()).await.err()],
    };
    answers.into_iter().map(|refused| !refused.is_some_and(|status| is_refused(&status))).collect()
}

/// Certificates of one authority, and a server that demands them.
struct World<'a> {
    directory: &'a Path,
    ca: CertificateAuthority,
    address: Address,
}

impl<'a> World<'a> {
    async fn serve(directory: &'a Path, api: OperatorApi) -> Self {
        tls::install_crypto_provider();
        let options = CreateOptions::named("test".parse().expect("a name"));
        let ca =
            CertificateAuthority::create(&directory.join("ca"), &options, &SystemClock::new()).expect("an authority");
        let listener = TcpListen::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("it listens");
        let address = listener.local_addr().expect("an address").to_string().parse().expect("an address");
        let world = Self { directory, ca, address };
        let (tls, accept) =
            (world.identity("baton://coordinator/c1", &["127.0.0.1".to_owned()]), AcceptOptions::default());
        let incoming = Incoming::start(listener, tls, accept.clone(), CancellationToken::new());
        let certificates = CertificatesServer::new(CertificatesApi::new(api.log.clone(), None));
        let server = accept.server().add_service(OperatorServer::new(api)).add_service(certificates);
        tokio::spawn(server.serve_with_incoming(incoming));
        world
    }

    fn identity(&self, identity: &str, addresses: &[String]) -> Arc<ReloadableTls> {
        let identity: baton_platform::identity::Identity = identity.parse().expect("an identity");
        let directory = self.directory.join(identity.name().as_str());
        let issued = self.ca.issue(identity, addresses, &IssueOptions::default(), &SystemClock::new());
        issued.expect("it is signed").replace(&directory).expect("it is written");
        ReloadableTls::load(directory).expect("it is read")
    }

    fn channel(&self, name: &str, role: &str) -> Channel {
        let tls = self.identity(&format!("baton://operator/{name}?role={role}"), &[]);
        Connector::new(Arc::new(TcpDial), tls, ConnectOptions::default()).channel(&self.address)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everybody_may_call_what_the_table_and_the_access_file_say_and_nothing_else() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), UNFENCED).await;
    let access = baton_model::parse::parse_access("access.yaml", ACCESS).expect("it is sound");
    let define = Command::DefineAccess { access };
    api.proposer.propose(api.proposer.itself(), "", None, define).await.expect("it is defined");
    let world = World::serve(directory.path(), api.clone()).await;
    let channels: Vec<Channel> = CALLERS.iter().map(|(name, role)| world.channel(name, role)).collect();
    let mut clients: Vec<Client> = channels.iter().cloned().map(Client::new).collect();
    let mut found = String::from("\n");
    for row in &TABLE {
        found.push_str(&format!("{:<31}", row.name));
        for (client, channel) in clients.iter_mut().zip(&channels) {
            let ways = tried(client, channel, row.call).await;
            found.push(match (ways.contains(&true), ways.contains(&false)) {
                (true, false) => '+',
                (false, true) => '-',
                _ => '?',
            });
        }
        found.push('\n');
    }
    assert_eq!(found, MAY);
    let revoke = ActRequest { verb: "revoke".to_owned(), ..ActRequest::default() };
    let refused = Client::new(world.channel("vic", "viewer")).act(revoke).await.expect_err("a viewer revokes nobody");
    assert!(refused.message().contains("this takes admin"), "the role that is enough: {refused}");

    // Access to a run does not open another group, and access to a group does not open another group's run.
    let both = ActRequest {
        verb: "auto".to_owned(),
        group: "shop".to_owned(),
        run: "bank-9".to_owned(),
        ..Default::default()
    };
    for client in [4, 5] {
        assert!(is_refused(&clients[client].act(both.clone()).await.expect_err("one of them is not theirs")));
    }

    // Lists only contain what the operator may see.
    let mut seen = Vec::new();
    for client in [4, 5] {
        let client = &mut clients[client];
        let status = client.get(GetRequest { kind: "status".to_owned(), ..GetRequest::default() }).await;
        let status: StatusView = serde_json::from_slice(&status.expect("a status").get_ref().json).expect("a document");
        let hosts = client.list(ListRequest { kind: "hosts".to_owned(), ..ListRequest::default() }).await;
        let hosts: Vec<HostView> = serde_json::from_slice(&hosts.expect("hosts").get_ref().json).expect("a document");
        seen.push((status.groups.len(), hosts.len()));
    }
    assert_eq!(seen, [(1, 2), (0, 0)]);

    // A person with two certificates cannot use the second one to approve a run of the first.
    let plan = api.make_plan(&wish("failover")).expect("a plan");
    let start = Command::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    api.proposer.propose(Actor::Operator("otto".to_owned()), "", None, start).await.expect("it is started");
    let approve = ActRequest { verb: "approve".to_owned(), run: "shop-1".to_owned(), ..ActRequest::default() };
    let mut codes = Vec::new();
    for name in ["olga", "anna"] {
        let refused =
            Client::new(world.channel(name, "approver")).act(approve.clone()).await.expect_err("nothing waits");
        codes.push(from_status(&refused).expect("a fault").code);
    }
    assert_eq!(codes, ["BTN-0117", "BTN-0116"]);
}

#[test]
fn nobody_is_limited_to_what_the_file_leaves_out_and_runbooks_are_told_apart() {
    let access = baton_model::parse::parse_access("access.yaml", &format!("{ACCESS}others: viewer\n"));
    let access = access.expect("it is sound");
    let (shop, failover, patch) =
        ("shop".parse().expect("a name"), "failover".parse().expect("a name"), "patch".parse().expect("a name"));
    let told = |who: &str, runbook: &RunbookName| {
        let about = About { group: Some(&shop), runbook: Some(runbook) };
        refusal(&access, who, Call::Start, about).map(|fault| fault.message)
    };
    assert_eq!(told("shift", &failover), None);
    assert_eq!(told("shift", &patch).as_deref(), Some("the access file does not name runbook patch for shift."));
    assert_eq!(told("night", &patch).as_deref(), Some("the access file does not name group shop for night."));
    assert_eq!(told("eva", &patch).as_deref(), Some("the access file makes eva viewer, and this takes operator."));
    assert_eq!(refusal(&Access::default(), "eva", Call::Start, About::default()), None);
}

#[tokio::test]
async fn whoever_may_not_move_the_role_back_begins_no_drill() {
    let runbooks = UNFENCED.replace("{ failover: failover.yaml }", "{ failover: failover.yaml, home: failover.yaml }");
    for (back, is_allowed) in [("failover", true), ("home", false)] {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = format!("drills: {{ there: failover, back: {back}, every: 90d, window: noon }}\n");
        let api = api(directory.path(), &format!("{runbooks}{drills}")).await;
        let access = baton_model::parse::parse_access("access.yaml", ACCESS).expect("it is sound");
        api.proposer
            .propose(api.proposer.itself(), "", None, Command::DefineAccess { access })
            .await
            .expect("it is defined");
        let request = ActRequest { verb: "drill".to_owned(), group: "shop".to_owned(), ..ActRequest::default() };
        let answer = api.allow_act(&Actor::Operator("shift".to_owned()), Call::Book, &request);
        assert_eq!(answer.is_ok(), is_allowed, "{answer:?}");
    }
}

/// The row in the form of docs/security.md.
fn line(row: &Row) -> String {
    let limits = match row.scope {
        Scope::None => "nothing",
        Scope::Group => "`groups`",
        Scope::Runbook => "`groups`, `runbooks`",
        Scope::Every => "`groups`: any at all",
    };
    let person = if row.person { ", `person`" } else { "" };
    format!("| {} | {} | {limits}{person} | {} |", row.name, row.least, row.commands)
}

#[test]
fn the_page_on_security_has_this_table() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/security.md");
    let page = std::fs::read_to_string(page).expect("docs/security.md");
    let table: Vec<String> = TABLE.iter().map(line).collect();
    assert!(page.contains(&table.join("\n")), "write this into docs/security.md:\n{}", table.join("\n"));
    assert!(TABLE.iter().enumerate().all(|(at, row)| row.call as usize == at), "it is in another order than the calls");
}
