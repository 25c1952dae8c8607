//! Decides whether a runbook could run if it were started now, from the dry run of its plan.
//!
//! This module does no I/O; the leader runs the checks. A runbook is not ready if its start would be rejected, or if its
//! plan predicts that a step fails. Prechecks that pass only during an incident, or that an operator confirms, are
//! listed but do not affect readiness.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::state::{self, MemberUnavailability, ReplicatedState};
use baton_model::{
    action::{Capability, sql},
    group::Group,
    ids::{HostName, MemberName, RunbookName},
    outcome::{DryRunObservation, Fault},
    plan::{
        ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition, StepFailurePolicy, UnreachableHostPolicy,
    },
    readiness::{RunbookReadiness, has_own_alert},
    runbook::{ADOPT, Runbook, RunbookInput, SingleOrParallelSteps},
    time::Moment,
};
use baton_planner::{PlanRequest, prediction::error_would_persist, validate::has_target};
use baton_status::view::ConfigDriftView;

use crate::definitions;

/// The maximum number of target members for which a readiness check plans one runbook.
const MAX_TARGETS: usize = 12;
/// The maximum number of characters of a host's response to quote in a "not ready" message.
const MAX_QUOTED_CHARS: usize = 300;
/// The maximum number of configuration differences to list in a "not ready" message.
const MAX_LISTED_DIFFERENCES: usize = 3;

/// Identifies a host check by its host, action, and parameters as JSON.
pub type HostCheckKey = (HostName, String, String);
pub type HostCheckResults = BTreeMap<HostCheckKey, Result<DryRunObservation, Fault>>;

/// A dry run of one task on one host.
#[derive(Debug, Clone, PartialEq)]
pub struct HostTaskDryRun {
    /// The plan and the step that the task belongs to, as indexes.
    place: (usize, usize),
    step: String,
    /// Whether the task is a precheck. A precheck must succeed for the runbook to be ready. Any other task must not
    /// have an error that the run would meet too.
    pub is_precheck: bool,
    pub task: PlannedTask,
}

/// What the last dry runs of the runbooks that move the role have found on a group's hosts.
#[derive(Debug, Clone, Default)]
pub struct DryRunFindings {
    /// The error at which a runbook would halt, by runbook and target.
    halts: BTreeMap<(RunbookName, MemberName), Fault>,
    failed_hosts: BTreeSet<HostName>,
    /// The replication logins that fail, by host and upstream address. Either side may be misconfigured, but it is the
    /// upstream that would be left without that standby.
    failed_logins: BTreeSet<(HostName, String)>,
}

impl DryRunFindings {
    pub fn halt_of(&self, runbook: &RunbookName, target: &MemberName) -> Option<&Fault> {
        self.halts.get(&(runbook.clone(), target.clone()))
    }

    pub fn has_failed_on(&self, host: &HostName) -> bool {
        self.failed_hosts.contains(host)
    }

    /// Whether `host` has failed to open a replication connection to a host of `target`.
    pub fn has_failed_login(&self, definition: &Group, host: &HostName, target: &MemberName) -> bool {
        let mut upstreams = definition.hosts.iter().filter(|(name, _)| definition.member_of(name) == Some(target));
        upstreams.any(|(_, upstream)| self.failed_logins.contains(&(host.clone(), upstream.address.clone())))
    }

    /// Replaces what is known about the task's replication login. Any other error says nothing about it.
    pub fn update_login(&mut self, task: &PlannedTask, result: &Result<DryRunObservation, Fault>) {
        let Some(upstream) = upstream_address(task) else { return };
        let login = (task.host.clone(), upstream.to_owned());
        if result.is_ok() {
            self.failed_logins.remove(&login);
        } else if result.as_ref().is_err_and(is_failed_login) {
            self.failed_logins.insert(login);
        }
    }

    pub fn merge(mut self, other: &Self) -> Self {
        self.halts.extend(other.halts.clone());
        self.failed_hosts.extend(other.failed_hosts.iter().cloned());
        self.failed_logins.extend(other.failed_logins.iter().cloned());
        self
    }
}

