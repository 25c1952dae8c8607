//! `exec.run`: runs a program with arguments, and never a shell string.
//!
//! `host/program.rs` starts and ends the program; this file decides what its end means. The effect can be observed only
//! through `creates` or `unless`. Programs that only look belong to [`check`].
//!
//! A client that its server refuses may end with the same exit code as one that found no server, and that may count as
//! success. So if somebody relies on an effect that nobody observes, the exit code alone is not enough: see
//! [`Perform::act_unseen`].

use std::path::Path;

use async_trait::async_trait;
use baton_model::action::exec::{Run, VAGUE};
use baton_model::outcome::{Fault, Observation};
use serde_json::{Value, json};

use super::{Context, Effect, Failure, Perform};
use crate::{
    host::{
        blocking::{Call, ask_around},
        program::{Capture, Ended, Program, client, line},
    },
    secrets::passwords,
};

pub mod check;
pub mod expectation;

use expectation::Expectation;

/// The code for a program that ended successfully without proof of its effect.
pub const UNPROVEN: &str = "BTN-0560";

/// Creates the action from its parameters, or returns what is wrong with them.
pub fn bind(run: &Run) -> Result<Box<dyn Perform>, Fault> {
    check_argv("exec.run", &run.argv)?;
    expectation(run)?;
    if let Some(unless) = &run.unless {
        check_argv("unless of exec.run", &unless.argv)?;
    }
    Ok(Box::new(run.clone()))
}

/// Checks that a program is named by its absolute path, so that no search path decides what runs.
pub fn check_argv(whose: &str, argv: &[String]) -> Result<(), Fault> {
    match argv.first() {
        Some(program) if Path::new(program).is_absolute() => Ok(()),
        seen => Err(Fault::new(
            "BTN-0531",
            format!("{whose} names the program {:?}, which is not an absolute path.", seen.map_or("", String::as_str)),
            "Begin argv with the program's absolute path.",
        )),
    }
}

fn shown(run: &Run) -> String {
    let user = run.user.as_ref().map(|user| format!(" as {user}")).unwrap_or_default();
    format!("run {}{user}", passwords::in_arguments(&run.argv))
}

/// `0 or 3`.
fn listed(codes: &[i32]) -> String {
    codes.iter().map(i32::to_string).collect::<Vec<_>>().join(" or ")
}

fn expectation(run: &Run) -> Result<Option<Expectation>, Fault> {
    run.expect.as_deref().map(|text| Expectation::parse("expect of exec.run", text)).transpose()
}

/// The exit codes that mean success; empty if the expectation judges them.
fn good_codes<'a>(run: &'a Run, expect: Option<&Expectation>) -> &'a [i32] {
    match run.exit_codes.as_slice() {
        [] if expect.is_some_and(Expectation::reads_code) => &[],
        [] => &[0],
        given => given,
    }
}

/// Runs the program to its end and checks that it succeeded. `unseen` means that nobody will observe the effect.
async fn run_to_end(run: &Run, unseen: bool, context: &Context) -> Result<Effect, Failure> {
    let expect = expectation(run)?;
    let mut program = Program::from_command(&run.command(), context).await?;
    if let Some(text) = &run.stdin {
        program.stdin = Some(context.resolve(text).await?);
    }
    let listens = unseen || expect.is_some();
    if listens {
        program.capture = Capture::Copy;
    }
    context.progress(shown(run), None);
    let ended = program.run(context).await?;
    let failed = |code: &str, message: String, remedy: &str| Err(Failure::Failed(Fault::new(code, message, remedy)));
    let program = line::short(&run.argv);
    let words = if listens { ended.quoted(context) } else { ended.last_words(context) };
    let Some(code) = ended.code() else {
        let message = format!("{program} was ended by {}{words}", ended.how());
        return failed("BTN-0534", message, "Look in the host's log for who ended it (memory?), then retry the step.");
    };
    let good = good_codes(run, expect.as_ref());
    if !good.is_empty() && !good.contains(&code) {
        let message = format!("{program} ended with exit code {code}, not {}{words}", listed(good));
        return failed("BTN-0533", message, "Put it right, then retry the step.");
    }
    let seen = format!("{program} ended with exit code {code}{words}");
    if let Some(wrong) = expect.as_ref().and_then(|expect| expect.wrong(&ended, code, context)) {
        return failed("BTN-0559", format!("{seen}{wrong}"), "Put right what it says, then retry the step.");
    }
    let is_proven = match (unseen, &expect) {
        (false, _) => true,
        // The text may appear together with a refusal: psql, for example, tries each address of a name.
        (true, Some(expect)) if !expect.reads_no_words() => !client::was_refused(&ended),
        (true, _) => is_proof(&ended, code).await,
    };
    if !is_proven {
        let message = format!("{seen}: it may have been refused, and have stopped nothing");
        let remedy =
            "See that it is let in, or let the group file say what proves the end: expect, or stopped of the probe.";
        return failed(UNPROVEN, message, remedy);
    }
    Ok(Effect {
        summary: format!("{} ended with {}", run.argv[0], ended.how()),
        data: json!({ "exit_code": code }),
        changed: None,
    })
}

