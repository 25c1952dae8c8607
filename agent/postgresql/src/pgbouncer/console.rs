//! PgBouncer's admin console. It is reached through psql, because only PgBouncer's own user needs no password.
//!
//! Each process of a PgBouncer has its own console. A command goes to all that are running.

use std::{collections::BTreeMap, time::Duration};

use baton_agent_host::{
    action::ActionContext,
    system::program::{OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec},
};
use baton_model::{
    action::pgbouncer::{Pooler, PoolerLogin},
    outcome::Fault,
};
use futures::future::join_all;
use postgres_protocol::escape::escape_identifier;

const ADMIN_DATABASE: &str = "pgbouncer";
/// Names and hosts contain no control characters.
const FIELD_SEPARATOR: &str = "\u{1f}";
/// The exit code of psql if it cannot connect.
const NO_CONNECTION: i32 = 2;
/// A name without an entry, for which PgBouncer creates a database from the entry `*`.
const WILDCARD_SAMPLE: &str = "baton_wildcard_check";
/// The columns of `SHOW POOLS` that count the server connections that have logged in.
const LOGGED_IN_COLUMNS: [&str; 4] = ["sv_active", "sv_idle", "sv_used", "sv_tested"];
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

type Row<'a> = BTreeMap<&'a str, &'a str>;

/// What the admin console shows.
#[derive(Debug, Default)]
pub struct RunningPooler {
    pub process_count: usize,
    /// Each database appears once for each process that has it.
    pub databases: Vec<LoadedDatabase>,
    /// Every setting that this version of PgBouncer has, with its value.
    pub settings: BTreeMap<String, String>,
}

/// A database that the running PgBouncer knows: an entry, or one that it has created from the entry `*`.
#[derive(Debug, Clone)]
pub struct LoadedDatabase {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub is_paused: bool,
    pub is_disabled: bool,
    /// Whether one of its pools is in session mode. `PAUSE` then waits until the clients disconnect.
    pub has_session_pool: bool,
    /// Whether it has a connection to its server, and no client waits.
    pub is_serving: bool,
    /// Whether a client waits, and every server connection that has logged in leads to an earlier host. After a failover,
    /// these can hang and fill the pool.
    pub is_stalled: bool,
    /// Whether it has server connections that are to be closed once their clients release them.
    pub has_outdated: bool,
    /// The addresses of its server connections, except those that are about to be closed.
    pub connected_to: Vec<String>,
    /// The addresses that PgBouncer has cached for `host`.
    pub cached: Vec<String>,
    /// Whether those addresses stay in the cache for a second or more.
    pub is_cache_valid: bool,
}

impl LoadedDatabase {
    fn parse(row: &Row<'_>, pools: &[Row<'_>], names: &[Row<'_>], servers: &[Row<'_>]) -> Option<Self> {
        let is_set = |row: &Row<'_>, column: &str| row.get(column).is_some_and(|value| *value != "0");
        let (name, host) = (*row.get("name")?, *row.get("host")?);
        let is_own = |row: &&Row<'_>| row.get("database") == Some(&name);
        let in_any_pool = |column: &str| pools.iter().filter(is_own).any(|pool| is_set(pool, column));
        let (outdated, servers): (Vec<_>, Vec<_>) =
            servers.iter().filter(is_own).partition(|server| is_set(server, "close_needed"));
        // From the pools, because the list of servers may be cut off.
        let counts = pools.iter().filter(is_own).flat_map(|pool| LOGGED_IN_COLUMNS.map(|column| pool.get(column)));
        let logged_in: usize = counts.filter_map(|count| count?.parse::<usize>().ok()).sum();
        let cache = names.iter().find(|row| row.get("hostname") == Some(&host));
        // Each has the form `ADDRESS:0`.
        let cached = cache.and_then(|row| row.get("addrs")).into_iter().flat_map(|list| list.split(','));
        Some(Self {
            name: name.to_owned(),
            host: host.to_owned(),
            port: row.get("port")?.parse().ok()?,
            is_paused: is_set(row, "paused"),
            is_disabled: is_set(row, "disabled"),
            has_session_pool: pools.iter().filter(is_own).any(|pool| pool.get("pool_mode") == Some(&"session")),
            is_serving: is_set(row, "current_connections") && !in_any_pool("cl_waiting"),
            is_stalled: in_any_pool("cl_waiting") && logged_in <= outdated.len(),
            has_outdated: !outdated.is_empty(),
            connected_to: servers.iter().filter_map(|server| Some((*server.get("addr")?).to_owned())).collect(),
            cached: cached.filter_map(|own| Some(own.rsplit_once(':')?.0.trim_matches(['[', ']']).into())).collect(),
            is_cache_valid: cache.is_some_and(|row| is_set(row, "ttl")),
        })
    }
}

