//! What the run page, its timeline and the report derive from a run and its group.

use std::collections::BTreeMap;

use baton_model::{
    ids::{HostName, MemberName},
    time::{Moment, TimeSpan},
};
use baton_status::view::{GroupView, RunView, StepDisplayState, StepView};

/// The role of a host that has left its group, or whose coordinators are too old to report it.
const UNKNOWN_ROLE: &str = "hosts";

pub struct RunFacts<'a> {
    pub run: &'a RunView,
    pub rto: Option<TimeSpan>,
    pub rpo: Option<TimeSpan>,
    /// The step that transfers the primary role.
    pub transfer: Option<&'a StepView>,
    roles: BTreeMap<&'a HostName, &'a str>,
    members: BTreeMap<&'a HostName, &'a MemberName>,
}

impl<'a> RunFacts<'a> {
    /// `group` is `None` if the group has been removed.
    pub fn new(run: &'a RunView, group: Option<&'a GroupView>) -> Self {
        let (mut roles, mut members) = (BTreeMap::new(), BTreeMap::new());
        for (role, hosts) in group.iter().flat_map(|group| &group.roles) {
            roles.extend(hosts.iter().map(|host| (&host.name, role.as_str())));
        }
        for member in group.iter().flat_map(|group| &group.members) {
            members.extend(member.hosts.iter().map(|host| (&host.name, &member.name)));
            roles.extend(member.roles.iter().flat_map(|(role, hosts)| hosts.iter().map(|host| (host, role.as_str()))));
        }
        let transfer = run.summary.transfer.as_ref().and_then(|own| run.steps.iter().find(|step| step.id == own.step));
        let objective = group.and_then(|group| group.objective.as_ref());
        let (rto, rpo) = objective.map_or((None, None), |objective| (objective.back_within, objective.lose_at_most));
        Self { run, rto, rpo, transfer, roles, members }
    }

    pub fn end(&self) -> Moment {
        self.run.summary.ended.unwrap_or(self.run.now)
    }

    pub fn transferred_at(&self) -> Option<Moment> {
        self.transfer?.ended.filter(|_| self.run.transferred)
    }

    pub fn is_transfer(&self, step: &StepView) -> bool {
        self.transfer.is_some_and(|transfer| transfer.id == step.id)
    }

    pub fn step_name(&self, step: &StepView) -> String {
        match &self.run.new {
            Some(new) if self.is_transfer(step) => format!("Transfer the primary role to {new}"),
            _ => step.name.clone(),
        }
    }

    pub fn role_of(&self, host: &HostName) -> &'a str {
        self.roles.get(host).copied().unwrap_or(UNKNOWN_ROLE)
    }

    pub fn describe_host(&self, host: &HostName) -> String {
        match self.members.get(host).copied() {
            Some(member) if *member == self.run.old => {
                if self.transfer.is_some() { "old primary" } else { "primary" }.to_owned()
            }
            Some(member) if Some(member) == self.run.new.as_ref() && self.transfer.is_some() => {
                "new primary".to_owned()
            }
            Some(member) => member.to_string(),
            None => self.roles.get(host).copied().unwrap_or_default().to_owned(),
        }
    }
}

/// The step that stopped the run. An earlier step may have failed without stopping it.
pub fn failed_step(run: &RunView) -> Option<&StepView> {
    let candidates = run.steps.iter().filter(|step| step.undo || step.stage == run.stage);
    candidates.rev().find(|step| matches!(step.state, StepDisplayState::Failed | StepDisplayState::Unknown))
}
