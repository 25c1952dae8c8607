//! Errors from binding a step. Each becomes a planning error, or a diagnostic at a position in a file.

use baton_model::{
    expression::ExpressionError,
    outcome::Fault,
    runbook::{Runbook, StepDefinition},
};

#[derive(Debug)]
pub(crate) enum StepResolutionError {
    Step {
        line: u32,
        name: String,
        message: String,
        /// The source text or key of the offending part of the step.
        subject: String,
        remedy: Option<&'static str>,
    },
    /// An error in the runbook as a whole. The fault's message already says where the problem is.
    Runbook(Fault),
}

impl StepResolutionError {
    pub(super) fn in_step(step: &StepDefinition, message: String, subject: &str) -> Self {
        Self::Step { line: step.line, name: step.name.clone(), message, subject: subject.to_owned(), remedy: None }
    }

    pub(super) fn unresolved(step: &StepDefinition, error: &ExpressionError) -> Self {
        Self::in_step(step, error.to_string(), error.expression())
    }

    pub(crate) fn build_fault(self, runbook: &Runbook) -> Fault {
        match self {
            Self::Runbook(fault) => fault,
            Self::Step { line, name, message, remedy, .. } => Fault::new(
                btn::STEP_DOES_NOT_FIT,
                format!("runbook {}, line {line}, step \"{name}\": {message}.", runbook.name),
                remedy.unwrap_or("Fix the runbook or the group file and apply it again."),
            ),
        }
    }
}
