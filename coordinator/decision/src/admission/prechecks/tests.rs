//! Table-driven tests of host observations and the resulting precheck errors.

use std::collections::BTreeMap;

use baton_model::{
    digest::Digest,
    ids::{Epoch, StepId},
    plan::{PlanStage, RetryPolicy, RunbookKind, StepFailurePolicy, StepOperation},
    time::TimeSpan,
};
use serde_json::json;

use super::*;

fn plan(hosts: &[&str], unreachable: UnreachableHostPolicy) -> ExecutionPlan {
    let task = |host: &&str| PlannedTask {
        host: host.parse().expect("a name"),
        action: "service.stopped".to_owned(),
        params: json!({ "name": "POM" }),
        deferred: false,
    };
    let step = PlanStep {
        id: StepId("p1".to_owned()),
        name: "POM is stopped".to_owned(),
        work: StepOperation::Act { tasks: hosts.iter().map(task).collect() },
        condition: StepCondition::Always,
        timeout: TimeSpan::from_secs(60),
        retry: RetryPolicy { attempts: 1, delay: TimeSpan::default() },
        on_failure: StepFailurePolicy::Halt,
        overwrite: None,
        depends_on_earlier_steps: false,
        independent: None,
        unreachable,
        parallel: None,
        register: None,
        keep: None,
        item: None,
        window: None,
        refusal: Some(BlockingPrecheck { remedy: "Stop POM.".to_owned(), guard: Some("pom-runs".to_owned()) }),
        undo: Vec::new(),
    };
    ExecutionPlan {
        group: "pom".parse().expect("a name"),
        runbook: "resume".parse().expect("a name"),
        kind: RunbookKind::Maintenance,
        description: String::new(),
        reason: String::new(),
        old: "db1".parse().expect("a name"),
        new: None,
        epoch: Epoch(1),
        group_revision: 1,
        runbook_digest: Digest::of_bytes(b""),
        inputs: BTreeMap::new(),
        overrides: BTreeMap::new(),
        loses_data: false,
        supersedes: None,
        scope: BTreeMap::new(),
        stages: vec![PlanStage { precheck: true, steps: vec![step] }],
    }
}

fn observed(host: &str, observation: Option<DryRunObservation>, fault: Option<Fault>) -> TaskDryRunResult {
    TaskDryRunResult { step: StepId("p1".to_owned()), host: host.parse().expect("a name"), observation, fault }
}

fn in_place(host: &str) -> TaskDryRunResult {
    observed(host, Some(DryRunObservation::InPlace { note: "stopped".to_owned() }), None)
}

fn unreachable_host(host: &str) -> TaskDryRunResult {
    observed(host, None, Some(Fault::new("BTN-0140", format!("{host} is out of reach."), "Start its agent.")))
}

#[test]
fn run_starts_only_if_precheck_passes_on_every_host() {
    let plan = plan(&["pom1", "pom2"], UnreachableHostPolicy::Fail);
    assert_eq!(precheck_refusal(&plan, &[in_place("pom1"), in_place("pom2")]), None);
    let differs = DryRunObservation::Differs { change: "stop POM: it is running\n".to_owned() };
    let cannot_tell = DryRunObservation::CannotTell { why: "its pid file cannot be read".to_owned() };
    let cases = [
        (observed("pom2", Some(differs), None), "pom2 needs a change: stop POM: it is running."),
        (observed("pom2", Some(cannot_tell), None), "the result on pom2 is unknown: its pid file cannot be read."),
        (unreachable_host("pom2"), "no result from pom2: BTN-0140 pom2 is out of reach. Start its agent."),
        (in_place("pom3"), "pom2 was not checked."),
    ];
    for (second, expected) in cases {
        let fault = precheck_refusal(&plan, &[in_place("pom1"), second]).expect("refused");
        assert_eq!(fault.code, "BTN-0106");
        assert_eq!(
            fault.message,
            format!("cannot start runbook resume of pom: precheck p1 \"POM is stopped\" failed: {expected}")
        );
        assert!(fault.remedy.starts_with("Stop POM. Or start the run with --override pom-runs=REASON"), "{fault}");
    }
}

