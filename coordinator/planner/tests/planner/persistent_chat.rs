//! Plans of the runbooks for Persistent Chat: what comes before the point of no return, and for how
//! long users are without chat.

use std::{collections::BTreeMap, fs, path::Path};

use baton_model::{
    expression::{Expression, Renderer},
    parse::{parse_group, parse_runbook},
    plan::{Condition, OnFailure, Plan, Step, Work},
};
use baton_planner::{Request, Situation, plan};
use serde_json::{Value, json};

use crate::{request, situation};

fn shipped(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks/persistent-chat").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The plan for the shipped group, after `change` of its text.
fn planned(runbook: &str, change: impl Fn(String) -> String) -> Plan {
    let group =
        parse_group("group.yaml", &change(shipped("group.yaml"))).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let runbook = parse_runbook(runbook, &shipped(runbook)).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let primary = if runbook.name.as_str() == "failover" { "atlanta" } else { "dallas" };
    let primary = primary.parse().expect("a name");
    let situation = Situation { primary, standings: BTreeMap::new(), facts: BTreeMap::new(), ..situation() };
    let request = Request { runbook: runbook.name.clone(), inputs: BTreeMap::new(), ..request() };
    plan(&group, &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{fault}"))
}

fn parameters(step: &Step) -> &Value {
    match &step.work {
        Work::Act { tasks } if !tasks.is_empty() => &tasks[0].params,
        _ => &Value::Null,
    }
}

/// The position of the step that runs this cmdlet or action.
fn place(plan: &Plan, what: &str) -> usize {
    let is_it = |step: &Step| match &step.work {
        Work::Act { tasks } => tasks.iter().any(|task| task.action == what || task.params["run"]["cmdlet"] == what),
        _ => false,
    };
    plan.steps().position(is_it).unwrap_or_else(|| panic!("no step does {what}"))
}

/// The store of the topology may have been in the lost site, and the shell may know other names.
/// Both can be checked without risk.
#[test]
fn the_shell_and_the_store_are_asked_before_anything_is_changed() {
    for (runbook, first_change) in [("failover.yaml", "mssql.log_shipping.remove"), ("failback.yaml", "mssql.backup")] {
        let plan = planned(runbook, |text| text);
        assert!(place(&plan, "Get-CsPersistentChatState") < place(&plan, first_change), "{runbook}");
        let questions = plan.steps().enumerate().filter(|(_, step)| matches!(step.work, Work::Confirm { .. }));
        let last = questions.map(|(at, _)| at).max().expect("a person is asked something");
        assert!(last < place(&plan, first_change), "{runbook}: nobody waits in the middle for a person who has left");
    }
}

/// The site that was cut off may still consider itself the active one.
#[test]
fn both_sites_must_know_that_the_pool_is_failed_over_before_it_goes_home() {
    let plan = planned("failback.yaml", |text| text);
    let step = plan.steps().nth(place(&plan, "Get-CsPersistentChatState")).expect("it was found");
    let Work::Act { tasks } = &step.work else { panic!("{}", step.name) };
    let asked: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
    assert_eq!(asked, ["dal-tools.litwareinc.com", "atl-tools.litwareinc.com"]);
    assert!(tasks.iter().all(|task| task.params["run"] == task.params["get"]), "it changes nothing");
}

#[test]
fn users_are_without_their_chat_for_no_longer_than_it_takes() {
    let plan = planned("failover.yaml", |text| text);
    let mirror = place(&plan, "Install-CsMirrorDatabase");
    assert!(place(&plan, "Set-CsPersistentChatActiveServer") < mirror, "the mirror may take an hour, and fail");
    assert_eq!(plan.steps().nth(mirror).map(|step| step.on_failure), Some(OnFailure::Continue));

    let plan = planned("failback.yaml", |text| text);
    let steps: Vec<&Step> = plan.steps().collect();
    let sets = |step: &&Step| parameters(step)["run"]["cmdlet"] == "Set-CsPersistentChatActiveServer";
    let outage = steps.iter().skip_while(|step| !sets(step)).skip(1).take_while(|step| !sets(step));
    let works: Vec<(&str, &Value)> = outage
        .filter_map(|step| match &step.work {
            Work::Act { tasks } => Some((tasks[0].action.as_str(), &tasks[0].params["kind"])),
            _ => None,
        })
        .collect();
    let null = &Value::Null;
    assert_eq!(works, [("mssql.backup", &json!("tail")), ("mssql.restore", null), ("exec.powershell", null)]);
}

/// Without an instance name the cmdlets use the default instance.
#[test]
fn a_named_instance_is_named_to_the_cmdlets_and_no_other_is() {
    let named = |text: String| text.replace("\nvars:\n", "\nvars:\n  sql_instance: RTC\n");
    for (runbook, cmdlet) in [
        ("failover.yaml", "Install-CsMirrorDatabase"),
        ("failback.yaml", "Install-CsMirrorDatabase"),
        ("failback.yaml", "Uninstall-CsMirrorDatabase"),
    ] {
        let instance = |plan: &Plan| {
            let step = plan.steps().nth(place(plan, cmdlet)).expect("it was found");
            parameters(step)["run"]["parameters"].get("SqlInstanceName").cloned()
        };
        assert_eq!(instance(&planned(runbook, |text| text)), None, "{runbook}");
        assert_eq!(instance(&planned(runbook, named)), Some(json!("RTC")), "{runbook}");
    }
}

/// The types that `Get-CsDatabaseMirrorState` accepts differ between versions.
#[test]
fn mirrors_are_asked_for_in_words_that_every_version_knows() {
    for runbook in ["failover.yaml", "failback.yaml"] {
        let plan = planned(runbook, |text| text);
        let gets = plan.steps().map(|step| &parameters(step)["get"]);
        let asked: Vec<&Value> = gets.filter(|get| get["cmdlet"] == "Get-CsDatabaseMirrorState").collect();
        assert!(!asked.is_empty(), "{runbook}");
        assert!(asked.iter().all(|get| get["parameters"].get("DatabaseType").is_none()), "{runbook}: {asked:?}");
    }
}

#[test]
fn a_site_without_mirrors_is_asked_for_none() {
    let without = |text: String| {
        let others = text.lines().filter(|line| !line.trim_start().starts_with("mirror: "));
        others.map(|line| format!("{line}\n")).collect::<String>()
    };
    let plan = planned("failover.yaml", without);
    let tried: Vec<&Vec<String>> = plan
        .steps()
        .filter_map(|step| match &step.work {
            Work::ProveUnreachable { endpoints, .. } => Some(endpoints),
            _ => None,
        })
        .collect();
    assert_eq!(
        tried,
        [&vec!["10.1.0.21:5041".to_owned(), "10.1.0.22:5041".to_owned()], &vec!["10.1.0.11:1433".to_owned()]]
    );
    let mirror = plan.steps().find(|step| step.name.starts_with("Mirror the new primary")).expect("it is a step");
    assert!(matches!(mirror.condition, Condition::Never(_)), "{:?}", mirror.condition);
}

/// A mirrored database cannot be restored (3104). If log shipping writes elsewhere, it is refused
/// after the role has moved.
#[test]
fn what_a_lost_site_still_has_is_asked_before_a_failback_changes_anything() {
    let plan = planned("failback.yaml", |text| text);
    let prechecks = plan.steps().filter(|step| step.id.is_precheck());
    let remedies: Vec<&str> = prechecks.filter_map(|step| Some(step.refusal.as_ref()?.remedy.as_str())).collect();
    let [login, mirroring, unsaved, attempt, shipping, agent] = remedies[..] else { panic!("{remedies:?}") };
    assert!(login.contains("sysadmin"), "{login}");
    assert!(mirroring.contains("ALTER DATABASE mgc SET PARTNER OFF on atl-sql-1.litwareinc.com"), "{mirroring}");
    assert!(unsaved.contains("-i discard_old_database=true --accept-data-loss=persistent-chat"), "{unsaved}");
    assert!(attempt.contains("-i attempt=2"), "{attempt}");
    assert!(shipping.contains("backup_directory of atl-sql-1.litwareinc.com"), "{shipping}");
    assert!(agent.contains("SQL Server Agent"), "{agent}");
}

/// The procedures of log shipping refuse every other login, and they come after a person was asked.
#[test]
fn a_login_that_may_not_change_log_shipping_begins_no_run() {
    let (atlanta, dallas) = ("atl-sql-1.litwareinc.com", "dal-sql-1.litwareinc.com");
    for (runbook, hosts) in [("failover.yaml", vec![dallas]), ("failback.yaml", vec![dallas, atlanta])] {
        let plan = planned(runbook, |text| text);
        let asks = |step: &&Step| parameters(step)["sql"].as_str().is_some_and(|sql| sql.contains("IS_SRVROLEMEMBER"));
        let step = plan.steps().find(asks).expect("it is asked");
        let Work::Act { tasks } = &step.work else { panic!("{}", step.name) };
        let asked: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
        assert_eq!(asked, hosts, "{runbook}");
        assert!(step.refusal.is_some(), "{runbook}");
    }
}

/// A server that was installed anew has no mgc, and the failback would halt at its connections.
#[test]
fn connections_to_an_old_mgc_are_ended_only_where_there_is_one() {
    let plan = planned("failback.yaml", |text| text);
    let step = plan.steps().find(|step| step.name == "End all connections to the old mgc").expect("it is a step");
    let Condition::Deferred(when) = &step.condition else { panic!("{:?}", step.condition) };
    let when = Expression::parse(when).expect("an expression");
    for (found, is_done) in [
        (json!({ "rows": [{ "name": "master" }, { "name": "mgc" }] }), true),
        (json!({ "rows": [{ "name": "master" }] }), false),
        // Somebody has skipped the question.
        (Value::Null, true),
    ] {
        let mut scope = plan.scope.clone();
        scope.insert("there".to_owned(), found.clone());
        assert_eq!(when.evaluate(&scope), Ok(json!(is_done)), "{found}");
    }
}

/// The procedure's page and the cmdlets' own pages name the pool differently.
#[test]
fn a_group_says_how_its_cmdlets_name_the_pool() {
    let named = |text: String| text.replace("\nvars:\n", "\nvars:\n  pool_prefix: 'PersistentChatServer:'\n");
    for runbook in ["failover.yaml", "failback.yaml"] {
        let plan = planned(runbook, named);
        let gets = plan.steps().map(|step| &parameters(step)["get"]);
        let states = gets.filter(|get| get["cmdlet"] == "Get-CsPersistentChatState");
        let pools: Vec<&Value> = states.map(|get| &get["parameters"]["Identity"]).collect();
        assert!(pools.len() >= 2, "{runbook}");
        assert!(pools.iter().all(|pool| **pool == "PersistentChatServer:atl-cs-001.litwareinc.com"), "{pools:?}");
    }
}

/// The site that takes over again may be lost once more. Users would stay without chat if its shell
/// had to set the active servers.
#[test]
fn an_abort_of_a_failback_needs_nobody_at_the_site_that_takes_over() {
    let plan = planned("failback.yaml", |text| text);
    let undone: Vec<&str> = plan.steps().flat_map(|step| &step.undo).map(|task| task.host.as_str()).collect();
    assert_eq!(undone, ["dal-tools.litwareinc.com", "dal-sql-1.litwareinc.com"]);
}

/// The parameters of the undo action of this name, once a step has found `value` under `name`.
fn undone(plan: &Plan, action: &str, name: &str, value: Value) -> Value {
    let undo = plan.steps().flat_map(|step| &step.undo).find(|task| task.action == action).expect("it is undone");
    let mut scope = plan.scope.clone();
    scope.insert(name.to_owned(), value);
    let host = BTreeMap::from([("host".to_owned(), scope["hosts"][undo.host.as_str()].clone())]);
    Renderer::new(&scope).render(&undo.params, &host).expect("a value")
}

/// The group file may say otherwise, and then log shipping would be refused or come back changed.
#[test]
fn an_aborted_failover_ships_logs_as_before() {
    let plan = planned("failover.yaml", |text| text);
    let again = |state: Value| {
        let params = undone(&plan, "mssql.log_shipping.secondary", "state", state);
        ["primary_server", "source", "destination", "retention"].map(|key| params[key].clone())
    };
    let found = json!({ "primary_server": "ATL", "primary_database": "mgc", "source": "/s", "destination": "/d", "retention_minutes": 1440 });
    assert_eq!(again(json!({ "shipping": found })), ["ATL", "/s", "/d", "1440m"].map(|text| json!(text)));
    let by_file = ["ATL-SQL-1", r"\\files.litwareinc.com\logshipping\mgc", r"D:\LogShipping\mgc", "72h"];
    assert_eq!(again(json!({ "shipping": null })), by_file.map(|text| json!(text)));
    assert_eq!(again(Value::Null), by_file.map(|text| json!(text)));
}

/// An operator may have chosen some of the site's servers for the failover.
#[test]
fn an_aborted_failback_makes_the_same_servers_active_again() {
    let plan = planned("failback.yaml", |text| text);
    let again = |active: Value| {
        let params = undone(&plan, "exec.powershell", "active", active);
        params["run"]["parameters"]["ActiveServers"].clone()
    };
    let all = json!(["dal-chat-1.litwareinc.com", "dal-chat-2.litwareinc.com"]);
    let chosen = json!(["dal-chat-2.litwareinc.com"]);
    assert_eq!(again(json!({ "ActiveServers": chosen })), chosen);
    // Some versions do not show them.
    for unknown in [Value::Null, json!({}), json!({ "ActiveServers": null })] {
        assert_eq!(again(unknown), all);
    }
}
