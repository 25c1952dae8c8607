//! The T-SQL syntax tree. It contains only constructs that the simulator can evaluate, so unsupported syntax fails at
//! parse time.

use crate::interface::{SqlType, SqlValue};
use crate::world::configure::{AvailabilityGroupOption, AvailabilityReplicaOption};
use crate::world::database::DatabaseRecoveryModel;
use crate::world::group::AvailabilityGroupClusterType;
use crate::world::lifecycle::AvailabilityGroupDefinition;
use crate::world::log::TableColumn;

#[derive(Debug, Clone, PartialEq)]
pub struct SqlStatement {
    pub kind: SqlStatementKind,
    pub line: i32,
    /// The statement's SQL text. It is written to the statement log, and searched for the text patterns of injected
    /// faults.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SqlStatementKind {
    Select(SelectQuery),
    Insert(InsertStatement),
    Update {
        table: Vec<String>,
        assignments: Vec<(String, SqlExpression)>,
        filter: Option<SqlExpression>,
    },
    Delete {
        table: Vec<String>,
        filter: Option<SqlExpression>,
    },
    CreateTable {
        table: Vec<String>,
        columns: Vec<TableColumn>,
    },
    DropTable {
        table: Vec<String>,
        if_exists: bool,
    },
    CreateDatabase(String),
    DropDatabase {
        names: Vec<String>,
        if_exists: bool,
    },
    Use(String),
    /// A session option such as `SET NOCOUNT ON`.
    SetOption {
        name: String,
        value: String,
    },
    Declare(Vec<(String, SqlType, Option<SqlExpression>)>),
    Assign {
        variable: String,
        value: SqlExpression,
    },
    WaitFor {
        ms: i64,
    },
    If {
        condition: SqlExpression,
        then: Box<SqlStatement>,
        otherwise: Option<Box<SqlStatement>>,
    },
    Block(Vec<SqlStatement>),
    BeginTransaction,
    Commit,
    Rollback,
    Kill {
        spid: i64,
        status_only: bool,
    },
    Execute(SqlExecuteStatement),
    AlterGroup {
        group: String,
        action: AlterAvailabilityGroupAction,
    },
    CreateGroup(AvailabilityGroupDefinition),
    DropGroup(String),
    AlterDatabase {
        database: String,
        action: AlterDatabaseAction,
    },
    Backup(BackupStatement),
    Restore(RestoreStatement),
    ChangeOwner {
        database: String,
        login: String,
    },
    Empty,
}

