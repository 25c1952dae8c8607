//! Plans each group of a site move for its member at the target site, and for the primaries that its dependencies
//! will have. No host is queried here.

use std::collections::{BTreeMap, BTreeSet};

use baton_encoding::join_truncated;
use baton_engine::{
    apply::{check_replaceable, start_blocker},
    command::SiteMoveRun,
    state::{DrillFailback, DrillRun, site_move::SITE_MOVE_GROUPS_MAX},
};
use baton_model::{
    author::ChangeActor,
    ids::{GroupName, MemberName, SiteName},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepCondition, UnreachableHostPolicy},
    time::{Moment, TimeSpan},
};
use baton_planner::{DependencyPrimaries, scope};
use baton_proto::v1::{PlanRequest, SitePlanRequest};

use super::{
    fault_of,
    selection::{self, LocatedGroup},
};
use crate::{
    api::operator::OperatorApi, authorization::VisibleGroups, state::definitions, triggers::scheduler::failback_blocker,
};

/// All plans are stored in one log entry.
const PLAN_BYTES_MAX: usize = 4 << 20;
const LISTED_NAMES_MAX: usize = 8;

pub struct PlannedGroup {
    pub request: PlanRequest,
    pub plan: ExecutionPlan,
    /// The primary that the plan assumes for each dependency.
    pub dependencies: BTreeMap<GroupName, MemberName>,
    /// Set in a drill.
    pub failback: Option<DrillFailback>,
}

impl PlannedGroup {
    pub fn into_run(self) -> SiteMoveRun {
        let Self { plan, dependencies, failback, .. } = self;
        let drill = failback.map(|back| DrillRun { back: Some(back) });
        SiteMoveRun { digest: plan.digest(), plan, acceptance: None, dependencies, drill }
    }
}

pub struct SitePlan {
    pub from: SiteName,
    pub to: SiteName,
    pub forced: bool,
    /// Each group follows its dependencies.
    pub groups: Vec<PlannedGroup>,
    pub blocked: BTreeMap<GroupName, Fault>,
    pub excluded: BTreeMap<GroupName, String>,
    /// Every group of the cluster.
    pub located: BTreeMap<GroupName, LocatedGroup>,
    visible: VisibleGroups,
}

fn cannot_move(message: String, remedy: impl Into<String>) -> Fault {
    Fault::new(btn::GROUP_CANNOT_MOVE, message, remedy.into())
}

impl OperatorApi {
    pub(super) fn plan_site_move(&self, actor: &ChangeActor, request: &SitePlanRequest) -> Result<SitePlan, Fault> {
        let (state, visible) = (self.log.with(|replica| replica.groups()), self.visible_groups(actor));
        let (mut located, mut excluded) = (BTreeMap::new(), BTreeMap::new());
        for (name, stored) in state.groups {
            match definitions::group_of(&stored) {
                Ok(definition) => drop(
                    located
                        .insert(name, LocatedGroup { definition, stored: stored.definition, primary: stored.primary }),
                ),
                Err(fault) => excluded.extend(visible.contains(&name).then(|| (name, fault.to_string()))),
            }
        }
        let selected =
            selection::select(request, &located.iter().filter(|(name, _)| visible.contains(name)).collect())?;
        check_size(selected.requests.len(), SITE_MOVE_GROUPS_MAX, "groups")?;
        excluded.extend(selected.excluded);
        let (from, to, forced) = (selected.from, selected.to, request.forced);
        let mut site =
            SitePlan { from, to, forced, groups: Vec::new(), blocked: selected.blocked, excluded, located, visible };
        let stay = request.drill_stay_ms.map(TimeSpan);
        for (name, request) in selected.requests {
            if let Some(reason) = self.describe_earlier_move(&site, &name) {
                site.excluded.insert(name, reason);
                continue;
            }
            match self.plan_group(&site, &name, request).and_then(|group| self.add_failback(&site, group, stay)) {
                Ok(group) => site.groups.push(group),
                Err(fault) => site.block(name, fault),
            }
        }
        let delays = site.groups.iter().map(|group| self.check_delays(&site, group)).collect();
        site.retain_accepted(delays);
        let bytes = site.groups.iter().map(|group| crate::api::views::json(&group.plan).len()).sum();
        check_size(bytes, PLAN_BYTES_MAX, "bytes of plans")?;
        Ok(site)
    }

