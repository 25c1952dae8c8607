//! Who may call what, in one table that docs/security.md shows.
//!
//! The certificate's role counts first, and without a leader it counts alone. If there is an access
//! file, the smaller of both rights applies. The file is checked when this node's state is fresh,
//! so that a follower refuses nobody because of an old one.

use std::sync::Arc;

use baton_engine::{
    apply::{leaves_out_a_question, leaves_out_an_approval},
    command::Target,
};
use baton_log::Log;
use baton_model::{
    access::{self, Access, Pattern, Right},
    author::Actor,
    ids::{GroupName, RunId, RunbookName, StepId},
    outcome::Fault,
    view::RunView,
};
use baton_platform::identity::Role;
use baton_proto::v1::{ActRequest, PlanRequest};
use baton_wire::fault::{from_status, to_status};
use tonic::Status;

use super::{host_access, operator::OperatorApi};
use crate::replica::Replica;

#[cfg(test)]
mod tests;

/// What an operator calls, as far as the rights depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Members,
    See,
    Plan,
    Ask,
    Audit,
    Notices,
    Start,
    AcceptLoss,
    Book,
    Steer,
    Automatic,
    Confirm,
    Approve,
    Lost,
    Primary,
    Remove,
    Revoke,
    Notify,
    Define,
    DefineAccess,
    DefineNotices,
    Cluster,
    Backup,
    Sign,
}

/// How an access file can limit a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The call concerns no group.
    None,
    Group,
    /// Limited to groups and to their runbooks.
    Runbook,
    /// The call concerns all groups, so an operator who is limited to some may not make it.
    Every,
}

/// A row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub call: Call,
    /// The name in docs/security.md.
    pub name: &'static str,
    pub least: Role,
    pub scope: Scope,
    /// A right with `person: false` does not allow this.
    pub person: bool,
    pub commands: &'static str,
}

const fn row(call: Call, name: &'static str, least: Role, scope: Scope, commands: &'static str) -> Row {
    Row { call, name, least, scope, person: false, commands }
}

const fn by_a_person(row: Row) -> Row {
    Row { person: true, ..row }
}

/// In the order of [`Call`].
pub static TABLE: [Row; 24] = [
    row(Call::Members, "List: members", Role::Viewer, Scope::None, "`cluster members`, `audit head`"),
    row(
        Call::See,
        "Get, List, Watch, ReadTaskFile",
        Role::Viewer,
        Scope::Group,
        "`status`, `hosts`, `runs`, `show`, `watch`, `output`, `lost-rows`, `report`",
    ),
    row(Call::Plan, "Plan", Role::Viewer, Scope::Group, "`plan`"),
    row(Call::Ask, "Plan: hosts are asked", Role::Operator, Scope::Runbook, "`plan`"),
    row(Call::Audit, "Get: audit", Role::Viewer, Scope::Every, "`audit export`"),
    row(Call::Notices, "Get: notices", Role::Viewer, Scope::Every, "`notices`"),
    row(Call::Start, "Start", Role::Operator, Scope::Runbook, "`switchover`, `failover`, `adopt`, `run`"),
    by_a_person(row(
        Call::AcceptLoss,
        "Start: loss is accepted",
        Role::Operator,
        Scope::Runbook,
        "the same with `--accept-data-loss`",
    )),
    row(
        Call::Book,
        "Act: book",
        Role::Operator,
        Scope::Runbook,
        "`switchover` and `run` with `--at`, `unbook`, `drill`",
    ),
    row(Call::Steer, "Act", Role::Operator, Scope::Runbook, "`retry`, `skip`, `resume`, `abort`, `override`"),
    row(Call::Automatic, "Act: auto", Role::Operator, Scope::Group, "`auto`"),
    by_a_person(row(
        Call::Confirm,
        "Act: confirm",
        Role::Operator,
        Scope::Runbook,
        "`confirm`; `skip` of a step that asks",
    )),
    by_a_person(row(
        Call::Approve,
        "Act: approve",
        Role::Approver,
        Scope::Runbook,
        "`approve`; `skip` of a step that waits for an approval",
    )),
    row(Call::Lost, "Act: lost", Role::Admin, Scope::Group, "`lost`"),
    row(Call::Primary, "Act: primary", Role::Admin, Scope::Group, "`cluster confirm-primary`"),
    row(Call::Remove, "Act: remove", Role::Admin, Scope::Group, "`remove`"),
    row(Call::Revoke, "Act: revoke", Role::Admin, Scope::Every, "`revoke`"),
    row(Call::Notify, "Act: notify", Role::Operator, Scope::Every, "`notices test`"),
    row(Call::Define, "Apply", Role::Admin, Scope::Group, "`apply`, also `--dry-run`"),
    row(Call::DefineAccess, "Apply: an access file", Role::Admin, Scope::Every, "`apply`, also `--dry-run`"),
    row(Call::DefineNotices, "Apply: notices", Role::Admin, Scope::Every, "`apply`, also `--dry-run`"),
    row(
        Call::Cluster,
        "Cluster",
        Role::Admin,
        Scope::Every,
        "`cluster transfer`, `cluster add`, `cluster replace`, `cluster remove`, `cluster force-quorum`, `cluster recover`",
    ),
    row(Call::Backup, "Backup", Role::Admin, Scope::Every, "`cluster backup`"),
    row(Call::Sign, "Sign (certificates)", Role::Admin, Scope::Every, "`ca sign`, `ca serve`, `ca replace`"),
];

