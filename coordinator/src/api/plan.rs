//! Builds the plan that an operator requests, previews it with the hosts' current observations, and starts it if it
//! still matches the preview.

use std::collections::BTreeMap;

use baton_decision::admission::RunAdmissionDecision;
use baton_engine::{
    apply::{blocking_run, group_busy},
    command::{LogCommand, ProposalResult},
    supersession,
};
use baton_model::{
    author::ChangeActor,
    data_loss::{DataLossAcceptance, DataLossEstimate},
    ids::{GroupName, MemberName, RunbookName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    runbook::CATCH_UP,
    time::{Moment, TimeSpan},
};
use baton_planner::{DependencyPrimaries, PlanRequest as PlannerRequest, target::is_last_resort};
use baton_proto::v1::{PlanRequest, StartReply, StartRequest};
use baton_status::view::PlanView;
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, status_of},
    operator::OperatorApi,
    response_size,
    views::{document, json},
};
use crate::{
    admission::{
        RunAdmissionChecker, RunTrigger,
        plan_checks::{check_data_loss_acceptance, out_of_date, warnings},
        role_drift,
    },
    blocking,
    proposer::scoped_request_id,
    state::definitions,
    views,
};

/// Coordinator clock skew above which the operator gets a warning.
const CLOCK_SKEW_MAX: TimeSpan = TimeSpan::from_secs(2);

