//! PgBouncer's admin console. It is reached through psql, because only PgBouncer's own user needs no password.

use std::collections::BTreeMap;

use baton_model::{action::pgbouncer::Pooler, outcome::Fault};

use crate::{
    action::ActionContext,
    host::program::{OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec},
};

const ADMIN_DATABASE: &str = "pgbouncer";
/// Names and hosts contain no control characters.
const FIELD_SEPARATOR: &str = "\u{1f}";
/// The exit code of psql if it cannot connect.
const NO_CONNECTION: i32 = 2;

/// A database that the running PgBouncer knows: an entry, or one that it has created from the entry `*`.
#[derive(Debug, Clone)]
pub struct LoadedDatabase {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub is_paused: bool,
    pub is_disabled: bool,
    /// Whether it has a connection to its server, and no client waits.
    pub is_serving: bool,
}

#[derive(Clone, Copy)]
pub struct AdminConsole<'a> {
    pub pooler: &'a Pooler,
    pub context: &'a ActionContext,
}

impl AdminConsole<'_> {
    /// Returns `None` if PgBouncer is not running.
    pub async fn databases(self) -> Result<Option<Vec<LoadedDatabase>>, Fault> {
        let output = self.psql(&["SHOW DATABASES", "SHOW POOLS"]).await?;
        let reasons = ["No such file or directory", "Connection refused"];
        if output.code() == Some(NO_CONNECTION) && reasons.iter().any(|reason| has_error(&output, reason)) {
            return Ok(None);
        }
        let text = self.stdout_of("SHOW DATABASES", &output)?;
        let mut lines = text.lines();
        let (databases, pools) = (read_table(&mut lines), read_table(&mut lines));
        let read = |row: &BTreeMap<&str, &str>| {
            let is_set = |row: &BTreeMap<&str, &str>, column: &str| row.get(column).is_some_and(|value| *value != "0");
            let name = *row.get("name")?;
            let is_waiting = pools.iter().any(|pool| pool.get("database") == Some(&name) && is_set(pool, "cl_waiting"));
            Some(LoadedDatabase {
                name: name.to_owned(),
                host: (*row.get("host")?).to_owned(),
                port: row.get("port")?.parse().ok()?,
                is_paused: is_set(row, "paused"),
                is_disabled: is_set(row, "disabled"),
                is_serving: is_set(row, "current_connections") && !is_waiting,
            })
        };
        let databases = databases.iter().filter(|row| row.get("name") != Some(&ADMIN_DATABASE)).map(read);
        let databases = databases.collect::<Option<_>>();
        databases.map(Some).ok_or_else(|| self.fault("its answer to SHOW DATABASES has an unknown format"))
    }

    /// Whether all of PgBouncer is paused, which `SHOW DATABASES` does not show. `SHOW STATE` does, but only from
    /// version 1.19. This command is always refused, and the reason tells.
    pub async fn is_paused(self) -> Result<bool, Fault> {
        self.context.output().line("Checking whether all of PgBouncer is paused. The next error is expected.");
        Ok(has_error(&self.psql(&[&format!("PAUSE {ADMIN_DATABASE}")]).await?, "already suspended/paused"))
    }

    pub async fn reload(self) -> Result<(), Fault> {
        self.stdout_of("RELOAD", &self.psql(&["RELOAD"]).await?).map(drop)
    }

    /// Returns when the database's open transactions have ended. It stays paused if the future is dropped.
    pub async fn pause(self, database: &str) -> Result<(), Fault> {
        self.stdout_of("PAUSE", &self.psql(&[&format!("PAUSE {}", quote(database))]).await?).map(drop)
    }

    /// Resumes these databases, and all of PgBouncer if `is_paused`.
    pub async fn resume(self, is_paused: bool, databases: &[String]) -> Result<(), Fault> {
        let each = databases.iter().map(|database| format!("RESUME {}", quote(database)));
        let commands: Vec<String> = is_paused.then(|| "RESUME".to_owned()).into_iter().chain(each).collect();
        if commands.is_empty() {
            return Ok(());
        }
        let output = self.psql(&commands.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        // Another group that shares this PgBouncer may have been faster, or the database may have expired.
        if has_error(&output, "not paused") || has_error(&output, "no such database") {
            Ok(())
        } else {
            self.stdout_of("RESUME", &output).map(drop)
        }
    }

    pub fn not_running(self) -> Fault {
        let Pooler { socket_dir, port, .. } = self.pooler;
        let message = format!("PgBouncer is not running: nothing listens on port {port} in {socket_dir}");
        Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Start PgBouncer, or correct \"socket_dir\" and \"port\".")
    }

    /// Runs every command, even after one has failed.
    async fn psql(self, commands: &[&str]) -> Result<ProgramOutput, Fault> {
        let Pooler { psql, user, socket_dir, port, .. } = self.pooler;
        let port = port.to_string();
        let options = [psql, "-XwA", "-F", FIELD_SEPARATOR, "-h", socket_dir, "-p", &port, "-U", ADMIN_DATABASE];
        let argv = options.into_iter().chain(commands.iter().flat_map(|command| ["-c", command]));
        let program =
            ProgramSpec { user: Some(user.clone()), capture: OutputCaptureMode::Response, ..ProgramSpec::new(argv) };
        program.run(self.context).await.map_err(|error| match error {
            ProgramError::Killed(_) => self.fault("it did not answer in time"),
            error => error.fault(),
        })
    }

    fn stdout_of(self, command: &str, output: &ProgramOutput) -> Result<String, Fault> {
        match output.is_success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(self.fault(&format!("{command} failed{}", output.quoted_last_line(self.context)))),
        }
    }

    fn fault(self, reason: &str) -> Fault {
        let message = format!("cannot use the admin console of PgBouncer on port {}: {reason}", self.pooler.port);
        Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Check PgBouncer's log, and that it runs as \"user\".")
    }
}

fn has_error(output: &ProgramOutput, text: &str) -> bool {
    String::from_utf8_lossy(&output.stderr).contains(text)
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Reads a header, the rows, and the footer with the row count.
fn read_table<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Vec<BTreeMap<&'a str, &'a str>> {
    let header = lines.next().unwrap_or_default();
    let rows = lines.take_while(|line| line.contains(FIELD_SEPARATOR));
    rows.map(|row| header.split(FIELD_SEPARATOR).zip(row.split(FIELD_SEPARATOR)).collect()).collect()
}
