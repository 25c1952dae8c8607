//! Tests authorization by making every API call as every kind of operator over a real connection. A call that skipped
//! authorization would be open to everyone.

use std::{net::SocketAddr, path::Path};

use baton_engine::command::LogCommand;
use baton_platform::{
    address::HostPort,
    ca::{CaOptions, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    dial::TcpDialer,
    listen::{ConnectionListener as _, TcpConnectionListener},
    tls::{self, ConnectOptions, IncomingTlsConnections, MtlsConnector, ReloadableTlsIdentity, TlsAcceptOptions},
};
use baton_proto::v1::{
    ApplyRequest, BackupRequest, ClusterRequest, GetRequest, ListRequest, ReadTaskFileRequest, SignRequest, SourceFile,
    StartRequest, WatchRequest, certificates_client::CertificatesClient, certificates_server::CertificatesServer,
    operator_client::OperatorClient, operator_server::OperatorServer,
};
use baton_status::view::{HostView, SystemStatusView};
use baton_test_kit::repository;
use baton_wire::fault::from_status;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::*;
use crate::{
    api::{certificates::CertificatesApi, operator_service::OperatorService, views::tests::api},
    authorization::*,
    fixtures::{UNFENCED, read_one, with_failover},
};

mod host_isolation;
mod outdated_state;
mod refusals;

type TestOperatorClient = OperatorClient<Channel>;

/// The access file for these tests. Operators who are not listed in it get the default permissions.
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

/// The expected permission matrix, with one row per API call and one column per operator in `CALLERS`. A `+` means that
/// the operator may make the call.
const EXPECTED_PERMISSIONS: &str = "
List: members                  ++++++++
Get, List, Watch, ReadTaskFile +++++-++
ReadTaskFile: not the output   -++++-+-
Plan, PlanSite                 +++++-++
Plan: with host queries        -++++-+-
Get: audit                     ++++--++
Get: notices                   ++++--++
Get: discovery                 ---+--+-
Get: files                     ---+--+-
Start, StartSite               -++++-+-
Start: accepting data loss     -++++---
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

fn plan_request(runbook: &str) -> PlanRequest {
    PlanRequest { group: "shop".to_owned(), runbook: runbook.to_owned(), observe: true, ..PlanRequest::default() }
}

/// Makes each variant of an API call, and returns whether each variant was authorized. None of the calls changes any
/// state.
async fn try_call(client: &mut TestOperatorClient, channel: &Channel, call: OperatorApiCall) -> Vec<bool> {
    let file = |path: &str, text: &str| SourceFile { path: path.to_owned(), text: text.to_owned() };
    let act = |verb: &str| ActRequest { verb: verb.to_owned(), run: "shop-9".to_owned(), ..ActRequest::default() };
    let of_group = |verb: &str| ActRequest { run: String::new(), group: "shop".to_owned(), ..act(verb) };
    let list = |kind: &str, group: &str| ListRequest { kind: kind.to_owned(), group: group.to_owned() };
    let get = |kind: &str, name: &str| GetRequest { kind: kind.to_owned(), name: name.to_owned(), allow_stale: false };
    let apply = |files| ApplyRequest { files, dry_run: true, ..ApplyRequest::default() };
    let task_file = |name: &str| ReadTaskFileRequest {
        run: "shop-9".to_owned(),
        name: name.to_owned(),
        ..ReadTaskFileRequest::default()
    };
    let errors = match call {
        OperatorApiCall::Members => vec![client.list(list("members", "")).await.err()],
        OperatorApiCall::View => vec![
            client.get(get("run", "shop-9")).await.err(),
            client.get(get("group", "shop")).await.err(),
            client.list(list("runs", "shop")).await.err(),
            client.watch(WatchRequest { run: "shop-9".to_owned() }).await.err(),
            client.read_task_file(task_file("output.txt")).await.err(),
        ],
        OperatorApiCall::ReadData => vec![
            client.read_task_file(task_file("lost-rows-fdb.csv")).await.err(),
            client.read_task_file(task_file("lost-rows-fdb.sql")).await.err(),
        ],
        OperatorApiCall::Plan => vec![client.plan(plan_request("failover")).await.err()],
        OperatorApiCall::QueryHosts => {
            // Without permission to query hosts, the call still succeeds and returns the plan. Only the dry-run results
            // from the hosts are left out.
            let shown = client.plan(plan_request("failover")).await;
            let denial = shown.map(|shown| String::from_utf8_lossy(&shown.get_ref().document).into_owned());
            return vec![denial.is_ok_and(|denial| !denial.contains("requires the operator role"))];
        }
        OperatorApiCall::Audit => vec![client.get(get("audit", "1")).await.err()],
        OperatorApiCall::Notices => vec![client.get(get("notices", "")).await.err()],
        OperatorApiCall::Discover => vec![client.get(get("discovery", "db1")).await.err()],
        OperatorApiCall::Files => vec![client.get(get("files", "shop")).await.err()],
        OperatorApiCall::Start => {
            vec![client.start(StartRequest { plan: Some(plan_request("failover")), ..Default::default() }).await.err()]
        }
        OperatorApiCall::AcceptLoss => {
            let accepted_data_loss = "shop".to_owned();
            let request =
                StartRequest { plan: Some(plan_request("failover")), accepted_data_loss, ..Default::default() };
            let skip = ActRequest { guard: "accept-data-loss".to_owned(), ..act("skip") };
            vec![client.start(request).await.err(), client.act(skip).await.err()]
        }
        OperatorApiCall::Schedule => {
            let start = Some(StartRequest { plan: Some(plan_request("failover")), ..Default::default() });
            let book = ActRequest { verb: "book".to_owned(), start, ..Default::default() };
            let mut errors = vec![client.act(book).await.err()];
            for verb in ["unbook", "drill"] {
                errors.push(client.act(of_group(verb)).await.err());
            }
            errors
        }
        OperatorApiCall::ControlRun => {
            let mut errors = Vec::new();
            for verb in ["retry", "skip", "resume", "abort", "override"] {
                errors.push(client.act(act(verb)).await.err());
            }
            errors
        }
        OperatorApiCall::Automatic => vec![client.act(of_group("auto")).await.err()],
        OperatorApiCall::Confirm => vec![client.act(act("confirm")).await.err()],
        OperatorApiCall::Approve => vec![client.act(act("approve")).await.err()],
        OperatorApiCall::Lost => vec![client.act(of_group("lost")).await.err()],
        OperatorApiCall::Primary => vec![client.act(of_group("primary")).await.err()],
        // Name a group that does not exist, so that an authorized call removes nothing.
        OperatorApiCall::Remove => {
            vec![client.act(ActRequest { group: "shelf".to_owned(), ..of_group("remove") }).await.err()]
        }
        OperatorApiCall::Revoke => vec![client.act(of_group("revoke")).await.err()],
        OperatorApiCall::Notify => vec![client.act(of_group("notify")).await.err()],
        OperatorApiCall::Define => {
            let runbook = file("failover.yaml", "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            vec![client.apply(apply(vec![file("shop.yaml", UNFENCED), runbook])).await.err()]
        }
        OperatorApiCall::DefineAccess => {
            vec![client.apply(apply(vec![file("access.yaml", "access: {}\n")])).await.err()]
        }
        OperatorApiCall::DefineNotices => {
            vec![client.apply(apply(vec![file("notices.yaml", "notices: shop\n")])).await.err()]
        }
        OperatorApiCall::Cluster => {
            let mut errors = Vec::new();
            for verb in ["transfer", "add", "replace", "remove", "force-quorum", "recover"] {
                let request =
                    ClusterRequest { verb: verb.to_owned(), to: "c9".to_owned(), ..ClusterRequest::default() };
                errors.push(client.cluster(request).await.err());
            }
            errors
        }
        OperatorApiCall::Backup => vec![client.backup(BackupRequest {}).await.err()],
        OperatorApiCall::Sign => {
            vec![CertificatesClient::new(channel.clone()).sign(SignRequest::default()).await.err()]
        }
    };
    errors.into_iter().map(|refused| !refused.is_some_and(|status| is_refused(&status))).collect()
}

/// A test CA, and an operator API server that requires its certificates.
struct TlsTestServer<'a> {
    directory: &'a Path,
    ca: CertificateAuthority,
    address: HostPort,
}

impl<'a> TlsTestServer<'a> {
    async fn serve(directory: &'a Path, api: OperatorApi) -> Self {
        tls::install_crypto_provider();
        let options = CaOptions::named("test".parse().expect("a name"));
        let ca =
            CertificateAuthority::create(&directory.join("ca"), &options, &SystemClock::new()).expect("an authority");
        let listener =
            TcpConnectionListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.expect("the listener binds");
        let address = listener.local_addr().expect("an address").to_string().parse().expect("an address");
        let fixture = Self { directory, ca, address };
        let (tls, accept) =
            (fixture.identity("baton://coordinator/c1", &["127.0.0.1".to_owned()]), TlsAcceptOptions::default());
        let incoming = IncomingTlsConnections::start(listener, tls, accept.clone(), CancellationToken::new());
        let certificates = CertificatesServer::new(CertificatesApi::new(api.log.clone(), None));
        let server =
            accept.server().add_service(OperatorServer::new(OperatorService::new(api))).add_service(certificates);
        tokio::spawn(server.serve_with_incoming(incoming));
        fixture
    }

    fn identity(&self, identity: &str, addresses: &[String]) -> Arc<ReloadableTlsIdentity> {
        let identity: baton_platform::identity::Identity = identity.parse().expect("an identity");
        let directory = self.directory.join(identity.name().as_str());
        let issued = self.ca.issue(identity, addresses, &CertificateOptions::default(), &SystemClock::new());
        issued.expect("the certificate is issued").replace(&directory).expect("the certificate is written");
        ReloadableTlsIdentity::load(directory).expect("the certificate loads")
    }

    fn channel(&self, name: &str, role: &str) -> Channel {
        let tls = self.identity(&format!("baton://operator/{name}?role={role}"), &[]);
        MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default()).channel(&self.address)
    }
}

