//! Test fixtures: plan and run views.

use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    digest::Digest,
    ids::{Epoch, RunId, StepId},
    outcome::{DryRunObservation, Fault, TaskAttachment, TaskOutput},
    plan::{
        BlockingPrecheck, ExecutionPlan, MaintenanceWindowOccurrence, PlanDisplayText, PlanStage, PlanStep,
        PlannedTask, RetryPolicy, RunbookKind, StepCondition, StepFailurePolicy, StepMaintenanceWindow, StepOperation,
        UnreachableHostPolicy,
    },
    time::{Moment, TimeSpan},
};
use baton_status::view::{
    AvailableRunCommandView, ChangeHistoryEntry, HostAwaitingFencingView, PlanView, RunSummary, RunView,
    StepDisplayState, StepView, StepWaitConditionView, TaskDisplayState, TaskDryRunResult, TaskProgressView, TaskView,
};
use serde_json::{Value, json};

/// The time at which all fixtures start: 2026-11-21 03:00:00 UTC.
pub const START: Moment = Moment(1_795_230_000_000);

pub fn at(seconds: u64) -> Moment {
    START.plus(TimeSpan::from_secs(seconds))
}

pub fn ana(seconds: u64, why: &str) -> ChangeAuthor {
    ChangeAuthor { who: ChangeActor::Operator("ana".into()), when: at(seconds), why: why.into() }
}

pub fn task(host: &str, action: &str, state: TaskDisplayState, summary: &str) -> TaskView {
    let settled = !matches!(
        state,
        TaskDisplayState::Pending
            | TaskDisplayState::Dispatched
            | TaskDisplayState::Running
            | TaskDisplayState::Fencing
    );
    TaskView {
        host: host.parse().unwrap(),
        action: action.into(),
        attempt: u32::from(state != TaskDisplayState::Pending),
        state,
        summary: summary.into(),
        fault: None,
        progress: None,
        output: TaskOutput::default(),
        data: Value::Null,
        attachments: Vec::new(),
        took: (settled && state != TaskDisplayState::Skipped).then_some(TimeSpan(2_300)),
        began: None,
    }
}

pub fn step(id: &str, name: &str, state: StepDisplayState, tasks: Vec<TaskView>) -> StepView {
    let began = (!matches!(state, StepDisplayState::Pending | StepDisplayState::Skipped)).then(|| at(10));
    let ended = matches!(state, StepDisplayState::Done | StepDisplayState::Failed).then(|| at(14));
    StepView {
        id: StepId(id.into()),
        name: name.into(),
        stage: 0,
        precheck: id.starts_with('p'),
        undo: id.ends_with("/undo"),
        state,
        note: String::new(),
        waits_for: String::new(),
        waits: vec![],
        holders: vec![],
        gives_up: None,
        guards: None,
        question: None,
        stdin: vec![],
        began,
        ended,
        tasks,
    }
}

pub fn view(phase: &str, steps: Vec<StepView>) -> RunView {
    RunView {
        summary: RunSummary {
            id: RunId { group: "pom".parse().unwrap(), number: 17 },
            group: "pom".parse().unwrap(),
            runbook: "switchover".parse().unwrap(),
            kind: RunbookKind::Planned,
            phase: phase.into(),
            why: String::new(),
            started: ana(0, "patching"),
            ended: None,
            over: false,
            waiting: phase.contains("halted"),
            since: phase.contains("halted").then(|| at(72)),
            changed: phase.contains("halted"),
            until_window: false,
            site_move: None,
            gate: None,
            pause_before: None,
            trigger: None,
            repaired_member: None,
            transfer: None,
        },
        old: "db1".parse().unwrap(),
        new: Some("db2".parse().unwrap()),
        reason: "patching".into(),
        inputs: Default::default(),
        overrides: Default::default(),
        epoch: Epoch(4),
        digest: Digest::of_bytes(b"plan"),
        transferred: false,
        stage: 0,
        stages: 4,
        outage: None,
        verifies_no_loss: false,
        accepted_loss: None,
        catch_up: None,
        steps,
        words: vec![offered_command("abort", "", "undo what was done, and end")],
        history: vec![ChangeHistoryEntry { author: ana(0, "patching"), what: "started switchover of pom".into() }],
        now: at(83),
    }
}

