//! Executes a SQL batch one statement at a time.
//!
//! The simulated server calls `step` repeatedly and passes in the simulation state, which includes the clock. A step
//! never blocks. The state may change between steps, so none of it is cached.

mod outcome;

use super::backup;
use super::evaluate::RowEvaluationScope;
use super::parse;
use super::reader::{SqlQueryContext, SqlVariableScope};
use super::run;
use super::session::{RunningSqlStatement, SqlClientSession, SqlSessionRegistry};
use super::syntax::{SqlStatement, SqlStatementKind};
use super::value::cast;
use crate::interface::{SqlResponsePart, SqlRpcParameter, SqlSessionId, SqlSessionRequest, SqlType, SqlValue};
use crate::world::access::{CommitAckStatus, PendingCommit};
use crate::world::fault;
use crate::world::{ProcessStates, SimulationState, SqlError};

/// The state that a statement can read and modify.
pub struct SqlExecutionContext<'a> {
    pub world: &'a mut SimulationState,
    pub sessions: &'a mut SqlSessionRegistry,
    pub alive: &'a ProcessStates,
    pub instance: &'a str,
    pub spid: SqlSessionId,
    /// Sessions that must be closed.
    pub to_disconnect: Vec<SqlSessionId>,
}

/// The result of one step of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlBatchProgress {
    /// The caller should run the batch's next step immediately.
    Again,
    /// The batch is waiting. The caller should run its next step when the simulation has advanced, or at the time
    /// `until`.
    Wait {
        until: i64,
    },
    Finished,
    /// An injected fault requires the simulated server process to kill itself now.
    Die,
}

/// The result of starting a SQL statement.
pub enum SqlStatementResult {
    Answers(Vec<SqlResponsePart>),
    Pending(PendingSqlOperation),
    /// The statement contains nested statements, which have been pushed onto the execution stack. They run next and
    /// produce the results.
    Entered,
}

pub enum PendingSqlOperation {
    /// The statement has committed, and is waiting for the replicas to acknowledge the commit.
    Commit {
        commits: Vec<PendingCommit>,
        answers: Vec<SqlResponsePart>,
    },
    Until {
        at: i64,
        answers: Vec<SqlResponsePart>,
    },
    /// A statement whose start is delayed.
    Delayed {
        at: i64,
        statement: Box<SqlStatement>,
    },
    Backup(Box<backup::RunningSqlBackup>),
    Restore(Box<backup::RunningSqlRestore>),
    Forever,
}

struct SqlStackFrame {
    statements: Vec<SqlStatement>,
    at: usize,
    kind: SqlStackFrameKind,
}

enum SqlStackFrameKind {
    Block,
    /// A call to `sp_executesql` or EXEC. Its variables, and any change of the current database, last only until the
    /// call returns.
    Procedure {
        outputs: Vec<String>,
        into: Option<String>,
        database: String,
    },
}

pub struct SqlBatchExecutor {
    frames: Vec<SqlStackFrame>,
    scopes: Vec<SqlVariableScope>,
    pending: Option<PendingSqlOperation>,
    /// Injected faults to apply after the current statement has taken effect.
    deferred_faults: Vec<fault::StatementFaultKind>,
    line: i32,
    answers: Vec<SqlResponsePart>,
    dying: bool,
}

const PROCEDURES_MAX: usize = 32;
/// The numbers of SQL Server errors that abort the rest of the batch. Most are compilation errors.
const BATCH_ABORTING_ERRORS: [i32; 12] = [102, 105, 113, 137, 207, 208, 209, 213, 4104, 8120, 1205, 596];

pub fn done(rows: Option<u64>) -> SqlResponsePart {
    SqlResponsePart::Done { rows, failed: false }
}