/// The work for one runbook's readiness check: the planning errors found so far, and the checks to run on the hosts.
/// The runbook is planned once for each member that could become primary now, and the results are combined.
#[derive(Debug, Default, PartialEq)]
pub struct RunbookReadinessPlan {
    /// Planning errors, and reasons why a plan would not start.
    faults: Vec<Fault>,
    plans: Vec<ExecutionPlan>,
    pub checks: Vec<HostTaskDryRun>,
    /// The names of the prechecks that a readiness check skips, such as those that pass only during an incident or that
    /// an operator confirms.
    pub skipped: BTreeSet<String>,
    /// The hosts of the members that would become primary.
    successors: BTreeSet<HostName>,
    /// Whether it is a planned move beside the group's switchover, such as `patch`, which a site need not use.
    is_optional: bool,
}

impl RunbookReadinessPlan {
    fn rejected(fault: Fault) -> Self {
        Self { faults: vec![fault], ..Self::default() }
    }
}

/// Plans a runbook for a readiness check, in the same way as `baton plan`. The `refusal` callback returns the reason
/// why a plan could not start. Returns `Err` with an explanation if the runbook cannot be checked at present.
pub fn plan(
    state: &ReplicatedState,
    definition: &Group,
    name: &RunbookName,
    refusal: impl Fn(&ExecutionPlan) -> Option<Fault>,
    now: Moment,
) -> Result<RunbookReadinessPlan, String> {
    let Some(group) = state.groups.get(&definition.name) else { return Err("its group no longer exists".to_owned()) };
    if name.as_str() == ADOPT {
        return Err("it only applies after the role was moved outside of Baton".to_owned());
    }
    let runbook = match definitions::runbook_of(group, definition.name.as_str(), name) {
        Ok(runbook) => runbook,
        Err(fault) => return Ok(RunbookReadinessPlan::rejected(fault)),
    };
    let is_needed = |(name, input): &(&String, &RunbookInput)| {
        input.required && input.default.is_none() && !runbook.tried_with.contains_key(*name)
    };
    let missing_inputs: Vec<&str> = runbook.inputs.iter().filter(is_needed).map(|(name, _)| name.as_str()).collect();
    if !missing_inputs.is_empty() {
        return Err(format!("it requires inputs: {}", missing_inputs.join(", ")));
    }
    let deferred_prechecks = incident_only_prechecks(&runbook);
    let (mut planned, mut not_applicable) = (RunbookReadinessPlan::default(), Vec::new());
    planned.is_optional = runbook.kind == RunbookKind::Planned
        && group.definition.runbooks.keys().any(|other| other != name && other.as_str() == "switchover");
    for to in targets(group, definition, &runbook) {
        let request = PlanRequest {
            runbook: name.clone(),
            to: to.cloned(),
            inputs: runbook.tried_with.clone(),
            reason: String::new(),
            // Override the maintenance window, because it affects only when a run may start and not whether the runbook
            // is ready.
            overrides: [("window".to_owned(), "nobody starts it".to_owned())].into(),
            accepted_data_loss: runbook.kind == RunbookKind::Forced,
            now,
        };
        match baton_planner::plan(definition, &runbook, &definitions::planning_state(state, group), &request) {
            Ok(plan) => {
                planned.faults.extend(refusal(&plan));
                planned.add_plan(plan, definition, &deferred_prechecks);
            }
            Err(fault) if is_not_applicable(&fault, to, group) => not_applicable.push(fault.message),
            Err(fault) => planned.faults.push(fault),
        }
    }
    match not_applicable.into_iter().next() {
        Some(reason) if planned.plans.is_empty() && planned.faults.is_empty() => Err(reason),
        _ => Ok(planned),
    }
}

