//! Parses CREATE and ALTER AVAILABILITY GROUP, ALTER DATABASE and ALTER AUTHORIZATION.

use super::SqlParser;
use crate::sql::syntax::{AlterAvailabilityGroupAction, AlterDatabaseAction, SqlStatementKind};
use crate::sql::token::SqlTokenKind;
use crate::world::SqlError;
use crate::world::configure::{AvailabilityGroupOption, AvailabilityReplicaOption};
use crate::world::database::{DatabaseRecoveryModel, DatabaseUserAccessMode};
use crate::world::group::{AvailabilityGroupClusterType, ReplicaAvailabilityMode, ReplicaFailoverMode};
use crate::world::lifecycle::AvailabilityGroupDefinition;

impl SqlParser<'_> {
    pub(super) fn alter(&mut self) -> Result<SqlStatementKind, SqlError> {
        self.at += 1;
        if self.eat_keywords(&["AVAILABILITY", "GROUP"]) {
            let group = self.name()?;
            return Ok(SqlStatementKind::AlterGroup { group, action: self.group_action()? });
        }
        if self.eat_keyword("DATABASE") {
            let database = self.name()?;
            return Ok(SqlStatementKind::AlterDatabase { database, action: self.database_action()? });
        }
        if self.eat_keywords(&["AUTHORIZATION", "ON", "DATABASE"]) {
            self.expect_symbol("::")?;
            let database = self.name()?;
            self.expect("TO")?;
            return Ok(SqlStatementKind::ChangeOwner { database, login: self.name()? });
        }
        Err(self.unexpected())
    }

    /// Parses the text that follows CREATE AVAILABILITY GROUP.
    pub(super) fn group_definition(&mut self) -> Result<AvailabilityGroupDefinition, SqlError> {
        let (name, cluster) = (self.name()?, self.cluster_type()?);
        self.expect("FOR")?;
        let databases = if self.eat_keyword("DATABASE") { self.list(SqlParser::name)? } else { Vec::new() };
        self.expect("REPLICA")?;
        self.expect("ON")?;
        Ok(AvailabilityGroupDefinition {
            name,
            cluster,
            databases,
            replicas: self.list(SqlParser::replica_with_options)?,
        })
    }

    /// Parses an optional `WITH (CLUSTER_TYPE = …)`.
    fn cluster_type(&mut self) -> Result<AvailabilityGroupClusterType, SqlError> {
        if !self.eat_keyword("WITH") {
            return Ok(AvailabilityGroupClusterType::Wsfc);
        }
        self.expect_symbol("(")?;
        self.expect("CLUSTER_TYPE")?;
        self.expect_symbol("=")?;
        let cluster = self.one_of(&[
            ("WSFC", AvailabilityGroupClusterType::Wsfc),
            ("NONE", AvailabilityGroupClusterType::None),
            ("EXTERNAL", AvailabilityGroupClusterType::External),
        ])?;
        self.expect_symbol(")")?;
        Ok(cluster)
    }

    fn replica_with_options(&mut self) -> Result<(String, Vec<AvailabilityReplicaOption>), SqlError> {
        let replica = self.text()?;
        self.expect("WITH")?;
        self.expect_symbol("(")?;
        let options = self.list(SqlParser::replica_option)?;
        self.expect_symbol(")")?;
        Ok((replica, options))
    }

    fn group_action(&mut self) -> Result<AlterAvailabilityGroupAction, SqlError> {
        if self.eat_keyword("FAILOVER") {
            return Ok(AlterAvailabilityGroupAction::FailOver);
        }
        if self.eat_keyword("FORCE_FAILOVER_ALLOW_DATA_LOSS") {
            return Ok(AlterAvailabilityGroupAction::Force);
        }
        if self.eat_keyword("OFFLINE") {
            return Ok(AlterAvailabilityGroupAction::Offline);
        }
        if self.eat_keyword("JOIN") {
            return Ok(AlterAvailabilityGroupAction::Join(self.cluster_type()?));
        }
        if self.eat_keywords(&["ADD", "DATABASE"]) {
            return Ok(AlterAvailabilityGroupAction::AddDatabases(self.list(SqlParser::name)?));
        }
        if self.eat_keywords(&["REMOVE", "DATABASE"]) {
            return Ok(AlterAvailabilityGroupAction::RemoveDatabases(self.list(SqlParser::name)?));
        }
        if self.eat_keywords(&["MODIFY", "REPLICA", "ON"]) {
            let (replica, options) = self.replica_with_options()?;
            return Ok(AlterAvailabilityGroupAction::Modify { replica, options });
        }
        if self.eat_keyword("SET") {
            self.expect_symbol("(")?;
            let action = if self.eat_keyword("ROLE") {
                self.expect_symbol("=")?;
                self.expect("SECONDARY")?;
                AlterAvailabilityGroupAction::RoleSecondary
            } else {
                AlterAvailabilityGroupAction::Set(self.list(SqlParser::group_option)?)
            };
            self.expect_symbol(")")?;
            return Ok(action);
        }
        Err(self.unexpected())
    }

    fn number_i32(&mut self) -> Result<i32, SqlError> {
        i32::try_from(self.integer()?).map_err(|_| self.unexpected())
    }

    /// Parses one of the keywords in `words`, and returns the value that `words` pairs with it.
    fn one_of<T: Copy>(&mut self, words: &[(&str, T)]) -> Result<T, SqlError> {
        for (word, meaning) in words {
            if self.eat_keyword(word) {
                return Ok(*meaning);
            }
        }
        Err(self.unexpected())
    }

    fn group_option(&mut self) -> Result<AvailabilityGroupOption, SqlError> {
        let name = self.name()?.to_uppercase();
        self.expect_symbol("=")?;
        Ok(match name.as_str() {
            "REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT" => {
                AvailabilityGroupOption::RequiredSynchronized(self.number_i32()?)
            }
            "FAILURE_CONDITION_LEVEL" => AvailabilityGroupOption::FailureConditionLevel(self.number_i32()?),
            "HEALTH_CHECK_TIMEOUT" => AvailabilityGroupOption::HealthCheckTimeout(self.number_i32()?),
            "DB_FAILOVER" => AvailabilityGroupOption::DatabaseFailover(self.one_of(&[("ON", true), ("OFF", false)])?),
            "AUTOMATED_BACKUP_PREFERENCE" => AvailabilityGroupOption::BackupPreference(self.one_of(&[
                ("PRIMARY", 0),
                ("SECONDARY_ONLY", 1),
                ("SECONDARY", 2),
                ("NONE", 3),
            ])?),
            _ => return Err(SqlError::syntax(&name)),
        })
    }

    fn replica_option(&mut self) -> Result<AvailabilityReplicaOption, SqlError> {
        let name = self.name()?.to_uppercase();
        if name == "SECONDARY_ROLE" {
            self.expect_symbol("(")?;
            self.expect("ALLOW_CONNECTIONS")?;
            self.expect_symbol("=")?;
            let allowed = self.one_of(&[("NO", 0), ("READ_ONLY", 1), ("ALL", 2)])?;
            self.expect_symbol(")")?;
            return Ok(AvailabilityReplicaOption::SecondaryAllow(allowed));
        }
        self.expect_symbol("=")?;
        Ok(match name.as_str() {
            "AVAILABILITY_MODE" => AvailabilityReplicaOption::Availability(self.one_of(&[
                ("SYNCHRONOUS_COMMIT", ReplicaAvailabilityMode::Synchronous),
                ("ASYNCHRONOUS_COMMIT", ReplicaAvailabilityMode::Asynchronous),
                ("CONFIGURATION_ONLY", ReplicaAvailabilityMode::ConfigurationOnly),
            ])?),
            "FAILOVER_MODE" => AvailabilityReplicaOption::Failover(self.one_of(&[
                ("AUTOMATIC", ReplicaFailoverMode::Automatic),
                ("MANUAL", ReplicaFailoverMode::Manual),
                ("EXTERNAL", ReplicaFailoverMode::External),
            ])?),
            "SESSION_TIMEOUT" => AvailabilityReplicaOption::SessionTimeout(self.number_i32()?),
            "BACKUP_PRIORITY" => AvailabilityReplicaOption::BackupPriority(self.number_i32()?),
            "SEEDING_MODE" => {
                AvailabilityReplicaOption::SeedingManual(self.one_of(&[("MANUAL", true), ("AUTOMATIC", false)])?)
            }
            "ENDPOINT_URL" => AvailabilityReplicaOption::Endpoint(self.text()?),
            _ => return Err(SqlError::syntax(&name)),
        })
    }

    fn database_action(&mut self) -> Result<AlterDatabaseAction, SqlError> {
        self.expect("SET")?;
        if self.eat_keyword("HADR") {
            if self.eat_keyword("SUSPEND") {
                return Ok(AlterDatabaseAction::Suspend);
            }
            if self.eat_keyword("RESUME") {
                return Ok(AlterDatabaseAction::Resume);
            }
            if self.eat_keyword("OFF") {
                return Ok(AlterDatabaseAction::Leave);
            }
            self.expect("AVAILABILITY")?;
            self.expect("GROUP")?;
            self.expect_symbol("=")?;
            return Ok(AlterDatabaseAction::Join(self.name()?));
        }
        let access = [
            ("SINGLE_USER", DatabaseUserAccessMode::Single),
            ("MULTI_USER", DatabaseUserAccessMode::Multi),
            ("RESTRICTED_USER", DatabaseUserAccessMode::Restricted),
        ];
        for (word, access) in access {
            if self.eat_keyword(word) {
                return Ok(AlterDatabaseAction::Access { access, rollback: self.rollback_after()? });
            }
        }
        if self.eat_keyword("RECOVERY") {
            return Ok(AlterDatabaseAction::Recovery(self.one_of(&[
                ("FULL", DatabaseRecoveryModel::Full),
                ("SIMPLE", DatabaseRecoveryModel::Simple),
                ("BULK_LOGGED", DatabaseRecoveryModel::BulkLogged),
            ])?));
        }
        let states = [
            ("READ_ONLY", AlterDatabaseAction::ReadOnly(true)),
            ("READ_WRITE", AlterDatabaseAction::ReadOnly(false)),
            ("ONLINE", AlterDatabaseAction::Online(true)),
            ("OFFLINE", AlterDatabaseAction::Online(false)),
        ];
        for (word, action) in states {
            if self.eat_keyword(word) {
                self.rollback_after()?;
                return Ok(action);
            }
        }
        Err(self.unexpected())
    }

    /// Parses an optional `WITH ROLLBACK IMMEDIATE`, `WITH ROLLBACK AFTER n` or `WITH NO_WAIT`. Returns true for the
    /// two ROLLBACK forms.
    fn rollback_after(&mut self) -> Result<bool, SqlError> {
        if !self.is_word("WITH")
            || !matches!(self.peek_at(1), SqlTokenKind::Word(word) if ["rollback", "no_wait"].contains(&word.to_lowercase().as_str()))
        {
            return Ok(false);
        }
        self.at += 1;
        if self.eat_keyword("NO_WAIT") {
            return Ok(false);
        }
        self.at += 1;
        if self.eat_keyword("AFTER") {
            self.integer()?;
            self.eat_keyword("SECONDS");
        } else {
            self.expect("IMMEDIATE")?;
        }
        Ok(true)
    }
}
