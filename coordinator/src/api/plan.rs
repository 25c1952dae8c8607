//! Makes the plan that an operator asks for, shows it with what hosts say about it now, and starts
//! it if it is still the one that was shown.

use std::collections::BTreeMap;

use baton_engine::{
    apply::busy,
    command::{Answer, Command},
};
use baton_model::{
    author::Actor,
    bill::Bill,
    ids::{GroupName, MemberName, RunbookName},
    plan::Plan,
    runbook::CATCH_UP,
    time::{Moment, Span},
    view::PlanView,
};
use baton_planner::Request as PlanWish;
use baton_proto::v1::{PlanRequest, StartReply, StartRequest};
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::{
    documents::{document, json},
    operator::OperatorApi,
    refusal::{bad, name, status_of},
    room,
};
use crate::{
    admission::{Admission, Decision, Trigger},
    adoption, aside, definitions,
    proposer::request_of,
    start::{accepted, out_of_date, warnings},
    views,
};

/// Clocks of coordinators should agree within seconds. Beyond this the operator gets a warning.
const CLOCKS_APART: Span = Span::from_secs(2);

impl OperatorApi {
    pub(super) fn admission(&self) -> Admission<'_> {
        Admission { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    /// Makes a plan. This takes long if the runbook has many steps or hosts.
    pub(super) fn make_plan(&self, wish: &PlanRequest) -> Result<Plan, Status> {
        let group_name: GroupName = name(&wish.group)?;
        let runbook: RunbookName = name(&wish.runbook)?;
        let to: Option<MemberName> = if wish.to.is_empty() { None } else { Some(name(&wish.to)?) };
        let request = PlanWish {
            runbook,
            to,
            inputs: wish.inputs.clone().into_iter().collect(),
            reason: wish.reason.clone(),
            overrides: wish.overrides.clone().into_iter().collect::<BTreeMap<_, _>>(),
            accepted_data_loss: wish.accept_data_loss,
            now: Moment(wish.at_unix_ms).max(self.proposer.now()),
        };
        self.with_group(&group_name, |group| {
            let definition = definitions::group_of(group)?;
            if request.runbook.as_str() == CATCH_UP && !group.definition.runbooks.contains_key(&request.runbook) {
                return baton_planner::catch_up::plan(
                    &definition,
                    &group.skipped,
                    &definitions::situation_of(group),
                    &request,
                );
            }
            let truth = || self.truth(&group_name);
            let (runbook, request) = adoption::wished(group, &definition, request, truth)?;
            baton_planner::plan(&definition, &runbook, &definitions::situation_of(group), &request)
        })
    }

    /// The document of a plan. `asks`: hosts are asked about it, as far as the request wants that.
    pub(super) async fn show_plan(&self, wish: &PlanRequest, asks: bool) -> Result<Bytes, Status> {
        if asks {
            self.may_adopt(wish).await?;
            self.ask_who_is_primary(wish).await;
        }
        let plan = aside::in_turn(|| self.make_plan(wish)).await?;
        self.can_wait(wish, &plan)?;
        let (decision, mut observations) = match asks {
            true => self.admission().preview(&plan, wish.observe).await,
            false => (self.admission().check_cached(&plan, Trigger::Operator), Vec::new()),
        };
        let bill = self.bill(&plan, &decision)?;
        room::fit_observations(&mut observations);
        let mut told = views::plan::in_the_way(&plan, &observations, &decision.blockers);
        told.extend(decision.warnings);
        told.extend(warnings(&plan, &observations));
        told.extend(self.moved_meanwhile(&plan));
        if wish.observe && !asks {
            told.push("hosts were not asked what they would change: that takes an operator".to_owned());
        }
        told.extend(views::plan::ahead(&plan, self.proposer.now(), self.reachability.voters()));
        told.extend(self.idle_overrides(&plan));
        told.extend(self.outdated(&plan));
        let view = PlanView {
            digest: plan.digest(),
            consequence: baton_planner::consequence::sentence(&plan),
            fails_after_move: decision.failures_after_transfer,
            data_at_risk: decision.data_at_risk,
            plan,
            bill,
            observations,
            warnings: told,
        };
        aside::in_turn(|| document(&view)).await
    }

    /// Starts the plan that was shown, unless it would be another one by now.
    pub(super) async fn start_plan(&self, who: Actor, request: StartRequest) -> Result<StartReply, Status> {
        let wish = request.plan.ok_or_else(|| bad("BTN-0148", "the request to start has no plan.", ""))?;
        // The plan is made for now, whatever time it was shown for, so a closed window stays closed.
        let wish = PlanRequest { at_unix_ms: 0, ..wish };
        self.fresh().await?;
        self.allow_start(&who, &wish, !request.accepted_data_loss.is_empty())?;
        // A repeated request gets its answer from the state, even if the group has changed since.
        let id = (!request.request_id.is_empty()).then_some(request.request_id);
        let known = id.as_ref().and_then(|id| {
            let request = request_of(&who, id);
            self.log.with(|replica| replica.state.answer_of(&request).cloned())
        });
        if let Some(Answer::Started { run }) = known {
            return Ok(StartReply { run: run.to_string(), ..StartReply::default() });
        }
        let busy = self.log.with(|replica| {
            let group = GroupName::new(&*wish.group).ok()?;
            replica.state.open_run(&group).map(|run| busy(&group, &run.id))
        });
        if let Some(busy) = busy {
            return Err(to_status(&busy));
        }
        self.may_adopt(&wish).await?;
        self.ask_who_is_primary(&wish).await;
        let plan = aside::now(|| self.make_plan(&wish))?;
        let digest = plan.digest();
        if digest.0 != request.digest {
            let shown = serde_json::from_slice::<Plan>(&request.shown).ok();
            return Err(to_status(&out_of_date(shown.as_ref(), &plan)));
        }
        let decision = self.admission().check_start(&plan, Trigger::Operator).await;
        if let Some(blocker) = decision.blockers.first() {
            return Err(to_status(blocker));
        }
        let needs_acceptance = plan.loses_data || !decision.data_at_risk.is_empty();
        let bill = if needs_acceptance { self.bill(&plan, &decision)? } else { None };
        let acceptance = match &bill {
            None => None,
            Some(bill) => {
                let accepted = accepted(&plan, bill, &request.accepted_data_loss, &request.shown_bill);
                Some(Box::new(accepted.map_err(|fault| to_status(&fault))?))
            }
        };
        let bill = bill.as_ref().map(json).unwrap_or_default();
        let command = Command::StartRun { plan: Box::new(plan), digest, acceptance, cause: None };
        match self.proposer.propose(who, &wish.reason, id, command).await.map_err(status_of)? {
            Answer::Started { run } => Ok(StartReply { run: run.to_string(), bill }),
            other => Err(Status::internal(format!("unexpected answer {other:?}"))),
        }
    }

    /// The data-loss estimate of a plan, from the latest samples. `None` if the plan loses nothing, or if it needs no
    /// acceptance and no sample could tell.
    fn bill(&self, plan: &Plan, decision: &Decision) -> Result<Option<Bill>, Status> {
        let (now, replication) = (self.proposer.now(), self.sampler.replication(&plan.group));
        let target = plan.new.as_ref().and_then(|new| replication.get(new)).filter(|_| plan.may_lose_writes());
        let parties = self.with_group(&plan.group, |group| {
            let definition = definitions::group_of(group)?;
            Ok(baton_planner::sample::parties(&definition, plan))
        })?;
        let mut bill = match target {
            Some(target) if parties.asked.is_empty() => Bill::from_lag(replication.get(&plan.old), target, now),
            _ if plan.loses_data || target.is_some() => Bill::of(&self.sampler.samples(&plan.group), &parties, now),
            _ if !decision.data_at_risk.is_empty() => Bill { made: now, databases: Vec::new(), cautions: Vec::new() },
            _ => return Ok(None),
        };
        bill.cautions.extend(decision.data_at_risk.iter().cloned());
        let behind = self.proposer.behind();
        if behind > CLOCKS_APART {
            let by = baton_model::bill::length(behind);
            bill.cautions
                .push(format!("this coordinator's clock is {by} behind its log: ages may be too small by as much"));
        }
        Ok(Some(bill))
    }
}