    /// Explains why a group needs no new run: an open run will take it to the target site.
    fn describe_earlier_move(&self, site: &SitePlan, name: &GroupName) -> Option<String> {
        self.log.with(|replica| {
            let run = replica.state.open_run(name).filter(|run| !run.phase.is_abort())?;
            let new = run.plan.new.as_ref();
            let new = new.filter(|new| site.located[name].definition.site_of(new) == Some(&site.to))?;
            let Some(earlier) = &run.site_move else {
                let is_failing_over = run.plan.kind == RunbookKind::Forced && !run.phase.is_halted();
                return (site.forced && is_failing_over)
                    .then(|| format!("{} is already failing over to {new}", run.id));
            };
            // The run of a switchover may need the site that is lost.
            if site.forced && !run.plan.is_failover() {
                return None;
            }
            // A dependency that has reached the site on another member will not move to the planned one.
            let has_other_primary = |(name, planned): (&GroupName, &MemberName)| {
                site.located.get(name).is_some_and(|group| group.site() == Some(&site.to) && group.primary != *planned)
            };
            (!run.awaited_primaries()?.iter().any(has_other_primary))
                .then(|| format!("{} of {earlier} continues when its dependencies have moved", run.id))
        })
    }

    fn plan_group(&self, site: &SitePlan, name: &GroupName, request: PlanRequest) -> Result<PlannedGroup, Fault> {
        let group = &site.located[name].definition;
        let (mut dependencies, mut primaries) = (BTreeMap::new(), DependencyPrimaries::new());
        for dependency in &group.depends_on {
            let (located, primary) = self.future_primary(site, dependency)?;
            primaries.insert(dependency.clone(), scope::dependency(&located.definition, &located.primary, &primary));
            dependencies.insert(dependency.clone(), primary);
        }
        let is_requested = |member: &&MemberName| request.to.is_empty() || request.to == member.as_str();
        let candidates = group.members.keys().filter(|member| group.site_of(member) == Some(&site.to));
        let (mut plans, mut first_fault) = (Vec::new(), None);
        for member in candidates.filter(is_requested) {
            match self.make_plan_with(&PlanRequest { to: member.to_string(), ..request.clone() }, primaries.clone()) {
                Ok(plan) => plans.push(plan),
                Err(status) => drop(first_fault.get_or_insert_with(|| fault_of(&status))),
            }
        }
        if plans.len() > 1 {
            let members = join_truncated(plans.iter().flat_map(|plan| &plan.new), LISTED_NAMES_MAX);
            let message = format!("several members at site {} can become primary: {members}.", site.to);
            return Err(Fault::new(btn::AMBIGUOUS_TARGET, message, format!("Choose one with --member {name}=MEMBER.")));
        }
        let choose_runbook = format!("Choose another runbook with --runbook {name}=RUNBOOK.");
        let plan = plans.pop().ok_or_else(|| match first_fault {
            Some(fault) => fault,
            None if request.to.is_empty() => cannot_move(
                format!("it has no member at site {}.", site.to),
                format!("Exclude it with --except {name}."),
            ),
            None => cannot_move(format!("it has no member {:?} at site {}.", request.to, site.to), "Correct --member."),
        })?;
        if plan.transfer_stage().is_none() || plan.runbook.as_str() == baton_model::runbook::ADOPT {
            return Err(cannot_move(format!("runbook {} does not move the primary.", plan.runbook), choose_runbook));
        }
        if !site.forced && plan.kind == RunbookKind::Forced {
            let message = format!("runbook {} is forced, so it cannot be part of a switchover.", plan.runbook);
            return Err(cannot_move(message, choose_runbook));
        }
        self.log
            .with(|replica| start_blocker(&replica.state, &plan))
            .filter(|_| request.at_unix_ms == 0)
            .map_or(Ok(()), Err)?;
        Ok(PlannedGroup { request, plan, dependencies, failback: None })
    }

