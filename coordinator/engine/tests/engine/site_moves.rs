//! Tests the order of a site move, and what a failure or an abort does to the other groups.

use baton_engine::{
    command::{GroupDefinition, LogCommand, ProposalResult, SiteMoveAction, SiteMoveRun, SiteMoveStart},
    state::{DrillFailback, DrillRun},
};
use baton_model::{
    outcome::TaskOutcome::{self, *},
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepFailurePolicy},
    time::TimeSpan,
};

use crate::fixture::*;

/// `web` depends on `api`, and `api` on `db`. `mail` is unrelated.
const GROUPS: [(&str, &[&str]); 4] = [("db", &[]), ("mail", &[]), ("api", &["db"]), ("web", &["api"])];

struct Site(EngineFixture);

impl Site {
    fn new() -> Self {
        let mut fixture = EngineFixture::new();
        for (group, dependencies) in GROUPS {
            let depends_on = dependencies.iter().map(|other| name(other)).collect();
            let definition = GroupDefinition { depends_on, ..definition(&["db1", "db2"]) };
            fixture.propose(LogCommand::DefineGroup { group: name(group), definition, as_before: None });
        }
        Self(fixture)
    }

    fn request(&self, on_failure: StepFailurePolicy) -> SiteMoveStart {
        let runs = GROUPS.map(|(group, dependencies)| {
            let stop = PlanStep { on_failure, ..undoable("stop", &["h1"]) };
            let steps =
                [acting("check", "h1", "exec.check"), stop, transfer("move", false), action_step("start", &["h1"])];
            let mut plan = ExecutionPlan { group: name(group), ..self.0.plan(steps.map(|step| vec![step]).into()) };
            plan.stages[0].precheck = true;
            let dependencies = dependencies.iter().map(|other| (name(other), name("db2"))).collect();
            SiteMoveRun { digest: plan.digest(), plan, acceptance: None, dependencies, drill: None }
        });
        SiteMoveStart {
            from: name("east"),
            to: name("west"),
            forced: false,
            runs: runs.into(),
            left_behind: [].into(),
            scheduled: None,
        }
    }

    fn started(forced: bool, on_failure: StepFailurePolicy) -> Self {
        let mut site = Self::new();
        let start = SiteMoveStart { forced, ..site.request(on_failure) };
        assert_eq!(code(&site.0.propose(LogCommand::StartSiteMove { start })), "started");
        site
    }

    fn switchover() -> Self {
        Self::started(false, StepFailurePolicy::Halt)
    }

    fn scheduled(is_drill: bool) -> Self {
        let mut site = Self::new();
        let mut start = site.request(StepFailurePolicy::Halt);
        let failback = DrillFailback { runbook: name("move"), stay: TimeSpan::from_secs(60) };
        for run in &mut start.runs {
            run.drill = is_drill.then(|| DrillRun { back: Some(failback.clone()) });
        }

        let at = site.0.now.plus(TimeSpan::from_secs(3600));
        assert_eq!(code(&site.0.propose(LogCommand::BookSiteMove { at, start, inputs: [].into() })), "done");
        site
    }

    fn count_scheduled_runs(&self) -> usize {
        self.0.state.groups.values().filter(|group| group.booking.is_some()).count()
    }

    /// A switchover of only the unrelated group.
    fn plan_mail_switchover(&self) -> Box<ExecutionPlan> {
        Box::new(ExecutionPlan { group: name("mail"), ..self.0.plan(vec![vec![transfer("1", false)]]) })
    }

    /// Acts as the leader and the agents until nothing is due. The task named `failing` fails. Returns the tasks of
    /// the related groups in the order in which they ran, without the prechecks.
    fn run_with_failure(&mut self, failing: &str) -> String {
        let mut done = Vec::new();
        loop {
            let due = self.0.due();
            if let Some(run) = due.gates.first().cloned() {
                self.0.propose(LogCommand::ResolveGate { run });
            } else if let Some(fence) = due.fences.first().cloned() {
                self.0.propose(LogCommand::AcknowledgeFence { run: fence.run, host: fence.host, index: fence.index });
            } else if let Some(task) = due.orders.last().map(|order| order.task.clone()) {
                let label = format!("{}:{}", task.run.group, task.step);
                let outcome: TaskOutcome = if label == failing { Failed } else { Changed };
                self.0.report(&task.run, &format!("{}@h1#{}", task.step, task.attempt), outcome);
                done.push(label);
            } else {
                done.retain(|label| !label.starts_with("mail") && !label.ends_with("check"));
                return done.join(" ");
            }
        }
    }

