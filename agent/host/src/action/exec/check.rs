//! `exec.check`: runs a read-only command and compares its output with an expectation. `wait.until` does the same
//! repeatedly. It does not change the host, so dry runs and prechecks run it too.

use async_trait::async_trait;
use baton_model::{
    action::exec::ExecCheckParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{check_argv, expectation::ProgramOutputExpectation};
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction},
    system::program::{OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec, line},
};

/// Maximum size of the command output that is saved for later steps, measured as JSON. It keeps the task's result data
/// below its size limit.
const REGISTERED_BYTES_MAX: usize = 8 * 1024;

/// A read-only command and its expected result.
pub struct ExecCheckAction {
    check: ExecCheckParams,
    expect: Option<ProgramOutputExpectation>,
}

/// The result of running a read-only check command once.
pub enum CheckCommandOutcome {
    /// The result met the expectation. `data` is saved for later runbook steps.
    Expected {
        description: String,
        data: Value,
    },
    Unexpected(String),
    /// The command could not run: the program or one of its secrets is missing.
    NotRun(Fault),
}

impl ExecCheckAction {
    /// Creates the check command, or fails if its parameters are invalid. `action_name` identifies the action in error
    /// messages.
    pub fn new(action_name: &str, check: ExecCheckParams) -> Result<Self, Fault> {
        check_argv(action_name, &check.argv)?;
        let read = |text: &str| ProgramOutputExpectation::parse(&format!("expect of {action_name}"), text);
        let expect = check.expect.as_deref().map(read).transpose()?;
        Ok(Self { check, expect })
    }

    /// The command line, for display.
    pub fn describe(&self) -> String {
        line::short(&self.check.argv)
    }

    /// Runs the command once, until it exits or the task is cancelled or times out.
    pub async fn run_once(&self, context: &ActionContext) -> CheckCommandOutcome {
        let program = match self.program(context).await {
            Ok(program) => program,
            Err(fault) => return CheckCommandOutcome::NotRun(fault),
        };
        match program.run(context).await {
            Ok(result) => self.evaluate(&result, context),
            Err(ProgramError::Killed(fault)) if context.is_overdue() => {
                CheckCommandOutcome::Unexpected(fault.to_string())
            }
            Err(error) => CheckCommandOutcome::NotRun(error.fault()),
        }
    }

    async fn program(&self, context: &ActionContext) -> Result<ProgramSpec, Fault> {
        let mut program = ProgramSpec::from_command(&self.check.command(), context).await?;
        if let Some(text) = &self.check.stdin {
            program.stdin = Some(context.resolve(text).await?);
        }
        program.capture = OutputCaptureMode::Response;
        Ok(program)
    }

    fn evaluate(&self, result: &ProgramOutput, context: &ActionContext) -> CheckCommandOutcome {
        let description =
            format!("{}: {}{}", self.describe(), result.format_status(), result.quoted_last_line(context));
        match self.mismatch(result, context) {
            Some(mismatch) => CheckCommandOutcome::Unexpected(format!("{description}{mismatch}")),
            None => CheckCommandOutcome::Expected { description, data: registered_data(result, context) },
        }
    }

    /// Describes how the command's result differs from the expected result, as a suffix for an error message. Returns
    /// `None` if the result is as expected.
    fn mismatch(&self, result: &ProgramOutput, context: &ActionContext) -> Option<String> {
        let Some((expect, code)) = self.expect.as_ref().zip(result.code()) else {
            return (!result.is_success()).then(String::new);
        };
        if !result.is_success() && !expect.uses_exit_code() {
            return Some(String::new());
        }
        expect.mismatch(result, code, context)
    }
}

fn registered_data(result: &ProgramOutput, context: &ActionContext) -> Value {
    let output = String::from_utf8_lossy(&result.stdout);
    // Redact before truncating, because a truncated secret would not be recognized.
    let clean = context.redact(output.trim());
    let prefix = truncate_to_json_size(&clean, REGISTERED_BYTES_MAX);
    json!({ "exit_code": result.code(), "output": prefix, "left_out": clean.len() - prefix.len() })
}

/// Returns the longest prefix of `text` that takes at most `bytes_max` bytes when encoded as a JSON string.
fn truncate_to_json_size(text: &str, bytes_max: usize) -> &str {
    let mut remaining = bytes_max;
    let fits = |(_, character): &(usize, char)| {
        let bytes = match character {
            '"' | '\\' | '\n' | '\r' | '\t' => 2,
            character if character.is_ascii_control() => 6,
            character => character.len_utf8(),
        };
        let left = remaining.checked_sub(bytes);
        remaining = left.unwrap_or(0);
        left.is_some()
    };
    let end = text.char_indices().skip_while(fits).map(|(at, _)| at).next();
    &text[..end.unwrap_or(text.len())]
}

impl BindAction for ExecCheckParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        Ok(Box::new(ExecCheckAction::new("exec.check", self.clone())?))
    }
}

