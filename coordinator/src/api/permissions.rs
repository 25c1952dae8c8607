//! Authorizes operator API calls. It checks the role that each call requires, and the per-operator permissions in the
//! access file.

use std::sync::Arc;

use baton_engine::{
    apply::{skips_approval, skips_confirmation},
    command::TaskSelector,
};
use baton_log::RaftLog;
use baton_model::{
    access::AccessRules,
    author::ChangeActor,
    ids::{GroupName, RunId, RunbookName, StepId},
    outcome::Fault,
};
use baton_proto::{
    act::{ActCommand, AutoAction, DrillAction, RunAction},
    v1::{ActRequest, PlanRequest},
};
use baton_status::view::{PlanView, RunView, SiteMoveView};
use baton_wire::fault::{from_status, to_status};
use tonic::Status;

use super::operator::OperatorApi;
use crate::{
    authorization::{AuthorizationTarget, OperatorApiCall, VisibleGroups, access_denial, host_access},
    state::replica::StateReplica,
};

#[cfg(test)]
mod tests;

fn name_of(actor: &ChangeActor) -> &str {
    match actor {
        ChangeActor::Operator(name) | ChangeActor::Coordinator(name) => name,
        ChangeActor::Agent(host) => host.as_str(),
    }
}

/// Whether the command can cause work on hosts. This is false for commands that only stop, pause or postpone something.
fn reaches_hosts(request: &ActRequest) -> bool {
    !matches!(
        ActCommand::from(request),
        ActCommand::RemoveGroup { .. }
            | ActCommand::CancelScheduledRun { .. }
            | ActCommand::AutoFailover { action: AutoAction::Pause | AutoAction::PauseKeepRunning, .. }
            | ActCommand::Drill { action: DrillAction::Postpone, .. }
    )
}

/// The API call whose permissions a command requires at least.
pub(super) fn call_of_command(command: ActCommand<'_>) -> OperatorApiCall {
    match command {
        ActCommand::ControlRun { action: RunAction::Confirm { .. }, .. } => OperatorApiCall::Confirm,
        ActCommand::ControlRun { action: RunAction::Approve { .. }, .. } => OperatorApiCall::Approve,
        ActCommand::ControlRun { .. } | ActCommand::Unknown { .. } => OperatorApiCall::ControlRun,
        ActCommand::DeclareLost { .. } => OperatorApiCall::Lost,
        ActCommand::ConfirmPrimary { .. } => OperatorApiCall::Primary,
        ActCommand::RemoveGroup { .. } => OperatorApiCall::Remove,
        ActCommand::Revoke(_) => OperatorApiCall::Revoke,
        ActCommand::TestChannel { .. } => OperatorApiCall::Notify,
        ActCommand::AutoFailover { .. } => OperatorApiCall::Automatic,
        ActCommand::ScheduleRun { .. } | ActCommand::CancelScheduledRun { .. } | ActCommand::Drill { .. } => {
            OperatorApiCall::Schedule
        }
    }
}

fn refusal_message(status: Status) -> String {
    from_status(&status).map_or_else(|| status.message().to_owned(), |fault| fault.message)
}

fn access_of(log: &RaftLog<StateReplica>) -> Option<Arc<AccessRules>> {
    log.with(|replica| replica.state.access.clone())
}

/// Checks a call against the access file. The role in the operator's certificate has already been checked.
pub(super) fn authorize(
    log: &RaftLog<StateReplica>,
    actor: &ChangeActor,
    call: OperatorApiCall,
    target: AuthorizationTarget<'_>,
) -> Result<(), Status> {
    let refused = access_of(log).and_then(|access| access_denial(&access, name_of(actor), call, target));
    refused.map_or(Ok(()), |fault| Err(to_status(&fault)))
}

impl OperatorApi {
    pub(super) fn access(&self) -> Option<Arc<AccessRules>> {
        access_of(&self.log)
    }

    /// Calls [`authorize`] with this coordinator's state.
    pub(super) fn authorize(
        &self,
        actor: &ChangeActor,
        call: OperatorApiCall,
        target: AuthorizationTarget<'_>,
    ) -> Result<(), Status> {
        authorize(&self.log, actor, call, target)
    }

    /// Refuses a command for a group if the access file does not allow the caller to use all of the group's hosts.
    fn authorize_hosts(&self, actor: &ChangeActor, group: &GroupName) -> Result<(), Status> {
        let refused = self.log.with(|replica| host_access::check_run(&replica.state, name_of(actor), group));
        refused.map_or(Ok(()), |fault| Err(to_status(&fault)))
    }

