//! Schedules a previewed site move, and plans it again for the scheduler.

use std::collections::BTreeMap;

use baton_engine::command::{LogCommand, SiteMoveStart};
use baton_model::{author::ChangeActor, outcome::Fault, time::Moment};
use baton_proto::v1::{SitePlanRequest, SiteStartRequest};
use baton_status::view::site_blocked_error;
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::{
    out_of_date,
    planning::{PlannedGroup, SitePlan},
};
use crate::{
    api::{
        errors::{error_status, status_of},
        operator::OperatorApi,
        views::json,
    },
    authorization::{AuthorizationTarget, OperatorApiCall, VisibleGroups},
    blocking,
    triggers::scheduler::{ScheduledSiteMovePlanner, require_completion, unattended_transfer_blocker},
    views,
};

impl SitePlan {
    fn into_switchover(self) -> Result<SiteMoveStart, Fault> {
        let Self { from, to, groups, blocked, .. } = self;
        site_blocked_error(&from, &blocked).map_or(Ok(()), Err)?;
        let runs = groups.into_iter().map(PlannedGroup::into_run).collect();
        Ok(SiteMoveStart { from, to, forced: false, runs, left_behind: BTreeMap::new(), scheduled: None })
    }
}

impl ScheduledSiteMovePlanner for OperatorApi {
    fn plan_switchover(&self, actor: &ChangeActor, request: &SitePlanRequest) -> Result<SiteMoveStart, Fault> {
        self.plan_site_move(actor, request)?.into_switchover()
    }
}

impl OperatorApi {
    pub(super) fn check_schedule_options(request: &SitePlanRequest) -> Result<(), Status> {
        if request.forced && (request.at_unix_ms != 0 || request.drill_stay_ms.is_some()) {
            let message = "a site's failover can neither be scheduled nor be a drill.";
            return Err(error_status(btn::NOT_SCHEDULABLE, message, "Use a switchover."));
        }
        Ok(())
    }

    /// What would block the failback of a drill also blocks its start. The scheduler checks one that starts later.
    pub(super) async fn check_drill_may_start(&self, group: &PlannedGroup) -> Result<(), Fault> {
        if group.failback.is_none() || group.request.at_unix_ms != 0 {
            return Ok(());
        }
        let alerts = self.with_status(&VisibleGroups::default(), |status| status.matters).await;
        let blocker = self.log.with(|replica| {
            unattended_transfer_blocker(replica.state.groups.get(&group.plan.group)?, true, &group.plan, &alerts)
        });
        let remedy = "Fix the problem, or start the drill later.";
        blocker.map_or(Ok(()), |reason| Err(Fault::new(btn::DRILL_REFUSED, format!("{reason}."), remedy)))
    }

    /// Returns the scheduled runs. A retry with the same request id has no further effect.
    pub(in crate::api) async fn schedule_site_move(
        &self,
        actor: &ChangeActor,
        plan_request: &SitePlanRequest,
        request: &SiteStartRequest,
    ) -> Result<Bytes, Status> {
        if !self.is_already_done(actor, &request.request_id) {
            Self::check_schedule_options(plan_request)?;
            let site =
                blocking::run_now(|| self.plan_site_move(actor, plan_request)).map_err(|fault| to_status(&fault))?;
            let mut inputs = BTreeMap::new();
            for group in &site.groups {
                let (name, runbook) = (&group.plan.group, Some(&group.plan.runbook));
                self.authorize(actor, OperatorApiCall::Schedule, AuthorizationTarget { group: Some(name), runbook })?;
                self.authorize_group(actor, group, false).map_err(|fault| to_status(&fault))?;
                inputs.insert(name.clone(), group.request.inputs.clone().into_iter().collect());
            }
            let mut start = site.into_switchover().map_err(|fault| to_status(&fault))?;
            let is_shown =
                |name: &str, digest: &str| request.shown.get(name).is_some_and(|shown| shown.digest == digest);
            if start.runs.len() != request.shown.len()
                || !start.runs.iter().all(|run| is_shown(run.plan.group.as_str(), &run.digest.0))
            {
                return Err(to_status(&out_of_date("a group has changed since the preview")));
            }
            start.runs.iter_mut().for_each(|run| require_completion(&mut run.plan));
            let command = LogCommand::BookSiteMove { at: Moment(plan_request.at_unix_ms), start, inputs };
            let id = Some(request.request_id.clone()).filter(|id| !id.is_empty());
            self.proposer.propose(actor.clone(), &plan_request.reason, id, command).await.map_err(status_of)?;
        }
        let visible = self.visible_groups(actor);
        Ok(self.log.with(|replica| {
            let groups = replica.state.groups.iter();
            let shown = groups.filter(|(name, _)| visible.contains(name) && request.shown.contains_key(name.as_str()));
            json(&Vec::from_iter(
                shown.filter_map(|(name, group)| Some(views::schedule::view(name, group.booking.as_ref()?))),
            ))
        }))
    }
}
