//! Tests how data-loss estimates are displayed, and that a run that can lose data starts only with explicit acceptance.

use baton_cli::output::{data_loss, groups, plan, run};
use baton_model::{
    data_loss::{
        DataLossAcceptance, DataLossEstimate, FailoverHosts, GroupSamples, HostSamples, TimestampedHostSample,
    },
    ids::{HostName, SampleName},
    plan::RunbookKind,
    time::{Moment, TimeSpan},
};
use baton_status::view::{PlanView, RunView, SystemStatusView};
use serde_json::{Value, json};

use crate::{
    clusters,
    coordinator::CliFixture,
    documents,
    text::{assert_contains, style},
};

fn row(name: &str, replica: &str, local: bool, log: &str, commit: &str) -> Value {
    json!({
        "name": name, "replica": replica, "is_local": local, "synchronization_state": "NOT SYNCHRONIZING",
        "is_failover_ready": false, "is_suspended": false, "end_of_log_lsn": log, "last_hardened_lsn": log,
        "last_commit_time": commit, "log_send_queue_kb": 512,
    })
}

fn sample(replica: &str, role: &str, seen: Moment, rows: Vec<Value>) -> HostSamples {
    HostSamples::new(TimestampedHostSample::new(seen, json!({ "replica": replica, "role": role, "databases": rows })))
}

fn estimate_from(hosts: Vec<(&str, HostSamples)>) -> DataLossEstimate {
    let name = |host: &str| HostName::new(host).unwrap();
    let ag = SampleName::new("ag").unwrap();
    let kept = hosts.into_iter().map(|(host, kept)| (name(host), kept)).collect();
    let samples: GroupSamples = [(ag.clone(), kept)].into();
    let parties = FailoverHosts {
        databases: Default::default(),
        sampled_hosts: [(ag, vec![name("pomdb1"), name("pomdb2")])].into(),
        old: [name("pomdb1")].into(),
        target: [name("pomdb2")].into(),
    };
    DataLossEstimate::from_samples(&samples, &parties, documents::START)
}

fn before(seconds: u64) -> Moment {
    Moment(documents::START.0 - TimeSpan::from_secs(seconds).0)
}

/// Returns a data-loss estimate for five databases. Each database's replica on the failover target is in a different
/// state: suspended; ready for failover; log position unknown; reverting; caught up but not ready for failover.
fn mixed() -> DataLossEstimate {
    let ready = |mut row: Value| {
        row["is_failover_ready"] = json!(true);
        row
    };
    let without_position = |mut row: Value| {
        row["last_commit_time"] = Value::Null;
        row["last_hardened_lsn"] = Value::Null;
        row
    };
    let broken = |mut row: Value| {
        row["synchronization_state"] = json!("REVERTING");
        row
    };
    let paused = |mut row: Value| {
        row["is_suspended"] = json!(true);
        row
    };
    let (new, old) = ("2026-11-21T02:59:46.120", "2026-11-21T02:58:31.120");
    let log = "98000000012300001";
    let mut primary: Vec<Value> =
        ["orders", "stock", "audit", "prices", "users"].map(|name| row(name, "SQL1", true, log, new)).into();
    primary.push(row("orders", "SQL2", false, "97999999999900001", old));
    estimate_from(vec![
        ("pomdb1", sample("SQL1", "PRIMARY", before(14), primary)),
        (
            "pomdb2",
            sample(
                "SQL2",
                "RESOLVING",
                before(1),
                vec![
                    paused(row("orders", "SQL2", true, "97999999999900001", old)),
                    ready(row("stock", "SQL2", true, log, new)),
                    without_position(row("audit", "SQL2", true, log, new)),
                    broken(row("prices", "SQL2", true, log, new)),
                    row("users", "SQL2", true, log, new),
                ],
            ),
        ),
    ])
}

pub fn plan_view() -> PlanView {
    let mut view = documents::plan(RunbookKind::Forced);
    view.plan.loses_data = true;
    view.bill = Some(mixed());
    view
}

