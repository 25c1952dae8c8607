//! The summary that an operator confirms: what the plan's steps do to the role and to data.

use baton_model::{
    plan::{Condition, Kind, OverwrittenData, Plan, Work},
    runbook::STANDBY,
};

use crate::adoption;

pub fn sentence(plan: &Plan) -> String {
    let transfer = plan.steps().find_map(|step| match step.work {
        Work::Transfer { detach_old, .. } => Some(detach_old),
        _ => None,
    });
    let (Some(detach), Some(new)) = (transfer, &plan.new) else {
        return format!("{} stays primary of {}.{}{}", plan.old, plan.group, overwritten(plan), detached(plan));
    };
    let only_records = adoption::only_records(plan);
    let overwritten = overwritten(plan);
    let loss = if plan.may_lose_writes() {
        format!(" Transactions not yet replicated from {} will be lost.", plan.old)
    } else if plan.kind == Kind::Forced {
        format!(" {new} is promoted only if it is proven to have every acknowledged commit.")
    } else if plan.overrides.contains_key(STANDBY) {
        format!(" {new} is not checked: writes that it has not received may be lost.")
    } else if only_records || !overwritten.is_empty() {
        String::new()
    } else {
        " No data loss is expected.".to_owned()
    };
    let loss = loss + &overwritten;
    let others = detached(plan);
    let after = match (detach, others.is_empty()) {
        (true, _) => format!(" {} is left detached until it has rejoined.", plan.old),
        (false, true) => format!(" {} stays as a standby.", plan.old),
        (false, false) => String::new(),
    };
    let (group, old) = (&plan.group, &plan.old);
    let epochs = format!("epoch {} to {}", plan.epoch, plan.epoch.0 + 1);
    match only_records {
        true => format!(
            "{new} is primary of {group} already, and is recorded so instead of {old} ({epochs}). \
             Nothing is ordered of any host.{loss}{after}{others}"
        ),
        false => format!("The primary role of {group} moves from {old} to {new} ({epochs}).{loss}{after}{others}"),
    }
}

/// One sentence for each member or shared host whose data a step destroys.
fn overwritten(plan: &Plan) -> String {
    let mut data = plan.overwritten_data();
    // A step without a saved copy decides the sentence.
    let is_saved = |one: &OverwrittenData<'_>| one.step.overwrite.as_ref().map(|declared| declared.saved_to.is_some());
    data.sort_by_key(|one| (one.owner.clone(), is_saved(one).is_none(), is_saved(one)));
    data.dedup_by_key(|one| one.owner.clone());
    let sentence = |OverwrittenData { owner, step }: &OverwrittenData<'_>| match step
        .overwrite
        .as_ref()
        .and_then(|declared| declared.saved_to.as_ref())
    {
        Some(place) => format!(" Step {} overwrites the data of {owner}, which is saved first: {place}.", step.id),
        None => {
            format!(" Step {} overwrites the data of {owner}: writes that only {owner} has will be lost.", step.id)
        }
    };
    data.iter().map(sentence).collect()
}

/// The members that `role.detached` leaves detached.
fn detached(plan: &Plan) -> String {
    let steps = plan.steps().filter(|step| !matches!(step.condition, Condition::Never(_)));
    steps
        .filter_map(|step| match &step.work {
            // A reason that is not complete yet is not shown.
            Work::Detach { member, because } if because.deferred => {
                Some(format!(" {member} is left detached until it has rejoined."))
            }
            Work::Detach { member, because } => Some(format!(
                " {member} is left detached until it has rejoined: {}.",
                because.text.trim_end_matches('.')
            )),
            _ => None,
        })
        .collect()
}
