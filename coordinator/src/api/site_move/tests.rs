//! Tests which groups a site move plans, blocks or excludes, and who may see and control it.

use std::path::Path;

use baton_engine::command::AutomaticFailoverAction;
use baton_planner::expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group};
use baton_proto::{act::DrillAction, v1::ShownPlan};

use super::*;
use crate::{
    api::views::tests::api,
    fixtures::{UNFENCED, read_one},
    triggers::scheduler::ScheduledSiteMovePlanner as _,
};

const STEPS: &str = "steps:\n  - { on: old.database, service.stop: { name: db } }\n  - role.transfer: {}\n";
const HOSTS: [&str; 6] = ["mail1", "mail2", "orders1", "orders2", "web1", "web2"];

fn group_file(name: &str) -> String {
    format!(
        "group: {name}
primary: e
members:
  e: {{ site: east, hosts: {{ database: {name}1 }} }}
  w: {{ site: west, hosts: {{ database: {name}2 }} }}
hosts: {{ {name}1: {{ address: 10.0.0.1 }}, {name}2: {{ address: 10.0.0.2 }} }}
runbooks: {{ switchover: planned.yaml, failover: forced.yaml }}
"
    )
}

/// Stores a group file, and first expands it if the CLI would.
async fn define(api: &OperatorApi, path: &str, text: &str) {
    let planned = format!("runbook: switchover\n{STEPS}");
    let forced = format!("runbook: failover\nkind: forced\n{STEPS}");
    let read_file = |file: &str| -> Result<String, String> {
        Ok(if file.ends_with("planned.yaml") { planned.clone() } else { forced.clone() })
    };
    let sources = ExpansionFileSources { read_file: &read_file, built_in: &[], level: NEWEST_LEVEL, stored: &[] };

    let (group, definition) = match expand_group(path, text, sources).expect("a valid file") {
        Some(expansion) => read_one(&expansion.files),
        None => {
            let files = [(path, text), ("planned.yaml", planned.as_str()), ("forced.yaml", forced.as_str())];
            read_one(&files.map(|(path, text)| (path.to_owned(), text.to_owned())))
        }
    };
    let command = LogCommand::DefineGroup { group: group.name, definition, as_before: None };
    api.proposer.propose_own("", command).await.expect("the group is defined");
}

/// Defines `web`, which depends on `orders`, and the unrelated `mail`.
async fn api_with_sites(directory: &Path, connected: &[&str]) -> OperatorApi {
    let api = api(directory, UNFENCED).await;
    api.proposer.raise_level().await.expect("the feature level is raised");
    for (name, keys) in [("mail", ""), ("orders", ""), ("web", "depends_on: [orders]\n")] {
        define(&api, &format!("{name}.yaml"), &format!("{}{keys}", group_file(name))).await;
    }
    for host in connected {
        api.sessions.open(&host.parse().expect("a name"), Default::default());
    }
    api
}

fn operator(name: &str) -> ChangeActor {
    ChangeActor::Operator(name.to_owned())
}

fn switchover() -> SitePlanRequest {
    SitePlanRequest { from: "east".to_owned(), to: "west".to_owned(), ..SitePlanRequest::default() }
}

fn moving_groups(site: &SitePlan) -> Vec<&str> {
    site.groups.iter().map(|group| group.plan.group.as_str()).collect()
}

#[tokio::test]
async fn switchover_is_refused_while_host_of_dependency_is_down() {
    let directory = tempfile::tempdir().expect("a directory");
    let connected = Vec::from_iter(HOSTS.into_iter().filter(|host| *host != "orders1"));
    let api = api_with_sites(directory.path(), &connected).await;

    let site = api.plan_site_move(&operator("ana"), &switchover()).expect("a plan");
    assert_eq!(moving_groups(&site), ["mail"]);
    let fault = api.plan_switchover(&operator("ana"), &switchover()).expect_err("orders is blocked");
    assert_eq!(fault.code, btn::SITE_MOVE_BLOCKED);
    assert!(fault.message.contains("orders1, which is not connected"), "{fault}");
}

#[tokio::test]
async fn unknown_site_blocks_its_group_with_file_and_line() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_sites(directory.path(), &HOSTS).await;

    // "let" causes an expansion, which changes the lines of the stored file.
    for keys in ["", "let: {}\n"] {
        for (site, written, line) in [("east", "eats", 4), ("east", "dc-1", 4), ("west", "wset", 5)] {
            let file = group_file("mail").replace(&format!("site: {site}"), &format!("site: {written}"));
            define(&api, "mail.yaml", &format!("{file}{keys}")).await;

            let fault = api.plan_switchover(&operator("ana"), &switchover()).expect_err("mail is blocked");
            assert!(fault.message.contains(&format!("mail.yaml:{line}:")), "{fault}");
            assert!(fault.message.contains(&format!("unknown site \"{written}\"")), "{fault}");
        }
    }

    let without_mail = SitePlanRequest { except: vec!["mail".to_owned()], ..switchover() };
    assert_eq!(api.plan_switchover(&operator("ana"), &without_mail).expect("a plan").runs.len(), 2);
}

