//! End-to-end run scenarios from an operator's point of view.

use baton_engine::{
    apply::is_redundant,
    command::{LogCommand, ProposalResult},
    due::pending_work_except,
    level::FeatureLevel,
    state::{ENDED_RUNS_MAX, MemberUnavailability},
};
use baton_model::{
    digest::Digest,
    ids::{Epoch, StepId},
    outcome::{Fault, TaskOutcome::*, TaskReport},
    plan::{PlanStep, RetryPolicy, RunbookKind, StepCondition, StepFailurePolicy, StepOperation},
    time::TimeSpan,
};
use serde_json::{Value, json};

use crate::fixture::*;

fn confirm(fixture: &mut EngineFixture, run: &baton_model::ids::RunId, who: &str, step: &str) -> ProposalResult {
    let command = LogCommand::ConfirmStep { run: run.clone(), step: StepId(step.to_owned()) };
    fixture.propose_as(operator(who), "", None, command)
}

#[test]
fn switchover_runs_stages_in_order_and_transfers_role_once() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1", "h2"]), transfer("2", false), action_step("3", &["h3"])]);
    assert_eq!(fixture.orders(), "1@h1#1 1@h2#1");
    fixture.report(&run, "1@h1#1", Changed);
    assert_eq!((fixture.orders().as_str(), fixture.primary()), ("1@h2#1", ("db1".to_owned(), Epoch(1))));
    fixture.report(&run, "1@h2#1", Unchanged);
    assert_eq!((fixture.orders().as_str(), fixture.primary()), ("3@h3#1", ("db2".to_owned(), Epoch(2))));
    assert_eq!(fixture.report(&run, "3@h3#1", Changed), ProposalResult::Done);
    assert_eq!(fixture.phase(&run), "succeeded");
    assert_eq!(fixture.report(&run, "3@h3#1", Changed), ProposalResult::Already);
    assert!(fixture.group().open_run.is_none());
    assert_eq!(fixture.state.run_number_floor(&group()), 2);
}

/// A task report that cannot change the state must be classified as redundant. The converse, that a redundant command
/// changes nothing, is checked for every command by [`EngineFixture::propose`].
#[test]
fn report_for_unknown_or_finished_task_is_classified_as_redundant() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1", "h2"]), action_step("2", &["h1"])]);
    let is_ignored = |fixture: &EngineFixture, run: &baton_model::ids::RunId, task: &str| {
        let (task, fault) = (fixture.task(run, task), Fault::new("BTN-0430", "no", ""));
        is_redundant(&fixture.state, &LogCommand::DeclineTask { task, fault })
    };
    assert!(!is_ignored(&fixture, &run, "1@h1#1"));
    for task in ["1@h1#2", "1@h3#1", "2@h1#1", "9@h1#1"] {
        assert!(is_ignored(&fixture, &run, task), "{task}");
    }
    assert!(is_ignored(&fixture, &name("pom-99"), "1@h1#1"), "there is no such run");
    fixture.report(&run, "1@h1#1", Changed);
    assert!(is_ignored(&fixture, &run, "1@h1#1"), "it has reported");
    assert_eq!(fixture.abort(&run), ProposalResult::Done);
    fixture.report(&run, "1@h2#1", Changed);
    assert!(is_ignored(&fixture, &run, "1@h2#1"), "{} is over", fixture.phase(&run));
}

#[test]
fn failed_task_halts_run_until_retry() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { parallel: Some(1), ..action_step("1", &["h1", "h2", "h3"]) };
    let run = fixture.start_steps([step, action_step("2", &["h1"])]);
    assert_eq!(fixture.orders(), "1@h1#1");
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str(), fixture.due().wake), ("halted", "", None));
    assert_eq!(fixture.halt_reason(&run), "step 1 \"step 1\" failed on h1: BTN-0400 it did not go well.");
    assert_eq!(code(&fixture.propose(LogCommand::ResumeRun { run: run.clone() })), "BTN-0123");
    assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("running", "1@h1#2"));
    assert_eq!(fixture.report(&run, "1@h1#1", Changed), ProposalResult::Already, "the first attempt is over");
    fixture.report(&run, "1@h1#2", Changed);
    assert_eq!(fixture.orders(), "1@h2#1");
}

