//! A common interface for querying an instance through three clients: tiberius and two third-party Python drivers.
//!
//! Every conformance case runs through all of them, because a client and a server by the same author could share a
//! mistake. A missing client fails the test with installation instructions.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value as Json, json};
use tiberius::{AuthMethod, ColumnData, Config, EncryptionLevel, ToSql};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_util::compat::TokioAsyncWriteCompatExt as _;

/// The client library that runs a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlClientDriver {
    /// The Rust client tiberius. It reports only the first error of a response, and no informational messages.
    Tiberius,
    /// The Python client python-tds. It reports every error and informational message.
    PyTds,
    /// The Python client pymssql, which uses FreeTDS. It merges all errors of a response into one error with all their
    /// texts. That error has the number of the most severe error, or of the first if several tie. If a statement
    /// succeeds, pymssql reports all informational messages.
    PyMsSql,
}

pub const ALL: [SqlClientDriver; 3] = [SqlClientDriver::Tiberius, SqlClientDriver::PyTds, SqlClientDriver::PyMsSql];

/// The instance to connect to, and the login settings.
#[derive(Debug, Clone)]
pub struct SqlConnectionSettings {
    pub address: SocketAddr,
    pub user: String,
    pub password: String,
    /// The database to connect to. If empty, the login's default database is used.
    pub database: String,
    /// Sets ApplicationIntent=ReadOnly if the client supports it ([`Client::has_read_only_intent`]).
    pub read_only: bool,
    /// The CA certificate file. If set, the client connects to `localhost` with TLS and verifies the server certificate
    /// for that name. If unset, the client does not use TLS, except for pymssql, which decides on its own.
    pub ca_file: Option<std::path::PathBuf>,
    /// If true, the Python clients keep their default settings, and therefore open a transaction immediately. If false,
    /// they use autocommit.
    pub defaults: bool,
    /// Time in seconds after which the Python clients cancel a query.
    pub timeout_s: Option<u32>,
}

impl SqlConnectionSettings {
    pub fn new(address: SocketAddr, user: &str, password: &str) -> Self {
        Self {
            address,
            user: user.into(),
            password: password.into(),
            database: String::new(),
            read_only: false,
            ca_file: None,
            defaults: false,
            timeout_s: None,
        }
    }

    pub fn database(mut self, database: &str) -> Self {
        self.database = database.into();
        self
    }

    pub fn read_only(mut self) -> Self {
        self.read_only = true;
        self
    }

    pub fn ca_file(mut self, file: &Path) -> Self {
        self.ca_file = Some(file.into());
        self
    }

    pub fn defaults(mut self) -> Self {
        self.defaults = true;
        self
    }

    pub fn timeout_s(mut self, seconds: u32) -> Self {
        self.timeout_s = Some(seconds);
        self
    }
}

#[derive(Debug, Clone)]
pub enum SqlClientStatement {
    /// A statement that is sent as a plain SQL batch, without parameters.
    Batch(String),
    /// A parameterized query and its values, which may be numbers, strings, booleans or null. Placeholders are `@P1`,
    /// `@P2` for tiberius and `%s` for the Python clients. pymssql substitutes the values into the SQL text itself.
    Parameters(String, Vec<Json>),
    /// A call of a stored procedure by name, with its arguments. Only the Python clients support this.
    Procedure(String, Vec<Json>),
}

impl From<&str> for SqlClientStatement {
    fn from(text: &str) -> Self {
        SqlClientStatement::Batch(text.into())
    }
}

/// A result set with its values as JSON. `bit` values are booleans, and integers and `float` values are numbers. All
/// other non-null values are strings, including `numeric`, `datetime` (`2026-11-21T03:50:29.123`), `uniqueidentifier`
/// (upper case) and binary (`0x0a…`).
#[derive(Debug, Clone, PartialEq, Default, serde::Deserialize)]
pub struct ClientResultSet {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Json>>,
}

#[derive(Debug, Clone, PartialEq, Default, serde::Deserialize)]
pub struct ClientQueryResult {
    pub sets: Vec<ClientResultSet>,
    /// Informational messages, if the client reports them.
    pub messages: Vec<String>,
    /// A procedure's return status, if the client reports it (python-tds).
    #[serde(default)]
    pub status: Option<i32>,
}

