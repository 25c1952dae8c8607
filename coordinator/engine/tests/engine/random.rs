//! Property test: operators send any command at any time, and agents send duplicate and wrong reports. No sequence
//! violates an invariant, panics, or leaves a run that cannot finish.

use baton_engine::{
    apply::apply,
    codec,
    command::{LogCommand, ProposalResult},
    due::pending_work,
    level::FeatureLevel,
    state::{DrillFailback, ReplicatedState},
};
use baton_model::{
    author::ChangeActor,
    data_loss::TimestampedHostSample,
    ids::{RunId, StepId, TaskId},
    outcome::{Fault, TaskOutcome},
    plan::{
        PlanDisplayText, PlanStep, RetryPolicy, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy,
    },
    time::{Moment, TimeSpan},
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::connection_checks::{probe, report};
use crate::fixture::*;
use crate::repairs::{repair_command, with_repairs};
use crate::windows::window;

#[derive(Debug, Clone)]
enum RandomEngineOperation {
    Start(Vec<Vec<RandomStepSpec>>),
    Report {
        pick: u8,
        outcome: u8,
        stale: u8,
    },
    Acknowledge {
        pick: u8,
        short: bool,
    },
    Expire,
    Later(u16),
    Retry(u8),
    Skip(u8),
    Resume,
    Abort,
    Confirm {
        second: bool,
    },
    Lost,
    Decline(u8),
    Unreachable(u8),
    Redefine {
        members: u8,
    },
    Remove,
    Generation(u8),
    Level(u32),
    Sample {
        pick: u8,
        primary: bool,
    },
    Again,
    /// Proposes that a maintenance window is open. The proposal has `clocks` coordinator clock readings, each wrong by
    /// `off` seconds.
    OpenWindow {
        clocks: u8,
        off: i16,
    },
    OverrideWindow,
    /// Reports the coordinators' connection check results, either for the pending check or, if `stale` is set, for an
    /// earlier one.
    ConnectionChecks {
        words: u8,
        stale: bool,
    },
    OverrideAlive,
    Drill,
    /// Starts the scheduled run.
    StartScheduled(Vec<Vec<RandomStepSpec>>),
    /// Declares repairs if the group is idle, and starts one.
    Repair {
        urgent: bool,
        specs: Vec<Vec<RandomStepSpec>>,
    },
    CallOff,
}

/// The random parameters from which a step is built.
#[derive(Debug, Clone)]
struct RandomStepSpec {
    kind: u8,
    hosts: u8,
    parallel: u8,
    attempts: u8,
    continues: bool,
    skips: bool,
    condition: u8,
    register: bool,
    window: u8,
}

fn step_spec() -> impl Strategy<Value = RandomStepSpec> {
    (0..13u8, 1..8u8, 0..3u8, 1..4u8, any::<bool>(), any::<bool>(), 0..8u8, any::<bool>(), 0..6u8).prop_map(
        |(kind, hosts, parallel, attempts, continues, skips, condition, register, window)| RandomStepSpec {
            kind,
            hosts,
            parallel,
            attempts,
            continues,
            skips,
            condition,
            register,
            window,
        },
    )
}

fn operation() -> impl Strategy<Value = RandomEngineOperation> {
    prop_oneof![
        3 => prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 0..5).prop_map(RandomEngineOperation::Start),
        10 => (any::<u8>(), 0..10u8, 0..8u8).prop_map(|(pick, outcome, stale)| RandomEngineOperation::Report { pick, outcome, stale }),
        4 => (any::<u8>(), prop::bool::weighted(0.2)).prop_map(|(pick, short)| RandomEngineOperation::Acknowledge { pick, short }),
        2 => Just(RandomEngineOperation::Expire),
        2 => (0..200u16).prop_map(RandomEngineOperation::Later),
        3 => any::<u8>().prop_map(RandomEngineOperation::Retry),
        3 => any::<u8>().prop_map(RandomEngineOperation::Skip),
        2 => Just(RandomEngineOperation::Resume),
        1 => Just(RandomEngineOperation::Abort),
        3 => any::<bool>().prop_map(|second| RandomEngineOperation::Confirm { second }),
        1 => Just(RandomEngineOperation::Lost),
        1 => any::<u8>().prop_map(RandomEngineOperation::Decline),
        1 => any::<u8>().prop_map(RandomEngineOperation::Unreachable),
        1 => any::<u8>().prop_map(|members| RandomEngineOperation::Redefine { members }),
        1 => Just(RandomEngineOperation::Remove),
        1 => any::<u8>().prop_map(RandomEngineOperation::Generation),
        1 => (1..=FeatureLevel::SUPPORTED.0).prop_map(RandomEngineOperation::Level),
        2 => (any::<u8>(), any::<bool>()).prop_map(|(pick, primary)| RandomEngineOperation::Sample { pick, primary }),
        1 => Just(RandomEngineOperation::Again),
        3 => (0..4u8, prop_oneof![Just(0i16), -400..400i16]).prop_map(|(clocks, off)| RandomEngineOperation::OpenWindow { clocks, off }),
        1 => Just(RandomEngineOperation::OverrideWindow),
        4 => (any::<u8>(), prop::bool::weighted(0.2)).prop_map(|(words, stale)| RandomEngineOperation::ConnectionChecks { words, stale }),
        1 => Just(RandomEngineOperation::OverrideAlive),
        2 => Just(RandomEngineOperation::Drill),
        2 => prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 0..3).prop_map(RandomEngineOperation::StartScheduled),
        2 => (any::<bool>(), prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 0..3)).prop_map(|(urgent, specs)| RandomEngineOperation::Repair { urgent, specs }),
        1 => Just(RandomEngineOperation::CallOff),
    ]
}

