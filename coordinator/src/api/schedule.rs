//! Schedules a previewed plan to start at a given time. [`crate::triggers::scheduler::RunScheduler`] starts the run on
//! whichever coordinator is the leader at that time.

use std::sync::Arc;

use baton_engine::{
    apply::check_schedulable,
    command::{LogCommand, ProposalResult},
    state::ScheduledRun,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    group::DrillSchedule,
    ids::GroupName,
    outcome::Fault,
    plan::ExecutionPlan,
    time::Moment,
};
use baton_proto::{
    act::DrillAction,
    v1::{PlanRequest, StartRequest},
};
use baton_wire::fault::{from_status, to_status};
use bytes::Bytes;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, status_of},
    operator::OperatorApi,
    views::json,
};
use crate::{
    admission::{RunTrigger, plan_checks::out_of_date},
    authorization::VisibleGroups,
    blocking,
    proposer::scoped_request_id,
    state::{definitions, replica::StateReplica},
    triggers::scheduler::{
        RunScheduler, ScheduledSiteMovePlanner as _, blocking_critical_alert, drill_failback, drill_with_dependents,
        failback_blocker, require_completion, schedule_drill_command,
    },
    views,
};

impl OperatorApi {
    pub fn scheduler(&self) -> RunScheduler {
        let Self { log, proposer, reachability, sampler, sessions, .. } = self.clone();
        RunScheduler { log, proposer, reachability, sampler, sessions, site_planner: Arc::new(self.clone()) }
    }

    /// Schedules a run. A retry with the same request id has no further effect.
    ///
    /// With `must_complete`, the run gets an extra start condition: no step after the change of primary may be
    /// predicted to fail.
    pub(super) async fn schedule_run(
        &self,
        actor: ChangeActor,
        request_id: &str,
        start: StartRequest,
        must_complete: bool,
    ) -> Result<Bytes, Status> {
        let plan_request = start
            .plan
            .ok_or_else(|| error_status(btn::PLAN_MISSING, "the request to schedule a run has no plan.", ""))?;
        let id = Some(request_id.to_owned()).filter(|id| !id.is_empty());
        if !self.is_already_done(&actor, request_id) {
            let mut plan = blocking::run_now(|| self.make_plan(&plan_request))?;
            if plan.digest().0 != start.digest {
                let shown = serde_json::from_slice::<ExecutionPlan>(&start.shown).ok();
                return Err(to_status(&out_of_date(shown.as_ref(), &plan)));
            }
            if must_complete {
                require_completion(&mut plan);
            }
            let inputs = plan_request.inputs.into_iter().collect();
            let command = LogCommand::BookRun { at: Moment(plan_request.at_unix_ms), inputs, plan: Box::new(plan) };
            self.proposer.propose(actor, &plan_request.reason, id, command).await.map_err(status_of)?;
        }
        let not_scheduled = || {
            error_status(
                btn::NO_LONGER_SCHEDULED,
                format!("the run of group {} is no longer scheduled.", plan_request.group),
                "List scheduled runs with \"baton schedule list\".",
            )
        };
        let group: GroupName = parse_name(&plan_request.group)?;
        let view = self
            .with_scheduled_run(&plan_request.group, |booking| views::schedule::view(&group, booking))
            .ok_or_else(not_scheduled)?;
        Ok(json(&view))
    }

    /// If the plan is previewed for a future start time, checks that it can be scheduled for that time.
    pub(super) fn check_schedulable(&self, plan_request: &PlanRequest, plan: &ExecutionPlan) -> Result<(), Status> {
        match plan_request.at_unix_ms {
            0 => Ok(()),
            _ if plan_request.accept_data_loss => Err(error_status(
                btn::LOSS_NOT_ACCEPTED,
                format!("a run of {} that accepts data loss cannot be scheduled.", plan.group),
                "Schedule it without --accept-data-loss, or start it yourself at that time.",
            )),
            at => check_schedulable(plan, Moment(at), self.proposer.now()).map_err(|fault| to_status(&fault)),
        }
    }

    /// Whether this request was already executed, and only its response was lost.
    pub(super) fn is_already_done(&self, actor: &ChangeActor, id: &str) -> bool {
        let request = scoped_request_id(actor, id);
        !id.is_empty()
            && self.log.with(|replica| matches!(replica.state.cached_result(&request), Some(ProposalResult::Done)))
    }

