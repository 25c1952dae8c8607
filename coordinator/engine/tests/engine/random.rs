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
use crate::fixture::{EngineFixture, action_step, definition, group, name, operator, step_with, transfer, undoable};
use crate::windows::window;

#[derive(Debug, Clone)]
enum RandomOperation {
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
    /// Opens a maintenance window using this many coordinator clocks, each offset by this many seconds.
    OpenWindow {
        clocks: u8,
        off: i16,
    },
    OverrideWindow,
    /// Reports connection checks, for the current request or a stale one.
    ConnectionChecks {
        words: u8,
        stale: bool,
    },
    OverrideAlive,
    Drill,
    /// Starts the scheduled run.
    StartScheduled(Vec<Vec<RandomStepSpec>>),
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

fn operation() -> impl Strategy<Value = RandomOperation> {
    prop_oneof![
        3 => prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 0..5).prop_map(RandomOperation::Start),
        10 => (any::<u8>(), 0..10u8, 0..8u8).prop_map(|(pick, outcome, stale)| RandomOperation::Report { pick, outcome, stale }),
        4 => (any::<u8>(), prop::bool::weighted(0.2)).prop_map(|(pick, short)| RandomOperation::Acknowledge { pick, short }),
        2 => Just(RandomOperation::Expire),
        2 => (0..200u16).prop_map(RandomOperation::Later),
        3 => any::<u8>().prop_map(RandomOperation::Retry),
        3 => any::<u8>().prop_map(RandomOperation::Skip),
        2 => Just(RandomOperation::Resume),
        1 => Just(RandomOperation::Abort),
        3 => any::<bool>().prop_map(|second| RandomOperation::Confirm { second }),
        1 => Just(RandomOperation::Lost),
        1 => any::<u8>().prop_map(RandomOperation::Decline),
        1 => any::<u8>().prop_map(RandomOperation::Unreachable),
        1 => any::<u8>().prop_map(|members| RandomOperation::Redefine { members }),
        1 => Just(RandomOperation::Remove),
        1 => any::<u8>().prop_map(RandomOperation::Generation),
        1 => (1..=FeatureLevel::SUPPORTED.0).prop_map(RandomOperation::Level),
        2 => (any::<u8>(), any::<bool>()).prop_map(|(pick, primary)| RandomOperation::Sample { pick, primary }),
        1 => Just(RandomOperation::Again),
        3 => (0..4u8, prop_oneof![Just(0i16), -400..400i16]).prop_map(|(clocks, off)| RandomOperation::OpenWindow { clocks, off }),
        1 => Just(RandomOperation::OverrideWindow),
        4 => (any::<u8>(), prop::bool::weighted(0.2)).prop_map(|(words, stale)| RandomOperation::ConnectionChecks { words, stale }),
        1 => Just(RandomOperation::OverrideAlive),
        2 => Just(RandomOperation::Drill),
        2 => prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 0..3).prop_map(RandomOperation::StartScheduled),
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
            step_with(id, StepOperation::Detach { member: name(if spec.skips { "db1" } else { "db2" }), because })
        }
        4..7 => undoable(id, &hosts),
        _ => action_step(id, &hosts),
    };
    if spec.kind == 5 {
        // Two undo actions, one after the other.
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

/// Picks a task that was sent at some point, usually from the newest run.
fn some_task(world: &EngineFixture, pick: u8, stale: u8) -> Option<TaskId> {
    let due = world.due().orders;
    if stale > 1 && !due.is_empty() {
        return Some(due[usize::from(pick) % due.len()].task.clone());
    }
    let run = world.state.runs.values().last()?;
    let all: Vec<TaskId> =
        run.steps.iter().flat_map(|(step, state)| state.tasks.iter().map(|task| run.task_id(step, task))).collect();
    let mut task = all.get(usize::from(pick) % all.len().max(1))?.clone();
    task.attempt = (task.attempt + u32::from(stale % 2)).saturating_sub(u32::from(pick % 2));
    Some(task)
}

fn newest(world: &EngineFixture) -> RunId {
    world.state.runs.keys().last().cloned().unwrap_or_else(|| name("pom-1"))
}

fn apply_operation(world: &mut EngineFixture, operation_kind: &RandomOperation) {
    let outcomes =
        [TaskOutcome::Changed, TaskOutcome::Unchanged, TaskOutcome::Failed, TaskOutcome::Refused, TaskOutcome::Unknown];
    let run = newest(world);
    let step_of = |world: &EngineFixture, pick: u8| -> Option<StepId> {
        let steps = world.state.runs.get(&run)?.steps.keys().cloned().collect::<Vec<_>>();
        (!pick.is_multiple_of(3)).then(|| steps.get(usize::from(pick) % steps.len().max(1)).cloned()).flatten()
    };
    let host_of = |pick: u8| (pick % 4 == 1).then(|| name(["h1", "h2", "h3"][usize::from(pick / 4) % 3]));
    match operation_kind {
        RandomOperation::Start(specs) => {
            if world.state.groups.contains_key(&group()) {
                let plan = world.plan(stages(specs));
                world.propose(LogCommand::StartRun {
                    digest: plan.digest(),
                    plan: Box::new(plan),
                    acceptance: None,
                    cause: None,
                });
            }
        }
        RandomOperation::Report { pick, outcome, stale } => {
            let Some(task) = some_task(world, *pick, *stale) else { return };
            let outcome = outcomes.get(usize::from(*outcome)).copied().unwrap_or(TaskOutcome::Changed);
            let data = [json!(7), json!({ "deep": 0.1 + 0.2 }), Value::Null][usize::from(*pick) % 3].clone();
            let report = Box::new(world.build_report(outcome, data));
            world.propose_as(ChangeActor::Agent(task.host.clone()), "", None, LogCommand::ReportTask { task, report });
        }
        RandomOperation::Acknowledge { pick, short } => {
            let raises = world.due().fences;
            let Some(raise) = raises.get(usize::from(*pick) % raises.len().max(1)).cloned() else { return };
            let index = raise.index - u64::from(*short);
            world.propose(LogCommand::AcknowledgeFence { run: raise.run, host: raise.host, index });
        }
        RandomOperation::Expire => {
            for task in world.due().expired {
                world.propose(LogCommand::ExpireTask { task });
            }
            // This expiry is premature, or the task is not waiting for a report.
            if let Some(task) = some_task(world, 0, 0) {
                world.propose(LogCommand::ExpireTask { task });
            }
        }
        RandomOperation::Later(seconds) => world.advance_clock(u64::from(*seconds)),
        RandomOperation::Retry(pick) => {
            let target = baton_engine::command::TaskSelector { step: step_of(world, *pick), host: host_of(*pick) };
            world.propose(LogCommand::RetryTasks { run, target });
        }
        RandomOperation::Skip(pick) => {
            let target = baton_engine::command::TaskSelector { step: step_of(world, *pick), host: host_of(*pick) };
            world.propose(LogCommand::SkipTasks { run, target });
        }
        RandomOperation::Resume => {
            world.propose(LogCommand::ResumeRun { run });
        }
        RandomOperation::Abort => {
            world.abort(&run);
        }
        RandomOperation::Confirm { second } => {
            let steps = world.state.runs.get(&run).map(|run| run.current_steps()).unwrap_or_default();
            for step in steps {
                let who = operator(if *second { "zoe" } else { "anna" });
                world.propose_as(who, "", None, LogCommand::ConfirmStep { run: run.clone(), step });
            }
        }
        RandomOperation::Lost => {
            world.propose(LogCommand::DeclareLost { group: group(), member: name("db2") });
        }
        RandomOperation::Decline(pick) => {
            if let Some(task) = some_task(world, *pick, 2) {
                world.propose(LogCommand::DeclineTask { task, fault: Fault::new("BTN-0435", "stale.", "") });
            }
        }
        RandomOperation::Unreachable(pick) => {
            if let Some(task) = some_task(world, *pick, 2) {
                if pick.is_multiple_of(3) {
                    world.propose(LogCommand::RecordDispatch { tasks: vec![task.clone()] });
                }
                let at_rest = pick.is_multiple_of(2);
                world.propose(LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest });
            }
        }
        RandomOperation::Redefine { members } => {
            let members = [&["db1", "db2"][..], &["db2", "db1", "db3"], &["db1"]][usize::from(*members) % 3];
            world.propose(LogCommand::DefineGroup { group: group(), definition: definition(members), as_before: None });
        }
        RandomOperation::Remove => {
            world.propose(LogCommand::RemoveGroup { group: group() });
        }
        RandomOperation::Generation(generation) => {
            world.propose(LogCommand::RaiseGeneration { generation: u64::from(*generation) });
        }
        RandomOperation::Level(level) => {
            world.propose(LogCommand::RaiseLevel { level: FeatureLevel(*level) });
        }
        RandomOperation::Sample { pick, primary } => {
            let data = json!({ "role": if *primary { "PRIMARY" } else { "RESOLVING" }, "weight": 0.1 + 0.2 });
            let host = name(["h1", "h2", "h3", "h4"][usize::from(*pick) % 4]);
            // Backdate some query results, as if they arrived late from an earlier leader.
            let seen = Moment(world.now.0 - u64::from(*pick % 3) * 1000);
            let sampled = TimestampedHostSample::new(seen, data);
            world.propose(LogCommand::RecordSample { group: group(), sample: name("ag"), host, sampled });
        }
        RandomOperation::OpenWindow { clocks, off } => {
            let stage = world.state.runs.get(&run).map_or(0, |run| run.stage);
            world.open_window(&run, stage, &vec![i64::from(*off); usize::from(*clocks)]);
        }
        RandomOperation::ConnectionChecks { words, stale } => {
            let Some(asked) = world.due().probes.first().cloned() else { return };
            let words = ["---", "--", "-", "", "--+", "-??", "+"][usize::from(*words) % 7];
            report(world, &asked.run, &asked.step.0, asked.index - u64::from(*stale), words);
        }
        RandomOperation::OverrideAlive => {
            world.propose(LogCommand::OverrideGuard { run, guard: "alive".to_owned() });
        }
        RandomOperation::OverrideWindow => {
            world.propose(LogCommand::OverrideGuard { run, guard: "window".to_owned() });
        }
        RandomOperation::Drill => {
            // Coordinators do not propose this command below feature level 5.
            if world.state.level >= FeatureLevel(5) {
                let back = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(60) };
                world.propose(LogCommand::BookDrill { group: group(), at: world.now, there: name("move"), back });
            }
        }
        RandomOperation::StartScheduled(specs) => {
            let booking = world.state.groups.get(&group()).and_then(|group| group.booking.as_ref());
            if let Some(booking) = booking.map(|booking| booking.number) {
                let plan = world.plan(stages(specs));
                world.propose(LogCommand::StartBooked { booking, digest: plan.digest(), plan: Box::new(plan) });
            }
        }
        RandomOperation::Again => {
            let command = LogCommand::ResumeRun { run };
            let first = world.propose_as(operator("anna"), "", Some("r1"), command.clone());
            assert_eq!(world.propose_as(operator("anna"), "", Some("r1"), command), first);
        }
    }
}