#[test]
fn retry_on_one_host_waits_for_decision_on_other_failed_hosts() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1", "h2"])]);
    fixture.report(&run, "1@h1#1", Failed);
    fixture.report(&run, "1@h2#1", Failed);
    fixture.retry(&run, Some("1"), Some("h1"));
    assert_eq!((fixture.phase(&run), fixture.orders().as_str(), fixture.due().wake), ("halted", "", None));
    fixture.skip(&run, Some("1"), Some("h2"));
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("running", "1@h1#2"));
    fixture.report(&run, "1@h1#2", Changed);
    assert_eq!(fixture.phase(&run), "succeeded");
}

#[test]
fn automatic_retry_waits_for_delay_and_halts_after_last_attempt() {
    let mut fixture = EngineFixture::new();
    let step =
        PlanStep { retry: RetryPolicy { attempts: 2, delay: TimeSpan::from_secs(5) }, ..action_step("1", &["h1"]) };
    let run = fixture.start_steps([step]);
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("running", ""));
    assert_eq!(fixture.due().wake, Some(fixture.now.plus(TimeSpan::from_secs(5))));
    fixture.advance_clock(5);
    assert_eq!(fixture.orders(), "1@h1#2");
    fixture.report(&run, "1@h1#2", Failed);
    assert_eq!(fixture.phase(&run), "halted");
}

#[test]
fn run_proceeds_past_failed_step_marked_continue_on_failure() {
    let mut fixture = EngineFixture::new();
    let step = PlanStep { on_failure: StepFailurePolicy::Continue, ..action_step("1", &["h1"]) };
    let run = fixture.start_steps([step, action_step("2", &["h1"])]);
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!(fixture.orders(), "2@h1#1");
    assert!(fixture.run(&run).history.iter().any(|line| line.what.contains("failed: BTN-0400")));
}

#[test]
fn halted_run_resends_delivered_tasks_but_starts_no_new_ones() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1", "h2", "h3"])]);
    fixture.report(&run, "1@h1#1", Failed);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""), "undelivered tasks do not start");
    let on_h2 = fixture.task(&run, "1@h2#1");
    let due = pending_work_except(&fixture.state, fixture.now, |task| (*task == on_h2).then_some(0));
    assert_eq!(due.orders.into_iter().map(|order| order.task).collect::<Vec<_>>(), [on_h2]);
}

/// A step with `on_failure: continue` also continues if its outcome is unknown but harmless, as for a read-only action.
/// This applies from feature level 3 (the cluster-wide compatibility version). At lower levels the run halts, because
/// old Raft logs must replay unchanged.
#[test]
fn continue_on_failure_ignores_unknown_outcome_only_if_it_is_harmless() {
    // `reported` is the error code that the agent reports, or `None` if no report arrives.
    let ends = |level: u32, action: &str, params: &Value, reported: Option<&str>| {
        let mut fixture = EngineFixture::at_level(1);
        fixture.state.level = FeatureLevel(level);
        let mut step = action_step("1", &["h1"]);
        step.on_failure = StepFailurePolicy::Continue;
        let StepOperation::Act { tasks } = &mut step.work else { unreachable!("an action") };
        (tasks[0].action, tasks[0].params) = (action.to_owned(), params.clone());
        let run = fixture.start_steps([step, action_step("2", &["h2"])]);
        let task = fixture.task(&run, "1@h1#1");
        if let Some(code) = reported {
            let fault = Some(Fault::new(code, "its time was over.", ""));
            let report = Box::new(TaskReport { fault, ..fixture.build_report(Unknown, Value::Null) });
            fixture.propose(LogCommand::ReportTask { task, report });
        } else {
            fixture.advance_clock(91);
            fixture.propose(LogCommand::ExpireTask { task });
        }
        fixture.phase(&run)
    };
    let repeatable = json!({ "argv": ["/bin/tell"], "repeatable": true });
    let killed = Some("BTN-0442");
    assert_eq!(ends(3, "exec.run", &repeatable, killed), "running");
    assert_eq!(ends(3, "exec.run", &repeatable, None), "halted", "it may still be running");
    // These error codes do not prove that the command has stopped, so the run halts. They stand for a task timeout, a
    // child process that could not be killed, several agent failures, and an unknown code from a later version.
    for code in ["BTN-0461", "BTN-0462", "BTN-0469", "BTN-0491", "BTN-0492", "BTN-0494", "BTN-9999"] {
        assert_eq!(ends(3, "exec.run", &repeatable, Some(code)), "halted", "{code}");
    }
    assert_eq!(ends(3, "exec.run", &json!({ "argv": ["/bin/tell"] }), killed), "halted");
    let port = json!({ "host": "h2", "port": 80 });
    assert_eq!(ends(3, "wait.tcp", &port, None), "running", "it changes nothing");
    assert_eq!(ends(2, "exec.run", &repeatable, killed), "halted");
}

