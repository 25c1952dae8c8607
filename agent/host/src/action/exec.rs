//! The `exec.run` action, which runs a program with an argument list and without a shell.
//!
//! `host/program.rs` starts and stops the process, and this file interprets the exit status. The agent can check the
//! program's effect only through the `creates` or `unless` parameter. For read-only commands, see [`check`].
//!
//! A database client may exit with the same code when it is denied access as when the server is down. The exit code
//! alone therefore cannot prove that a server has stopped: see [`HostAction::act_unverified`].

use std::path::Path;

use async_trait::async_trait;
use baton_model::{
    action::exec::{AMBIGUOUS_EXIT_CODES, ExecRunParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use crate::{
    secrets::passwords,
    system::{
        blocking::{BlockingCallHandle, run_skipping_hung_paths},
        program::{OutputCaptureMode, ProgramOutput, ProgramSpec, db_client_errors, line},
    },
};

pub mod check;
pub mod expectation;

use expectation::ProgramOutputExpectation;

/// Requires an absolute program path, so that `PATH` does not decide what runs.
pub fn check_argv(context_name: &str, argv: &[String]) -> Result<(), Fault> {
    match argv.first() {
        Some(program) if Path::new(program).is_absolute() => Ok(()),
        description => Err(Fault::new(
            btn::PROGRAM_NOT_ABSOLUTE,
            format!(
                "invalid command in {context_name}: program {:?} is not an absolute path.",
                description.map_or("", String::as_str)
            ),
            "Use the program's absolute path as the first element of argv.",
        )),
    }
}

fn describe_command(run: &ExecRunParams) -> String {
    let user = run.user.as_ref().map(|user| format!(" as {user}")).unwrap_or_default();
    format!("run {}{user}", passwords::mask_arguments(&run.argv))
}

/// Formats exit codes as `0 or 3`.
fn format_exit_codes(codes: &[i32]) -> String {
    codes.iter().map(i32::to_string).collect::<Vec<_>>().join(" or ")
}

fn parse_expectation(run: &ExecRunParams) -> Result<Option<ProgramOutputExpectation>, Fault> {
    run.expect.as_deref().map(|text| ProgramOutputExpectation::parse("expect of exec.run", text)).transpose()
}

/// Returns the exit codes that mean success. Returns an empty list if the step lists none and its `expect` expression
/// checks the exit code instead.
fn success_exit_codes<'a>(run: &'a ExecRunParams, expect: Option<&ProgramOutputExpectation>) -> &'a [i32] {
    match run.exit_codes.as_slice() {
        [] if expect.is_some_and(ProgramOutputExpectation::uses_exit_code) => &[],
        [] => &[0],
        given => given,
    }
}

/// Runs the program to completion and checks that it succeeded. `unverified` is true if the caller cannot verify the
/// program's effect afterwards.
async fn run_to_completion(
    run: &ExecRunParams,
    unverified: bool,
    context: &ActionContext,
) -> Result<ActionSuccess, ActionFailure> {
    let expect = parse_expectation(run)?;
    let mut program = ProgramSpec::from_command(&run.command(), context).await?;
    if let Some(text) = &run.stdin {
        program.stdin = Some(context.resolve(text).await?);
    }
    let captures_output = unverified || expect.is_some();
    if captures_output {
        program.capture = OutputCaptureMode::Copy;
    }
    context.progress(describe_command(run), None);
    let result = program.run(context).await?;
    let failed =
        |code: &str, message: String, remedy: &str| Err(ActionFailure::Failed(Fault::new(code, message, remedy)));
    let program = line::short(&run.argv);
    let output_excerpt =
        if captures_output { result.quoted_last_line(context) } else { result.last_line_suffix(context) };
    let Some(code) = result.code() else {
        let message = format!("{program} was terminated by {}{output_excerpt}", result.format_status());
        return failed(
            btn::KILLED_BY_SIGNAL,
            message,
            "Check the system log for the cause, such as the OOM killer, then retry the step.",
        );
    };
    let success_codes = success_exit_codes(run, expect.as_ref());
    if !success_codes.is_empty() && !success_codes.contains(&code) {
        let message = format!(
            "{program} failed with exit code {code}, expected {}{output_excerpt}",
            format_exit_codes(success_codes)
        );
        return failed(btn::UNEXPECTED_EXIT_CODE, message, "Fix the cause of the failure, then retry the step.");
    }
    let description = format!("{program} finished with exit code {code}{output_excerpt}");
    if let Some(mismatch) = expect.as_ref().and_then(|expect| expect.mismatch(&result, code, context)) {
        return failed(
            btn::UNEXPECTED_OUTPUT,
            format!("{description}{mismatch}"),
            "Fix the problem shown in the output, then retry the step.",
        );
    }
    let is_proven = match (unverified, &expect) {
        (false, _) => true,
        // Output that matches `expect` proves nothing if it also contains an access-denied error. That can happen
        // because a client such as psql prints one error for each address of a host name.
        (true, Some(expect)) if !expect.ignores_output() => !db_client_errors::was_refused(&result),
        (true, _) => exit_proves_effect(&result, code).await,
    };
    if !is_proven {
        let message = format!("{description}: the command may have been denied access, so the stop is unconfirmed");
        let remedy = "Check that the command can log in, or define how to confirm the stop in the group file: set \
             \"expect\", or \"stopped\" in the probe.";
        return failed(btn::STOP_UNCONFIRMED, message, remedy);
    }
    Ok(ActionSuccess {
        summary: format!("{} finished with {}", run.argv[0], result.format_status()),
        data: json!({ "exit_code": code }),
        changed: None,
    })
}

