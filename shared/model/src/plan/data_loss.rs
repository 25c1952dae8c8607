//! Determines whether a plan can lose acknowledged writes in a role transfer, or overwrite a copy of the data.

use std::{collections::BTreeSet, fmt};

use serde_json::Value;

use super::{ExecutionPlan, PlanStep, PlannedTask, RunbookKind, StepCondition, StepOperation};
use crate::{
    action::{is_read_only, replica},
    ids::{HostName, MemberName},
    runbook::ADOPT,
};

/// Data that a step destroys.
#[derive(Debug, Clone, PartialEq)]
pub struct OverwrittenData<'a> {
    pub owner: OverwrittenDataOwner,
    pub step: &'a PlanStep,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OverwrittenDataOwner {
    Member(MemberName),
    /// A host that belongs to no member.
    SharedHost(HostName),
}

impl fmt::Display for OverwrittenDataOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(member) => write!(formatter, "{member}"),
            Self::SharedHost(host) => write!(formatter, "host {host}"),
        }
    }
}

impl ExecutionPlan {
    /// Whether the role transfer may lose acknowledged writes.
    pub fn may_lose_writes(&self) -> bool {
        let detaches_old = |step: &PlanStep| matches!(step.work, StepOperation::Transfer { detach_old: true, .. });
        match self.kind {
            RunbookKind::Forced => !self.verifies_no_loss(),
            // A planned run loses no writes, with one exception. The built-in `adopt` runbook records a change of
            // primary that was made outside Baton, and writes may have been lost if the old primary was unreachable. In
            // that case the plan marks the old primary as detached (no longer a valid standby).
            RunbookKind::Planned => self.runbook.as_str() == ADOPT && self.steps().any(detaches_old),
            RunbookKind::Maintenance => false,
        }
    }

    /// Whether the plan guarantees that no data is lost. This is true if it promotes with `pg.promote` or `replica.promote` and runs no
    /// other action that can lose data or that changes another database. `pg.promote` refuses to promote a standby that
    /// may lack an acknowledged commit.
    pub fn verifies_no_loss(&self) -> bool {
        let tasks = || self.steps().flat_map(PlanStep::tasks).map(|task| task.action.as_str());
        let changes_other_database = |action: &str| {
            ["mssql.", "slony.", "sql."].iter().any(|family| action.starts_with(family)) && !is_read_only(action)
        };
        !self.loses_data
            && tasks().any(|action| ["pg.promote", replica::PROMOTE].contains(&action))
            && !tasks().any(changes_other_database)
    }

    /// Says what follows for a member that this plan detaches. The `replica.*` actions imply a `replication` section,
    /// with which a detached member does not keep the role from moving to another member.
    pub fn describe_detachment(&self) -> &'static str {
        match self.steps().flat_map(PlanStep::tasks).any(|task| task.action.starts_with(replica::FAMILY_PREFIX)) {
            true => "it must rejoin before it can take over",
            false => "it must rejoin before the role can move again",
        }
    }

    /// The data that the plan overwrites, as declared by a step or implied by a built-in action.
    pub fn overwritten_data(&self) -> Vec<OverwrittenData<'_>> {
        let steps = self.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        let data =
            |step| self.owners_overwritten_by(step).into_iter().map(move |owner| OverwrittenData { owner, step });
        steps.flat_map(data).collect()
    }

    fn owners_overwritten_by(&self, step: &PlanStep) -> BTreeSet<OverwrittenDataOwner> {
        // On a former SQL Server primary, `mssql.ag.resume` discards the transactions that the new primary lacks. It
        // therefore counts as overwriting data.
        let rejoins =
            |task: &PlannedTask| self.member_of(&task.host).is_some_and(|member| self.rejoins_before_transfer(&member));
        let discards =
            |task: &PlannedTask| task.action == "mssql.ag.resume" && self.transfer_stage().is_some() && rejoins(task);
        let tasks =
            step.tasks().iter().filter(|task| step.overwrite.is_some() || overwrites_data(task) || discards(task));
        // A shared host belongs to no member. Count its data as overwritten only if the step explicitly declares
        // `overwrites_data`. Do not infer it from a built-in action, because on a shared host such an action changes a
        // remote server and not the host itself.
        let shared =
            |task: &PlannedTask| step.overwrite.is_some().then(|| OverwrittenDataOwner::SharedHost(task.host.clone()));
        tasks
            .filter_map(|task| self.member_of(&task.host).map(OverwrittenDataOwner::Member).or_else(|| shared(task)))
            .collect()
    }

    /// Returns the group member that `host` belongs to, or `None` for a shared host that belongs to no member.
    pub fn member_of(&self, host: &HostName) -> Option<MemberName> {
        let member = self.scope.get("hosts")?.get(host.as_str())?.get("member")?;
        MemberName::new(member.as_str()?).ok()
    }
}

fn overwrites_data(task: &PlannedTask) -> bool {
    let parameter = |key: &str| task.params.get(key).unwrap_or(&Value::Null);
    match task.action.as_str() {
        "slony.subscribe" | "slony.copy" => true,
        "mssql.restore" => parameter("replace") == true,
        "pg.follow" => matches!(parameter("at_worst").as_str(), Some("rewind" | "copy")),
        _ => false,
    }
}
