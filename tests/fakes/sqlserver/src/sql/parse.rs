//! The T-SQL parser.
//!
//! It is hand-written for two reasons. Batches mix queries and administrative statements without a separator. Also, the
//! parser must reject clauses that the simulator does not evaluate, because they would silently give wrong results.
//!
//! No input makes the parser panic or recurse deeper than `DEPTH_MAX`.

mod expression;
mod query;
mod statement;
mod definition;
mod admin;
mod backup;

use super::syntax::{SqlStatement, SqlStatementKind};
use super::token::{SqlToken, SqlTokenKind, tokens};
use crate::world::SqlError;

const DEPTH_MAX: usize = 40;
/// The maximum number of operators in one statement. It limits the depth of the syntax tree, which grows by one level
/// per operator in an expression such as `a + b + c`.
const OPERATORS_MAX: usize = 300;

pub struct SqlParser<'a> {
    text: &'a str,
    tokens: Vec<SqlToken>,
    at: usize,
    depth: usize,
    /// Number of operators, joins and unions in the current statement.
    operator_count: usize,
}

/// Parses all statements of a batch. As in SQL Server, a syntax error in any of them means that none runs.
pub fn batch(text: &str) -> Result<Vec<SqlStatement>, (SqlError, i32)> {
    let mut parser =
        SqlParser { text, tokens: tokens(text).map_err(|error| (error, 1))?, at: 0, depth: 0, operator_count: 0 };
    let mut statements = Vec::new();
    // A batch may start with a procedure name, without EXEC.
    if let Some(call) = parser.bare_call().map_err(|error| (error, parser.line()))? {
        statements.push(call);
    }
    while !parser.is_end() {
        let statement = parser.statement().map_err(|error| (error, parser.line()))?;
        if statement.kind != SqlStatementKind::Empty {
            statements.push(statement);
        }
    }
    Ok(statements)
}

/// Parses the parameter declarations of `sp_executesql`: `@P1 nvarchar(4000), @P2 int OUTPUT`.
pub fn declarations(text: &str) -> Result<Vec<(String, crate::interface::SqlType, bool)>, SqlError> {
    let mut parser = SqlParser { text, tokens: tokens(text)?, at: 0, depth: 0, operator_count: 0 };
    if parser.is_end() {
        return Ok(Vec::new());
    }
    let all = parser.list(|parser| {
        let SqlTokenKind::Variable(name) = parser.next() else { return Err(SqlError::syntax("@params")) };
        parser.eat_keyword("AS");
        let kind = parser.type_name()?;
        let output = parser.eat_keyword("OUTPUT") || parser.eat_keyword("OUT");
        Ok((name, kind, output))
    })?;
    if parser.is_end() { Ok(all) } else { Err(parser.unexpected()) }
}