impl Call {
    pub fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }

    pub fn least(self) -> Role {
        self.row().least
    }
}

/// The group and the runbook of a call, as far as they are known.
#[derive(Debug, Clone, Copy, Default)]
pub struct About<'a> {
    pub group: Option<&'a GroupName>,
    pub runbook: Option<&'a RunbookName>,
}

impl<'a> About<'a> {
    pub fn group(group: &'a GroupName) -> Self {
        Self { group: Some(group), runbook: None }
    }
}

/// Why the access file does not allow a call. `None` if it does.
pub fn refusal(access: &Access, who: &str, call: Call, about: About<'_>) -> Option<Fault> {
    let right = access.right_of(who)?;
    let row = call.row();
    let what = if role_of(right.role) < row.least {
        format!("makes {who} {}, and this takes {}", right.role.as_str(), row.least)
    } else if row.person && !right.person {
        format!("says that {who} is no person, and this takes one")
    } else {
        beyond(&right, row.scope, about, who)?
    };
    let remedy = "An admin can change that: \"baton apply access.yaml\".";
    Some(Fault::new("BTN-0224", format!("the access file {what}."), remedy))
}

/// Why a call is outside of the limits of a right, if it is.
fn beyond(right: &Right, scope: Scope, about: About<'_>, who: &str) -> Option<String> {
    let group = about.group.filter(|group| !right.has_group(group));
    let group = group.map(|group| format!("does not name group {group} for {who}"));
    let runbook = about.runbook.filter(|runbook| !right.has_runbook(runbook));
    match scope {
        Scope::None => None,
        Scope::Group => group,
        Scope::Runbook => group.or_else(|| Some(format!("does not name runbook {} for {who}", runbook?))),
        Scope::Every => {
            right.groups.as_ref().map(|_| format!("limits {who} to some groups, and this is about all of them"))
        }
    }
}

fn role_of(role: access::Role) -> Role {
    match role {
        access::Role::Viewer => Role::Viewer,
        access::Role::Operator => Role::Operator,
        access::Role::Approver => Role::Approver,
        access::Role::Admin => Role::Admin,
    }
}

/// The groups that an operator may see.
#[derive(Debug, Clone, Default)]
pub struct Sight(Option<Vec<Pattern>>);

impl Sight {
    pub fn is_whole(&self) -> bool {
        self.0.is_none()
    }

    pub fn has(&self, group: &GroupName) -> bool {
        self.0.as_ref().is_none_or(|groups| groups.iter().any(|pattern| pattern.fits(group.as_str())))
    }
}