fn step(id: &str, spec: &RandomStepSpec, alone: bool) -> PlanStep {
    let hosts: Vec<&str> =
        ["h1", "h2", "h3"].into_iter().enumerate().filter(|(n, _)| spec.hosts >> n & 1 == 1).map(|(_, h)| h).collect();
    let mut step = match spec.kind {
        0 if alone => transfer(id, spec.continues),
        1 => step_with(id, StepOperation::Confirm { text: "ready?".to_owned() }),
        2 => step_with(id, StepOperation::Approval { text: "sure?".to_owned() }),
        3 => step_with(id, StepOperation::Rejoin { member: name("db1") }),
        12 => probe(id, u32::from(spec.attempts), spec.skips.then_some("alive")),
        10 | 11 => {
            let text = if spec.register { "paused: ${found}" } else { "paused" }.to_owned();
            let because = PlanDisplayText { text, deferred: spec.register };
            let member = name(if spec.skips { "db1" } else { "db2" });
            step_with(id, StepOperation::Detach { member, because, maintenance: false })
        }
        4..7 => undoable(id, &hosts),
        _ => action_step(id, &hosts),
    };
    if spec.kind == 5 {
        // Duplicate the undo tasks, so that each host runs two undo actions in sequence.
        step.undo.extend(step.undo.clone());
    }
    step.retry = RetryPolicy { attempts: u32::from(spec.attempts), delay: TimeSpan::from_secs(5) };
    step.parallel = (spec.parallel > 0).then_some(u32::from(spec.parallel));
    step.on_failure = if spec.continues { StepFailurePolicy::Continue } else { StepFailurePolicy::Halt };
    step.unreachable = if spec.skips { UnreachableHostPolicy::Skip } else { UnreachableHostPolicy::Fail };
    step.condition = match spec.condition {
        0 => StepCondition::Never("false".to_owned()),
        1 => StepCondition::Deferred("found == 7".to_owned()),
        2 => StepCondition::Deferred("found.deep.missing".to_owned()),
        _ => StepCondition::Always,
    };
    step.window = match spec.window {
        0 => Some(window("night", &[(0, 60), (300, 900), (2000, 2500)])),
        1 => Some(window("day", &[(200, 500)])),
        _ => None,
    };
    step.register = spec.register.then(|| "found".to_owned());
    step.keep = (spec.register && spec.skips).then(|| "found".to_owned());
    if let (StepOperation::Act { tasks }, true) = (&mut step.work, spec.condition > 5) {
        for task in tasks {
            task.params = json!({ "name": "${found}" });
            task.deferred = true;
        }
    }
    step
}

