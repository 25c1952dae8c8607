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
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction, exec::check_argv};
use crate::{
    host::program::{OutputCaptureMode, ProgramSpec},
    secrets::passwords,
};

pub mod reply;
mod script;

use reply::PowershellReply;

/// Maximum number of characters of shell output to show in a message.
const EXCERPT_CHARS_MAX: usize = 300;

/// Validates the parameters and creates the action.
pub fn bind(parameters: &ExecPowershellParams) -> Result<Box<dyn HostAction>, Fault> {
    check_argv("exec.powershell", std::slice::from_ref(&parameters.shell))?;
    let invalid = |message: String, remedy: &str| Fault::new("BTN-0551", message, remedy);
    script::check_modules(&parameters.modules)
        .map_err(|reason| invalid(reason, "Use module names as Import-Module accepts them."))?;
    for cmdlet in [Some(&parameters.run), parameters.get.as_ref()].into_iter().flatten() {
        script::check_cmdlet(cmdlet).map_err(|reason| invalid(reason, "Correct the runbook."))?;
    }
    let get = match (&parameters.get, &parameters.expect) {
        (Some(get), Some(expect)) => {
            if !["Get-", "Test-"].iter().any(|verb| get.cmdlet.starts_with(verb)) {
                let message = format!("in exec.powershell, get must use a read-only cmdlet, but uses {}", get.cmdlet);
                return Err(invalid(message, "Use a cmdlet that begins with Get- or Test-."));
            }
            let expect = Expression::parse(expect)
                .map_err(|error| invalid(error.to_string(), "Correct the expect expression."))?;
            Some(CmdletCheck { argv: build_argv(parameters, get)?, cmdlet: get.clone(), expect })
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
    let is_check_only = get.as_ref().is_some_and(|query| query.cmdlet == parameters.run);
    let run = build_argv(parameters, &parameters.run)?;
    Ok(Box::new(PowershellAction {
        run,
        cmdlet: parameters.run.clone(),
        get,
        is_check_only,
        repeatable: parameters.repeatable,
    }))
}

fn build_argv(parameters: &ExecPowershellParams, cmdlet: &PowershellCmdlet) -> Result<Vec<String>, Fault> {
    script::argv(&parameters.shell, &parameters.modules, cmdlet).map_err(|reason| {
        Fault::new(
            "BTN-0551",
            format!("cannot build the PowerShell command for {}: {reason}", cmdlet.cmdlet),
            "Use fewer or shorter parameters.",
        )
    })
}

struct PowershellAction {
    run: Vec<String>,
    cmdlet: PowershellCmdlet,
    get: Option<CmdletCheck>,
    /// Whether the step only checks the state. This is the case when its `run` and `get` cmdlets are the same.
    is_check_only: bool,
    repeatable: bool,
}

/// The read-only cmdlet that checks a step's result (`get` in the runbook), and the expression that its output must
/// satisfy (`expect`).
struct CmdletCheck {
    argv: Vec<String>,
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
    async fn run_check(&self, context: &ActionContext) -> Result<CmdletCheckResult, Fault> {
        let result = run_cmdlet(&self.argv, &self.cmdlet, context).await.map_err(|failure| match failure {
            ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault) => fault,
        })?;
        let description = format!("{} returned {}", format_cmdlet(&self.cmdlet), truncate(&result.to_string()));
        let scope = ExpressionScope::from([("result".to_owned(), result.clone())]);
        let holds = self.expect.holds(&scope).map_err(|error| {
            let message = format!("cannot evaluate the step's \"expect\" expression: {error}; {description}");
            Fault::new("BTN-0554", message, "Correct the \"expect\" expression, or check what the cmdlet returns.")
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
        let CmdletCheckResult { description, holds, .. } = query.run_check(context).await?;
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
            let CmdletCheckResult { result, description, holds } = query.run_check(context).await?;
            if holds? {
                return Ok(ActionSuccess { summary: description, data: result, changed: Some(false) });
            }
            let remedy = "Fix the state with the application's own tools or correct the step's \"expect\" \
                 expression, then retry the step.";
            return Err(Fault::new("BTN-0570", query.describe_mismatch(&description), remedy).into());
        }
        context.progress(format_cmdlet(&self.cmdlet), None);
        let result = run_cmdlet(&self.run, &self.cmdlet, context).await.map_err(|failure| match failure {
            // The cmdlet may have taken partial or full effect before the error. If the step has a `get` cmdlet, report
            // an unknown outcome so that its result decides.
            ActionFailure::Failed(fault) if self.get.is_some() => ActionFailure::UnknownOutcome(fault),
            other => other,
        })?;
        Ok(ActionSuccess { summary: format!("{} succeeded", format_cmdlet(&self.cmdlet)), data: result, changed: None })
    }

    /// The action can be retried if it has a `get` cmdlet, because that cmdlet shows whether the earlier attempt took
    /// effect.
    fn repeatable(&self) -> bool {
        self.repeatable || self.get.is_some()
    }

    fn repeatable_without_check(&self) -> bool {
        self.repeatable
    }

    fn is_read_only(&self) -> bool {
        self.is_check_only
    }
}

/// Runs one cmdlet. Returns `Failed` if the cmdlet reported an error, and `UnknownOutcome` if PowerShell exited without
/// printing the wrapper script's reply.
async fn run_cmdlet(
    argv: &[String],
    cmdlet: &PowershellCmdlet,
    context: &ActionContext,
) -> Result<Value, ActionFailure> {
    let program = ProgramSpec { capture: OutputCaptureMode::Response, ..ProgramSpec::new(argv.iter().cloned()) };
    let exit = program.run(context).await?;
    let text = String::from_utf8_lossy(&exit.stdout).into_owned();
    let (output, reply) = PowershellReply::find(&text);
    output.iter().for_each(|line| context.output().line(format!("{}: {line}", cmdlet.cmdlet)));
    let Some(reply) = reply else {
        let excerpt = if output.is_empty() { "none".to_owned() } else { format!("{:?}", truncate(&output.join("\n"))) };
        let message = format!(
            "{}: PowerShell exited ({}) without returning a result; output: {excerpt}",
            format_cmdlet(cmdlet),
            exit.format_status()
        );
        let remedy = "Check that the step's shell is PowerShell and that the user may run it. Then check whether the \
         cmdlet took effect.";
        return Err(ActionFailure::UnknownOutcome(Fault::new("BTN-0553", message, remedy)));
    };
    if reply.ok && reply.errors.is_empty() && exit.is_success() {
        return Ok(reply.result);
    }
    let errors: Vec<String> = reply.errors.iter().map(ToString::to_string).collect();
    errors.iter().for_each(|error| context.output().line(error));
    let output = if errors.is_empty() { "no error message".to_owned() } else { errors.join("; ") };
    let message = format!("{} failed ({}): {}", format_cmdlet(cmdlet), exit.format_status(), truncate(&output));
    let remedy = "Fix the reported problem, then retry the step. Permission errors refer to the agent's user.";
    Err(ActionFailure::Failed(Fault::new("BTN-0552", message, remedy)))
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
            let call = crate::action::test_support::action("exec.powershell", params);
            (call.repeatable(), call.repeatable_without_check())
        });
        assert_eq!(flags, [(false, false), (true, true)]);
    }

    #[test]
    fn formatted_cmdlet_hides_passwords() {
        let parameters = json!({ "Credential": "hunter2", "Force": true, "Identity": "a", "PwdAge": 3 });
        let parameters = parameters.as_object().expect("a map").clone().into_iter().collect();
        let cmdlet = PowershellCmdlet { cmdlet: "Set-X".to_owned(), parameters };
        assert_eq!(format_cmdlet(&cmdlet), "Set-X -Credential [hidden] -Force -Identity \"a\" -PwdAge 3");
    }
}
