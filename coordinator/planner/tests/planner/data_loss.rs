//! Tests plans that can lose data, and which hosts are queried for their replication status.

use std::collections::BTreeMap;

use baton_model::{
    group::Group,
    parse::{parse_group, parse_runbook},
    plan::ExecutionPlan,
};
use baton_planner::{PlanRequest, plan, sample};
use serde_json::{Value, json};

use crate::{group_state, request};

const GROUP: &str = "group: pom
members:
  db1: { hosts: { database: pomdb1 } }
  db2: { hosts: { database: pomdb2 } }
  db3: { hosts: { database: pomdb3 } }
primary: db1
hosts:
  pomdb1: { address: 10.0.0.1, vars: { connection: sql1 } }
  pomdb2: { address: 10.0.0.2, vars: { connection: sql2 } }
  pomdb3: { address: 10.0.0.3 }
vars: { ag: POM_AG }
connections:
  sql1: { kind: sqlserver, host: \"${host.address}\", database: master, user: baton }
  sql2: { kind: sqlserver, host: \"${host.address}\", database: master, user: baton }
samples:
  ag: { on: database, every: 5s, action: { mssql.ag.sample: { group: \"${vars.ag}\", connection: \"${host.vars.connection}\", replicas: [sql1] } } }
  service: { on: database, action: { service.running: { name: SQL } } }
";

fn parse_test_group() -> Group {
    parse_group("pom.yaml", GROUP).unwrap_or_else(|faults| panic!("{faults:#?}"))
}

fn forced_plan(condition: &str, accepted: bool) -> ExecutionPlan {
    let text = format!(
        "runbook: move\nkind: forced\nsteps:\n  - on: new.database\n    when: {condition}\n    \
         mssql.ag.force_failover: {{ group: \"${{vars.ag}}\", connection: sql2, accept_data_loss: \"${{accepted_data_loss}}\" }}\n  \
         - role.transfer: {{}}\n"
    );
    let runbook = parse_runbook("move.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let request = PlanRequest { inputs: BTreeMap::new(), accepted_data_loss: accepted, ..request() };
    plan(&parse_test_group(), &runbook, &group_state(), &request).unwrap_or_else(|fault| panic!("{fault}"))
}

fn params(plan: &ExecutionPlan) -> Vec<&Value> {
    plan.tasks().map(|task| &task.params["accept_data_loss"]).collect()
}

#[test]
fn plan_tells_step_whether_operator_accepted_data_loss() {
    let (without, with) = (forced_plan("true", false), forced_plan("true", true));
    assert!(without.loses_data && with.loses_data);
    assert_eq!((params(&without), params(&with)), (vec![&json!(false)], vec![&json!(true)]));
    assert_ne!(without.digest(), with.digest(), "accepting data loss changes the plan digest");
    let never = forced_plan("false", true);
    assert!(!never.loses_data, "a step that does not run loses nothing");
    let written = serde_json::to_value(&never).expect("json");
    assert_eq!(written.get("loses_data"), None, "plans without data loss serialize as before");
}

#[test]
fn data_loss_estimate_compares_old_primary_with_promoted_hosts() {
    let plan = forced_plan("true", true);
    let failover_hosts = sample::data_loss_hosts_for_plan(&parse_test_group(), &plan);
    let names = |hosts: &std::collections::BTreeSet<baton_model::ids::HostName>| {
        hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    assert_eq!((names(&failover_hosts.old), names(&failover_hosts.target)), ("pomdb1".to_owned(), "pomdb2".to_owned()));
    // The estimate uses only the availability group status sample (`ag`), because the `service` sample reports no log
    // position.
    assert_eq!(failover_hosts.sampled_hosts.keys().map(|name| name.as_str()).collect::<Vec<_>>(), ["ag"]);
    assert_eq!(failover_hosts.sampled_hosts["ag"].len(), 3);
    // If the group defines no status samples, the data-loss estimate uses the new primary's hosts as its target.
    let mut elsewhere = parse_test_group();
    elsewhere.samples.clear();
    assert_eq!(names(&sample::data_loss_hosts_for_plan(&elsewhere, &plan).target), "pomdb2");
}

/// If an unrelated PostgreSQL server were included in the data-loss estimate, its unknown status would make the whole
/// estimate unknown.
#[test]
fn data_loss_estimate_excludes_unrelated_postgresql_server() {
    let asked = |on: &str| {
        let text = GROUP.replace("database: pomdb3", "database: pomdb3, reports: pomdb3")
            + &format!("  other: {{ on: {on}, action: {{ pg.state: {{ server: 15/main }} }} }}\n");
        let group = parse_group("pom.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
        sample::data_loss_hosts_for_plan(&group, &forced_plan("true", true)).sampled_hosts.len()
    };
    assert_eq!((asked("reports"), asked("database")), (1, 2));
}

#[test]
fn configuration_drift_queries_use_each_hosts_own_variables() {
    let alike = "alike: { logins: { on: database, every: 6h, action: \
                 { sql.query: { connection: \"${host.vars.connection}\", sql: SELECT name FROM sys.server_principals } } } }\n";
    let group = parse_group("pom.yaml", &format!("{GROUP}{alike}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let queries = sample::comparison_queries(&group, &group_state());
    let asked = |number: usize| queries[number].action.as_ref().map(|asked| asked.params["connection"]["host"].clone());
    assert_eq!((queries.len(), queries[0].every.to_string().as_str()), (3, "6h"));
    assert_eq!((asked(0), asked(1)), (Ok(json!("10.0.0.1")), Ok(json!("10.0.0.2"))));
    let error = asked(2).expect_err("it has no connection").to_string();
    assert!(
        error.starts_with("BTN-0174 cannot build the query for comparison logins of group pom on pomdb3:"),
        "{error}"
    );
}

#[test]
fn status_sample_queries_use_each_hosts_own_variables() {
    let queries = sample::sample_queries(&parse_test_group(), &group_state());
    let lines: Vec<String> = queries
        .iter()
        .map(|query| match &query.action {
            Ok(asked) => format!("{} {} {} {}", query.host, query.every, asked.action, asked.params),
            Err(fault) => format!("{} {fault}", query.host),
        })
        .collect();
    let connection =
        |host: &str| json!({ "kind": "sqlserver", "host": host, "database": "master", "user": "baton" }).to_string();
    assert_eq!(queries.len(), 6);
    for (number, host) in ["10.0.0.1", "10.0.0.2"].into_iter().enumerate() {
        assert!(
            lines[number].contains(&format!("5s mssql.ag.sample {{\"connection\":{}", connection(host))),
            "{}",
            lines[number]
        );
        assert!(lines[number].contains("\"group\":\"POM_AG\""), "{}", lines[number]);
        // A connection name under `replicas` is also replaced by its definition, evaluated for the host that runs the
        // query.
        assert!(lines[number].contains(&format!("\"replicas\":[{}]", connection(host))), "{}", lines[number]);
    }
    assert!(
        lines[2].starts_with("pomdb3 BTN-0174 cannot build the query for sample ag of group pom on pomdb3: "),
        "{}",
        lines[2]
    );
}
