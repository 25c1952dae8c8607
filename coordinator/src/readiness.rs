//! Decides whether a runbook could run if it were started now: what its plan asks of hosts
//! beforehand, and what follows from their answers.
//!
//! Pure; the leader puts the questions. A runbook that would be refused at the start never counts as ready.
//! Prechecks that only hold in a disaster, or that a person answers, do not count against it, but are named.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::state::{self, MemberCondition, State};
use baton_model::{
    action::sql,
    group::Group,
    ids::{HostName, MemberName, RunbookName},
    outcome::{Fault, Observation},
    plan::{Condition, Kind, OnFailure, Plan, Step, Task, Unreachable, Work},
    readiness::{Readiness, is_told_anyway},
    runbook::{ADOPT, Block, Input, Runbook},
    time::Moment,
    view::LikenessView,
};
use baton_planner::{Request, trial::has_target};

use crate::definitions;

/// Members for which one runbook is planned as the target.
const TARGETS_MAX: usize = 12;
/// Characters of a host's answer that a reason repeats.
const SAID_MAX: usize = 300;
/// Actions of steps for which a dry run only asks the service manager.
const MANAGED: [&str; 3] = ["service.restart", "service.start", "service.stop"];
/// Names of differences that a reason repeats.
const NAMES_MAX: usize = 3;

/// One question: the host, the action, and its parameters as JSON.
pub type Question = (HostName, String, String);
pub type Answers = BTreeMap<Question, Result<Observation, Fault>>;

/// One question to one host.
#[derive(Debug, Clone, PartialEq)]
pub struct Check {
    step: String,
    /// For a precheck, the result counts. For other steps it only counts if they could not be done at all.
    is_precheck: bool,
    pub task: Task,
    unreachable: Unreachable,
    /// What the operator must do if this precheck refuses the start.
    refuse: Option<String>,
}

/// A runbook that was planned for each member to which it could move the role now.
#[derive(Debug, Default, PartialEq)]
pub struct Trial {
    /// Why there is no plan, or why it would not start.
    faults: Vec<Fault>,
    pub checks: Vec<Check>,
    /// Prechecks that only hold in a disaster, or that a person answers.
    pub left_out: BTreeSet<String>,
    /// The hosts that would take over.
    successors: BTreeSet<HostName>,
}

impl Trial {
    fn refused(fault: Fault) -> Self {
        Self { faults: vec![fault], ..Self::default() }
    }
}

/// Plans a runbook as `baton plan` does. `state` contains the group. `refusal` is the admission check.
/// An error says why the question cannot be answered today.
pub fn plan(
    state: &State,
    definition: &Group,
    name: &RunbookName,
    refusal: impl Fn(&Plan) -> Option<Fault>,
    now: Moment,
) -> Result<Trial, String> {
    let Some(group) = state.groups.get(&definition.name) else { return Err("its group is gone".to_owned()) };
    if name.as_str() == ADOPT {
        return Err("it is for the day on which somebody else has moved the role".to_owned());
    }
    let runbook = match definitions::runbook_of(group, definition.name.as_str(), name) {
        Ok(runbook) => runbook,
        Err(fault) => return Ok(Trial::refused(fault)),
    };
    let is_asked = |(name, input): &(&String, &Input)| {
        input.required && input.default.is_none() && !runbook.tried_with.contains_key(*name)
    };
    let asked: Vec<&str> = runbook.inputs.iter().filter(is_asked).map(|(name, _)| name.as_str()).collect();
    if !asked.is_empty() {
        return Err(format!("it asks for {}", asked.join(", ")));
    }
    let later = holds_later(&runbook);
    let (mut trial, mut other_days, mut plans) = (Trial::default(), Vec::new(), 0);
    for to in targets(group, definition, &runbook) {
        let request = Request {
            runbook: name.clone(),
            to: to.cloned(),
            inputs: runbook.tried_with.clone(),
            reason: String::new(),
            // A window decides when the run may begin, and not whether it could.
            overrides: [("window".to_owned(), "nobody starts it".to_owned())].into(),
            accepted_data_loss: runbook.kind == Kind::Forced,
            now,
        };
        match baton_planner::plan(definition, &runbook, &definitions::situation_of(group), &request) {
            Ok(plan) => {
                plans += 1;
                trial.faults.extend(refusal(&plan));
                trial.take(&plan, definition, &later);
            }
            Err(fault) if is_of_its_rules(&fault, to, group) => other_days.push(fault.message),
            Err(fault) => trial.faults.push(fault),
        }
    }
    match other_days.into_iter().next() {
        Some(why) if plans == 0 && trial.faults.is_empty() => Err(why),
        _ => Ok(trial),
    }
}