#[test]
fn data_loss_estimate_is_shown_in_plan_and_run_output() {
    insta::assert_snapshot!("bill_mixed", data_loss::render(&mixed(), &style()));
    let alone = sample("SQL2", "RESOLVING", before(1), vec![row("orders", "SQL2", true, "97", "2026-11-21T02:58:31")]);
    insta::assert_snapshot!("bill_never_seen", data_loss::render(&estimate_from(vec![("pomdb2", alone)]), &style()));
    let mut silent = row("orders", "SQL2", true, "97", "2026-11-21T02:58:31");
    silent["last_hardened_lsn"] = Value::Null;
    silent["last_commit_time"] = Value::Null;
    let rows = ["SQL1", "SQL2"].map(|name| row("orders", name, name == "SQL1", "97", "2026-11-21T02:58:31")).into();
    let seen = estimate_from(vec![
        ("pomdb1", sample("SQL1", "PRIMARY", before(90), rows)),
        ("pomdb2", sample("SQL2", "RESOLVING", before(1), vec![silent])),
    ]);
    insta::assert_snapshot!("bill_seen_by_the_other", data_loss::render(&seen, &style()));
    insta::assert_snapshot!("bill_nothing_known", data_loss::render(&estimate_from(vec![]), &style()));
    let output = plan::render(&plan_view(), &style());
    let (_, shown) = output.split_once("data-loss estimate").expect("the plan contains the estimate");
    assert!(shown.contains("SQL1 had") && shown.trim_end().ends_with("clients of db1 are cut off."), "{output}");
    let accepted = RunView {
        accepted_loss: Some(DataLossAcceptance { typed: "pom".into(), bill: mixed() }),
        ..documents::finished(documents::transferred(), "succeeded", "")
    };
    insta::assert_snapshot!("show_accepted_loss", run::show(&accepted, &style()));
    let json = serde_json::to_value(&accepted).unwrap();
    assert_eq!(json["accepted_loss"]["bill"]["databases"][1]["target"]["last_commit"], "unknown", "{json}");
    let mut group = clusters::group_view();
    group.warnings = vec!["sample ag of pomdb1 is 45 s old (asked every 10s): pomdb1 has no session".into()];
    let group = clusters::with_alerts(group);
    let output = groups::group(&group, &style());
    assert!(output.contains("!  sample ag of pomdb1 is 45 s old"), "{output}");
    let output = groups::status(&SystemStatusView::new(clusters::cluster_view(), vec![group]), &style());
    assert!(output.contains("and 1 more of pom: "), "{output}");
}

#[test]
fn yes_flag_alone_does_not_accept_data_loss() {
    let cli = CliFixture::with_plan(plan_view());
    let refused = |arguments: &[&str], expected: &[&str]| {
        let all: Vec<&str> = ["failover", "pom", "--yes"].iter().chain(arguments).copied().collect();
        let ended = cli.run(&all).expect(5);
        for part in expected {
            assert!(ended.stderr.contains(part), "no {part:?} in:\n{}", ended.stderr);
        }
    };
    let verdict = "prices: target not usable: it is REVERTING on SQL2";
    refused(&[], &["BTN-0170 runbook failover of pom can lose data", verdict, "--accept-data-loss=pom", "SQL1 had"]);
    refused(&["--accept-data-loss"], &["BTN-0170", "because there is no terminal", "--accept-data-loss=pom"]);
    refused(&["--accept-data-loss=pum"], &["BTN-0171", "expected the group name \"pom\", got \"pum\""]);
    refused(&["--accept-data-loss=POM"], &["BTN-0171", "got \"POM\""]);
    assert!(cli.state().starts.is_empty(), "nothing was started");
    // `--accept-data-loss=pom` does not replace the start confirmation, so the command fails without `--yes`.
    let unconfirmed = cli.run(&["failover", "pom", "--accept-data-loss=pom"]).expect(5);
    assert!(unconfirmed.stderr.contains("BTN-0807"), "{}", unconfirmed.stderr);
    assert!(cli.state().starts.is_empty());
}

#[test]
fn start_request_includes_accepted_data_loss_estimate() {
    let cli = CliFixture::with_plan(plan_view());
    cli.state().bill = Some(mixed());
    let run = ["run", "pom", "failover", "--yes", "--accept-data-loss=pom"];
    let done = cli.run(&run).expect(0);
    assert!(
        done.stderr.contains("pom-17 started with accepted data loss: prices: target not usable"),
        "{}",
        done.stderr
    );
    let script = cli.state();
    let start = &script.starts[0];
    assert_eq!(start.accepted_data_loss, "pom");
    assert_eq!(serde_json::from_slice::<DataLossEstimate>(&start.shown_bill).unwrap(), mixed());
    assert!(start.plan.as_ref().unwrap().accept_data_loss, "the started plan includes the acceptance");
    assert!(script.plans.iter().all(|plan| plan.accept_data_loss), "the displayed plan includes the acceptance");
}

#[test]
fn noninteractive_start_fails_if_data_loss_estimate_has_increased() {
    let cli = CliFixture::with_plan(plan_view());
    cli.state().start_rejection = Some(baton_model::outcome::Fault::new("BTN-0172", "worse.", "Read."));
    let refused = cli.run(&["failover", "pom", "--yes", "--accept-data-loss=pom"]).expect(5);
    assert!(refused.stderr.contains("BTN-0172"), "{}", refused.stderr);
    assert_eq!(cli.state().starts.len(), 1);
}

#[test]
fn wrong_group_in_accept_data_loss_flag_is_always_rejected() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Forced));
    let failover = |option: &str| cli.run(&["failover", "pom", "--yes", option]);
    let refused = failover("--accept-data-loss=whatever").expect(5).stderr;
    assert_contains(&refused, &["BTN-0171", "expected the group name \"pom\", got \"whatever\""]);
    assert!(cli.state().starts.is_empty());
    failover("--accept-data-loss=pom").expect(0);
    // If the plan cannot lose data, `--accept-data-loss` is accepted without a group name, even when there is no
    // terminal to prompt on.
    failover("--accept-data-loss").expect(0);
    let script = cli.state();
    let accepted: Vec<_> =
        script.starts.iter().map(|start| (start.accepted_data_loss.as_str(), start.shown_bill.len())).collect();
    assert_eq!(accepted, [("pom", 0), ("", 0)]);
}
