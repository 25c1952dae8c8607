//! Tests requests that an operator is authorized to make, and that the API checks further.

use baton_engine::command::LogCommand;
use baton_model::{ids::HostName, plan::ExecutionPlan};
use baton_proto::v1::{ActRequest, ApplyRequest, PlanRequest, SourceFile, StartRequest};
use baton_wire::fault::from_status;
use serde_json::{Value, json};
use tonic::Status;

use super::{FAILOVER, operator};
use crate::{
    api::{operator::OperatorApi, views::tests::api},
    authorization::VisibleGroups,
    fixtures::{UNFENCED, group_file, read_one, with_failover},
};

/// The runbook with which `api` defines the group.
const TRANSFER_ONLY: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

fn failover_request() -> PlanRequest {
    PlanRequest { group: "shop".to_owned(), runbook: "failover".to_owned(), ..PlanRequest::default() }
}

fn start_request(shown: &ExecutionPlan) -> StartRequest {
    StartRequest {
        request_id: "one".to_owned(),
        plan: Some(failover_request()),
        digest: shown.digest().0,
        shown: serde_json::to_vec(shown).expect("a document").into(),
        ..StartRequest::default()
    }
}

#[tokio::test]
async fn stale_plan_is_refused_with_description_of_the_change() {
    let edited = format!("description: edited\n{UNFENCED}");
    for (file, runbook, shown_epoch, expected) in [
        (edited.as_str(), TRANSFER_ONLY, 1, &["revision 1 of group shop, now 2"][..]),
        (UNFENCED, FAILOVER, 1, &["runbook failover with digest", "steps differ"][..]),
        (UNFENCED, TRANSFER_ONLY, 7, &["when a was primary in epoch 7", "now a is primary in epoch 1"][..]),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let mut shown = api.make_plan(&failover_request()).expect("a plan");
        shown.epoch.0 = shown_epoch;
        let (group, definition) = read_one(&with_failover(file, runbook));
        let define = LogCommand::DefineGroup { group: group.name, definition, as_before: None };
        api.proposer.propose_own("", define).await.expect("the group is defined");

        let refused = api.start_plan(operator("ana"), start_request(&shown)).await.expect_err("the plan is stale");

        let fault = from_status(&refused).expect("a fault");
        assert_eq!(fault.code, "BTN-0102");
        assert!(expected.iter().all(|text| fault.message.contains(text)), "{fault}");
        assert!(fault.remedy.contains("baton plan shop failover"), "{fault:?}");
        assert!(api.log.with(|replica| replica.state.runs.is_empty()));
    }
}

#[tokio::test]
async fn repeated_start_request_starts_one_run() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), UNFENCED).await;
    api.proposer.raise_level().await.expect("the feature level is raised");
    for host in ["db1", "db2"] {
        api.sessions.open(&host.parse().expect("a name"), Default::default());
    }
    let shown = api.make_plan(&failover_request()).expect("a plan");

    for _ in 0..2 {
        let reply = api.start_plan(operator("ana"), start_request(&shown)).await.expect("the run starts");
        assert_eq!(reply.run, "shop-1");
    }
}

/// Starts `shop-1`, a switchover from db1 to db2 that waits for a confirmation before it stops the primary.
async fn start_switchover(api: &OperatorApi) {
    let runbook = FAILOVER.replace("steps:\n", "steps:\n  - confirm: Continue\n");
    let (group, mut definition) = read_one(&with_failover(&group_file(), &runbook));
    let rule = json!({ "hosts": { "a": "db1", "b": "db2" }, "synchronous": {}, "fencing": "lease" });
    definition.replication = Some(serde_json::from_value(rule).expect("a valid rule"));
    let define = LogCommand::DefineGroup { group: group.name, definition, as_before: None };
    api.proposer.propose_own("", define).await.expect("the group is defined");

    let plan = api.make_plan(&failover_request()).expect("a plan");
    let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    api.proposer.propose(operator("ana"), "", None, start).await.expect("the run starts");
}

/// Sends `baton VERB shop-1`.
async fn run_command(api: &OperatorApi, verb: &str) -> Result<(), Status> {
    let request = ActRequest {
        verb: verb.to_owned(),
        run: "shop-1".to_owned(),
        reason: "maintenance".to_owned(),
        ..ActRequest::default()
    };
    api.act(operator("ana"), request).await.map(drop)
}