/// The members to which the role could move. A lost member is no target. If none is left, the
/// planner reports that.
fn targets<'a>(group: &state::Group, definition: &'a Group, runbook: &Runbook) -> Vec<Option<&'a MemberName>> {
    let is_lost = |member: &MemberName| matches!(group.standings.get(member), Some(MemberCondition::Lost { .. }));
    let others = definition.members.keys().filter(|member| **member != group.primary && !is_lost(member));
    let others: Vec<Option<&MemberName>> = others.take(TARGETS_MAX).map(Some).collect();
    if has_target(runbook) && !others.is_empty() { others } else { vec![None] }
}

/// The ids of prechecks that only hold when the runbook is needed, without the turns of a `for`.
fn holds_later(runbook: &Runbook) -> BTreeSet<String> {
    let blocks = runbook.prechecks.iter().zip(1..);
    let steps = blocks.flat_map(|(block, number)| match block {
        Block::One(step) => vec![(format!("p{number}"), step)],
        Block::Together(steps) => steps.iter().zip(1..).map(|(step, n)| (format!("p{number}.{n}"), step)).collect(),
    });
    steps.filter(|(_, step)| step.holds_later).map(|(id, _)| id).collect()
}

/// Whether the runbook's own rules refuse this way, because it is meant for another primary or for another day.
fn is_of_its_rules(fault: &Fault, to: Option<&MemberName>, group: &state::Group) -> bool {
    match fault.code.as_str() {
        "BTN-0139" => true,
        "BTN-0133" => to.is_some_and(|to| !group.standings.contains_key(to)),
        _ => false,
    }
}

impl Trial {
    /// `later` has the prechecks that only hold when the runbook is needed.
    fn take(&mut self, plan: &Plan, definition: &Group, later: &BTreeSet<String>) {
        if let Some(member) = plan.new.as_ref().and_then(|new| definition.members.get(new)) {
            self.successors.extend(member.hosts.values().flat_map(|hosts| hosts.0.iter().cloned()));
        }
        // A forced runbook is made for the day on which these hosts are gone.
        let is_gone = |task: &&Task| plan.kind == Kind::Forced && definition.member_of(&task.host) == Some(&plan.old);
        // A step that depends on earlier ones is only known during the run.
        let steps = |precheck: bool| {
            let stages = plan.stages.iter().filter(move |stage| stage.precheck == precheck);
            stages.flat_map(|stage| &stage.steps).filter(|step| step.condition == Condition::Always)
        };
        for step in steps(true) {
            let id = step.id.0.split('[').next().unwrap_or_default();
            match &step.work {
                // The run goes on whatever these prechecks find.
                Work::Act { .. } if step.on_failure == OnFailure::Continue => {}
                _ if later.contains(id) => {
                    self.left_out.insert(step.name.clone());
                }
                Work::Act { tasks } => {
                    let (gone, there): (Vec<&Task>, Vec<&Task>) = tasks.iter().partition(is_gone);
                    if !gone.is_empty() || there.iter().any(|task| may_change(task)) {
                        self.left_out.insert(step.name.clone());
                    }
                    self.checks.extend(there.into_iter().filter_map(|task| Check::of(step, task)));
                }
                _ => {
                    self.left_out.insert(step.name.clone());
                }
            }
        }
        // A service that was renamed would halt the run in the middle.
        for step in steps(false).filter(|step| step.on_failure != OnFailure::Continue) {
            let Work::Act { tasks } = &step.work else { continue };
            let managed = tasks.iter().filter(|task| MANAGED.contains(&task.action.as_str()) && !is_gone(task));
            let checks = managed.filter_map(|task| Check::of(step, task));
            self.checks.extend(checks.map(|check| Check { is_precheck: false, ..check }));
        }
    }

