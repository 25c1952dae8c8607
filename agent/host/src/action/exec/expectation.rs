//! Evaluates an `expect` expression against a program's output. Runbook steps, stop commands and health probes all use
//! this module, so an expression has the same meaning in each of them.

use baton_model::{
    expression::{Expression, ExpressionError, ExpressionScope},
    outcome::Fault,
};
use serde_json::json;

use crate::{action::ActionContext, system::program::ProgramOutput};

pub struct ProgramOutputExpectation(Expression);

impl ProgramOutputExpectation {
    /// Parses an `expect` expression. `label` names the expression in error messages, for example `expect of exec.run`.
    pub fn parse(label: &str, text: &str) -> Result<Self, Fault> {
        let read = Expression::parse(text).map(Self);
        read.map_err(|error| {
            Fault::new(
                btn::INVALID_EXPECT,
                format!("invalid expression in {label}: {error}"),
                "Correct the expression.",
            )
        })
    }

    /// Whether the expression uses the exit code. If not, the program must also exit successfully.
    pub fn uses_exit_code(&self) -> bool {
        self.0.references().contains("exit_code")
    }

    /// Whether the expression ignores the program's output.
    pub fn ignores_output(&self) -> bool {
        self.0.references().iter().all(|name| name == "exit_code")
    }

    /// Evaluates the expression. `code` is the program's exit code.
    pub fn evaluate(
        &self,
        result: &ProgramOutput,
        code: i32,
        context: &ActionContext,
    ) -> Result<bool, ExpressionError> {
        let output = String::from_utf8_lossy(&result.stdout);
        let lines: Vec<&str> = output.lines().collect();
        let stderr = context.redact(String::from_utf8_lossy(&result.stderr).trim());
        let scope = [
            ("output", json!(output.trim())),
            ("lines", json!(lines)),
            ("stderr", json!(stderr)),
            ("exit_code", json!(code)),
        ];
        self.0.holds(&scope.map(|(name, value)| (name.to_owned(), value)).into_iter().collect::<ExpressionScope>())
    }

    /// Describes why the expression is not satisfied, as a message suffix; `None` if it is.
    pub fn mismatch(&self, result: &ProgramOutput, code: i32, context: &ActionContext) -> Option<String> {
        match self.evaluate(result, code, context) {
            Ok(true) => None,
            Ok(false) => Some(format!(", which does not satisfy {}", self.0)),
            Err(error) => Some(format!(", for which \"expect\" cannot be evaluated: {error}")),
        }
    }
}