impl SqlParser<'_> {
    fn peek(&self) -> &SqlTokenKind {
        &self.tokens[self.at.min(self.tokens.len() - 1)].kind
    }

    fn peek_at(&self, ahead: usize) -> &SqlTokenKind {
        &self.tokens[(self.at + ahead).min(self.tokens.len() - 1)].kind
    }

    fn line(&self) -> i32 {
        self.tokens[self.at.min(self.tokens.len() - 1)].line
    }

    fn next(&mut self) -> SqlTokenKind {
        let kind = self.peek().clone();
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        kind
    }

    fn is_end(&self) -> bool {
        *self.peek() == SqlTokenKind::End
    }

    fn word_at(&self, ahead: usize, word: &str) -> bool {
        matches!(self.peek_at(ahead), SqlTokenKind::Word(found) if found.eq_ignore_ascii_case(word))
    }

    fn is_word(&self, word: &str) -> bool {
        self.word_at(0, word)
    }

    fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is_word(word))
    }

    /// Consumes the next token if it is this keyword.
    fn eat_keyword(&mut self, word: &str) -> bool {
        let matched = self.is_word(word);
        if matched {
            self.at += 1;
        }
        matched
    }

    /// Consumes a sequence of keywords if all of them match.
    fn eat_keywords(&mut self, words: &[&str]) -> bool {
        let matched = words.iter().enumerate().all(|(ahead, word)| self.word_at(ahead, word));
        if matched {
            self.at += words.len();
        }
        matched
    }

    fn expect(&mut self, word: &str) -> Result<(), SqlError> {
        if self.eat_keyword(word) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn is_symbol(&self, sign: &str) -> bool {
        matches!(self.peek(), SqlTokenKind::Symbol(found) if *found == sign)
    }

    fn eat_symbol(&mut self, sign: &str) -> bool {
        let matched = self.is_symbol(sign);
        if matched {
            self.at += 1;
        }
        matched
    }

    fn expect_symbol(&mut self, sign: &str) -> Result<(), SqlError> {
        if self.eat_symbol(sign) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn unexpected(&self) -> SqlError {
        SqlError::syntax(&match self.peek() {
            SqlTokenKind::Word(word)
            | SqlTokenKind::Quoted(word)
            | SqlTokenKind::Variable(word)
            | SqlTokenKind::Global(word)
            | SqlTokenKind::Number(word) => word.clone(),
            SqlTokenKind::Text { value, .. } => value.clone(),
            SqlTokenKind::Binary(_) => "0x".to_owned(),
            SqlTokenKind::Symbol(sign) => (*sign).to_owned(),
            SqlTokenKind::End => {
                let last = self.tokens.iter().rev().nth(1);
                last.map_or_else(String::new, |token| self.text[token.start..token.end].to_owned())
            }
        })
    }

    /// Parses a bare or quoted identifier.
    fn name(&mut self) -> Result<String, SqlError> {
        match self.peek() {
            SqlTokenKind::Word(name) | SqlTokenKind::Quoted(name) => {
                let name = name.clone();
                self.at += 1;
                Ok(name)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// Parses a multi-part name such as `a.b.c` or `db..table`.
    fn multipart_name(&mut self) -> Result<Vec<String>, SqlError> {
        let mut parts = vec![self.name()?];
        while self.eat_symbol(".") {
            if self.is_symbol(".") {
                parts.push(String::new());
            } else {
                parts.push(self.name()?);
            }
        }
        Ok(parts)
    }

    /// Parses a string literal: `'text'` or `N'text'`.
    fn text(&mut self) -> Result<String, SqlError> {
        match self.next() {
            SqlTokenKind::Text { value, .. } => Ok(value),
            _ => {
                self.at -= 1;
                Err(self.unexpected())
            }
        }
    }

    fn integer(&mut self) -> Result<i64, SqlError> {
        match self.peek() {
            SqlTokenKind::Number(digits) => {
                let number = digits.parse().map_err(|_| self.unexpected())?;
                self.at += 1;
                Ok(number)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// Calls `parse` one nesting level deeper. Fails if the depth would exceed `DEPTH_MAX`. Only machine-generated SQL
    /// is nested that deeply.
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, SqlError>) -> Result<T, SqlError> {
        if self.depth >= DEPTH_MAX {
            return Err(SqlError::unsupported("this many levels of nesting"));
        }
        self.depth += 1;
        let result = parse(self);
        self.depth -= 1;
        result
    }

    /// Counts an operator in the current statement, and fails if the statement has more than `OPERATORS_MAX`.
    fn count_operator(&mut self) -> Result<(), SqlError> {
        self.operator_count += 1;
        if self.operator_count > OPERATORS_MAX {
            return Err(SqlError::unsupported("this many operators in one statement"));
        }
        Ok(())
    }

    fn list<T>(&mut self, mut parse: impl FnMut(&mut Self) -> Result<T, SqlError>) -> Result<Vec<T>, SqlError> {
        let mut all = vec![parse(self)?];
        while self.eat_symbol(",") {
            all.push(parse(self)?);
        }
        Ok(all)
    }
}