/// Returns the target members to plan for: all members except the primary and those declared lost. Returns `[None]` if
/// the runbook takes no target. Also returns `[None]` if no member qualifies, so that the planner reports the error.
fn targets<'a>(group: &state::Group, definition: &'a Group, runbook: &Runbook) -> Vec<Option<&'a MemberName>> {
    let is_lost = |member: &MemberName| matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. }));
    let others = definition.members.keys().filter(|member| **member != group.primary && !is_lost(member));
    let others: Vec<Option<&MemberName>> = others.take(MAX_TARGETS).map(Some).collect();
    if has_target(runbook) && !runbook.is_rehearsal() && !others.is_empty() { others } else { vec![None] }
}

/// Returns the ids of the prechecks that are expected to pass only during an incident (marked `holds: later`). For a
/// precheck with a `for` loop, the id omits the iteration suffix.
fn incident_only_prechecks(runbook: &Runbook) -> BTreeSet<String> {
    let blocks = runbook.prechecks.iter().zip(1..);
    let steps = blocks.flat_map(|(block, number)| match block {
        SingleOrParallelSteps::One(step) => vec![(format!("p{number}"), step)],
        SingleOrParallelSteps::Together(steps) => {
            steps.iter().zip(1..).map(|(step, n)| (format!("p{number}.{n}"), step)).collect()
        }
    });
    steps.filter(|(_, step)| step.holds_later).map(|(id, _)| id).collect()
}

/// Returns whether planning failed only because the runbook's own rules reject this target member. This does not make
/// the runbook broken: it is meant for another target or another situation.
fn is_not_applicable(fault: &Fault, to: Option<&MemberName>, group: &state::Group) -> bool {
    match fault.code.as_str() {
        btn::REQUIREMENTS_NOT_MET => true,
        btn::TARGET_INELIGIBLE => to.is_some_and(|to| !group.standings.contains_key(to)),
        _ => false,
    }
}

impl RunbookReadinessPlan {
    /// Adds the host checks that one plan needs. Prechecks that are expected to pass only during an incident are
    /// skipped.
    fn add_plan(&mut self, plan: ExecutionPlan, definition: &Group, deferred_prechecks: &BTreeSet<String>) {
        if let Some(member) = plan.new.as_ref().and_then(|new| definition.members.get(new)) {
            self.successors.extend(member.hosts.values().flat_map(|hosts| hosts.0.iter().cloned()));
        }
        // A forced runbook assumes that the old primary's hosts are lost, so its tasks on those hosts are not checked.
        let is_on_lost_host = |task: &PlannedTask| {
            plan.kind == RunbookKind::Forced && definition.member_of(&task.host) == Some(&plan.old)
        };
        let moves_role = plan.transfer_stage().is_some();
        let steps = plan.stages.iter().flat_map(|stage| stage.steps.iter().map(|step| (step, stage.precheck)));
        for (index, (step, is_precheck)) in steps.enumerate() {
            let is_deferred =
                is_precheck && deferred_prechecks.contains(step.id.0.split('[').next().unwrap_or_default());
            // A condition that depends on earlier steps can only be evaluated during the run.
            let must_pass = step.condition == StepCondition::Always && step.on_failure != StepFailurePolicy::Continue;
            let is_needed = |task: &PlannedTask| match is_precheck {
                // A run may go on after a failed login, but a standby that loses its connection would not return.
                true => {
                    let tries_login = step.condition == StepCondition::Always && upstream_address(task).is_some();
                    (must_pass || tries_login) && !is_deferred
                }
                // A move may go on without a standby that cannot follow, but the next failure would find it missing.
                false if moves_role => {
                    must_pass || (logs_in(task) && !matches!(step.condition, StepCondition::Never(_)))
                }
                // A renamed service would halt the run halfway.
                false => must_pass && task.spec().manages_service(),
            };
            let is_checked = |task: &&PlannedTask| is_needed(task) && !is_on_lost_host(task) && !may_write(task);
            let is_complete = !step.tasks().is_empty() && step.tasks().iter().all(|task| is_checked(&task));
            if is_precheck && must_pass && !is_complete {
                self.skipped.insert(step.name.clone());
            }
            let tasks = step.tasks().iter().filter(is_checked).filter(|task| !task.deferred);
            self.checks.extend(tasks.map(|task| HostTaskDryRun {
                place: (self.plans.len(), index),
                step: step.name.clone(),
                is_precheck,
                task: task.clone(),
            }));
        }
        self.plans.push(plan);
    }