fn stages(specs: &[Vec<RandomStepSpec>]) -> Vec<Vec<PlanStep>> {
    let mut moved = false;
    let id = |stage: usize, number: usize| format!("{}.{}", stage + 1, number + 1);
    specs
        .iter()
        .enumerate()
        .map(|(stage, together)| {
            let mut steps: Vec<PlanStep> =
                together.iter().enumerate().map(|(n, spec)| step(&id(stage, n), spec, together.len() == 1)).collect();
            for step in &mut steps {
                if matches!(step.work, StepOperation::Transfer { .. }) && std::mem::replace(&mut moved, true) {
                    *step = action_step(&step.id.0, &["h1"]);
                }
            }
            steps
        })
        .collect()
}

/// Picks a task to report on: usually one that is ready to be sent, and otherwise any task of the newest run, possibly
/// with a wrong attempt number.
fn some_task(fixture: &EngineFixture, pick: u8, stale: u8) -> Option<TaskId> {
    let due = fixture.due().orders;
    if stale > 1 && !due.is_empty() {
        return Some(due[usize::from(pick) % due.len()].task.clone());
    }
    let run = fixture.state.runs.values().last()?;
    let all: Vec<TaskId> =
        run.steps.iter().flat_map(|(step, state)| state.tasks.iter().map(|task| run.task_id(step, task))).collect();
    let mut task = all.get(usize::from(pick) % all.len().max(1))?.clone();
    task.attempt = (task.attempt + u32::from(stale % 2)).saturating_sub(u32::from(pick % 2));
    Some(task)
}

fn newest(fixture: &EngineFixture) -> RunId {
    fixture.state.runs.keys().last().cloned().unwrap_or_else(|| name("pom-1"))
}

