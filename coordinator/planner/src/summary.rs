//! Builds the plan summary that an operator confirms: the plan's effect on the primary role and on data.

use baton_model::{
    action::Capability,
    plan::{ExecutionPlan, OverwrittenData, RunbookKind, StepCondition, StepOperation},
    runbook::STANDBY_GUARD,
};

use crate::adoption;

pub fn summarize(plan: &ExecutionPlan) -> String {
    let transfer = plan.steps().find_map(|step| match step.work {
        StepOperation::Transfer { detach_old, .. } => Some(detach_old),
        _ => None,
    });
    if let Some(member) = plan.new.as_ref().filter(|_| plan.is_rehearsal()) {
        return format!("{} stays primary of {}. A copy is promoted and discarded on {member}.", plan.old, plan.group);
    }
    let (Some(detach), Some(new)) = (transfer, &plan.new) else {
        return format!(
            "{} stays primary of {}.{}{}",
            plan.old,
            plan.group,
            describe_overwrites(plan),
            describe_detached(plan)
        );
    };
    let only_records = adoption::is_record_only(plan);
    let overwritten = describe_overwrites(plan);
    let loss = if plan.may_lose_writes() {
        format!(" Transactions not yet replicated from {} will be lost.", plan.old)
    } else if plan.is_stateless() {
        " The group holds no data.".to_owned()
    } else if plan.kind == RunbookKind::Forced {
        format!(" {new} is promoted only if it is proven to have every acknowledged commit.")
    } else if plan.runs(Capability::LosesData) {
        format!(" Transactions not yet replicated from {} may be lost.", plan.old)
    } else if plan.overrides.contains_key(STANDBY_GUARD) {
        format!(" {new} is not checked: writes that it has not received may be lost.")
    } else if only_records || !overwritten.is_empty() {
        String::new()
    } else {
        " No data loss is expected.".to_owned()
    };
    let loss = loss + &overwritten;
    let others = describe_detached(plan);
    let after = match (detach, others.is_empty()) {
        (true, _) => format!(" {} is left detached until it has rejoined.", plan.old),
        (false, true) => format!(" {} stays as a standby.", plan.old),
        (false, false) => String::new(),
    };
    let (group, old) = (&plan.group, &plan.old);
    let epochs = format!("epoch {} to {}", plan.epoch, plan.epoch.0 + 1);
    let others = others + &plan.supersedes.as_ref().map_or_else(String::new, |run| format!(" It supersedes {run}."));
    match only_records {
        true => format!(
            "{new} is already primary of {group} and replaces {old} in Baton's record ({epochs}). No orders \
             are sent to hosts.{loss}{after}{others}"
        ),
        false => format!("The primary role of {group} moves from {old} to {new} ({epochs}).{loss}{after}{others}"),
    }
}

/// Returns one sentence per member or shared host whose data a step overwrites.
fn describe_overwrites(plan: &ExecutionPlan) -> String {
    let mut data = plan.overwritten_data();
    // If several steps overwrite the same data, the summary must show a step that saves no backup. Sort those steps
    // first, because `dedup_by_key` keeps the first entry.
    let is_saved =
        |entry: &OverwrittenData<'_>| entry.step.overwrite.as_ref().map(|declared| declared.saved_to.is_some());
    data.sort_by_key(|entry| (entry.owner.clone(), is_saved(entry).is_none(), is_saved(entry)));
    data.dedup_by_key(|entry| entry.owner.clone());
    let sentence = |OverwrittenData { owner, step }: &OverwrittenData<'_>| match step
        .overwrite
        .as_ref()
        .and_then(|declared| declared.saved_to.as_ref())
    {
        Some(location) => {
            format!(" Step {} overwrites the data of {owner}, which is saved first: {location}.", step.id)
        }
        None => {
            format!(" Step {} overwrites the data of {owner}: writes that only {owner} has will be lost.", step.id)
        }
    };
    data.iter().map(sentence).collect()
}

/// Describes the members that the plan's `role.detached` steps mark as detached (removed from replication).
fn describe_detached(plan: &ExecutionPlan) -> String {
    let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    steps
        .filter_map(|step| match &step.work {
            StepOperation::Detach { member, maintenance: true, .. } => {
                let mut rejoins = plan.steps().map(|step| &step.work);
                let returns =
                    rejoins.any(|work| matches!(work, StepOperation::Rejoin { member: own } if own == member));
                (!returns).then(|| format!(" {member} is out of service until it has rejoined."))
            }
            // Leave the reason out of the summary if it can only be evaluated at run time.
            StepOperation::Detach { member, because, .. } if because.deferred => {
                Some(format!(" {member} is left detached until it has rejoined."))
            }
            StepOperation::Detach { member, because, .. } => Some(format!(
                " {member} is left detached until it has rejoined: {}.",
                because.text.trim_end_matches('.')
            )),
            _ => None,
        })
        .collect()
}