#[tokio::test]
async fn paused_switchover_resumes_only_while_its_target_is_reachable() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), &group_file()).await;
    api.proposer.raise_level().await.expect("the feature level is raised");
    let target: HostName = "db2".parse().expect("a name");
    api.sessions.open(&"db1".parse().expect("a name"), Default::default());
    let session = api.sessions.open(&target, Default::default());
    start_switchover(&api).await;
    for verb in ["pause", "confirm"] {
        run_command(&api, verb).await.expect(verb);
    }

    api.sessions.close(&target, session.id);
    let refused = run_command(&api, "resume").await.expect_err("the target is lost");
    let fault = from_status(&refused).expect("a fault");
    assert_eq!(fault.code, "BTN-0140");
    assert!(fault.message.contains("its target db2 is unreachable"), "{fault}");

    api.sessions.open(&target, Default::default());
    run_command(&api, "resume").await.expect("the target is back");
}

/// Sends `baton auto ACTION GROUP`.
async fn auto_command(api: &OperatorApi, action: &str, group: &str, reason: &str) -> Result<Value, Status> {
    let request = ActRequest {
        verb: "auto".to_owned(),
        guard: action.to_owned(),
        group: group.to_owned(),
        reason: reason.to_owned(),
        ..ActRequest::default()
    };
    let response = api.act(operator("ana"), request).await?;
    Ok(serde_json::from_slice(&response).expect("a document"))
}

async fn status_text(api: &OperatorApi) -> String {
    String::from_utf8_lossy(&api.status(&VisibleGroups::default()).await.expect("a status")).into_owned()
}

#[tokio::test]
async fn auto_command_needs_reason_and_existing_group() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), UNFENCED).await;
    api.proposer.raise_level().await.expect("the feature level is raised");

    for (action, group, reason, expected) in [("pause", "shop", " ", "BTN-0122"), ("rearm", "bank", "x", "BTN-0110")] {
        let refused = auto_command(&api, action, group, reason).await.expect_err("the command is refused");
        assert_eq!(from_status(&refused).expect("a fault").code, expected);
    }
}

#[tokio::test]
async fn status_shows_reason_for_pause_until_resume() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), UNFENCED).await;
    api.proposer.raise_level().await.expect("the feature level is raised");

    for (action, reason, is_paused) in [("pause", "a disk is replaced", true), ("resume", "", false)] {
        auto_command(&api, action, "shop", reason).await.expect("the command is accepted");
        let status = status_text(&api).await;
        assert_eq!(status.contains("failover is paused by ana: a disk is replaced"), is_paused, "{status}");
    }
}

#[tokio::test]
async fn apply_refuses_automatic_failover_without_fencing() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), UNFENCED).await;
    let files = with_failover(&UNFENCED.replace("shop", "bank"), TRANSFER_ONLY);
    let files = Vec::from(files.map(|(path, text)| SourceFile { path, text }));

    let Err(refused) = api.apply(operator("ana"), ApplyRequest { files, ..ApplyRequest::default() }).await else {
        panic!("the group was applied");
    };

    let fault = from_status(&refused).expect("a fault");
    assert_eq!(fault.code, "BTN-0099");
    let expected = ["BTN-0012", "add a lease", "two_primaries: accepted"];
    assert!(expected.iter().all(|text| fault.message.contains(text)), "{fault}");
    assert!(api.stored_group(&"bank".parse().expect("a name")).is_none());
}

#[tokio::test]
async fn status_and_rearm_report_that_target_is_already_primary() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api(directory.path(), &UNFENCED.replace("mode: on", "mode: on, to: a, two_primaries: accepted")).await;
    api.proposer.raise_level().await.expect("the feature level is raised");
    let reason = "its target a is already the primary";

    let status = status_text(&api).await;
    assert!(status.contains(&format!("automatic failover is on, but blocked: {reason}")), "{status}");
    let response = auto_command(&api, "rearm", "shop", "looked into it").await.expect("the command is accepted");
    assert_eq!(response["cannot_act"], reason);
}