    fn run(&mut self) -> String {
        self.run_with_failure("")
    }

    fn control(&mut self, action: SiteMoveAction) -> ProposalResult {
        self.0.propose(LogCommand::ControlSiteMove { id: name("site/east-1"), action })
    }

    fn phases(&self) -> [&'static str; 4] {
        ["db-1", "api-1", "web-1", "mail-1"].map(|run| self.0.phase(&name(run)))
    }

    fn blocked_reason(&self, run: &str) -> String {
        self.0.run(&name(run)).current_gate().and_then(|gate| gate.blocked.clone()).unwrap_or_default()
    }
}

#[test]
fn switchover_stops_applications_first_and_starts_them_last() {
    let mut site = Site::switchover();
    assert_eq!(site.run(), "web:stop api:stop db:stop db:start api:start web:start");
    assert!(site.0.state.site_moves[0].is_finished());
}

#[test]
fn failed_precheck_stops_nothing_and_delays_no_unrelated_group() {
    let mut site = Site::switchover();
    assert_eq!(site.run_with_failure("db:check"), "");
    assert_eq!(site.phases(), ["halted", "running", "running", "succeeded"]);
}

#[test]
fn failover_moves_database_although_application_is_halted() {
    let mut site = Site::started(true, StepFailurePolicy::Halt);
    site.run_with_failure("api:stop");
    assert_eq!(site.phases(), ["succeeded", "halted", "running", "succeeded"]);
}

#[test]
fn automatic_rollback_of_database_restarts_its_applications() {
    let mut site = Site::started(false, StepFailurePolicy::Rollback);
    assert_eq!(site.run_with_failure("db:stop"), "web:stop api:stop db:stop db:stop/undo api:stop/undo web:stop/undo");
    assert_eq!(site.phases(), ["rolled back", "rolled back", "rolled back", "succeeded"]);
}

#[test]
fn aborted_application_releases_its_waiting_database() {
    let mut site = Site::switchover();
    site.run_with_failure("web:stop");
    site.0.abort(&name("web-1"));
    assert_eq!(site.run(), "web:stop/undo");
    assert_eq!(site.phases(), ["aborted", "aborted", "rolled back", "succeeded"]);
}

#[test]
fn applications_continue_when_another_run_moves_their_database() {
    let mut site = Site::switchover();
    site.run_with_failure("db:stop");
    site.0.abort(&name("db-1"));
    assert_eq!(site.run(), "db:stop/undo");
    assert_eq!(site.blocked_reason("api-1"), "the primary of db is db1, but this run was planned for db2");
    let mut start = site.request(StepFailurePolicy::Halt);
    start.runs.truncate(1);
    site.0.propose(LogCommand::StartSiteMove { start });
    assert_eq!(site.run(), "db:stop db:start api:start web:start");
}

#[test]
fn site_failover_waits_for_database_that_moves_on_its_own() {
    let mut site = Site::new();
    let mut start = SiteMoveStart { forced: true, ..site.request(StepFailurePolicy::Halt) };
    let SiteMoveRun { plan, digest, .. } = start.runs.remove(0);
    site.0.propose(LogCommand::StartRun { digest, plan: Box::new(plan), acceptance: None, cause: None });
    assert_eq!(code(&site.0.propose(LogCommand::StartSiteMove { start })), "started");

    site.run_with_failure("db:stop");
    assert_eq!(site.phases(), ["halted", "running", "running", "succeeded"]);
    site.0.retry(&name("db-1"), None, None);
    assert_eq!(site.run(), "db:stop db:start api:start web:start");
}

#[test]
fn database_aborted_after_transfer_needs_an_override() {
    let mut site = Site::switchover();
    site.run_with_failure("db:start");
    site.0.abort(&name("db-1"));
    assert_eq!(site.run(), "");
    assert!(site.blocked_reason("api-1").contains("db may be down"));
    site.0.propose(LogCommand::OverrideGuard { run: name("api-1"), guard: "dependencies".to_owned() });
    assert_eq!(site.run(), "api:start web:start");
}

#[test]
fn site_abort_restores_database_before_applications() {
    let mut site = Site::switchover();
    site.run_with_failure("db:stop");
    site.control(SiteMoveAction::Abort);
    assert_eq!(site.run(), "db:stop/undo api:stop/undo web:stop/undo");
}