    /// In a drill, a group moves back with the runbook of its `drills` section, or else with the one that moved it.
    fn add_failback(
        &self,
        site: &SitePlan,
        group: PlannedGroup,
        stay: Option<TimeSpan>,
    ) -> Result<PlannedGroup, Fault> {
        let (Some(stay), name) = (stay, &group.plan.group) else { return Ok(group) };
        self.log.with(|replica| check_replaceable(&replica.state, name, true))?;
        let configured = site.located[name].definition.drills.as_ref().map(|drills| &drills.back);
        let failback = DrillFailback { runbook: configured.unwrap_or(&group.plan.runbook).clone(), stay };
        let start = Moment(group.request.at_unix_ms).max(self.proposer.now());
        let stored = self.stored_group(name);
        let blocker = match group.request.inputs.is_empty() {
            true => stored.and_then(|stored| failback_blocker(name, &stored, &failback, start)),
            false => Some("the failback of a drill takes no inputs".to_owned()),
        };
        match blocker {
            Some(reason) => Err(Fault::new(btn::DRILL_REFUSED, format!("{reason}."), "Use a switchover instead.")),
            None => Ok(PlannedGroup { failback: Some(failback), ..group }),
        }
    }

    /// Returns a dependency, and the member that will be its primary after the move.
    fn future_primary<'s>(
        &self,
        site: &'s SitePlan,
        name: &GroupName,
    ) -> Result<(&'s LocatedGroup, MemberName), Fault> {
        let located = site.located.get(name).filter(|_| !site.blocked.contains_key(name));
        let located = located.ok_or_else(|| blocked_by(name))?;
        let moving = self.log.with(|replica| {
            let run = replica.state.moving_run(name)?;
            Some((run.id.clone(), run.plan.new.clone().filter(|_| !run.phase.is_abort())))
        });
        let planned = site.find(name).and_then(|group| group.plan.new.clone());
        let target = match moving.filter(|_| planned.is_none()) {
            Some((_, target)) if site.forced => target,
            // The group would be stopped, and then wait for a run that may be halted.
            Some((run, _)) => {
                let message = format!("it depends on {name}, whose run {run} has not finished.");
                return Err(cannot_move(message, format!("Watch it with \"baton watch {run}\".")));
            }
            None => planned,
        };
        Ok((located, target.unwrap_or_else(|| located.primary.clone())))
    }

    /// In a switchover, a step that waits for its window or its host would keep related groups down meanwhile.
    fn check_delays(&self, site: &SitePlan, group: &PlannedGroup) -> Result<(), Fault> {
        let (plan, now) = (&group.plan, Moment(group.request.at_unix_ms).max(self.proposer.now()));
        if site.forced || !site.has_related_groups(group) {
            return Ok(());
        }
        for step in plan.steps().filter(is_enabled) {
            let message =
                |cause: String| format!("related groups would be down while step {} waits for {cause}.", step.id);
            let window = step.window.as_ref().filter(|_| !plan.overrides.contains_key("window"));
            if let Some(window) = window.filter(|window| !window.is_open(now)) {
                let remedy = "Wait for the window, or pass --override window=REASON.";
                return Err(Fault::new(btn::WINDOW_CLOSED, message(window.describe_wait(now)), remedy));
            }
            let mut required = step.tasks().iter().filter(|_| step.unreachable == UnreachableHostPolicy::Fail);
            if let Some(task) = required.find(|task| self.sessions.session_of(&task.host).is_none()) {
                let message = message(format!("{}, which is not connected", task.host));
                return Err(Fault::new(btn::HOST_UNREACHABLE, message, "Start its agent, or fail over instead."));
            }
        }
        Ok(())
    }
}

fn is_enabled(step: &&PlanStep) -> bool {
    !matches!(step.condition, StepCondition::Never(_))
}

fn check_size(size: usize, limit: usize, unit: &str) -> Result<(), Fault> {
    if size <= limit {
        return Ok(());
    }
    let message = format!("the site move has {size} {unit}, but the limit is {limit}.");
    Err(Fault::new(btn::INVALID_SITE_REQUEST, message, "Move the site in several parts, with --only."))
}

