//! Forecasts what would happen if the primary's server, host or site were lost now. No I/O.
//!
//! It has no rules of its own about which run may start. It removes the lost hosts from what the leader has observed,
//! and asks the planner and admission, as a real failover would.

use std::{
    cell::RefCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
};

use baton_encoding::join_truncated;
use baton_engine::{
    command::AutomaticFailoverRule,
    progress::is_in_hook_after_move,
    state::{self, MemberUnavailability, ReplicatedState, Run},
    supersession::PlannedDowntime,
};
use baton_model::{
    group::{AutomaticFailoverSetting, FailoverPolicy, Group},
    ids::{HostName, MemberName, RunbookName, SampleName, SiteName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind, StepCondition, StepOperation},
    replication::{ReplicationRole, StandbyProblem},
    runbook::{ADOPT, Runbook},
    time::Moment,
};
use baton_status::forecast::{DataLoss, ForecastOutcome, LossForecast, LossScope, Recovery};

use self::{downtime::Downtime, quorum::QuorumAfterLoss};
use crate::{
    admission::{GroupObservation, RunTrigger, automatic_plan, readiness::DryRunFindings},
    state::definitions,
};

mod downtime;
mod failed_runs;
mod power_fence;
mod quorum;
mod restart;

pub use failed_runs::FailedRecoveries;
pub use power_fence::find_wrong_devices;
pub use quorum::VotingCoordinator;

const NO_STANDBY: &str = "no usable standby would be left";
/// The number of hosts that a forecast names.
const NAMED_HOSTS_MAX: usize = 3;

/// Everything that the forecast of one group depends on.
pub struct ForecastInput<'a> {
    pub state: &'a ReplicatedState,
    pub group: &'a state::Group,
    pub definition: &'a Group,
    pub observed: &'a GroupObservation,
    pub findings: &'a DryRunFindings,
    pub failed: &'a FailedRecoveries,
    /// The samples whose last query has failed.
    pub failing_samples: &'a [(SampleName, HostName)],
    pub coordinators: &'a [VotingCoordinator],
    /// Why the primary's lease would not fence it, if it would not.
    pub fencing_obstacle: Option<String>,
    pub now: Moment,
}

/// The plans by runbook, target and acceptance of data loss. They are the same for every loss.
type PlanCache = RefCell<BTreeMap<(RunbookName, Option<MemberName>, bool), Result<Rc<ExecutionPlan>, Fault>>>;

/// Returns the forecast for each loss, or nothing while a run moves the role.
pub fn forecast(input: &ForecastInput<'_>) -> Vec<LossForecast> {
    let ForecastInput { state, group, definition, .. } = input;
    let open_move = state.open_run(&definition.name).filter(|run| run.plan.transfer_stage().is_some());
    if open_move.is_some_and(|run| !is_stuck_in_outage(input, run)) {
        return Vec::new();
    }
    let hosts_where = |is_lost: &dyn Fn(&HostName) -> bool| -> BTreeSet<HostName> {
        definition.all_hosts().filter(|host| is_lost(host)).cloned().collect()
    };
    let is_of_primary = |host: &HostName| definition.member_of(host) == Some(&group.primary);
    let own_hosts = hosts_where(&is_of_primary);
    let mut losses = vec![
        (LossScope::Server, group.primary.to_string(), BTreeSet::new(), None),
        (LossScope::Host, join_truncated(&own_hosts, NAMED_HOSTS_MAX), own_hosts, None),
    ];
    losses.extend(definition.site_of(&group.primary).map(|site| {
        let hosts = hosts_where(&|host| is_of_primary(host) || site_of_host(definition, host) == Some(site));
        (LossScope::Site, site.to_string(), hosts, Some(site))
    }));
    let plans = PlanCache::default();
    let forecast_one = |(scope, name, hosts, site): (LossScope, String, BTreeSet<HostName>, Option<&SiteName>)| {
        let quorum = QuorumAfterLoss::count(input.coordinators, definition, &hosts, site);
        let mut unreachable = quorum.hosts_missed_by_leader(definition, &hosts);
        // Whether the primary's host is lost follows from the scope alone.
        unreachable.retain(|host| !is_of_primary(host));
        unreachable.extend(hosts);
        let observed = input.observed.after_loss(&group.primary, &unreachable);
        let is_host_lost = observed.is_primary_host_lost(group, definition);
        let failed_start = input.failed.start.as_deref().filter(|_| !is_host_lost);
        let is_site_lost = site.is_some();
        let loss = Loss { input, plans: &plans, observed, is_host_lost, is_site_lost, failed_start, quorum };
        LossForecast::new(scope, name, loss.outcome())
    };
    losses.into_iter().map(forecast_one).collect()
}