    /// The result that follows from the answers. `unlike` has the hosts that differ from the primary's.
    pub fn verdict(&self, answers: &Answers, unlike: &[LikenessView]) -> Readiness {
        let mut against = self.faults.clone();
        against.extend(self.checks.iter().filter_map(|check| check.against(answers.get(&check.question())?)));
        against.extend(unlike.iter().filter(|view| self.successors.contains(&view.host)).filter_map(lacks));
        // Faults that are not reported elsewhere come first.
        against.sort_by_key(is_told_anyway);
        let mut told: Vec<Fault> = Vec::new();
        for fault in against {
            if !told.contains(&fault) {
                told.push(fault);
            }
        }
        let more = told.len().saturating_sub(1);
        match told.into_iter().next() {
            None => Readiness::Ready,
            Some(because) if more == 0 => Readiness::NotReady { because },
            Some(Fault { code, message, remedy }) => {
                let message = format!("{}; and {more} more.", message.trim_end_matches('.'));
                Readiness::NotReady { because: Fault { code, message, remedy } }
            }
        }
    }
}

impl Check {
    /// `None` if no host is asked.
    fn of(step: &Step, task: &Task) -> Option<Self> {
        let refuse = step.refusal.as_ref().map(|refusal| refusal.remedy.clone());
        let is_asked = !task.deferred && !may_change(task);
        let (name, unreachable) = (step.name.clone(), step.unreachable);
        is_asked.then(|| Self { step: name, is_precheck: true, task: task.clone(), unreachable, refuse })
    }

    pub fn question(&self) -> Question {
        (self.task.host.clone(), self.task.action.clone(), self.task.params.to_string())
    }

    /// Why this answer speaks against a run.
    fn against(&self, answer: &Result<Observation, Fault>) -> Option<Fault> {
        let (step, host) = (&self.step, &self.task.host);
        let word = if self.is_precheck { "precheck" } else { "step" };
        let seen = match answer {
            Ok(_) if !self.is_precheck => return None,
            Ok(Observation::InPlace { .. }) => return None,
            Ok(Observation::Differs { change }) => format!("on {host} is needed: {}", short(change)),
            Ok(Observation::CannotTell { why }) if self.refuse.is_some() => {
                format!("{host} cannot tell: {}", short(why))
            }
            Ok(Observation::CannotTell { .. }) => return None,
            // The run skips such a host.
            Err(fault) if fault.is_out_of_reach() && self.unreachable == Unreachable::Skip => return None,
            // The agent was too busy to answer.
            Err(fault) if fault.is_busy() => return None,
            Err(fault) if fault.is_silence() => return Some(fault.clone()),
            Err(fault) if !self.is_precheck && !is_lasting(fault) => return None,
            Err(fault) => {
                let message = format!("{word} \"{step}\" cannot be done on {host}: {}", short(&fault.message));
                return Some(Fault::new(&fault.code, message, fault.remedy.clone()));
            }
        };
        let remedy = self.refuse.clone().unwrap_or_default();
        Some(Fault::new("BTN-0260", format!("precheck \"{step}\" does not hold: {seen}."), remedy))
    }
}

/// Whether the query may do more than read, according to its text. At a start such a query runs
/// once, and the server undoes its changes. The regular checks do not run it.
fn may_change(task: &Task) -> bool {
    !task.deferred && sql::doubt(&task.action, &task.params).is_some()
}

/// Whether no earlier step can change this fault: the service does not exist, the host's policy
/// forbids the action, or a secret is missing.
fn is_lasting(fault: &Fault) -> bool {
    fault.is_lasting_refusal() || fault.code == "BTN-0502"
}

/// What a host lacks that would take over.
fn lacks(view: &LikenessView) -> Option<Fault> {
    let LikenessView { name, host, with, differences, only_told, .. } = view;
    let is_lacking = !only_told && !differences.missing.is_empty();
    is_lacking.then(|| {
        let message = format!("{host} is not like {with} in {name}: it {}.", differences.told(NAMES_MAX));
        Fault::new("BTN-0261", message, format!("Give {host} what it lacks."))
    })
}

/// The first line of a host's answer, without its full stop.
fn short(said: &str) -> String {
    let line = said.trim().lines().next().unwrap_or_default();
    let kept: String = line.chars().take(SAID_MAX).collect();
    kept.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests;
