//! Serves a session's requests one at a time, until the client disconnects, the engine closes the session, or the
//! instance stops.
//!
//! A running request is never dropped midway. Whatever happens to the connection, the session is logged out only after
//! the engine has finished.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{Span, debug, error};

use super::handshake::{self, AuthenticatedTdsSession, HandshakeError};
use super::login::TdsVersion;
use super::packet::{PacketWriter, TdsClientMessage, TdsMessageAssembler, TdsPacket, TdsPacketType};
use super::parameter::RpcParameterError;
use super::request::{self, RpcCall, TransactionManagerRequest};
use super::response::ResponseEncoder;
use super::token::{self, DoneTokenStatus, DoneTokenType, EnvChangeToken};
use super::wire::{TdsTransport, TdsTransportError};
use super::{ConnectionAdmissionPolicy, TdsServerContext};
use crate::interface::{SqlResponsePart, SqlServerMessage, SqlSessionId, SqlSessionRequest};

/// Time allowed for a client to receive the final bytes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of response parts that can be queued for a slow client. When the queue is full, the SQL engine waits.
const RESPONSE_PARTS_MAX: usize = 64;

/// Serves a connection from the handshake until it closes.
pub async fn serve_connection<S>(context: Arc<TdsServerContext>, socket: S)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut admission = context.admission.clone();
    tokio::select! {
        biased;
        () = context.shutdown.cancelled() => return,
        // Wait, without responding to the client, until the admission policy is no longer `Unresponsive`. Ignore an
        // error from `wait_for`: it only means that the policy's sender was dropped.
        _ = admission.wait_for(|admission| *admission != ConnectionAdmissionPolicy::Unresponsive) => {}
    }
    let mut wire = TdsTransport::new(socket);
    let received_login = tokio::select! {
        biased;
        () = context.shutdown.cancelled() => Err(HandshakeError::Stopped),
        received_login = tokio::time::timeout(context.login_deadline, handshake::receive_login(&context, &mut wire)) =>
            received_login.unwrap_or(Err(HandshakeError::TimedOut)),
    };
    let authenticated = match received_login {
        Ok(received_login) => handshake::log_in(&context, &mut wire, received_login).await,
        Err(error) => Err(error),
    };
    match authenticated {
        Ok(authenticated) => TdsSession::new(context, wire, authenticated).serve().await,
        Err(error) => {
            debug!(%error, "login handshake failed");
            close_gracefully(&context, wire).await;
        }
    }
}

async fn close_gracefully<S>(context: &TdsServerContext, wire: TdsTransport<S>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    tokio::select! {
        () = context.shutdown.cancelled() => {}
        _ = tokio::time::timeout(CLOSE_TIMEOUT, wire.finish()) => {}
    }
}

/// The reason why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEndReason {
    #[error(transparent)]
    Wire(#[from] TdsTransportError),
    /// The engine or an instance shutdown closed the session while it was idle.
    #[error("session closed by the server")]
    ClosedByServer,
    /// The engine closed the session in the middle of a response.
    #[error("connection closed in the middle of a response")]
    Broken,
    #[error("session closed after a fatal error")]
    Severe,
    #[error("the client sent a message type that is not valid after login")]
    UnexpectedMessage,
}

struct TdsSession<S> {
    context: Arc<TdsServerContext>,
    wire: TdsTransport<S>,
    assembly: TdsMessageAssembler,
    /// The first packet of the client's next request, if it arrived while the current request was still running.
    early: Option<TdsPacket>,
    outbox: PacketWriter,
    spid: SqlSessionId,
    version: TdsVersion,
    login_database: String,
    database: String,
    disconnect: CancellationToken,
    transaction: u64,
    transactions: u64,
    /// The engine task that was still running when the connection closed.
    unfinished: Option<JoinHandle<()>>,
    permit: OwnedSemaphorePermit,
}

