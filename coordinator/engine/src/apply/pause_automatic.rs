//! An operator pauses, resumes or rearms automatic failover. Whoever rearms it has looked into the
//! group, so that also settles what an aborted run has left there.

use baton_model::{author::Author, ids::GroupName, outcome::Fault};

use crate::{
    command::{Answer, AutomaticWord},
    level::Level,
    state::State,
};

use super::{Context, define_group::busy, no_group, note};

pub(super) fn say(
    state: &mut State,
    context: &Context<'_>,
    name: &GroupName,
    word: AutomaticWord,
) -> Result<Answer, Fault> {
    let level = state.level;
    let settles = level >= Level(4) && word == AutomaticWord::Rearm;
    let left = state.given_up(name).filter(|_| settles).map(|run| run.id.clone());
    let group = state.groups.get_mut(name).ok_or_else(|| no_group(name))?;
    if context.author.why.trim().is_empty() && word != AutomaticWord::Resume {
        return Err(Fault::new(
            "BTN-0122",
            format!("to {} the automatic failover of {name} needs a reason.", word.as_str()),
            "Give one with --reason.",
        ));
    }
    match word {
        AutomaticWord::Pause => {
            // A new reason replaces the first one. The record has both.
            let is_said = |paused: &Author| level < Level(4) || paused.why == context.author.why;
            if group.automatic.paused.as_ref().is_some_and(is_said) {
                return Ok(Answer::Already);
            }
            group.automatic.paused = Some(context.author.clone());
        }
        AutomaticWord::Resume => {
            if group.automatic.paused.take().is_none() {
                return Ok(Answer::Already);
            }
        }
        AutomaticWord::Rearm => {
            // The run that has limited the group must be over first.
            if let Some(open) = &group.open_run {
                return Err(busy(name, open));
            }
            let rollback = group.rollback.take();
            match group.automatic.limited.take() {
                Some(limited) => {
                    let Author { who, when, why } = context.author;
                    let what = format!("armed again by {who} ({why}), after {}", limited.by);
                    group.automatic.judge(*when, super::confirm_cause::within(&what));
                }
                None if left.is_none() && rollback.is_none() => return Ok(Answer::Already),
                None => {}
            }
        }
    }
    note(group, level, context, format!("automatic failover: {}", word.as_str()));
    if let Some(id) = left
        && let Some(run) = state.runs.get_mut(&id)
    {
        run.settled = true;
        run.note(context.author, "what it left is settled");
    }
    Ok(Answer::Done)
}

/// What a policy that only observes would have done.
pub(super) fn judge(state: &mut State, context: &Context<'_>, name: &GroupName, what: &str) -> Result<Answer, Fault> {
    let group = state.groups.get_mut(name).ok_or_else(|| no_group(name))?;
    group.automatic.judge(context.author.when, super::confirm_cause::within(what));
    Ok(Answer::Done)
}
