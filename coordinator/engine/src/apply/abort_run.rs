//! Aborts a run. Before the transfer, the steps' undo actions run in reverse order. After it, only
//! another switchover moves the role back.

use baton_model::{ids::RunId, outcome::Fault};

use crate::{
    command::Answer,
    progress,
    state::{Phase, Run, State, TaskStatus},
};

use super::{Context, retry_tasks::is_over, with_run};

pub(super) fn abort(state: &mut State, context: &Context<'_>, id: &RunId) -> Result<Answer, Fault> {
    with_run(state, id, |state, run| {
        if run.phase.is_over() {
            return Err(is_over(run, "abort"));
        }
        if context.author.why.trim().is_empty() {
            return Err(Fault::new("BTN-0122", format!("aborting {id} needs a reason."), "Give one with --reason."));
        }
        if run.phase == Phase::Aborting {
            return Ok(Answer::Already);
        }
        if let Phase::AbortHalted { .. } = run.phase {
            give_up_undo(run)?;
        } else {
            progress::fence_open_tasks(run, context.author.when, context.index);
        }
        run.phase = Phase::Aborting;
        run.note(context.author, "abort");
        progress::advance(state, run, context.author, context.index);
        Ok(Answer::Done)
    })
}

/// A second abort gives up the undo steps that are left. People must do them by hand.
fn give_up_undo(run: &mut Run) -> Result<(), Fault> {
    let steps = run.current_steps();
    let at_work = steps.iter().filter_map(|step| run.steps.get(step)).any(|step| {
        step.tasks.iter().any(|task| matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }))
    });
    if at_work {
        let message = format!("an undo step of {} is still at work.", run.id);
        return Err(Fault::new(
            "BTN-0118",
            message,
            format!("Watch it with \"baton watch {}\", and abort then.", run.id),
        ));
    }
    run.undo = Some(Vec::new());
    Ok(())
}