    /// Returns each check that failed, with its plan, its step and its error.
    fn failures<'a>(
        &'a self,
        results: &'a HostCheckResults,
    ) -> impl Iterator<Item = (&'a HostTaskDryRun, &'a ExecutionPlan, &'a PlanStep, Fault)> {
        self.checks.iter().filter_map(|check| {
            let plan = self.plans.get(check.place.0)?;
            let step = plan.steps().nth(check.place.1)?;
            Some((check, plan, step, check.problem(plan, step, results.get(&check.key())?)?))
        })
    }

    /// Returns the failures for the choice of a target and for the forecast. Those know best which hosts are reachable.
    pub fn findings(&self, results: &HostCheckResults) -> DryRunFindings {
        let mut findings = DryRunFindings::default();
        for (check, plan, step, fault) in self.failures(results).filter(|(.., fault)| !fault.is_no_response()) {
            let Some(target) = plan.new.clone().filter(|_| plan.transfer_stage().is_some() && !self.is_optional) else {
                continue;
            };
            let host = check.task.host.clone();
            match upstream_address(&check.task).filter(|_| is_failed_login(&fault)) {
                Some(upstream) => findings.failed_logins.insert((host, upstream.to_owned())),
                None => findings.failed_hosts.insert(host),
            };
            if step.on_failure != StepFailurePolicy::Continue {
                findings.halts.entry((plan.runbook.clone(), target)).or_insert(fault);
            }
        }
        findings
    }

    /// Decides whether the runbook is ready to run, from the host check results and the hosts' configuration drift.
    pub fn verdict(&self, results: &HostCheckResults, drift: &[ConfigDriftView]) -> RunbookReadiness {
        let mut problems = self.faults.clone();
        let (forbidden, failed): (Vec<_>, Vec<_>) = self.failures(results).partition(|(check, .., fault)| {
            self.is_optional
                && !check.is_precheck
                && !check.task.spec().manages_service()
                && fault.is_permanent_refusal()
        });
        problems.extend(failed.into_iter().map(|(.., fault)| fault));
        problems.extend(drift.iter().filter(|view| self.successors.contains(&view.host)).filter_map(drift_error));
        // Sort problems that have their own alert last. The other problems are reported nowhere else, so they must come
        // first.
        problems.sort_by_key(has_own_alert);
        let mut unique: Vec<Fault> = Vec::new();
        for fault in problems {
            if !unique.contains(&fault) {
                unique.push(fault);
            }
        }
        let more = unique.len().saturating_sub(1);
        match unique.into_iter().next() {
            // A host's policy that forbids such a runbook is a choice, and needs no alert.
            None => match forbidden.into_iter().next() {
                Some((.., fault)) => RunbookReadiness::NotTried { because: fault.message },
                None => RunbookReadiness::Ready,
            },
            Some(because) if more == 0 => RunbookReadiness::NotReady { because },
            Some(Fault { code, message, remedy }) => {
                let message = format!("{}; and {more} more.", message.trim_end_matches('.'));
                RunbookReadiness::NotReady { because: Fault { code, message, remedy } }
            }
        }
    }
}

impl HostTaskDryRun {
    pub fn key(&self) -> HostCheckKey {
        (self.task.host.clone(), self.task.action.clone(), self.task.params.to_string())
    }