#[derive(Clone, Copy)]
pub struct AdminConsole<'a> {
    pub pooler: &'a Pooler,
    pub context: &'a ActionContext,
}

impl AdminConsole<'_> {
    /// Returns `None` if PgBouncer is not running.
    pub async fn show(self) -> Result<Option<RunningPooler>, Fault> {
        // The longest table is last, because only so much output is captured.
        let commands = ["SHOW DATABASES", "SHOW POOLS", "SHOW CONFIG", "SHOW DNS_HOSTS", "SHOW SERVERS"];
        let outputs = self.psql(&commands).await?;
        if outputs.iter().all(is_stopped) {
            return Ok(None);
        }

        let mut running = RunningPooler { process_count: outputs.len(), ..RunningPooler::default() };
        for text in self.stdout_of("SHOW DATABASES", &outputs)? {
            let mut lines = text.lines();
            let [databases, pools, settings, names, servers] = commands.map(|_| read_table(&mut lines));
            for row in databases.iter().filter(|row| row.get("name") != Some(&ADMIN_DATABASE)) {
                let database = LoadedDatabase::parse(row, &pools, &names, &servers)
                    .ok_or_else(|| self.fault("its answer to SHOW DATABASES has an unknown format"))?;
                running.databases.push(database);
            }
            let setting = |row: &Row<'_>| Some(((*row.get("key")?).to_owned(), (*row.get("value")?).to_owned()));
            running.settings.extend(settings.iter().filter_map(setting));
        }
        Ok(Some(running))
    }

    /// Returns each process's host of the loaded entry `*`, which only a database that was created from it shows.
    /// PgBouncer soon hides such a database again.
    pub async fn wildcard_hosts(self) -> Result<Vec<String>, Fault> {
        let outputs = self.psql(&[&format!("RECONNECT {WILDCARD_SAMPLE}"), "SHOW DATABASES"]).await?;
        let find_host = |text: String| {
            let databases = read_table(&mut text.lines());
            let sample = databases.iter().find(|row| row.get("name") == Some(&WILDCARD_SAMPLE));
            sample.and_then(|row| row.get("host")).map(|host| (*host).to_owned())
        };
        Ok(self.stdout_of("SHOW DATABASES", &outputs)?.into_iter().filter_map(find_host).collect())
    }

    /// Connects as a client, and fails unless that reaches a primary.
    pub async fn check_login(self, login: &PoolerLogin) -> Result<(), Fault> {
        let (Pooler { psql, user, port, database, .. }, context) = (self.pooler, self.context);
        let (port, query) = (port.to_string(), "SELECT pg_is_in_recovery()");
        let argv = [psql, "-XwAt", "-h", &login.host, "-p", &port, "-U", &login.user, "-d", database, "-c", query];
        let program = ProgramSpec {
            user: Some(user.clone()),
            environment: vec![("PGPASSWORD".to_owned(), context.resolve(&login.password).await?)],
            capture: OutputCaptureMode::Response,
            ..ProgramSpec::new(argv)
        };
        let problem = match tokio::time::timeout(LOGIN_TIMEOUT, program.run(context)).await {
            Ok(Ok(output)) if output.stdout.trim_ascii() == b"f" => return Ok(()),
            Ok(Ok(output)) if output.is_success() => "it reaches a standby".to_owned(),
            Ok(Ok(output)) => {
                let errors = context.redact(&String::from_utf8_lossy(&output.stderr));
                errors.lines().next().unwrap_or("psql failed").to_owned()
            }
            Ok(Err(ProgramError::Killed(_))) | Err(_) => format!("no answer within {LOGIN_TIMEOUT:?}"),
            Ok(Err(error)) => return Err(error.fault()),
        };
        let message = format!("{} cannot reach the primary through PgBouncer's {database}: {problem}", login.user);
        Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Check PgBouncer's log, and the primary's pg_hba.conf."))
    }

    /// Closes the database's server connections once they are released.
    pub async fn reconnect(self, database: &str) -> Result<(), Fault> {
        self.stdout_of("RECONNECT", &self.psql(&[&format!("RECONNECT {}", escape_identifier(database))]).await?)
            .map(drop)
    }

    /// Closes all client and server connections of the database. It stays paused if it was.
    pub async fn kill(self, database: &LoadedDatabase) -> Result<(), Fault> {
        let [kill, resume] =
            ["KILL", "RESUME"].map(|command| format!("{command} {}", escape_identifier(&database.name)));
        let commands: &[&str] = if database.is_paused { &[&kill] } else { &[&kill, &resume] };
        self.stdout_of("KILL", &self.psql(commands).await?).map(drop)
    }

    /// Whether all of PgBouncer is paused, which `SHOW DATABASES` does not show. `SHOW STATE` does, but only from
    /// version 1.19. This command is always refused, and the reason tells.
    pub async fn is_paused(self) -> Result<bool, Fault> {
        self.context.output().line("Checking whether all of PgBouncer is paused. The next error is expected.");
        let outputs = self.psql(&[&format!("PAUSE {ADMIN_DATABASE}")]).await?;
        Ok(outputs.iter().any(|output| has_error(output, "already suspended/paused")))
    }

    pub async fn reload(self) -> Result<(), Fault> {
        self.stdout_of("RELOAD", &self.psql(&["RELOAD"]).await?).map(drop)
    }

    /// Returns when the database's open transactions have ended. It stays paused if the future is dropped.
    pub async fn pause(self, database: &str) -> Result<(), Fault> {
        self.stdout_of("PAUSE", &self.psql(&[&format!("PAUSE {}", escape_identifier(database))]).await?).map(drop)
    }

    /// Resumes these databases, and all of PgBouncer if `is_paused`.
    pub async fn resume(self, is_paused: bool, databases: &[String]) -> Result<(), Fault> {
        let each = databases.iter().map(|database| format!("RESUME {}", escape_identifier(database)));
        let commands: Vec<String> = is_paused.then(|| "RESUME".to_owned()).into_iter().chain(each).collect();
        if commands.is_empty() {
            return Ok(());
        }
        let mut outputs = self.psql(&commands.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        // Another group that shares this PgBouncer may have been faster, or the database may have expired.
        outputs.retain(|output| !has_error(output, "not paused") && !has_error(output, "no such database"));
        self.stdout_of("RESUME", &outputs).map(drop)
    }

    pub fn not_running(self) -> Fault {
        let Pooler { socket_dir, port, .. } = self.pooler;
        let message = format!("PgBouncer is not running: nothing listens on port {port} in {socket_dir}");
        Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Start PgBouncer, or correct \"socket_dir\" and \"port\".")
    }

    /// Returns the output of each process. Stopped processes are omitted, unless all are stopped.
    async fn psql(self, commands: &[&str]) -> Result<Vec<ProgramOutput>, Fault> {
        let mut calls = Vec::new();
        for socket_dir in self.pooler.socket_dirs() {
            calls.push(self.psql_at(socket_dir, commands));
        }
        let mut outputs = join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        if !outputs.iter().all(is_stopped) {
            outputs.retain(|output| !is_stopped(output));
        }
        Ok(outputs)
    }

    /// Runs every command, even after one has failed.
    async fn psql_at(self, socket_dir: &str, commands: &[&str]) -> Result<ProgramOutput, Fault> {
        let Pooler { psql, user, port, .. } = self.pooler;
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

    fn stdout_of(self, command: &str, outputs: &[ProgramOutput]) -> Result<Vec<String>, Fault> {
        let read = |output: &ProgramOutput| match output.is_success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(self.fault(&format!("{command} failed{}", output.quoted_last_line(self.context)))),
        };
        outputs.iter().map(read).collect()
    }

    fn fault(self, reason: &str) -> Fault {
        let message = format!("cannot use the admin console of PgBouncer on port {}: {reason}", self.pooler.port);
        Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Check PgBouncer's log, and that it runs as \"user\".")
    }
}

fn is_stopped(output: &ProgramOutput) -> bool {
    let reasons = ["No such file or directory", "Connection refused"];
    output.code() == Some(NO_CONNECTION) && reasons.iter().any(|reason| has_error(output, reason))
}

fn has_error(output: &ProgramOutput, text: &str) -> bool {
    String::from_utf8_lossy(&output.stderr).contains(text)
}

/// Reads a header, the rows, and the footer with the row count.
fn read_table<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Vec<Row<'a>> {
    let header = lines.find(|line| line.contains(FIELD_SEPARATOR)).unwrap_or_default();
    let rows = lines.take_while(|line| line.contains(FIELD_SEPARATOR));
    rows.map(|row| header.split(FIELD_SEPARATOR).zip(row.split(FIELD_SEPARATOR)).collect()).collect()
}
