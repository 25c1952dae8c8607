//! Finds and kills the SQL Server sessions that use a database. System sessions and the agent's own session are never
//! killed, and a session that has already ended is not an error.
//!
//! KILL does not accept query parameters, so this module formats the session id into the statement.

use std::{collections::BTreeMap, time::Duration};

use baton_model::outcome::Fault;
use serde::Serialize;

use super::instance::SqlServerInstanceSession;
use crate::client::SqlServerParameter;

/// Delay between KILL rounds: pooled clients reconnect immediately, and a rollback takes time.
const KILL_ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The delays before successive KILL attempts, when a statement needs exclusive access to a database. After the last
/// delay, the list starts over.
const KILL_DELAYS: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(8),
    Duration::from_millis(32),
    Duration::from_millis(128),
];
/// The number of times that SQL Server may refuse exclusive access before retries slow down. From then on,
/// `BACKOFF_DELAY` replaces the first delay in `KILL_DELAYS`.
const BACKOFF_AFTER_REFUSALS: usize = 50;
const BACKOFF_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SqlServerClientSession {
    pub session: i64,
    pub login: String,
    pub host: String,
    pub program: String,
}

impl SqlServerClientSession {
    /// Formats the session for display, for example `sql\app on WEB1 (POM), session 57`.
    pub fn describe(&self) -> String {
        let host = if self.host.is_empty() { "an unnamed host" } else { &self.host };
        let program = if self.program.is_empty() { String::new() } else { format!(" ({})", self.program) };
        format!("{} on {host}{program}, session {}", self.login, self.session)
    }
}

/// Counts the sessions that a task killed, grouped by login, host and program. Session ids are not used, because a
/// connection pool reconnects under new ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KilledSessions(BTreeMap<(String, String, String), u32>);

impl KilledSessions {
    fn add(&mut self, session: &SqlServerClientSession) {
        *self.0.entry((session.login.clone(), session.host.clone(), session.program.clone())).or_default() += 1;
    }

    pub fn count(&self) -> u32 {
        self.0.values().sum()
    }

    pub fn describe(&self) -> String {
        let one = |((login, host, program), times): (&(String, String, String), &u32)| {
            let times = if *times > 1 { format!(", {times} times") } else { String::new() };
            format!("{login} on {} ({program}{times})", if host.is_empty() { "an unnamed host" } else { host })
        };
        match self.0.is_empty() {
            true => "none".to_owned(),
            false => self.0.iter().take(10).map(one).collect::<Vec<_>>().join(", "),
        }
    }

    /// Describes the sessions under `label` as a suffix for a summary, if any were killed.
    pub fn format_suffix(&self, label: &str) -> String {
        if self.0.is_empty() { String::new() } else { format!("; {label}: {}", self.describe()) }
    }

    pub fn json_summary(&self) -> serde_json::Value {
        let one = |((login, host, program), times): (&(String, String, String), &u32)| serde_json::json!({ "login": login, "host": host, "program": program, "times": times });
        self.0.iter().take(40).map(one).collect()
    }
}