impl SqlBatchExecutor {
    pub fn new(request: &SqlSessionRequest) -> SqlBatchExecutor {
        let mut batch = SqlBatchExecutor {
            frames: Vec::new(),
            scopes: vec![SqlVariableScope::new()],
            pending: None,
            deferred_faults: Vec::new(),
            line: 1,
            answers: Vec::new(),
            dying: false,
        };
        match request {
            SqlSessionRequest::Batch(text) => match parse::batch(text) {
                Ok(statements) => batch.push(statements, SqlStackFrameKind::Block),
                Err((error, line)) => batch.fail(&error, line),
            },
            SqlSessionRequest::Procedure { name, parameters } => batch.enter_procedure(name, parameters),
        }
        batch
    }

    /// Takes the response parts produced so far.
    pub fn take_answers(&mut self) -> Vec<SqlResponsePart> {
        std::mem::take(&mut self.answers)
    }

    fn push(&mut self, statements: Vec<SqlStatement>, kind: SqlStackFrameKind) {
        self.frames.push(SqlStackFrame { statements, at: 0, kind });
    }

    fn fail(&mut self, error: &SqlError, line: i32) {
        self.answers.extend(error.messages(line).into_iter().map(SqlResponsePart::Message));
        self.answers.push(SqlResponsePart::Done { rows: None, failed: true });
    }

    /// Starts a procedure that the client called by RPC.
    fn enter_procedure(&mut self, name: &str, parameters: &[SqlRpcParameter]) {
        let arguments: Vec<(String, SqlValue)> =
            parameters.iter().map(|parameter| (parameter.name.clone(), parameter.value.clone())).collect();
        let outputs: Vec<bool> = parameters.iter().map(|parameter| parameter.output).collect();
        let statement = SqlStatement {
            kind: SqlStatementKind::Execute(super::syntax::SqlExecuteStatement {
                into: None,
                procedure: name.split('.').map(|part| part.trim_matches(['[', ']']).to_owned()).collect(),
                arguments: arguments
                    .into_iter()
                    .zip(outputs)
                    .map(|((name, value), output)| {
                        let kind = super::value::type_of(&value);
                        let value = super::syntax::SqlExpression::Literal(value, kind);
                        super::syntax::StoredProcedureArgument { name, value, output }
                    })
                    .collect(),
            }),
            line: 1,
            text: name.to_owned(),
        };
        self.push(vec![statement], SqlStackFrameKind::Block);
    }

    /// Cancels the pending operation at the client's request (TDS attention).
    pub fn cancel(&mut self, context: &mut SqlExecutionContext<'_>) {
        match self.pending.take() {
            Some(PendingSqlOperation::Restore(job)) => job.cancel(context),
            Some(
                PendingSqlOperation::Backup(_)
                | PendingSqlOperation::Until { .. }
                | PendingSqlOperation::Delayed { .. }
                | PendingSqlOperation::Forever,
            )
            | None => {}
            // A commit that is already in the log is not undone.
            Some(PendingSqlOperation::Commit { .. }) => {}
        }
        self.end(context);
    }

    /// Discards the batch's remaining statements and marks the session as idle.
    pub fn end(&mut self, context: &mut SqlExecutionContext<'_>) {
        self.frames.clear();
        if let Some(session) = context.sessions.all.get_mut(&context.spid) {
            session.running = None;
        }
    }

    pub fn step(&mut self, context: &mut SqlExecutionContext<'_>) -> SqlBatchProgress {
        if self.dying {
            return SqlBatchProgress::Die;
        }
        if let Some(pending) = self.pending.take() {
            return self.wait(context, pending);
        }
        let Some(statement) = self.next(context) else {
            self.end(context);
            return SqlBatchProgress::Finished;
        };
        self.line = statement.line;
        if !self.apply_faults(context, &statement) {
            return if self.frames.is_empty() && self.pending.is_none() {
                SqlBatchProgress::Finished
            } else {
                SqlBatchProgress::Again
            };
        }
        if self.dying {
            return SqlBatchProgress::Die;
        }
        self.begin(context, statement)
    }

