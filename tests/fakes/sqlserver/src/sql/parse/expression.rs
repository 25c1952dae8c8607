//! Parses expressions by operator precedence.

use super::SqlParser;
use crate::interface::{SqlType, SqlValue};
use crate::sql::syntax::{SqlBinaryOperator, SqlExpression};
use crate::sql::token::SqlTokenKind;
use crate::world::SqlError;

/// Reserved words, which end an expression and cannot be column names.
const RESERVED: &[&str] = &[
    "from",
    "where",
    "group",
    "having",
    "order",
    "union",
    "on",
    "join",
    "inner",
    "left",
    "right",
    "full",
    "cross",
    "outer",
    "as",
    "and",
    "or",
    "then",
    "else",
    "end",
    "when",
    "select",
    "insert",
    "update",
    "delete",
    "set",
    "use",
    "if",
    "begin",
    "commit",
    "rollback",
    "declare",
    "print",
    "raiserror",
    "exec",
    "execute",
    "alter",
    "create",
    "drop",
    "kill",
    "backup",
    "restore",
    "waitfor",
    "with",
    "in",
    "like",
    "between",
    "is",
    "not",
    "null",
    "into",
    "values",
    "case",
    "for",
    "option",
    "while",
    "return",
    "throw",
    "truncate",
    "save",
    "top",
    "distinct",
    "except",
    "intersect",
    "fetch",
    "offset",
    "go",
];

pub(super) fn is_reserved(word: &str) -> bool {
    RESERVED.contains(&word.to_lowercase().as_str())
}

