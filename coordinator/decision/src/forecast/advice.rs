//! Chooses the command with which an operator can restore the service. Admission has accepted its run.

use std::{cmp::Reverse, sync::Arc};

use baton_engine::state::MemberUnavailability;
use baton_model::{
    ids::{MemberName, RunbookName},
    plan::{ExecutionPlan, RunbookKind},
    replication::ReplicationRole,
    runbook::ADOPT,
};
use baton_planner::PlanRequest;
use baton_status::forecast::{DataLoss, ForecastOutcome};

use super::{Loss, describe, restart, target::requires_accepted_loss};
use crate::failover::targets;

impl Loss<'_> {
    /// Returns the operator's best choice. `reason` says why the recovery is not automatic.
    pub(super) fn advise(&self, reason: Option<String>) -> ForecastOutcome {
        let names = self.group.definition.runbooks.keys().filter(|name| name.as_str() != ADOPT);
        let is_failover = |name: &&RunbookName| {
            self.runbook(name).is_some_and(|runbook| runbook.kind == RunbookKind::Forced && runbook.has_transfer())
        };
        let mut names: Vec<&RunbookName> = names.filter(is_failover).collect();
        names.sort_by_key(|name| name.as_str() != "failover");
        let (mut lossy, mut refusal) = (None, None);
        for name in &names {
            match self.find_failover(name) {
                Ok(outcome) if outcome.data_loss == Some(DataLoss::None) => {
                    return ForecastOutcome { reason: outcome.reason.or(reason), ..outcome };
                }
                Ok(outcome) => lossy = lossy.or(Some(outcome)),
                Err(reason) => refusal = refusal.or(Some(reason)),
            }
        }

        let restart = restart::outcome(self);
        if let Some(failure) = self.failed_start
            && let Some(outcome) = lossy.clone().or_else(|| self.last_resort(&names))
        {
            let retry =
                restart.and_then(|own| own.command).map(|own| format!(" (if you can correct that, run \"{own}\")"));
            let other = outcome.reason.as_ref().filter(|own| *own != failure).map(|own| format!("; {own}"));
            let reason = format!("{failure}{}{}", retry.unwrap_or_default(), other.unwrap_or_default());
            return ForecastOutcome { reason: Some(reason), ..outcome };
        }

        match restart.or(lossy) {
            Some(outcome) => ForecastOutcome { reason: refusal.or(outcome.reason).or(reason), ..outcome },
            None => self.last_resort(&names).unwrap_or_else(|| {
                ForecastOutcome::blocked(refusal.unwrap_or_else(|| "the group has no failover runbook".to_owned()))
            }),
        }
    }

    /// Returns the failover to the member that was detached last, or else to one whose server does not respond.
    /// Admission refuses it while the primary works.
    fn last_resort(&self, runbooks: &[&RunbookName]) -> Option<ForecastOutcome> {
        let (Self { group, definition, .. }, observed) = (self, &self.input.snapshot.observed);
        let primary = observed.replication.get(&group.primary);
        if primary.is_some_and(|own| own.status.role == ReplicationRole::Primary && observed.is_connected(&own.host)) {
            return None;
        }

        let mut members = Vec::from_iter(definition.members.keys().filter_map(|member| {
            let (unknown, standing) = (self.check_state_known(member).err(), group.standings.get(member));
            let detached_at = match standing {
                Some(MemberUnavailability::Detached { since, .. }) => Some(*since),
                Some(MemberUnavailability::Lost { .. }) | None => None,
            };
            // With a `replication` section, a failover can promote a server that is down or accepts no connections.
            let is_usable = if unknown.is_some() { definition.replication.is_some() } else { standing.is_some() };
            let risk = standing.map(|_| format!("{member} may lack every commit since it was last a standby"));
            let rank = (unknown.is_some(), Reverse(detached_at));
            is_usable.then_some((rank, member, risk.or(unknown)?))
        }));
        members.sort();

        let mut choices = members.iter().flat_map(|own| runbooks.iter().map(move |name| (*name, own)));
        choices.find_map(|(name, (_, member, risk))| {
            let plan = self.plan(name, Some((*member).clone()), true).ok()?;
            let (outcome, _) = self.try_target(name, &plan, None).ok()?;
            let first = outcome.reason.iter().map(|reason| format!("{reason}; ")).collect::<String>();
            Some(ForecastOutcome { reason: Some(format!("{first}{risk}")), ..outcome })
        })
    }

    /// Returns the failover to the best target that loses nothing, or else the one that loses least. Returns why the best
    /// target is refused, if all are.
    fn find_failover(&self, runbook: &RunbookName) -> Result<ForecastOutcome, String> {
        let try_plan = |plan: Arc<ExecutionPlan>| {
            self.check_target_known(&plan)?;
            self.try_target(runbook, &plan, None)
        };

        let (mut refusal, mut lossy) = (None, Vec::new());
        for to in targets::rank(&self.after, &[], &self.after.findings) {
            let tried = self.plan(runbook, to.clone(), false).and_then(try_plan).or_else(|reason| {
                // The runbook may do without a proof once an operator accepts the loss.
                let lossy = self.plan(runbook, to, true).ok().filter(|plan| requires_accepted_loss(plan));
                let (outcome, is_ready) = try_plan(lossy.ok_or_else(|| reason.clone())?)?;
                let reason = match outcome.reason.clone() {
                    Some(own) if self.group.is_fenced_by_standbys() && outcome.command.is_some() => {
                        format!("{own}; {reason}")
                    }
                    own => own.unwrap_or(reason),
                };
                Ok((ForecastOutcome { reason: Some(reason), ..outcome }, is_ready))
            });
            match tried {
                Ok((outcome, _)) if outcome.data_loss == Some(DataLoss::None) => return Ok(outcome),
                Ok(accepted) => lossy.push(accepted),
                Err(reason) => refusal = refusal.or(Some(reason)),
            }
        }

        let least_loss =
            lossy.into_iter().min_by_key(|(outcome, is_ready)| (!is_ready, outcome.lag.is_none(), outcome.lag));
        least_loss.map(|(outcome, _)| outcome).ok_or_else(|| refusal.unwrap_or_default())
    }

    fn plan(
        &self,
        runbook: &RunbookName,
        to: Option<MemberName>,
        accepted_data_loss: bool,
    ) -> Result<Arc<ExecutionPlan>, String> {
        let inputs = self.runbook(runbook).map(|own| own.tried_with.clone()).unwrap_or_default();
        let request = PlanRequest { inputs, accepted_data_loss, ..self.after.request(runbook, to) };
        self.after.plan_for_operator(&request).map_err(|fault| describe(&fault))
    }
}