    /// Returns an error if this dry-run result means that the runbook is not ready to run.
    fn problem(
        &self,
        plan: &ExecutionPlan,
        own: &PlanStep,
        result: &Result<DryRunObservation, Fault>,
    ) -> Option<Fault> {
        let (step, host) = (&self.step, &self.task.host);
        let remedy = own.refusal.as_ref().map(|refusal| refusal.remedy.clone());
        let kind = if self.is_precheck { "precheck" } else { "step" };
        let finding = match result {
            Ok(_) if !self.is_precheck => return None,
            Ok(DryRunObservation::InPlace { .. }) => return None,
            Ok(DryRunObservation::Differs { change }) => format!("{host} requires: {}", first_line(change)),
            Ok(DryRunObservation::CannotTell { why: reason }) if remedy.is_some() => {
                format!("cannot be determined on {host}: {}", first_line(reason))
            }
            Ok(DryRunObservation::CannotTell { .. }) => return None,
            // An unreachable host is no problem if the step is configured to skip unreachable hosts.
            Err(fault) if fault.is_unreachable() && own.unreachable == UnreachableHostPolicy::Skip => return None,
            // If the agent was too busy to answer, do not report the runbook as not ready.
            Err(fault) if fault.is_busy() => return None,
            Err(fault) if fault.is_no_response() => return Some(fault.clone()),
            Err(fault) if !self.is_precheck && !would_recur(plan, own, &self.task, fault) => return None,
            Err(fault) => {
                let message = format!("{kind} \"{step}\" cannot run on {host}: {}", first_line(&fault.message));
                return Some(Fault::new(&fault.code, message, fault.remedy.clone()));
            }
        };
        let message = format!("precheck \"{step}\" failed: {finding}.");
        Some(Fault::new(btn::RUNBOOK_NOT_READY, message, remedy.unwrap_or_default()))
    }
}

/// Returns whether the task's SQL text looks as if it may write. Periodic readiness checks skip such a query. A real
/// run may still execute it, because it does so only once and then rolls the transaction back.
fn may_write(task: &PlannedTask) -> bool {
    !task.deferred && sql::dry_run_skip_reason(&task.action, &task.params).is_some()
}

/// Whether the run would meet this error of a step too, by the prediction that `baton plan` shows.
fn would_recur(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask, fault: &Fault) -> bool {
    // A forced runbook is tried while the primary still works, and the service manager may fail to respond for a moment.
    let depends_on_moment = plan.kind == RunbookKind::Forced || task.spec().manages_service();
    let is_lasting = fault.is_permanent_refusal()
        || fault.is_unsupported()
        || fault.is_unstartable_program()
        || [btn::NO_SUCH_SERVICE, btn::REPLICATION_CONNECTION_FAILED].contains(&fault.code.as_str());
    (is_lasting || !depends_on_moment) && error_would_persist(plan, step, task, fault)
}

/// Whether the task's dry run logs in to another server as a standby does.
pub fn logs_in(task: &PlannedTask) -> bool {
    task.spec().has(Capability::Follows)
}

/// The address of the server to which the task opens a replication connection.
pub fn upstream_address(task: &PlannedTask) -> Option<&str> {
    task.params.pointer("/upstream/host")?.as_str()
}

fn is_failed_login(fault: &Fault) -> bool {
    fault.code == btn::REPLICATION_CONNECTION_FAILED
}

/// Returns an error if a host of the target member lacks configuration items that the primary's host has.
fn drift_error(view: &ConfigDriftView) -> Option<Fault> {
    let ConfigDriftView { name, host, with, differences, only_told, .. } = view;
    let is_lacking = !only_told && !differences.missing.is_empty();
    is_lacking.then(|| {
        let message =
            format!("{host} differs from {with} in {name}: it {}.", differences.describe(MAX_LISTED_DIFFERENCES));
        Fault::new(btn::CONFIGURATION_DRIFT, message, format!("Add the missing items on {host}."))
    })
}

/// The first line of a host's response, truncated and without its final period.
fn first_line(text: &str) -> String {
    let line = text.trim().lines().next().unwrap_or_default();
    let truncated: String = line.chars().take(MAX_QUOTED_CHARS).collect();
    truncated.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests;