    fn begin(&mut self, context: &mut SqlExecutionContext<'_>, statement: SqlStatement) -> SqlBatchProgress {
        let now = context.world.clock;
        if let Some(session) = context.sessions.all.get_mut(&context.spid) {
            let command = run::command_name(&statement.kind).to_owned();
            session.running =
                Some(RunningSqlStatement { command, text: statement.text.clone(), since: now, until: None });
            session.last_batch = now;
        }
        match run::run(self, context, &statement) {
            Ok(SqlStatementResult::Answers(answers)) => self.complete_statement(context, answers),
            Ok(SqlStatementResult::Pending(pending)) => {
                self.pending = Some(pending);
                SqlBatchProgress::Again
            }
            Ok(SqlStatementResult::Entered) => SqlBatchProgress::Again,
            Err(error) => self.fail_statement(context, error),
        }
    }

    /// Returns the next statement, popping frames that have finished.
    fn next(&mut self, context: &mut SqlExecutionContext<'_>) -> Option<SqlStatement> {
        loop {
            let frame = self.frames.last_mut()?;
            if let Some(statement) = frame.statements.get(frame.at) {
                frame.at += 1;
                return Some(statement.clone());
            }
            let frame = self.frames.pop()?;
            if let SqlStackFrameKind::Procedure { outputs, into, database } = frame.kind {
                self.leave_procedure(context, outputs, into, database);
            }
        }
    }

    fn leave_procedure(
        &mut self,
        context: &mut SqlExecutionContext<'_>,
        outputs: Vec<String>,
        into: Option<String>,
        database: String,
    ) {
        let scope = self.scopes.pop().unwrap_or_default();
        for name in outputs {
            if let Some((_, value)) = scope.get(&name.to_lowercase()) {
                let outer = self.scopes.last_mut().and_then(|outer| outer.get_mut(&name.to_lowercase()));
                if let Some(outer) = outer {
                    outer.1 = value.clone();
                }
                self.answers.push(SqlResponsePart::Output(SqlRpcParameter {
                    name,
                    value: value.clone(),
                    output: true,
                }));
            }
        }
        if let Some(into) = into
            && let Some(variable) = self.variables_mut().get_mut(&into.to_lowercase())
        {
            variable.1 = SqlValue::Int(0);
        }
        if let Some(session) = context.sessions.all.get_mut(&context.spid)
            && session.database != database
        {
            set_current_database(context.world, context.instance, session, &database);
            self.answers.push(SqlResponsePart::Database(database));
        }
        self.answers.push(SqlResponsePart::ReturnStatus(0));
    }

    /// Starts an `sp_executesql` call with the given text and parameters.
    pub fn enter(
        &mut self,
        context: &SqlExecutionContext<'_>,
        text: &str,
        variables: SqlVariableScope,
        outputs: Vec<String>,
        into: Option<String>,
    ) -> Result<SqlStatementResult, SqlError> {
        let statements = parse::batch(text).map_err(|(error, _)| error)?;
        if self.scopes.len() > PROCEDURES_MAX {
            return Err(SqlError::unsupported("procedures nested more than 32 deep"));
        }
        let database = context.sessions.all[&context.spid].database.clone();
        self.scopes.push(variables);
        self.push(statements, SqlStackFrameKind::Procedure { outputs, into, database });
        Ok(SqlStatementResult::Entered)
    }

    pub fn enter_block(&mut self, statements: Vec<SqlStatement>) -> SqlStatementResult {
        self.push(statements, SqlStackFrameKind::Block);
        SqlStatementResult::Entered
    }

    pub fn variables_mut(&mut self) -> &mut SqlVariableScope {
        if self.scopes.is_empty() {
            self.scopes.push(SqlVariableScope::new());
        }
        self.scopes.last_mut().expect("a scope was just pushed")
    }

