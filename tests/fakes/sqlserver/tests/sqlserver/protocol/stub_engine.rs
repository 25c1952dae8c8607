//! A stub engine that supports a few commands and records the requests it receives.
//!
//! It replaces the simulator's engine so that protocol tests fail only on protocol bugs. Sockets, TLS and sessions are
//! real.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use baton_sqlserver::interface::{
    ResultSetColumn, SqlBackend, SqlLoginRequest, SqlLoginResult, SqlResponsePart, SqlRpcParameter, SqlServerMessage,
    SqlSessionId, SqlSessionRequest, SqlType, SqlValue,
};
use baton_sqlserver::tds::{self, ServerCertificate, ServerEncryptionMode, TdsServerOptions};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub const USER: &str = "sa";
pub const PASSWORD: &str = "Geheim-1 ä€";

/// An event that the stub SQL engine records, so that tests can assert on it.
#[derive(Debug, Clone, PartialEq)]
pub enum StubEngineEvent {
    LoggedIn(SqlSessionId, SqlLoginRequest),
    Requested(SqlSessionId, SqlSessionRequest),
    Cancelled(SqlSessionId),
    /// The engine detected that the client disconnected.
    Abandoned(SqlSessionId),
    Reset(SqlSessionId),
    LoggedOut(SqlSessionId),
}

pub struct StubSqlEngine {
    next: AtomicU16,
    sessions: Mutex<BTreeMap<SqlSessionId, CancellationToken>>,
    events: watch::Sender<Vec<StubEngineEvent>>,
    /// If set, every login is redirected to this port.
    pub route: OnceLock<u16>,
}

impl StubSqlEngine {
    fn record(&self, event: StubEngineEvent) {
        self.events.send_modify(|events| events.push(event));
    }

    /// Kills a session, as KILL does.
    pub fn kill(&self, spid: SqlSessionId) {
        self.sessions.lock().unwrap()[&spid].cancel();
    }

    pub fn sessions(&self) -> Vec<SqlSessionId> {
        self.sessions.lock().unwrap().keys().copied().collect()
    }

    pub fn events(&self) -> Vec<StubEngineEvent> {
        self.events.borrow().clone()
    }

    /// Returns the received batches, in order.
    pub fn batches(&self) -> Vec<String> {
        let of = |event| match event {
            StubEngineEvent::Requested(_, SqlSessionRequest::Batch(text)) => Some(text),
            _ => None,
        };
        self.events().into_iter().filter_map(of).collect()
    }

    /// Waits until the recorded events satisfy the predicate.
    pub async fn wait_until(&self, description: &str, predicate: impl Fn(&[StubEngineEvent]) -> bool) {
        let mut events = self.events.subscribe();
        let waited = tokio::time::timeout(DEADLINE, events.wait_for(|events| predicate(events))).await;
        assert!(waited.is_ok(), "timed out waiting for {description}; events: {:#?}", self.events());
    }
}

/// Timeout for every wait in these tests. Reaching it fails the test.
pub const DEADLINE: std::time::Duration = std::time::Duration::from_secs(20);

/// A stub server listening on a loopback address.
pub struct StubTdsServer {
    pub engine: Arc<StubSqlEngine>,
    pub address: SocketAddr,
    shutdown: CancellationToken,
    served: tokio::task::JoinHandle<()>,
}

impl StubTdsServer {
    pub async fn start(encryption: ServerEncryptionMode, certificate: Option<ServerCertificate>) -> Self {
        Self::with(TdsServerOptions { encryption, certificate, ..TdsServerOptions::default() }).await
    }