impl ClientQueryResult {
    /// The first value of the first result set.
    pub fn value(&self) -> &Json {
        &self.sets[0].rows[0][0]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct ServerError {
    pub number: i32,
    /// The severity class of the SQL Server error.
    pub class: u8,
    pub message: String,
}

/// A failed statement or login. `errors` is empty if the connection or the client failed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct SqlClientError {
    pub errors: Vec<ServerError>,
    /// The client's own error text.
    pub text: String,
}

impl SqlClientError {
    /// Returns the SQL Server error numbers that the client reported. Returns `[0]` if the failure has no server error,
    /// such as a failed connection.
    pub fn numbers(&self) -> Vec<i32> {
        if self.errors.is_empty() { vec![0] } else { self.errors.iter().map(|error| error.number).collect() }
    }
}

impl SqlClientDriver {
    /// Whether this client can request read-only intent. The Python clients cannot: pytds 1.11 sets a nonexistent
    /// protocol bit, and pymssql has no such option.
    pub fn has_read_only_intent(self) -> bool {
        self == SqlClientDriver::Tiberius
    }

    /// Returns the error numbers that this client is expected to report, since some clients report only one of several
    /// errors. `errors` lists the number and severity class of each error that the server sends, in order.
    pub fn reported_errors(self, errors: &[(i32, u8)]) -> Vec<i32> {
        match self {
            SqlClientDriver::Tiberius => errors.iter().take(1).map(|error| error.0).collect(),
            SqlClientDriver::PyTds => errors.iter().map(|error| error.0).collect(),
            SqlClientDriver::PyMsSql => {
                let highest = errors.iter().map(|error| error.1).max();
                errors.iter().find(|error| Some(error.1) == highest).map(|error| error.0).into_iter().collect()
            }
        }
    }

    fn python(self) -> Option<&'static str> {
        match self {
            SqlClientDriver::Tiberius => None,
            SqlClientDriver::PyTds => Some("pytds"),
            SqlClientDriver::PyMsSql => Some("pymssql"),
        }
    }
}

/// The timeout for a statement. It is longer than any test statement takes, and the test fails if it expires.
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(60);

/// The result of each statement that ran on one connection, or an error if the login failed.
pub type StatementResults = Result<Vec<Result<ClientQueryResult, SqlClientError>>, SqlClientError>;

/// Executes the statements in order on one connection.
pub fn run<S>(
    client: SqlClientDriver,
    target: &SqlConnectionSettings,
    statements: impl IntoIterator<Item = S>,
) -> impl Future<Output = StatementResults>
where
    S: Into<SqlClientStatement>,
{
    run_all(client, target, statements.into_iter().map(Into::into).collect())
}

/// The non-generic implementation of `run`. It is a separate function so that it is compiled only once.
async fn run_all(
    client: SqlClientDriver,
    target: &SqlConnectionSettings,
    statements: Vec<SqlClientStatement>,
) -> StatementResults {
    let execution = async {
        match client.python() {
            None => through_tiberius(target, &statements).await,
            Some(name) => through_python(name, target, &statements).await,
        }
    };
    tokio::time::timeout(DEADLINE, execution)
        .await
        .unwrap_or_else(|_| panic!("{client:?} timed out running {statements:?}"))
}

