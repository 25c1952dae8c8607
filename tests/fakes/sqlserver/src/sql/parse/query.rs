//! Parses SELECT and its FROM clause.

use super::SqlParser;
use super::expression::is_reserved;
use crate::sql::syntax::{
    FromClauseSource, SelectClause, SelectListItem, SelectQuery, SelectQueryBody, SqlExpression, SqlJoinKind,
};
use crate::sql::token::SqlTokenKind;
use crate::world::SqlError;

impl SqlParser<'_> {
    pub(super) fn query(&mut self) -> Result<SelectQuery, SqlError> {
        self.nested(|parser| {
            let mut body = parser.body()?;
            while parser.eat_keyword("UNION") {
                parser.count_operator()?;
                let all = parser.eat_keyword("ALL");
                body = SelectQueryBody::Union { left: Box::new(body), right: Box::new(parser.body()?), all };
            }
            let order = if parser.eat_keywords(&["ORDER", "BY"]) { parser.order_list()? } else { Vec::new() };
            Ok(SelectQuery { body, order })
        })
    }

    fn column_names(&mut self) -> Result<Vec<String>, SqlError> {
        if !self.eat_symbol("(") {
            return Ok(Vec::new());
        }
        let names = self.list(SqlParser::name)?;
        self.expect_symbol(")")?;
        Ok(names)
    }

    fn body(&mut self) -> Result<SelectQueryBody, SqlError> {
        if self.eat_symbol("(") {
            let query = self.query()?;
            self.expect_symbol(")")?;
            return Ok(SelectQueryBody::Nested(Box::new(query)));
        }
        Ok(SelectQueryBody::Select(Box::new(self.select()?)))
    }

    fn select(&mut self) -> Result<SelectClause, SqlError> {
        self.expect("SELECT")?;
        let distinct = self.eat_keyword("DISTINCT");
        if !distinct {
            self.eat_keyword("ALL");
        }
        let top = if self.eat_keyword("TOP") {
            if self.eat_symbol("(") {
                let count = self.expression()?;
                self.expect_symbol(")")?;
                Some(count)
            } else {
                Some(SqlExpression::Literal(
                    crate::interface::SqlValue::Int(i32::try_from(self.integer()?).unwrap_or(i32::MAX)),
                    crate::interface::SqlType::Int,
                ))
            }
        } else {
            None
        };
        let items = self.list(SqlParser::item)?;
        let from = if self.eat_keyword("FROM") { Some(self.sources()?) } else { None };
        let filter = if self.eat_keyword("WHERE") { Some(self.expression()?) } else { None };
        let group = if self.eat_keywords(&["GROUP", "BY"]) { self.list(SqlParser::expression)? } else { Vec::new() };
        let having = if self.eat_keyword("HAVING") { Some(self.expression()?) } else { None };
        Ok(SelectClause { distinct, top, items, from, filter, group, having })
    }

    fn item(&mut self) -> Result<SelectListItem, SqlError> {
        if self.eat_symbol("*") {
            return Ok(SelectListItem::All(None));
        }
        if let SqlTokenKind::Variable(variable) = self.peek().clone()
            && matches!(self.peek_at(1), SqlTokenKind::Symbol("="))
        {
            self.at += 2;
            return Ok(SelectListItem::Assign { variable, value: self.expression()? });
        }
        // Parse a column alias written in the T-SQL form `alias = expression`.
        if matches!(self.peek(), SqlTokenKind::Word(_) | SqlTokenKind::Quoted(_))
            && matches!(self.peek_at(1), SqlTokenKind::Symbol("="))
        {
            let alias = self.name()?;
            self.at += 1;
            return Ok(SelectListItem::Expression { value: self.expression()?, alias: Some(alias) });
        }
        if let (
            SqlTokenKind::Word(table) | SqlTokenKind::Quoted(table),
            SqlTokenKind::Symbol("."),
            SqlTokenKind::Symbol("*"),
        ) = (self.peek().clone(), self.peek_at(1), self.peek_at(2))
        {
            self.at += 3;
            return Ok(SelectListItem::All(Some(table)));
        }
        let value = self.expression()?;
        Ok(SelectListItem::Expression { value, alias: self.item_alias()? })
    }

    fn item_alias(&mut self) -> Result<Option<String>, SqlError> {
        if self.eat_keyword("AS") {
            return Ok(Some(if matches!(self.peek(), SqlTokenKind::Text { .. }) {
                self.text()?
            } else {
                self.name()?
            }));
        }
        self.bare_alias()
    }

    fn bare_alias(&mut self) -> Result<Option<String>, SqlError> {
        match self.peek() {
            SqlTokenKind::Quoted(_) => Ok(Some(self.name()?)),
            SqlTokenKind::Word(word) if !is_reserved(word) && !super::statement::begins_statement(word) => {
                Ok(Some(self.name()?))
            }
            _ => Ok(None),
        }
    }

    fn alias(&mut self) -> Result<Option<String>, SqlError> {
        if self.eat_keyword("AS") { Ok(Some(self.name()?)) } else { self.bare_alias() }
    }

    fn order_list(&mut self) -> Result<Vec<(SqlExpression, bool)>, SqlError> {
        self.list(|parser| {
            let value = parser.expression()?;
            let descending = parser.eat_keyword("DESC");
            if !descending {
                parser.eat_keyword("ASC");
            }
            Ok((value, descending))
        })
    }

    fn sources(&mut self) -> Result<FromClauseSource, SqlError> {
        let mut left = self.joined()?;
        while self.eat_symbol(",") {
            self.count_operator()?;
            let right = self.joined()?;
            left = FromClauseSource::Join {
                kind: SqlJoinKind::Cross,
                left: Box::new(left),
                right: Box::new(right),
                on: None,
            };
        }
        Ok(left)
    }

    fn joined(&mut self) -> Result<FromClauseSource, SqlError> {
        let mut left = self.source()?;
        loop {
            let kind = if self.eat_keywords(&["INNER", "JOIN"]) || self.eat_keyword("JOIN") {
                SqlJoinKind::Inner
            } else if self.eat_keywords(&["LEFT", "OUTER", "JOIN"]) || self.eat_keywords(&["LEFT", "JOIN"]) {
                SqlJoinKind::Left
            } else if self.eat_keywords(&["CROSS", "JOIN"]) {
                SqlJoinKind::Cross
            } else {
                return Ok(left);
            };
            self.count_operator()?;
            let right = Box::new(self.source()?);
            let on = if matches!(kind, SqlJoinKind::Inner | SqlJoinKind::Left) {
                self.expect("ON")?;
                Some(self.expression()?)
            } else {
                None
            };
            left = FromClauseSource::Join { kind, left: Box::new(left), right, on };
        }
    }

    fn source(&mut self) -> Result<FromClauseSource, SqlError> {
        if self.eat_symbol("(") {
            if !self.is_word("SELECT") && !self.is_symbol("(") {
                let inner = self.nested(SqlParser::joined)?;
                self.expect_symbol(")")?;
                return Ok(inner);
            }
            let query = Box::new(self.query()?);
            self.expect_symbol(")")?;
            self.eat_keyword("AS");
            let alias = self.name()?;
            let columns = self.column_names()?;
            return Ok(FromClauseSource::Derived { query, alias, columns });
        }
        if let SqlTokenKind::Word(word) = self.peek()
            && is_reserved(word)
        {
            return Err(self.unexpected());
        }
        let name = self.multipart_name()?;
        let alias = self.alias()?;
        Ok(FromClauseSource::Object { name, alias })
    }

    pub(super) fn value_row(&mut self) -> Result<Vec<SqlExpression>, SqlError> {
        self.expect_symbol("(")?;
        let row = self.list(SqlParser::expression)?;
        self.expect_symbol(")")?;
        Ok(row)
    }
}