fn blocked_by(dependency: &GroupName) -> Fault {
    Fault::new(btn::DEPENDENCY_CANNOT_MOVE, format!("it depends on {dependency}, which cannot move."), "")
}

/// A quoted command is for the group alone, and takes no prefix.
fn prefix_overrides(remedy: &str, group: &GroupName) -> String {
    let parts = remedy.split('"').enumerate().map(|(number, part)| match number % 2 {
        0 => part.replace("--override ", &format!("--override {group}:")),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("\"")
}

impl SitePlan {
    /// Records that a group cannot move. The remedy was written for a single run, whose options differ.
    fn block(&mut self, name: GroupName, fault: Fault) {
        let remedy = match fault.code.as_str() {
            btn::NO_SUCH_RUNBOOK => format!("Choose another runbook with --runbook {name}=RUNBOOK."),
            btn::INVALID_INPUTS => format!("Pass inputs as -i {name}:NAME=VALUE."),

            _ => prefix_overrides(&fault.remedy, &name).replace(
                "Choose another member with --to",
                &format!("Rejoin the member if it is detached, or choose another with --member {name}=MEMBER"),
            ),
        };
        self.blocked.insert(name, Fault { remedy, ..fault });
    }

    fn find(&self, name: &GroupName) -> Option<&PlannedGroup> {
        self.groups.iter().find(|group| group.plan.group == *name)
    }

    pub fn moving_dependencies(&self, group: &PlannedGroup) -> BTreeSet<GroupName> {
        group.dependencies.keys().filter(|name| self.find(name).is_some()).cloned().collect()
    }

    fn has_related_groups(&self, group: &PlannedGroup) -> bool {
        !self.moving_dependencies(group).is_empty()
            || self.groups.iter().any(|other| other.dependencies.contains_key(&group.plan.group))
    }

    /// Takes one result per group. Blocks each group with an error, and the groups that depend on it. Returns the values
    /// of the groups that remain.
    pub fn retain_accepted<T>(&mut self, results: Vec<Result<T, Fault>>) -> Vec<T> {
        let mut values = Vec::new();
        for (group, result) in std::mem::take(&mut self.groups).into_iter().zip(results) {
            let blocked = group.dependencies.keys().find(|name| self.blocked.contains_key(*name));
            match result.and_then(|value| blocked.map(blocked_by).map_or(Ok(value), Err)) {
                Ok(value) => {
                    values.push(value);
                    self.groups.push(group);
                }
                Err(fault) => self.block(group.plan.group, fault),
            }
        }
        values
    }

    /// The warnings that concern the site, and not a single group's plan.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let at_site = self.located.iter().filter(|(_, group)| group.site() == Some(&self.from));
        if at_site.clone().any(|(name, _)| !self.visible.contains(name)) {
            warnings.push(format!(
                "site {} also has groups that the access file hides from you; they do not move",
                self.from
            ));
        }
        let without_site =
            self.located.iter().filter(|(name, group)| group.site().is_none() && self.visible.contains(name));
        let without_site = join_truncated(without_site.map(|(name, _)| name), LISTED_NAMES_MAX);
        if !without_site.is_empty() {
            warnings.push(format!("these groups do not move, because their primaries have no site: {without_site}"));
        }
        for group in &self.groups {
            let (plan, name) = (&group.plan, &group.plan.group);
            for (other, _) in
                at_site.clone().filter(|(other, located)| group.dependencies.get(*other) == Some(&located.primary))
            {
                warnings.push(format!(
                    "{name} depends on {other}, which is at site {} and not part of this move",
                    self.from
                ));
            }
            let before_transfer = plan.steps().filter(is_enabled).filter(|step| plan.is_before_transfer(step));
            let stops_nothing = before_transfer.flat_map(PlanStep::tasks).all(|task| task.spec().is_read_only());
            if !self.forced && stops_nothing && !self.moving_dependencies(group).is_empty() {
                warnings.push(format!(
                    "{name} keeps running while its dependencies move: runbook {} stops nothing before role.transfer",
                    plan.runbook
                ));
            }
        }
        warnings
    }
}
