//! The interface between the TDS protocol layer and the engine: a session's request and its streamed response. The
//! protocol layer knows no T-SQL, and the engine knows no wire format.

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A session id, as returned by `@@SPID`. User sessions start at 51.
pub type Spid = u16;

/// The contents of a LOGIN7 message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginRequest {
    pub user: String,
    pub password: String,
    /// If empty, the login's default database, `master`.
    pub database: String,
    pub application: String,
    pub client_host: String,
    /// Whether the client connected with `ApplicationIntent=ReadOnly`.
    pub read_only_intent: bool,
    /// Whether the connection is encrypted (for `sys.dm_exec_connections` and logins that require encryption).
    pub encrypted: bool,
}

/// The result of a login.
#[derive(Debug, Clone, PartialEq)]
pub enum LoginResult {
    Accepted {
        spid: Spid,
        database: String,
        /// INFO messages such as 5701 and 5703.
        messages: Vec<SqlServerMessage>,
        /// Cancelled when the session must be closed: it was killed, a role change disconnected it, or the instance is
        /// stopping.
        disconnect: CancellationToken,
    },
    /// Redirects the client to another server (read-only routing).
    Routed { host: String, port: u16 },
    /// The error messages, in order. The connection closes after them.
    Refused(Vec<SqlServerMessage>),
}

/// A client request within a session.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlSessionRequest {
    Batch(String),
    /// A stored procedure call by name. `sp_executesql` arrives this way, with `@stmt`, `@params` and the values.
    Procedure {
        name: String,
        parameters: Vec<RpcParameter>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct RpcParameter {
    /// Includes the `@`. Empty for a positional parameter.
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
    /// `numeric(precision, 0)`.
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
pub struct ResultColumn {
    pub name: String,
    pub kind: SqlType,
    pub nullable: bool,
}

/// An error (class above 10) or an informational message.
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

/// One part of a streamed response.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlResponsePart {
    Columns(Vec<ResultColumn>),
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
    /// An output parameter.
    Output(RpcParameter),
    /// Closes the connection in the middle of the response, without a message.
    Disconnect,
}

/// The engine interface that the protocol layer calls.
#[async_trait::async_trait]
pub trait SqlBackend: Send + Sync + 'static {
    /// The instance name, as returned by `@@SERVERNAME`.
    fn name(&self) -> &str;
    async fn log_in(&self, login: LoginRequest) -> LoginResult;
    /// Streams the response and returns when the request has finished. `cancelled` is the client's attention signal. If
    /// `answers` is closed, the client has disconnected, and the statement ends as it would on a real server.
    async fn execute(
        &self,
        spid: Spid,
        request: SqlSessionRequest,
        answers: mpsc::Sender<SqlResponsePart>,
        cancelled: CancellationToken,
    );
    /// RESETCONNECTION: resets the session state to that of a fresh login.
    async fn reset(&self, spid: Spid);
    async fn log_out(&self, spid: Spid);
}