impl<S> TdsSession<S>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    fn new(context: Arc<TdsServerContext>, wire: TdsTransport<S>, authenticated: AuthenticatedTdsSession) -> Self {
        let mut outbox = PacketWriter::new(TdsPacketType::Reply, authenticated.packet_size);
        outbox.set_spid(authenticated.spid);
        Self {
            assembly: TdsMessageAssembler::new(context.message_bytes_max),
            context,
            wire,
            early: None,
            outbox,
            spid: authenticated.spid,
            version: authenticated.version,
            login_database: authenticated.database.clone(),
            database: authenticated.database,
            disconnect: authenticated.disconnect,
            transaction: 0,
            transactions: 0,
            unfinished: None,
            permit: authenticated.permit,
        }
    }

    async fn serve(mut self) {
        debug!(spid = self.spid, "session started");
        let end = loop {
            if let Err(end) = self.serve_one().await {
                break end;
            }
        };
        debug!(spid = self.spid, %end, "session ended");
        let Self { context, wire, spid, unfinished, permit, .. } = self;
        let closing = async {
            match end {
                // The connection is broken or already closed, so drop it without a graceful shutdown.
                SessionEndReason::Broken
                | SessionEndReason::Wire(TdsTransportError::Closed | TdsTransportError::Io(_)) => drop(wire),
                _ => close_gracefully(&context, wire).await,
            }
        };
        // End the session in the SQL engine as soon as its running request has finished. Do not wait for the client to
        // receive the final bytes.
        let ending = async {
            if let Some(unfinished) = unfinished
                && let Err(panic) = unfinished.await
            {
                error!(spid, %panic, "engine task panicked");
            }
            context.server.log_out(spid).await;
            drop(permit);
        };
        tokio::join!(closing, ending);
    }

    async fn serve_one(&mut self) -> Result<(), SessionEndReason> {
        let message = self.message().await?;
        if message.reset {
            self.reset().await;
        }
        match message.kind {
            TdsPacketType::Batch => match request::batch(&message.body) {
                Ok(text) => self.run(SqlSessionRequest::Batch(text), TdsRequestKind::Batch).await.map(|_| ()),
                Err(malformed) => self.refuse(&protocol_error(malformed.to_string())).await,
            },
            TdsPacketType::Rpc => match request::calls(&message.body) {
                Ok(calls) => self.call(calls).await,
                Err(error @ RpcParameterError::UnknownType { .. }) => {
                    self.refuse(&SqlServerMessage { number: 8009, ..protocol_error(error.to_string()) }).await
                }
                Err(RpcParameterError::Malformed(malformed)) => {
                    self.refuse(&protocol_error(malformed.to_string())).await
                }
            },
            TdsPacketType::TransactionManager => match request::transaction(&message.body) {
                Ok(transaction) => self.transact(transaction).await,
                Err(malformed) => self.refuse(&protocol_error(malformed.to_string())).await,
            },
            TdsPacketType::Attention => {
                let status = DoneTokenStatus { attention: true, ..DoneTokenStatus::default() };
                token::put_done(&mut self.outbox.body, DoneTokenType::Statement, status);
                self.end_message().await
            }
            TdsPacketType::BulkLoad => self.refuse(&simulator_error("bulk load is not simulated")).await,
            TdsPacketType::Login
            | TdsPacketType::Prelogin
            | TdsPacketType::Sspi
            | TdsPacketType::FederatedToken
            | TdsPacketType::Reply => Err(SessionEndReason::UnexpectedMessage),
        }
    }

    /// Reads the client's next message.
    async fn message(&mut self) -> Result<TdsClientMessage, SessionEndReason> {
        loop {
            let packet = match self.early.take() {
                Some(packet) => packet,
                None => tokio::select! {
                    biased;
                    () = self.disconnect.cancelled() => return Err(SessionEndReason::ClosedByServer),
                    () = self.context.shutdown.cancelled() => return Err(SessionEndReason::ClosedByServer),
                    packet = self.wire.packet() => packet?,
                },
            };
            if let Some(message) = self.assembly.add(packet).map_err(TdsTransportError::from)? {
                return Ok(message);
            }
        }
    }

    async fn reset(&mut self) {
        self.context.server.reset(self.spid).await;
        self.transaction = 0;
        let out = &mut self.outbox.body;
        token::put_change(out, EnvChangeToken::Reset);
        if self.database != self.login_database {
            token::put_change(out, EnvChangeToken::Database { new: &self.login_database, old: &self.database });
            self.database.clone_from(&self.login_database);
        }
    }

    async fn call(&mut self, calls: Vec<RpcCall>) -> Result<(), SessionEndReason> {
        let last = calls.len().saturating_sub(1);
        if calls.is_empty() {
            return self.refuse(&protocol_error("a procedure call that calls nothing".to_owned())).await;
        }
        for (index, call) in calls.into_iter().enumerate() {
            let more = index < last;
            let status = self.run(call.into_request(), TdsRequestKind::Procedure { more }).await?;
            // A cancellation also applies to the remaining RPC calls in this message, so skip them.
            if matches!(status, RequestCompletionStatus::Cancelled) {
                break;
            }
        }
        self.end_message().await
    }

    async fn transact(&mut self, transaction: TransactionManagerRequest) -> Result<(), SessionEndReason> {
        self.run(SqlSessionRequest::Batch(transaction.statement()), TdsRequestKind::Transaction(transaction))
            .await
            .map(|_| ())
    }

    /// Sends the ENVCHANGE tokens for a successful transaction request.
    fn put_transaction(&mut self, request_kind: &TransactionManagerRequest) {
        let out = &mut self.outbox.body;
        match request_kind {
            TransactionManagerRequest::Commit { .. } => {
                token::put_change(out, EnvChangeToken::Committed(self.transaction))
            }
            TransactionManagerRequest::Rollback { .. } => {
                token::put_change(out, EnvChangeToken::RolledBack(self.transaction))
            }
            TransactionManagerRequest::Begin(_) | TransactionManagerRequest::Save(_) => {}
        }
        match request_kind {
            TransactionManagerRequest::Begin(_)
            | TransactionManagerRequest::Commit { next: true }
            | TransactionManagerRequest::Rollback { next: true } => {
                self.transactions += 1;
                // Include the session id, so that the transaction's id (its TDS descriptor) is unique across sessions.
                self.transaction = u64::from(self.spid) << 32 | self.transactions;
                token::put_change(out, EnvChangeToken::Began(self.transaction));
            }
            TransactionManagerRequest::Commit { .. } | TransactionManagerRequest::Rollback { .. } => {
                self.transaction = 0
            }
            TransactionManagerRequest::Save(_) => {}
        }
    }

    /// Passes a request to the engine and streams its response to the client.
    async fn run(
        &mut self,
        request: SqlSessionRequest,
        request_kind: TdsRequestKind,
    ) -> Result<RequestCompletionStatus, SessionEndReason> {
        let (response_tx, mut response_rx) = mpsc::channel(RESPONSE_PARTS_MAX);
        let cancelled = CancellationToken::new();
        let work = tokio::spawn({
            let (server, spid, cancelled) = (self.context.server.clone(), self.spid, cancelled.clone());
            let span = Span::current();
            tracing::Instrument::instrument(
                async move { server.execute(spid, request, response_tx, cancelled).await },
                span,
            )
        });
        let in_procedure = matches!(request_kind, TdsRequestKind::Procedure { .. });
        let server = Arc::clone(&self.context.server);
        let mut database = std::mem::take(&mut self.database);
        let mut response = ResponseEncoder::new(server.name(), self.version, in_procedure, &mut database);
        if matches!(request_kind, TdsRequestKind::Transaction(_)) {
            response.suppress_results();
        }
        let pumped = self.forward_response(&mut response_rx, &cancelled, &mut response).await;
        if let Err(end) = pumped {
            // Dropping the receiver signals to the engine that the client is gone.
            drop(response_rx);
            self.unfinished = Some(work);
            if self.context.shutdown.is_cancelled() {
                cancelled.cancel();
            }
            return Err(end);
        }
        if let Err(panic) = work.await {
            error!(spid = self.spid, %panic, "engine task panicked");
            let message =
                SqlServerMessage { class: 20, ..simulator_error("the simulator's engine failed; its log says where") };
            self.put(&mut response, SqlResponsePart::Message(message));
        }
        let severe = response.is_severe();
        let completion = if response.is_cancelled() {
            RequestCompletionStatus::Cancelled
        } else {
            RequestCompletionStatus::Completed
        };
        let more = match request_kind {
            TdsRequestKind::Procedure { more } => more,
            TdsRequestKind::Transaction(transaction) => {
                if !response.has_failed() && !response.is_cancelled() {
                    self.put_transaction(&transaction);
                }
                false
            }
            TdsRequestKind::Batch => false,
        };
        let finished = response.finish(&mut self.outbox.body, more);
        self.database = database;
        if let Err(encode_error) = finished {
            error!(spid = self.spid, unspeakable = %encode_error, "cannot encode the engine's response");
            self.refuse(&simulator_error(&encode_error.to_string())).await?;
            return Err(SessionEndReason::Severe);
        }
        if !in_procedure || severe {
            self.end_message().await?;
        }
        if severe { Err(SessionEndReason::Severe) } else { Ok(completion) }
    }

    /// Forwards the SQL engine's response to the client until the engine has finished. Meanwhile, it watches for an
    /// attention packet, with which the client cancels the request.
    async fn forward_response(
        &mut self,
        response_rx: &mut mpsc::Receiver<SqlResponsePart>,
        cancelled: &CancellationToken,
        response: &mut ResponseEncoder<'_>,
    ) -> Result<(), SessionEndReason> {
        let mut read_packets = true;
        loop {
            let response_part = tokio::select! {
                biased;
                () = self.disconnect.cancelled() => return self.kill().await,
                () = self.context.shutdown.cancelled() => return self.kill().await,
                packet = next_packet_or_close(&mut self.wire, read_packets) => {
                    let packet = packet?;
                    // Stop reading packets until this request has finished. A client sends at most one packet during a
                    // request: a cancellation, or the start of its next request. Any further data stays buffered.
                    read_packets = false;
                    if packet.kind == TdsPacketType::Attention {
                        cancelled.cancel();
                        response.cancel();
                    } else {
                        self.early = Some(packet);
                    }
                    continue;
                }
                response_part = response_rx.recv() => response_part,
            };
            match response_part {
                None => return Ok(()),
                Some(SqlResponsePart::Disconnect) => {
                    let packets = self.outbox.take_buffered();
                    self.send(packets).await?;
                    return Err(SessionEndReason::Broken);
                }
                Some(response_part) => {
                    if !self.put(response, response_part) {
                        cancelled.cancel();
                        response.suppress_results();
                    }
                    // If the SQL engine has no further response part ready, send all buffered bytes now, because the
                    // next part may take a while.
                    let packets = if response_rx.is_empty() {
                        self.outbox.take_buffered()
                    } else {
                        self.outbox.take_full_packets()
                    };
                    self.send(packets).await?;
                }
            }
        }
    }

    /// Encodes a response part. Returns `false` if it is invalid, in which case an error was sent to the client
    /// instead.
    fn put(&mut self, response: &mut ResponseEncoder<'_>, response_part: SqlResponsePart) -> bool {
        let out = &mut self.outbox.body;
        let Err(encode_error) = response.put(out, response_part) else { return true };
        error!(spid = self.spid, unspeakable = %encode_error, "cannot encode the engine's response");
        response
            .put(out, SqlResponsePart::Message(simulator_error(&encode_error.to_string())))
            .expect("a message can always be sent");
        false
    }

    /// Ends a session that was killed while the client was waiting for a response.
    async fn kill(&mut self) -> Result<(), SessionEndReason> {
        let message = SqlServerMessage {
            number: 596,
            class: 21,
            ..protocol_error("Cannot continue the execution because the session is in the kill state.".to_owned())
        };
        let out = &mut self.outbox.body;
        token::put_message(out, self.context.server.name(), &message);
        token::put_done(
            out,
            DoneTokenType::Statement,
            DoneTokenStatus { failed: true, severe: true, ..DoneTokenStatus::default() },
        );
        let packets = self.outbox.end();
        // Write with a timeout, so that a client that has stopped reading cannot keep the session from closing.
        match tokio::time::timeout(CLOSE_TIMEOUT, self.wire.write(&packets)).await {
            Ok(Ok(())) => Err(SessionEndReason::Severe),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(SessionEndReason::Broken),
        }
    }

    /// Rejects a request with an error, without passing it to the engine.
    async fn refuse(&mut self, message: &SqlServerMessage) -> Result<(), SessionEndReason> {
        let out = &mut self.outbox.body;
        token::put_message(out, self.context.server.name(), message);
        token::put_done(out, DoneTokenType::Statement, DoneTokenStatus { failed: true, ..DoneTokenStatus::default() });
        self.end_message().await
    }

    async fn end_message(&mut self) -> Result<(), SessionEndReason> {
        let packets = self.outbox.end();
        self.send(packets).await
    }

    async fn send(&mut self, packets: BytesMut) -> Result<(), SessionEndReason> {
        if packets.is_empty() {
            return Ok(());
        }
        tokio::select! {
            biased;
            sent = self.wire.write(&packets) => Ok(sent?),
            // Closing the session can interrupt the write in the middle of a packet. Report the connection as broken,
            // because nothing more can be sent on it.
            () = self.disconnect.cancelled() => Err(SessionEndReason::Broken),
            () = self.context.shutdown.cancelled() => Err(SessionEndReason::Broken),
        }
    }
}

/// Waits for a packet while the engine is running. If `read_packets` is false, waits only for the connection to close.
async fn next_packet_or_close<S>(wire: &mut TdsTransport<S>, read_packets: bool) -> Result<TdsPacket, TdsTransportError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if read_packets { wire.packet().await } else { Err(wire.ended().await) }
}

/// Whether a request ran to completion or was cancelled.
enum RequestCompletionStatus {
    Completed,
    Cancelled,
}

/// The kind of request that the engine is executing.
enum TdsRequestKind {
    Batch,
    Procedure { more: bool },
    Transaction(TransactionManagerRequest),
}

fn protocol_error(text: String) -> SqlServerMessage {
    SqlServerMessage { number: 4002, state: 1, class: 16, text, procedure: String::new(), line: 1 }
}

/// An internal simulator error, which has no SQL Server equivalent.
fn simulator_error(text: &str) -> SqlServerMessage {
    SqlServerMessage { number: 50000, state: 1, class: 16, text: text.to_owned(), procedure: String::new(), line: 1 }
}
