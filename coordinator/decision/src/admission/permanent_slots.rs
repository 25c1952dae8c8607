//! Avoids moves that would lose a permanent replication slot, and reports a slot that has been lost.

use baton_engine::state::Group;
use baton_model::{
    action::Capability,
    data_loss::GroupSamples,
    ids::MemberName,
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    replication::slots::{SLOTS_GUARD, SlotsSample, missing_copies, unusable_slots},
};

use crate::definitions;

/// Returns the replication slots in the latest sample of a member's server.
pub fn latest_slots(group: &Group, member: &MemberName, samples: &GroupSamples) -> Option<SlotsSample> {
    let host = group.definition.replication.as_ref()?.hosts.get(member)?;
    samples.values().find_map(|hosts| SlotsSample::from_result(&hosts.get(host)?.latest.data))
}

/// Returns the permanent slots that a member's server could not serve, or `None` if that is unknown.
fn unusable_on(group: &Group, member: &MemberName, samples: &GroupSamples) -> Option<Vec<String>> {
    let definition = definitions::group_of(group).ok()?;
    let permanent = Some(&definition.replication.as_ref()?.permanent_slots).filter(|names| !names.is_empty())?;
    Some(unusable_slots(permanent, &latest_slots(group, member, samples)?).into_iter().map(str::to_owned).collect())
}

/// Moves the failover targets that would lose the fewest slots to the front, and otherwise keeps their order.
pub fn sort_targets(
    group: &Group,
    mut targets: Vec<Option<MemberName>>,
    samples: &GroupSamples,
) -> Vec<Option<MemberName>> {
    targets.sort_by_cached_key(|target| {
        target.as_ref().and_then(|member| unusable_on(group, member, samples)).map_or(usize::MAX, |slots| slots.len())
    });
    targets
}

/// Returns a warning for each permanent slot that the primary lacks.
pub fn warnings(group: &Group, samples: &GroupSamples) -> Vec<String> {
    let warning = |slot: &String| {
        format!(
            "permanent slot {slot} is missing or invalidated on the primary, {}. Create it again and resynchronize its \
             consumer, or remove it from permanent_slots",
            group.primary
        )
    };
    unusable_on(group, &group.primary, samples).unwrap_or_default().iter().map(warning).collect()
}

pub(super) fn refusal(group: &Group, plan: &ExecutionPlan, samples: &GroupSamples) -> Option<Fault> {
    let is_guarded = plan.kind == RunbookKind::Planned
        && !plan.overrides.contains_key(SLOTS_GUARD)
        && plan.transfer_stage().is_some()
        && plan.runs(Capability::CopiesSlots);
    let target = plan.new.as_ref().filter(|_| is_guarded)?;
    let definition = definitions::group_of(group).ok()?;
    let (primary, standby) = (latest_slots(group, &plan.old, samples)?, latest_slots(group, target, samples)?);
    let missing = missing_copies(&definition.replication.as_ref()?.permanent_slots, &primary, &standby);
    (!missing.is_empty()).then(|| {
        let (name, missing) = (&plan.group, missing.join(", "));
        Fault::new(
            btn::STANDBY_NOT_READY,
            format!(
                "{target} is not ready to become primary of {name}: it has no usable copy of the permanent slot {missing}."
            ),
            format!("Nothing was stopped. Run \"baton run {name} slots\", or pass --override {SLOTS_GUARD}=REASON."),
        )
    })
}