#[test]
fn access_file_restricts_operators_to_listed_groups_and_runbooks() {
    let access = baton_model::parse::parse_access("access.yaml", &format!("{ACCESS}others: viewer\n"));
    let access = access.expect("a valid access file");
    let (shop, failover, patch) =
        ("shop".parse().expect("a name"), "failover".parse().expect("a name"), "patch".parse().expect("a name"));
    let text = |operator: &str, runbook: &RunbookName| {
        let target = AuthorizationTarget { group: Some(&shop), runbook: Some(runbook) };
        access_denial(&access, operator, OperatorApiCall::Start, target).map(|fault| fault.message)
    };
    assert_eq!(text("shift", &failover), None);
    assert_eq!(text("shift", &patch).as_deref(), Some("the access file does not grant runbook patch to shift."));
    assert_eq!(text("night", &patch).as_deref(), Some("the access file does not grant group shop to night."));
    assert_eq!(
        text("eva", &patch).as_deref(),
        Some("the access file gives eva the role viewer, but this operation requires operator.")
    );
    assert_eq!(
        access_denial(&AccessRules::default(), "eva", OperatorApiCall::Start, AuthorizationTarget::default()),
        None
    );
}

#[tokio::test]
async fn drill_requires_permission_for_failback_runbook() {
    let runbooks = UNFENCED.replace("{ failover: failover.yaml }", "{ failover: failover.yaml, home: failover.yaml }");
    for (back, is_allowed) in [("failover", true), ("home", false)] {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = format!("drills: {{ there: failover, back: {back}, every: 90d, window: noon }}\n");
        let api = api(directory.path(), &format!("{runbooks}{drills}")).await;
        let access = baton_model::parse::parse_access("access.yaml", ACCESS).expect("a valid access file");
        api.proposer.propose_own("", LogCommand::DefineAccess { access }).await.expect("the access rules are applied");
        let request = ActRequest { verb: "drill".to_owned(), group: "shop".to_owned(), ..ActRequest::default() };
        let result = api.authorize_act(&ChangeActor::Operator("shift".to_owned()), OperatorApiCall::Schedule, &request);
        assert_eq!(result.is_ok(), is_allowed, "{result:?}");
    }
}