/// Builds a command that a run offers to the operator. `rest` is the command-line text after the run ID.
pub fn offered_command(verb: &str, rest: &str, says: &str) -> AvailableRunCommandView {
    let command = format!("baton {verb} pom-17{rest} --reason …");
    let role = if verb == "approve" { "approver" } else { "operator" };
    AvailableRunCommandView {
        verb: verb.into(),
        step: None,
        host: None,
        says: says.into(),
        command,
        role: role.into(),
        refused: None,
    }
}

/// Adds `words` to the commands that the run offers to the operator, ahead of the existing `abort` command.
pub fn offer(view: &mut RunView, words: impl IntoIterator<Item = AvailableRunCommandView>) {
    let after = std::mem::take(&mut view.words);
    view.words = words.into_iter().chain(after).collect();
}

fn offer_retry_and_skip(view: &mut RunView) {
    let retry = offered_command("retry", "", "once more what went wrong");
    offer(view, [retry, offered_command("skip", " 2", "go on as if it were done")]);
}

pub fn finished(mut view: RunView, phase: &str, why: &str) -> RunView {
    view.words.clear();
    view.summary.phase = phase.into();
    view.summary.why = why.into();
    view.summary.over = true;
    view.summary.waiting = false;
    view.summary.ended = Some(at(80));
    view
}

/// Returns the completed first steps of a switchover.
fn first_steps() -> Vec<StepView> {
    let mut confirmed = step("p1", "Agent-less campaigns are not running", StepDisplayState::Done, vec![]);
    confirmed.note = "confirmed by ana".into();
    vec![
        confirmed,
        step(
            "1",
            "Stop POM",
            StepDisplayState::Done,
            vec![
                task("pom1", "service.stop", TaskDisplayState::Changed, "stopped POM"),
                task("pom2", "service.stop", TaskDisplayState::Unchanged, "POM was stopped"),
            ],
        ),
    ]
}

fn last_steps() -> Vec<StepView> {
    vec![
        step("3", "The role moves", StepDisplayState::Pending, vec![]),
        step(
            "4",
            "Start the primary POM server",
            StepDisplayState::Pending,
            vec![task("pom1", "service.start", TaskDisplayState::Pending, "")],
        ),
    ]
}

fn with_move(step: StepView) -> Vec<StepView> {
    first_steps().into_iter().chain([step]).chain(last_steps()).collect()
}

pub fn running() -> RunView {
    let mut moving = task("db2", "mssql.ag.failover", TaskDisplayState::Running, "");
    moving.progress = Some(TaskProgressView { note: "redo queue 12 MB".into(), percent: Some(40), at: at(80) });
    let mut silent = task("db3", "mssql.ag.failover", TaskDisplayState::Running, "");
    silent.progress = Some(TaskProgressView { note: "waiting for the role".into(), percent: None, at: at(20) });
    let ordered = task("db4", "mssql.ag.failover", TaskDisplayState::Dispatched, "");
    let fenced = task("db5", "mssql.ag.failover", TaskDisplayState::Fencing, "");
    view(
        "running",
        with_move(step(
            "2",
            "Move the availability group",
            StepDisplayState::Running,
            vec![moving, silent, ordered, fenced],
        )),
    )
}

/// Returns a run whose second step is waiting for its maintenance window.
pub fn waiting_for_window() -> RunView {
    let mut night = step("2", "Move the availability group", StepDisplayState::Pending, vec![]);
    night.tasks = vec![task("db2", "mssql.ag.failover", TaskDisplayState::Pending, "")];
    night.waits_for = "window maintenance, which opens 2026-11-22 01:00 UTC (02:00 Europe/Berlin)".into();
    night.note = format!("waits for {}", night.waits_for);
    let mut view = view("running", with_move(night));
    view.summary.why = format!("step 2 waits for {}", view.steps[2].waits_for);
    offer(&mut view, [offered_command("override", " window", "begin now, outside the window")]);
    view
}