#[test]
fn running_task_is_skipped_only_after_host_acknowledges_fencing_token() {
    let mut fixture = EngineFixture::new();
    let run = fixture
        .start(vec![vec![action_step("1", &["h1"]), action_step("2", &["h1"])], vec![action_step("3", &["h2"])]]);
    assert_eq!(code(&fixture.skip(&run, None, None)), "BTN-0118");
    fixture.skip(&run, Some("1"), None);
    assert_eq!(fixture.orders(), "2@h1#1");
    let fence = fixture.due().fences[0].index;
    assert_eq!(fixture.due().orders[0].index, fence, "the host's other task is resent with the new fence index");
    fixture.report(&run, "2@h1#1", Changed);
    assert_eq!(fixture.orders(), "");
    fixture.acknowledge(&run, "h1");
    assert_eq!(fixture.orders(), "3@h2#1");
}

#[test]
fn approval_step_requires_a_second_operator() {
    let mut fixture = EngineFixture::new();
    let confirmation = step_with("1", StepOperation::Confirm { text: "logged off?".to_owned() });
    let approval = step_with("2", StepOperation::Approval { text: "sure?".to_owned() });
    let run = fixture.start_steps([confirmation, approval, action_step("3", &["h1"])]);
    assert_eq!(code(&confirm(&mut fixture, &run, "anna", "2")), "BTN-0117");
    assert_eq!(confirm(&mut fixture, &run, "anna", "1"), ProposalResult::Done);
    assert_eq!(code(&confirm(&mut fixture, &run, "anna", "2")), "BTN-0117");
    assert_eq!(code(&fixture.skip(&run, Some("2"), None)), "BTN-0117", "skipping cannot bypass the approval");
    assert_eq!(fixture.orders(), "");
    assert_eq!(confirm(&mut fixture, &run, "ben", "2"), ProposalResult::Done);
    assert_eq!(confirm(&mut fixture, &run, "ben", "2"), ProposalResult::Already);
    assert_eq!(fixture.orders(), "3@h1#1");
    assert_eq!(code(&confirm(&mut fixture, &run, "ben", "3")), "BTN-0116");
}

#[test]
fn failed_role_transfer_cannot_be_skipped() {
    let mut fixture = EngineFixture::new();
    let mut step = transfer("1", false);
    step.condition = StepCondition::Deferred("missing.thing".to_owned());
    step.on_failure = StepFailurePolicy::Continue;
    let run = fixture.start_steps([step, action_step("2", &["h2"])]);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""));
    assert_eq!(code(&fixture.skip(&run, None, None)), "BTN-0128");
    assert_eq!(code(&fixture.skip(&run, Some("1"), None)), "BTN-0128");
    fixture.abort(&run);
    assert_eq!((fixture.phase(&run), fixture.primary().1), ("aborted", Epoch(1)));
}