    /// In a run's status, marks the commands that this operator is not allowed to give. `baton web` disables the
    /// buttons for those commands.
    pub(super) fn mark_refused_commands(&self, actor: &ChangeActor, view: &mut RunView) {
        for offered in &mut view.words {
            let request = ActRequest {
                run: view.summary.id.to_string(),
                verb: offered.verb.clone(),
                step: offered.step.as_ref().map(ToString::to_string).unwrap_or_default(),
                ..ActRequest::default()
            };
            let refused = self.authorize_act(actor, self.call_of(&request), &request).err();
            offered.refused = refused.as_ref().and_then(from_status).map(|fault| fault.message);
        }
    }

    /// Returns why the access file does not allow this operator to start the plan.
    pub(super) fn start_refusal(&self, actor: &ChangeActor, request: &PlanRequest, view: &PlanView) -> Option<String> {
        self.authorize_start(actor, request, view.needs_acceptance()).err().map(refusal_message)
    }

    /// Returns why the access file does not allow this operator to pause, resume or abort the site move.
    pub(super) fn site_control_refusal(&self, actor: &ChangeActor, view: &SiteMoveView) -> Option<String> {
        self.access().filter(|_| !view.phase.is_finished())?;
        // The view lacks the groups that are hidden from the operator.
        self.runs_of_site_move(&view.id).iter().find_map(|run| {
            let request = ActRequest { run: run.to_string(), ..ActRequest::default() };
            let refusal = self.authorize_act(actor, OperatorApiCall::ControlRun, &request).err()?;
            Some(match view.groups.iter().any(|group| group.run == *run) {
                true => refusal_message(refusal),
                false => "the site move includes groups that the access file hides from you.".to_owned(),
            })
        })
    }

    pub(super) fn visible_groups(&self, actor: &ChangeActor) -> VisibleGroups {
        VisibleGroups(self.access().and_then(|access| access.permissions_of(name_of(actor))?.groups))
    }

    /// Checks the access file for a call that concerns a run. The run does not need to exist any more.
    pub(super) fn authorize_run(&self, actor: &ChangeActor, call: OperatorApiCall, run: &RunId) -> Result<(), Status> {
        let runbook = self.log.with(|replica| {
            let run = replica.state.runs.get(run)?;
            // An operator who may retry a run may also control that retry.
            let retried = run.retry_of.as_ref().and_then(|id| replica.state.runs.get(id));
            Some(retried.unwrap_or(run).plan.runbook.clone())
        });
        self.authorize(actor, call, AuthorizationTarget { group: Some(&run.group), runbook: runbook.as_ref() })
    }

    /// Fails if the operator may not view the plan.
    pub(super) fn authorize_plan(&self, actor: &ChangeActor, plan_request: &PlanRequest) -> Result<(), Status> {
        // An invalid name is reported later, when the group is looked up.
        let Ok(group) = GroupName::new(&*plan_request.group) else { return Ok(()) };
        self.authorize(actor, OperatorApiCall::Plan, AuthorizationTarget::group(&group))
    }

    /// Whether the access file lets the operator query hosts for a dry run.
    pub(super) fn may_query_hosts(&self, actor: &ChangeActor, plan_request: &PlanRequest) -> bool {
        let Ok(group) = GroupName::new(&*plan_request.group) else { return false };
        let runbook = RunbookName::new(&*plan_request.runbook).ok();
        let target = AuthorizationTarget { group: Some(&group), runbook: runbook.as_ref() };
        self.authorize(actor, OperatorApiCall::QueryHosts, target).is_ok()
            && self.authorize_hosts(actor, &group).is_ok()
    }

    pub(super) fn authorize_start(
        &self,
        actor: &ChangeActor,
        plan_request: &PlanRequest,
        accepts_loss: bool,
    ) -> Result<(), Status> {
        let Ok(group) = GroupName::new(&*plan_request.group) else { return Ok(()) };
        let runbook = RunbookName::new(&*plan_request.runbook).ok();
        let target = AuthorizationTarget { group: Some(&group), runbook: runbook.as_ref() };
        self.authorize(actor, OperatorApiCall::Start, target)?;
        self.authorize_hosts(actor, &group)?;
        if accepts_loss { self.authorize(actor, OperatorApiCall::AcceptLoss, target) } else { Ok(()) }
    }

    /// Maps an operator command to the API call whose permissions it requires.
    pub(super) fn call_of(&self, request: &ActRequest) -> OperatorApiCall {
        match ActCommand::from(request) {
            ActCommand::ControlRun { action: RunAction::Skip { .. }, .. } => self.call_for_skip(request),
            command => call_of_command(command),
        }
    }