#[async_trait]
impl HostAction for ExecCheckAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match self.run_once(context).await {
            CheckCommandOutcome::Expected { description, .. } => DryRunObservation::InPlace { note: description },
            CheckCommandOutcome::Unexpected(description) => DryRunObservation::Differs { change: description },
            CheckCommandOutcome::NotRun(fault) => DryRunObservation::CannotTell { why: fault.to_string() },
        })
    }

    fn program_path(&self) -> Option<&str> {
        self.check.argv.first().map(String::as_str)
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        match self.run_once(context).await {
            CheckCommandOutcome::Expected { description, data } => Ok(ActionSuccess::unchanged(description, data)),
            CheckCommandOutcome::Unexpected(description) => {
                let remedy =
                    "Fix the problem shown in the output or correct the step's \"expect\", then retry the step.";
                Err(Fault::new(btn::CHECK_FAILED, description, remedy).into())
            }
            CheckCommandOutcome::NotRun(fault) => Err(fault.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_binder::action;
    use crate::test_support::ActionTestFixture;

    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn run_check(fixture: &ActionTestFixture, script: &str, more: Value) -> Result<ActionSuccess, Fault> {
        let mut params = json!({ "argv": ["/bin/bash", "-c", script] });
        params.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
        match action("exec.check", params).act(&fixture.context("1", TIMEOUT)).await {
            Ok(effect) => Ok(effect),
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault),
        }
    }

    #[tokio::test]
    async fn exec_check_compares_output_with_expect_expression() {
        let fixture = ActionTestFixture::new();
        for (script, expect, mismatch) in [
            ("exit 0", None, None),
            ("echo ERR no replica is online; exit 3", None, Some("exit code 3, \"ERR no replica is online\"")),
            ("echo '  7 '", Some("int(output) < 10"), None),
            ("printf 'role:master\\r\\nlag:0\\r\\n'", Some("'role:master' in lines && size(lines) == 2"), None),
            (
                "echo role:slave",
                Some("output == 'role:master'"),
                Some("which does not satisfy output == 'role:master'"),
            ),
            // This case simulates a database client that could not connect, so its output proves nothing.
            (
                "echo refused >&2; echo '  ^' >&2; exit 1",
                Some("!output.contains('ERR')"),
                Some("exit code 1, \"refused\" on standard error"),
            ),
            (
                "echo ready; echo old >&2",
                Some("output == 'set'"),
                Some("exit code 0, \"ready\", which does not satisfy output"),
            ),
            ("echo refused >&2; exit 1", Some("exit_code == 1 && stderr == 'refused' && output == ''"), None),
            ("exit 1", Some("exit_code == 1"), None),
            ("exit 0", Some("lines[0] == 'x'"), Some("cannot be evaluated")),
            ("kill -9 $$", Some("exit_code != 1"), Some("signal 9")),
        ] {
            let more = expect.map_or_else(|| json!({}), |expect| json!({ "expect": expect }));
            match (run_check(&fixture, script, more).await, mismatch) {
                (Ok(effect), None) => assert_eq!(effect.changed, Some(false), "{script}"),
                (Err(fault), Some(mismatch)) => {
                    assert!(fault.code == "BTN-0555" && fault.message.contains(mismatch), "{script}: {fault}");
                }
                (result, _) => panic!("{script}: {result:?}"),
            }
        }
    }

    #[tokio::test]
    async fn exec_check_redacts_secrets_in_result_data() {
        let mut fixture = ActionTestFixture::new();
        fixture.secrets.insert("db".into(), "hunter2".into());
        let secret = json!({ "pieces": [{ "secret": "db" }] });
        let more = json!({
            "environment": { "PASSWORD": secret }, "stdin": secret, "directory": "/usr",
            "expect": "lines[0] == 'hunter2 /usr' && lines[1] == 'hunter2'",
        });
        let effect = run_check(&fixture, "echo \"$PASSWORD $PWD\"; cat", more)
            .await
            .expect("the output satisfies the expression");
        let data = json!({ "exit_code": 0, "output": "[secret db] /usr\n[secret db]", "left_out": 0 });
        assert_eq!(effect.data, data);
        assert!(!effect.summary.contains("hunter2"), "{}", effect.summary);

        let large = run_check(&fixture, "head -c 100000 /dev/zero | tr '\\0' '\"'", json!({}))
            .await
            .expect("the command succeeds");
        assert_eq!(large.data["left_out"], 100_000 - REGISTERED_BYTES_MAX / 2);
        assert!(large.data.to_string().len() < baton_model::outcome::DATA_BYTES_MAX);
    }

    /// This test also covers `wait.until`, which runs its command in the same way.
    #[tokio::test]
    async fn check_command_runs_with_configured_user_environment_and_input() {
        let fixture = ActionTestFixture::new();
        // Only root can run programs as another user.
        let user = rustix::process::geteuid().is_root().then_some("nobody");
        let uid = match user {
            Some(name) => crate::system::users::by_name(name).expect("the user nobody exists").uid,
            None => rustix::process::geteuid().as_raw(),
        };
        let params = json!({
            "argv": ["/bin/sh", "-c", "echo \"$MARK $PWD $(id -u)\"; cat"],
            "environment": { "MARK": "set" }, "directory": "/usr", "stdin": "given", "user": user,
            "expect": format!("lines[0] == 'set /usr {uid}' && lines[1] == 'given'"),
        });
        for name in ["exec.check", "wait.until"] {
            let result = action(name, params.clone()).act(&fixture.context("1", TIMEOUT)).await;
            assert!(result.is_ok(), "{name}: {result:?}");
        }
    }

    #[test]
    fn exec_check_rejects_invalid_parameters_before_running() {
        for (params, code) in [
            (json!({ "argv": ["ask"] }), "BTN-0531"),
            (json!({ "argv": ["/bin/ask"], "expect": "output ==" }), "BTN-0556"),
        ] {
            for name in ["exec.check", "wait.until"] {
                let parsed = baton_model::action::Action::parse(name, &params).expect("parameters");
                assert_eq!(crate::test_binder::bind(&parsed).err().expect("refused").code, code, "{name}");
            }
        }
    }
}
