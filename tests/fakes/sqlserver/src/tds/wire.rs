//! The transport of a connection: plaintext, TLS, or a TLS handshake wrapped in TDS packets (TDS 7).
//!
//! It has a single owner. Reads are cancel-safe; writes are not.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::cursor::MalformedTdsMessage;
use super::packet::{self, MessageAssemblyError, PacketWriter, TdsPacket, TdsPacketType};

/// The reason why a connection closed.
#[derive(Debug, thiserror::Error)]
pub enum TdsTransportError {
    #[error("the client closed the connection")]
    Closed,
    #[error("connection I/O error: {0}")]
    Io(#[from] io::Error),
    #[error("TLS error: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Malformed(#[from] MalformedTdsMessage),
    #[error(transparent)]
    Assembly(#[from] MessageAssemblyError),
}

/// The buffer size for one socket read.
const READ_BYTES: usize = 16 * 1024;

/// A client's connection.
pub struct TdsTransport<S> {
    socket: S,
    /// Bytes read from the socket and not yet processed.
    raw: BytesMut,
    /// Plaintext TDS bytes not yet consumed.
    plain: BytesMut,
    tls: Option<Box<ServerConnection>>,
    /// Whether incoming TLS records may still be wrapped in TDS packets, as they are during the TDS 7 handshake. It
    /// becomes false when the first record arrives without a TDS header.
    reads_wrapped: bool,
    writes_wrapped: bool,
    /// Whether the client has closed the TLS session. This also ends the connection, unless TLS was used only for the
    /// login.
    tls_ended: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TdsTransport<S> {
    /// Wraps a newly accepted socket.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            raw: BytesMut::new(),
            plain: BytesMut::new(),
            tls: None,
            reads_wrapped: false,
            writes_wrapped: false,
            tls_ended: false,
        }
    }

    /// Returns the client's first byte without consuming it.
    pub async fn first_byte(&mut self) -> Result<u8, TdsTransportError> {
        loop {
            if let Some(byte) = self.plain.first() {
                return Ok(*byte);
            }
            self.receive().await?;
        }
    }

    /// Performs the TLS handshake for TDS 7, in which the handshake records are wrapped in TDS packets. TLS records
    /// after the handshake are not wrapped.
    pub async fn encrypt_wrapped(&mut self, config: Arc<ServerConfig>) -> Result<(), TdsTransportError> {
        self.reads_wrapped = true;
        self.writes_wrapped = true;
        self.tls_handshake(config).await?;
        self.writes_wrapped = false;
        Ok(())
    }

    /// Performs the TDS 8 handshake, which is plain TLS.
    pub async fn encrypt(&mut self, config: Arc<ServerConfig>) -> Result<(), TdsTransportError> {
        self.tls_handshake(config).await
    }

    async fn tls_handshake(&mut self, config: Arc<ServerConfig>) -> Result<(), TdsTransportError> {
        let mut tls = ServerConnection::new(config)?;
        // Disable rustls's send buffer limit. The amount written is already bounded by the size of the TDS packets
        // passed in.
        tls.set_buffer_limit(None);
        self.tls = Some(Box::new(tls));
        // The bytes received so far already belong to the TLS handshake.
        self.raw = self.plain.split();
        loop {
            let decoded = self.decode_raw();
            // Send pending TLS data even if decoding failed, so that the client receives the TLS alert.
            self.send_tls().await?;
            decoded?;
            if !self.tls.as_ref().is_some_and(|tls| tls.is_handshaking()) {
                return Ok(());
            }
            self.receive_raw().await?;
        }
    }

    /// Turns TLS off after the login, on connections that encrypt only the login. Client and server both switch to
    /// plaintext without a TLS close notification.
    pub fn disable_tls(&mut self) {
        self.tls = None;
        self.tls_ended = false;
        self.reads_wrapped = false;
    }

    /// Reads the next TDS packet from the client.
    pub async fn packet(&mut self) -> Result<TdsPacket, TdsTransportError> {
        loop {
            if let Some(packet) = packet::split(&mut self.plain)? {
                return Ok(packet);
            }
            self.receive().await?;
        }
    }

    /// Waits until the connection closes. Data that the client sends meanwhile is kept for later reads, up to a small
    /// limit.
    pub async fn ended(&mut self) -> TdsTransportError {
        const BUFFERED_BYTES_MAX: usize = 64 * 1024;
        loop {
            if self.plain.len() > BUFFERED_BYTES_MAX {
                std::future::pending::<()>().await;
            }
            if let Err(error) = self.receive().await {
                return error;
            }
        }
    }

    async fn receive(&mut self) -> Result<(), TdsTransportError> {
        self.receive_raw().await?;
        self.decode_raw()
    }

    async fn receive_raw(&mut self) -> Result<(), TdsTransportError> {
        if self.tls_ended {
            return Err(TdsTransportError::Closed);
        }
        self.raw.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.raw).await? {
            0 => Err(TdsTransportError::Closed),
            _ => Ok(()),
        }
    }