/// Returns a run that cannot move the primary role yet, because two hosts of the old primary are not confirmed stopped.
pub fn transfer_blocked() -> RunView {
    let holder =
        |host: &str, why: &str, until| HostAwaitingFencingView { host: host.parse().unwrap(), why: why.into(), until };
    let mut moves = step("3", "The role moves", StepDisplayState::Running, vec![]);
    moves.holders = vec![
        holder("db1", "its agent does not see pom (failed: connection refused) stopped", None),
        holder("db3", "out of reach, and may serve until its lease has certainly run out", Some(at(95))),
    ];
    moves.gives_up = Some(at(910));
    view("running", vec![moves])
}

/// Returns a run whose second step is waiting for a disconnected agent.
pub fn agent_disconnected() -> RunView {
    let ordered = task("db2", "mssql.ag.failover", TaskDisplayState::Dispatched, "");
    let mut moves = step("2", "Move the availability group", StepDisplayState::Running, vec![ordered]);
    moves.waits = vec![StepWaitConditionView {
        what: "its agent is not connected".into(),
        host: Some("db2".parse().unwrap()),
        component: None,
        since: Some(at(20)),
        until: Some(at(143)),
        command: None,
    }];
    view("running", with_move(moves))
}

pub fn halted() -> RunView {
    let mut failed = task("db2", "mssql.ag.failover", TaskDisplayState::Failed, "SQL Server refused");
    failed.attempt = 2;
    failed.fault = Some(Fault::new(
        "BTN-0731",
        "the replica is not synchronized: 3 of 4 databases are SYNCHRONIZING, so that a planned failover would lose data.",
        "Wait until it is synchronized, then retry.",
    ));
    failed.output = TaskOutput::bounded("Msg 41142, Level 16\nThe availability replica \x1b[31mis not ready\n");
    failed.attachments = vec![TaskAttachment { name: "output.txt".into(), bytes: 4711, sha256: "ab".into() }];
    let mut view =
        view("halted", with_move(step("2", "Move the availability group", StepDisplayState::Failed, vec![failed])));
    view.summary.why = "step 2 failed on db2".into();
    offer_retry_and_skip(&mut view);
    view
}

pub fn waiting() -> RunView {
    let mut asks = step("p1", "Agents are logged off", StepDisplayState::Waiting, vec![]);
    asks.question = Some("Log off all agents from the system. Is nobody working any more?".into());
    let mut view = view("running", std::iter::once(asks).chain(last_steps()).collect());
    view.summary.waiting = true;
    offer(&mut view, [offered_command("confirm", " p1", "condition holds")]);
    view
}

pub fn unknown() -> RunView {
    let lost = task("db2", "exec.run", TaskDisplayState::Unknown, "");
    let mut view =
        view("halted", with_move(step("2", "Move the availability group", StepDisplayState::Unknown, vec![lost])));
    view.summary.why = "step 2 is unknown on db2".into();
    offer_retry_and_skip(&mut view);
    view
}

pub fn skipped() -> RunView {
    let gone = task("db1", "service.stop", TaskDisplayState::Skipped, "out of reach, as the step allows");
    let here = task("db2", "service.stop", TaskDisplayState::Changed, "stopped dtService");
    let mut never = step("2", "Copy the database", StepDisplayState::Skipped, vec![]);
    never.note = "input.copy_database is false".into();
    let steps = vec![step("1", "Stop the services", StepDisplayState::Done, vec![gone, here]), never];
    let mut view = finished(view("running", steps), "succeeded", "");
    view.transferred = true;
    view
}

pub fn transferred() -> RunView {
    let mut view = view("running", first_steps());
    let mut role = step("3", "The role moves", StepDisplayState::Done, vec![]);
    role.note = "db2 is primary, epoch 5".into();
    view.steps.push(role);
    view.steps.push(step(
        "4",
        "Start the primary POM server",
        StepDisplayState::Running,
        vec![task("pom1", "service.start", TaskDisplayState::Running, "")],
    ));
    view.transferred = true;
    view.summary.transfer = Some(baton_status::view::RoleTransferView {
        from: "db1".parse().unwrap(),
        to: "db2".parse().unwrap(),
        step: StepId("3".to_owned()),
        prechecks_ended: None,
        stop_began: None,
        stop_ended: None,
        at: None,
        outage: None,
    });
    view
}

