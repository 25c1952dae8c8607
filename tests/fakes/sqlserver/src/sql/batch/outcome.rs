//! Completes a statement: applies injected faults before and after it, and emits its results or error.

use super::super::syntax::SqlStatement;
use super::{BATCH_ABORTING_ERRORS, PendingSqlOperation, SqlBatchExecutor, SqlBatchProgress, SqlExecutionContext};
use crate::interface::SqlResponsePart;
use crate::world::SqlError;
use crate::world::fault::{self, normalize};

impl SqlBatchExecutor {
    /// Applies the injected faults that match this statement. Returns `false` if the statement must not run now.
    pub(super) fn apply_faults(&mut self, context: &mut SqlExecutionContext<'_>, statement: &SqlStatement) -> bool {
        if statement.text.is_empty() {
            return true;
        }
        let normalized = normalize(&statement.text);
        let mut should_run = true;
        let mut delay = 0;
        let mut refused = None;
        for fault in &mut context.world.faults {
            if !fault.matches(context.instance, &normalized) {
                continue;
            }
            if let Some(times) = &mut fault.times {
                *times -= 1;
            }
            match &fault.what {
                fault::StatementFaultKind::Delay { ms } => delay += i64::try_from(*ms).unwrap_or(0),
                fault::StatementFaultKind::DieBefore => self.dying = true,
                fault::StatementFaultKind::Refuse { number, text } => {
                    refused = Some(injected_error(*number, text.as_deref()))
                }
                fault::StatementFaultKind::DropBefore => {
                    self.answers.push(SqlResponsePart::Disconnect);
                    self.frames.clear();
                    should_run = false;
                }
                after => self.deferred_faults.push(after.clone()),
            }
        }
        context.world.faults.retain(|fault| fault.times != Some(0));
        if let Some(error) = refused {
            let _ = self.fail_statement(context, error);
            return false;
        }
        if should_run && delay > 0 && !self.dying {
            let at = context.world.clock + delay;
            self.pending = Some(PendingSqlOperation::Delayed { at, statement: Box::new(statement.clone()) });
            return false;
        }
        should_run
    }

    /// Completes a statement that has taken effect, and sends its results unless an injected fault prevents it.
    pub(super) fn complete_statement(
        &mut self,
        context: &mut SqlExecutionContext<'_>,
        mut answers: Vec<SqlResponsePart>,
    ) -> SqlBatchProgress {
        if let Some(session) = context.sessions.all.get_mut(&context.spid) {
            session.running = None;
            let counted = answers.iter().rev().find_map(|answer| match answer {
                SqlResponsePart::Done { rows, .. } => Some(*rows),
                _ => None,
            });
            if let Some(rows) = counted {
                session.row_count = rows.map_or(0, |rows| i64::try_from(rows).unwrap_or(i64::MAX));
            }
            if session.no_count {
                for answer in &mut answers {
                    if let SqlResponsePart::Done { rows, .. } = answer {
                        *rows = None;
                    }
                }
            }
        }
        let mut delay_ms = 0;
        for fault in std::mem::take(&mut self.deferred_faults) {
            match fault {
                fault::StatementFaultKind::AnswerLate { ms } => delay_ms += i64::try_from(ms).unwrap_or(0),
                fault::StatementFaultKind::DieAfter => {
                    self.dying = true;
                    return SqlBatchProgress::Die;
                }
                fault::StatementFaultKind::FailAfterEffect { number, text } => {
                    let mut error = injected_error(number, text.as_deref());
                    if matches!(number, 41131 | 41149) && !context.world.doubts.late_failure_is_error {
                        error.class = 10;
                    }
                    let failed = error.class > 10;
                    answers = error.messages(self.line).into_iter().map(SqlResponsePart::Message).collect();
                    answers.push(SqlResponsePart::Done { rows: None, failed });
                }
                fault::StatementFaultKind::DropAfter => {
                    answers = vec![SqlResponsePart::Disconnect];
                    self.frames.clear();
                }
                fault::StatementFaultKind::Hang => {
                    self.pending = Some(PendingSqlOperation::Forever);
                    return SqlBatchProgress::Again;
                }
                fault::StatementFaultKind::Delay { .. }
                | fault::StatementFaultKind::DieBefore
                | fault::StatementFaultKind::Refuse { .. }
                | fault::StatementFaultKind::DropBefore => {}
            }
        }
        if delay_ms > 0 {
            self.pending = Some(PendingSqlOperation::Until { at: context.world.clock + delay_ms, answers });
            return SqlBatchProgress::Again;
        }
        self.answers.extend(answers);
        SqlBatchProgress::Again
    }

    pub(super) fn fail_statement(
        &mut self,
        context: &mut SqlExecutionContext<'_>,
        error: SqlError,
    ) -> SqlBatchProgress {
        self.deferred_faults.clear();
        let abort = context.sessions.all.get_mut(&context.spid).is_some_and(|session| {
            session.running = None;
            session.row_count = 0;
            session.abort_on_error
        });
        if abort
            && error.class > 10
            && let Some(session) = context.sessions.all.get_mut(&context.spid)
        {
            session.transaction = None;
        }
        self.fail(&error, self.line);
        if abort || BATCH_ABORTING_ERRORS.contains(&error.number) || error.class >= 20 {
            self.frames.clear();
        }
        SqlBatchProgress::Again
    }
}

fn injected_error(number: i32, text: Option<&str>) -> SqlError {
    match text {
        Some(text) => SqlError { text: text.to_owned(), ..SqlError::new(number, &[]) },
        None => SqlError::new(number, &["ag1"]),
    }
}
