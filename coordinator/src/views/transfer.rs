//! The view of a run's role transfer.

use std::ops::Range;

use baton_engine::state::{Run, StepState};
use baton_model::plan::StepOperation;
use baton_status::view::{AutomaticFailoverView, RoleTransferView};

pub fn view(run: &Run) -> Option<RoleTransferView> {
    let (plan, transfer) = (&run.plan, run.plan.transfer_stage()?);
    let step = plan.stages[transfer].steps.iter().find(|step| matches!(step.work, StepOperation::Transfer { .. }))?;
    let first_step = plan.stages[..transfer].iter().take_while(|stage| stage.precheck).count();
    let ended = |stages: Range<usize>| {
        let is_past = run.stage >= stages.end;
        steps_of(run, stages).filter_map(|step| step.ended).max().filter(|_| is_past)
    };
    Some(RoleTransferView {
        from: plan.old.clone(),
        to: plan.new.clone()?,
        step: step.id.clone(),
        prechecks_ended: if first_step == 0 { Some(run.started.when) } else { ended(0..first_step) },
        stop_began: steps_of(run, first_step..transfer).filter_map(|step| step.began).min(),
        stop_ended: ended(first_step..transfer),
        at: run.steps.get(&step.id).and_then(|step| step.ended).filter(|_| run.transferred),
        outage: run.outage,
    })
}

/// Returns `None` for any other run than an automatic failover that has moved the role and ended.
pub fn automatic_failover(run: &Run) -> Option<AutomaticFailoverView> {
    let cause = run.cause.as_ref().filter(|_| run.transferred && run.repair.is_none())?;
    Some(AutomaticFailoverView {
        run: run.id.clone(),
        from: run.plan.old.clone(),
        to: run.plan.new.clone()?,
        cause: cause.clone(),
        ended: run.ended?,
        outage: run.outage,
        may_have_lost_data: run.plan.may_lose_writes(),
    })
}

fn steps_of(run: &Run, stages: Range<usize>) -> impl Iterator<Item = &StepState> {
    run.plan.stages[stages].iter().flat_map(|stage| &stage.steps).filter_map(|step| run.steps.get(&step.id))
}
