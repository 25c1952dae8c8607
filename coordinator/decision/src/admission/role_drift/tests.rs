//! Tests how `baton adopt`, which records a change of primary made outside Baton, is planned or refused.

use baton_engine::command::{LogCommand, ProposalResult};
use baton_model::{outcome::TaskOutcome, runbook::StepOperationDefinition, time::Moment};

use super::*;
use crate::fixtures::{RunFixture, UNFENCED, group_file, stored};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
/// A group file section that defines a periodic status query, which reports whether the host is primary.
const PRIMARY_SAMPLE: &str =
    "samples:\n  db: { on: database, action: { service.running: { name: db } }, primary: is_primary }\n";

fn drift_to_b(recorded_status: RecordedPrimaryStatus) -> PrimaryRoleDrift {
    let [member, recorded] = ["b", "a"].map(|name| name.parse().expect("a name"));
    PrimaryRoleDrift {
        member,
        host: "db2".parse().expect("a name"),
        since: Moment(1),
        is_reachable: true,
        recorded,
        recorded_report: recorded_status,
        was_detached: false,
    }
}

fn observed_roles(drift: Option<PrimaryRoleDrift>) -> ObservedRoleChanges {
    ObservedRoleChanges { drift, ..ObservedRoleChanges::default() }
}

fn request_for(runbook: &str, to: Option<&str>) -> PlanRequest {
    PlanRequest {
        runbook: runbook.parse().expect("a name"),
        to: to.map(|to| to.parse().expect("a name")),
        inputs: [].into(),
        reason: String::new(),
        overrides: [].into(),
        accepted_data_loss: false,
        now: Moment(1),
    }
}

#[test]
fn adopt_command_is_refused_if_new_primary_is_ambiguous() {
    let with_sample = format!("{UNFENCED}{PRIMARY_SAMPLE}");
    let with_sample = with_sample.as_str();
    let unreachable = PrimaryRoleDrift { is_reachable: false, ..drift_to_b(RecordedPrimaryStatus::NotPrimary) };
    let detached = PrimaryRoleDrift { was_detached: true, ..drift_to_b(RecordedPrimaryStatus::Unreachable) };
    for (file, to, drift, expected_message) in [
        (UNFENCED, None, None, "no sample of the group identifies the primary"),
        (with_sample, None, None, "a is recorded as primary, and no other member reports being primary"),
        (with_sample, None, Some(drift_to_b(RecordedPrimaryStatus::SplitBrain)), "a and b both report being primary"),
        (
            with_sample,
            Some("b"),
            Some(drift_to_b(RecordedPrimaryStatus::SplitBrain)),
            "a and b both report being primary",
        ),
        (
            with_sample,
            None,
            Some(drift_to_b(RecordedPrimaryStatus::UnreachableAfterSplitBrain)),
            "until a became unreachable; it is unknown which member has the newer data",
        ),
        (with_sample, None, Some(detached), "and a is unreachable; it is unknown which member has the newer data"),
        (
            with_sample,
            None,
            Some(unreachable),
            "b was primary when db2 last responded, but that host is now unreachable",
        ),
        (
            with_sample,
            Some("a"),
            Some(drift_to_b(RecordedPrimaryStatus::NotPrimary)),
            "db2 reports that b is primary, not a",
        ),
    ] {
        let (group, stored) = stored(file, FAILOVER);
        let refused = resolve_request(&stored, &group, request_for("adopt", to), || observed_roles(drift))
            .expect_err(expected_message);
        assert!(refused.code == "BTN-0179" && refused.message.contains(expected_message), "{refused}");
    }
}

#[test]
fn adopt_command_accepts_uncertain_primary_when_named_explicitly() {
    let (group, stored) = stored(&format!("{UNFENCED}{PRIMARY_SAMPLE}"), FAILOVER);
    let lost = PrimaryRoleDrift { is_reachable: false, ..drift_to_b(RecordedPrimaryStatus::NotPrimary) };
    let detached = PrimaryRoleDrift { was_detached: true, ..drift_to_b(RecordedPrimaryStatus::Unreachable) };
    for drift in [lost, detached, drift_to_b(RecordedPrimaryStatus::UnreachableAfterSplitBrain)] {
        let error =
            resolve_request(&stored, &group, request_for("adopt", None), || observed_roles(Some(drift.clone())))
                .expect_err("the new primary is uncertain");
        assert!(error.remedy.contains("add --to b"), "{error}");
        let (_, request) =
            resolve_request(&stored, &group, request_for("adopt", Some("b")), || observed_roles(Some(drift)))
                .expect("--to resolves the uncertainty");
        assert_eq!(request.to.as_ref().map(|to| to.as_str()), Some("b"));
    }
}