/// Whether the program's exit status proves that the command took effect or had nothing to do. Some exit codes can mean
/// either "access denied" or "server down". Those count as proof only if the database client found no server listening.
async fn exit_proves_effect(result: &ProgramOutput, code: i32) -> bool {
    !db_client_errors::was_not_executed(result)
        && (!AMBIGUOUS_EXIT_CODES.contains(&code) || db_client_errors::found_no_listener(result).await)
}

/// Checks whether a path exists. Returns `Ok(Err(reason))` if that cannot be determined, for example because a network
/// share does not respond.
async fn exists(path: &str, context: &ActionContext) -> Result<Result<bool, String>, Fault> {
    let path = context.allowed_path(path).await?;
    let check = move |call: &BlockingCallHandle| match call.enter(&path) {
        Ok(()) => Ok(path.exists()),
        Err(error) => Err(format!("cannot determine whether {} exists: {error}", path.display())),
    };
    Ok(run_skipping_hung_paths(context.lookup_timeout(), check).await?)
}

#[async_trait]
impl HostAction for ExecRunParams {
    fn validate(&self) -> Result<(), Fault> {
        check_argv("exec.run", &self.argv)?;
        parse_expectation(self)?;
        if let Some(unless) = &self.unless {
            check_argv("unless of exec.run", &unless.argv)?;
        }
        Ok(())
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        if let Some(path) = &self.creates {
            match exists(path, context).await? {
                Ok(true) => return Ok(DryRunObservation::InPlace { note: format!("{path} exists") }),
                Ok(false) if self.unless.is_none() => {
                    return Ok(DryRunObservation::Differs {
                        change: format!("{} ({path} does not exist)", describe_command(self)),
                    });
                }
                Err(reason) if self.unless.is_none() => return Ok(DryRunObservation::CannotTell { why: reason }),
                Ok(false) | Err(_) => {}
            }
        }
        let Some(unless) = &self.unless else {
            let reason =
                format!("{}: the command will run, but its effect cannot be previewed", describe_command(self));
            return Ok(DryRunObservation::CannotTell { why: reason });
        };
        // Capture the output of the `unless` command separately, so that it does not appear in the task's output.
        let program =
            ProgramSpec { capture: OutputCaptureMode::Response, ..ProgramSpec::from_command(unless, context).await? };
        let command = line::short(&unless.argv);
        Ok(match program.run(context).await {
            Ok(result) if result.is_success() => {
                DryRunObservation::InPlace { note: format!("the \"unless\" command {command} succeeded") }
            }
            Ok(result) if result.code().is_some() => DryRunObservation::Differs {
                change: format!("{} ({command}: {})", describe_command(self), result.format_status()),
            },
            Ok(result) => {
                DryRunObservation::CannotTell { why: format!("{command} was terminated by {}", result.format_status()) }
            }
            // If the `unless` command cannot run, report an unknown state instead of an error. This action may be the
            // command that stops a service, and an error here would prevent that stop.
            Err(error) => {
                let Fault { message, remedy, .. } = error.fault();
                DryRunObservation::CannotTell { why: format!("{message} {remedy}").trim_end().to_owned() }
            }
        })
    }

    fn program_path(&self) -> Option<&str> {
        self.argv.first().map(String::as_str)
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        run_to_completion(self, false, context).await
    }

    async fn act_unverified(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        run_to_completion(self, true, context).await
    }

    /// Returns a successful exit code as result data when the program is skipped, because later steps may still read
    /// that data.
    async fn unchanged_data(&self, _: &ActionContext) -> Result<Value, Fault> {
        Ok(json!({ "exit_code": self.exit_codes.first().copied().unwrap_or(0) }))
    }

    /// A command is safe to run again if it has a `creates` or `unless` condition. The condition shows whether the
    /// earlier attempt took effect.
    fn repeatable(&self) -> bool {
        self.repeatable || self.creates.is_some() || self.unless.is_some()
    }

    fn repeatable_without_check(&self) -> bool {
        self.repeatable
    }
}

#[cfg(test)]
mod tests;