    pub fn reader<'a>(&'a self, context: &'a SqlExecutionContext<'_>) -> SqlQueryContext<'a> {
        SqlQueryContext {
            world: context.world,
            sessions: context.sessions,
            alive: context.alive,
            instance: context.instance,
            spid: context.spid,
            variables: self.scopes.last().expect("there is always a scope"),
        }
    }

    pub fn evaluate(
        &self,
        context: &SqlExecutionContext<'_>,
        expression: &super::syntax::SqlExpression,
    ) -> Result<SqlValue, SqlError> {
        self.reader(context).value(expression, &RowEvaluationScope::EMPTY)
    }

    pub fn assign(&mut self, name: &str, value: &SqlValue) -> Result<(), SqlError> {
        let variable = self.variables_mut().get_mut(&name.to_lowercase()).ok_or_else(|| SqlError::new(137, &[name]))?;
        variable.1 = cast(value, variable.0)?;
        Ok(())
    }

    pub fn declare(&mut self, name: &str, kind: SqlType, value: &SqlValue) -> Result<(), SqlError> {
        let value = cast(value, kind)?;
        self.variables_mut().insert(name.to_lowercase(), (kind, value));
        Ok(())
    }

    fn wait(&mut self, context: &mut SqlExecutionContext<'_>, pending: PendingSqlOperation) -> SqlBatchProgress {
        let now = context.world.clock;
        match pending {
            PendingSqlOperation::Until { at, answers } if now >= at => self.complete_statement(context, answers),
            PendingSqlOperation::Delayed { at, statement } if now >= at => self.begin(context, *statement),
            PendingSqlOperation::Until { at, .. } | PendingSqlOperation::Delayed { at, .. } => {
                self.pending = Some(pending);
                SqlBatchProgress::Wait { until: at }
            }
            PendingSqlOperation::Forever => {
                self.pending = Some(PendingSqlOperation::Forever);
                SqlBatchProgress::Wait { until: i64::MAX }
            }
            PendingSqlOperation::Commit { mut commits, answers } => {
                let mut lost = false;
                commits.retain(|commit| match context.world.acknowledged(context.instance, commit) {
                    CommitAckStatus::Yes => false,
                    CommitAckStatus::NotYet => true,
                    CommitAckStatus::Never => {
                        lost = true;
                        false
                    }
                });
                if lost {
                    self.answers.push(SqlResponsePart::Disconnect);
                    self.end(context);
                    return SqlBatchProgress::Finished;
                }
                if commits.is_empty() {
                    return self.complete_statement(context, answers);
                }
                self.pending = Some(PendingSqlOperation::Commit { commits, answers });
                SqlBatchProgress::Wait { until: now + 10 }
            }
            PendingSqlOperation::Backup(job) if now >= job.until => match job.finish(context) {
                Ok(answers) => self.complete_statement(context, answers),
                Err(error) => self.fail_statement(context, error),
            },
            PendingSqlOperation::Restore(job) if now >= job.until => match job.finish(context) {
                Ok(answers) => self.complete_statement(context, answers),
                Err(error) => self.fail_statement(context, error),
            },
            PendingSqlOperation::Backup(_) | PendingSqlOperation::Restore(_) => {
                let until = match &pending {
                    PendingSqlOperation::Backup(job) => job.until,
                    PendingSqlOperation::Restore(job) => job.until,
                    _ => now,
                };
                if let Some(running) =
                    context.sessions.all.get_mut(&context.spid).and_then(|session| session.running.as_mut())
                {
                    running.until = Some(until);
                }
                self.pending = Some(pending);
                SqlBatchProgress::Wait { until }
            }
        }
    }
}

/// Changes a session's current database.
pub fn set_current_database(world: &SimulationState, instance: &str, session: &mut SqlClientSession, database: &str) {
    if let Some(found) = world.database(instance, database) {
        session.database.clone_from(&found.name);
        session.epoch = found.epoch;
    }
}
