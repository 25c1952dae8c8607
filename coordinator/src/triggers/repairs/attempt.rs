//! Plans a repair that is due, and proposes its start.

use std::collections::BTreeMap;

use baton_engine::{
    command::LogCommand,
    state::{self, RepairTarget},
};
use baton_model::{
    group::{Group, REPAIR_MEMBER_INPUT, RepairDefinition},
    ids::GroupName,
    outcome::Fault,
    plan::ExecutionPlan,
    runbook::CATCH_UP,
};
use baton_planner::PlanRequest;
use baton_status::view::FailoverDecisionView;

use super::RepairMonitor;
use crate::{
    admission::{RunAdmissionChecker, RunTrigger},
    blocking,
    proposer::ProposalError,
    state::definitions,
};

impl RepairMonitor {
    /// Starts the repair. The error describes why it was not started, for the group's list of decisions.
    pub(super) async fn start(
        &self,
        group: &state::Group,
        definition: &Group,
        repair: &RepairTarget,
        rule: &RepairDefinition,
        cause: &str,
    ) -> Result<(), String> {
        let RepairTarget { name, member } = repair;
        let blocked = |fault: Fault| format!("{}: {fault}", FailoverDecisionView::refusal_prefix(name, member));

        let reason = format!("repair {name} of {member}: {cause}");
        let plan = blocking::run_now(|| self.plan(group, definition, rule, repair, &reason)).map_err(blocked)?;
        // The engine has no rules for the repairs of a group that only observes.
        if group.repair_rule(name).is_none() {
            return Err(format!("would have started {reason}"));
        }
        let admission = RunAdmissionChecker { log: &self.log, sampler: &self.sampler, sessions: &self.sessions };
        if let Some(fault) = admission.check_start(&plan, RunTrigger::Automatic).await.first_blocker() {
            return Err(blocked(fault));
        }
        // A run that has started since the evaluation, such as an operator's stop, may have changed what is needed.
        if self
            .log
            .with(|replica| replica.state.groups.get(&definition.name).is_none_or(|now| now.last_run != group.last_run))
        {
            return Ok(());
        }

        let command = LogCommand::StartRepair { digest: plan.digest(), plan: Box::new(plan), repair: repair.clone() };
        match self.proposer.propose(self.proposer.local_actor(), &reason, None, command).await {
            Ok(_) => tracing::info!(group = %definition.name, "started {reason}"),
            // The group has changed since the evaluation. The next evaluation sees that.
            Err(ProposalError::Refused(fault)) => tracing::info!(group = %definition.name, "{}", blocked(fault)),
            Err(error) => tracing::debug!(%error, "failed to start a repair; will retry"),
        }
        Ok(())
    }

    pub(super) fn plan(
        &self,
        group: &state::Group,
        definition: &Group,
        rule: &RepairDefinition,
        repair: &RepairTarget,
        reason: &str,
    ) -> Result<ExecutionPlan, Fault> {
        let name = rule.runbook.as_ref().unwrap_or(&repair.name);
        let mut request = PlanRequest {
            runbook: name.clone(),
            to: None,
            inputs: rule.inputs.clone(),
            reason: reason.to_owned(),
            overrides: BTreeMap::new(),
            accepted_data_loss: false,
            now: self.proposer.now(),
        };
        let state = self.log.with(|replica| replica.group_with_dependencies(&definition.name));
        let situation = definitions::planning_state(&state, group);
        if name.as_str() == CATCH_UP && !group.definition.runbooks.contains_key(name) {
            let none = BTreeMap::new();
            let skipped = if request.inputs.is_empty() { &none } else { &group.skipped };
            return baton_planner::catch_up::plan(
                definition,
                group.retriable_steps().as_ref(),
                skipped,
                &situation,
                &request,
            );
        }
        let runbook = definitions::runbook_of(group, definition.name.as_str(), name)?;
        if runbook.inputs.contains_key(REPAIR_MEMBER_INPUT) {
            request.inputs.insert(REPAIR_MEMBER_INPUT.to_owned(), repair.member.to_string());
        }
        baton_planner::plan(definition, &runbook, &situation, &request)
    }

    pub(super) async fn record_decision(&self, group: &GroupName, decision: String) {
        tracing::warn!(%group, "{decision}");
        let command = LogCommand::RecordJudgement { group: group.clone(), what: decision };
        if let Err(error) = self.proposer.propose(self.proposer.local_actor(), "", None, command).await {
            tracing::debug!(%error, "failed to record the repair decision");
        }
    }
}