#[test]
fn precheck_denied_by_host_policy_explains_how_to_allow_it() {
    let plan = plan(&["pom1", "pom2"], UnreachableHostPolicy::Fail);
    let forbidden = |host: &str| {
        let fault = Fault::new("BTN-0403", "this host's policy does not allow the program", "Allow it there.");
        observed(host, None, Some(fault))
    };
    let differs = observed("pom2", Some(DryRunObservation::Differs { change: "stop POM".to_owned() }), None);
    for (observations, remedy) in [
        ([forbidden("pom1"), forbidden("pom2")], "Allow it there. Or start"),
        ([in_place("pom1"), forbidden("pom2")], "Allow it there. Or start"),
        ([forbidden("pom1"), differs], "Stop POM. Or start"),
        ([forbidden("pom1"), unreachable_host("pom2")], "Stop POM. Or start"),
    ] {
        let fault = precheck_refusal(&plan, &observations).expect("refused");
        assert!(fault.remedy.starts_with(remedy), "{fault}");
    }
}

#[test]
fn precheck_can_skip_unreachable_host_but_not_timed_out_host() {
    let plan = plan(&["pom1"], UnreachableHostPolicy::Skip);
    assert_eq!(precheck_refusal(&plan, &[unreachable_host("pom1")]), None);
    let late = observed("pom1", None, Some(Fault::new("BTN-0141", "pom1 did not say.", "")));
    assert!(precheck_refusal(&plan, &[late]).is_some(), "a connected host that times out is not unreachable");
}

#[test]
fn overridden_or_disabled_precheck_does_not_block_start() {
    let running = || observed("pom1", Some(DryRunObservation::Differs { change: "stop POM".to_owned() }), None);
    let mut overridden = plan(&["pom1"], UnreachableHostPolicy::Fail);
    overridden.overrides.insert("window".to_owned(), "tonight".to_owned());
    assert!(precheck_refusal(&overridden, &[running()]).is_some(), "another guard's override");
    overridden.overrides.insert("pom-runs".to_owned(), "its server is scrap".to_owned());
    assert_eq!(precheck_refusal(&overridden, &[running()]), None);
    let mut skipped = plan(&["pom1"], UnreachableHostPolicy::Fail);
    skipped.stages[0].steps[0].condition = StepCondition::Never("false".to_owned());
    assert_eq!(precheck_refusal(&skipped, &[running()]), None);
}

#[test]
fn precheck_error_truncates_long_host_list() {
    let names: Vec<String> = (0..20).map(|number| format!("pom{number}")).collect();
    let hosts: Vec<&str> = names.iter().map(String::as_str).collect();
    let found: Vec<TaskDryRunResult> = hosts.iter().map(|host| unreachable_host(host)).collect();
    let fault = precheck_refusal(&plan(&hosts, UnreachableHostPolicy::Fail), &found).expect("refused");
    assert!(fault.message.contains("no result from pom7") && fault.message.contains("and 12 more hosts"), "{fault}");
    assert!(!fault.message.contains("no result from pom8"), "{fault}");
}

#[test]
fn dry_run_executes_only_read_only_queries() {
    let skip_reason = |sql: &str, refuses: bool| {
        let mut step = plan(&["h1"], UnreachableHostPolicy::Fail).steps().next().expect("a step").clone();
        if !refuses {
            step.refusal = None;
        }
        let host = "h1".parse().expect("a name");
        let params = json!({ "sql": sql });
        reason_to_skip(&step, &PlannedTask { host, action: "sql.query".to_owned(), params, deferred: false })
    };
    assert_eq!(skip_reason("select pg_is_in_recovery()", false), None);
    assert_eq!(skip_reason("update t set n = 1", false).as_deref(), Some("the query modifies data (UPDATE)"));
    assert!(skip_reason("select pg_promote()", false).is_some());
    assert_eq!(skip_reason("call certify()", true), None, "a blocking precheck always runs");
}
