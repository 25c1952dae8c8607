//! `exec.powershell`: runs the cmdlet given in `run`, and checks the result with the cmdlet given in `get`.
//!
//! PowerShell's exit code is unreliable, because a non-terminating cmdlet error leaves it at 0. Success is decided by
//! the reply of Baton's wrapper script (see [`script`]), then by the result of `get`. Parameters are passed as data, so
//! runbook text never becomes part of a script. `get` must begin with Get- or Test-, so that it is read-only. If `run`
//! equals `get`, the step only checks the state.

use async_trait::async_trait;
use baton_encoding::truncate_chars;
use baton_model::{
    action::exec::{ExecPowershellParams, PowershellCmdlet},
    expression::{Expression, ExpressionScope},
    outcome::{DATA_BYTES_MAX, DryRunObservation, Fault},
};
use serde_json::Value;

use super::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction, exec::check_argv};
use crate::{
    secrets::passwords,
    system::program::{OutputCaptureMode, ProgramSpec},
};

mod command_line;
pub mod reply;
mod script;

use reply::{PowershellErrorRecord, PowershellReply, PowershellResult};

/// Maximum number of characters of shell output to show in a message.
const EXCERPT_CHARS_MAX: usize = 300;
/// Maximum number of characters of one message or error in the task's output. It is far below the script's own limit, so
/// that a secret that the script has cut off is not shown.
const LINE_CHARS_MAX: usize = 2000;
/// Maximum size of the result of `get`. Together with the script's messages, it fits into the captured output.
const CHECK_RESULT_BYTES_MAX: usize = 900 * 1024;

impl BindAction for ExecPowershellParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        check_argv("exec.powershell", std::slice::from_ref(&self.shell))?;
        let invalid = |message: String, remedy: &str| Fault::new(btn::INVALID_CMDLET, message, remedy);
        script::check_modules(&self.modules)
            .map_err(|reason| invalid(reason, "Write the name of an installed module, not a path."))?;
        for cmdlet in [Some(&self.run), self.get.as_ref()].into_iter().flatten() {
            script::check_cmdlet(cmdlet).map_err(|reason| invalid(reason, "Correct the runbook."))?;
        }
        let get = match (&self.get, &self.expect) {
            (Some(get), Some(expect)) => {
                if !["Get-", "Test-"].iter().any(|verb| get.cmdlet.starts_with(verb)) {
                    let message =
                        format!("in exec.powershell, get must use a read-only cmdlet, but uses {}", get.cmdlet);
                    return Err(invalid(message, "Use a cmdlet that begins with Get- or Test-."));
                }
                let expect = Expression::parse(expect)
                    .map_err(|error| invalid(error.to_string(), "Correct the expect expression."))?;
                Some(CmdletCheck { cmdlet: get.clone(), expect })
            }
            (None, None) => None,
            (Some(_), None) => {
                return Err(invalid(
                    "in exec.powershell, get is set without expect".to_owned(),
                    "Add expect with the required result.",
                ));
            }
            (None, Some(_)) => {
                return Err(invalid(
                    "in exec.powershell, expect is set without get".to_owned(),
                    "Add get with the cmdlet to query.",
                ));
            }
        };
        let is_check_only = self.is_check_only();
        Ok(Box::new(PowershellAction {
            shell: Shell { program: self.shell.clone(), modules: self.modules.clone() },
            cmdlet: self.run.clone(),
            get,
            is_check_only,
            repeatable: self.repeatable,
        }))
    }
}

/// The PowerShell program, and the modules that it imports before each call.
struct Shell {
    program: String,
    modules: Vec<String>,
}

struct PowershellAction {
    shell: Shell,
    cmdlet: PowershellCmdlet,
    get: Option<CmdletCheck>,
    /// Whether the step only checks the state. This is the case when its `run` and `get` cmdlets are the same.
    is_check_only: bool,
    repeatable: bool,
}

/// The read-only cmdlet that checks a step's result (`get` in the runbook), and the expression that its output must
/// satisfy (`expect`).
struct CmdletCheck {
    cmdlet: PowershellCmdlet,
    expect: Expression,
}

struct CmdletCheckResult {
    result: Value,
    /// A human-readable description of the call and its result.
    description: String,
    /// Whether the result is as expected, or an error if `expect` cannot be evaluated.
    holds: Result<bool, Fault>,
}