#[derive(Debug, Clone, PartialEq)]
pub struct InsertStatement {
    pub table: Vec<String>,
    pub columns: Vec<String>,
    pub source: SqlInsertSource,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SqlInsertSource {
    Rows(Vec<Vec<SqlExpression>>),
    Query(Box<SelectQuery>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct SqlExecuteStatement {
    pub into: Option<String>,
    pub procedure: Vec<String>,
    pub arguments: Vec<StoredProcedureArgument>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StoredProcedureArgument {
    /// The parameter name, including the leading `@`. Empty for a positional argument.
    pub name: String,
    pub value: SqlExpression,
    pub output: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum AlterAvailabilityGroupAction {
    FailOver,
    Force,
    RoleSecondary,
    Offline,
    Modify { replica: String, options: Vec<AvailabilityReplicaOption> },
    Set(Vec<AvailabilityGroupOption>),
    AddDatabases(Vec<String>),
    RemoveDatabases(Vec<String>),
    Join(AvailabilityGroupClusterType),
}

#[derive(Debug, Clone, PartialEq)]
pub enum AlterDatabaseAction {
    Suspend,
    Resume,
    Join(String),
    Leave,
    Access { access: crate::world::database::DatabaseUserAccessMode, rollback: bool },
    Recovery(DatabaseRecoveryModel),
    ReadOnly(bool),
    Online(bool),
}

#[derive(Debug, Clone, PartialEq)]
pub struct BackupStatement {
    pub database: SqlNameOrVariable,
    pub log: bool,
    pub device: SqlExpression,
    pub copy_only: bool,
    pub no_recovery: bool,
    pub standby: Option<String>,
    pub init: bool,
    pub name: Option<String>,
}

/// A literal name, or a variable that contains the name.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlNameOrVariable {
    Plain(String),
    Variable(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct RestoreStatement {
    pub kind: RestoreStatementKind,
    pub database: Option<SqlNameOrVariable>,
    pub device: Option<SqlExpression>,
    pub file: Option<i64>,
    pub recovery: RestoreRecoveryOption,
    pub replace: bool,
    /// The MOVE clauses: logical file name and target path.
    pub moves: Vec<(String, SqlExpression)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreStatementKind {
    Database,
    Log,
    HeaderOnly,
    FileListOnly,
    VerifyOnly,
}

#[derive(Debug, Clone, PartialEq)]
pub enum RestoreRecoveryOption {
    Recovery,
    NoRecovery,
    Standby(SqlExpression),
}

#[derive(Debug, Clone, PartialEq)]
pub struct SelectQuery {
    pub body: SelectQueryBody,
    pub order: Vec<(SqlExpression, bool)>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SelectQueryBody {
    Select(Box<SelectClause>),
    Union { left: Box<SelectQueryBody>, right: Box<SelectQueryBody>, all: bool },
    Nested(Box<SelectQuery>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct SelectClause {
    pub distinct: bool,
    pub top: Option<SqlExpression>,
    pub items: Vec<SelectListItem>,
    pub from: Option<FromClauseSource>,
    pub filter: Option<SqlExpression>,
    pub group: Vec<SqlExpression>,
    pub having: Option<SqlExpression>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SelectListItem {
    All(Option<String>),
    Expression { value: SqlExpression, alias: Option<String> },
    Assign { variable: String, value: SqlExpression },
}

#[derive(Debug, Clone, PartialEq)]
pub enum FromClauseSource {
    Object { name: Vec<String>, alias: Option<String> },
    Derived { query: Box<SelectQuery>, alias: String, columns: Vec<String> },
    Join { kind: SqlJoinKind, left: Box<FromClauseSource>, right: Box<FromClauseSource>, on: Option<SqlExpression> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlJoinKind {
    Inner,
    Left,
    Cross,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SqlExpression {
    Literal(SqlValue, SqlType),
    Column {
        table: Option<String>,
        name: String,
    },
    Variable(String),
    Global(String),
    Negate(Box<SqlExpression>),
    Not(Box<SqlExpression>),
    Binary {
        operator: SqlBinaryOperator,
        left: Box<SqlExpression>,
        right: Box<SqlExpression>,
    },
    IsNull {
        value: Box<SqlExpression>,
        negated: bool,
    },
    In {
        value: Box<SqlExpression>,
        list: Vec<SqlExpression>,
        negated: bool,
    },
    InQuery {
        value: Box<SqlExpression>,
        query: Box<SelectQuery>,
        negated: bool,
    },
    Like {
        value: Box<SqlExpression>,
        pattern: Box<SqlExpression>,
        escape: Option<char>,
        negated: bool,
    },
    Case {
        operand: Option<Box<SqlExpression>>,
        whens: Vec<(SqlExpression, SqlExpression)>,
        otherwise: Option<Box<SqlExpression>>,
    },
    Cast {
        value: Box<SqlExpression>,
        kind: SqlType,
        style: Option<Box<SqlExpression>>,
    },
    Call {
        name: Vec<String>,
        arguments: Vec<SqlExpression>,
        distinct: bool,
    },
    /// The aggregate expression `COUNT(*)`.
    CountAll,
    Exists(Box<SelectQuery>),
    Scalar(Box<SelectQuery>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlBinaryOperator {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    BitAnd,
    BitOr,
    And,
    Or,
}
