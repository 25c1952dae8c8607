//! Checks that a connection's login and instance settings fit together.

use super::{Connection, DatabaseKind, SqlAuthentication};
use crate::{action::InvalidActionParams, outcome::Fault};

/// SQL Server Setup accepts no longer instance name.
const INSTANCE_NAME_CHARS_MAX: usize = 16;

impl Connection {
    /// Finds login or instance settings that are invalid on every host.
    pub fn find_invalid_login(&self) -> Option<InvalidActionParams> {
        let (problem, remedy) = self.find_invalid_account().or_else(|| self.find_invalid_instance())?;
        Some((format!("the connection to {} {problem}", self.host), remedy))
    }

    pub fn check_login(&self) -> Result<(), Fault> {
        match self.find_invalid_login() {
            Some((message, remedy)) => {
                Err(Fault::new(btn::MSSQL_INVALID_LOGIN, message, format!("In the connection, {remedy}.")))
            }
            None => Ok(()),
        }
    }

    fn find_invalid_account(&self) -> Option<InvalidActionParams> {
        if self.kind == DatabaseKind::Postgres && self.authentication.is_some() {
            return Some(only_for_sql_server("authentication"));
        }
        let is_windows = self.authentication == Some(SqlAuthentication::Windows);
        let own_account = "set both, or remove both to use the agent's own account";
        match (is_windows, self.user.as_deref(), self.password.is_some()) {
            (false, None, _) => Some(("has no user".to_owned(), "set \"user\"")),
            (true, None, true) => Some(("has a password but no user".to_owned(), own_account)),
            (true, Some(_), false) => Some(("has a Windows user but no password".to_owned(), own_account)),
            (true, Some(user), true) if !has_domain(user) => {
                Some((format!("has the Windows user {user:?}, which lacks a domain"), r"write it as 'DOMAIN\user'"))
            }
            (false, Some(_), _) | (true, None, false) | (true, Some(_), true) => None,
        }
    }

    fn find_invalid_instance(&self) -> Option<InvalidActionParams> {
        if self.kind != DatabaseKind::Postgres && self.host.contains(['\\', ',']) {
            let problem = "has an instance name or a port in its host".to_owned();
            return Some((problem, "write only the host, and set instance_name or port"));
        }
        let name = self.instance_name.as_deref()?;
        let is_valid = (1..=INSTANCE_NAME_CHARS_MAX).contains(&name.chars().count())
            && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '$' | '#' | '-'));
        if self.kind == DatabaseKind::Postgres {
            Some(only_for_sql_server("instance_name"))
        } else if self.port.is_some() {
            Some(("sets both port and instance_name".to_owned(), "remove one of them"))
        } else if !is_valid {
            Some((format!("has the invalid instance_name {name:?}"), r"write only the part after HOST\, such as RTC"))
        } else {
            None
        }
    }
}

fn only_for_sql_server(key: &str) -> InvalidActionParams {
    (format!("sets {key}, which applies only to SQL Server"), "remove it, or set kind: sqlserver")
}

fn has_domain(user: &str) -> bool {
    user.split_once('\\').is_some_and(|(domain, name)| !domain.is_empty() && !name.is_empty() && !name.contains('\\'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn connection(keys: &Value) -> Connection {
        let mut all = json!({ "kind": "sqlserver", "host": "db1", "database": "master" });
        all.as_object_mut().expect("a map").extend(keys.as_object().expect("a map").clone());
        serde_json::from_value(all).expect("a connection")
    }

    #[test]
    fn contradictory_login_and_instance_settings_are_rejected() {
        for (keys, expected) in [
            (json!({ "user": "a" }), None),
            (json!({ "authentication": "windows", "instance_name": "RTC" }), None),
            (json!({ "authentication": "windows", "user": r"CORP\a", "password": "x" }), None),
            (json!({ "authentication": "sql" }), Some("has no user")),
            (json!({ "authentication": "windows", "password": "x" }), Some("a password but no user")),
            (json!({ "authentication": "windows", "user": r"CORP\a" }), Some("no password")),
            (json!({ "authentication": "windows", "user": "a", "password": "x" }), Some("lacks a domain")),
            (json!({ "kind": "postgres", "authentication": "windows" }), Some("only to SQL Server")),
            (json!({ "kind": "postgres", "user": "a", "instance_name": "RTC" }), Some("only to SQL Server")),
            (json!({ "user": "a", "instance_name": "RTC", "port": 1533 }), Some("both port and instance_name")),
            (json!({ "user": "a", "instance_name": r"DB1\RTC" }), Some("invalid instance_name")),
            (json!({ "user": "a", "host": r"DB1\RTC" }), Some("in its host")),
            (json!({ "user": "a", "host": "db1,1433" }), Some("in its host")),
        ] {
            match (connection(&keys).find_invalid_login(), expected) {
                (None, None) => {}
                (Some((message, _)), Some(expected)) if message.contains(expected) => {}
                (found, _) => panic!("{keys}: {found:?}"),
            }
        }
    }

    #[test]
    fn unset_login_settings_are_not_serialized() {
        let written = serde_json::to_value(connection(&json!({ "user": "a" }))).expect("JSON");
        assert_eq!(
            (written.get("user"), written.get("authentication"), written.get("instance_name")),
            (Some(&json!("a")), None, None)
        );
    }
}