fn apply_operation(fixture: &mut EngineFixture, operation_kind: &RandomEngineOperation) {
    let outcomes =
        [TaskOutcome::Changed, TaskOutcome::Unchanged, TaskOutcome::Failed, TaskOutcome::Refused, TaskOutcome::Unknown];
    let run = newest(fixture);
    let step_of = |fixture: &EngineFixture, pick: u8| -> Option<StepId> {
        let steps = fixture.state.runs.get(&run)?.steps.keys().cloned().collect::<Vec<_>>();
        (!pick.is_multiple_of(3)).then(|| steps.get(usize::from(pick) % steps.len().max(1)).cloned()).flatten()
    };
    let host_of = |pick: u8| (pick % 4 == 1).then(|| name(["h1", "h2", "h3"][usize::from(pick / 4) % 3]));
    match operation_kind {
        RandomEngineOperation::Start(specs) => {
            if fixture.state.groups.contains_key(&group()) {
                let plan = fixture.plan(stages(specs));
                fixture.try_start(plan);
            }
        }
        RandomEngineOperation::Report { pick, outcome, stale } => {
            let Some(task) = some_task(fixture, *pick, *stale) else { return };
            let outcome = outcomes.get(usize::from(*outcome)).copied().unwrap_or(TaskOutcome::Changed);
            let data = [json!(7), json!({ "deep": 0.1 + 0.2 }), Value::Null][usize::from(*pick) % 3].clone();
            let report = Box::new(fixture.build_report(outcome, data));
            let agent = ChangeActor::Agent(task.host.clone());
            fixture.propose_as(agent, "", None, LogCommand::ReportTask { task, report });
        }
        RandomEngineOperation::Acknowledge { pick, short } => {
            let raises = fixture.due().fences;
            let Some(raise) = raises.get(usize::from(*pick) % raises.len().max(1)).cloned() else { return };
            let index = raise.index - u64::from(*short);
            fixture.propose(LogCommand::AcknowledgeFence { run: raise.run, host: raise.host, index });
        }
        RandomEngineOperation::Expire => {
            for task in fixture.due().expired {
                fixture.propose(LogCommand::ExpireTask { task });
            }
            // Also try to expire an arbitrary task. Its deadline may not have passed, or it may not even be waiting for
            // a report.
            if let Some(task) = some_task(fixture, 0, 0) {
                fixture.propose(LogCommand::ExpireTask { task });
            }
        }
        RandomEngineOperation::Later(seconds) => fixture.advance_clock(u64::from(*seconds)),
        RandomEngineOperation::Retry(pick) => {
            let target = baton_engine::command::TaskSelector { step: step_of(fixture, *pick), host: host_of(*pick) };
            fixture.propose(LogCommand::RetryTasks { run, target });
        }
        RandomEngineOperation::Skip(pick) => {
            let target = baton_engine::command::TaskSelector { step: step_of(fixture, *pick), host: host_of(*pick) };
            fixture.propose(LogCommand::SkipTasks { run, target });
        }
        RandomEngineOperation::Resume => {
            fixture.propose(LogCommand::ResumeRun { run });
        }
        RandomEngineOperation::Abort => {
            fixture.abort(&run);
        }
        RandomEngineOperation::Confirm { second } => {
            let steps = fixture.state.runs.get(&run).map(|run| run.current_steps()).unwrap_or_default();
            for step in steps {
                let who = operator(if *second { "zoe" } else { "anna" });
                fixture.propose_as(who, "", None, LogCommand::ConfirmStep { run: run.clone(), step });
            }
        }
        RandomEngineOperation::Lost => {
            fixture.propose(LogCommand::DeclareLost { group: group(), member: name("db2") });
        }
        RandomEngineOperation::Decline(pick) => {
            if let Some(task) = some_task(fixture, *pick, 2) {
                fixture.propose(LogCommand::DeclineTask { task, fault: Fault::new("BTN-0435", "stale.", "") });
            }
        }
        RandomEngineOperation::Unreachable(pick) => {
            if let Some(task) = some_task(fixture, *pick, 2) {
                if pick.is_multiple_of(3) {
                    fixture.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] });
                }
                let at_rest = pick.is_multiple_of(2);
                fixture.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest });
            }
        }
        RandomEngineOperation::Redefine { members } => {
            let members = [&["db1", "db2"][..], &["db2", "db1", "db3"], &["db1"]][usize::from(*members) % 3];
            fixture.define(definition(members));
        }
        RandomEngineOperation::Remove => {
            fixture.propose(LogCommand::RemoveGroup { group: group() });
        }
        RandomEngineOperation::Generation(generation) => {
            fixture.propose(LogCommand::RaiseGeneration { generation: u64::from(*generation) });
        }
        RandomEngineOperation::Level(level) => {
            fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(*level) });
        }
        RandomEngineOperation::Sample { pick, primary } => {
            let data = json!({ "role": if *primary { "PRIMARY" } else { "RESOLVING" }, "weight": 0.1 + 0.2 });
            let host = name(["h1", "h2", "h3", "h4"][usize::from(*pick) % 4]);
            // Backdate some query results, as if they arrived late from an earlier leader.
            let seen = Moment(fixture.now.0 - u64::from(*pick % 3) * 1000);
            let sampled = TimestampedHostSample::new(seen, data);
            fixture.propose(LogCommand::RecordSample { group: group(), sample: name("ag"), host, sampled });
        }
        RandomEngineOperation::OpenWindow { clocks, off } => {
            let stage = fixture.state.runs.get(&run).map_or(0, |run| run.stage);
            fixture.open_window(&run, stage, &vec![i64::from(*off); usize::from(*clocks)]);
        }
        RandomEngineOperation::ConnectionChecks { words, stale } => {
            let Some(asked) = fixture.due().probes.first().cloned() else { return };
            let words = ["---", "--", "-", "", "--+", "-??", "+"][usize::from(*words) % 7];
            report(fixture, &asked.run, &asked.step.0, asked.index - u64::from(*stale), words);
        }
        RandomEngineOperation::OverrideAlive => {
            fixture.propose(LogCommand::OverrideGuard { run, guard: "alive".to_owned() });
        }
        RandomEngineOperation::OverrideWindow => {
            fixture.propose(LogCommand::OverrideGuard { run, guard: "window".to_owned() });
        }
        RandomEngineOperation::Drill => {
            // Real coordinators never schedule a drill below feature level 5, so this test does not either.
            if fixture.state.level >= FeatureLevel(5) {
                let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(60) };
                fixture.propose(LogCommand::BookDrill { group: group(), at: fixture.now, there: name("move"), back });
            }
        }
        RandomEngineOperation::StartScheduled(specs) => {
            let booking = fixture.state.groups.get(&group()).and_then(|group| group.booking.as_ref());
            if let Some(booking) = booking.map(|booking| booking.number) {
                let plan = fixture.plan(stages(specs));
                fixture.propose(LogCommand::StartBooked { booking, digest: plan.digest(), plan: Box::new(plan) });
            }
        }
        RandomEngineOperation::Repair { urgent, specs } => {
            if fixture.state.groups.get(&group()).is_some_and(|group| group.open_run.is_none()) {
                fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(7) });
                fixture.define(with_repairs(definition(&["db1", "db2"])));
            }
            if fixture.state.groups.contains_key(&group()) {
                let repair = if *urgent { "urgent" } else { "limited" };
                let command = repair_command(fixture.plan(stages(specs)), repair, "db2");
                fixture.propose_as_leader(command);
            }
        }
        RandomEngineOperation::CallOff => {
            fixture.propose_as_leader(LogCommand::CallOffRun { run, why: "h1 is lost".to_owned() });
        }
        RandomEngineOperation::Again => {
            let command = LogCommand::ResumeRun { run };
            let first = fixture.propose_as(operator("anna"), "", Some("r1"), command.clone());
            assert_eq!(fixture.propose_as(operator("anna"), "", Some("r1"), command), first);
        }
    }
}

