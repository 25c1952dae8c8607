//! Previews, starts and controls site moves. Each group passes the same checks as a run of its own.

use std::collections::BTreeMap;

use baton_engine::{
    apply::site_move_not_found,
    command::{LogCommand, ProposalResult, SiteMoveAction, SiteMoveRun, SiteMoveStart},
};
use baton_model::{
    author::ChangeActor,
    data_loss::DataLossAcceptance,
    ids::{GroupName, RunId, SiteMoveId},
    outcome::Fault,
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};
use baton_proto::{
    act::{ActCommand, RunAction},
    v1::{ActRequest, PlanRequest, SitePlanRequest, SiteStartRequest},
};
use baton_status::view::{GroupPhases, PlanView, SitePlanGroupView, SitePlanView, site_blocked_error};
use baton_wire::fault::{from_status, to_status};
use bytes::Bytes;
use futures::future::join_all;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, status_of},
    operator::OperatorApi,
    views::document,
};
use crate::{authorization::OperatorApiCall, blocking, proposer::scoped_request_id, views};

mod planning;
mod scheduling;
mod selection;
#[cfg(test)]
mod tests;
mod unknown_sites;

use planning::{PlannedGroup, SitePlan};

fn fault_of(status: &Status) -> Fault {
    from_status(status).unwrap_or_else(|| Fault::new(btn::GROUP_CANNOT_MOVE, status.message(), ""))
}

fn out_of_date(reason: &str) -> Fault {
    Fault::new(
        btn::PLAN_OUTDATED,
        format!("the plan is out of date: {reason}."),
        "Repeat the command to see the new plan.",
    )
}

impl OperatorApi {
    pub(super) async fn preview_site_move(
        &self,
        actor: &ChangeActor,
        request: &SitePlanRequest,
        is_operator: bool,
    ) -> Result<SitePlanView, Status> {
        Self::check_schedule_options(request)?;
        let site = blocking::run_queued(|| self.plan_site_move(actor, request)).await;
        let mut site = site.map_err(|fault| to_status(&fault))?;
        let is_operator = is_operator && self.authorize(actor, OperatorApiCall::Start, Default::default()).is_ok();
        let previews = join_all(site.groups.iter().map(|group| self.preview_group(actor, group, is_operator))).await;
        let previews = site.retain_accepted(previews);
        let (mut groups, mut orders) = (Vec::new(), BTreeMap::new());
        for (group, preview) in site.groups.iter().zip(previews) {
            let (name, depends_on) = (&group.plan.group, site.moving_dependencies(group));
            let order = depends_on.iter().filter_map(|name| orders.get(name)).max().unwrap_or(&0) + 1;
            orders.insert(name, order);
            let rto = site.located[name].definition.objective.as_ref().and_then(|objective| objective.back_within);
            let (last_downtime, last_phases) = (self.last_downtime(&group.plan), self.last_phases(&group.plan));
            groups.push(SitePlanGroupView {
                group: name.clone(),
                order,
                depends_on,
                last_downtime,
                last_phases,
                rto,
                preview,
            });
        }
        groups.sort_by_key(|group| group.order);
        let mut warnings = site.warnings();
        let is_moving = |name: &GroupName| orders.contains_key(name) || site.blocked.contains_key(name);
        warnings.extend(site.groups.iter().flat_map(|group| self.dependent_warnings(actor, &group.plan, is_moving)));
        let SitePlan { from, to, forced, blocked, excluded, .. } = site;
        let unfinished = self.log.with(|replica| {
            let earlier =
                replica.state.site_moves.iter().filter(|earlier| earlier.id.site == from && !earlier.is_finished());
            earlier.map(|earlier| earlier.id.clone()).collect()
        });
        let (at, drill_stay) =
            ((request.at_unix_ms != 0).then_some(Moment(request.at_unix_ms)), request.drill_stay_ms.map(TimeSpan));
        Ok(SitePlanView { from, to, forced, groups, blocked, excluded, unfinished, warnings, at, drill_stay })
    }

    async fn preview_group(
        &self,
        actor: &ChangeActor,
        group: &PlannedGroup,
        is_operator: bool,
    ) -> Result<PlanView, Fault> {
        if is_operator {
            self.authorize_group(actor, group, false)?;
        }
        self.check_schedulable(&group.request, &group.plan).map_err(|status| fault_of(&status))?;
        self.check_drill_may_start(group).await?;
        let preview = self.preview_plan(group.plan.clone(), group.request.observe, is_operator).await;
        let (view, blocker) = preview.map_err(|status| fault_of(&status))?;
        let refused = self.start_refusal(actor, &group.request, &view);
        // A scheduled move is checked again when it is due.
        blocker.filter(|_| group.request.at_unix_ms == 0).map_or(Ok(PlanView { refused, ..view }), Err)
    }