async fn through_python(
    name: &str,
    target: &SqlConnectionSettings,
    statements: &[SqlClientStatement],
) -> StatementResults {
    #[derive(serde::Deserialize)]
    #[serde(untagged)]
    enum PythonStatementOutcome {
        Answer(ClientQueryResult),
        Failure(SqlClientError),
    }
    #[derive(serde::Deserialize)]
    struct PythonClientOutput {
        login: Option<SqlClientError>,
        answers: Vec<PythonStatementOutcome>,
    }
    let statements: Vec<Json> = statements
        .iter()
        .map(|statement| match statement {
            SqlClientStatement::Batch(sql) => json!({ "sql": sql, "parameters": [] }),
            SqlClientStatement::Parameters(sql, parameters) => json!({ "sql": sql, "parameters": parameters }),
            SqlClientStatement::Procedure(name, parameters) => json!({ "procedure": name, "parameters": parameters }),
        })
        .collect();
    let host = if target.ca_file.is_some() { "localhost".to_owned() } else { target.address.ip().to_string() };
    let request = json!({
        "host": host,
        "port": target.address.port(),
        "user": target.user,
        "password": target.password,
        "database": target.database,
        "cafile": target.ca_file,
        "read_only": target.read_only,
        "defaults": target.defaults,
        "timeout": target.timeout_s,
        "statements": statements,
    });
    let out = python(name, target, &request).await;
    let out: PythonClientOutput =
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{name} printed {out}: {error}"));
    match out.login {
        Some(failure) => Err(failure),
        None => Ok(out
            .answers
            .into_iter()
            .map(|outcome| match outcome {
                PythonStatementOutcome::Answer(answer) => Ok(answer),
                PythonStatementOutcome::Failure(failure) => Err(failure),
            })
            .collect()),
    }
}

/// The path of the system's Python interpreter. The tests need it because the SQL Server drivers are installed as
/// Debian packages.
const PYTHON: &str = "/usr/bin/python3";

async fn python(name: &str, target: &SqlConnectionSettings, request: &Json) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/sqlserver/clients/ask.py");
    let mut command = tokio::process::Command::new(PYTHON);
    command
        .arg(script)
        .arg(name)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // FreeTDS reads its encryption settings from a configuration file, so create one that contains only those settings.
    let settings = tempfile::NamedTempFile::new().expect("make a file for FreeTDS");
    let text = match &target.ca_file {
        Some(ca_file) => format!("[global]\nencryption = require\nca file = {}\n", ca_file.display()),
        None => "[global]\n".to_owned(),
    };
    std::fs::write(settings.path(), text).expect("write FreeTDS's file");
    command.env("FREETDSCONF", settings.path()).env("PYTHONDONTWRITEBYTECODE", "1");
    let mut child = command.spawn().unwrap_or_else(|error| panic!("start {PYTHON}: {error}; {}", install_hint(name)));
    let mut stdin = child.stdin.take().expect("stdin is a pipe");
    stdin.write_all(request.to_string().as_bytes()).await.expect("send the request to the client");
    drop(stdin);
    let output = child.wait_with_output().await.expect("wait for the client");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !stderr.contains("ImportError") && !stderr.contains("ModuleNotFoundError"),
        "{}\n{stderr}",
        install_hint(name)
    );
    assert!(output.status.success(), "{name} failed: {}\n{stderr}", output.status);
    String::from_utf8(output.stdout).expect("JSON is UTF-8")
}

fn install_hint(name: &str) -> String {
    let packages = if name == "pytds" { "python3-tds and python3-openssl" } else { "python3-pymssql" };
    format!("{name} is not available: install the Debian packages {packages} (tests/run does this)")
}

async fn through_tiberius(target: &SqlConnectionSettings, statements: &[SqlClientStatement]) -> StatementResults {
    let mut config = Config::new();
    config.host(if target.ca_file.is_some() { "localhost".to_owned() } else { target.address.ip().to_string() });
    config.port(target.address.port());
    config.authentication(AuthMethod::sql_server(&target.user, &target.password));
    if !target.database.is_empty() {
        config.database(&target.database);
    }
    config.readonly(target.read_only);
    match &target.ca_file {
        Some(ca_file) => {
            config.encryption(EncryptionLevel::Required);
            config.trust_cert_ca(ca_file.to_str().expect("a test's path is UTF-8"));
        }
        None => config.encryption(EncryptionLevel::NotSupported),
    }
    let socket = TcpStream::connect(target.address).await.map_err(|error| failure(&error.into()))?;
    let mut client = tiberius::Client::connect(config, socket.compat_write()).await.map_err(|error| failure(&error))?;
    let mut answers = Vec::new();
    for statement in statements {
        answers.push(execute_statement(&mut client, statement).await.map_err(|error| failure(&error)));
    }
    Ok(answers)
}