const FAILOVER: &str =
    "runbook: failover\nsteps:\n  - { on: old.database, service.stop: { name: db } }\n  - role.transfer: {}\n";
const TEAM_ACCESS: &str = "access:
  team: { role: admin, groups: [\"test-*\"] }
  ci: { role: operator, groups: [\"test-*\"] }
  shift: { role: operator, groups: [shop] }
  guest: { role: viewer }
";

fn operator(name: &str) -> ChangeActor {
    ChangeActor::Operator(name.to_owned())
}

/// Returns the error code of a refusal.
fn refusal_code(result: Result<(), Status>) -> Option<String> {
    result.err().map(|status| from_status(&status).expect("a fault").code)
}

/// Defines `shop`, then `test-shop` on the same hosts, and only then the access file.
async fn api_with_shared_hosts(directory: &Path) -> OperatorApi {
    let api = api(directory, UNFENCED).await;
    let (group, definition) = read_one(&with_failover(&UNFENCED.replace("shop", "test-shop"), FAILOVER));
    let access = baton_model::parse::parse_access("access.yaml", TEAM_ACCESS).expect("a valid access file");
    for command in [
        LogCommand::DefineGroup { group: group.name, definition, as_before: None },
        LogCommand::DefineAccess { access },
    ] {
        api.proposer.propose_own("", command).await.expect("the definition is applied");
    }
    api
}

#[tokio::test]
async fn shared_hosts_are_denied_only_to_restricted_operators() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_shared_hosts(directory.path()).await;

    for (name, group, expected) in [
        ("team", "test-shop", Some("BTN-0341")),
        ("ci", "test-shop", Some("BTN-0341")),
        ("ana", "test-shop", None),
        ("shift", "shop", None),
    ] {
        let actor = operator(name);
        let plan = PlanRequest { group: group.to_owned(), ..plan_request("failover") };
        assert_eq!(refusal_code(api.authorize_start(&actor, &plan, false)).as_deref(), expected, "{name}");
        assert_eq!(api.may_query_hosts(&actor, &plan), expected.is_none(), "{name}");

        let act = |verb: &str| ActRequest { verb: verb.to_owned(), ..ActRequest::default() };
        let schedule =
            ActRequest { start: Some(StartRequest { plan: Some(plan), ..Default::default() }), ..act("book") };
        let resume = ActRequest { group: group.to_owned(), guard: "resume".to_owned(), ..act("auto") };
        let abort = ActRequest { run: format!("{group}-1"), ..act("abort") };
        for request in [schedule, resume, abort] {
            let result = api.authorize_act(&actor, api.call_of(&request), &request);
            assert_eq!(refusal_code(result).as_deref(), expected, "{name}: {}", request.verb);
        }
    }
}

#[tokio::test]
async fn status_warns_about_host_shared_with_restricted_admin() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_shared_hosts(directory.path()).await;

    let status = api.status(&VisibleGroups::default()).await.expect("a status");
    assert!(String::from_utf8_lossy(&status).contains("does not grant host db1 to team"));
}

#[tokio::test]
async fn restricted_admin_can_only_reapply_or_remove_group_with_shared_hosts() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_shared_hosts(directory.path()).await;
    let access = api.access().expect("an access file");
    let apply = |prefix: &str| {
        let file = format!("{prefix}{}", UNFENCED.replace("shop", "test-shop"));
        let groups = [read_one(&with_failover(&file, FAILOVER))];
        api.log
            .with(|replica| host_access::check_apply(&replica.state, &access, "team", &groups))
            .map(|fault| fault.code)
    };

    assert_eq!(apply(""), None);
    assert_eq!(apply("description: edited\n").as_deref(), Some("BTN-0341"));
    let remove = ActRequest { verb: "remove".to_owned(), group: "test-shop".to_owned(), ..ActRequest::default() };
    assert_eq!(refusal_code(api.authorize_act(&operator("team"), OperatorApiCall::Remove, &remove)), None);
}

#[test]
fn host_of_restricted_admin_cannot_join_another_group() {
    let access = baton_model::parse::parse_access("access.yaml", TEAM_ACCESS).expect("a valid access file");
    let shop = [read_one(&with_failover(UNFENCED, FAILOVER))];
    let mut state = baton_engine::state::ReplicatedState::default();
    assert_eq!(host_access::check_apply(&state, &access, "ana", &shop), None);

    let (group, stored) = crate::fixtures::stored(&UNFENCED.replace("shop", "test-shop"), FAILOVER);
    state.groups.insert(group.name, stored);
    let fault = host_access::check_apply(&state, &access, "ana", &shop).expect("a refusal");
    assert_eq!(fault.code, "BTN-0342");
    assert!(["db1", "group test-shop", "team"].iter().all(|text| fault.message.contains(text)), "{fault}");
}

#[tokio::test]
async fn run_status_marks_commands_that_access_file_denies() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_shared_hosts(directory.path()).await;
    let plan =
        api.make_plan(&PlanRequest { group: "test-shop".to_owned(), ..plan_request("failover") }).expect("a plan");
    let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    api.proposer.propose(operator("ana"), "", None, start).await.expect("the run starts");

    let run: RunId = "test-shop-1".parse().expect("a run");
    let abort_refusal = |name: &str| {
        let view = api.truncated_run_view(&operator(name), &run, None).expect("a view");
        view.words.into_iter().find(|command| command.verb == "abort").expect("an abort is offered").refused
    };
    assert!(abort_refusal("guest").is_some_and(|reason| reason.contains("viewer")));
    assert_eq!(abort_refusal("ana"), None);
}