    /// Skipping a confirmation or approval requires the same permission as giving it.
    fn call_for_skip(&self, request: &ActRequest) -> OperatorApiCall {
        let Ok(run) = request.run.parse::<RunId>() else { return OperatorApiCall::ControlRun };
        let target =
            TaskSelector { step: (!request.step.is_empty()).then(|| StepId(request.step.clone())), host: None };
        self.log.with(|replica| {
            if skips_approval(&replica.state, &run, &target) {
                OperatorApiCall::Approve
            } else if skips_confirmation(&replica.state, &run, &target) {
                OperatorApiCall::Confirm
            } else {
                OperatorApiCall::ControlRun
            }
        })
    }

    pub(super) fn authorize_act(
        &self,
        actor: &ChangeActor,
        call: OperatorApiCall,
        request: &ActRequest,
    ) -> Result<(), Status> {
        if call != OperatorApiCall::Schedule {
            let group = GroupName::new(&*request.group).ok();
            self.authorize(actor, call, AuthorizationTarget { group: group.as_ref(), runbook: None })?;
            if let Some(group) = group.filter(|_| reaches_hosts(request)) {
                self.authorize_hosts(actor, &group)?;
            }
        } else {
            let command = ActCommand::from(request);
            let plan_request = request.start.as_ref().and_then(|start| start.plan.as_ref());
            let plan_request = plan_request.filter(|_| matches!(command, ActCommand::ScheduleRun { .. }));
            let group =
                GroupName::new(plan_request.map_or(request.group.as_str(), |plan_request| plan_request.group.as_str()))
                    .ok();
            let is_drill = matches!(command, ActCommand::Drill { .. });
            let drills = group.as_ref().filter(|_| is_drill).and_then(|group| self.drills(group).ok());
            let runbooks: Vec<RunbookName> = match (plan_request, drills) {
                (Some(plan_request), _) => RunbookName::new(&*plan_request.runbook).ok().into_iter().collect(),
                // A drill moves the primary away with one runbook and back with another, and the operator needs
                // permission for both. An operator who may not move the primary back must not move it away.
                (None, Some(drills)) => vec![drills.there, drills.back],
                (None, None) => {
                    self.with_scheduled_run(&request.group, |booking| booking.runbook.clone()).into_iter().collect()
                }
            };
            self.authorize(actor, call, AuthorizationTarget { group: group.as_ref(), runbook: runbooks.first() })?;
            for runbook in runbooks.iter().skip(1) {
                self.authorize(actor, call, AuthorizationTarget { group: group.as_ref(), runbook: Some(runbook) })?;
            }
            if let Some(group) = group.filter(|_| reaches_hosts(request)) {
                self.authorize_hosts(actor, &group)?;
            }
        }
        // If the request also names a run, the caller needs access to that run, because the response shows it.
        let Ok(run) = request.run.parse::<RunId>() else { return Ok(()) };
        self.authorize_run(actor, call, &run)?;
        self.authorize_hosts(actor, &run.group)?;
        if super::operator::accepts_data_loss(request) {
            self.authorize_run(actor, OperatorApiCall::AcceptLoss, &run)?;
        }
        if call == OperatorApiCall::Approve { self.check_second_person(actor, &run) } else { Ok(()) }
    }

    /// Refuses an approval by the person who started the run, or the run that owes the step, even under a different
    /// operator name. The access file says which names belong to the same person. The engine compares only names.
    fn check_second_person(&self, actor: &ChangeActor, run: &RunId) -> Result<(), Status> {
        let authors: Vec<(RunId, ChangeActor)> = self.log.with(|replica| {
            let own = replica.state.runs.get(run);
            let origin = own.and_then(|own| replica.state.origin_of(own));
            own.into_iter().chain(origin).map(|run| (run.id.clone(), run.started.who.clone())).collect()
        });
        let access = self.access();
        let actor = name_of(actor);

        for (started, author) in authors {
            let ChangeActor::Operator(author) = author else { continue };
            let what = if started == *run { "it".to_owned() } else { format!("{started}, which owes the step") };
            let is_same_person = access.as_ref().is_some_and(|access| access.person(actor) == access.person(&author));
            let alias = match actor == author {
                // The engine refuses this at every feature level.
                true if started == *run => continue,
                true => String::new(),
                false if is_same_person => {
                    format!(", and the access file lists that operator and {actor} as the same person")
                }
                false => continue,
            };

            let message = format!("{run} needs approval by a second person: {author} started {what}{alias}.");
            let remedy = "Ask someone else with the role approver or admin to approve it.";
            return Err(to_status(&Fault::new(btn::NEEDS_SECOND_PERSON, message, remedy)));
        }
        Ok(())
    }
}