async fn execute_statement<S>(
    client: &mut tiberius::Client<S>,
    statement: &SqlClientStatement,
) -> tiberius::Result<ClientQueryResult>
where
    S: futures::AsyncRead + futures::AsyncWrite + Unpin + Send,
{
    use futures::TryStreamExt as _;
    let owned: Vec<Box<dyn ToSql>>;
    let mut stream = match statement {
        SqlClientStatement::Batch(sql) => client.simple_query(sql.as_str()).await?,
        SqlClientStatement::Parameters(sql, parameters) => {
            owned = parameters.iter().map(parameter).collect();
            let borrowed: Vec<&dyn ToSql> = owned.iter().map(AsRef::as_ref).collect();
            client.query(sql.as_str(), &borrowed).await?
        }
        SqlClientStatement::Procedure(..) => panic!("procedures by name go through Python"),
    };
    let mut answer = ClientQueryResult::default();
    while let Some(item) = stream.try_next().await? {
        match item {
            tiberius::QueryItem::Metadata(metadata) => answer.sets.push(ClientResultSet {
                columns: metadata.columns().iter().map(|column| column.name().to_owned()).collect(),
                rows: Vec::new(),
            }),
            tiberius::QueryItem::Row(row) => {
                let row = row.into_iter().map(json_of).collect();
                answer.sets.last_mut().expect("rows come after their columns").rows.push(row);
            }
        }
    }
    Ok(answer)
}

fn parameter(value: &Json) -> Box<dyn ToSql> {
    match value {
        Json::Null => Box::new(None::<&str>),
        Json::Bool(bit) => Box::new(*bit),
        Json::Number(number) if number.is_i64() => {
            match i32::try_from(number.as_i64().expect("the number is an i64")) {
                Ok(int) => Box::new(int),
                Err(_) => Box::new(number.as_i64()),
            }
        }
        Json::Number(number) => Box::new(number.as_f64()),
        Json::String(text) => Box::new(text.clone()),
        other => panic!("unsupported parameter value: {other}"),
    }
}

fn json_of(data: ColumnData<'static>) -> Json {
    let text = |text: Option<String>| text.map_or(Json::Null, Json::String);
    match &data {
        ColumnData::U8(number) => json!(number),
        ColumnData::I16(number) => json!(number),
        ColumnData::I32(number) => json!(number),
        ColumnData::I64(number) => json!(number),
        ColumnData::F32(number) => json!(number),
        ColumnData::F64(number) => json!(number),
        ColumnData::Bit(bit) => json!(bit),
        ColumnData::String(string) => text(string.as_ref().map(ToString::to_string)),
        ColumnData::Guid(guid) => text(guid.map(|guid| guid.to_string().to_uppercase())),
        ColumnData::Numeric(numeric) => text(numeric.map(|numeric| numeric.value().to_string())),
        ColumnData::Binary(bytes) => {
            text(bytes.as_ref().map(|bytes| bytes.iter().fold("0x".to_owned(), |hex, byte| format!("{hex}{byte:02x}"))))
        }
        ColumnData::DateTime(_) => {
            let time = <tiberius::time::chrono::NaiveDateTime as tiberius::FromSql>::from_sql(&data)
                .expect("a datetime column converts to NaiveDateTime");
            text(time.map(|time| {
                // The `Debug` format of `NaiveDateTime` is already ISO 8601, but its number of fractional digits
                // varies. Pad or truncate the fraction to three digits.
                let time = format!("{time:?}");
                let (seconds, fraction) = time.split_once('.').unwrap_or((&time, ""));
                format!("{seconds}.{fraction:0<3.3}")
            }))
        }
        other => panic!("the simulator has no such type: {other:?}"),
    }
}

fn failure(error: &tiberius::error::Error) -> SqlClientError {
    let errors = match error {
        tiberius::error::Error::Server(error) => {
            vec![ServerError { number: error.code() as i32, class: error.class(), message: error.message().to_owned() }]
        }
        _ => Vec::new(),
    };
    SqlClientError { errors, text: error.to_string() }
}