    /// Builds the Raft log command for `baton drill`. A manually started drill begins immediately, even outside its
    /// maintenance window.
    pub(super) async fn drill_command(
        &self,
        actor: &ChangeActor,
        request_id: &str,
        group: &str,
        action: DrillAction<'_>,
    ) -> Result<LogCommand, Status> {
        let group: GroupName = parse_name(group)?;
        match action {
            DrillAction::Start { shown } => {
                let drills = self.drills(&group)?;
                if !self.is_already_done(actor, request_id) {
                    self.check_drill_can_start(actor, &group, &drills, shown).await?;
                }
                // Schedule the drill for the earlier of two times: the local time, and the time according to a majority
                // of coordinators. The scheduler uses the majority's time, so a local clock that is ahead would
                // otherwise delay the drill.
                let (now, time) = (self.proposer.now(), self.reachability.quick_snapshot().await.time());
                Ok(schedule_drill_command(&group, &drills, time.map_or(now, |time| time.min(now))))
            }
            DrillAction::Postpone => {
                // Check that the group exists and has drills. Otherwise the command would report success for a mistyped
                // group name.
                self.drills(&group)?;
                Ok(LogCommand::PutOffDrill { group })
            }
            DrillAction::Unknown(other) => Err(error_status(
                btn::UNKNOWN_REQUEST,
                format!("unknown drill command {other:?}."),
                "Use \"start\" or \"put-off\".",
            )),
        }
    }

    /// Checks whether the drill can start, so that the operator sees any blocker in the response to `baton drill`.
    async fn check_drill_can_start(
        &self,
        actor: &ChangeActor,
        group: &GroupName,
        drills: &DrillSchedule,
        shown: Option<&StartRequest>,
    ) -> Result<(), Status> {
        let reason = shown.and_then(|shown| shown.plan.as_ref()).map(|plan| plan.reason.clone()).unwrap_or_default();
        let plan_request = PlanRequest {
            group: group.to_string(),
            runbook: drills.there.to_string(),
            reason,
            ..PlanRequest::default()
        };
        let plan = blocking::run_now(|| self.make_plan(&plan_request)).map_err(without_override)?;
        if let Some(shown) = shown.filter(|shown| shown.digest != plan.digest().0) {
            return Err(to_status(&out_of_date(serde_json::from_slice(&shown.shown).ok().as_ref(), &plan)));
        }
        if let Some(request) = self.log.with(|replica| drill_with_dependents(&replica.state, &plan, drills.stay)) {
            blocking::run_now(|| self.plan_switchover(actor, &request)).map_err(|fault| to_status(&fault))?;
        }
        let paused = |replica: &StateReplica| {
            let ChangeAuthor { who: actor, why: reason, .. } =
                replica.state.groups.get(group)?.automatic.paused.as_ref()?;
            let message = format!("automatic failover of {group} is paused by {actor}: {reason}.");
            Some(Fault::new(btn::AUTOMATIC_PAUSED, message, format!("Resume it with \"baton auto resume {group}\".")))
        };
        let trigger = RunTrigger::Scheduled { must_complete: true };
        let decision = self.admission().check_start(&plan, trigger).await;
        // A step after the change of primary may be predicted to fail. If that is the only blocker, do not return it
        // here. It is reported below with an error code specific to drills.
        let (halts, blocker) = (decision.only_predicts_failure(), decision.first_blocker());
        if let Some(fault) = self.log.with(paused).or_else(|| blocker.clone().filter(|_| !halts)) {
            return Err(to_status(&fault));
        }
        let alerts = self.with_status(&VisibleGroups::default(), |status| status.matters).await;
        let failback_error = || {
            let stored = self.stored_group(group)?;
            blocking::run_now(|| failback_blocker(group, &stored, &drill_failback(drills), self.proposer.now()))
        };
        let blocked = |reason: String| {
            let message = format!("cannot start a drill of {group} now: {reason}.");
            Err(error_status(
                btn::DRILL_REFUSED,
                message,
                "Nothing was started. Fix the problem, or start the drill later.",
            ))
        };
        let reason =
            blocking_critical_alert(group, &alerts).or_else(failback_error).or(blocker.map(|fault| fault.message));
        reason.map_or(Ok(()), blocked)
    }

    /// The drill settings in the group file.
    pub(super) fn drills(&self, name: &GroupName) -> Result<DrillSchedule, Status> {
        self.with_group(name, |group| {
            definitions::group_of(group)?.drills.clone().ok_or_else(|| {
                let message = format!("group {name} has no drills configured.");
                let remedy = "Add \"drills\" to the group file and apply it. See docs/how-to/drills.md.";
                Fault::new(btn::DRILL_REFUSED, message, remedy)
            })
        })
    }

