//! What the steps of a plan can do to data: lose acknowledged writes in a role transfer, or overwrite a copy.

use std::{collections::BTreeSet, fmt};

use serde_json::Value;

use super::{Condition, Kind, Plan, Step, Task, Work};
use crate::{
    action::only_looks,
    ids::{HostName, MemberName},
    runbook::ADOPT,
};

/// Data that a step destroys.
#[derive(Debug, Clone, PartialEq)]
pub struct OverwrittenData<'a> {
    pub owner: DataOwner,
    pub step: &'a Step,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataOwner {
    Member(MemberName),
    /// A host that belongs to no member.
    SharedHost(HostName),
}

impl fmt::Display for DataOwner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(member) => write!(formatter, "{member}"),
            Self::SharedHost(host) => write!(formatter, "host {host}"),
        }
    }
}

impl Plan {
    /// Whether the role transfer may leave acknowledged writes behind.
    pub fn may_lose_writes(&self) -> bool {
        let detaches_old = |step: &Step| matches!(step.work, Work::Transfer { detach_old: true, .. });
        match self.kind {
            Kind::Forced => !self.verifies_no_loss(),
            // An adoption detaches the old primary if that did not answer.
            Kind::Planned => self.runbook.as_str() == ADOPT && self.steps().any(detaches_old),
            Kind::Maintenance => false,
        }
    }

    /// Whether the only promotion is `pg.promote`, which refuses a standby that may lack an acknowledged commit.
    pub fn verifies_no_loss(&self) -> bool {
        let tasks = || self.steps().flat_map(Step::tasks).map(|task| task.action.as_str());
        let changes_other_database = |action: &str| {
            ["mssql.", "slony.", "sql."].iter().any(|family| action.starts_with(family)) && !only_looks(action)
        };
        !self.loses_data && tasks().any(|action| action == "pg.promote") && !tasks().any(changes_other_database)
    }

    /// The data that steps overwrite, by their own declaration or by their built-in action.
    pub fn overwritten_data(&self) -> Vec<OverwrittenData<'_>> {
        let steps = self.steps().filter(|step| !matches!(step.condition, Condition::Never(_)));
        let data =
            |step| self.owners_overwritten_by(step).into_iter().map(move |owner| OverwrittenData { owner, step });
        steps.flat_map(data).collect()
    }

    fn owners_overwritten_by(&self, step: &Step) -> BTreeSet<DataOwner> {
        // Resuming data movement on a former primary discards what it has beyond the new one.
        let rejoins =
            |task: &Task| self.member_of(&task.host).is_some_and(|member| self.rejoins_before_transfer(&member));
        let discards =
            |task: &Task| task.action == "mssql.ag.resume" && self.transfer_stage().is_some() && rejoins(task);
        let tasks =
            step.tasks().iter().filter(|task| step.overwrite.is_some() || overwrites_data(task) || discards(task));
        // On a shared host, a built-in action changes the server that it connects to, and not the host's own data.
        let shared = |task: &Task| step.overwrite.is_some().then(|| DataOwner::SharedHost(task.host.clone()));
        tasks.filter_map(|task| self.member_of(&task.host).map(DataOwner::Member).or_else(|| shared(task))).collect()
    }

    /// `None` for a host of a shared role.
    pub fn member_of(&self, host: &HostName) -> Option<MemberName> {
        let member = self.scope.get("hosts")?.get(host.as_str())?.get("member")?;
        MemberName::new(member.as_str()?).ok()
    }
}

fn overwrites_data(task: &Task) -> bool {
    let parameter = |key: &str| task.params.get(key).unwrap_or(&Value::Null);
    match task.action.as_str() {
        "slony.subscribe" | "slony.copy" => true,
        "mssql.restore" => parameter("replace") == true,
        "pg.follow" => matches!(parameter("at_worst").as_str(), Some("rewind" | "copy")),
        _ => false,
    }
}