#[test]
fn run_may_finish_a_switchover_that_began_outside_baton() {
    let step = "  - { on: old.database, service.stop: { name: db } }\n";
    let mut fixture =
        RunFixture::start(&group_file(), &format!("steps:\n{step}  - confirm: Is it so\n  - role.transfer: {{}}\n"));
    let plan = ExecutionPlan::clone(&fixture.run().plan);
    let refused = |fixture: &RunFixture, drift: &PrimaryRoleDrift| {
        drift_refusal(&fixture.state, drift, &plan).map(|fault| fault.code)
    };
    let moved = Some("BTN-0178".to_owned());
    let recorded_statuses = [
        RecordedPrimaryStatus::NotPrimary,
        RecordedPrimaryStatus::Unreachable,
        RecordedPrimaryStatus::UnreachableAfterSplitBrain,
        RecordedPrimaryStatus::SplitBrain,
    ];
    let found = recorded_statuses.map(|recorded_status| refused(&fixture, &drift_to_b(recorded_status)));
    assert_eq!(found, [moved.clone(), None, None, None]);
    let elsewhere =
        PrimaryRoleDrift { member: "c".parse().expect("a name"), ..drift_to_b(RecordedPrimaryStatus::Unreachable) };
    assert_eq!(refused(&fixture, &elsewhere), moved);

    fixture.finish_task("1", "db1", TaskOutcome::Changed);
    let run = fixture.run.clone();
    assert_eq!(fixture.apply_command("ana", LogCommand::AbortRun { run }), ProposalResult::Done);
    assert_eq!(
        refused(&fixture, &drift_to_b(RecordedPrimaryStatus::NotPrimary)),
        None,
        "the aborted run caused the drift"
    );
    assert_eq!(refused(&fixture, &elsewhere), moved);
}

#[test]
fn adopt_command_targets_actual_primary_even_if_standby_needs_rejoin() {
    let file =
        format!("{UNFENCED}{PRIMARY_SAMPLE}").replace("members:\n", "members:\n  c: { hosts: { database: db3 } }\n");
    let file = file.replace("db2: {", "db3: { address: 10.0.0.3 }, db2: {");
    let file = file.replace("{ mode: on, any: [db], runbook: failover }", "{ manual_only: a person decides }");
    let (group, mut stored) = stored(&file, FAILOVER);
    let planned = |stored: &state::Group| {
        let observed = || observed_roles(Some(drift_to_b(RecordedPrimaryStatus::NotPrimary)));
        let (runbook, request) =
            resolve_request(stored, &group, request_for("adopt", None), observed).expect("the request is resolved");
        assert_eq!(request.to.as_ref().map(|to| to.as_str()), Some("b"));
        (runbook.rejoins_target(), request.overrides.contains_key("detached"))
    };
    assert_eq!(planned(&stored), (false, false));
    for (member, expected) in [("b", (true, false)), ("c", (false, true))] {
        let by = "shop-1".parse().expect("a run");
        let detached = MemberUnavailability::Detached { by, since: Moment(1), because: String::new() };
        stored.standings = [(member.parse().expect("a name"), detached)].into();
        assert_eq!(planned(&stored), expected, "{member} is detached");
    }
}

#[test]
fn adopt_command_records_manually_rejoined_standby() {
    let (group, stored) = stored(UNFENCED, FAILOVER);
    let observed = || ObservedRoleChanges { drift: None, rejoined: ["b".parse().expect("a name")].into() };
    let (runbook, _) =
        resolve_request(&stored, &group, request_for("adopt", None), observed).expect("the request is resolved");
    let steps: Vec<_> = runbook.all_steps().map(|step| (step.name.as_str(), &step.work)).collect();
    let rejoined = StepOperationDefinition::Rejoined { member: "b".to_owned() };
    assert_eq!(steps, [("Record that b is replicating again", &rejoined)]);
}

#[test]
fn custom_adopt_runbook_is_not_used_for_rejoined_standby() {
    let file = UNFENCED.replace("{ failover: failover.yaml }", "{ failover: failover.yaml, adopt: failover.yaml }");
    let (group, stored) = stored(&file, FAILOVER);
    let observed = || ObservedRoleChanges { drift: None, rejoined: ["b".parse().expect("a name")].into() };
    let (runbook, request) =
        resolve_request(&stored, &group, request_for("adopt", None), observed).expect("the request is resolved");
    assert!(!runbook.has_transfer());
    assert_eq!(runbook.digest, stored.definition.runbooks[&request.runbook].digest());
}

#[test]
fn custom_adopt_runbook_targets_actual_primary() {
    let file = UNFENCED.replace("{ failover: failover.yaml }", "{ failover: failover.yaml, adopt: failover.yaml }");
    let (group, stored) = stored(&file, FAILOVER);
    let to = |requested: PlanRequest, drift| {
        let (runbook, request) = super::resolve_request(&stored, &group, requested, || observed_roles(drift))
            .expect("the group's own runbook is used");
        assert_eq!(runbook.name.as_str(), "failover");
        request.to.map(|to| to.to_string())
    };
    assert_eq!(
        to(request_for("adopt", None), Some(drift_to_b(RecordedPrimaryStatus::NotPrimary))).as_deref(),
        Some("b")
    );
    assert_eq!(to(request_for("adopt", None), None), None);
    assert_eq!(to(request_for("failover", None), Some(drift_to_b(RecordedPrimaryStatus::NotPrimary))), None);
}
