//! Tests the Persistent Chat runbooks: the steps before the point of no return, and the length of the outage.

use std::collections::BTreeMap;

use baton_model::{
    expression::{Expression, TemplateRenderer},
    plan::{ExecutionPlan, PlanStep, StepCondition, StepFailurePolicy, StepOperation},
};
use serde_json::{Value, json};

use crate::{example::ProductExample, find_step, task_hosts};

fn example() -> ProductExample {
    ProductExample::read("persistent-chat", "example.yaml")
}

fn plan_shipped(runbook: &str, group: &ProductExample) -> ExecutionPlan {
    let primary = if runbook == "failover" { "atlanta" } else { "dallas" };
    group.plan(runbook, primary, &[]).unwrap_or_else(|fault| panic!("{fault}"))
}

fn parameters(step: &PlanStep) -> &Value {
    step.tasks().first().map_or(&Value::Null, |task| &task.params)
}

/// Returns the index of the first step that runs the named PowerShell cmdlet or Baton action.
fn step_position(plan: &ExecutionPlan, name: &str) -> usize {
    let is_match =
        |step: &PlanStep| step.tasks().iter().any(|task| task.action == name || task.params["run"]["cmdlet"] == name);
    plan.steps().position(is_match).unwrap_or_else(|| panic!("no step does {name}"))
}

/// The runbook checks two things before it changes anything. The topology store must be available, because it may have
/// been at the site that was lost. And the names that the PowerShell management shell reports must match the group
/// file.
#[test]
fn topology_check_and_confirmations_run_before_first_change() {
    for (runbook, first_change) in [("failover", "mssql.log_shipping.remove"), ("failback", "mssql.backup")] {
        let plan = plan_shipped(runbook, &example());
        assert!(step_position(&plan, "Get-CsPersistentChatState") < step_position(&plan, first_change), "{runbook}");
        let confirmations =
            plan.steps().enumerate().filter(|(_, step)| matches!(step.work, StepOperation::Confirm { .. }));
        let last = confirmations.map(|(at, _)| at).max().expect("the plan has a confirmation step");
        assert!(last < step_position(&plan, first_change), "{runbook}: no confirmation may follow the first change");
    }
}

/// The site that was cut off may still consider itself active, so the failback queries the Persistent Chat pool's state
/// at both sites.
#[test]
fn failback_checks_pool_state_at_both_sites() {
    let plan = plan_shipped("failback", &example());
    let step = plan.steps().nth(step_position(&plan, "Get-CsPersistentChatState")).expect("the step exists");
    assert_eq!(task_hosts(step), ["dal-tools.litwareinc.com", "atl-tools.litwareinc.com"]);
    assert!(step.tasks().iter().all(|task| task.params["run"] == task.params["get"]), "it changes nothing");
}

#[test]
fn only_essential_steps_run_while_persistent_chat_is_down() {
    let plan = plan_shipped("failover", &example());
    let mirror = step_position(&plan, "Install-CsMirrorDatabase");
    assert!(step_position(&plan, "Set-CsPersistentChatActiveServer") < mirror, "the mirror may take an hour, and fail");
    assert_eq!(plan.steps().nth(mirror).map(|step| step.on_failure), Some(StepFailurePolicy::Continue));

    let plan = plan_shipped("failback", &example());
    let steps: Vec<&PlanStep> = plan.steps().collect();
    let sets = |step: &&PlanStep| parameters(step)["run"]["cmdlet"] == "Set-CsPersistentChatActiveServer";
    let outage = steps.iter().skip_while(|step| !sets(step)).skip(1).take_while(|step| !sets(step));
    let works: Vec<(&str, &Value)> = outage
        .filter_map(|step| step.tasks().first())
        .map(|task| (task.action.as_str(), &task.params["kind"]))
        .collect();
    let null = &Value::Null;
    assert_eq!(works, [("mssql.backup", &json!("tail")), ("mssql.restore", null), ("exec.powershell", null)]);
}

/// If no SQL Server instance name is passed, the PowerShell cmdlets use the default instance.
#[test]
fn sql_instance_name_is_passed_only_when_configured() {
    let named = example().with_var("sql_instance: RTC");
    for (runbook, cmdlet) in [
        ("failover", "Install-CsMirrorDatabase"),
        ("failback", "Install-CsMirrorDatabase"),
        ("failback", "Uninstall-CsMirrorDatabase"),
    ] {
        let instance = |plan: &ExecutionPlan| {
            let step = plan.steps().nth(step_position(plan, cmdlet)).expect("the step exists");
            parameters(step)["run"]["parameters"].get("SqlInstanceName").cloned()
        };
        assert_eq!(instance(&plan_shipped(runbook, &example())), None, "{runbook}");
        assert_eq!(instance(&plan_shipped(runbook, &named)), Some(json!("RTC")), "{runbook}");
    }
}

