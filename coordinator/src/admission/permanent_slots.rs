//! Refuses a switchover that would lose a permanent replication slot.

use baton_engine::state::Group;
use baton_model::{
    data_loss::GroupSamples,
    ids::MemberName,
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind},
    replication::slots::{SLOTS_GUARD, SYNC_ACTION, SlotsSample, missing_copies},
};

use crate::state::definitions;

/// Returns the replication slots in the latest sample of a member's server.
pub fn latest_slots(group: &Group, member: &MemberName, samples: &GroupSamples) -> Option<SlotsSample> {
    let host = group.definition.replication.as_ref()?.hosts.get(member)?;
    samples.values().find_map(|hosts| SlotsSample::from_result(&hosts.get(host)?.latest.data))
}

pub(super) fn refusal(group: &Group, plan: &ExecutionPlan, samples: &GroupSamples) -> Option<Fault> {
    let is_guarded = plan.kind == RunbookKind::Planned
        && !plan.overrides.contains_key(SLOTS_GUARD)
        && plan.transfer_stage().is_some()
        && plan.steps().flat_map(PlanStep::tasks).any(|task| task.action == SYNC_ACTION);
    let target = plan.new.as_ref().filter(|_| is_guarded)?;
    let definition = definitions::group_of(group).ok()?;
    let (primary, standby) = (latest_slots(group, &plan.old, samples)?, latest_slots(group, target, samples)?);
    let missing = missing_copies(&definition.replication.as_ref()?.permanent_slots, &primary, &standby);
    (!missing.is_empty()).then(|| {
        let (name, missing) = (&plan.group, missing.join(", "));
        Fault::new(
            "BTN-0262",
            format!(
                "{target} is not ready to become primary of {name}: it has no copy of the permanent slot {missing}."
            ),
            format!("Nothing was stopped. Run \"baton run {name} slots\", or pass --override {SLOTS_GUARD}=REASON."),
        )
    })
}
