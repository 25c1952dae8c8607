//! Runs statements with the server's own client program, and parses its output.

use std::{collections::BTreeMap, io, str::FromStr, time::Duration};

use baton_agent_host::{
    action::{ActionContext, PollBackoff},
    secrets::Secret,
    system::program::{OutputCaptureMode, ProgramError, ProgramOutput, ProgramSpec, db_client_errors},
};
use baton_model::{action::mysql::MySqlServer, database::mysql::MySqlFlavor, outcome::Fault};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

use super::POLL_INTERVAL_MAX;

pub(super) const DEFAULT_PORT: u16 = 3306;
/// Takes the place of a query that is not needed. It returns no rows.
pub(super) const NO_QUERY: &str = "DO 0";
/// An option file can change the output's format, or limit its rows.
const OPTIONS: [&str; 12] = [
    "--batch",
    "--column-names",
    "--table=0",
    "--vertical=0",
    "--raw=0",
    "--html=0",
    "--xml=0",
    "--safe-updates=0",
    "--binary-mode",
    "--default-character-set=utf8mb4",
    "--connect-timeout=3",
    // The client runs as root, so no statement or server may make it read a file.
    "--local-infile=0",
];
/// The server's `sql_mode` can change the syntax and the quoting. `ALTER EVENT` without a body keeps the event's mode.
const SESSION_SETUP: &str =
    "SET sql_mode = '', autocommit = 1, sql_safe_updates = 0; SET SESSION TRANSACTION READ WRITE;\n";
/// The client prints nothing between two results, so this query separates them.
const SEPARATOR: &str = "SELECT 1 AS baton_result, 1 AS baton_separator";
const SEPARATOR_OUTPUT: &str = "baton_result\tbaton_separator\n1\t1\n";
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough to end the client and report, also on an overloaded host.
const REPORT_TIME: Duration = Duration::from_secs(2);
/// MariaDB's client only quotes an error that the server sends before the TLS handshake.
const TOO_MANY_CONNECTIONS: [&str; 2] = ["ERROR 1040 ", "cannot be verified: 1040 "];
const SPARE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The server's error numbers that an action expects.
#[derive(Debug, Clone, Copy)]
pub(super) enum ServerError {
    AccessDenied = 1045,
    UnknownThread = 1094,
    TableAccessDenied = 1142,
    LockWaitTimeout = 1205,
    PrivilegeDenied = 1227,
    UnknownEvent = 1539,
    /// A clone is complete, but no supervisor restarts the server.
    RestartFailed = 3707,
}

/// A row by column name, or the result of `SHOW VARIABLES`. The names are in lower case, and in MySQL's current terms.
#[derive(Debug, Clone, Default)]
pub(super) struct Row(BTreeMap<String, String>);

impl Row {
    pub fn of_variables(rows: &[Self]) -> Self {
        Self(rows.iter().map(|row| (normalize(row.text("variable_name")), row.text("value").to_owned())).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| *value != "NULL")
    }

    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number<T: FromStr + Default>(&self, name: &str) -> T {
        self.text(name).parse().unwrap_or_default()
    }

    pub fn is_on(&self, name: &str) -> bool {
        ["1", "on", "yes"].iter().any(|word| self.text(name).eq_ignore_ascii_case(word))
    }

    pub fn has_value_under(&self, prefix: &str) -> bool {
        self.0.iter().any(|(name, value)| name.starts_with(prefix) && !value.is_empty())
    }
}

fn normalize(name: &str) -> String {
    name.to_lowercase().replace("master", "source").replace("slave", "replica")
}

fn unescape(field: &str) -> String {
    let unescape_part = |part: &str| part.replace("\\n", "\n").replace("\\t", "\t").replace("\\0", "\0");
    Vec::from_iter(field.split("\\\\").map(unescape_part)).join("\\")
}

fn parse_rows(result: &str) -> Vec<Row> {
    let mut lines = result.lines();
    let names = Vec::from_iter(lines.next().unwrap_or_default().split('\t').map(normalize));
    lines.map(|line| Row(names.iter().cloned().zip(line.split('\t').map(unescape)).collect())).collect()
}

/// Quotes a string for the `sql_mode` that [`SESSION_SETUP`] sets.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

pub(super) fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    pub server: &'a MySqlServer,
    pub host: &'a str,
    pub context: &'a ActionContext,
}

impl<'a> Client<'a> {
    pub fn new(server: &'a MySqlServer, context: &'a ActionContext) -> Self {
        Self { server, host: &server.host, context }
    }

    /// The client of another server of the group.
    pub fn at(self, host: &'a str) -> Self {
        Self { host, ..self }
    }

    pub fn flavor(self) -> MySqlFlavor {
        self.server.flavor
    }

    pub async fn execute(self, script: &str) -> Result<(), Fault> {
        self.run(script, None).await.map(drop)
    }

    /// Continues after an error of this kind. Returns whether there was one.
    pub async fn execute_despite(self, script: &str, tolerated: ServerError) -> Result<bool, Fault> {
        Ok(self.run(script, Some(tolerated)).await?.1)
    }

    /// Returns the rows of each query. Each call starts a client, which with TLS may take 100 ms of CPU time to load the
    /// system's certificates.
    pub async fn query<const N: usize>(self, queries: [&str; N]) -> Result<[Vec<Row>; N], Fault> {
        Ok(self.query_despite(queries, None).await?.0)
    }

