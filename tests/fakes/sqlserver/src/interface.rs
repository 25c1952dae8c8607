//! The interface between the TDS protocol layer and the engine: a session's request and its streamed response. The
//! protocol layer knows no T-SQL, and the engine knows no wire format.

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A session id, as returned by `@@SPID`. User sessions start at 51.
pub type SqlSessionId = u16;

/// The contents of a client's TDS login message (LOGIN7).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlLoginRequest {
    pub user: String,
    pub password: String,
    /// For Windows authentication, the proof that replaces the password.
    pub ntlm: Option<crate::ntlm::NtlmProof>,
    /// The database to connect to. If empty, the login's default database is used, usually `master`.
    pub database: String,
    pub application: String,
    pub client_host: String,
    /// Whether the client connected with `ApplicationIntent=ReadOnly`.
    pub read_only_intent: bool,
    /// Whether the connection is encrypted (for logins that require encryption).
    pub encrypted: bool,
}

/// The simulated server's response to a login attempt.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlLoginResult {
    Accepted {
        spid: SqlSessionId,
        database: String,
        /// Informational messages sent at login, such as 5701 (database changed) and 5703 (language changed).
        messages: Vec<SqlServerMessage>,
        /// Cancelled when the session must be closed: it was killed, a role change disconnected it, or the instance is
        /// stopping.
        disconnect: CancellationToken,
    },
    /// Redirects the client to another server (read-only routing).
    Routed { host: String, port: u16 },
    /// The login was refused. The server sends these error messages and then closes the connection.
    Refused(Vec<SqlServerMessage>),
}

/// A client request within a session.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlSessionRequest {
    Batch(String),
    /// A stored procedure call by name. `sp_executesql` arrives this way, with `@stmt`, `@params` and the values.
    Procedure {
        name: String,
        parameters: Vec<SqlRpcParameter>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct SqlRpcParameter {
    /// The parameter's name, including the leading `@`. Empty for a positional parameter.
    pub name: String,
    pub value: SqlValue,
    pub output: bool,
}

/// A value in a row or a parameter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SqlValue {
    Null,
    Bit(bool),
    TinyInt(u8),
    SmallInt(i16),
    Int(i32),
    BigInt(i64),
    Float(f64),
    /// A value of the SQL type `numeric(precision, 0)`, which has no fractional digits.
    Numeric(i128),
    /// Milliseconds since 1970-01-01 UTC, for `datetime`.
    DateTime(i64),
    Text(String),
    Binary(Vec<u8>),
    /// A `uniqueidentifier`, as 16 bytes in the order in which they are written.
    Guid([u8; 16]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SqlType {
    Bit,
    TinyInt,
    SmallInt,
    Int,
    BigInt,
    Float,
    Numeric {
        precision: u8,
    },
    DateTime,
    /// The type `nvarchar(length)`. A length of 0 means `nvarchar(max)`.
    NVarChar {
        length: u16,
    },
    VarChar {
        length: u16,
    },
    Char {
        length: u16,
    },
    VarBinary {
        length: u16,
    },
    UniqueIdentifier,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultSetColumn {
    pub name: String,
    pub kind: SqlType,
    pub nullable: bool,
}

/// An error or informational message from SQL Server. It is an error if its severity (`class`) is above 10.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlServerMessage {
    pub number: i32,
    pub state: u8,
    /// The message's SQL Server severity level.
    pub class: u8,
    pub text: String,
    pub procedure: String,
    pub line: i32,
}

/// One part of the streamed response to a SQL request.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlResponsePart {
    Columns(Vec<ResultSetColumn>),
    Row(Vec<SqlValue>),
    /// An error or informational message. An error alone does not end the batch.
    Message(SqlServerMessage),
    /// The current database has changed.
    Database(String),
    /// A statement has finished. `rows` is set if the row count is valid, `failed` after an error.
    Done {
        rows: Option<u64>,
        failed: bool,
    },
    /// A procedure's return status.
    ReturnStatus(i32),
    /// The value of a stored procedure's output parameter.
    Output(SqlRpcParameter),
    /// Closes the connection in the middle of the response, without a message.
    Disconnect,
}

/// The interface through which the TDS protocol layer calls the simulated SQL engine.
#[async_trait::async_trait]
pub trait SqlBackend: Send + Sync + 'static {
    /// The instance name, as returned by `@@SERVERNAME`.
    fn name(&self) -> &str;
    async fn log_in(&self, login: SqlLoginRequest) -> SqlLoginResult;
    /// Executes a request, streams the response to `answers`, and returns when the request has finished. `cancelled`
    /// fires when the client cancels the request (TDS attention). If `answers` is closed, the client has disconnected,
    /// and the statement ends as it would on a real server.
    async fn execute(
        &self,
        spid: SqlSessionId,
        request: SqlSessionRequest,
        answers: mpsc::Sender<SqlResponsePart>,
        cancelled: CancellationToken,
    );
    /// Resets the session's state to that of a new login. The client requests this with the TDS flag RESETCONNECTION.
    async fn reset(&self, spid: SqlSessionId);
    async fn log_out(&self, spid: SqlSessionId);
}
