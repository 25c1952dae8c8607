//! Predicts how a failover to one target would end.

use std::collections::BTreeSet;

use baton_model::{
    ids::{HostName, MemberName, RunbookName},
    plan::{ExecutionPlan, StepCondition, StepOperation},
    replication::StandbyProblem,
    time::TimeSpan,
};
use baton_status::forecast::{DataLoss, ForecastOutcome, Recovery};

use super::{
    Loss, NO_STANDBY, describe,
    downtime::{self, Downtime},
    power_fence,
};
use crate::admission::RunTrigger;

impl Loss<'_> {
    /// Admission leaves a target whose sample fails to the operator and the prechecks. Its server may well be down.
    pub(super) fn check_state_known(&self, member: &MemberName) -> Result<(), String> {
        match self.after.observed.replication.get(member).filter(|own| self.after.observed.is_connected(&own.host)) {
            Some(own) if own.problem == Some(StandbyProblem::NoAnswer) => {
                Err(format!("the state of {member} is unknown: {}", own.status.reason))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_target_known(&self, plan: &ExecutionPlan) -> Result<(), String> {
        plan.new.as_ref().map_or(Ok(()), |target| self.check_state_known(target))
    }

    /// Returns the outcome, and whether the target is ready. `delay` is the time until an automatic failover starts, and
    /// `None` for an operator's run.
    pub(super) fn try_target(
        &self,
        runbook: &RunbookName,
        plan: &ExecutionPlan,
        delay: Option<TimeSpan>,
    ) -> Result<(ForecastOutcome, bool), String> {
        let (state, findings) = (self.state, &self.after.findings);
        let trigger = if delay.is_some() { RunTrigger::Automatic } else { RunTrigger::Operator };
        let mut decision = self.after.observed.decide(state, plan, trigger);
        // The command gets the override for this.
        decision.assume_primary_is_off();
        let target = plan.new.as_ref().ok_or_else(|| format!("runbook {runbook} has no target"))?;
        let sampled = self.after.observed.replication.get(target);
        let is_lost = |host: &HostName| !self.after.observed.is_connected(host);
        if sampled.is_some_and(|own| is_lost(&own.host)) || self.after.observed.unreachable_target_host(plan).is_some()
        {
            return Err(NO_STANDBY.to_owned());
        } else if let Some(fault) = decision.blockers.first().or_else(|| findings.halt_of(runbook, target)) {
            return Err(describe(fault));
        } else if let Some(own) =
            sampled.filter(|own| own.problem == Some(StandbyProblem::Down) && plan.rejoins_before_transfer(target))
        {
            // Admission does not assess a target that the run marks as rejoined.
            return Err(format!("the server of {target} is down: {}", own.status.reason));
        } else if let Some(failure) = self.failed_start.filter(|_| self.needs_old_primary(plan)) {
            return Err(failure.to_owned());
        }
        let awaited_rejoin = match self.check_enough_standbys(target) {
            Ok(remark) => remark,
            // The run would be accepted, so this is its outcome and no reason to try another.
            Err(reason) => return Ok((ForecastOutcome::blocked(reason), true)),
        };
        let is_ready = !decision.is_target_at_risk;
        let is_lossless = !plan.may_lose_writes();
        let needs_acceptance = requires_accepted_loss(plan) || !decision.data_at_risk.is_empty();
        let (guards, reasons): (Vec<String>, Vec<String>) = self.required_overrides(plan, trigger)?.into_iter().unzip();
        let reason = power_fence::obstacle(self, target).or(reasons.into_iter().next());
        if let Some(reason) = reason.clone().filter(|_| delay.is_some()) {
            return Err(reason);
        }
        let parsed = self.runbook(runbook);
        let inputs: String =
            parsed.iter().flat_map(|own| own.required_inputs()).map(|name| format!(" -i {name}=…")).collect();
        let Downtime { span, timed } = downtime::of_failover(self, runbook, target, delay);
        let outcome = ForecastOutcome {
            recovery: if delay.is_some() { Recovery::Automatic } else { Recovery::Manual },
            loses_quorum: false,
            runbook: Some(runbook.clone()),
            to: Some(target.clone()),
            command: delay.is_none().then(|| command(plan, target, &inputs, needs_acceptance, &guards)),
            data_loss: Some(if is_lossless { DataLoss::None } else { DataLoss::Possible }),
            lag: sampled.and_then(|own| own.status.lag),
            downtime: Some(span),
            timed: timed && awaited_rejoin.is_none(),
            reason: reason.or(awaited_rejoin),
            assumes: None,
        };
        Ok((outcome, is_ready))
    }

    /// Whether the run can take its proof only from the old primary's log.
    fn needs_old_primary(&self, plan: &ExecutionPlan) -> bool {
        let group = self.group;
        let host = BTreeSet::from_iter(self.after.observed.replication.get(&group.primary).map(|own| own.host.clone()));
        !plan.loses_data && self.after.observed.after_loss(&group.primary, &host).missing_proof(group, plan).is_some()
    }

    /// Fails if the promoted target could not commit, because too few standbys would be left to confirm. Returns a
    /// remark if it could only after a repair has rejoined the old primary.
    fn check_enough_standbys(&self, target: &MemberName) -> Result<Option<String>, String> {
        let (group, definition, findings) = (self.group, self.definition, &self.after.findings);
        let Some(rule) = group.definition.replication.as_ref().filter(|_| !group.replication.is_disabled) else {
            return Ok(None);
        };
        let can_confirm = |(member, host): &(&MemberName, &HostName)| {
            let is_usable = rule.synchronous.is_candidate(member) && !group.standings.contains_key(*member);
            let problem = self.after.observed.replication.get(*member).and_then(|sampled| sampled.problem);
            // A standby with any other problem, such as paused replay, may be unable to follow the new primary.
            let can_follow = matches!(problem, None | Some(StandbyProblem::NotSampled | StandbyProblem::Lagging));
            let is_up = self.after.observed.is_connected(host) && (can_follow || **member == group.primary);
            *member != target && is_usable && is_up
        };
        let standbys = rule.hosts.iter().filter(can_confirm);
        let (refused, left): (Vec<_>, Vec<_>) =
            standbys.partition(|(_, host)| findings.has_failed_login(definition, host, target));
        let (min, old) = (usize::from(rule.synchronous.min), &group.primary);
        if left.iter().filter(|(member, _)| *member != old).count() >= min {
            Ok(None)
        } else if left.len() >= min && group.has_active_repairs() {
            Ok(Some(format!("commits then wait until {old} has rejoined")))
        } else {
            let login = refused.first().map(|(_, host)| format!("{host} can log in to {target} or "));
            Err(format!(
                "after a failover, replication.synchronous.min would block commits until {}you run \"baton run {} \
                 synchronous -i on=false\"",
                login.unwrap_or_default(),
                definition.name
            ))
        }
    }

    /// Returns the guards that an operator must override, and why. Fails if a check that would not pass has no guard.
    fn required_overrides(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> Result<Vec<(String, String)>, String> {
        let Self { group, definition, .. } = self;
        let failed_server = self.after.observed.replication.get(&group.primary).map(|sampled| &sampled.host);
        let responds = |endpoint: &String| {
            let address = endpoint.rsplit_once(':').map_or("", |(address, _port)| address);
            let mut hosts = definition.hosts.iter().filter(|(_, host)| host.address == address);
            hosts.any(|(name, _)| self.after.observed.is_connected(name) && Some(name) != failed_server)
        };
        let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        let checks = steps.filter_map(|step| match &step.work {
            StepOperation::ProveUnreachable { endpoints, guard, .. } if endpoints.iter().any(responds) => {
                let reason = format!("step \"{}\" would fail while the other hosts respond", step.name);
                Some(guard.clone().map(|guard| (guard, reason.clone())).ok_or(reason))
            }
            _ => None,
        });
        let unfenced = self
            .after
            .observed
            .unfenced_primary(group, plan, trigger)
            .map(|host| format!("first make sure that {host} is off"));
        let lease = unfenced
            .or(self.input.fencing_obstacle.clone())
            .filter(|_| self.is_host_lost)
            .map(|reason| Ok(("lease".to_owned(), reason)));
        checks.chain(lease).collect()
    }
}

/// Accepting data loss also lets a failover pass a member that has not rejoined.
pub(super) fn requires_accepted_loss(plan: &ExecutionPlan) -> bool {
    plan.loses_data || plan.overrides.contains_key("detached")
}

fn command(plan: &ExecutionPlan, to: &MemberName, inputs: &str, accepts_data_loss: bool, guards: &[String]) -> String {
    let start = match plan.runbook.as_str() {
        "failover" => format!("failover {}", plan.group),
        runbook => format!("run {} {runbook}", plan.group),
    };
    let acceptance = if accepts_data_loss { " --accept-data-loss" } else { "" };
    let overrides: String = guards.iter().map(|guard| format!(" --override {guard}=…")).collect();
    format!("baton {start} --to {to}{inputs}{acceptance}{overrides}")
}
