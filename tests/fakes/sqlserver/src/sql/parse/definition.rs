//! Parses CREATE and DROP for tables, databases and availability groups.

use super::SqlParser;
use crate::interface::SqlValue;
use crate::sql::syntax::{SqlExpression, SqlStatementKind};
use crate::world::SqlError;
use crate::world::log::TableColumn;

impl SqlParser<'_> {
    pub(super) fn create(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        if self.eat_keywords(&["AVAILABILITY", "GROUP"]) {
            return Ok(SqlStatementKind::CreateGroup(self.group_definition()?));
        }
        if self.eat_keyword("DATABASE") {
            return Ok(SqlStatementKind::CreateDatabase(self.name()?));
        }
        self.expect("TABLE")?;
        let table = self.multipart_name()?;
        self.expect_symbol("(")?;
        let columns = self.list(SqlParser::column)?;
        self.expect_symbol(")")?;
        Ok(SqlStatementKind::CreateTable { table, columns })
    }

    fn column(&mut self) -> Result<TableColumn, SqlError> {
        let name = self.name()?;
        let kind = self.type_name()?;
        let mut column = TableColumn { name, kind, nullable: true, unique: false, identity: false, default: None };
        loop {
            if self.eat_keywords(&["NOT", "NULL"]) {
                column.nullable = false;
            } else if self.eat_keyword("NULL") {
            } else if self.is_any(&["PRIMARY", "UNIQUE"]) {
                self.skip_key_keywords();
                column.unique = true;
                column.nullable = false;
            } else if self.eat_keyword("IDENTITY") {
                column.identity = true;
                if self.eat_symbol("(") {
                    let numbers = self.list(SqlParser::integer)?;
                    self.expect_symbol(")")?;
                    if numbers != [1, 1] {
                        return Err(SqlError::unsupported("an identity that does not count from 1 by 1"));
                    }
                }
            } else if self.eat_keyword("CONSTRAINT") {
                self.name()?;
            } else if self.eat_keyword("DEFAULT") {
                column.default = Some(match self.expression()? {
                    SqlExpression::Literal(value, _) => value,
                    SqlExpression::Call { name, .. }
                        if name
                            .last()
                            .is_some_and(|name| ["getdate", "getutcdate"].contains(&name.to_lowercase().as_str())) =>
                    {
                        // `i64::MIN` is a placeholder that is replaced with the current time when a row is inserted.
                        SqlValue::DateTime(i64::MIN)
                    }
                    _ => return Err(SqlError::unsupported("this default")),
                });
            } else {
                return Ok(column);
            }
        }
    }

    fn skip_key_keywords(&mut self) {
        for word in ["PRIMARY", "UNIQUE", "KEY", "CLUSTERED", "NONCLUSTERED"] {
            self.eat_keyword(word);
        }
    }

    pub(super) fn drop(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        if self.eat_keywords(&["AVAILABILITY", "GROUP"]) {
            return Ok(SqlStatementKind::DropGroup(self.name()?));
        }
        if self.eat_keyword("DATABASE") {
            let if_exists = self.eat_keywords(&["IF", "EXISTS"]);
            return Ok(SqlStatementKind::DropDatabase { names: self.list(SqlParser::name)?, if_exists });
        }
        self.expect("TABLE")?;
        let if_exists = self.eat_keywords(&["IF", "EXISTS"]);
        Ok(SqlStatementKind::DropTable { table: self.multipart_name()?, if_exists })
    }
}