/// Whether a successful exit proves that the program has done its work, or had nothing to do.
async fn is_proof(ended: &Ended, code: i32) -> bool {
    !client::was_in_vain(ended) && (!VAGUE.contains(&code) || client::found_nobody(ended).await)
}

/// Whether a path exists. The inner error says why that is unknown: a share that does not answer does not prove that
/// the file is missing.
async fn exists(path: &str, context: &Context) -> Result<Result<bool, String>, Fault> {
    let path = context.allowed_path(path).await?;
    let look = move |call: &Call| match call.enter(&path) {
        Ok(()) => Ok(path.exists()),
        Err(error) => Err(format!("whether {} exists is not known: {error}", path.display())),
    };
    Ok(ask_around(context.patience(), look).await?)
}

#[async_trait]
impl Perform for Run {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        if let Some(path) = &self.creates {
            match exists(path, context).await? {
                Ok(true) => return Ok(Observation::InPlace { note: format!("{path} exists") }),
                Ok(false) if self.unless.is_none() => {
                    return Ok(Observation::Differs { change: format!("{} ({path} does not exist)", shown(self)) });
                }
                Err(why) if self.unless.is_none() => return Ok(Observation::CannotTell { why }),
                Ok(false) | Err(_) => {}
            }
        }
        let Some(unless) = &self.unless else {
            let why = format!("{}: whether it has run cannot be seen; it has no creates and no unless", shown(self));
            return Ok(Observation::CannotTell { why });
        };
        // The output is captured, because the answer to a question does not belong in the task's output.
        let program = Program { capture: Capture::Answer, ..Program::from_command(unless, context).await? };
        let asked = line::short(&unless.argv);
        Ok(match program.run(context).await {
            Ok(ended) if ended.is_success() => Observation::InPlace { note: format!("{asked} says so") },
            Ok(ended) if ended.code().is_some() => {
                Observation::Differs { change: format!("{} ({asked}: {})", shown(self), ended.how()) }
            }
            Ok(ended) => Observation::CannotTell { why: format!("{asked} was ended by {}", ended.how()) },
            // This is not an error: a guard that must stop something does so without an answer. The remedy is part of
            // the text.
            Err(error) => {
                let Fault { message, remedy, .. } = error.fault();
                Observation::CannotTell { why: format!("{message} {remedy}").trim_end().to_owned() }
            }
        })
    }

    fn program_path(&self) -> Option<&str> {
        self.argv.first().map(String::as_str)
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        run_to_end(self, false, context).await
    }

    async fn act_unseen(&self, context: &Context) -> Result<Effect, Failure> {
        run_to_end(self, true, context).await
    }

    /// The same data as after a run, because later steps may read it even if the run is repeated.
    async fn found(&self, _: &Context) -> Result<Value, Fault> {
        Ok(json!({ "exit_code": self.exit_codes.first().copied().unwrap_or(0) }))
    }

    /// If there is a condition and it is not met, the program has not done its work.
    fn repeatable(&self) -> bool {
        self.repeatable || self.creates.is_some() || self.unless.is_some()
    }

    fn repeatable_blind(&self) -> bool {
        self.repeatable
    }
}

#[cfg(test)]
mod tests;
