//! Tests for which runbooks are ready, not ready or not checked, given the runbook and the hosts' responses.

use baton_model::ids::RunId;
use baton_status::config_drift::ConfigDrift;
use serde_json::json;

use super::*;
use crate::fixtures::{group_file, stored};

const TRANSFER_STEPS: &str = "steps:\n  - role.transfer: {}\n";
const LOGIN_PRECHECK: &str = "prechecks:\n  - name: The login is there\n    on: new.database\n    exec.check: { argv: [/bin/login], expect: size(lines) == 1 }\n";

/// Plans the runbook for a readiness check. `condition` marks member `b` as detached or lost, if given.
fn plan_runbook(runbook: &str, condition: Option<MemberUnavailability>) -> Result<RunbookReadinessPlan, String> {
    let connections = "connections: { here: { kind: sqlserver, host: 10.0.0.2, database: shop, user: baton } }\n";
    let (definition, mut group) = stored(&(group_file() + connections), &format!("runbook: failover\n{runbook}"));
    group.standings.extend(condition.map(|condition| ("b".parse().expect("a name"), condition)));
    let state = ReplicatedState { groups: [(definition.name.clone(), group)].into(), ..ReplicatedState::default() };
    plan(&state, &definition, &"failover".parse().expect("a name"), |_| None, Moment(1))
}

/// Returns the runbook's readiness if every host gives the same response.
fn readiness_for(planned: &RunbookReadinessPlan, response: &Result<DryRunObservation, Fault>) -> RunbookReadiness {
    let answers = planned.checks.iter().map(|check| (check.key(), response.clone())).collect();
    planned.verdict(&answers, &[])
}

/// Formats the runbook's readiness, including the error code and message if it is not ready.
fn format_readiness(readiness: RunbookReadiness) -> String {
    match readiness {
        RunbookReadiness::Ready => "ready".to_owned(),
        RunbookReadiness::NotReady { because } => format!("{} {}", because.code, because.message),
        RunbookReadiness::NotTried { because } => because,
    }
}

#[test]
fn runbook_readiness_reports_failing_precheck() {
    let refuses = format!("{LOGIN_PRECHECK}    refuse: Make the login\n{TRANSFER_STEPS}");
    let skips = format!("{LOGIN_PRECHECK}    unreachable: skip\n{TRANSFER_STEPS}");
    let plain = format!("{LOGIN_PRECHECK}{TRANSFER_STEPS}");
    let differs = || Ok(DryRunObservation::Differs { change: "1 line, not 0.\nand more".to_owned() });
    let cannot_tell = || Ok(DryRunObservation::CannotTell { why: "no such program".to_owned() });
    let fault = |code: &str| Err(Fault::new(code, "db2 is away.", ""));
    let prefix = "BTN-0260 precheck \"The login is there\" failed: ";
    for (runbook, response, message) in [
        (&plain, Ok(DryRunObservation::InPlace { note: "1 line".to_owned() }), "ready".to_owned()),
        (&plain, differs(), format!("{prefix}db2 requires: 1 line, not 0.")),
        (&plain, cannot_tell(), "ready".to_owned()),
        (&refuses, cannot_tell(), format!("{prefix}cannot be determined on db2: no such program.")),
        (&plain, fault("BTN-0140"), "BTN-0140 db2 is away.".to_owned()),
        (&skips, fault("BTN-0140"), "ready".to_owned()),
        (&plain, fault("BTN-0438"), "ready".to_owned()),
        (
            &plain,
            fault("BTN-0403"),
            "BTN-0403 precheck \"The login is there\" cannot run on db2: db2 is away".to_owned(),
        ),
    ] {
        let planned = plan_runbook(runbook, None).expect("the runbook can be checked");
        assert_eq!(planned.checks.len(), 1);
        assert_eq!(format_readiness(readiness_for(&planned, &response)), message, "{response:?}");
    }
    let RunbookReadiness::NotReady { because } =
        readiness_for(&plan_runbook(&refuses, None).expect("the runbook can be checked"), &differs())
    else {
        panic!("the runbook should not be ready")
    };
    assert_eq!(because.remedy, "Make the login");
}