pub fn rolled_back() -> RunView {
    let failed = task("db2", "mssql.ag.failover", TaskDisplayState::Failed, "SQL Server refused");
    let mut steps = with_move(step("2", "Move the availability group", StepDisplayState::Failed, vec![failed]));
    let undone = task("pom1", "service.start", TaskDisplayState::Changed, "started POM");
    steps.push(step("1/undo", "undo: Stop POM", StepDisplayState::Done, vec![undone]));
    finished(view("aborted", steps), "rolled back", "aborted by ana: the window is over")
}

/// Returns a run with too many hosts to list individually.
pub fn many_hosts() -> RunView {
    let state = |n: usize| match n {
        0..900 => TaskDisplayState::Changed,
        900..903 => TaskDisplayState::Failed,
        _ => TaskDisplayState::Running,
    };
    let tasks = (0..1000).map(|n| task(&format!("h{n:04}"), "file.line", state(n), "")).collect();
    view("running", vec![step("1", "Edit the files", StepDisplayState::Running, tasks)])
}

fn act(host: &str, action: &str) -> PlannedTask {
    PlannedTask { host: host.parse().unwrap(), action: action.into(), params: json!({}), deferred: false }
}

fn planned(id: &str, name: &str, work: StepOperation) -> PlanStep {
    PlanStep {
        id: StepId(id.into()),
        name: name.into(),
        work,
        condition: StepCondition::Always,
        timeout: TimeSpan::from_secs(60),
        retry: RetryPolicy { attempts: 1, delay: TimeSpan(0) },
        on_failure: StepFailurePolicy::Halt,
        overwrite: None,
        depends_on_earlier_steps: false,
        independent: None,
        unreachable: UnreachableHostPolicy::Fail,
        parallel: None,
        register: None,
        keep: None,
        undo: Vec::new(),
        item: None,
        window: None,
        refusal: None,
    }
}

/// Returns a plan that has a step with a maintenance window, steps that run on the coordinators instead of on hosts,
/// and a step that detaches a member (it must then rejoin the group).
pub fn plan_with_window() -> PlanView {
    let mut view = plan(RunbookKind::Planned);
    let endpoints = vec!["10.0.0.1:5041".to_owned(), "10.0.0.2:5041".to_owned()];
    let gone = StepOperation::ProveUnreachable { endpoints, from: 2, guard: Some("alive".into()) };
    let mut night = planned("1", "Stop the services", StepOperation::Act { tasks: vec![act("db1", "service.stop")] });
    let description = "2026-11-22 01:00 UTC (02:00 Europe/Berlin)".to_owned();
    let opening = MaintenanceWindowOccurrence { opens: at(79_200), closes: at(90_000), description };
    let definition = "sun 02:00 to 05:00 Europe/Berlin".to_owned();
    night.window = Some(StepMaintenanceWindow { name: "maintenance".into(), definition, openings: vec![opening] });
    let sentence = |text: &str, deferred| PlanDisplayText { text: text.into(), deferred };
    let because = Some(sentence("site north is gone", false));
    let role = planned("2", "The role moves", StepOperation::Transfer { detach_old: true, because });
    let paused = sentence("${found.why}", true);
    let detach = planned(
        "3",
        "What is left",
        StepOperation::Detach { member: "db1".parse().unwrap(), because: paused, maintenance: false },
    );
    let stage = |precheck, step| PlanStage { precheck, steps: vec![step] };
    let mut stopped =
        planned("p2", "POM is stopped", StepOperation::Act { tasks: vec![act("db1", "service.stopped")] });
    let remedy = "Stop POM with \"baton run pom stop\"".to_owned();
    stopped.refusal = Some(BlockingPrecheck { remedy, guard: Some("pom-runs".into()) });
    view.plan.stages = vec![
        stage(true, planned("p1", "The chat is gone", gone)),
        stage(true, stopped),
        stage(false, night),
        stage(false, role),
        stage(false, detach),
    ];
    view.observations.clear();
    view.warnings = vec!["step 1 \"Stop the services\" would wait for window maintenance".into()];
    view
}