    /// A drill also needs the permission for its failback.
    fn authorize_group(&self, actor: &ChangeActor, group: &PlannedGroup, accepts_loss: bool) -> Result<(), Fault> {
        let failback = group
            .failback
            .iter()
            .map(|back| PlanRequest { runbook: back.runbook.to_string(), ..group.request.clone() });
        let mut requests = [group.request.clone()].into_iter().chain(failback);
        requests
            .try_for_each(|request| self.authorize_start(actor, &request, accepts_loss))
            .map_err(|status| fault_of(&status))
    }

    /// Warns about the groups that depend on the plan's group, and would not follow its move.
    pub(super) fn dependent_warnings(
        &self,
        actor: &ChangeActor,
        plan: &ExecutionPlan,
        is_moving: impl Fn(&GroupName) -> bool,
    ) -> Vec<String> {
        let visible = self.visible_groups(actor);
        self.log.with(|replica| {
            let is_waiting = |name: &GroupName| replica.state.open_run(name).is_some_and(|run| run.site_move.is_some());
            let dependents = replica.state.dependents_of(&plan.group).filter(|_| plan.transfer_stage().is_some());
            let warnings = dependents.filter(|name| !is_moving(name) && !is_waiting(name)).map(|name| {
                let name = if visible.contains(name) { name.as_str() } else { "another group" };
                format!("{name} depends on {}, but is neither stopped nor pointed to the new primary", plan.group)
            });
            warnings.collect()
        })
    }

    fn last_downtime(&self, plan: &ExecutionPlan) -> Option<TimeSpan> {
        self.log.with(|replica| {
            let mut ended = replica.state.groups.get(&plan.group)?.ended.iter();
            let outage = ended.rfind(|run| run.runbook == plan.runbook && run.is_successful_transfer())?.outage?;
            Some(outage.to?.since(outage.from))
        })
    }

    fn last_phases(&self, plan: &ExecutionPlan) -> Option<GroupPhases> {
        let now = self.proposer.now();
        self.log.with(|replica| {
            let runs = replica.state.runs_of(&plan.group).rev().filter(|run| run.plan.runbook == plan.runbook);
            let mut summaries = runs.map(|run| views::run::summary(run, now));
            let last = summaries.find(|run| run.has_succeeded() && run.transfer.is_some())?;
            Some(GroupPhases::of_run(&last, now))
        })
    }

    /// Plans the move again, and starts the groups whose plans are those that were shown. Any other group prevents a
    /// switchover. A failover leaves it behind, so that one changing group cannot delay the recovery of a site.
    pub(super) async fn start_site_move(
        &self,
        actor: &ChangeActor,
        request: &SiteStartRequest,
    ) -> Result<SiteMoveId, Status> {
        let missing = || error_status(btn::PLAN_MISSING, "the request to start a site move has no plan.", "");
        let plan_request = request.plan.as_ref().ok_or_else(missing)?;
        let request_id = Some(request.request_id.clone()).filter(|id| !id.is_empty());
        let cached =
            |id: &String| self.log.with(|replica| replica.state.cached_result(&scoped_request_id(actor, id)).cloned());
        if let Some(ProposalResult::SiteMoveStarted { id }) = request_id.as_ref().and_then(cached) {
            return Ok(id);
        }
        Self::check_schedule_options(plan_request)?;
        let (typed, from) = (&request.accepted_data_loss, &plan_request.from);
        if !typed.is_empty() && typed != from {
            let message = format!("the loss of data is not accepted: {typed:?} was typed, not {from:?}.");
            return Err(error_status(btn::WRONG_GROUP_TYPED, message, &format!("Pass --accept-data-loss={from}.")));
        }
        let mut site =
            blocking::run_now(|| self.plan_site_move(actor, plan_request)).map_err(|fault| to_status(&fault))?;
        let admitted = join_all(site.groups.iter().map(|group| self.admit_group(actor, group, request))).await;
        // Admission can take seconds, during which a repair or an automatic failover may change a group.
        let admitted =
            site.groups.iter().zip(admitted).map(|(group, admitted)| self.check_unchanged(&group.plan).and(admitted));
        let acceptances = site.retain_accepted(admitted.collect());
        let SitePlan { from, to, forced, groups, blocked, .. } = site;
        if let Some(fault) = site_blocked_error(&from, &blocked).filter(|_| !forced || groups.is_empty()) {
            return Err(to_status(&fault));
        }
        if groups.is_empty() || (!forced && groups.len() != request.shown.len()) {
            return Err(to_status(&out_of_date(&format!("a group has left site {from}"))));
        }
        let runs = groups
            .into_iter()
            .zip(acceptances)
            .map(|(group, acceptance)| SiteMoveRun { acceptance, ..group.into_run() });
        let left_behind =
            blocked.into_iter().map(|(name, fault)| (name, format!("{} {}", fault.code, fault.message))).collect();
        let start = SiteMoveStart { from, to, forced, runs: runs.collect(), left_behind, scheduled: None };
        let proposed =
            self.proposer.propose(actor.clone(), &plan_request.reason, request_id, LogCommand::StartSiteMove { start });
        match proposed.await.map_err(status_of)? {
            ProposalResult::SiteMoveStarted { id } => Ok(id),
            other => Err(Status::internal(format!("unexpected response to starting a site move: {other:?}"))),
        }
    }

