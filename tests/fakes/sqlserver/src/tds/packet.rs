//! TDS packets, and their assembly into messages (MS-TDS 2.2.3).
//!
//! No I/O: this works on byte buffers only.

use bytes::{BufMut, BytesMut};

use super::cursor::MalformedTdsMessage;

/// The length of a packet's header.
pub const HEADER_LEN: usize = 8;
/// The packet size until the login negotiates another.
pub const SIZE_BEFORE_LOGIN: usize = 4096;

const END_OF_MESSAGE: u8 = 0x01;
const IGNORE: u8 = 0x02;
const RESET_CONNECTION: u8 = 0x08;
const RESET_CONNECTION_KEEP_TRANSACTION: u8 = 0x10;

/// The message type in a packet header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TdsPacketType {
    Batch,
    Rpc,
    /// A message from the server to the client. All server messages except the TLS handshake use this type.
    Reply,
    Attention,
    BulkLoad,
    FederatedToken,
    TransactionManager,
    Login,
    Sspi,
    Prelogin,
}

const KINDS: [(u8, TdsPacketType); 10] = [
    (0x01, TdsPacketType::Batch),
    (0x03, TdsPacketType::Rpc),
    (0x04, TdsPacketType::Reply),
    (0x06, TdsPacketType::Attention),
    (0x07, TdsPacketType::BulkLoad),
    (0x08, TdsPacketType::FederatedToken),
    (0x0E, TdsPacketType::TransactionManager),
    (0x10, TdsPacketType::Login),
    (0x11, TdsPacketType::Sspi),
    (0x12, TdsPacketType::Prelogin),
];

impl TdsPacketType {
    fn of(byte: u8) -> Option<Self> {
        KINDS.iter().find(|(code, _)| *code == byte).map(|(_, kind)| *kind)
    }

    /// The type code in the packet header.
    pub fn code(self) -> u8 {
        KINDS.iter().find(|(_, kind)| *kind == self).map(|(code, _)| *code).expect("every kind is in the table")
    }
}

/// One packet received from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TdsPacket {
    pub kind: TdsPacketType,
    status: u8,
    pub body: BytesMut,
}

/// Removes the first packet from the receive buffer, if it is complete.
pub fn split(received: &mut BytesMut) -> Result<Option<TdsPacket>, MalformedTdsMessage> {
    let Some(header) = received.first_chunk::<HEADER_LEN>() else { return Ok(None) };
    let (kind, status, length) = (header[0], header[1], usize::from(u16::from_be_bytes([header[2], header[3]])));
    let kind = TdsPacketType::of(kind).ok_or(MalformedTdsMessage("packet header"))?;
    if length < HEADER_LEN {
        return Err(MalformedTdsMessage("packet header"));
    }
    if received.len() < length {
        return Ok(None);
    }
    let mut packet = received.split_to(length);
    let body = packet.split_off(HEADER_LEN);
    Ok(Some(TdsPacket { kind, status, body }))
}

/// A complete message from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TdsClientMessage {
    pub kind: TdsPacketType,
    /// Whether the client asks the server to reset the session to its initial state before processing this message.
    pub reset: bool,
    pub body: BytesMut,
}

/// An error assembling packets into a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageAssemblyError {
    #[error(transparent)]
    Malformed(#[from] MalformedTdsMessage),
    #[error("the client's message exceeds the limit of {limit} bytes")]
    TooLong { limit: usize },
}

/// Collects packets until a message is complete.
#[derive(Debug)]
pub struct TdsMessageAssembler {
    bytes_max: usize,
    partial: Option<TdsClientMessage>,
}

impl TdsMessageAssembler {
    /// Accepts messages of up to `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, partial: None }
    }

    /// Adds a packet to the current message, and returns the message once it is complete.
    ///
    /// An incomplete message is discarded if the client sends an attention packet (a cancel request). A message is also
    /// discarded, without a response, if its last packet has the IGNORE flag.
    pub fn add(&mut self, packet: TdsPacket) -> Result<Option<TdsClientMessage>, MessageAssemblyError> {
        if packet.kind == TdsPacketType::Attention {
            self.partial = None;
            return Ok(Some(TdsClientMessage { kind: TdsPacketType::Attention, reset: false, body: BytesMut::new() }));
        }
        let message = match self.partial.take() {
            None => {
                let reset = packet.status & (RESET_CONNECTION | RESET_CONNECTION_KEEP_TRANSACTION) != 0;
                TdsClientMessage { kind: packet.kind, reset, body: packet.body }
            }
            Some(partial) if partial.kind != packet.kind => return Err(MalformedTdsMessage("message").into()),
            Some(mut partial) => {
                partial.body.extend_from_slice(&packet.body);
                partial
            }
        };
        if message.body.len() > self.bytes_max {
            return Err(MessageAssemblyError::TooLong { limit: self.bytes_max });
        }
        if packet.status & END_OF_MESSAGE == 0 {
            self.partial = Some(message);
            return Ok(None);
        }
        Ok((packet.status & IGNORE == 0).then_some(message))
    }
}

/// Splits the server's messages into packets.
#[derive(Debug)]
pub struct PacketWriter {
    kind: TdsPacketType,
    size: usize,
    spid: u16,
    next_id: u8,
    /// Bytes that have not been put into a packet yet.
    pub body: BytesMut,
}

impl PacketWriter {
    /// Creates a writer for packets of type `kind`. `size` is the maximum packet size in bytes, including the header.
    pub fn new(kind: TdsPacketType, size: usize) -> Self {
        Self { kind, size, spid: 0, next_id: 1, body: BytesMut::new() }
    }

    /// Sets the session id, which every packet carries.
    pub fn set_spid(&mut self, spid: u16) {
        self.spid = spid;
    }

    /// Removes and returns the buffered data that fills whole packets. The message stays open for more data.
    pub fn take_full_packets(&mut self) -> BytesMut {
        let mut packets = BytesMut::new();
        // Use `>` rather than `>=` so that some bytes remain, because the last packet of a message must not be empty.
        while self.body.len() > self.size - HEADER_LEN {
            self.packet(&mut packets, self.size - HEADER_LEN, 0);
        }
        packets
    }

    /// Takes all buffered bytes as packets, without ending the message.
    pub fn take_buffered(&mut self) -> BytesMut {
        let mut packets = self.take_full_packets();
        if !self.body.is_empty() {
            let length = self.body.len();
            self.packet(&mut packets, length, 0);
        }
        packets
    }

    /// Takes all buffered bytes as packets and ends the message.
    pub fn end(&mut self) -> BytesMut {
        let mut packets = self.take_full_packets();
        let length = self.body.len();
        self.packet(&mut packets, length, END_OF_MESSAGE);
        self.next_id = 1;
        packets
    }

    fn packet(&mut self, packets: &mut BytesMut, length: usize, status: u8) {
        packets.put_u8(self.kind.code());
        packets.put_u8(status);
        packets.put_u16(u16::try_from(HEADER_LEN + length).expect("a packet has at most 32767 bytes"));
        packets.put_u16(self.spid);
        packets.put_u8(self.next_id);
        packets.put_u8(0);
        packets.put(self.body.split_to(length));
        self.next_id = self.next_id.wrapping_add(1);
    }
}