pub fn plan(kind: RunbookKind) -> PlanView {
    let mut stop = planned(
        "1",
        "Stop the services",
        StepOperation::Act { tasks: vec![act("db1", "service.stop"), act("db2", "service.stop")] },
    );
    stop.unreachable = UnreachableHostPolicy::Skip;
    let edit = planned("2.1", "Edit fdb.properties", StepOperation::Act { tasks: vec![act("db2", "file.properties")] });
    let mut sql = planned("2.2", "Raise the capabilities", StepOperation::Act { tasks: vec![act("db2", "sql.exec")] });
    sql.retry.attempts = 3;
    let mut copy = planned("3", "Copy the database", StepOperation::Act { tasks: vec![act("db1", "exec.run")] });
    copy.condition = StepCondition::Never("input.copy_database".into());
    let mut later = planned("5", "Tell the clients", StepOperation::Act { tasks: vec![act("db2", "exec.run")] });
    later.condition = StepCondition::Deferred("found.clients > 0".into());
    if let StepOperation::Act { tasks } = &mut later.work {
        tasks[0].deferred = true;
    }
    let stages = vec![
        PlanStage {
            precheck: true,
            steps: vec![planned(
                "p1",
                "Nobody is working",
                StepOperation::Confirm { text: "All agents are logged off".into() },
            )],
        },
        PlanStage { precheck: false, steps: vec![stop] },
        PlanStage { precheck: false, steps: vec![edit, sql] },
        PlanStage { precheck: false, steps: vec![copy] },
        PlanStage {
            precheck: false,
            steps: vec![planned(
                "4",
                "The role moves",
                StepOperation::Transfer { detach_old: kind == RunbookKind::Forced, because: None },
            )],
        },
        PlanStage { precheck: false, steps: vec![later] },
    ];
    let plan = ExecutionPlan {
        group: "pom".parse().unwrap(),
        runbook: if kind == RunbookKind::Forced { "failover" } else { "switchover" }.parse().unwrap(),
        kind,
        description: "Move the database to the other server".into(),
        reason: "patching".into(),
        old: "db1".parse().unwrap(),
        new: Some("db2".parse().unwrap()),
        epoch: Epoch(4),
        group_revision: 3,
        runbook_digest: Digest::of_bytes(b"runbook"),
        inputs: [("copy_database".to_owned(), json!(false))].into(),
        overrides: [("window".to_owned(), "the manager said so".to_owned())].into(),
        loses_data: false,
        supersedes: None,
        scope: Default::default(),
        stages,
    };
    let observed = |step: &str, host: &str, observation: Option<DryRunObservation>, fault: Option<Fault>| {
        TaskDryRunResult { step: StepId(step.into()), host: host.parse().unwrap(), observation, fault }
    };
    let diff = "--- /etc/fdb.properties\n+++ /etc/fdb.properties\n@@ -1,2 +1,2 @@\n # hosts\n-hosts=10.0.0.1,10.0.0.2\n+hosts=10.0.0.2\n";
    PlanView {
        blockers: Vec::new(),
        refused: None,
        digest: plan.digest(),
        consequence: "db2 becomes primary of pom instead of db1; clients of db1 are cut off.".into(),
        bill: None,
        observations: vec![
            observed("1", "db1", None, Some(Fault::new("BTN-0140", "host db1 is out of reach.", "Start its agent."))),
            observed("1", "db2", Some(DryRunObservation::InPlace { note: "dtService is stopped".into() }), None),
            observed("2.1", "db2", Some(DryRunObservation::Differs { change: diff.into() }), None),
            observed(
                "2.2",
                "db2",
                Some(DryRunObservation::CannotTell { why: "the database is not open".into() }),
                None,
            ),
            observed(
                "5",
                "db2",
                None,
                Some(Fault::new("BTN-0146", "its values depend on what earlier steps find.", "")),
            ),
        ],
        warnings: vec!["step 1 \"Stop the services\" would be skipped on db1: it is out of reach".into()],
        fails_after_move: vec![],
        data_at_risk: Vec::new(),
        plan,
    }
}