/// Whether the operator may need the command that supersedes the run, because the primary or its host is down.
fn is_stuck_in_outage(input: &ForecastInput<'_>, run: &Run) -> bool {
    let ForecastInput { group, observed, .. } = input;
    let is_host_lost = group.primary_database_host().is_some_and(|host| !observed.is_connected(host));
    // A primary that a switchover has stopped returns from a reboot as a standby.
    let role = observed.replication.get(&group.primary).map(|own| own.status.role);
    let is_down = matches!(role, Some(ReplicationRole::Down | ReplicationRole::Standby));
    let is_stuck = run.phase.is_halted() || is_in_hook_after_move(run);
    // A switchover would wait for the lost host until its step times out.
    let is_switchover = !run.plan.is_failover() && run.cause.is_none();
    (is_host_lost && is_switchover) || (is_stuck && (is_host_lost || is_down))
}

fn site_of_host<'a>(definition: &'a Group, host: &HostName) -> Option<&'a SiteName> {
    definition.hosts.get(host)?.site.as_ref().or_else(|| definition.site_of(definition.member_of(host)?))
}

/// A group just after one loss.
struct Loss<'a> {
    input: &'a ForecastInput<'a>,
    plans: &'a PlanCache,
    observed: GroupObservation,
    is_host_lost: bool,
    is_site_lost: bool,
    /// Set if the primary's server has already failed to start, so that no recovery should rely on it.
    failed_start: Option<&'a str>,
    quorum: QuorumAfterLoss<'a>,
}