    /// Converts the buffered socket bytes to plaintext. Incomplete data stays buffered until the rest arrives.
    fn decode_raw(&mut self) -> Result<(), TdsTransportError> {
        let Some(tls) = &mut self.tls else {
            self.plain.unsplit(self.raw.split());
            return Ok(());
        };
        // Check for a TDS header before each record. One read may contain both the last handshake record, which is
        // wrapped in a TDS packet, and the first ordinary TLS record, which is not.
        while self.reads_wrapped && self.raw.first().is_some_and(|byte| *byte == TdsPacketType::Prelogin.code()) {
            match packet::split(&mut self.raw)? {
                Some(packet) => self.tls_ended = feed(tls, &packet.body, &mut self.plain)?,
                None => return Ok(()),
            }
        }
        if self.raw.is_empty() {
            return Ok(());
        }
        self.reads_wrapped = false;
        let records = self.raw.split();
        self.tls_ended = feed(tls, &records, &mut self.plain)?;
        Ok(())
    }

    /// Writes all bytes, encrypted if TLS was negotiated.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), TdsTransportError> {
        match &mut self.tls {
            None => self.socket.write_all(bytes).await?,
            Some(tls) => {
                tls.writer().write_all(bytes)?;
                self.send_tls().await?;
            }
        }
        Ok(self.socket.flush().await?)
    }

    async fn send_tls(&mut self) -> Result<(), TdsTransportError> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        let mut records = Vec::new();
        while tls.wants_write() {
            tls.write_tls(&mut records)?;
        }
        if records.is_empty() {
            return Ok(());
        }
        if self.writes_wrapped {
            let mut outbox = PacketWriter::new(TdsPacketType::Prelogin, packet::SIZE_BEFORE_LOGIN);
            outbox.body.put_slice(&records);
            self.socket.write_all(&outbox.end()).await?;
        } else {
            self.socket.write_all(&records).await?;
        }
        Ok(self.socket.flush().await?)
    }

    /// Closes the connection gracefully: shuts down the write side, then reads until the client closes. Closing a
    /// socket that still has unread input could discard the last bytes sent to the client. The caller must apply a
    /// timeout.
    pub async fn finish(mut self) -> Result<(), TdsTransportError> {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
            self.send_tls().await?;
        }
        self.socket.shutdown().await?;
        loop {
            self.raw.clear();
            self.receive_raw().await?;
        }
    }
}

/// Feeds records to TLS and extracts the plaintext. Returns whether the client has closed TLS.
fn feed(tls: &mut ServerConnection, mut records: &[u8], plain: &mut BytesMut) -> Result<bool, TdsTransportError> {
    while !records.is_empty() {
        tls.read_tls(&mut records)?;
        let state = tls.process_new_packets()?;
        let available = state.plaintext_bytes_to_read();
        let start = plain.len();
        plain.resize(start + available, 0);
        tls.reader().read_exact(&mut plain[start..])?;
        if state.peer_has_closed() {
            return Ok(true);
        }
    }
    Ok(false)
}