impl CmdletCheck {
    async fn run_check(&self, shell: &Shell, context: &ActionContext) -> Result<CmdletCheckResult, Fault> {
        let called = shell.run_cmdlet(&self.cmdlet, CHECK_RESULT_BYTES_MAX, context).await;
        let result = match called {
            Ok(Ok(result)) => result.value,
            Ok(Err(reason)) => {
                let description = format!("cannot read the result of {}: {reason}", format_cmdlet(&self.cmdlet));
                let remedy = "Set \"properties\" to the properties that \"expect\" reads, or request fewer objects.";
                let holds = Err(Fault::new(btn::CMDLET_UNREADABLE, description.clone(), remedy));
                return Ok(CmdletCheckResult { result: Value::Null, description, holds });
            }
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => return Err(fault),
        };
        let shown = context.redactor().redact_value(result.clone()).to_string();
        let description = format!("{} returned {}", format_cmdlet(&self.cmdlet), truncate(&shown));
        let scope = ExpressionScope::from([("result".to_owned(), result.clone())]);
        let holds = self.expect.holds(&scope).map_err(|error| {
            let message = format!("cannot evaluate the step's \"expect\" expression: {error}; {description}");
            Fault::new(
                btn::CMDLET_NOT_EVALUATED,
                message,
                "Correct the \"expect\" expression, or check what the cmdlet returns.",
            )
        });
        Ok(CmdletCheckResult { result, description, holds })
    }

    fn describe_mismatch(&self, description: &str) -> String {
        format!("{description}; expected {}", self.expect)
    }
}

#[async_trait]
impl HostAction for PowershellAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let Some(query) = &self.get else {
            let reason =
                format!("cannot determine whether {} has run: the step has no get", format_cmdlet(&self.cmdlet));
            return Ok(DryRunObservation::CannotTell { why: reason });
        };
        let CmdletCheckResult { description, holds, .. } = query.run_check(&self.shell, context).await?;
        match holds {
            Ok(true) => Ok(DryRunObservation::InPlace { note: description }),
            Ok(false) if self.is_check_only => {
                Ok(DryRunObservation::Differs { change: query.describe_mismatch(&description) })
            }
            Ok(false) => {
                Ok(DryRunObservation::Differs { change: format!("{} ({description})", format_cmdlet(&self.cmdlet)) })
            }
            // The `expect` expression could not be evaluated, for example because some cmdlet versions do not report
            // the value that they set. The runbook declares this step safe to repeat, so report an unknown state
            // instead of an error. The step then still runs.
            Err(fault) if self.repeatable && !self.is_check_only => {
                Ok(DryRunObservation::CannotTell { why: fault.message })
            }
            Err(fault) => Err(fault),
        }
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        if let Some(query) = self.get.as_ref().filter(|_| self.is_check_only) {
            let CmdletCheckResult { result, description, holds } = query.run_check(&self.shell, context).await?;
            if holds? {
                return Ok(success(description, Ok(result), Some(false), context));
            }
            let remedy = "Fix the state with the application's own tools or correct the step's \"expect\" \
                 expression, then retry the step.";
            return Err(Fault::new(btn::CMDLET_CHECK_FAILED, query.describe_mismatch(&description), remedy).into());
        }
        context.progress(format_cmdlet(&self.cmdlet), None);
        let result =
            self.shell.run_cmdlet(&self.cmdlet, DATA_BYTES_MAX, context).await.map_err(|failure| match failure {
                // The cmdlet may have taken partial or full effect before the error. If the step has a `get` cmdlet, report
                // an unknown outcome so that its result decides.
                ActionFailure::Failed(fault) if self.get.is_some() => ActionFailure::UnknownOutcome(fault),
                other => other,
            })?;
        let summary = format!("{} succeeded", format_cmdlet(&self.cmdlet));
        Ok(success(summary, result.map(|result| result.value), None, context))
    }

    /// The action can be retried if it has a `get` cmdlet, because that cmdlet shows whether the earlier attempt took
    /// effect.
    fn repeatable(&self) -> bool {
        self.repeatable || self.get.is_some()
    }

    fn repeatable_without_check(&self) -> bool {
        self.repeatable
    }
}

/// Reports a success. A result that is missing or too large to register does not change the outcome.
fn success(
    summary: String,
    result: Result<Value, String>,
    changed: Option<bool>,
    context: &ActionContext,
) -> ActionSuccess {
    let reason = match result {
        Ok(data) if context.redactor().redact_value(data.clone()).to_string().len() <= DATA_BYTES_MAX => {
            return ActionSuccess { summary, data, changed };
        }
        Ok(_) => format!("the result exceeds {DATA_BYTES_MAX} bytes"),
        Err(reason) => reason,
    };
    ActionSuccess { summary: format!("{summary}; no result is registered: {reason}"), data: Value::Null, changed }
}