impl Loss<'_> {
    fn outcome(&self) -> ForecastOutcome {
        let outcome = match self.automatic() {
            Ok(outcome) => outcome,
            // That needs no explanation in a group that is not meant to fail over automatically.
            Err(reason) => self.manual(
                matches!(self.input.definition.automatic, Some(AutomaticFailoverSetting::Policy(_))).then_some(reason),
            ),
        };
        let mut outcome = self.quorum.apply_to(self.with_unprotected_commits(outcome));

        // A recovery of the coordinators voids the record of the synchronous standbys.
        let group = self.input.group;
        if let Some(host) = group.primary_database_host().filter(|_| group.is_fenced_by_standbys() && self.is_host_lost)
            && let Some((reason, to)) =
                outcome.reason.as_mut().zip(outcome.to.as_ref()).filter(|_| outcome.loses_quorum)
        {
            let command = format!(
                "baton failover {} --to {to} --accept-data-loss --override lease=…",
                self.input.definition.name
            );
            reason.push_str(&format!("; make sure that {host} is off before you run \"{command}\""));
        }
        outcome
    }

    /// A proof covers only the commits that have waited for a standby, or at least for the primary's disk.
    fn with_unprotected_commits(&self, outcome: ForecastOutcome) -> ForecastOutcome {
        let primary = self.observed.replication.get(&self.input.group.primary);
        let unprotected = primary.and_then(|sampled| sampled.unprotected_commits.as_ref());
        match unprotected
            .filter(|own| outcome.data_loss == Some(DataLoss::None) && (self.is_host_lost || own.lost_in_crash))
        {
            Some(own) => {
                let advice = match self.is_host_lost && self.input.group.is_fenced_by_standbys() {
                    true => "; a replaced primary accepts such commits for up to 15 s, unless the group has a lease",
                    false => "",
                };
                ForecastOutcome {
                    data_loss: Some(DataLoss::Possible),
                    reason: Some(format!("{}{advice}", own.reason)),
                    ..outcome
                }
            }
            None => outcome,
        }
    }

    /// Returns why an operator is needed, if one is.
    fn automatic(&self) -> Result<ForecastOutcome, String> {
        let ForecastInput { group, definition, .. } = self.input;
        let policy = automatic_plan::active_policy(group, definition)
            .map_err(|reason| format!("automatic failover is inactive: {reason}"));
        let policy = policy.and_then(|policy| self.check_unplanned().map(|()| policy));
        let policy = policy.and_then(|policy| self.input.failed.automatic_failover.clone().map_or(Ok(policy), Err));
        let is_restart_first = policy.as_ref().is_ok_and(|policy| restart::precedes_failover(self, policy));
        let failover = policy.and_then(|policy| self.failover(&policy.runbook, Some(policy)));
        let restart = restart::outcome(self)
            .filter(|_| restart::repair(self).is_some() && self.failed_start.is_none())
            .map(|outcome| ForecastOutcome { recovery: Recovery::Automatic, command: None, ..outcome });
        match (failover, restart) {
            (Ok(_), Some(restart)) if is_restart_first => {
                Ok(ForecastOutcome { reason: Some("an automatic failover would start later".to_owned()), ..restart })
            }
            (Ok(failover), _) => Ok(failover),
            (Err(reason), Some(restart)) => Ok(ForecastOutcome { reason: Some(reason), ..restart }),
            (Err(reason), None) => Err(reason),
        }
    }

    /// Fails if the loss would look like a part of the group's unfinished run.
    fn check_unplanned(&self) -> Result<(), String> {
        let ForecastInput { state, group, definition, .. } = self.input;
        let PlannedDowntime { stopped, rebooting } = PlannedDowntime::of(state, &definition.name, self.input.now);
        let mut hosts = if self.is_host_lost { rebooting } else { stopped }.into_iter();
        match hosts.find(|host| definition.member_of(host) == Some(&group.primary)).zip(group.open_run.as_ref()) {
            Some((host, run)) => Err(format!("{run} may have changed {host}, so the outage would look planned")),
            None => Ok(()),
        }
    }

    /// Returns the operator's best choice. `reason` says why the recovery is not automatic.
    fn manual(&self, reason: Option<String>) -> ForecastOutcome {
        let names = self.input.group.definition.runbooks.keys().filter(|name| name.as_str() != ADOPT);
        let is_failover = |name: &&RunbookName| {
            self.runbook(name).is_some_and(|runbook| runbook.kind == RunbookKind::Forced && runbook.has_transfer())
        };
        let mut names: Vec<&RunbookName> = names.filter(is_failover).collect();
        names.sort_by_key(|name| name.as_str() != "failover");
        let (mut lossy, mut refusal) = (None, None);
        for name in &names {
            match self.failover(name, None) {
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
        let ForecastInput { group, definition, observed, .. } = self.input;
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
            let (outcome, _) = self.try_target(name, plan, None).ok()?;
            let first = outcome.reason.iter().map(|reason| format!("{reason}; ")).collect::<String>();
            Some(ForecastOutcome { reason: Some(format!("{first}{risk}")), ..outcome })
        })
    }

    fn runbook(&self, name: &RunbookName) -> Option<Arc<Runbook>> {
        // Status has a warning for a stored runbook that does not parse.
        definitions::runbook_of(self.input.group, self.input.definition.name.as_str(), name).ok()
    }

    /// Tries the targets in the order of an automatic failover. Returns why the best one is refused, if all are.
    /// `policy` is `None` for a run that an operator starts.
    fn failover(&self, runbook: &RunbookName, policy: Option<&FailoverPolicy>) -> Result<ForecastOutcome, String> {
        let ForecastInput { group, definition, findings, .. } = self.input;
        let preferred = policy.map_or(&[][..], |policy| &policy.to);
        let (mut refusal, mut lossy) = (None, Vec::new());
        for to in automatic_plan::ranked_targets(group, definition, preferred, &self.observed, findings) {
            let try_plan = |plan: Rc<ExecutionPlan>| {
                plan.new.as_ref().map_or(Ok(()), |target| self.check_state_known(target))?;
                self.try_target(runbook, plan, policy)
            };
            let plan = self.plan(runbook, to.clone(), false).map(|plan| self.with_advance_consent(plan, policy));
            let tried = plan.and_then(try_plan);
            let tried = tried.or_else(|reason| {
                // The runbook may do without a proof once an operator accepts the loss.
                let lossy = self.plan(runbook, to, true).ok().filter(|_| policy.is_none());
                let lossy = lossy.filter(|plan| requires_accepted_loss(plan));
                let (outcome, is_ready) = try_plan(lossy.ok_or_else(|| reason.clone())?)?;
                let reason = match outcome.reason.clone() {
                    Some(own) if group.is_fenced_by_standbys() && outcome.command.is_some() => {
                        format!("{own}; {reason}")
                    }
                    own => own.unwrap_or(reason),
                };
                Ok((ForecastOutcome { reason: Some(reason), ..outcome }, is_ready))
            });
            match tried {
                Ok((outcome, _)) if policy.is_some() || outcome.data_loss == Some(DataLoss::None) => {
                    return Ok(outcome);
                }
                Ok(accepted) => lossy.push(accepted),
                Err(reason) => refusal = refusal.or(Some(reason)),
            }
        }
        let least_loss =
            lossy.into_iter().min_by_key(|(outcome, is_ready)| (!is_ready, outcome.lag.is_none(), outcome.lag));
        least_loss.map(|(outcome, _)| outcome).ok_or_else(|| refusal.unwrap_or_default())
    }

    /// Returns the variant that an automatic failover would start.
    fn with_advance_consent(&self, plan: Rc<ExecutionPlan>, policy: Option<&FailoverPolicy>) -> Rc<ExecutionPlan> {
        let ForecastInput { state, group, definition, now, .. } = self.input;
        let needed = policy.filter(|policy| automatic_plan::needs_lossy_variant(group, policy, &plan, &self.observed));
        let lossy = needed.and_then(|_| automatic_plan::lossy_variant(state, group, definition, &plan, *now));
        lossy.map_or(plan, Rc::new)
    }

    fn plan(
        &self,
        runbook: &RunbookName,
        to: Option<MemberName>,
        accepts_loss: bool,
    ) -> Result<Rc<ExecutionPlan>, String> {
        let ForecastInput { state, group, definition, now, .. } = self.input;
        let plan = || {
            let mut request = automatic_plan::request(runbook, to.clone(), *now);
            request.accepted_data_loss = accepts_loss;
            request.inputs = self.runbook(runbook).map(|own| own.tried_with.clone()).unwrap_or_default();
            automatic_plan::plan_request(state, group, definition, &request).map(Rc::new)
        };
        let mut plans = self.plans.borrow_mut();
        let planned = plans.entry((runbook.clone(), to.clone(), accepts_loss)).or_insert_with(plan);
        planned.clone().map_err(|fault| describe(&fault))
    }

    /// Admission leaves a target whose sample fails to the operator and the prechecks. Its server may well be down.
    fn check_state_known(&self, member: &MemberName) -> Result<(), String> {
        match self.observed.replication.get(member).filter(|own| self.observed.is_connected(&own.host)) {
            Some(own) if own.problem == Some(StandbyProblem::NoAnswer) => {
                Err(format!("the state of {member} is unknown: {}", own.status.reason))
            }
            _ => Ok(()),
        }
    }

    /// Returns the outcome, and whether the target is ready.
    fn try_target(
        &self,
        runbook: &RunbookName,
        plan: Rc<ExecutionPlan>,
        policy: Option<&FailoverPolicy>,
    ) -> Result<(ForecastOutcome, bool), String> {
        let ForecastInput { state, findings, .. } = self.input;
        let trigger = if policy.is_some() { RunTrigger::Automatic } else { RunTrigger::Operator };
        let mut decision = self.observed.decide(state, &plan, trigger, &[]);
        // The command gets the override for this.
        decision.assume_primary_is_off();
        let target = plan.new.as_ref().ok_or_else(|| format!("runbook {runbook} has no target"))?;
        let sampled = self.observed.replication.get(target);
        let is_lost = |host: &HostName| !self.observed.is_connected(host);
        if sampled.is_some_and(|own| is_lost(&own.host)) || self.observed.unreachable_target_host(&plan).is_some() {
            return Err(NO_STANDBY.to_owned());
        } else if let Some(fault) = decision.blockers.first().or_else(|| findings.halt_of(runbook, target)) {
            return Err(describe(fault));
        } else if let Some(own) =
            sampled.filter(|own| own.problem == Some(StandbyProblem::Down) && plan.rejoins_before_transfer(target))
        {
            // Admission does not assess a target that the run marks as rejoined.
            return Err(format!("the server of {target} is down: {}", own.status.reason));
        } else if let Some(failure) = self.failed_start.filter(|_| self.needs_old_primary(&plan)) {
            return Err(failure.to_owned());
        }
        let awaited_rejoin = match self.check_enough_standbys(target) {
            Ok(remark) => remark,
            // The run would be accepted, so this is its outcome and no reason to try another.
            Err(reason) => return Ok((ForecastOutcome::blocked(reason), true)),
        };
        let is_ready = !decision.is_target_at_risk;
        let is_lossless = !plan.may_lose_writes();
        let needs_acceptance = requires_accepted_loss(&plan) || !decision.data_at_risk.is_empty();
        let (guards, reasons): (Vec<String>, Vec<String>) =
            self.required_overrides(&plan, trigger)?.into_iter().unzip();
        let reason = power_fence::obstacle(self, target).or(reasons.into_iter().next());
        if let Some(reason) = reason.clone().filter(|_| policy.is_some()) {
            return Err(reason);
        }
        let parsed = self.runbook(runbook);
        let inputs: String =
            parsed.iter().flat_map(|own| own.required_inputs()).map(|name| format!(" -i {name}=…")).collect();
        let Downtime { span, timed } = downtime::of_failover(self, runbook, target, policy);
        let outcome = ForecastOutcome {
            recovery: if policy.is_some() { Recovery::Automatic } else { Recovery::Manual },
            loses_quorum: false,
            runbook: Some(runbook.clone()),
            to: Some(target.clone()),
            command: policy.is_none().then(|| command(&plan, target, &inputs, needs_acceptance, &guards)),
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
        let group = self.input.group;
        let host = BTreeSet::from_iter(self.observed.replication.get(&group.primary).map(|own| own.host.clone()));
        !plan.loses_data && self.observed.after_loss(&group.primary, &host).missing_proof(group, plan).is_some()
    }

    /// Fails if the promoted target could not commit, because too few standbys would be left to confirm. Returns a
    /// remark if it could only after a repair has rejoined the old primary.
    fn check_enough_standbys(&self, target: &MemberName) -> Result<Option<String>, String> {
        let ForecastInput { group, definition, findings, .. } = self.input;
        let Some(rule) = group.definition.replication.as_ref().filter(|_| !group.replication.is_disabled) else {
            return Ok(None);
        };
        let can_confirm = |(member, host): &(&MemberName, &HostName)| {
            let is_usable = rule.synchronous.is_candidate(member) && !group.standings.contains_key(*member);
            let problem = self.observed.replication.get(*member).and_then(|sampled| sampled.problem);
            // A standby with any other problem, such as paused replay, may be unable to follow the new primary.
            let can_follow = matches!(problem, None | Some(StandbyProblem::NotSampled | StandbyProblem::Lagging));
            let is_up = self.observed.is_connected(host) && (can_follow || **member == group.primary);
            *member != target && is_usable && is_up
        };
        let standbys = rule.hosts.iter().filter(can_confirm);
        let (refused, left): (Vec<_>, Vec<_>) =
            standbys.partition(|(_, host)| findings.has_failed_login(definition, host, target));
        let (min, old) = (usize::from(rule.synchronous.min), &group.primary);
        if left.iter().filter(|(member, _)| *member != old).count() >= min {
            Ok(None)
        } else if left.len() >= min && self.repairs().is_some() {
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

    /// The rule whose repairs would run. They continue while automatic failover is disarmed.
    fn repairs(&self) -> Option<&AutomaticFailoverRule> {
        let group = self.input.group;
        group.definition.automatic.as_ref().filter(|_| group.has_active_repairs())
    }

    /// Returns the guards that an operator must override, and why. Fails if a check that would not pass has no guard.
    fn required_overrides(&self, plan: &ExecutionPlan, trigger: RunTrigger) -> Result<Vec<(String, String)>, String> {
        let ForecastInput { group, definition, fencing_obstacle, .. } = self.input;
        let failed_server = self.observed.replication.get(&group.primary).map(|sampled| &sampled.host);
        let responds = |endpoint: &String| {
            let address = endpoint.rsplit_once(':').map_or("", |(address, _port)| address);
            let mut hosts = definition.hosts.iter().filter(|(_, host)| host.address == address);
            hosts.any(|(name, _)| self.observed.is_connected(name) && Some(name) != failed_server)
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
            .observed
            .unfenced_primary(group, plan, trigger)
            .map(|host| format!("first make sure that {host} is off"));
        let lease = unfenced
            .or(fencing_obstacle.clone())
            .filter(|_| self.is_host_lost)
            .map(|reason| Ok(("lease".to_owned(), reason)));
        checks.chain(lease).collect()
    }
}

/// Accepting data loss also lets a failover pass a member that has not rejoined.
fn requires_accepted_loss(plan: &ExecutionPlan) -> bool {
    plan.loses_data || plan.overrides.contains_key("detached")
}

fn describe(fault: &Fault) -> String {
    if fault.code == btn::NO_ELIGIBLE_TARGET { NO_STANDBY } else { fault.message.trim_end_matches('.') }.to_owned()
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

#[cfg(test)]
mod tests;
