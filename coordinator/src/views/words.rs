//! The commands that a run accepts now, and their effects. The engine accepts each of them as it
//! is, if the operator has the right to give it.

use baton_engine::{
    level::Level,
    progress::{self, Hold},
    state::{Phase, Run, TaskStatus, run::Verdict},
};
use baton_model::{
    action::only_looks,
    ids::{HostName, StepId},
    plan::Work,
    view::WordView,
};

/// Hosts of one step for which there is a command each.
const HOSTS_MAX: usize = 3;

/// The commands in the order of their use, with the end of the run last. [`super::holders`] adds
/// those about hosts for which a transfer waits.
pub fn words(run: &Run, level: Level) -> Vec<WordView> {
    if run.phase.is_over() {
        return Vec::new();
    }
    let mut words = Vec::new();
    if run.phase.is_halted() {
        let holds = progress::holds(run, level);
        if holds.is_empty() {
            words.push(word(run, "resume", None, None, "go on: nothing holds it up any more"));
        } else {
            words.push(word(run, "retry", None, None, "once more what went wrong"));
        }
        words.extend(holds.iter().flat_map(|hold| skips(run, hold)));
    }
    if !run.phase.is_abort() {
        words.extend(answers(run));
    }
    if run.phase == Phase::Running && !run.awaited_windows(&run.plan).is_empty() {
        words.push(lift(run, "window", "begin now, outside the window"));
    }
    words.extend(abort(run));
    words
}

/// The command that overrides a guard of this run.
pub fn lift(run: &Run, guard: &str, says: &str) -> WordView {
    let command = format!("baton override {} {} --reason …", run.id, quoted(guard));
    WordView { command, ..word(run, "override", None, None, says) }
}

/// The commands that answer the steps which ask a person.
pub fn answers(run: &Run) -> impl Iterator<Item = WordView> + '_ {
    run.current_steps().into_iter().filter_map(move |id| answer(run, &id))
}

/// `None` if the step asks nobody now.
pub fn answer(run: &Run, id: &StepId) -> Option<WordView> {
    run.steps.get(id).filter(|step| step.verdict == Verdict::Waiting)?;
    match run.planned_step(id)?.work {
        Work::Approval { .. } => {
            let says = format!("approve it, as somebody else than {}", run.started.who);
            Some(WordView { role: "approver".to_owned(), ..word(run, "approve", Some(id), None, &says) })
        }
        _ => Some(word(run, "confirm", Some(id), None, "it is so")),
    }
}

/// The commands that skip a step. Without a host, the step is skipped on all hosts that have not finished it.
/// If some of them are still at work, there is a command only for each host on which the step has failed.
fn skips(run: &Run, hold: &Hold) -> Vec<WordView> {
    let (work, state) = (run.planned_step(&hold.step).map(|step| &step.work), run.steps.get(&hold.step));
    // The transfer cannot be skipped.
    if matches!(work, Some(Work::Transfer { .. })) {
        return Vec::new();
    }
    let role = if matches!(work, Some(Work::Approval { .. })) { "approver" } else { "operator" };
    let skip = |host: Option<&HostName>, says: &str| {
        let word = word(run, "skip", Some(&hold.step), host, says);
        WordView { role: role.to_owned(), ..word }
    };
    let others_go_on = state.is_some_and(|state| state.tasks.iter().any(|task| !task.status.is_over()));
    if hold.hosts.is_empty() || !others_go_on {
        return vec![skip(None, &without(work, None))];
    }
    let hosts = hold.hosts.iter().take(HOSTS_MAX);
    hosts.map(|host| skip(Some(host), &without(work, Some(host)))).collect()
}

/// What it means to go on without the step. A check that is skipped must not sound as if it had succeeded.
fn without(work: Option<&Work>, host: Option<&HostName>) -> String {
    match work {
        Some(Work::ProveUnreachable { .. }) => {
            "go on although something answers there, or may: then two could serve".to_owned()
        }
        Some(Work::Approval { .. }) => "go on without the approval".to_owned(),
        Some(Work::Act { tasks }) if tasks.iter().all(|task| only_looks(&task.action)) => {
            let on = host.map_or_else(String::new, |host| format!(" on {host}"));
            format!("go on although this does not hold{on}")
        }
        _ => format!("go on as if {} were done", host.map_or("it", HostName::as_str)),
    }
}

fn abort(run: &Run) -> Option<WordView> {
    let says = match &run.phase {
        Phase::Checking | Phase::Running | Phase::Halted { .. } if run.transferred => {
            let new = run.plan.new.as_ref().map_or("the target", |new| new.as_str());
            format!("end it here; {new} stays primary, and what is left of the steps is not done")
        }
        Phase::Checking | Phase::Running | Phase::Halted { .. } => match progress::stays_done(run) {
            None => "undo what was done, and end".to_owned(),
            Some(stays) => format!("undo what was done, and end; this has no undo, and stays done: {stays}"),
        },
        Phase::AbortHalted { .. } if undoes(run) => return None,
        Phase::AbortHalted { .. } => "end it; what is not undone yet is left to you".to_owned(),
        Phase::Aborting | Phase::Succeeded | Phase::Aborted { .. } | Phase::RolledBack => return None,
    };
    Some(word(run, "abort", None, None, &says))
}

/// Whether an undo step is still at work somewhere.
fn undoes(run: &Run) -> bool {
    let steps = run.current_steps();
    let mut tasks = steps.iter().filter_map(|step| run.steps.get(step)).flat_map(|step| &step.tasks);
    tasks.any(|task| matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }))
}

fn word(run: &Run, verb: &str, step: Option<&StepId>, host: Option<&HostName>, says: &str) -> WordView {
    let mut command = format!("baton {verb} {}", run.id);
    if let Some(step) = step {
        command.push_str(&format!(" {}", quoted(&step.0)));
    }
    if let Some(host) = host {
        command.push_str(&format!(" --host {host}"));
    }
    command.push_str(" --reason …");
    WordView {
        verb: verb.to_owned(),
        step: step.cloned(),
        host: host.cloned(),
        says: says.to_owned(),
        command,
        role: "operator".to_owned(),
        refused: None,
    }
}

/// Quotes the text for a shell, in which `5[edb]` would stand for file names.
fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '/' | ':' | '@');
    if text.chars().all(is_plain) { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests;