fn name_of(who: &Actor) -> &str {
    match who {
        Actor::Operator(name) | Actor::Coordinator(name) => name,
        Actor::Agent(host) => host.as_str(),
    }
}

/// False for the commands that only keep a group from acting.
fn reaches_hosts(request: &ActRequest) -> bool {
    let command = (request.verb.as_str(), request.guard.as_str());
    !matches!(command, ("remove" | "unbook", _) | ("auto", "pause") | ("drill", "put-off"))
}

fn access_of(log: &Log<Replica>) -> Option<Arc<Access>> {
    log.with(|replica| replica.state.access.clone())
}

/// Checks the access file for a call that the certificate already allows.
pub(super) fn allow(log: &Log<Replica>, who: &Actor, call: Call, about: About<'_>) -> Result<(), Status> {
    let refused = access_of(log).and_then(|access| refusal(&access, name_of(who), call, about));
    refused.map_or(Ok(()), |fault| Err(to_status(&fault)))
}

impl OperatorApi {
    pub(super) fn access(&self) -> Option<Arc<Access>> {
        access_of(&self.log)
    }

    /// Does the same as [`allow`], with this coordinator's state.
    pub(super) fn allow(&self, who: &Actor, call: Call, about: About<'_>) -> Result<(), Status> {
        allow(&self.log, who, call, about)
    }

    /// Refuses a command that would reach a host which the access file does not give to the caller.
    fn allow_hosts(&self, who: &Actor, group: &GroupName) -> Result<(), Status> {
        let refused = self.log.with(|replica| host_access::check_run(&replica.state, name_of(who), group));
        refused.map_or(Ok(()), |fault| Err(to_status(&fault)))
    }

    /// Marks the commands of a run that the access file would refuse, so that `baton web` disables their buttons.
    pub(super) fn mark_refused_commands(&self, who: &Actor, view: &mut RunView) {
        if self.access().is_none() {
            return;
        }
        for offered in &mut view.words {
            let request = ActRequest {
                run: view.summary.id.to_string(),
                verb: offered.verb.clone(),
                step: offered.step.as_ref().map(ToString::to_string).unwrap_or_default(),
                ..ActRequest::default()
            };
            let refused = self.allow_act(who, self.call_of(&request), &request).err();
            offered.refused = refused.as_ref().and_then(from_status).map(|fault| fault.message);
        }
    }

    pub(super) fn sight(&self, who: &Actor) -> Sight {
        Sight(self.access().and_then(|access| access.right_of(name_of(who))?.groups))
    }

    /// Does the same as [`Self::allow`] for a run, which may no longer exist.
    pub(super) fn allow_run(&self, who: &Actor, call: Call, run: &RunId) -> Result<(), Status> {
        let runbook = self.log.with(|replica| replica.state.runs.get(run).map(|run| run.plan.runbook.clone()));
        self.allow(who, call, About { group: Some(&run.group), runbook: runbook.as_ref() })
    }

    /// Whether hosts may be asked for a plan. Refused if the operator may not even see the plan.
    pub(super) fn allow_plan(&self, who: &Actor, wish: &PlanRequest) -> Result<bool, Status> {
        // An invalid name is reported later, when the group is looked up.
        let Ok(group) = GroupName::new(&*wish.group) else { return Ok(true) };
        let runbook = RunbookName::new(&*wish.runbook).ok();
        self.allow(who, Call::Plan, About::group(&group))?;
        let about = About { group: Some(&group), runbook: runbook.as_ref() };
        Ok(self.allow(who, Call::Ask, about).is_ok() && self.allow_hosts(who, &group).is_ok())
    }

    pub(super) fn allow_start(&self, who: &Actor, wish: &PlanRequest, accepts_loss: bool) -> Result<(), Status> {
        let Ok(group) = GroupName::new(&*wish.group) else { return Ok(()) };
        let runbook = RunbookName::new(&*wish.runbook).ok();
        let about = About { group: Some(&group), runbook: runbook.as_ref() };
        self.allow(who, Call::Start, about)?;
        self.allow_hosts(who, &group)?;
        if accepts_loss { self.allow(who, Call::AcceptLoss, about) } else { Ok(()) }
    }