/// The `DatabaseType` values that `Get-CsDatabaseMirrorState` accepts differ between product versions, so the runbooks
/// omit that parameter.
#[test]
fn mirror_state_query_omits_version_specific_database_type() {
    for runbook in ["failover", "failback"] {
        let plan = plan_shipped(runbook, &example());
        let gets = plan.steps().map(|step| &parameters(step)["get"]);
        let queried: Vec<&Value> = gets.filter(|get| get["cmdlet"] == "Get-CsDatabaseMirrorState").collect();
        assert!(!queried.is_empty(), "{runbook}");
        assert!(queried.iter().all(|get| get["parameters"].get("DatabaseType").is_none()), "{runbook}: {queried:?}");
    }
}

#[test]
fn failover_without_mirrors_skips_mirror_steps() {
    let without =
        example().replace(" mirror: atl-sql-2.litwareinc.com,", "").replace(" mirror: dal-sql-2.litwareinc.com,", "");
    let plan = plan_shipped("failover", &without);
    let tried: Vec<&Vec<String>> = plan
        .steps()
        .filter_map(|step| match &step.work {
            StepOperation::ProveUnreachable { endpoints, .. } => Some(endpoints),
            _ => None,
        })
        .collect();
    assert_eq!(
        tried,
        [&vec!["10.1.0.21:5041".to_owned(), "10.1.0.22:5041".to_owned()], &vec!["10.1.0.11:1433".to_owned()]]
    );
    let mirror = plan
        .steps()
        .find(|step| step.name.starts_with("Mirror the new primary"))
        .expect("the plan has the mirror step");
    assert!(matches!(mirror.condition, StepCondition::Never(_)), "{:?}", mirror.condition);
}

/// The failback's prechecks must detect leftovers at the site that had failed. For example, SQL Server cannot restore a
/// database that is still mirrored (error 3104). A wrong log shipping directory must also be found before the primary
/// role moves.
#[test]
fn failback_prechecks_detect_leftover_state_at_previously_failed_site() {
    let plan = plan_shipped("failback", &example());
    let prechecks = plan.steps().filter(|step| step.id.is_precheck());
    let remedies: Vec<&str> = prechecks.filter_map(|step| Some(step.refusal.as_ref()?.remedy.as_str())).collect();
    let [mirror, login, mirroring, unsaved, attempt, shipping, agent, ..] = remedies[..] else {
        panic!("{remedies:?}")
    };
    assert!(mirror.contains("Invoke-CsDatabaseFailover"), "{mirror}");
    assert!(login.contains("sysadmin"), "{login}");
    assert!(mirroring.contains("ALTER DATABASE mgc SET PARTNER OFF on atl-sql-1.litwareinc.com"), "{mirroring}");
    assert!(unsaved.contains("-i discard_old_database=true --accept-data-loss=persistent-chat"), "{unsaved}");
    assert!(attempt.contains("-i attempt=2"), "{attempt}");
    assert!(shipping.contains("backup_directory of atl-sql-1.litwareinc.com"), "{shipping}");
    assert!(agent.contains("SQL Server Agent"), "{agent}");
}

/// SQL Server's log shipping procedures require the sysadmin role. They run only after the operator has confirmed, so
/// the login is checked before the run starts.
#[test]
fn non_sysadmin_login_is_rejected_before_run_starts() {
    let (atlanta, dallas) = ("atl-sql-1.litwareinc.com", "dal-sql-1.litwareinc.com");
    for (runbook, hosts) in [("failover", vec![dallas]), ("failback", vec![dallas, atlanta])] {
        let plan = plan_shipped(runbook, &example());
        let asks =
            |step: &&PlanStep| parameters(step)["sql"].as_str().is_some_and(|sql| sql.contains("IS_SRVROLEMEMBER"));
        let step = plan.steps().find(asks).expect("the plan checks for sysadmin");
        assert_eq!(task_hosts(step), hosts, "{runbook}");
        assert!(step.refusal.is_some(), "{runbook}");
    }
}