#[test]
fn failed_login_to_primary_alerts_without_affecting_failover() {
    let runbook = "prechecks:
  - name: Log in
    on: others.database
    on_failure: continue
    pg.check_login: { server: 15/main, upstream: { host: \"${old.database.address}\", user: repl } }
steps:
  - automatic.rearm: {}\n";
    let planned = plan_runbook(runbook, None).expect("the runbook can be checked");
    let expired = Err(Fault::new(btn::REPLICATION_CONNECTION_FAILED, "certificate verify failed.", ""));
    let message = "BTN-0840 precheck \"Log in\" cannot run on db2: certificate verify failed";
    assert_eq!(format_readiness(readiness_for(&planned, &expired)), message);

    let findings = planned.findings(&planned.checks.iter().map(|check| (check.key(), expired.clone())).collect());
    assert!(findings.halts.is_empty() && findings.failed_hosts.is_empty() && findings.failed_logins.is_empty());
}

#[test]
fn readiness_check_detects_renamed_service() {
    let stops = "  - { name: Stop the shop, on: new.database, service.stop: { name: shop } }\n";
    let planned = plan_runbook(&TRANSFER_STEPS.replace("  - role", &format!("{stops}  - role")), None)
        .expect("the runbook can be checked");
    let message = |response: Result<DryRunObservation, Fault>| format_readiness(readiness_for(&planned, &response));
    let fault = |code: &str, text: &str| Err(Fault::new(code, text, ""));
    assert_eq!(
        message(Ok(DryRunObservation::Differs { change: "stop shop".to_owned() })),
        "ready",
        "stopping it is the step's purpose"
    );
    assert_eq!(message(fault("BTN-0501", "the bus does not answer.")), "ready", "a temporary error is ignored");
    let missing = "BTN-0502 step \"Stop the shop\" cannot run on db2: there is no service shop";
    assert_eq!(message(fault("BTN-0502", "there is no service shop.")), missing);
}

#[test]
fn move_is_not_ready_if_its_plan_predicts_failure() {
    let promote = "  - { name: Promote, on: new.database, exec.run: { argv: [/bin/promote] } }\n";
    let planned = plan_runbook(&format!("{TRANSFER_STEPS}{promote}"), None).expect("the runbook can be checked");
    let forbidden = Err(Fault::new("BTN-0403", "the policy forbids it.", ""));
    let message = "BTN-0403 step \"Promote\" cannot run on db2: the policy forbids it";
    assert_eq!(format_readiness(readiness_for(&planned, &forbidden)), message);
    let findings = planned.findings(&planned.checks.iter().map(|check| (check.key(), forbidden.clone())).collect());
    assert!(findings.halt_of(&"failover".parse().expect("a name"), &"b".parse().expect("a name")).is_some());
    let optional = RunbookReadinessPlan { is_optional: true, ..planned };
    assert!(matches!(readiness_for(&optional, &forbidden), RunbookReadiness::NotTried { .. }));
}

#[test]
fn failover_is_ready_although_its_steps_refuse_while_primary_works() {
    let promote = "  - { on: new.database, sql.query: { connection: here, sql: SELECT 1 } }\n";
    let planned = plan_runbook(&format!("kind: forced\n{TRANSFER_STEPS}{promote}"), None).expect("it can be checked");
    let refusal = Err(Fault::new("BTN-0639", "db1 is still the primary.", ""));
    assert_eq!((planned.checks.len(), readiness_for(&planned, &refusal)), (1, RunbookReadiness::Ready));
}

#[test]
fn readiness_check_skips_prechecks_that_need_an_outage_or_operator() {
    let prechecks = "kind: forced\nprechecks:
  - { name: Nobody answers, coordinators.unreachable: { tcp: [\"10.0.0.1:1\"], from: 2 } }
  - confirm: Is it gone
  - { name: The old one says nothing, on: old.database, service.stopped: { name: db } }
  - { name: Whatever it says, on: new.database, service.running: { name: x }, on_failure: continue }
  - { name: It follows nobody, on: new.database, service.stopped: { name: follow }, holds: later }
  - together:
    - { name: The new one is there, on: new.database, service.running: { name: db }, holds: now }
    - { name: \"Its ${item} is off\", on: new.database, for: [a, c], service.stopped: { name: x }, holds: later }\n";
    let planned = plan_runbook(&format!("{prechecks}{TRANSFER_STEPS}"), None).expect("the runbook can be checked");
    let skipped: Vec<&str> = planned.skipped.iter().map(String::as_str).collect();
    let (first, last) = skipped.split_at(4);
    assert_eq!(first, ["Is it gone", "It follows nobody", "Its a is off", "Its c is off"]);
    assert_eq!(last, ["Nobody answers", "The old one says nothing"]);
    let checked: Vec<String> =
        planned.checks.iter().map(|check| format!("{} {}", check.step, check.task.host)).collect();
    assert_eq!(checked, ["The new one is there db2"]);
}

/// A query may call a procedure that takes minutes or changes data. A real run executes it once, but readiness checks
/// would execute it every 15 minutes.
#[test]
fn readiness_check_skips_queries_that_may_write() {
    let asks = |sql: &str| {
        let query = format!("sql.query: {{ connection: here, sql: \"{sql}\", expect: size(rows) == 1 }}");
        let precheck = format!("prechecks:\n  - {{ name: It is well, on: new.database, {query}, refuse: Mend it }}\n");
        let planned = plan_runbook(&format!("{precheck}{TRANSFER_STEPS}"), None).expect("the runbook can be checked");
        (planned.checks.len(), planned.skipped.contains("It is well"))
    };
    assert_eq!(asks("SELECT name FROM sys.databases"), (1, false));
    for sql in ["EXEC dbo.check_all", "UPDATE seen SET at = 1"] {
        assert_eq!(asks(sql), (0, true), "{sql}");
    }
}

#[test]
fn unplannable_runbook_is_reported_as_not_ready() {
    let typo =
        "steps:\n  - { on: new.database, service.stop: { name: \"${host.vrs.service}\" } }\n  - role.transfer: {}\n";
    let fault = format_readiness(readiness_for(
        &plan_runbook(typo, None).expect("the runbook can be checked"),
        &Err(Fault::new("BTN-0140", "", "")),
    ));
    assert!(fault.contains("vrs"), "{fault}");
    for (head, reason) in [
        ("inputs: { disk: { required: true } }\n", "it requires inputs: disk"),
        ("require:\n  - { expect: group.primary == 'b', because: it is for the way back }\n", "it is for the way back"),
        ("target:\n  - { expect: candidate.name == 'a', because: only a is at home }\n", "only a is at home"),
    ] {
        let message =
            plan_runbook(&format!("{head}{TRANSFER_STEPS}"), None).expect_err("the runbook does not apply now");
        assert!(message.contains(reason), "{message}");
    }
    // A closed maintenance window does not affect readiness. The test time is at night, and the window opens at noon.
    assert_eq!(
        format_readiness(readiness_for(
            &plan_runbook(&format!("window: noon\n{TRANSFER_STEPS}"), None).expect("the runbook can be checked"),
            &UNUSED_RESPONSE
        )),
        "ready"
    );
}

/// A placeholder host response for runbooks that have no host checks.
const UNUSED_RESPONSE: Result<DryRunObservation, Fault> = Ok(DryRunObservation::InPlace { note: String::new() });

#[test]
fn readiness_check_uses_inputs_from_runbook_file() {
    let asks = "inputs: { disk: { required: true }, number: { type: integer, required: true } }\n";
    let given = "ready: { inputs: { disk: /dev/sdb, number: 3 } }\n";
    let prechecks = "prechecks:\n  - { on: new.database, exec.check: { argv: [/bin/x, \"${input.disk}\", \"n${input.number}\"] } }\n";
    let planned = plan_runbook(&format!("{asks}{given}{prechecks}{TRANSFER_STEPS}"), None).expect("nothing is missing");
    assert_eq!(planned.checks[0].task.params["argv"], json!(["/bin/x", "/dev/sdb", "n3"]));
    let half = given.replace(", number: 3", "");
    let message = plan_runbook(&format!("{asks}{half}{prechecks}{TRANSFER_STEPS}"), None)
        .expect_err("the number input is missing");
    assert_eq!(message, "it requires inputs: number");
}

#[test]
fn runbook_is_not_ready_if_target_is_unavailable_or_lacks_configuration() {
    let by: RunId = "shop-1".parse().expect("a run");
    let detached = MemberUnavailability::Detached { by, since: Moment(1), because: String::new() };
    let lost = MemberUnavailability::Lost { since: Moment(1), why: "scrapped".to_owned() };
    for (condition, message) in [(detached, "detached since shop-1"), (lost, "no member of shop can become primary")] {
        let RunbookReadiness::NotReady { because } = readiness_for(
            &plan_runbook(TRANSFER_STEPS, Some(condition)).expect("the runbook can be checked"),
            &UNUSED_RESPONSE,
        ) else {
            panic!("no member should be able to take over")
        };
        assert!(has_own_alert(&because) && because.message.contains(message), "{because}");
    }
    let differences = ConfigDrift { missing: vec!["app".to_owned()], ..ConfigDrift::default() };
    let drift = |host: &str, only_told: bool| ConfigDriftView {
        name: "logins".parse().expect("a name"),
        host: host.parse().expect("a name"),
        with: "db1".parse().expect("a name"),
        since: Moment(1),
        differences: differences.clone(),
        unknown: String::new(),
        only_told,
    };
    let planned = plan_runbook(TRANSFER_STEPS, None).expect("the runbook can be checked");
    let message = |view: ConfigDriftView| format_readiness(planned.verdict(&HostCheckResults::new(), &[view]));
    assert_eq!(message(drift("db2", false)), "BTN-0261 db2 differs from db1 in logins: it lacks app.");
    assert_eq!([message(drift("db2", true)), message(drift("db3", false))], ["ready", "ready"]);
}
