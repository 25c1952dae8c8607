//! Checks that the engine accepts every `baton` command that the view of a run suggests to operators.

use baton_engine::{
    command::{LogCommand, ProposalResult, TaskSelector},
    connection_check::{ConnectionOutcome, CoordinatorConnectivityReport, EndpointConnectionResult},
};
use baton_model::outcome::TaskOutcome;

use super::*;
use crate::fixtures::{RunFixture, group_file};

fn start(steps: &str) -> RunFixture {
    RunFixture::start(&group_file(), &format!("steps:\n{steps}"))
}

/// Returns the commands offered for the run, with "baton", the run id and `--reason` stripped. Also checks that the
/// engine accepts each command from an operator other than the one who started the run.
fn offered_commands(fixture: &RunFixture) -> Vec<String> {
    let commands = available_commands(fixture.run(), fixture.state.level);
    for offered in &commands {
        assert_eq!(fixture.clone().apply_command("bo", command(fixture, offered)), ProposalResult::Done, "{offered:?}");
    }
    let short = |offered: AvailableRunCommandView| {
        offered.command.replace("baton ", "").replace(" shop-1", "").replace(" --reason …", "")
    };
    commands.into_iter().map(short).collect()
}

fn command(fixture: &RunFixture, offered: &AvailableRunCommandView) -> LogCommand {
    let run = fixture.run.clone();
    let target = TaskSelector { step: offered.step.clone(), host: offered.host.clone() };
    match offered.verb.as_str() {
        "resume" => LogCommand::ResumeRun { run },
        "retry" => LogCommand::RetryTasks { run, target },
        "skip" => LogCommand::SkipTasks { run, target },
        "abort" => LogCommand::AbortRun { run },
        "confirm" | "approve" => LogCommand::ConfirmStep { run, step: offered.step.clone().expect("a step") },
        "override" => {
            let guard = offered.command.split(' ').nth(3).expect("a guard").to_owned();
            LogCommand::OverrideGuard { run, guard }
        }
        other => panic!("unexpected verb {other}"),
    }
}

const STOP: &str = "  - { on: database, service.stop: { name: db }, undo: { service.start: { name: db } } }\n";

#[test]
fn halted_run_does_not_offer_to_skip_tasks_still_running() {
    let mut fixture = start(STOP);
    assert_eq!(offered_commands(&fixture), ["abort"]);
    fixture.finish_task("1", "db1", TaskOutcome::Unknown);
    assert_eq!(offered_commands(&fixture), ["retry", "skip 1 --host db1", "abort"]);
    fixture.finish_task("1", "db2", TaskOutcome::Changed);
    assert_eq!(offered_commands(&fixture), ["retry", "skip 1", "abort"]);
    fixture.finish_task("1", "db1", TaskOutcome::Changed);
    assert_eq!(offered_commands(&fixture), ["resume", "abort"], "a late report resolved the unknown outcome");
}

#[test]
fn halted_rollback_offers_abort_only_when_no_undo_step_is_running() {
    let mut fixture = start(STOP);
    fixture.finish_task("1", "db1", TaskOutcome::Changed);
    fixture.finish_task("1", "db2", TaskOutcome::Failed);
    let run = fixture.run.clone();
    assert_eq!(fixture.apply_command("ana", LogCommand::AbortRun { run }), ProposalResult::Done);
    assert_eq!(offered_commands(&fixture), Vec::<String>::new(), "the rollback is in progress");
    fixture.finish_task("1/undo", "db1", TaskOutcome::Failed);
    assert_eq!(offered_commands(&fixture), ["retry", "skip 1/undo --host db1"]);
    fixture.finish_task("1/undo", "db2", TaskOutcome::Changed);
    assert_eq!(offered_commands(&fixture), ["retry", "skip 1/undo", "abort"]);
}

#[test]
fn each_kind_of_waiting_step_offers_its_command() {
    let mut fixture = start("  - confirm: Is it so\n  - approval: May it\n");
    assert_eq!(offered_commands(&fixture), ["confirm 1", "abort"]);
    let (run, step) = (fixture.run.clone(), StepId("1".to_owned()));
    assert_eq!(fixture.apply_command("ana", LogCommand::ConfirmStep { run, step }), ProposalResult::Done);
    assert_eq!(offered_commands(&fixture), ["approve 2", "abort"]);
    let roles = available_commands(fixture.run(), FeatureLevel::SUPPORTED).into_iter().map(|offered| offered.role);
    assert_eq!(roles.collect::<Vec<_>>(), ["approver", "operator"]);
    let waits = start("  - { on: database, service.stop: { name: db }, window: noon }\n");
    assert_eq!(offered_commands(&waits), ["override window", "abort"]);
}