#[test]
fn second_role_transfer_is_rejected_until_old_primary_rejoins() {
    let mut fixture = EngineFixture::new();
    fixture.start_steps([transfer("1", true)]);
    let back = |fixture: &mut EngineFixture| {
        let plan = fixture.plan(vec![vec![transfer("1", false)]]);
        code(&fixture.try_start(plan)).to_owned()
    };
    assert!(matches!(fixture.group().standings["db1"], MemberUnavailability::Detached { .. }));
    assert_eq!(back(&mut fixture), "BTN-0103");
    assert_eq!(fixture.propose(LogCommand::DeclareLost { group: group(), member: name("db1") }), ProposalResult::Done);
    assert_eq!(
        fixture.propose(LogCommand::DeclareLost { group: group(), member: name("db1") }),
        ProposalResult::Already
    );
    assert_eq!(back(&mut fixture), "BTN-0104", "a lost member is no target");
    fixture.start_steps([rejoin_step("1", "db1")]);
    assert_eq!(back(&mut fixture), "started");
    assert_eq!(fixture.primary(), ("db1".to_owned(), Epoch(3)));
    assert_eq!(code(&fixture.propose(LogCommand::DeclareLost { group: group(), member: name("db1") })), "BTN-0124");
}

#[test]
fn stale_plan_is_rejected_with_description_of_the_difference() {
    let mut fixture = EngineFixture::new();
    let good = fixture.plan(vec![vec![action_step("1", &["h1"])]]);
    let mut refused = |change: &dyn Fn(&mut baton_model::plan::ExecutionPlan)| {
        let mut plan = good.clone();
        change(&mut plan);
        let fault = refusal(fixture.try_start(plan));
        format!("{} {}", fault.code, fault.message)
    };
    assert_eq!(
        refused(&|plan| plan.epoch = Epoch(7)),
        "BTN-0102 the plan is out of date: it was made for primary db1 in epoch 7, but db1 is primary in epoch 1."
    );
    assert_eq!(
        refused(&|plan| plan.group_revision = 9),
        "BTN-0102 the plan is out of date: it was made for revision 9 of group pom, but the current revision is 1."
    );
    assert!(refused(&|plan| plan.runbook_digest = Digest::of_bytes(b"x")).contains("runbook move has changed"));
    assert!(refused(&|plan| plan.runbook = name("gone")).contains("no longer has a runbook gone"));
    assert_eq!(
        refused(&|plan| plan.stages.push(plan.stages[0].clone())),
        "BTN-0126 the plan cannot be carried out: two steps are called 1."
    );
    let (plan, digest) = (Box::new(good.clone()), Digest::of_bytes(b"shown"));
    let start = LogCommand::StartRun { plan, digest, acceptance: None, cause: None };
    assert_eq!(code(&fixture.propose(start)), "BTN-0102");
}

#[test]
fn second_run_on_busy_group_is_refused() {
    let mut fixture = EngineFixture::new();
    let plan = fixture.plan(vec![vec![action_step("1", &["h1"])]]);
    let run = fixture.start_steps([action_step("1", &["h1"])]);

    let fault = refusal(fixture.try_start(plan));
    assert_eq!(fault.code, "BTN-0101");
    assert!(fault.remedy.contains(&format!("baton watch {run}")), "{fault}");
    assert_eq!(code(&fixture.propose(LogCommand::RemoveGroup { group: group() })), "BTN-0101");
}

#[test]
fn repeated_request_returns_cached_result() {
    let mut fixture = EngineFixture::new();
    let plan = fixture.plan(vec![]);
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    let first = fixture.propose_as(operator("anna"), "", Some("r1"), command.clone());
    assert_eq!(first, ProposalResult::Started { run: name("pom-1") });
    assert_eq!(fixture.propose_as(operator("anna"), "", Some("r1"), command.clone()), first);
    assert_eq!(
        fixture.propose_as(operator("anna"), "", Some("r2"), command),
        ProposalResult::Started { run: name("pom-2") }
    );
    assert_eq!(fixture.state.audit.entries, 4, "the definition, the level and two starts");
}