    /// The call that a request makes.
    pub(super) fn call_of(&self, request: &ActRequest) -> Call {
        match request.verb.as_str() {
            "confirm" => Call::Confirm,
            "approve" => Call::Approve,
            "lost" => Call::Lost,
            "primary" => Call::Primary,
            "remove" => Call::Remove,
            "revoke" => Call::Revoke,
            "notify" => Call::Notify,
            "auto" => Call::Automatic,
            "book" | "unbook" | "drill" => Call::Book,
            "skip" => self.skipping(request),
            _ => Call::Steer,
        }
    }

    /// Skipping an answer needs the same right as giving it.
    fn skipping(&self, request: &ActRequest) -> Call {
        let Ok(run) = request.run.parse::<RunId>() else { return Call::Steer };
        let target = Target { step: (!request.step.is_empty()).then(|| StepId(request.step.clone())), host: None };
        self.log.with(|replica| {
            if leaves_out_an_approval(&replica.state, &run, &target) {
                Call::Approve
            } else if leaves_out_a_question(&replica.state, &run, &target) {
                Call::Confirm
            } else {
                Call::Steer
            }
        })
    }

    pub(super) fn allow_act(&self, who: &Actor, call: Call, request: &ActRequest) -> Result<(), Status> {
        let of_group = [Call::Lost, Call::Primary, Call::Remove, Call::Revoke, Call::Notify, Call::Automatic];
        if of_group.contains(&call) {
            let group = GroupName::new(&*request.group).ok();
            self.allow(who, call, About { group: group.as_ref(), runbook: None })?;
            if let Some(group) = group.filter(|_| reaches_hosts(request)) {
                self.allow_hosts(who, &group)?;
            }
        }
        if call == Call::Book {
            let wish = request.start.as_ref().and_then(|start| start.plan.as_ref());
            let wish = wish.filter(|_| request.verb == "book");
            let group = GroupName::new(wish.map_or(request.group.as_str(), |wish| wish.group.as_str())).ok();
            let drills = group.as_ref().filter(|_| request.verb == "drill").and_then(|group| self.drills(group).ok());
            let runbooks: Vec<RunbookName> = match (wish, drills) {
                (Some(wish), _) => RunbookName::new(&*wish.runbook).into_iter().collect(),
                // An operator who may not move the role back must not move it away either.
                (None, Some(drills)) => vec![drills.there, drills.back],
                (None, None) => self.booked(&request.group, |booking| booking.runbook.clone()).into_iter().collect(),
            };
            self.allow(who, call, About { group: group.as_ref(), runbook: runbooks.first() })?;
            for runbook in runbooks.iter().skip(1) {
                self.allow(who, call, About { group: group.as_ref(), runbook: Some(runbook) })?;
            }
            if let Some(group) = group.filter(|_| reaches_hosts(request)) {
                self.allow_hosts(who, &group)?;
            }
        }
        // If a run is named in addition to the group, the answer shows that run.
        let Ok(run) = request.run.parse::<RunId>() else { return Ok(()) };
        self.allow_run(who, call, &run)?;
        self.allow_hosts(who, &run.group)?;
        if call == Call::Approve { self.second_person(who, &run) } else { Ok(()) }
    }

    /// The engine knows an operator by one name, but the access file may give one person several.
    fn second_person(&self, who: &Actor, run: &RunId) -> Result<(), Status> {
        let started = self.log.with(|replica| replica.state.runs.get(run).map(|run| run.started.who.clone()));
        let (Some(access), Some(Actor::Operator(started))) = (self.access(), started) else { return Ok(()) };
        let who = name_of(who);
        if who == started || access.person(who) != access.person(&started) {
            return Ok(());
        }
        let message =
            format!("{run} needs the approval of a second person; {started} started it, and is {who} as well.");
        let remedy = "Somebody else with the role approver or admin approves it.";
        Err(to_status(&Fault::new("BTN-0117", message, remedy)))
    }
}