const PAGE_HEADER: &str = "\
<!-- Generated from coordinator/src/authorization.rs. Do not edit: run the tests with BATON_REGENERATE=1. -->

# Permissions

This page is generated from the rules that the coordinators enforce. Each role includes the roles
before it: viewer, operator, approver, admin. The third column names the keys of the
[access file](../how-to/access.md) that can restrict a call further. An operator who is limited to
some groups cannot make a call that needs all groups.

| API call | Minimum role | Restricted by | Commands |
| --- | --- | --- | --- |
";
const PAGE_FOOTER: &str = "
Agent sessions require an agent's certificate, and Raft calls require a coordinator's. Certificate
requests and the gRPC health and reflection services accept any certificate or invitation that the
cluster's CA has issued.
";

/// Formats the rule as a table row of docs/reference/permissions.md.
fn markdown_row(row: &PermissionRule) -> String {
    let limits = match row.scope {
        PermissionScope::None => "nothing",
        PermissionScope::Group => "`groups`",
        PermissionScope::Runbook => "`groups`, `runbooks`",
        PermissionScope::AllGroups => "needs all groups",
    };
    let person = if row.requires_person { ", `person`" } else { "" };
    format!("| {} | {} | {limits}{person} | {} |\n", row.name, row.required_role, row.commands)
}