impl Shell {
    /// Runs one cmdlet, and returns its result or why that is missing. Returns `Failed` if the cmdlet reported an error,
    /// and `UnknownOutcome` if PowerShell exited without printing the outcome.
    async fn run_cmdlet(
        &self,
        cmdlet: &PowershellCmdlet,
        result_bytes: usize,
        context: &ActionContext,
    ) -> Result<Result<PowershellResult, String>, ActionFailure> {
        let program = ProgramSpec {
            stdin: Some(script::input(&self.modules, cmdlet, result_bytes, context).await?),
            capture: OutputCaptureMode::Response,
            ..ProgramSpec::new(command_line::build(&self.program, context.host().powershell_script.as_deref()).await?)
        };
        let exit = program.run(context).await?;
        let (output, reply) = PowershellReply::find(&String::from_utf8_lossy(&exit.stdout));
        // Redact before any text is shortened or reformatted, because only a whole secret is recognized.
        let clean = |text: &str| truncate_chars(&context.redact(text), LINE_CHARS_MAX);
        let output: Vec<String> = output.iter().map(|line| clean(line)).collect();
        output.iter().for_each(|line| context.output().line(format!("{}: {line}", cmdlet.cmdlet)));
        let Some(reply) = reply else {
            let stderr = clean(&String::from_utf8_lossy(&exit.stderr));
            let printed = format!("{}\n{stderr}", output.join("\n"));
            let excerpt = match printed.trim() {
                "" => "none".to_owned(),
                printed => format!("{:?}", truncate(printed)),
            };
            let message = format!(
                "{}: PowerShell exited ({}) without returning a result; output: {excerpt}",
                format_cmdlet(cmdlet),
                exit.format_status()
            );
            let remedy = "Check that the step's shell is PowerShell, that the user may run it, and that the execution \
                 policy allows Baton's script (Get-ExecutionPolicy -List). Then check whether the cmdlet took effect.";
            return Err(ActionFailure::UnknownOutcome(Fault::new(btn::CMDLET_NO_RESULT, message, remedy)));
        };
        if reply.errors.is_empty() {
            if reply.result.as_ref().is_ok_and(PowershellResult::is_reduced) {
                let note =
                    "the result is too large, so nested properties are left out; select some with \"properties\"";
                context.output().line(format!("{}: {note}", cmdlet.cmdlet));
            }
            return Ok(reply.result.map_err(|reason| clean(&reason)));
        }
        let describe = |error: &PowershellErrorRecord| {
            PowershellErrorRecord { message: clean(&error.message), id: clean(&error.id) }.to_string()
        };
        let errors: Vec<String> = reply.errors.iter().map(describe).collect();
        errors.iter().for_each(|error| context.output().line(error));
        let message =
            format!("{} failed ({}): {}", format_cmdlet(cmdlet), exit.format_status(), truncate(&errors.join("; ")));
        let remedy = "Fix the reported problem, then retry the step. Permission errors refer to the agent's user.";
        Err(ActionFailure::Failed(Fault::new(btn::CMDLET_FAILED, message, remedy)))
    }
}

/// Formats the cmdlet as a command line, for display only. It is never run in this form.
fn format_cmdlet(cmdlet: &PowershellCmdlet) -> String {
    let mut text = cmdlet.cmdlet.clone();
    for (name, value) in &cmdlet.parameters {
        match value {
            Value::String(_) | Value::Object(_) | Value::Array(_) if passwords::is_password_key(name) => {
                text.push_str(&format!(" -{name} {}", passwords::HIDDEN));
            }
            Value::Bool(true) => text.push_str(&format!(" -{name}")),
            Value::Bool(false) => text.push_str(&format!(" -{name}:$false")),
            Value::Null => text.push_str(&format!(" -{name} $null")),
            Value::String(value) => text.push_str(&format!(" -{name} {value:?}")),
            other => text.push_str(&format!(" -{name} {other}")),
        }
    }
    for name in cmdlet.credentials.keys().chain(cmdlet.secure_strings.keys()) {
        text.push_str(&format!(" -{name} {}", passwords::HIDDEN));
    }
    truncate(&text)
}

fn truncate(text: &str) -> String {
    truncate_chars(text, EXCERPT_CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cmdlet_without_state_check_is_retried_only_if_marked_repeatable() {
        let flags = [false, true].map(|repeatable| {
            let params = json!({ "shell": "/opt/pwsh", "run": { "cmdlet": "Set-X" }, "repeatable": repeatable });
            let call = crate::test_binder::action("exec.powershell", params);
            (call.repeatable(), call.repeatable_without_check())
        });
        assert_eq!(flags, [(false, false), (true, true)]);
    }

    #[test]
    fn formatted_cmdlet_hides_passwords() {
        let parameters = json!({ "Credential": "hunter2", "Force": true, "Identity": "a", "PwdAge": 3 });
        let cmdlet = json!({ "cmdlet": "Set-X", "parameters": parameters, "secure_strings": { "Key": "hunter2" } });
        let cmdlet: PowershellCmdlet = serde_json::from_value(cmdlet).expect("a cmdlet");
        assert_eq!(format_cmdlet(&cmdlet), "Set-X -Credential [hidden] -Force -Identity \"a\" -PwdAge 3 -Key [hidden]");
    }
}