    async fn admit_group(
        &self,
        actor: &ChangeActor,
        group: &PlannedGroup,
        request: &SiteStartRequest,
    ) -> Result<Option<DataLossAcceptance>, Fault> {
        let (plan, is_accepted) = (&group.plan, !request.accepted_data_loss.is_empty());
        self.authorize_group(actor, group, is_accepted)?;
        let Some(shown) = request.shown.get(plan.group.as_str()) else {
            // The preview listed the group as blocked. Waiting for its hosts again would delay the other groups.
            let reason = request.shown_blocked.get(plan.group.as_str());
            return Err(reason.map_or_else(
                || out_of_date("the preview did not include this group"),
                |reason| Fault::new(btn::GROUP_CANNOT_MOVE, format!("the preview reported {reason}"), ""),
            ));
        };
        if shown.digest != plan.digest().0 {
            return Err(out_of_date("the group or a dependency has changed since the preview"));
        }
        self.check_drill_may_start(group).await?;
        // The name of the site stands for the name of each of its groups.
        let typed = if is_accepted { plan.group.as_str() } else { "" };
        self.admit(plan, typed, &shown.data_loss_estimate).await.map_err(|status| fault_of(&status))
    }

    fn check_unchanged(&self, plan: &ExecutionPlan) -> Result<(), Fault> {
        let is_unchanged = self.log.with(|replica| {
            baton_engine::apply::blocking_run(&replica.state, plan).is_none()
                && replica.state.groups.get(&plan.group).is_some_and(|group| group.revision == plan.group_revision)
        });
        if is_unchanged { Ok(()) } else { Err(out_of_date("the group has changed since the preview")) }
    }

    pub(super) async fn control_site_move(&self, actor: &ChangeActor, request: ActRequest) -> Result<Bytes, Status> {
        let id: SiteMoveId = parse_name(&request.run)?;
        let action = match ActCommand::from(&request) {
            ActCommand::ControlRun { action: RunAction::Pause { .. }, .. } => Some(SiteMoveAction::Pause),
            ActCommand::ControlRun { action: RunAction::Resume, .. } => Some(SiteMoveAction::Resume),
            ActCommand::ControlRun { action: RunAction::Abort, .. } => Some(SiteMoveAction::Abort),
            _ => None,
        };
        let action = action.filter(|_| request.step.is_empty()).ok_or_else(|| {
            let message = format!("{id} is a site move, which accepts only pause, resume and abort, without a step.");
            error_status(
                btn::UNKNOWN_REQUEST,
                message,
                &format!("Name one of the runs that \"baton show {id}\" lists."),
            )
        })?;
        self.site_move(actor, &id)?;
        for run in self.runs_of_site_move(&id) {
            self.authorize_act(
                actor,
                OperatorApiCall::ControlRun,
                &ActRequest { run: run.to_string(), ..request.clone() },
            )?;
            if action == SiteMoveAction::Resume {
                self.admission().check_resume(&run).map_err(|fault| to_status(&fault))?;
            }
        }
        let (request_id, command) = (
            Some(request.request_id).filter(|id| !id.is_empty()),
            LogCommand::ControlSiteMove { id: id.clone(), action },
        );
        self.proposer.propose(actor.clone(), &request.reason, request_id, command).await.map_err(status_of)?;
        self.site_move(actor, &id)
    }

    pub(super) fn runs_of_site_move(&self, id: &SiteMoveId) -> Vec<RunId> {
        self.log.with(|replica| {
            let groups = replica.state.site_move(id).into_iter().flat_map(|site_move| site_move.groups.values());
            groups.map(|group| group.run.clone()).collect()
        })
    }

    pub(super) fn site_move(&self, actor: &ChangeActor, id: &SiteMoveId) -> Result<Bytes, Status> {
        let (visible, now) = (self.visible_groups(actor), self.proposer.now());
        let view = self
            .log
            .with(|replica| views::site_move::view(&replica.state, replica.state.site_move(id)?, &visible, now));
        let mut view = view.ok_or_else(|| to_status(&site_move_not_found(id)))?;
        view.refused = self.site_control_refusal(actor, &view);
        document(&view)
    }

    /// Lists the site moves, newest first.
    pub(super) fn site_moves(&self, actor: &ChangeActor) -> Result<Bytes, Status> {
        let (visible, now) = (self.visible_groups(actor), self.proposer.now());
        let views: Vec<_> = self.log.with(|replica| {
            let site_moves = replica.state.site_moves.iter().rev();
            site_moves
                .filter_map(|site_move| views::site_move::view(&replica.state, site_move, &visible, now))
                .collect()
        });
        document(&views)
    }
}