#[tokio::test]
async fn site_failover_follows_database_that_is_already_failing_over() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_sites(directory.path(), &HOSTS).await;
    let request = PlanRequest { group: "orders".to_owned(), runbook: "failover".to_owned(), ..PlanRequest::default() };
    let plan = api.make_plan(&request).expect("a plan");
    let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    api.proposer.propose(operator("ana"), "", None, start).await.expect("the run starts");

    let site = api.plan_site_move(&operator("ana"), &SitePlanRequest { forced: true, ..switchover() }).expect("a plan");
    assert_eq!(moving_groups(&site), ["mail", "web"]);
    assert_eq!(Vec::from_iter(site.excluded.values().map(String::as_str)), ["orders-1 is already failing over to w"]);
    assert_eq!(Vec::from_iter(site.groups[1].dependencies.values().map(|member| member.as_str())), ["w"]);
}

#[tokio::test]
async fn previewed_site_move_is_scheduled_for_every_group() {
    for drill_stay_ms in [None, Some(1000)] {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api_with_sites(directory.path(), &HOSTS).await;
        let at_unix_ms = api.proposer.now().plus(TimeSpan::from_secs(3600)).0;
        let plan = SitePlanRequest { at_unix_ms, drill_stay_ms, ..switchover() };
        let runs = api.plan_switchover(&operator("ana"), &plan).expect("a plan").runs;
        let shown = runs
            .into_iter()
            .map(|run| (run.plan.group.to_string(), ShownPlan { digest: run.digest.0, ..ShownPlan::default() }));
        let request = SiteStartRequest { shown: shown.collect(), ..SiteStartRequest::default() };

        let scheduled = api.schedule_site_move(&operator("ana"), &plan, &request).await.expect("the move is scheduled");
        assert_eq!(serde_json::from_slice::<Vec<serde_json::Value>>(&scheduled).expect("a list").len(), 3);
    }
}

#[tokio::test]
async fn drill_is_refused_while_dependent_has_scheduled_run() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_sites(directory.path(), &HOSTS).await;
    let drills = "windows: { noon: { from: '12:00', to: '12:01', time_zone: UTC } }\n\
                  drills: { every: 90d, window: noon, stay: 1s }\n";
    define(&api, "orders.yaml", &format!("{}{drills}", group_file("orders"))).await;
    let at = api.proposer.now().plus(TimeSpan::from_secs(3600));
    let request = PlanRequest {
        group: "web".to_owned(),
        runbook: "switchover".to_owned(),
        at_unix_ms: at.0,
        ..PlanRequest::default()
    };
    let plan = Box::new(api.make_plan(&request).expect("a plan"));
    let schedule = LogCommand::BookRun { at, inputs: Default::default(), plan };
    api.proposer.propose(operator("ana"), "", None, schedule).await.expect("the run is scheduled");

    let drill = api.drill_command(&operator("ana"), "", "orders", DrillAction::Start { shown: None }).await;

    let refused = drill.expect_err("web could not move back");
    assert!(refused.message().contains("web already has a scheduled run"), "{refused}");
}

#[tokio::test]
async fn paused_automatic_failover_blocks_site_drill() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_sites(directory.path(), &HOSTS).await;
    let pause =
        LogCommand::SetAutomatic { group: "mail".parse().expect("a name"), word: AutomaticFailoverAction::Pause };
    api.proposer.propose(operator("ana"), "work", None, pause).await.expect("automatic failover is paused");

    let drill = SitePlanRequest { drill_stay_ms: Some(1000), ..switchover() };
    let preview = api.preview_site_move(&operator("ana"), &drill, false).await.expect("a preview");

    let (_, fault) = preview.blocked.iter().find(|(name, _)| name.as_str() == "mail").expect("mail is blocked");
    assert!(fault.message.contains("paused by ana: work"), "{fault}");
}

async fn api_with_access_file(directory: &Path) -> OperatorApi {
    let api = api_with_sites(directory, &HOSTS).await;
    let text = "access: { team: { role: operator, groups: [mail] }, ci: { role: operator, runbooks: [failover] } }\n";
    let access = baton_model::parse::parse_access("access.yaml", text).expect("a valid access file");
    api.proposer.propose_own("", LogCommand::DefineAccess { access }).await.expect("the access rules are applied");
    api
}

#[tokio::test]
async fn site_move_needs_permission_for_each_runbook() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_access_file(directory.path()).await;

    let request = SiteStartRequest { plan: Some(switchover()), ..SiteStartRequest::default() };
    let refused = api.start_site_move(&operator("ci"), &request).await.expect_err("ci may only fail over");
    assert!(refused.message().contains("does not grant runbook switchover"), "{refused}");
}

#[tokio::test]
async fn site_move_neither_shows_nor_aborts_hidden_groups() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_access_file(directory.path()).await;
    let team = operator("team");

    let preview = api.preview_site_move(&team, &switchover(), false).await.expect("a preview");
    let preview = serde_json::to_string(&preview).expect("a document");
    assert!(preview.contains("hides from you") && !preview.contains("orders"), "{preview}");

    let start = api.plan_switchover(&operator("ana"), &switchover()).expect("a plan");
    api.proposer
        .propose(operator("ana"), "", None, LogCommand::StartSiteMove { start })
        .await
        .expect("the move starts");
    let shown = api.site_move(&team, &"site/east-1".parse().expect("an id")).expect("a view");
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains("mail-1") && !shown.contains("orders"), "{shown}");

    let abort = ActRequest {
        verb: "abort".to_owned(),
        run: "site/east-1".to_owned(),
        reason: "a test".to_owned(),
        ..ActRequest::default()
    };
    let refused = api.control_site_move(&team, abort).await.expect_err("team lacks two of the groups");
    assert_eq!(fault_of(&refused).code, "BTN-0224");
}
