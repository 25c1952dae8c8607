//! Detects clients that still write on a read-only MariaDB server, as `READ_ONLY ADMIN` lets them.

use std::time::Duration;

use baton_encoding::join_truncated;
use baton_model::{database::mysql::MySqlState, outcome::Fault};

use super::{
    client::{Client, ServerError},
    state::parse_gtids,
    unexpected_state,
};

/// How long clients get to reconnect after their sessions were ended. It adds to a switchover's downtime.
const RECONNECT_TIME: Duration = Duration::from_secs(2);
const NAMED_ACCOUNTS_MAX: usize = 5;

const REMOTE_ADMINS: &str = "information_schema.user_privileges WHERE privilege_type = 'READ_ONLY ADMIN'
    AND SUBSTRING_INDEX(grantee, '@', 1) != QUOTE(SUBSTRING_INDEX(USER(), '@', 1))
    AND SUBSTRING_INDEX(grantee, '@', -1) NOT IN (QUOTE('localhost'), QUOTE('127.0.0.1'), QUOTE('::1'), QUOTE(@@hostname))";
/// `user_privileges` omits roles. The bit is that of `READ_ONLY ADMIN`.
const ADMIN_ROLES: &str = "SELECT user AS name FROM mysql.global_priv
    WHERE host = '' AND CAST(JSON_VALUE(priv, '$.access') AS UNSIGNED) & (1 << 33)";

impl Client<'_> {
    /// Fails if the read-only server has committed anything since `earlier`, or an application that could has returned.
    pub async fn check_admin_writes(self, earlier: &MySqlState) -> Result<(), Fault> {
        if self.check_no_admin_client(earlier).await? {
            if !self.context.sleep(RECONNECT_TIME).await {
                return Err(self.fault("no time was left to check that its writes have ended"));
            }
            self.check_no_admin_client(earlier).await?;
        }
        Ok(())
    }

    /// Returns whether a remote client may be able to write later.
    async fn check_no_admin_client(self, earlier: &MySqlState) -> Result<bool, Fault> {
        let accounts = format!("SELECT grantee AS name FROM {REMOTE_ADMINS}");
        // Monitoring selects no database of the application, and an idle administrator does not reconnect.
        let sessions = format!(
            "SELECT user, host FROM information_schema.processlist WHERE SUBSTRING_INDEX(host, ':', 1) != 'localhost'
             AND command != 'Killed' AND db NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')
             AND QUOTE(user) IN (SELECT SUBSTRING_INDEX(grantee, '@', 1) FROM {REMOTE_ADMINS})"
        );
        let queries: [&str; 4] = [&accounts, ADMIN_ROLES, &sessions, "SELECT @@gtid_binlog_state AS gtids"];
        let (results, is_denied) = self.query_despite(queries, Some(ServerError::TableAccessDenied)).await?;
        let [accounts, roles, sessions, logged] = results;

        let logged = parse_gtids(self, logged.last().map_or("", |row| row.text("gtids")))?;
        let has_committed = logged.last_of(&earlier.origin) > earlier.executed.last_of(&earlier.origin);
        let names = join_truncated(accounts.iter().chain(&roles).map(|row| row.text("name")), NAMED_ACCOUNTS_MAX);
        let evidence = match sessions.first() {
            Some(row) => format!("{} has reconnected from {}, and can write", row.text("user"), row.text("host")),
            None if has_committed => "a client still commits".to_owned(),
            None => return Ok(is_denied || !names.is_empty()),
        };

        let message = format!("{evidence} on the read-only {}, so the replica would miss commits", self.host);
        let candidates = if names.is_empty() { "a local account, or a routine's definer" } else { names.as_str() };
        let remedy = format!("Stop that client, or revoke READ_ONLY ADMIN from its user ({candidates}).");
        Err(unexpected_state(message, &remedy))
    }
}
