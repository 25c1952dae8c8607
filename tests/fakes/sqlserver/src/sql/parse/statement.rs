//! Parses DML, variable, control-flow and transaction statements.

use super::SqlParser;
use crate::interface::{SqlType, SqlValue};
use crate::sql::syntax::{
    InsertStatement, SqlExecuteStatement, SqlExpression, SqlInsertSource, SqlStatement, SqlStatementKind,
    StoredProcedureArgument,
};
use crate::sql::token::SqlTokenKind;
use crate::world::SqlError;

const STATEMENT_KEYWORDS: &[&str] = &[
    "select",
    "insert",
    "update",
    "delete",
    "create",
    "drop",
    "alter",
    "use",
    "set",
    "declare",
    "print",
    "raiserror",
    "throw",
    "waitfor",
    "if",
    "while",
    "begin",
    "commit",
    "rollback",
    "save",
    "kill",
    "exec",
    "execute",
    "backup",
    "restore",
    "checkpoint",
    "return",
    "truncate",
    "with",
    "go",
    "end",
    "else",
];

pub(super) fn begins_statement(word: &str) -> bool {
    STATEMENT_KEYWORDS.contains(&word.to_lowercase().as_str())
}

impl SqlParser<'_> {
    pub(super) fn statement(&mut self) -> Result<SqlStatement, SqlError> {
        self.nested(|parser| {
            let (start, line) = (parser.tokens[parser.at].start, parser.line());
            if parser.depth == 1 {
                parser.operator_count = 0;
            }
            let kind = parser.statement_kind()?;
            let end = parser.tokens[parser.at.saturating_sub(1)].end.max(start);
            while parser.eat_symbol(";") {}
            Ok(SqlStatement { kind, line, text: parser.text[start..end].trim_end_matches([';', ' ']).to_owned() })
        })
    }

    /// Parses a procedure call without EXEC, such as `sp_who2`, at the start of a batch.
    pub(super) fn bare_call(&mut self) -> Result<Option<SqlStatement>, SqlError> {
        let named = match self.peek() {
            SqlTokenKind::Word(word) => {
                let lower = word.to_lowercase();
                lower.starts_with("sp_")
                    || lower.starts_with("xp_")
                    || matches!(lower.as_str(), "master" | "msdb" | "sys")
            }
            _ => false,
        };
        if !named {
            return Ok(None);
        }
        let (start, line) = (self.tokens[self.at].start, self.line());
        let kind = self.call(None)?;
        let end = self.tokens[self.at.saturating_sub(1)].end;
        while self.eat_symbol(";") {}
        Ok(Some(SqlStatement { kind, line, text: self.text[start..end].to_owned() }))
    }

    fn statement_kind(&mut self) -> Result<SqlStatementKind, SqlError> {
        if self.eat_symbol(";") {
            return Ok(SqlStatementKind::Empty);
        }
        let SqlTokenKind::Word(word) = self.peek().clone() else {
            if self.is_symbol("(") {
                return Ok(SqlStatementKind::Select(self.query()?));
            }
            return Err(self.unexpected());
        };
        match word.to_lowercase().as_str() {
            "select" => Ok(SqlStatementKind::Select(self.query()?)),
            "insert" => self.insert(),
            "update" => self.update(),
            "delete" => self.delete(),
            "create" => self.create(),
            "drop" => self.drop(),
            "use" => {
                self.at += 1;
                Ok(SqlStatementKind::Use(self.name()?))
            }
            "set" => self.set(),
            "declare" => self.declare(),
            "waitfor" => self.wait(),
            "if" => {
                self.at += 1;
                let condition = self.expression()?;
                let then = Box::new(self.statement()?);
                let otherwise = if self.eat_keyword("ELSE") { Some(Box::new(self.statement()?)) } else { None };
                Ok(SqlStatementKind::If { condition, then, otherwise })
            }
            "begin" => self.begin(),
            "commit" => {
                self.at += 1;
                self.transaction_name();
                Ok(SqlStatementKind::Commit)
            }
            "rollback" => {
                self.at += 1;
                self.transaction_name();
                Ok(SqlStatementKind::Rollback)
            }
            "kill" => self.kill(),
            "exec" | "execute" => {
                self.at += 1;
                let into = match self.peek().clone() {
                    SqlTokenKind::Variable(name) if matches!(self.peek_at(1), SqlTokenKind::Symbol("=")) => {
                        self.at += 2;
                        Some(name)
                    }
                    _ => None,
                };
                self.call(into)
            }
            "alter" => self.alter(),
            "backup" => self.backup(),
            "restore" => self.restore(),
            _ => Err(self.unexpected()),
        }
    }

    fn transaction_name(&mut self) {
        if self.eat_keyword("TRAN") || self.eat_keyword("TRANSACTION") || self.eat_keyword("WORK") {
            let named = match self.peek() {
                SqlTokenKind::Word(word) => !begins_statement(word),
                SqlTokenKind::Quoted(_) | SqlTokenKind::Variable(_) => true,
                _ => false,
            };
            if named {
                self.at += 1;
            }
        }
    }

    fn begin(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        if self.is_any(&["TRAN", "TRANSACTION"]) {
            self.transaction_name();
            return Ok(SqlStatementKind::BeginTransaction);
        }
        let body = self.statements()?;
        self.expect("END")?;
        Ok(SqlStatementKind::Block(body))
    }

    fn statements(&mut self) -> Result<Vec<SqlStatement>, SqlError> {
        let mut all = Vec::new();
        while !self.is_word("END") && !self.is_end() {
            let statement = self.statement()?;
            if statement.kind != SqlStatementKind::Empty {
                all.push(statement);
            }
        }
        Ok(all)
    }

    fn insert(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        self.eat_keyword("INTO");
        let table = self.multipart_name()?;
        let mut columns = Vec::new();
        if self.is_symbol("(")
            && !matches!(self.peek_at(1), SqlTokenKind::Word(word) if word.eq_ignore_ascii_case("select"))
        {
            self.at += 1;
            columns = self.list(SqlParser::name)?;
            self.expect_symbol(")")?;
        }
        let source = if self.eat_keyword("VALUES") {
            SqlInsertSource::Rows(self.list(SqlParser::value_row)?)
        } else {
            SqlInsertSource::Query(Box::new(self.query()?))
        };
        Ok(SqlStatementKind::Insert(InsertStatement { table, columns, source }))
    }

    fn update(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        let table = self.multipart_name()?;
        self.expect("SET")?;
        let assignments = self.list(|parser| {
            let column = parser.multipart_name()?.pop().unwrap_or_default();
            parser.expect_symbol("=")?;
            Ok((column, parser.expression()?))
        })?;
        let filter = if self.eat_keyword("WHERE") { Some(self.expression()?) } else { None };
        Ok(SqlStatementKind::Update { table, assignments, filter })
    }

    fn delete(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        self.eat_keyword("FROM");
        let table = self.multipart_name()?;
        let filter = if self.eat_keyword("WHERE") { Some(self.expression()?) } else { None };
        Ok(SqlStatementKind::Delete { table, filter })
    }

    fn set(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        if let SqlTokenKind::Variable(variable) = self.peek().clone() {
            self.at += 1;
            self.expect_symbol("=")?;
            return Ok(SqlStatementKind::Assign { variable, value: self.expression()? });
        }
        if self.eat_keywords(&["TRANSACTION", "ISOLATION", "LEVEL"]) {
            let mut words = vec![self.name()?];
            while self.is_any(&["COMMITTED", "UNCOMMITTED", "READ"]) {
                words.push(self.name()?);
            }
            return Ok(SqlStatementKind::SetOption {
                name: "TRANSACTION ISOLATION LEVEL".into(),
                value: words.join(" ").to_uppercase(),
            });
        }
        let mut names = vec![self.name()?.to_uppercase()];
        // One SET statement may list several options, as in `SET ANSI_NULLS, QUOTED_IDENTIFIER ON`.
        while self.eat_symbol(",") {
            names.push(self.name()?.to_uppercase());
        }
        let value = match self.next() {
            SqlTokenKind::Word(word) | SqlTokenKind::Quoted(word) | SqlTokenKind::Number(word) => word,
            SqlTokenKind::Text { value, .. } => value,
            SqlTokenKind::Symbol("-") => format!("-{}", self.integer()?),
            _ => {
                self.at -= 1;
                return Err(self.unexpected());
            }
        };
        Ok(SqlStatementKind::SetOption { name: names.join(","), value: value.to_uppercase() })
    }

    fn declare(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        let all = self.list(|parser| {
            let SqlTokenKind::Variable(name) = parser.next() else {
                parser.at -= 1;
                return Err(parser.unexpected());
            };
            parser.eat_keyword("AS");
            let kind = parser.type_name()?;
            let value = if parser.eat_symbol("=") { Some(parser.expression()?) } else { None };
            Ok((name, kind, value))
        })?;
        Ok(SqlStatementKind::Declare(all))
    }

    fn wait(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        self.expect("DELAY")?;
        let text = self.text()?;
        let mut seconds = 0.0;
        for part in text.split(':') {
            let part: f64 = part.parse().map_err(|_| SqlError::syntax(&text))?;
            seconds = seconds * 60.0 + part;
        }
        // A WAITFOR delay is limited to one day.
        Ok(SqlStatementKind::WaitFor { ms: (seconds.clamp(0.0, 86_400.0) * 1000.0) as i64 })
    }

    fn kill(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        let negative = self.eat_symbol("-");
        let number = self.integer()?;
        let status_only = self.eat_keywords(&["WITH", "STATUSONLY"]);
        Ok(SqlStatementKind::Kill { spid: if negative { -number } else { number }, status_only })
    }

    fn call(&mut self, into: Option<String>) -> Result<SqlStatementKind, SqlError> {
        // Parse dynamic SQL of the form `EXEC (N'statement')`.
        if self.eat_symbol("(") {
            let value = self.expression()?;
            self.expect_symbol(")")?;
            let statement = StoredProcedureArgument { name: "@stmt".into(), value, output: false };
            return Ok(SqlStatementKind::Execute(SqlExecuteStatement {
                into,
                procedure: vec!["sp_executesql".into()],
                arguments: vec![statement],
            }));
        }
        let procedure = self.multipart_name()?;
        let mut arguments = Vec::new();
        let more = match self.peek() {
            SqlTokenKind::Symbol(";") | SqlTokenKind::End => false,
            SqlTokenKind::Word(word) => !begins_statement(word) || word.eq_ignore_ascii_case("null"),
            SqlTokenKind::Symbol(sign) => *sign == "-",
            _ => true,
        };
        if more {
            arguments = self.list(SqlParser::argument)?;
        }
        Ok(SqlStatementKind::Execute(SqlExecuteStatement { into, procedure, arguments }))
    }

    fn argument(&mut self) -> Result<StoredProcedureArgument, SqlError> {
        let mut name = String::new();
        if let SqlTokenKind::Variable(found) = self.peek().clone()
            && matches!(self.peek_at(1), SqlTokenKind::Symbol("="))
        {
            name = found;
            self.at += 2;
        }
        // A bare identifier is passed as a string: `EXEC sp_delete_log_shipping_secondary_database mgc`.
        let value = match self.peek().clone() {
            SqlTokenKind::Word(word) if !word.eq_ignore_ascii_case("null") => {
                self.at += 1;
                let length = u16::try_from(word.chars().count()).unwrap_or(4000);
                SqlExpression::Literal(SqlValue::Text(word), SqlType::NVarChar { length })
            }
            SqlTokenKind::Quoted(word) => {
                self.at += 1;
                let length = u16::try_from(word.chars().count()).unwrap_or(4000);
                SqlExpression::Literal(SqlValue::Text(word), SqlType::NVarChar { length })
            }
            _ => self.sum()?,
        };
        let output = self.eat_keyword("OUTPUT") || self.eat_keyword("OUT");
        Ok(StoredProcedureArgument { name, value, output })
    }
}