#[test]
fn permissions_page_is_up_to_date() {
    let path = repository::path("docs/reference/permissions.md");
    let table: String = PERMISSION_RULES.iter().map(markdown_row).collect();
    let expected = format!("{PAGE_HEADER}{table}{PAGE_FOOTER}");
    if std::env::var_os("BATON_REGENERATE").is_some() {
        std::fs::write(&path, &expected).expect("the page is writable");
    }
    let page = std::fs::read_to_string(&path).expect("docs/reference/permissions.md");
    assert_eq!(page, expected, "the page is out of date: run this test with BATON_REGENERATE=1");
}

#[test]
fn permission_rules_follow_enum_order() {
    assert!(
        PERMISSION_RULES.iter().enumerate().all(|(at, row)| row.call as usize == at),
        "the table is not in the order of the enum"
    );
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn operator_calls_are_authorized_by_role_and_access_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let access = baton_model::parse::parse_access("access.yaml", ACCESS).expect("a valid access file");
        let define = LogCommand::DefineAccess { access };
        api.proposer.propose_own("", define).await.expect("the access rules are applied");
        let server = TlsTestServer::serve(directory.path(), api.clone()).await;
        let channels: Vec<Channel> = CALLERS.iter().map(|(name, role)| server.channel(name, role)).collect();
        let mut clients: Vec<TestOperatorClient> = channels.iter().cloned().map(TestOperatorClient::new).collect();
        let mut found = String::from("\n");
        for row in &PERMISSION_RULES {
            found.push_str(&format!("{:<31}", row.name));
            for (client, channel) in clients.iter_mut().zip(&channels) {
                let allowed = try_call(client, channel, row.call).await;
                found.push(match (allowed.contains(&true), allowed.contains(&false)) {
                    (true, false) => '+',
                    (false, true) => '-',
                    _ => '?',
                });
            }
            found.push('\n');
        }
        assert_eq!(found, EXPECTED_PERMISSIONS);
        let revoke = ActRequest { verb: "revoke".to_owned(), ..ActRequest::default() };
        let refused = TestOperatorClient::new(server.channel("vic", "viewer"))
            .act(revoke)
            .await
            .expect_err("a viewer may not revoke");
        assert!(refused.message().contains("requires admin"), "the error names the required role: {refused}");

        // This request names both a group and a run that belongs to another group. Permission for only one of the two
        // groups is not enough.
        let both = ActRequest {
            verb: "auto".to_owned(),
            group: "shop".to_owned(),
            run: "bank-9".to_owned(),
            ..Default::default()
        };
        for client in [4, 5] {
            assert!(is_refused(
                &clients[client].act(both.clone()).await.expect_err("one of the groups is not granted")
            ));
        }

        // Lists contain only what the operator may see.
        let mut visible = Vec::new();
        for client in [4, 5] {
            let client = &mut clients[client];
            let status = client.get(GetRequest { kind: "status".to_owned(), ..GetRequest::default() }).await;
            let status: SystemStatusView =
                serde_json::from_slice(&status.expect("a status").get_ref().json).expect("a document");
            let hosts = client.list(ListRequest { kind: "hosts".to_owned(), ..ListRequest::default() }).await;
            let hosts: Vec<HostView> =
                serde_json::from_slice(&hosts.expect("hosts").get_ref().json).expect("a document");
            visible.push((status.groups.len(), hosts.len()));
        }
        assert_eq!(visible, [(1, 2), (0, 0)]);

        // A person with two certificates cannot start a run with one and approve it with the other.
        let plan = api.make_plan(&plan_request("failover")).expect("a plan");
        let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
        api.proposer.propose(ChangeActor::Operator("otto".to_owned()), "", None, start).await.expect("the run starts");
        let approve = ActRequest { verb: "approve".to_owned(), run: "shop-1".to_owned(), ..ActRequest::default() };
        let mut codes = Vec::new();
        for name in ["olga", "anna"] {
            let refused = TestOperatorClient::new(server.channel(name, "approver"))
                .act(approve.clone())
                .await
                .expect_err("no step waits for approval");
            codes.push(from_status(&refused).expect("a fault").code);
        }
        assert_eq!(codes, ["BTN-0117", "BTN-0116"]);
    }
}