fn replay(state: &mut ReplicatedState, log: &[(baton_engine::apply::LogPosition, Vec<u8>)]) -> Vec<ProposalResult> {
    log.iter()
        .map(|(position, bytes)| apply(state, *position, &codec::decode_proposal(bytes).expect("own bytes")))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn random_command_sequences_preserve_invariants(first in prop::collection::vec(prop::collection::vec(step_spec(), 1..3), 1..5), presses in prop::collection::vec(operation(), 1..60)) {
        let mut world = EngineFixture::new();
        apply_operation(&mut world, &RandomOperation::Start(first));
        for operation_kind in &presses {
            apply_operation(&mut world, operation_kind);
            let work = world.due();
            prop_assert_eq!(&pending_work(&world.state, world.now), &work);
            for order in work.orders {
                let run = &world.state.runs[&order.task.run];
                prop_assert!(order.index <= run.mark && baton_engine::due::fence_on_host(run, &order.task.host).is_none_or(|mark| mark <= order.index));
            }
        }
        let whole = codec::encode_state(&world.state);
        prop_assert_eq!(&codec::decode_state(&whole).expect("own bytes"), &world.state);
        let mut again = ReplicatedState::default();
        let answers = replay(&mut again, &world.log);
        prop_assert_eq!(&codec::encode_state(&again), &whole);
        // The log can be cut anywhere and replaced by a snapshot. Test three cut points, which vary with the history.
        let (mut upto, mut applied) = (ReplicatedState::default(), 0);
        for part in 1..4 {
            let cut = world.log.len() * part / 4;
            replay(&mut upto, &world.log[applied..cut]);
            applied = cut;
            let mut restored = codec::decode_state(&codec::encode_state(&upto)).expect("own bytes");
            prop_assert_eq!(&replay(&mut restored, &world.log[cut..]), &answers[cut..].to_vec());
            prop_assert_eq!(&codec::encode_state(&restored), &whole, "cut at {}", cut);
        }
        prop_assert!(world.run_to_completion(), "stuck: {:#?}", world.state.runs.values().last());
    }
}