#[test]
fn skip_is_not_offered_for_step_that_continues_on_failure() {
    let begin = "on: new.database, service.start: { name: db }";
    let flaky = format!("  - {{ {begin}, on_failure: continue }}\n");
    let mut fixture = start(&format!("{flaky}  - role.transfer: {{}}\n  - {{ {begin} }}\n"));
    fixture.finish_task("1", "db2", TaskOutcome::Failed);
    fixture.finish_task("3", "db2", TaskOutcome::Failed);
    assert_eq!(offered_commands(&fixture), ["retry", "skip 3", "abort"]);
    let last = available_commands(fixture.run(), FeatureLevel::SUPPORTED).pop().expect("an offered command");
    assert!(last.says.contains("b stays primary"), "{last:?}");
}

#[test]
fn offer_to_skip_failed_check_mentions_the_failure() {
    let description = |step: &str, fail: &dyn Fn(&mut RunFixture)| {
        let mut fixture = RunFixture::start(&group_file(), step);
        fail(&mut fixture);
        let commands = available_commands(fixture.run(), FeatureLevel::SUPPORTED);
        commands.into_iter().find(|offered| offered.verb == "skip").expect("the step can be skipped").says
    };
    let fails = |fixture: &mut RunFixture| fixture.finish_task("p1", "db1", TaskOutcome::Failed);
    let check = |step: &str| format!("prechecks:\n  - {{ {step} }}\nsteps:\n  - confirm: Is it so\n");
    let stopped = check("on: old.database, service.stopped: { name: db }");
    assert_eq!(description(&stopped, &fails), "continue although this check failed");
    let gone = check("coordinators.unreachable: { tcp: [\"10.0.0.1:5432\"], from: 1 }");
    let answers = |fixture: &mut RunFixture| {
        let index = match fixture.run().steps[&StepId("p1".to_owned())].verdict {
            StepStatus::Probing { index } => index,
            ref other => panic!("the step should be probing the endpoint: {other:?}"),
        };
        let observed = vec![EndpointConnectionResult {
            endpoint: "10.0.0.1:5432".to_owned(),
            connection: ConnectionOutcome::Made,
        }];
        let sightings = vec![CoordinatorConnectivityReport { coordinator: "c1".to_owned(), endpoints: observed }];
        let (run, step) = (fixture.run.clone(), StepId("p1".to_owned()));
        fixture.apply_command("c1", LogCommand::ReportSightings { run, step, index, sightings, coordinators: 1 });
    };
    assert!(description(&gone, &answers).ends_with("this risks split brain"), "{}", description(&gone, &answers));
    let act = "steps:\n  - { on: old.database, service.stop: { name: db } }\n";
    assert_eq!(
        description(act, &|fixture| fixture.finish_task("1", "db1", TaskOutcome::Failed)),
        "continue as if it had succeeded"
    );
}

#[test]
fn abort_description_lists_steps_without_undo() {
    let begin = "  - { on: new.database, service.start: { name: db } }\n";
    let mut fixture = start(&format!("{STOP}{begin}  - confirm: Is it so\n  - role.transfer: {{}}\n"));
    let description = |fixture: &RunFixture| {
        available_commands(fixture.run(), FeatureLevel::SUPPORTED).pop().expect("an offered command").says
    };
    fixture.finish_task("1", "db1", TaskOutcome::Changed);
    assert_eq!(description(&fixture), "roll back the changes and end the run");
    fixture.finish_task("1", "db2", TaskOutcome::Changed);
    let stays = "step 2 \"service.start db\" on db2";
    assert!(
        description(&fixture).ends_with(&format!("these have no undo and remain in effect: {stays}, if it ran")),
        "{}",
        description(&fixture)
    );
    fixture.finish_task("2", "db2", TaskOutcome::Changed);
    assert!(description(&fixture).ends_with(stays), "{}", description(&fixture));
}

#[test]
fn loop_step_id_is_shell_quoted() {
    assert_eq!(
        [shell_quote("1/undo"), shell_quote("5[edb]"), shell_quote("5[a'b]")],
        ["1/undo", "'5[edb]'", r"'5[a'\''b]'"]
    );
}
