//! Suspends MariaDB's `READ_ONLY ADMIN`, which passes `read_only`. MariaDB has no `super_read_only`.
//!
//! A procedure or event runs with its definer's privileges, so any caller of root's procedure could write on a fenced
//! server. A function, trigger or view cannot: the server checks the caller of the whole statement.
//!
//! The privilege is removed only from the server's memory. The grant table is changed, loaded, and changed back, without
//! the binary log. Dumps and replication are unaffected, and `FLUSH PRIVILEGES` or a restart ends the suspension. A locked
//! account that exists only in memory shows that it is in force, because the server does not list the roles' privileges.

use baton_model::outcome::Fault;

use super::client::{Client, Row, ServerError};

const IS_SUSPENDED: &str =
    "EXISTS (SELECT 1 FROM information_schema.user_privileges WHERE grantee = \"'baton_fence'@'localhost'\")";
const MAY_SUSPEND: &str = "(SELECT COUNT(*) = 5 FROM information_schema.user_privileges
    WHERE REPLACE(grantee, \"'\", '') = CURRENT_USER()
    AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE', 'RELOAD'))";
const AGENT_USER: &str = "SUBSTRING_INDEX(USER(), '@', 1)";

const PROGRAMS: &str = "(SELECT definer, CONCAT(LOWER(routine_type), ' ', routine_schema, '.', routine_name) AS name
      FROM information_schema.routines WHERE security_type = 'DEFINER' AND routine_type != 'FUNCTION'
    UNION ALL SELECT definer, CONCAT('event ', event_schema, '.', event_name)
      FROM information_schema.events WHERE status = 'ENABLED') AS programs";

const ACCESS: &str = "CAST(JSON_VALUE(priv, '$.access') AS UNSIGNED)";
/// The server version that wrote the account. Before 10.11, `SUPER` implies the privilege.
const VERSION: &str = "CAST(IFNULL(JSON_VALUE(priv, '$.version_id'), 0) AS UNSIGNED)";
const VERSION_10_11: u32 = 101_100;
const SUPER: u64 = 1 << 15;
const READ_ONLY_ADMIN: u64 = 1 << 33;
/// Root has all 64 bits. With any other value, the server rejects an account that has a bit which 10.11 does not know.
const KNOWN_PRIVILEGES: u64 = (1 << 39) - 1;

/// A step and the agent's own fence can run at the same time.
const PREPARE: &str = "SET sql_log_bin = 0, lock_wait_timeout = 5; DO GET_LOCK('baton_fence', 5);";
/// It also repairs the table after a crash.
const RESTORE_TABLE: &str = "UPDATE mysql.global_priv SET priv = UNHEX(JSON_VALUE(priv, '$.baton_saved'))
      WHERE JSON_EXISTS(priv, '$.baton_saved');
    DELETE FROM mysql.global_priv WHERE user = 'baton_fence' AND host = 'localhost';";

/// Selects the accounts and roles that lose the privilege. A local administrator keeps it unless clients can borrow it.
fn admins_condition() -> String {
    format!(
        "({ACCESS} & {READ_ONLY_ADMIN} OR ({ACCESS} & {SUPER} AND {VERSION} < {VERSION_10_11})) AND user != {AGENT_USER}
         AND (user NOT IN ('root', 'mysql') OR host NOT IN ('localhost', '127.0.0.1', '::1', @@hostname)
           OR CONCAT(user, '@', host) IN (SELECT definer FROM {PROGRAMS}))"
    )
}

/// The server finishes a compound statement even if the client is ended.
fn compound(body: &str) -> String {
    format!("\nDELIMITER //\nBEGIN NOT ATOMIC {body} END//\nDELIMITER ;\n")
}

/// Does nothing if no account needs it, or if the agent's user lacks the rights. Sessions keep the privilege.
pub(super) fn suspend_script() -> String {
    let (admins, kept) = (admins_condition(), KNOWN_PRIVILEGES & !READ_ONLY_ADMIN);
    compound(&format!(
        r#"IF {MAY_SUSPEND} THEN
          {PREPARE}
          IF EXISTS (SELECT 1 FROM mysql.global_priv WHERE {admins}) THEN BEGIN
            DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN {RESTORE_TABLE} RESIGNAL; END;
            {RESTORE_TABLE}
            INSERT INTO mysql.global_priv VALUES ('localhost', 'baton_fence', '{{"access":0,"account_locked":true}}');
            UPDATE mysql.global_priv SET priv = JSON_SET(priv, '$.baton_saved', HEX(priv),
              '$.access', {ACCESS} & {kept}, '$.version_id', GREATEST({VERSION}, {VERSION_10_11})) WHERE {admins};
            FLUSH LOCAL PRIVILEGES;
            {RESTORE_TABLE}
          END; END IF;
        END IF;"#
    ))
}

pub(super) fn resume_script() -> String {
    compound(&format!("IF {IS_SUSPENDED} THEN {PREPARE} {RESTORE_TABLE} FLUSH LOCAL PRIVILEGES; END IF;"))
}

/// Finds a program that could write despite the suspension.
pub(super) fn unfenced_program_query() -> String {
    format!(
        "SELECT name, definer, {MAY_SUSPEND} AS may_suspend FROM {PROGRAMS}
         WHERE SUBSTRING_INDEX(definer, '@', 1) = {AGENT_USER} OR NOT {MAY_SUSPEND} ORDER BY name LIMIT 1"
    )
}

impl Client<'_> {
    /// Whether [`suspend_script`] has work to do.
    pub async fn needs_suspension(self) -> Result<bool, Fault> {
        let query = format!(
            "SELECT user FROM mysql.global_priv WHERE {MAY_SUSPEND} AND NOT {IS_SUSPENDED} AND {} LIMIT 1",
            admins_condition()
        );
        let ([admins], _) = self.query_despite([&query], Some(ServerError::TableAccessDenied)).await?;
        Ok(!admins.is_empty())
    }

    /// Returns the problem and its remedy for a row of [`unfenced_program_query`].
    pub fn describe_unfenced_program(self, row: &Row) -> (String, String) {
        let (name, definer, user) = (row.text("name"), row.text("definer"), &self.server.user);
        let problem =
            format!("{name} runs as its definer {definer}, and may write on {} while it is read-only", self.host);
        let remedy = match row.is_on("may_suspend") {
            true => format!("Give it another definer than {user}"),
            false => format!("Grant SELECT, INSERT, UPDATE, DELETE, RELOAD ON *.* to {user}"),
        };
        (problem, remedy)
    }
}