    pub async fn with(options: TdsServerOptions) -> Self {
        let toy = Arc::new(StubSqlEngine {
            next: AtomicU16::new(51),
            sessions: Mutex::default(),
            events: watch::Sender::new(Vec::new()),
            route: OnceLock::new(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let served = tokio::spawn({
            let (toy, shutdown) = (Arc::clone(&toy) as Arc<dyn SqlBackend>, shutdown.clone());
            async move { tds::serve(listener, toy, options, shutdown).await.unwrap() }
        });
        Self { engine: toy, address, shutdown, served }
    }

    /// Stops the server and all its sessions.
    pub async fn stop(mut self) {
        self.shutdown.cancel();
        tokio::time::timeout(DEADLINE, &mut self.served).await.expect("the instance stops").unwrap();
    }
}

impl Drop for StubTdsServer {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

pub fn message(number: i32, class: u8, text: &str) -> SqlServerMessage {
    SqlServerMessage { number, state: 3, class, text: text.into(), procedure: "sp_toy".into(), line: 7 }
}

pub fn column(name: &str, kind: SqlType) -> ResultSetColumn {
    ResultSetColumn { name: name.into(), kind, nullable: true }
}

/// Returns a column and a sample value for every type.
pub fn types() -> Vec<(ResultSetColumn, SqlValue)> {
    vec![
        (column("bit", SqlType::Bit), SqlValue::Bit(true)),
        (column("tinyint", SqlType::TinyInt), SqlValue::TinyInt(200)),
        (column("smallint", SqlType::SmallInt), SqlValue::SmallInt(-300)),
        (column("int", SqlType::Int), SqlValue::Int(-70_000)),
        (column("bigint", SqlType::BigInt), SqlValue::BigInt(1 << 40)),
        (column("float", SqlType::Float), SqlValue::Float(1.5)),
        (column("numeric", SqlType::Numeric { precision: 25 }), SqlValue::Numeric(-1_234_567_890_123_456_789_012_345)),
        // This value is 2026-11-21 03:50:29.123, which `datetime` can represent with its 1/300-second precision.
        (column("datetime", SqlType::DateTime), SqlValue::DateTime(1_795_233_029_123)),
        (column("nvarchar", SqlType::NVarChar { length: 40 }), SqlValue::Text("Größe 中 𝄞".into())),
        (column("nvarchar_max", SqlType::NVarChar { length: 0 }), SqlValue::Text("lang ".repeat(5000))),
        (column("varchar", SqlType::VarChar { length: 20 }), SqlValue::Text("für 5 €".into())),
        (column("char", SqlType::Char { length: 5 }), SqlValue::Text("ab".into())),
        (column("varbinary", SqlType::VarBinary { length: 8 }), SqlValue::Binary(vec![0, 1, 254, 255])),
        (column("varbinary_max", SqlType::VarBinary { length: 0 }), SqlValue::Binary(vec![7; 20_000])),
        (
            column("guid", SqlType::UniqueIdentifier),
            SqlValue::Guid(*b"\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0A\x0B\x0C\x0D\x0E\x0F\x10"),
        ),
    ]
}

#[async_trait::async_trait]
impl SqlBackend for StubSqlEngine {
    fn name(&self) -> &str {
        "TOY"
    }

    async fn log_in(&self, login: SqlLoginRequest) -> SqlLoginResult {
        if login.user != USER || login.password != PASSWORD {
            return SqlLoginResult::Refused(vec![SqlServerMessage {
                state: 1,
                ..message(18456, 14, &format!("Login failed for user '{}'.", login.user))
            }]);
        }
        if let Some(port) = self.route.get() {
            return SqlLoginResult::Routed { host: "127.0.0.1".into(), port: *port };
        }
        match login.database.as_str() {
            "gone" => {
                return SqlLoginResult::Refused(vec![
                    message(4060, 11, "Cannot open database \"gone\" requested by the login. The login failed."),
                    message(18456, 14, "Login failed for user 'sa'."),
                ]);
            }
            "routed" => return SqlLoginResult::Routed { host: "replica.example".into(), port: 14_331 },
            _ => {}
        }
        let spid = self.next.fetch_add(1, Ordering::SeqCst);
        let cut = CancellationToken::new();
        self.sessions.lock().unwrap().insert(spid, cut.clone());
        let database = if login.database.is_empty() { "master".to_owned() } else { login.database.clone() };
        self.record(StubEngineEvent::LoggedIn(spid, login));
        let messages = vec![
            message(5701, 0, &format!("Changed database context to '{database}'.")),
            message(5703, 0, "Changed language setting to us_english."),
        ];
        SqlLoginResult::Accepted { spid, database, messages, disconnect: cut }
    }

    async fn execute(
        &self,
        spid: SqlSessionId,
        request: SqlSessionRequest,
        answers: mpsc::Sender<SqlResponsePart>,
        cancelled: CancellationToken,
    ) {
        self.record(StubEngineEvent::Requested(spid, request.clone()));
        let ended = match request {
            SqlSessionRequest::Batch(text) => self.batch(spid, &text, &answers, &cancelled).await,
            SqlSessionRequest::Procedure { name, parameters } => procedure(&name, parameters, &answers).await,
        };
        if ended.is_err() {
            self.record(StubEngineEvent::Abandoned(spid));
        }
    }

    async fn reset(&self, spid: SqlSessionId) {
        self.record(StubEngineEvent::Reset(spid));
    }

    async fn log_out(&self, spid: SqlSessionId) {
        self.sessions.lock().unwrap().remove(&spid);
        self.record(StubEngineEvent::LoggedOut(spid));
    }
}

type ResponseSendResult = Result<(), mpsc::error::SendError<SqlResponsePart>>;

fn done(rows: u64) -> SqlResponsePart {
    SqlResponsePart::Done { rows: Some(rows), failed: false }
}

fn failed() -> SqlResponsePart {
    SqlResponsePart::Done { rows: None, failed: true }
}

fn one_value(kind: SqlType, value: SqlValue) -> Vec<SqlResponsePart> {
    vec![SqlResponsePart::Columns(vec![column("v", kind)]), SqlResponsePart::Row(vec![value]), done(1)]
}

impl StubSqlEngine {
    async fn batch(
        &self,
        spid: SqlSessionId,
        text: &str,
        answers: &mpsc::Sender<SqlResponsePart>,
        cancelled: &CancellationToken,
    ) -> ResponseSendResult {
        let (command, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        match (command, rest) {
            ("ROWS", count) => {
                let count: u64 = count.parse().unwrap();
                let columns = vec![column("n", SqlType::BigInt), column("t", SqlType::NVarChar { length: 400 })];
                answers.send(SqlResponsePart::Columns(columns)).await?;
                for number in 0..count {
                    let row = vec![SqlValue::BigInt(number as i64), SqlValue::Text(format!("{number:0200}"))];
                    answers.send(SqlResponsePart::Row(row)).await?;
                }
                answers.send(done(count)).await
            }
            ("WAIT", rows) => {
                if rows == "ROWS" {
                    answers.send(SqlResponsePart::Columns(vec![column("v", SqlType::Int)])).await?;
                    answers.send(SqlResponsePart::Row(vec![SqlValue::Int(1)])).await?;
                }
                tokio::select! {
                    () = cancelled.cancelled() => self.record(StubEngineEvent::Cancelled(spid)),
                    () = answers.closed() => self.record(StubEngineEvent::Abandoned(spid)),
                }
                if rows == "ROWS" {
                    answers.send(SqlResponsePart::Row(vec![SqlValue::Int(2)])).await?;
                }
                answers.send(failed()).await
            }
            ("ENDLESS", "") => {
                answers.send(SqlResponsePart::Columns(vec![column("v", SqlType::Int)])).await?;
                while !cancelled.is_cancelled() {
                    answers.send(SqlResponsePart::Row(vec![SqlValue::Int(1)])).await?;
                }
                self.record(StubEngineEvent::Cancelled(spid));
                answers.send(failed()).await
            }
            _ => {
                for answer in immediate_responses(command, rest) {
                    answers.send(answer).await?;
                }
                Ok(())
            }
        }
    }
}

/// Returns the response to a command that completes immediately. This is a separate, non-async function because each
/// `await` in the async code adds compile time.
fn immediate_responses(command: &str, rest: &str) -> Vec<SqlResponsePart> {
    let ended = || SqlResponsePart::Done { rows: None, failed: false };
    let columns = || SqlResponsePart::Columns(vec![column("v", SqlType::Int)]);
    let row = |value| SqlResponsePart::Row(vec![value]);
    let server_message = |number, class, text: &str| SqlResponsePart::Message(message(number, class, text));
    match (command, rest) {
        ("SELECT", number) if number.parse::<i32>().is_ok() => {
            one_value(SqlType::Int, SqlValue::Int(number.parse().unwrap()))
        }
        ("TYPES", "") => {
            let (columns, values): (Vec<_>, Vec<_>) = types().into_iter().unzip();
            let nulls = vec![SqlValue::Null; values.len()];
            vec![SqlResponsePart::Columns(columns), SqlResponsePart::Row(values), SqlResponsePart::Row(nulls), done(2)]
        }
        ("BIG", length) => {
            let text = "0123456789".chars().cycle().take(length.parse().unwrap()).collect();
            one_value(SqlType::NVarChar { length: 0 }, SqlValue::Text(text))
        }
        ("SETS", "") => {
            let mut sets = one_value(SqlType::Int, SqlValue::Int(1));
            sets.extend([
                done(3),
                server_message(0, 10, "between"),
                SqlResponsePart::Columns(vec![column("empty", SqlType::Int)]),
                done(0),
            ]);
            sets.extend(one_value(SqlType::VarChar { length: 9 }, SqlValue::Text("last".into())));
            sets
        }
        ("NOTHING", "") => Vec::new(),
        ("INFO", "") => vec![server_message(0, 10, "hello"), ended()],
        ("ERROR", "") => vec![server_message(50_001, 16, "it went wrong"), failed()],
        ("ERRORS", "") => {
            vec![server_message(4305, 16, "too recent"), server_message(3013, 16, "terminating abnormally"), failed()]
        }
        ("ERROR_AFTER_ROWS", "") => {
            vec![columns(), row(SqlValue::Int(1)), server_message(1205, 13, "deadlock"), failed()]
        }
        ("SEVERE", "") => vec![server_message(823, 24, "the disk is gone"), failed()],
        ("MISFIT", "") => {
            let mistyped = SqlValue::Text("not a number".into());
            vec![columns(), row(SqlValue::Int(1)), row(mistyped), row(SqlValue::Int(2)), done(3)]
        }
        ("PANIC", "") => panic!("panic requested by the test"),
        ("CUT", "") => vec![columns(), row(SqlValue::Int(1)), SqlResponsePart::Disconnect],
        ("USE" | "use", database) => {
            let database = database.trim_matches(['[', ']']);
            let text = format!("Changed database context to '{database}'.");
            vec![SqlResponsePart::Database(database.to_owned()), server_message(5701, 0, &text), ended()]
        }
        ("BEGIN" | "COMMIT" | "ROLLBACK" | "SET" | "SAVE", _) => vec![ended()],
        _ => vec![server_message(102, 15, &format!("Incorrect syntax near '{command}'.")), failed()],
    }
}

/// Echoes the name, type and value of every parameter, then returns a status and modified output parameters.
async fn procedure(
    name: &str,
    parameters: Vec<SqlRpcParameter>,
    answers: &mpsc::Sender<SqlResponsePart>,
) -> ResponseSendResult {
    if name == "sp_broken" {
        answers.send(SqlResponsePart::Message(message(50_002, 16, "the procedure went wrong"))).await?;
        answers.send(SqlResponsePart::Done { rows: None, failed: true }).await?;
        return answers.send(SqlResponsePart::ReturnStatus(-6)).await;
    }
    let columns =
        vec![column("name", SqlType::NVarChar { length: 128 }), column("value", SqlType::NVarChar { length: 0 })];
    answers.send(SqlResponsePart::Columns(columns)).await?;
    let count = parameters.len() as u64;
    for parameter in &parameters {
        let value = format!("{:?}", parameter.value);
        answers.send(SqlResponsePart::Row(vec![SqlValue::Text(parameter.name.clone()), SqlValue::Text(value)])).await?;
    }
    answers.send(done(count)).await?;
    for parameter in parameters.into_iter().filter(|parameter| parameter.output) {
        answers.send(SqlResponsePart::Output(SqlRpcParameter { value: SqlValue::Int(4711), ..parameter })).await?;
    }
    answers.send(SqlResponsePart::ReturnStatus(if name == "sp_executesql" { 0 } else { 5 })).await
}