    pub async fn query_despite<const N: usize>(
        self,
        queries: [&str; N],
        tolerated: Option<ServerError>,
    ) -> Result<([Vec<Row>; N], bool), Fault> {
        let script = String::from_iter(queries.map(|query| format!("{query};\n{SEPARATOR};\n")));
        let (output, has_failed) = self.run(&script, tolerated).await?;

        let output = output.replace("\r\n", "\n");
        let results = output.strip_suffix(SEPARATOR_OUTPUT).into_iter().flat_map(|all| all.split(SEPARATOR_OUTPUT));
        let results = <[Vec<Row>; N]>::try_from(Vec::from_iter(results.map(parse_rows)));
        Ok((results.map_err(|_| self.fault("the client's output is incomplete"))?, has_failed))
    }

    /// Returns the rows of one query, or `None` if the server is up and refuses the login.
    pub async fn query_unless_refused(self, query: &str) -> Result<Option<Vec<Row>>, Fault> {
        let output = self.run_client(&format!("{query};\n"), None).await?;
        if !output.is_success() && db_client_errors::was_refused(&output) {
            return Ok(None);
        }
        Ok(Some(parse_rows(&self.check_output(output, None).await?.0)))
    }

    /// Fails if `work` takes longer than `limit`.
    pub async fn within<T>(self, limit: Duration, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        timeout(limit, work).await.unwrap_or_else(|_| Err(self.fault(&format!("no response within {limit:?}"))))
    }

    /// Fails shortly before the step's timeout, whose unknown outcome would halt a run even for an optional step.
    pub async fn before_timeout<T>(self, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        let limit = self.context.time_left().saturating_sub(REPORT_TIME);
        self.within(Duration::from_secs(limit.as_secs().max(1)), work).await
    }

    pub fn fault(self, reason: &str) -> Fault {
        Fault::new(btn::MYSQL_STATEMENT_FAILED, format!("{} on {}: {reason}", self.flavor().name(), self.host), "")
    }

    async fn run(self, script: &str, tolerated: Option<ServerError>) -> Result<(String, bool), Fault> {
        let output = self.run_client(script, tolerated).await?;
        self.check_output(output, tolerated).await
    }

    async fn run_client(self, script: &str, tolerated: Option<ServerError>) -> Result<ProgramOutput, Fault> {
        let mut program = ProgramSpec::from_command(&self.server.command(), self.context).await?;
        program.argv.extend([format!("--host={}", self.host), format!("--user={}", self.server.user)]);
        program.argv.extend(self.server.port.map(|port| format!("--port={port}")));
        program.argv.extend(OPTIONS.map(str::to_owned));
        program.argv.push(format!("--force={}", u8::from(tolerated.is_some())));
        // The statement may contain the password, in a form that is not redacted.
        program.argv.extend(self.flavor().pick(Some("--loose-print-query-on-error=0".to_owned()), None));
        program.stdin = Some(Secret::new(format!("{SESSION_SETUP}{script}")));
        program.capture = OutputCaptureMode::Response;

        // A full server has one spare connection, which the agents' probes and steps take in turn.
        let (deadline, mut backoff) =
            (Instant::now() + SPARE_CONNECTION_TIMEOUT, PollBackoff::up_to(POLL_INTERVAL_MAX));
        loop {
            let output = program.run(self.context).await.map_err(ProgramError::fault)?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            let is_full = output.stdout.is_empty() && TOO_MANY_CONNECTIONS.iter().any(|text| stderr.contains(text));
            if !is_full || Instant::now() >= deadline || !backoff.pause(self.context).await {
                return Ok(output);
            }
        }
    }

    /// Returns the standard output, and whether the tolerated error has occurred.
    async fn check_output(
        self,
        output: ProgramOutput,
        tolerated: Option<ServerError>,
    ) -> Result<(String, bool), Fault> {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_tolerated =
            |line: &&str| tolerated.is_some_and(|own| line.starts_with(&format!("ERROR {} ", own as u16)));
        let (expected, others): (Vec<_>, Vec<_>) =
            stderr.lines().filter(|line| line.starts_with("ERROR")).partition(is_tolerated);
        match others.first() {
            None if output.is_success() || !expected.is_empty() => {
                Ok((String::from_utf8_lossy(&output.stdout).into_owned(), !expected.is_empty()))
            }
            None => Err(self.fault(&(output.format_status() + &output.quoted_last_line(self.context)))),
            Some(_) if self.is_down(&output).await => {
                let message = format!("{} on {} is not running", self.flavor().name(), self.host);
                Err(Fault::new(btn::MYSQL_NOT_RUNNING, message, "Start it."))
            }
            Some(error) if error.starts_with(&format!("ERROR {} ", ServerError::AccessDenied as u16)) => {
                let hint =
                    "check the secret, and that no option file of the client sets a password, which overrides it";
                Err(self.fault(&format!("{}; {hint}", self.context.redact(error))))
            }
            Some(error) => Err(self.fault(&self.context.redact(error))),
        }
    }

    /// MariaDB's client reports a hung server with a full backlog like one that is down. A connection without a login
    /// counts toward `max_connect_errors`, so it only confirms what the client has reported.
    async fn is_down(self, output: &ProgramOutput) -> bool {
        let connect = TcpStream::connect((self.host, self.server.port.unwrap_or(DEFAULT_PORT)));
        db_client_errors::found_no_listener(output).await
            && matches!(timeout(REFUSAL_TIMEOUT, connect).await, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_unescaped_and_named_in_current_terms() {
        let rows = parse_rows("Master_Host\tLast_Error\tLag\ndb1\ta\\nb\\\\nc\\td\tNULL\n");
        assert_eq!([rows[0].text("source_host"), rows[0].text("last_error")], ["db1", "a\nb\\nc\td"]);
        assert!(rows[0].get("lag").is_none() && parse_rows("").is_empty());
    }
}