impl SqlParser<'_> {
    pub(super) fn expression(&mut self) -> Result<SqlExpression, SqlError> {
        self.nested(|parser| parser.disjunction())
    }

    fn disjunction(&mut self) -> Result<SqlExpression, SqlError> {
        let mut left = self.conjunction()?;
        while self.eat_keyword("OR") {
            self.count_operator()?;
            left = binary(SqlBinaryOperator::Or, left, self.conjunction()?);
        }
        Ok(left)
    }

    fn conjunction(&mut self) -> Result<SqlExpression, SqlError> {
        let mut left = self.negation()?;
        while self.eat_keyword("AND") {
            self.count_operator()?;
            left = binary(SqlBinaryOperator::And, left, self.negation()?);
        }
        Ok(left)
    }

    fn negation(&mut self) -> Result<SqlExpression, SqlError> {
        if self.eat_keyword("NOT") {
            return Ok(SqlExpression::Not(Box::new(self.nested(SqlParser::negation)?)));
        }
        self.comparison()
    }

    fn comparison(&mut self) -> Result<SqlExpression, SqlError> {
        let left = self.sum()?;
        let signs = [
            ("=", SqlBinaryOperator::Equal),
            ("<>", SqlBinaryOperator::Unequal),
            ("!=", SqlBinaryOperator::Unequal),
            ("<=", SqlBinaryOperator::LessOrEqual),
            (">=", SqlBinaryOperator::GreaterOrEqual),
            ("!<", SqlBinaryOperator::GreaterOrEqual),
            ("!>", SqlBinaryOperator::LessOrEqual),
            ("<", SqlBinaryOperator::Less),
            (">", SqlBinaryOperator::Greater),
        ];
        if let Some((_, sign)) = signs.iter().find(|(text, _)| self.is_symbol(text)) {
            self.at += 1;
            return Ok(binary(*sign, left, self.sum()?));
        }
        if self.eat_keyword("IS") {
            let negated = self.eat_keyword("NOT");
            self.expect("NULL")?;
            return Ok(SqlExpression::IsNull { value: Box::new(left), negated });
        }
        let negated = self.is_word("NOT") && (1..2).any(|at| ["IN", "LIKE"].iter().any(|word| self.word_at(at, word)));
        if negated {
            self.at += 1;
        }
        let value = Box::new(left);
        if self.eat_keyword("IN") {
            self.expect_symbol("(")?;
            if self.is_word("SELECT") {
                let query = Box::new(self.query()?);
                self.expect_symbol(")")?;
                return Ok(SqlExpression::InQuery { value, query, negated });
            }
            let list = self.list(SqlParser::expression)?;
            self.expect_symbol(")")?;
            return Ok(SqlExpression::In { value, list, negated });
        }
        if self.eat_keyword("LIKE") {
            let pattern = Box::new(self.sum()?);
            let escape = if self.eat_keyword("ESCAPE") { self.text()?.chars().next() } else { None };
            return Ok(SqlExpression::Like { value, pattern, escape, negated });
        }
        Ok(*value)
    }

    pub(super) fn sum(&mut self) -> Result<SqlExpression, SqlError> {
        let mut left = self.product()?;
        loop {
            let sign = match self.peek() {
                SqlTokenKind::Symbol("+") => SqlBinaryOperator::Add,
                SqlTokenKind::Symbol("-") => SqlBinaryOperator::Subtract,
                SqlTokenKind::Symbol("&") => SqlBinaryOperator::BitAnd,
                SqlTokenKind::Symbol("|") => SqlBinaryOperator::BitOr,
                _ => return Ok(left),
            };
            self.at += 1;
            self.count_operator()?;
            left = binary(sign, left, self.product()?);
        }
    }

    fn product(&mut self) -> Result<SqlExpression, SqlError> {
        let mut left = self.unary()?;
        loop {
            let sign = match self.peek() {
                SqlTokenKind::Symbol("*") => SqlBinaryOperator::Multiply,
                SqlTokenKind::Symbol("/") => SqlBinaryOperator::Divide,
                SqlTokenKind::Symbol("%") => SqlBinaryOperator::Modulo,
                _ => return Ok(left),
            };
            self.at += 1;
            self.count_operator()?;
            left = binary(sign, left, self.unary()?);
        }
    }

    fn unary(&mut self) -> Result<SqlExpression, SqlError> {
        if self.eat_symbol("-") {
            return Ok(SqlExpression::Negate(Box::new(self.nested(SqlParser::unary)?)));
        }
        if self.eat_symbol("+") {
            return self.nested(SqlParser::unary);
        }
        self.primary()
    }

    fn primary(&mut self) -> Result<SqlExpression, SqlError> {
        match self.peek().clone() {
            SqlTokenKind::Number(digits) => {
                self.at += 1;
                number(&digits).ok_or_else(|| SqlError::syntax(&digits))
            }
            SqlTokenKind::Text { value, national } => {
                self.at += 1;
                let length = u16::try_from(value.chars().count().clamp(1, 4000)).unwrap_or(4000);
                let kind = if national { SqlType::NVarChar { length } } else { SqlType::VarChar { length } };
                Ok(SqlExpression::Literal(SqlValue::Text(value), kind))
            }
            SqlTokenKind::Binary(bytes) => {
                self.at += 1;
                let length = u16::try_from(bytes.len().clamp(1, 8000)).unwrap_or(8000);
                Ok(SqlExpression::Literal(SqlValue::Binary(bytes), SqlType::VarBinary { length }))
            }
            SqlTokenKind::Variable(name) => {
                self.at += 1;
                Ok(SqlExpression::Variable(name))
            }
            SqlTokenKind::Global(name) => {
                self.at += 1;
                Ok(SqlExpression::Global(name))
            }
            SqlTokenKind::Symbol("(") => {
                self.at += 1;
                let inner = if self.is_word("SELECT") {
                    SqlExpression::Scalar(Box::new(self.query()?))
                } else {
                    self.expression()?
                };
                self.expect_symbol(")")?;
                Ok(inner)
            }
            SqlTokenKind::Word(word) => self.keyword_or_identifier(&word),
            SqlTokenKind::Quoted(_) => self.column_or_call(),
            SqlTokenKind::Symbol(_) | SqlTokenKind::End => Err(self.unexpected()),
        }
    }

    fn keyword_or_identifier(&mut self, word: &str) -> Result<SqlExpression, SqlError> {
        let lower = word.to_lowercase();
        let called = matches!(self.peek_at(1), SqlTokenKind::Symbol("("));
        match lower.as_str() {
            "null" => {
                self.at += 1;
                Ok(SqlExpression::Literal(SqlValue::Null, SqlType::Int))
            }
            "case" => self.case(),
            "exists" if called => {
                self.at += 2;
                let query = self.query()?;
                self.expect_symbol(")")?;
                Ok(SqlExpression::Exists(Box::new(query)))
            }
            "cast" if called => {
                self.at += 2;
                let value = Box::new(self.expression()?);
                self.expect("AS")?;
                let kind = self.type_name()?;
                self.expect_symbol(")")?;
                Ok(SqlExpression::Cast { value, kind, style: None })
            }
            "convert" if called => {
                self.at += 2;
                let kind = self.type_name()?;
                self.expect_symbol(",")?;
                let value = Box::new(self.expression()?);
                let style = if self.eat_symbol(",") { Some(Box::new(self.expression()?)) } else { None };
                self.expect_symbol(")")?;
                Ok(SqlExpression::Cast { value, kind, style })
            }
            "count" if called && matches!(self.peek_at(2), SqlTokenKind::Symbol("*")) => {
                self.at += 3;
                self.expect_symbol(")")?;
                Ok(SqlExpression::CountAll)
            }
            // LEFT is a function as well as a join keyword.
            "left" if called => self.column_or_call(),
            _ if is_reserved(&lower) => Err(self.unexpected()),
            _ => self.column_or_call(),
        }
    }

    fn case(&mut self) -> Result<SqlExpression, SqlError> {
        self.at += 1;
        let operand = if self.is_word("WHEN") { None } else { Some(Box::new(self.expression()?)) };
        let mut whens = Vec::new();
        while self.eat_keyword("WHEN") {
            let when = self.expression()?;
            self.expect("THEN")?;
            whens.push((when, self.expression()?));
        }
        if whens.is_empty() {
            return Err(self.unexpected());
        }
        let otherwise = if self.eat_keyword("ELSE") { Some(Box::new(self.expression()?)) } else { None };
        self.expect("END")?;
        Ok(SqlExpression::Case { operand, whens, otherwise })
    }

    /// Parses a column reference (`t.c`, `c`) or a function call (`f(…)`, `sys.f(…)`).
    fn column_or_call(&mut self) -> Result<SqlExpression, SqlError> {
        let mut parts = self.multipart_name()?;
        if self.eat_symbol("(") {
            let distinct = self.eat_keyword("DISTINCT");
            // In DATEDIFF and similar functions, the first argument is a keyword such as `second`. It is parsed here as
            // if it were a column name.
            let arguments = if self.is_symbol(")") { Vec::new() } else { self.list(SqlParser::expression)? };
            self.expect_symbol(")")?;
            return Ok(SqlExpression::Call { name: parts, arguments, distinct });
        }
        let name = parts.pop().unwrap_or_default();
        Ok(SqlExpression::Column { table: parts.pop(), name })
    }

    pub(super) fn type_name(&mut self) -> Result<SqlType, SqlError> {
        let mut name = self.multipart_name()?.pop().unwrap_or_default().to_lowercase();
        if name == "double" && self.eat_keyword("PRECISION") {
            name = "float".into();
        }
        let mut sizes = Vec::new();
        if self.eat_symbol("(") {
            if self.eat_keyword("MAX") {
                sizes.push(0);
            } else {
                sizes = self.list(SqlParser::integer)?;
            }
            self.expect_symbol(")")?;
        }
        let length = |max: u16| u16::try_from(sizes.first().copied().unwrap_or(30)).unwrap_or(max).min(max);
        let declared = |max: u16| if sizes.is_empty() { 1 } else { length(max) };
        Ok(match name.as_str() {
            "bit" => SqlType::Bit,
            "tinyint" => SqlType::TinyInt,
            "smallint" => SqlType::SmallInt,
            "int" | "integer" => SqlType::Int,
            "bigint" => SqlType::BigInt,
            "float" | "real" => SqlType::Float,
            "numeric" | "decimal" | "dec" => {
                if sizes.get(1).copied().unwrap_or(0) > 0 {
                    return Err(SqlError::unsupported("numeric with a scale"));
                }
                SqlType::Numeric {
                    precision: u8::try_from(sizes.first().copied().unwrap_or(18)).unwrap_or(38).clamp(1, 38),
                }
            }
            "datetime" | "datetime2" | "smalldatetime" | "date" => SqlType::DateTime,
            "sysname" => SqlType::NVarChar { length: 128 },
            "nvarchar" | "nchar" => SqlType::NVarChar { length: if sizes.is_empty() { 30 } else { length(4000) } },
            "ntext" | "text" => SqlType::NVarChar { length: 0 },
            "varchar" => SqlType::VarChar { length: if sizes.is_empty() { 30 } else { length(8000) } },
            "char" => SqlType::Char { length: declared(8000) },
            "varbinary" | "binary" => SqlType::VarBinary { length: length(8000) },
            "uniqueidentifier" => SqlType::UniqueIdentifier,
            _ => return Err(SqlError::unsupported(format_args!("the type {name}"))),
        })
    }
}

fn binary(sign: SqlBinaryOperator, left: SqlExpression, right: SqlExpression) -> SqlExpression {
    SqlExpression::Binary { operator: sign, left: Box::new(left), right: Box::new(right) }
}

fn number(digits: &str) -> Option<SqlExpression> {
    if digits.contains(['.', 'e', 'E']) {
        return Some(SqlExpression::Literal(SqlValue::Float(digits.parse().ok()?), SqlType::Float));
    }
    if let Ok(small) = digits.parse() {
        return Some(SqlExpression::Literal(SqlValue::Int(small), SqlType::Int));
    }
    let precision = u8::try_from(digits.len()).ok().filter(|length| *length <= 38)?;
    Some(SqlExpression::Literal(SqlValue::Numeric(digits.parse().ok()?), SqlType::Numeric { precision }))
}
