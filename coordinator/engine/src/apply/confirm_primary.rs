//! A person confirms who is primary after the cluster has begun anew. Until then the group is
//! unsettled: its hosts get no assignments, and its role does not move.
//!
//! No other command changes a primary without a run. Here the role had moved already, and this
//! state did not know it.

use baton_model::{
    ids::{Epoch, GroupName, MemberName, RunId},
    outcome::Fault,
    plan::Plan,
};

use crate::{
    command::{Answer, Command},
    state::{Group, MemberCondition, Run, State, run::Before},
};

use super::{Context, no_group, note};

const BECAUSE: &str = "another member was primary when the cluster began anew";

pub(super) fn confirm(
    state: &mut State,
    context: &Context<'_>,
    name: &GroupName,
    member: &MemberName,
) -> Result<Answer, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| no_group(name))?;
    if !group.definition.members.contains(member) {
        let members: Vec<&str> = group.definition.members.iter().map(MemberName::as_str).collect();
        let message = format!("{member} is no member of group {name}.");
        let remedy = format!("There is: {}. If the group's file is newer, apply it first.", members.join(", "));
        return Err(Fault::new("BTN-0294", message, remedy));
    }
    if group.unsettled.is_none() {
        if group.primary == *member {
            return Ok(Answer::Already);
        }
        return Err(Fault::new(
            "BTN-0294",
            format!("{} is primary of {name}, and nothing speaks against it.", group.primary),
            format!(
                "Move the role with \"baton switchover {name}\"; if it has moved already, \
                 \"baton adopt {name} --reason …\"."
            ),
        ));
    }
    if context.author.why.trim().is_empty() {
        let message = format!("saying who is primary of {name} needs a reason.");
        return Err(Fault::new("BTN-0122", message, "Give one with --reason."));
    }
    group.unsettled = None;
    group.disputed = None;
    group.revision += 1;
    note(group, level, context, format!("{member} is primary: said after the cluster had begun anew"));
    if group.primary != *member {
        let run = group.open_run.as_ref().and_then(|id| state.runs.get_mut(id));
        moved(name, group, run, member, context);
    }
    Ok(Answer::Done)
}

/// The role is not where this state had it. An open run cannot take that back, and goes on only if
/// this member was its target.
fn moved(name: &GroupName, group: &mut Group, run: Option<&mut Run>, member: &MemberName, context: &Context<'_>) {
    let old = std::mem::replace(&mut group.primary, member.clone());
    group.epoch = Epoch(group.epoch.0 + 1);
    group.primary_since = context.author.when;
    group.standings.remove(member);
    group.lease_before = None;
    group.doubted.clear();
    let last = RunId { group: name.clone(), number: group.last_run };
    let by = group.open_run.clone().unwrap_or(last);
    let detached = MemberCondition::Detached { by, since: context.author.when, because: BECAUSE.to_owned() };
    group.standings.insert(old, detached);
    if let Some(run) = run {
        run.transferred = true;
        run.before = Before::default();
        run.note(context.author, format!("{member} is primary already"));
    }
}

/// Refuses commands that would move the role of an unsettled group, or continue a run that was
/// planned for another primary.
pub(super) fn may_act(state: &State, command: &Command) -> Result<(), Fault> {
    let (name, run) = match command {
        Command::StartRun { plan, .. } | Command::StartBooked { plan, .. } => (&plan.group, None),
        Command::RemoveGroup { group } => (group, None),
        Command::AbortRun { run } => (&run.group, None),
        Command::ResumeRun { run } | Command::RetryTasks { run, .. } | Command::SkipTasks { run, .. } => {
            (&run.group, state.runs.get(run).filter(|run| !run.phase.is_over()))
        }
        _ => return Ok(()),
    };
    let Some(group) = state.groups.get(name) else { return Ok(()) };
    let plan = match command {
        Command::StartRun { plan, .. } | Command::StartBooked { plan, .. } => Some(&**plan),
        _ => run.map(|run| &*run.plan),
    };
    if let Some(fault) = doubt(name, group).or_else(|| unheard(state, plan?)) {
        return Err(fault);
    }
    let Some(run) = run else { return Ok(()) };
    let moves = run.plan.transfer_stage().is_some() && !run.phase.is_abort();
    let goes_on = match run.transferred {
        true => moves && run.plan.new.as_ref() == Some(&group.primary),
        false => run.plan.old == group.primary,
    };
    if goes_on {
        return Ok(());
    }
    let message =
        format!("{} cannot go on: {} is primary of {name}, and it was made for another one.", run.id, group.primary);
    Err(Fault::new("BTN-0293", message, format!("End it with \"baton abort {} --reason …\".", run.id)))
}

/// Why the plan's hosts could not learn what becomes of them: one of their other groups is unsettled,
/// so they get no assignments. Their agents would stop what the run starts on the new primary.
pub(super) fn unheard(state: &State, plan: &Plan) -> Option<Fault> {
    let group = state.groups.get(&plan.group)?;
    if group.definition.lease.is_none() && plan.transfer_stage().is_none() {
        return None;
    }
    let others = state.groups.iter().filter(|(name, _)| **name != plan.group);
    let (other, host) = others.filter(|(_, other)| other.silences_hosts(state.anew)).find_map(|(name, other)| {
        let host = other.definition.hosts.intersection(&group.definition.hosts).next()?;
        Some((name, host))
    })?;
    Some(Fault::new(
        "BTN-0293",
        format!("{host} is told nothing of {} before somebody has said who is primary of {other}.", plan.group),
        format!("See who it is, and say so: \"baton cluster confirm-primary {other} MEMBER --reason …\"."),
    ))
}

/// Why nothing may move in this group. `None` if its primary is certain.
pub(super) fn doubt(name: &GroupName, group: &Group) -> Option<Fault> {
    if let Some(evidence) = &group.disputed {
        let message = format!("the recorded state of {name} is outdated: {evidence}.");
        return Some(Fault::new("BTN-0293", message, "Run \"baton cluster recover --reason …\"."));
    }
    group.unsettled.map(|_| {
        Fault::new(
            "BTN-0293",
            format!("the cluster has begun anew, and nobody has said since who is primary of {name}."),
            format!("See who it is, and say so: \"baton cluster confirm-primary {name} MEMBER --reason …\"."),
        )
    })
}
