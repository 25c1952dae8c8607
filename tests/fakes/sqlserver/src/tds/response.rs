//! Encodes the parts of the SQL engine's response as TDS tokens, in the order that clients expect. This module does no
//! I/O.
//!
//! A DONE token has a flag that says whether more results follow. The encoder therefore delays each DONE token until it
//! sees the next part or the end of the response.

use bytes::BytesMut;

use super::column::{self, ColumnTypeMismatch};
use super::login::TdsVersion;
use super::token::{self, DoneTokenStatus, DoneTokenType, EnvChangeToken};
use crate::interface::{ResultSetColumn, SqlResponsePart, SqlRpcParameter, SqlServerMessage};

/// Encodes the response to one request.
#[derive(Debug)]
pub struct ResponseEncoder<'a> {
    server: &'a str,
    version: TdsVersion,
    /// Whether this response is for a procedure call, which uses different TDS tokens than a SQL batch.
    in_procedure: bool,
    database: &'a mut String,
    columns: Vec<ResultSetColumn>,
    rows_open: bool,
    pending_done: Option<DoneTokenStatus>,
    failed: bool,
    severe: bool,
    returned: Option<i32>,
    outputs: Vec<SqlRpcParameter>,
    mode: ResponseForwardingMode,
}

/// Which parts of the engine's response are forwarded to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseForwardingMode {
    Everything,
    /// Forward only server messages and session state changes, and drop result sets.
    Messages,
    /// The client has cancelled the request. Result sets are dropped, as in the `Messages` mode, and the response ends
    /// by acknowledging the cancellation.
    Cancelled,
}

/// The engine's response is inconsistent and cannot be encoded.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ResponseEncodeError {
    #[error(transparent)]
    TypeMismatch(#[from] ColumnTypeMismatch),
    #[error("row has {values} values but the result set has {columns} columns")]
    Width { columns: usize, values: usize },
}

impl<'a> ResponseEncoder<'a> {
    /// Creates an encoder for one response. `database` is the session's current database, which the encoder updates.
    pub fn new(server: &'a str, version: TdsVersion, in_procedure: bool, database: &'a mut String) -> Self {
        Self {
            server,
            version,
            in_procedure,
            database,
            columns: Vec::new(),
            rows_open: false,
            pending_done: None,
            failed: false,
            severe: false,
            returned: None,
            outputs: Vec::new(),
            mode: ResponseForwardingMode::Everything,
        }
    }

    /// Stops forwarding results because the client has cancelled the request.
    pub fn cancel(&mut self) {
        self.mode = ResponseForwardingMode::Cancelled;
    }

    /// Stops forwarding result sets. Server messages are still sent, and so is the final status that says whether the
    /// request succeeded.
    pub fn suppress_results(&mut self) {
        if self.mode == ResponseForwardingMode::Everything {
            self.mode = ResponseForwardingMode::Messages;
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.mode == ResponseForwardingMode::Cancelled
    }

    /// Whether the response contains a fatal SQL Server error (severity 20 or above), after which the server closes the
    /// connection.
    pub fn is_severe(&self) -> bool {
        self.severe
    }

    /// Whether the last statement failed. After `suppress_results` or `cancel`, a failure is no longer cleared by a
    /// later successful statement.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Encodes one part of the engine's response into `out`. A DONE token is held back until it is known whether more
    /// results follow. The caller handles [`SqlResponsePart::Disconnect`].
    pub fn put(&mut self, out: &mut BytesMut, answer: SqlResponsePart) -> Result<(), ResponseEncodeError> {
        match answer {
            SqlResponsePart::Columns(_) | SqlResponsePart::Row(_) | SqlResponsePart::Output(_)
                if self.mode != ResponseForwardingMode::Everything => {}
            SqlResponsePart::Done { failed, .. } if self.mode != ResponseForwardingMode::Everything => {
                self.failed |= failed
            }
            SqlResponsePart::Columns(columns) => {
                self.flush_pending_done(out);
                column::put_columns(out, &columns);
                self.columns = columns;
                self.rows_open = true;
            }
            SqlResponsePart::Row(row) => {
                if !self.rows_open || row.len() != self.columns.len() {
                    let columns = if self.rows_open { self.columns.len() } else { 0 };
                    return Err(ResponseEncodeError::Width { columns, values: row.len() });
                }
                let before = out.len();
                if let Err(mismatch) =
                    column::put_row(out, &self.columns, &row, self.version.supports_compressed_rows())
                {
                    // Discard the partly written row, because the client would misparse it.
                    out.truncate(before);
                    return Err(mismatch.into());
                }
            }
            SqlResponsePart::Message(message) => self.put_message(out, &message),
            SqlResponsePart::Database(name) => {
                self.flush_pending_done(out);
                token::put_change(out, EnvChangeToken::Database { new: &name, old: self.database });
                *self.database = name;
            }
            SqlResponsePart::Done { rows, failed } => {
                self.flush_pending_done(out);
                self.failed = failed;
                self.pending_done =
                    Some(DoneTokenStatus { rows, failed, select: self.rows_open, ..DoneTokenStatus::default() });
                self.rows_open = false;
            }
            SqlResponsePart::ReturnStatus(status) => self.returned = Some(status),
            SqlResponsePart::Output(parameter) => self.outputs.push(parameter),
            SqlResponsePart::Disconnect => {}
        }
        Ok(())
    }

    fn put_message(&mut self, out: &mut BytesMut, message: &SqlServerMessage) {
        self.flush_pending_done(out);
        if token::is_error(message) {
            self.failed = true;
        }
        if message.class >= 20 {
            self.severe = true;
        }
        token::put_message(out, self.server, message);
    }

    /// Ends the response by writing its final TDS tokens. Set `more` if the results of another procedure call follow in
    /// the same message.
    pub fn finish(mut self, out: &mut BytesMut, more: bool) -> Result<(), ResponseEncodeError> {
        if self.is_cancelled() {
            // After cancelling a request, a client waits for a DONE token with the attention flag. This is the same for
            // every request type.
            token::put_done(
                out,
                DoneTokenType::Statement,
                DoneTokenStatus { attention: true, ..DoneTokenStatus::default() },
            );
            return Ok(());
        }
        let last = DoneTokenStatus { failed: self.failed, severe: self.severe, ..DoneTokenStatus::default() };
        if self.in_procedure {
            self.flush_pending_done(out);
            token::put_return_status(out, self.returned.unwrap_or(0));
            for (index, parameter) in self.outputs.iter().enumerate() {
                token::put_return_value(out, index, parameter)?;
            }
            token::put_done(out, DoneTokenType::Procedure, DoneTokenStatus { more, ..last });
        } else {
            let pending = self.pending_done.take().unwrap_or(last);
            token::put_done(out, DoneTokenType::Statement, DoneTokenStatus { severe: self.severe, more, ..pending });
        }
        Ok(())
    }

    fn flush_pending_done(&mut self, out: &mut BytesMut) {
        if let Some(pending) = self.pending_done.take() {
            let done = if self.in_procedure { DoneTokenType::InProcedure } else { DoneTokenType::Statement };
            token::put_done(out, done, DoneTokenStatus { more: true, ..pending });
        }
    }
}