    /// Reads the group's scheduled run, if any.
    pub(super) fn with_scheduled_run<T>(&self, group: &str, read: impl FnOnce(&ScheduledRun) -> T) -> Option<T> {
        let group = GroupName::new(group).ok()?;
        self.log.with(|replica| replica.state.groups.get(&group)?.booking.as_ref().map(read))
    }
}

/// Removes the `--override` hint from the error for a closed maintenance window, because a drill accepts no override.
fn without_override(refused: Status) -> Status {
    match from_status(&refused) {
        Some(fault) if fault.code == btn::WINDOW_CLOSED => {
            to_status(&Fault { remedy: "Start the drill when the window is open.".to_owned(), ..fault })
        }
        _ => refused,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use baton_engine::command::AutomaticFailoverAction;
    use baton_model::{ids::RunId, plan::RunbookKind, time::TimeSpan};
    use baton_platform::{clock::ManualClock, dial::TcpDialer};
    use baton_proto::v1::Hello;
    use baton_status::view::ScheduledRunView;

    use super::*;
    use crate::{
        api::views::tests::api,
        fixtures::{UNFENCED, stored},
        peers::{reachability::ReachabilityPoller, tcp_probe::TcpProber},
    };

    const START: DrillAction<'_> = DrillAction::Start { shown: None };

    #[tokio::test]
    async fn only_previewed_plan_can_be_scheduled() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let at = api.proposer.now().plus(TimeSpan::from_secs(3600));
        let plan_request = PlanRequest {
            group: "shop".to_owned(),
            runbook: "failover".to_owned(),
            at_unix_ms: at.0,
            ..PlanRequest::default()
        };
        let plan = api.make_plan(&plan_request).expect("a plan");
        let schedule = async |digest: &str| {
            let start =
                StartRequest { plan: Some(plan_request.clone()), digest: digest.to_owned(), ..StartRequest::default() };
            api.schedule_run(ChangeActor::Operator("ana".to_owned()), &format!("r{digest}"), start, false).await
        };
        let refused = schedule("another").await.expect_err("the plan was not previewed");
        assert!(refused.message().starts_with("BTN-0102 "), "{refused}");
        for _ in 0..2 {
            let scheduled = schedule(&plan.digest().0).await.expect("scheduling is idempotent");
            let view: ScheduledRunView = serde_json::from_slice(&scheduled).expect("a document");
            assert_eq!((view.runbook.as_str(), view.at, view.to.as_ref()), ("failover", at, plan.new.as_ref()));
        }
    }

    #[tokio::test]
    async fn unschedulable_plan_is_refused_at_preview() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let plan_request = |at_unix_ms: u64| PlanRequest {
            group: "shop".to_owned(),
            runbook: "failover".to_owned(),
            at_unix_ms,
            ..PlanRequest::default()
        };
        let planned = api.make_plan(&plan_request(0)).expect("a plan");
        let forced = ExecutionPlan { kind: RunbookKind::Forced, ..planned.clone() };
        let later = api.proposer.now().plus(TimeSpan::from_secs(3600)).0;
        for (at, plan, expected) in [
            (0, &forced, None),
            (later, &planned, None),
            (later, &forced, Some("BTN-0350")),
            (1, &planned, Some("BTN-0351")),
        ] {
            let refused =
                api.check_schedulable(&plan_request(at), plan).err().and_then(|refused| from_status(&refused));
            assert_eq!(refused.as_ref().map(|fault| fault.code.as_str()), expected);
        }
    }

    /// Regression test: runs scheduled for the same time used to start sequentially.
    #[tokio::test]
    async fn unresponsive_host_does_not_delay_other_groups_scheduled_runs() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("the feature level is raised");
        let file = UNFENCED.replace("shop", "bank").replace("db1", "db3").replace("db2", "db4");
        let runbook_yaml = "runbook: failover\nprechecks:\n  - { on: old.database, service.running: { name: db }, refuse: look }\n\
                    steps:\n  - role.transfer: {}\n";
        let (bank, stored) = stored(&file, runbook_yaml);
        let definition = (*stored.definition).clone();
        let define = LogCommand::DefineGroup { group: bank.name, definition, as_before: None };
        api.proposer.propose(api.proposer.local_actor(), "", None, define).await.expect("the group is defined");
        let at = api.proposer.now().plus(TimeSpan::from_secs(3600));
        for group in ["bank", "shop"] {
            let (group, runbook) = (group.to_owned(), "failover".to_owned());
            let plan_request = PlanRequest { group, runbook, at_unix_ms: at.0, ..PlanRequest::default() };
            let plan = Box::new(api.make_plan(&plan_request).expect("a plan"));
            let schedule = LogCommand::BookRun { at, inputs: Default::default(), plan };
            api.proposer
                .propose(ChangeActor::Operator("ana".to_owned()), "", None, schedule)
                .await
                .expect("the run is scheduled");
        }
        let OperatorApi { log, sessions, .. } = api.clone();
        api.sessions.open(&"db1".parse().expect("a name"), Hello::default());
        let mut unresponsive = sessions.open(&"db3".parse().expect("a name"), Hello::default());
        let due: Vec<(GroupName, ScheduledRun)> = log.with(|replica| {
            let groups = replica.state.groups.iter();
            groups.filter_map(|(name, group)| Some((name.clone(), group.booking.clone()?))).collect()
        });
        assert_eq!(due.len(), 2);
        let has_begun =
            || log.with(|replica| replica.state.runs.keys().any(|run: &RunId| run.group.as_str() == "shop"));
        let begins = async {
            unresponsive.messages.recv().await.expect("the host receives a request");
            while !has_begun() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let scheduler = api.scheduler();
        tokio::select! {
            biased;
            blocked = scheduler.start_all(&due, &[]) => panic!("db3 has not answered yet: {blocked:?}"),
            () = begins => {}
        }
    }

    #[tokio::test]
    async fn drill_blockers_are_reported_when_operator_starts_drill() {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let api = api(directory.path(), UNFENCED).await;
        let (shop, ana): (GroupName, _) = ("shop".parse().expect("a name"), ChangeActor::Operator("ana".to_owned()));
        let steps = "steps:\n  - { on: old.database, service.stop: { name: db } }\n  - role.transfer: {}\n";
        let (_, group) = stored(&format!("{UNFENCED}{drills}"), &format!("runbook: failover\n{steps}"));
        let define =
            LogCommand::DefineGroup { group: shop.clone(), definition: (*group.definition).clone(), as_before: None };
        api.proposer.propose(ana.clone(), "", None, define).await.expect("the group is defined");
        let error = api.drill_command(&ana, "", "shop", START).await.expect_err("the primary is unreachable");
        let expected_message = "BTN-0354 cannot start a drill of shop now: a critical alert must be resolved first: no coordinator can reach db1";
        assert!(error.message().starts_with(expected_message), "{error}");
        for host in ["db1", "db2"] {
            api.sessions.open(&host.parse().expect("a name"), Hello::default());
        }
        assert!(matches!(api.drill_command(&ana, "", "shop", START).await, Ok(LogCommand::BookDrill { .. })));
        let pause = LogCommand::SetAutomatic { group: shop.clone(), word: AutomaticFailoverAction::Pause };
        let lost = LogCommand::DeclareLost { group: shop, member: "b".parse().expect("a name") };
        for (change, expected) in [(pause, "BTN-0182"), (lost, "BTN-0134")] {
            api.proposer.propose(ana.clone(), "new disk", None, change).await.expect("the change is committed");
            let refused = api.drill_command(&ana, "", "shop", START).await.expect_err("the drill is blocked");
            assert_eq!(from_status(&refused).expect("a fault").code, expected);
        }
    }

    /// Regression test: when the leader's clock was an hour ahead, a drill was reported as starting but would have
    /// started an hour later.
    #[tokio::test]
    async fn drill_starts_immediately_even_if_leader_clock_is_ahead() {
        let directory = tempfile::tempdir().expect("a directory");
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let mut api = api(directory.path(), &format!("{UNFENCED}{drills}")).await;
        for host in ["db1", "db2"] {
            api.sessions.open(&host.parse().expect("a name"), Hello::default());
        }
        let time = Moment(api.proposer.now().0 - TimeSpan::from_secs(3600).0);
        let (clock, probes) = (Arc::new(ManualClock::at_unix_ms(time.0)), TcpProber::new(Arc::new(TcpDialer)));
        api.reachability =
            ReachabilityPoller::new(api.log.clone(), api.sessions.clone(), "c1".to_owned(), clock, probes);
        let begins = api.drill_command(&ChangeActor::Operator("ana".to_owned()), "", "shop", START).await;
        assert!(matches!(begins, Ok(LogCommand::BookDrill { at, .. }) if at == time), "{begins:?}");
    }

    /// Defines a second group, `bank`, on the same hosts, with drills and the given failover runbook.
    async fn define_bank_group(api: &OperatorApi, failover: &str) {
        let drills = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
        let (bank, stored) = stored(&format!("{}{drills}", UNFENCED.replace("shop", "bank")), failover);
        let definition = (*stored.definition).clone();
        let define = LogCommand::DefineGroup { group: bank.name, definition, as_before: None };
        api.proposer.propose(api.proposer.local_actor(), "", None, define).await.expect("the group is defined");
    }

    #[tokio::test]
    async fn drill_is_refused_if_predicted_to_halt_after_role_transfer() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let starts = "  - { on: new.database, service.start: { name: db } }\n";
        define_bank_group(&api, &format!("runbook: failover\nsteps:\n  - role.transfer: {{}}\n{starts}")).await;
        // Connect only the agent of `db1`, so that the new primary's host is unreachable.
        api.sessions.open(&"db1".parse().expect("a name"), Hello::default());
        let refused = api
            .drill_command(&ChangeActor::Operator("ana".to_owned()), "", "bank", START)
            .await
            .expect_err("the run would halt");
        let expected_message =
            "BTN-0354 cannot start a drill of bank now: the run would halt after the role transfer: step 2 ";
        assert!(refused.message().starts_with(expected_message), "{refused}");
    }

    #[tokio::test]
    async fn predicted_halt_blocks_scheduled_run_only_if_completion_is_required() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("the feature level is raised");
        // The new primary's host is unreachable.
        api.sessions.open(&"db1".parse().expect("a name"), Hello::default());
        let starts = "  - { on: new.database, service.start: { name: db } }\n";
        define_bank_group(&api, &format!("runbook: failover\nsteps:\n  - role.transfer: {{}}\n{starts}")).await;
        let group = "bank".to_owned();
        let name: GroupName = group.parse().expect("a name");
        let scheduler = api.scheduler();
        let (ana, at_unix_ms) =
            (ChangeActor::Operator("ana".to_owned()), api.proposer.now().plus(TimeSpan::from_secs(3600)).0);
        for must_complete in [true, false] {
            let (group, runbook) = (group.clone(), "failover".to_owned());
            let plan_request = PlanRequest { group, runbook, at_unix_ms, ..PlanRequest::default() };
            let digest = api.make_plan(&plan_request).expect("a plan").digest().0;
            let start = StartRequest { plan: Some(plan_request), digest, ..StartRequest::default() };
            api.schedule_run(ana.clone(), "", start, must_complete).await.expect("the run is scheduled");
            let booking = api.with_scheduled_run(name.as_str(), ScheduledRun::clone).expect("a scheduled run");
            let blocked = scheduler.start_all(&[(name.clone(), booking)], &[]).await;
            let has_begun = api.log.with(|replica| replica.state.open_run(&name).is_some());
            if !must_complete {
                assert!(blocked.is_empty() && has_begun, "{blocked:?}");
                continue;
            }
            let expected_message = "BTN-0264 the run would halt after the role transfer: step 2 ";
            assert!(
                matches!(&blocked[..], [(_, reason)] if reason.starts_with(expected_message)) && !has_begun,
                "{blocked:?}"
            );
            let cancel = LogCommand::Unbook { group: name.clone() };
            api.proposer.propose(ana.clone(), "", None, cancel).await.expect("the scheduled run is cancelled");
        }
    }

    #[test]
    fn drill_error_for_closed_maintenance_window_does_not_suggest_override() {
        let closed =
            error_status("BTN-0105", "window noon of group shop is closed.", "Override with --override window=REASON.");
        let expected_message = from_status(&without_override(closed)).expect("a fault");
        assert_eq!(
            (expected_message.code.as_str(), expected_message.remedy.as_str()),
            ("BTN-0105", "Start the drill when the window is open.")
        );
    }

    #[tokio::test]
    async fn drill_commands_are_refused_for_group_without_drills() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        for action in [START, DrillAction::Postpone] {
            let refused = api
                .drill_command(&ChangeActor::Operator("ana".to_owned()), "", "shop", action)
                .await
                .expect_err("there are no drills");
            assert_eq!(from_status(&refused).expect("a fault").code, "BTN-0354");
        }
    }
}