fn replay(state: &mut ReplicatedState, log: &[(baton_engine::apply::LogPosition, Vec<u8>)]) -> Vec<ProposalResult> {
    log.iter()
        .map(|(position, bytes)| {
            apply(state, *position, &codec::decode_proposal(bytes).expect("the encoded value decodes"))
        })
        .collect()
}

mod slow {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        #[test]
        fn random_command_sequences_preserve_invariants(first in prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 1..5), operations in prop::collection::vec(operation(), 1..60)) {
            let mut fixture = EngineFixture::at_level(1);
            apply_operation(&mut fixture, &RandomEngineOperation::Start(first));
            for operation_kind in &operations {
                apply_operation(&mut fixture, operation_kind);
                let work = fixture.due();
                prop_assert_eq!(&pending_work(&fixture.state, fixture.now), &work);
                for order in work.orders {
                    let run = &fixture.state.runs[&order.task.run];
                    prop_assert!(order.index <= run.mark && baton_engine::due::fence_on_host(run, &order.task.host).is_none_or(|mark| mark <= order.index));
                }
            }
            let whole = codec::encode_state(&fixture.state);
            prop_assert_eq!(&codec::decode_state(&whole).expect("the encoded value decodes"), &fixture.state);
            let mut again = ReplicatedState::default();
            let answers = replay(&mut again, &fixture.log);
            prop_assert_eq!(&codec::encode_state(&again), &whole);
            // Restoring a snapshot and replaying the rest of the log must give the same results as replaying the whole log.
            // Test this with snapshots taken at one, two and three quarters of the log.
            let (mut upto, mut applied) = (ReplicatedState::default(), 0);
            for part in 1..4 {
                let cut = fixture.log.len() * part / 4;
                replay(&mut upto, &fixture.log[applied..cut]);
                applied = cut;
                let mut restored = codec::decode_state(&codec::encode_state(&upto)).expect("the encoded value decodes");
                prop_assert_eq!(&replay(&mut restored, &fixture.log[cut..]), &answers[cut..].to_vec());
                prop_assert_eq!(&codec::encode_state(&restored), &whole, "cut at {}", cut);
            }
            prop_assert!(fixture.run_to_completion(), "stuck: {:#?}", fixture.state.runs.values().last());
        }
    }
}