#[test]
fn site_abort_never_restarts_application_against_former_primary() {
    let mut site = Site::switchover();
    site.run_with_failure("db:start");
    assert_eq!(code(&site.control(SiteMoveAction::Abort)), "BTN-0275");
    site.0.retry(&name("db-1"), None, None);
    assert_eq!(site.run(), "db:start api:start web:start");
}

#[test]
fn application_stays_stopped_after_failed_undo_of_database() {
    let mut site = Site::switchover();
    site.run_with_failure("db:stop");
    site.control(SiteMoveAction::Abort);
    site.run_with_failure("db:stop/undo");
    site.control(SiteMoveAction::Abort);
    assert_eq!(site.run(), "");
    assert!(site.blocked_reason("api-1").contains("db may be down"));
}

#[test]
fn second_abort_leaves_application_of_moved_database_stopped() {
    let mut site = Site::switchover();
    site.run_with_failure("api:start");
    site.0.abort(&name("web-1"));
    site.0.retry(&name("api-1"), None, None);
    assert_eq!(site.run(), "api:start");
    assert!(site.blocked_reason("web-1").contains("former primary"));
    site.0.abort(&name("web-1"));
    assert_eq!(site.run(), "");
    assert_eq!(site.0.state.unresolved_aborted_run(&name("web")).map(|run| &run.id), Some(&name("web-1")));
}

#[test]
fn paused_site_move_starts_no_step_until_resumed() {
    let mut site = Site::switchover();
    site.control(SiteMoveAction::Pause);
    assert_eq!((site.run().as_str(), site.phases()), ("", ["running"; 4]));
    site.control(SiteMoveAction::Resume);
    site.run();
    assert_eq!(site.phases(), ["succeeded"; 4]);
}

#[test]
fn one_invalid_run_prevents_all_runs() {
    let changes: [fn(&mut SiteMoveStart); 4] = [
        |start| start.runs[3].plan.group_revision = 9,
        |start| start.runs[3].plan.kind = RunbookKind::Forced,
        |start| start.runs[3].dependencies.clear(),
        |start| start.runs.reverse(),
    ];
    for change in changes {
        let mut site = Site::new();
        let mut start = site.request(StepFailurePolicy::Halt);
        change(&mut start);
        start.runs.iter_mut().for_each(|run| run.digest = run.plan.digest());
        assert!(matches!(site.0.propose(LogCommand::StartSiteMove { start }), ProposalResult::Refused { .. }));
        assert!(site.0.state.runs.is_empty());
    }
}

#[test]
fn manual_move_does_not_split_scheduled_site_drill() {
    let mut site = Site::scheduled(true);
    let plan = site.plan_mail_switchover();
    site.0.propose(LogCommand::StartRun { digest: plan.digest(), plan, acceptance: None, cause: None });

    assert_eq!(site.0.phase(&name("mail-1")), "succeeded");
    assert_eq!(site.count_scheduled_runs(), GROUPS.len());
}

#[test]
fn scheduled_site_move_blocks_other_scheduled_runs() {
    for is_drill in [false, true] {
        let mut site = Site::scheduled(is_drill);
        let at = site.0.now.plus(TimeSpan::from_secs(7200));
        let schedule = LogCommand::BookRun { at, inputs: [].into(), plan: site.plan_mail_switchover() };
        assert_eq!(code(&site.0.propose(schedule)), "BTN-0352");
    }
}

#[test]
fn cancelling_one_group_cancels_scheduled_site_move() {
    for is_drill in [false, true] {
        let mut site = Site::scheduled(is_drill);
        site.0.propose(LogCommand::Unbook { group: name("web") });
        assert_eq!(site.count_scheduled_runs(), 0);
    }
}

#[test]
fn group_with_dependents_cannot_be_removed() {
    let mut site = Site::new();
    let results = ["api", "web", "api"].map(|group| site.0.propose(LogCommand::RemoveGroup { group: name(group) }));
    assert_eq!(results.each_ref().map(code), ["BTN-0276", "done", "done"]);
}

#[test]
#[should_panic(expected = "db-1 began its steps while api was not stopped")]
fn invariant_detects_missing_gate() {
    let mut site = Site::switchover();
    site.0.state.runs.get_mut(&name("db-1")).expect("a run").gates.clear();
    site.run();
}
