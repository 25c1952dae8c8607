//! Starts scheduled site moves, and the drills of groups that others depend on.

use std::collections::BTreeMap;

use baton_engine::{
    command::{LogCommand, SiteMoveStart},
    state::{self, ReplicatedState, ScheduledRun, ScheduledSiteMove},
};
use baton_model::{author::ChangeActor, ids::GroupName, outcome::Fault, plan::ExecutionPlan, time::TimeSpan};
use baton_proto::v1::{SiteGroupOptions, SitePlanRequest};
use baton_status::alert::Alert;
use futures::future::join_all;

use super::{RunScheduler, ScheduledRunBlocker, temporarily_blocked};
use crate::{admission::plan_checks::scheduled_plan_difference, blocking, state::definitions};

pub trait ScheduledSiteMovePlanner: Send + Sync {
    /// Plans a switchover without querying any host. Fails if a group cannot move.
    fn plan_switchover(&self, actor: &ChangeActor, request: &SitePlanRequest) -> Result<SiteMoveStart, Fault>;
}

/// Builds the request for exactly the groups that were scheduled.
pub(super) fn scheduled_request(site_move: &ScheduledSiteMove, runs: &[(GroupName, ScheduledRun)]) -> SitePlanRequest {
    let options = runs.iter().map(|(name, scheduled)| SiteGroupOptions {
        groups: name.to_string(),
        runbook: scheduled.runbook.to_string(),
        to: scheduled.to.as_ref().map(ToString::to_string).unwrap_or_default(),
        inputs: scheduled.inputs.clone().into_iter().collect(),
        overrides: scheduled.shown.iter().flat_map(|shown| shown.overrides.clone()).collect(),
    });
    SitePlanRequest {
        from: site_move.from.to_string(),
        to: site_move.to.to_string(),
        only: runs.iter().map(|(name, _)| name.to_string()).collect(),
        options: options.collect(),
        reason: runs.first().map(|(_, scheduled)| scheduled.by.why.clone()).unwrap_or_default(),
        ..SitePlanRequest::default()
    }
}

/// Returns the site move that performs the drill of `plan`, if it leaves a site and other groups depend on its group.
pub fn drill_with_dependents(state: &ReplicatedState, plan: &ExecutionPlan, stay: TimeSpan) -> Option<SitePlanRequest> {
    state.dependents_of(&plan.group).next()?;
    let definition = definitions::group_of(state.groups.get(&plan.group)?).ok()?;
    let (from, to) = (definition.site_of(&plan.old)?, definition.site_of(plan.new.as_ref()?)?);
    let options = SiteGroupOptions {
        groups: plan.group.to_string(),
        runbook: plan.runbook.to_string(),
        to: plan.new.as_ref()?.to_string(),
        ..SiteGroupOptions::default()
    };
    (from != to).then(|| SitePlanRequest {
        from: from.to_string(),
        to: to.to_string(),
        only: vec![plan.group.to_string()],
        options: vec![options],
        reason: plan.reason.clone(),
        drill_stay_ms: Some(stay.0),
        ..SitePlanRequest::default()
    })
}

impl RunScheduler {
    /// Starts the `scheduled` runs together. The drill of one group also starts its dependents.
    pub(super) async fn start_site_move(
        &self,
        request: &SitePlanRequest,
        scheduled: &[(GroupName, ScheduledRun)],
        alerts: &[Alert],
    ) -> Result<(), ScheduledRunBlocker> {
        let Some((_, first)) = scheduled.first() else { return Ok(()) };
        let planned = blocking::run_now(|| self.site_planner.plan_switchover(&first.by.who, request));
        let mut start = planned.map_err(|fault| temporarily_blocked(&fault))?;
        let mut scheduled = BTreeMap::from_iter(scheduled.iter().cloned());
        let mut checked = Vec::new();
        for run in &mut start.runs {
            let (name, runbook) = (&run.plan.group, run.plan.runbook.clone());
            let own = scheduled.remove(name).unwrap_or_else(|| ScheduledRun {
                runbook,
                drill: run.drill.clone(),
                ..first.clone()
            });
            self.check_permission(name, &own)?;
            if let Some(difference) = own.shown.as_ref().and_then(|shown| scheduled_plan_difference(shown, &run.plan)) {
                let reason = format!("the plan of {name} has changed since the move was scheduled: {difference}");
                return Err(ScheduledRunBlocker::Permanent(reason));
            }
            run.drill.clone_from(&own.drill);
            checked.extend(self.log.with(|replica| replica.state.groups.get(name).cloned()).map(|group| (group, own)));
        }
        if let Some(name) = scheduled.keys().next() {
            return Err(ScheduledRunBlocker::Permanent(format!("{name} is no longer at site {}", request.from)));
        }
        let mut checks = Vec::new();
        for ((group, own), run) in checked.iter().zip(&start.runs) {
            checks.push(self.check_unattended_start(group, own, &run.plan, alerts));
        }
        join_all(checks).await.into_iter().collect::<Result<(), _>>()?;
        start.scheduled = Some(first.number);
        self.propose_start(first, LogCommand::StartSiteMove { start }).await
    }

    /// A drill of a dependency that is due too will take this group along.
    pub(super) fn check_no_drill_of_dependency(&self, group: &state::Group) -> Result<(), ScheduledRunBlocker> {
        let now = self.proposer.now();
        let is_due =
            |scheduled: &ScheduledRun| scheduled.is_drill_start() && scheduled.missed.is_none() && scheduled.at <= now;
        let has_drill = |name: &&GroupName| {
            self.log.with(|replica| {
                replica.state.groups.get(*name).and_then(|own| own.booking.as_ref()).is_some_and(is_due)
            })
        };
        match group.definition.depends_on.iter().find(has_drill) {
            Some(name) => Err(ScheduledRunBlocker::Temporary(format!("it waits for the drill of {name}"))),
            None => Ok(()),
        }
    }
}