/// A reinstalled server has no `mgc` database. Trying to terminate connections to the missing database would halt the
/// failback.
#[test]
fn failback_terminates_connections_only_if_old_database_exists() {
    let plan = plan_shipped("failback", &example());
    let step = find_step(&plan, "Close all connections to the old mgc");
    let StepCondition::Deferred(when) = &step.condition else { panic!("{:?}", step.condition) };
    let when = Expression::parse(when).expect("an expression");
    for (found, is_done) in [
        (json!({ "rows": [{ "name": "master" }, { "name": "mgc" }] }), true),
        (json!({ "rows": [{ "name": "master" }] }), false),
        // A null result means that an operator skipped the query step.
        (Value::Null, true),
    ] {
        let mut scope = plan.scope.clone();
        scope.insert("there".to_owned(), found.clone());
        assert_eq!(when.evaluate(&scope), Ok(json!(is_done)), "{found}");
    }
}

/// The prefix of the pool name is configurable, because the vendor's failover guide and its cmdlet reference disagree
/// on the format.
#[test]
fn configured_pool_prefix_is_added_to_powershell_identity_parameter() {
    let named = example().with_var("pool_prefix: 'PersistentChatServer:'");
    for runbook in ["failover", "failback"] {
        let plan = plan_shipped(runbook, &named);
        let gets = plan.steps().map(|step| &parameters(step)["get"]);
        let states = gets.filter(|get| get["cmdlet"] == "Get-CsPersistentChatState");
        let pools: Vec<&Value> = states.map(|get| &get["parameters"]["Identity"]).collect();
        assert!(pools.len() >= 2, "{runbook}");
        assert!(pools.iter().all(|pool| **pool == "PersistentChatServer:atl-cs-001.litwareinc.com"), "{pools:?}");
    }
}

/// The target site may be lost again during the failback. The rollback must restore the list of active chat servers
/// without running any command at that site. Otherwise Persistent Chat would stay down.
#[test]
fn failback_rollback_needs_no_agent_at_target_site() {
    let plan = plan_shipped("failback", &example());
    let undone: Vec<&str> = plan.steps().flat_map(|step| &step.undo).map(|task| task.host.as_str()).collect();
    assert_eq!(undone, ["dal-sql-1.litwareinc.com", "dal-tools.litwareinc.com", "dal-sql-1.litwareinc.com"]);
}

/// Renders the parameters of the undo task that runs `action`, as if an earlier step had stored `value` in the variable
/// `name`.
fn undo_params(plan: &ExecutionPlan, action: &str, name: &str, value: Value) -> Value {
    let undo = plan
        .steps()
        .flat_map(|step| &step.undo)
        .find(|task| task.action == action)
        .expect("the plan has the undo task");
    let mut scope = plan.scope.clone();
    scope.insert(name.to_owned(), value);
    let host = BTreeMap::from([("host".to_owned(), scope["hosts"][undo.host.as_str()].clone())]);
    TemplateRenderer::new(&scope).render(&undo.params, &host).expect("a value")
}

/// The group file may differ from the actual log shipping settings. A rollback that used the group file would fail or
/// restore the wrong settings.
#[test]
fn failover_rollback_restores_previous_log_shipping_settings() {
    let plan = plan_shipped("failover", &example());
    let again = |state: Value| {
        let params = undo_params(&plan, "mssql.log_shipping.secondary", "state", state);
        ["primary_server", "source", "destination", "retention"].map(|key| params[key].clone())
    };
    let found = json!({ "primary_server": "ATL", "primary_database": "mgc", "source": "/s", "destination": "/d", "retention_minutes": 1440 });
    assert_eq!(again(json!({ "shipping": found })), ["ATL", "/s", "/d", "1440m"].map(|text| json!(text)));
    let by_file = ["ATL-SQL-1", r"\\files.litwareinc.com\logshipping\mgc", r"D:\LogShipping\mgc", "72h"];
    assert_eq!(again(json!({ "shipping": null })), by_file.map(|text| json!(text)));
    assert_eq!(again(Value::Null), by_file.map(|text| json!(text)));
}

/// An operator may have activated only some of the site's servers during the failover, so the rollback must restore
/// that selection.
#[test]
fn failback_rollback_restores_previous_active_servers() {
    let plan = plan_shipped("failback", &example());
    let again = |active: Value| {
        let params = undo_params(&plan, "exec.powershell", "active", active);
        params["run"]["parameters"]["ActiveServers"].clone()
    };
    let all = json!(["dal-chat-1.litwareinc.com", "dal-chat-2.litwareinc.com"]);
    let chosen = json!(["dal-chat-2.litwareinc.com"]);
    assert_eq!(again(json!({ "ActiveServers": chosen })), chosen);
    // Some versions do not report the active servers.
    for unknown in [Value::Null, json!({}), json!({ "ActiveServers": null })] {
        assert_eq!(again(unknown), all);
    }
}
