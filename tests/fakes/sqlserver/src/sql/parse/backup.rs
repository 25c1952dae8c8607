//! Parses BACKUP and RESTORE.

use super::SqlParser;
use crate::interface::{SqlType, SqlValue};
use crate::sql::syntax::{
    BackupStatement, RestoreRecoveryOption, RestoreStatement, RestoreStatementKind, SqlExpression, SqlNameOrVariable,
    SqlStatementKind,
};
use crate::sql::token::SqlTokenKind;
use crate::world::SqlError;

impl SqlParser<'_> {
    fn name_or_variable(&mut self) -> Result<SqlNameOrVariable, SqlError> {
        if let SqlTokenKind::Variable(name) = self.peek().clone() {
            self.at += 1;
            return Ok(SqlNameOrVariable::Variable(name));
        }
        Ok(SqlNameOrVariable::Plain(self.name()?))
    }

    /// Parses a file name, which is a string literal or a variable.
    fn file_name(&mut self) -> Result<SqlExpression, SqlError> {
        if let SqlTokenKind::Variable(name) = self.peek().clone() {
            self.at += 1;
            return Ok(SqlExpression::Variable(name));
        }
        let text = self.text()?;
        Ok(SqlExpression::Literal(SqlValue::Text(text), SqlType::NVarChar { length: 4000 }))
    }

    fn device(&mut self) -> Result<SqlExpression, SqlError> {
        self.expect("DISK")?;
        self.expect_symbol("=")?;
        self.file_name()
    }

    pub(super) fn backup(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        let log = self.eat_keyword("LOG");
        if !log {
            self.expect("DATABASE")?;
        }
        let database = self.name_or_variable()?;
        self.expect("TO")?;
        let device = self.device()?;
        let mut backup = BackupStatement {
            database,
            log,
            device,
            copy_only: false,
            no_recovery: false,
            standby: None,
            init: false,
            name: None,
        };
        if self.eat_keyword("WITH") {
            self.list(|parser| parser.backup_option(&mut backup))?;
        }
        Ok(SqlStatementKind::Backup(backup))
    }

    fn backup_option(&mut self, backup: &mut BackupStatement) -> Result<(), SqlError> {
        let option = self.name()?.to_uppercase();
        match option.as_str() {
            "COPY_ONLY" => backup.copy_only = true,
            "NORECOVERY" if backup.log => backup.no_recovery = true,
            "STANDBY" if backup.log => {
                self.expect_symbol("=")?;
                backup.standby = Some(self.text()?);
            }
            "INIT" | "FORMAT" => backup.init = true,
            "CHECKSUM" | "COMPRESSION" | "SKIP" | "NOSKIP" => {}
            "NAME" => {
                self.expect_symbol("=")?;
                backup.name = Some(self.text()?);
            }
            _ => return Err(SqlError::syntax(&option)),
        }
        Ok(())
    }

    pub(super) fn restore(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        let kinds = [
            ("DATABASE", RestoreStatementKind::Database),
            ("LOG", RestoreStatementKind::Log),
            ("HEADERONLY", RestoreStatementKind::HeaderOnly),
            ("FILELISTONLY", RestoreStatementKind::FileListOnly),
            ("VERIFYONLY", RestoreStatementKind::VerifyOnly),
        ];
        let Some((_, what)) = kinds.iter().find(|(word, _)| self.is_word(word)) else {
            return Err(self.unexpected());
        };
        self.at += 1;
        let named = matches!(what, RestoreStatementKind::Database | RestoreStatementKind::Log);
        let database = if named { Some(self.name_or_variable()?) } else { None };
        let mut restore = RestoreStatement {
            kind: *what,
            database,
            device: None,
            file: None,
            recovery: RestoreRecoveryOption::Recovery,
            replace: false,
            moves: Vec::new(),
        };
        if self.eat_keyword("FROM") {
            restore.device = Some(self.device()?);
        } else if !named {
            return Err(self.unexpected());
        }
        if self.eat_keyword("WITH") {
            self.list(|parser| parser.restore_option(&mut restore))?;
        }
        Ok(SqlStatementKind::Restore(restore))
    }

    fn restore_option(&mut self, restore: &mut RestoreStatement) -> Result<(), SqlError> {
        let option = self.name()?.to_uppercase();
        match option.as_str() {
            "RECOVERY" => restore.recovery = RestoreRecoveryOption::Recovery,
            "NORECOVERY" => restore.recovery = RestoreRecoveryOption::NoRecovery,
            "STANDBY" => {
                self.expect_symbol("=")?;
                restore.recovery = RestoreRecoveryOption::Standby(self.file_name()?);
            }
            "REPLACE" => restore.replace = true,
            "FILE" => {
                self.expect_symbol("=")?;
                restore.file = Some(self.integer()?);
            }
            "MOVE" => {
                let logical = self.text()?;
                self.expect("TO")?;
                restore.moves.push((logical, self.file_name()?));
            }
            "CHECKSUM" | "RESTART" => {}
            _ => return Err(SqlError::syntax(&option)),
        }
        Ok(())
    }
}