#[test]
fn epoch_and_run_numbers_survive_group_removal() {
    let mut fixture = EngineFixture::new();
    for _ in 0..ENDED_RUNS_MAX + 5 {
        fixture.start(vec![]);
    }
    assert_eq!(fixture.state.runs.len(), ENDED_RUNS_MAX);
    assert_eq!(fixture.state.runs.keys().next(), Some(&name("pom-6")));
    fixture.start_steps([transfer("1", false)]);
    fixture.propose(LogCommand::RemoveGroup { group: group() });
    // Recreate the group with db2 as its primary, because a group file must name the member that was primary when the
    // group was removed.
    fixture.define(definition(&["db2", "db1"]));
    assert_eq!(fixture.primary().1, Epoch(3));
    assert_eq!(fixture.start(vec![]), name(&format!("pom-{}", ENDED_RUNS_MAX + 7)));
}

#[test]
fn cluster_generation_only_increases() {
    let mut fixture = EngineFixture::new();
    assert_eq!(fixture.propose(LogCommand::RaiseGeneration { generation: 2 }), ProposalResult::Done);
    assert_eq!(code(&fixture.propose(LogCommand::RaiseGeneration { generation: 2 })), "BTN-0125");
}

#[test]
fn group_update_never_moves_primary_role() {
    let mut fixture = EngineFixture::new();
    let define = |fixture: &mut EngineFixture, members: &[&str]| code(&fixture.define(definition(members))).to_owned();
    assert_eq!(define(&mut fixture, &["db2", "db1"]), "defined");
    assert_eq!(define(&mut fixture, &["db2", "db1"]), "already");
    assert_eq!(fixture.primary(), ("db1".to_owned(), Epoch(1)));
    assert_eq!(define(&mut fixture, &["db2"]), "BTN-0113");
    fixture.start_steps([action_step("1", &["h1"])]);
    assert_eq!(define(&mut fixture, &["db1"]), "BTN-0101");
}

#[test]
fn run_halts_when_agent_declines_task() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"])]);
    let task = fixture.task(&run, "1@h1#1");
    let fault = baton_model::outcome::Fault::new("BTN-0435", "stale.", "");
    fixture.propose(LogCommand::DeclineTask { task, fault });
    assert_eq!(fixture.phase(&run), "halted");
    fixture.abort(&run);
    assert_eq!(code(&fixture.abort(&run)), "BTN-0127");
    assert_eq!(code(&fixture.skip(&run, Some("1"), None)), "BTN-0127");
    assert_eq!(code(&fixture.retry(&run, None, None)), "BTN-0118");
    assert_eq!(code(&confirm(&mut fixture, &run, "ben", "1")), "BTN-0116");
    assert_eq!(code(&fixture.abort(&name("pom-9"))), "BTN-0111");
}

#[test]
fn data_loss_action_is_rejected_unless_run_is_forced() {
    let mut fixture = EngineFixture::new();
    let force = |step: &mut baton_model::plan::PlanStep, undo: bool| {
        let StepOperation::Act { tasks } = &mut step.work else { panic!("the step is an action step") };
        let tasks = if undo { &mut step.undo } else { tasks };
        tasks.iter_mut().for_each(|task| task.action = "mssql.ag.force_failover".to_owned());
    };
    for undo in [false, true] {
        let mut step = undoable("1", &["h1"]);
        force(&mut step, undo);
        let mut plan = fixture.plan(vec![vec![step]]);
        assert_eq!(code(&fixture.try_start(plan.clone())), "BTN-0126");
        plan.kind = RunbookKind::Forced;
        let run = started(fixture.try_start(plan));
        fixture.report(&run, "1@h1#1", Changed);
    }
}