impl OperatorApi {
    pub(super) fn admission(&self) -> RunAdmissionChecker<'_> {
        RunAdmissionChecker { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    /// Builds a plan. Slow if the runbook has many steps or hosts.
    pub(super) fn make_plan(&self, plan_request: &PlanRequest) -> Result<ExecutionPlan, Status> {
        self.make_plan_with(plan_request, DependencyPrimaries::new())
    }

    /// Builds a plan that assumes the primaries in `moving` for those dependencies, instead of the current ones.
    pub(super) fn make_plan_with(
        &self,
        plan_request: &PlanRequest,
        moving: DependencyPrimaries,
    ) -> Result<ExecutionPlan, Status> {
        let group_name: GroupName = parse_name(&plan_request.group)?;
        let runbook: RunbookName = parse_name(&plan_request.runbook)?;
        let to: Option<MemberName> =
            if plan_request.to.is_empty() { None } else { Some(parse_name(&plan_request.to)?) };
        let request = PlannerRequest {
            runbook,
            to,
            inputs: plan_request.inputs.clone().into_iter().collect(),
            reason: plan_request.reason.clone(),
            overrides: plan_request.overrides.clone().into_iter().collect::<BTreeMap<_, _>>(),
            accepted_data_loss: plan_request.accept_data_loss,
            now: Moment(plan_request.at_unix_ms).max(self.proposer.now()),
        };
        self.with_group(&group_name, |group| {
            let definition = definitions::group_of(group)?;
            let state = self.log.with(|replica| replica.group_with_dependencies(&group_name));
            let mut planning_state = definitions::planning_state(&state, group);
            planning_state.dependencies.extend(moving);
            if request.runbook.as_str() == CATCH_UP && !group.definition.runbooks.contains_key(&request.runbook) {
                return baton_planner::catch_up::plan(
                    &definition,
                    group.owed.as_deref(),
                    &group.skipped,
                    &planning_state,
                    &request,
                );
            }
            let observed_roles = || self.observed_roles(&group_name);
            let (runbook, mut request) = role_drift::resolve_request(group, &definition, request, observed_roles)?;
            // Admission requires the acceptance. The operator sees the plan and the estimate of the loss first.
            request.accepted_data_loss |= is_last_resort(&runbook, &planning_state, &request);
            let mut plan = baton_planner::plan(&definition, &runbook, &planning_state, &request)?;
            // If the runbook can do without the missing proof, show that plan, with its estimate of the loss.
            let lacks_proof = || self.admission().observe(&group_name).missing_proof(group, &plan).is_some();
            if plan.kind == RunbookKind::Forced && !plan.loses_data && lacks_proof() {
                let accepting = PlannerRequest { accepted_data_loss: true, ..request };
                let lossy = baton_planner::plan(&definition, &runbook, &planning_state, &accepting)?;
                plan = if lossy.loses_data { lossy } else { plan };
            }
            // A scheduled run starts later, when no operator has seen what it would supersede.
            Ok(if plan_request.at_unix_ms == 0 { self.admission().name_superseded_run(plan) } else { plan })
        })
    }

    /// Returns the plan preview as JSON. Hosts are queried only if the request asks for it and `may_query_hosts` is
    /// true.
    pub(super) async fn show_plan(
        &self,
        actor: &ChangeActor,
        plan_request: &PlanRequest,
        may_query_hosts: bool,
    ) -> Result<Bytes, Status> {
        if may_query_hosts {
            self.refresh_roles_for_adoption(plan_request).await;
            // A plan contains the primary's sampled settings, so the first sample after a run would outdate it.
            self.sampler.refresh_outdated(&parse_name(&plan_request.group)?).await;
        }
        let plan = blocking::run_queued(|| self.make_plan(plan_request)).await?;
        self.check_schedulable(plan_request, &plan)?;
        let (mut view, _) = self.preview_plan(plan, plan_request.observe, may_query_hosts).await?;
        view.warnings.extend(self.dependent_warnings(actor, &view.plan, |_| false));
        view.refused = self.start_refusal(actor, plan_request, &view);
        blocking::run_queued(|| document(&view)).await
    }

    /// Returns the preview of a plan, and the first reason why it could not start now.
    pub(super) async fn preview_plan(
        &self,
        plan: ExecutionPlan,
        observe: bool,
        may_query_hosts: bool,
    ) -> Result<(PlanView, Option<Fault>), Status> {
        let (decision, mut observations) = match may_query_hosts {
            true => self.admission().preview(&plan, observe).await,
            false => (self.admission().check_cached(&plan, RunTrigger::Operator), Vec::new()),
        };
        let estimate = self.estimate_data_loss(&plan, &decision)?;
        response_size::fit_observations(&mut observations);
        let mut all_warnings = views::plan::start_problems(&plan, &observations, &decision.blockers);
        all_warnings.extend(decision.warnings);
        all_warnings.extend(warnings(&plan, &observations));
        all_warnings.extend(self.role_drift_warning(&plan));
        all_warnings.extend(self.missing_proof_warning(&plan));
        all_warnings.extend(self.log.with(|replica| {
            let run = supersession::superseded_run(&replica.state, &plan)?;
            Some(views::plan::describe_supersession(run, &plan, replica.state.level))
        }));
        if observe && !may_query_hosts {
            all_warnings
                .push("hosts were not queried for what would change: that requires the operator role".to_owned());
        }
        all_warnings.extend(views::plan::step_warnings(&plan, self.proposer.now(), self.reachability.voters()));
        all_warnings.extend(self.ineffective_overrides(&plan));
        all_warnings.extend(self.outdated_host_warnings(&plan));
        let view = PlanView {
            digest: plan.digest(),
            consequence: baton_planner::summary::summarize(&plan),
            fails_after_move: decision.failures_after_transfer,
            data_at_risk: decision.data_at_risk,
            plan,
            bill: estimate,
            observations,
            warnings: all_warnings,
            blockers: decision.blockers.clone(),
            refused: None,
        };
        Ok((view, decision.blockers.into_iter().next()))
    }

    /// Says why a failover of a group with a `replication` section has to accept data loss.
    fn missing_proof_warning(&self, plan: &ExecutionPlan) -> Option<String> {
        let target = plan.new.as_ref().filter(|_| plan.kind == RunbookKind::Forced && plan.loses_data)?;
        let group = self.stored_group(&plan.group)?;
        let group = Some(group).filter(|group| group.definition.replication.is_some())?;
        Some(format!("{target}: {}", self.admission().observe(&plan.group).missing_proof(&group, plan)?))
    }

    /// Starts a run of the plan that the operator previewed. Fails if planning again now produces a different plan.
    pub(super) async fn start_plan(&self, actor: ChangeActor, request: StartRequest) -> Result<StartReply, Status> {
        let plan_request = request
            .plan
            .ok_or_else(|| error_status(btn::PLAN_MISSING, "the request to start a run has no plan.", ""))?;
        // Plan for the current time instead of the previewed time, so that a closed maintenance window is enforced.
        let plan_request = PlanRequest { at_unix_ms: 0, ..plan_request };
        // A retried request gets its stored response, even if the group has changed since.
        let id = (!request.request_id.is_empty()).then_some(request.request_id);
        let known = id.as_ref().and_then(|id| {
            let request = scoped_request_id(&actor, id);
            self.log.with(|replica| replica.state.cached_result(&request).cloned())
        });
        if let Some(ProposalResult::Started { run }) = known {
            return Ok(StartReply { run: run.to_string(), ..StartReply::default() });
        }
        self.refresh_roles_for_adoption(&plan_request).await;
        let plan = blocking::run_now(|| self.make_plan(&plan_request));
        // An open run is the first thing to know, even if the plan is invalid too.
        let busy = self.log.with(|replica| {
            let (state, group) = (&replica.state, GroupName::new(&*plan_request.group).ok()?);
            let run = plan.as_ref().map_or_else(|_| state.blocking_run(&group), |plan| blocking_run(state, plan))?;
            Some(group_busy(&group, &run.id))
        });
        if let Some(busy) = busy {
            return Err(to_status(&busy));
        }
        let plan = plan?;
        let digest = plan.digest();
        if digest.0 != request.digest {
            let shown = serde_json::from_slice::<ExecutionPlan>(&request.shown).ok();
            return Err(to_status(&out_of_date(shown.as_ref(), &plan)));
        }
        let acceptance = self.admit(&plan, &request.accepted_data_loss, &request.shown_bill).await?.map(Box::new);
        let estimate = acceptance.as_ref().map(|acceptance| json(&acceptance.bill)).unwrap_or_default();
        let command = LogCommand::StartRun { plan: Box::new(plan), digest, acceptance, cause: None };
        match self.proposer.propose(actor, &plan_request.reason, id, command).await.map_err(status_of)? {
            ProposalResult::Started { run } => Ok(StartReply { run: run.to_string(), bill: estimate }),
            other => Err(Status::internal(format!("unexpected response to starting a run: {other:?}"))),
        }
    }

    /// Checks with the hosts that an operator's run may start now. Returns the accepted data loss, if there can be any.
    pub(super) async fn admit(
        &self,
        plan: &ExecutionPlan,
        typed: &str,
        shown_estimate: &[u8],
    ) -> Result<Option<DataLossAcceptance>, Status> {
        let decision = self.admission().check_start(plan, RunTrigger::Operator).await;
        if let Some(blocker) = decision.blockers.first() {
            return Err(to_status(blocker));
        }
        let needs_acceptance = plan.loses_data || !decision.data_at_risk.is_empty();
        let estimate = if needs_acceptance { self.estimate_data_loss(plan, &decision)? } else { None };
        let acceptance = estimate.map(|estimate| check_data_loss_acceptance(plan, &estimate, typed, shown_estimate));
        acceptance.transpose().map_err(|fault| to_status(&fault))
    }

    /// Estimates how much data a plan would lose, from the hosts' latest replication status.
    ///
    /// Returns `None` if the plan cannot lose data. Also returns `None` if no status is available, unless the plan
    /// requires the operator to accept data loss.
    fn estimate_data_loss(
        &self,
        plan: &ExecutionPlan,
        decision: &RunAdmissionDecision,
    ) -> Result<Option<DataLossEstimate>, Status> {
        let (now, replication) = (self.proposer.now(), self.sampler.replication(&plan.group));
        let target = plan.new.as_ref().and_then(|new| replication.get(new)).filter(|_| plan.may_lose_writes());
        let parties = self.with_group(&plan.group, |group| {
            let definition = definitions::group_of(group)?;
            Ok(baton_planner::sample::data_loss_hosts_for_plan(&definition, plan))
        })?;
        let mut estimate = match target {
            Some(target) if parties.sampled_hosts.is_empty() => {
                DataLossEstimate::from_lag(replication.get(&plan.old), target, now)
            }
            _ if plan.loses_data || target.is_some() => {
                DataLossEstimate::from_samples(&self.sampler.samples(&plan.group), &parties, now)
            }
            _ if !decision.data_at_risk.is_empty() => {
                DataLossEstimate { made: now, databases: Vec::new(), cautions: Vec::new() }
            }
            _ => return Ok(None),
        };
        estimate.cautions.extend(decision.data_at_risk.iter().cloned());
        let behind = self.proposer.behind();
        if behind > CLOCK_SKEW_MAX {
            let by = baton_model::data_loss::format_duration(behind);
            estimate.cautions.push(format!(
                "this coordinator's clock is {by} behind the timestamps in its log: ages may be understated \
                 by that much"
            ));
        }
        Ok(Some(estimate))
    }
}