impl SqlServerInstanceSession<'_> {
    /// Lists the sessions that are connected to `database`. A session that is connected to another database but holds a
    /// lock in this one is not listed. Such a session makes RESTORE fail with error 3101 (database in use), and callers
    /// then retry.
    pub async fn connected_sessions(&mut self, database: &str) -> Result<Vec<SqlServerClientSession>, Fault> {
        const SQL: &str = "SELECT session_id, login_name, host_name, program_name FROM sys.dm_exec_sessions \
            WHERE database_id = DB_ID(@P1) AND is_user_process = 1 AND session_id <> @@SPID ORDER BY session_id";
        let rows = self.rows(SQL, &[SqlServerParameter::Text(database)]).await?;
        let text = |row: &crate::client::SqlServerRow, name: &str| row.text(name).unwrap_or_default().trim().to_owned();
        let read = |row: &crate::client::SqlServerRow| {
            Some(SqlServerClientSession {
                session: row.int("session_id")?,
                login: text(row, "login_name"),
                host: text(row, "host_name"),
                program: text(row, "program_name"),
            })
        };
        Ok(rows.iter().filter_map(read).collect())
    }

    /// Fails if the login lacks permission to see other sessions. Without that permission, SQL Server silently lists
    /// only the login's own session, and the database would appear unused.
    pub async fn require_session_visibility(&mut self, database: &str) -> Result<(), Fault> {
        // Since SQL Server 2022, VIEW SERVER PERFORMANCE STATE is enough. On older versions, the check for that
        // permission returns NULL.
        const SQL: &str = "SELECT HAS_PERMS_BY_NAME(NULL, NULL, 'VIEW SERVER STATE') AS state, \
            HAS_PERMS_BY_NAME(NULL, NULL, 'VIEW SERVER PERFORMANCE STATE') AS performance";
        let rows = self.rows(SQL, &[]).await?;
        if rows.iter().any(|row| row.int("state") == Some(1) || row.int("performance") == Some(1)) {
            return Ok(());
        }
        let message = format!(
            "SQL Server instance {}: the login lacks permission to see the sessions connected to {database}",
            self.label()
        );
        Err(Fault::new(
            btn::MSSQL_NO_PERMISSION,
            message,
            "Grant the login VIEW SERVER STATE (since SQL Server 2022: VIEW SERVER PERFORMANCE STATE).",
        ))
    }

    /// Kills all sessions in the database in one batch, so that the first client cannot reconnect before the last is
    /// killed. Records them in `killed`, and does not wait for them to exit.
    pub async fn kill_sessions_once(&mut self, database: &str, killed: &mut KilledSessions) -> Result<usize, Fault> {
        let found = self.connected_sessions(database).await?;
        if found.is_empty() {
            return Ok(0);
        }
        let kills: Vec<String> = found.iter().map(|one| format!("KILL {}", one.session)).collect();
        match self.batch(&kills.join("; ")).await {
            Ok(()) => {}
            // Ignore errors for a session that has already ended, is a system session, or is the agent's own. SQL
            // Server still kills the other sessions in the batch.
            Err(error) if matches!(error.number(), Some(6101 | 6106 | 6107 | 6104)) => {}
            Err(error) => return Err(error.into()),
        }
        found.iter().for_each(|one| killed.add(one));
        Ok(found.len())
    }

    /// Kills all sessions in the database so that a statement can get exclusive access. `refused` is the number of
    /// times that statement has failed with error 3101.
    ///
    /// The caller must retry its statement immediately, because a disconnected client reconnects within milliseconds.
    /// This function therefore sleeps before the KILL instead of after it. The delay varies between attempts, which
    /// gives slow sessions time to exit.
    pub async fn kill_for_exclusive_access(
        &mut self,
        database: &str,
        refused: usize,
        killed: &mut KilledSessions,
    ) -> Result<(), Fault> {
        let round = refused % KILL_DELAYS.len();
        // Slow down after many failed attempts, because SQL Server writes each refusal of exclusive access to its log.
        let pause = if refused >= BACKOFF_AFTER_REFUSALS && round == 0 { BACKOFF_DELAY } else { KILL_DELAYS[round] };
        let cancelled = tokio::select! {
            biased;
            () = self.context().cancelled() => true,
            () = tokio::time::sleep(pause) => false,
        };
        if cancelled {
            return Err(self.still_in_use_error(database, killed));
        }
        let found = self.kill_sessions_once(database, killed).await?;
        let times = refused + 1;
        self.context().progress(format!("{database} is in use (refusal {times}): sent KILL to {found} sessions"), None);
        Ok(())
    }

    /// Kills sessions repeatedly until none remain. If the task times out or is cancelled, fails with an error that
    /// lists them.
    pub async fn kill_all_sessions(&mut self, database: &str, killed: &mut KilledSessions) -> Result<(), Fault> {
        loop {
            let found = self.kill_sessions_once(database, killed).await?;
            if found == 0 {
                return Ok(());
            }
            self.context().progress(format!("{database}: sent KILL to {found} sessions"), None);
            if !self.context().sleep(KILL_ROUND_INTERVAL).await {
                return Err(self.still_in_use_error(database, killed));
            }
        }
    }

    fn still_in_use_error(&self, database: &str, killed: &KilledSessions) -> Fault {
        let label = self.label();
        if killed.count() == 0 {
            let message = format!(
                "SQL Server instance {label}: database {database} is in use, but no session has it as its current database"
            );
            let remedy = "Find the lock holder (sys.dm_tran_locks, resource_type DATABASE), or check whether an earlier \
                RESTORE is still running, then retry.";
            return Fault::new(btn::SESSIONS_REMAIN, message, remedy);
        }
        let message = format!(
            "SQL Server instance {label}: sessions in {database} keep reconnecting or do not terminate: {}",
            killed.describe()
        );
        let remedy = "Stop the services and connection pools that connect to the database. Use KILL … WITH STATUSONLY to see \
                      whether a session is still rolling back. Then retry.";
        Fault::new(btn::SESSIONS_REMAIN, message, remedy)
    }
}
