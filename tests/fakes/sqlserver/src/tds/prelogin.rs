//! PRELOGIN, the first exchange, which negotiates encryption (MS-TDS 2.2.6.5). No I/O.

use bytes::{BufMut, BytesMut};

use super::cursor::{ByteCursor, MalformedTdsMessage};

const VERSION: u8 = 0;
const ENCRYPTION: u8 = 1;
const MARS: u8 = 4;
const TERMINATOR: u8 = 0xFF;

/// The server's encryption setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServerEncryptionMode {
    /// Encryption is optional. If the client requests it, the whole connection is encrypted. If the client merely
    /// supports it, only the login is encrypted.
    #[default]
    Available,
    /// The server requires encryption, and refuses clients that do not support it.
    Forced,
    /// The server does not support encryption.
    None,
}

/// The ENCRYPTION option that the client or the server sends in PRELOGIN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreloginEncryptionOption {
    /// ENCRYPT_OFF (0): encrypt the login only.
    Off,
    /// The ENCRYPT_ON option (1): encrypt the whole connection.
    On,
    /// The ENCRYPT_NOT_SUP option (2): the sender does not support encryption.
    NotSupported,
    /// The ENCRYPT_REQ option (3): the sender requires encryption.
    Required,
}

impl PreloginEncryptionOption {
    fn of(byte: u8) -> Option<Self> {
        [
            PreloginEncryptionOption::Off,
            PreloginEncryptionOption::On,
            PreloginEncryptionOption::NotSupported,
            PreloginEncryptionOption::Required,
        ]
        .into_iter()
        .find(|option| option.code() == byte)
    }

    fn code(self) -> u8 {
        match self {
            PreloginEncryptionOption::Off => 0,
            PreloginEncryptionOption::On => 1,
            PreloginEncryptionOption::NotSupported => 2,
            PreloginEncryptionOption::Required => 3,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NegotiatedEncryption {
    Plain,
    LoginOnly,
    Everything,
    /// Client and server did not agree on encryption. The server closes the connection after its PRELOGIN response.
    Refused,
}

/// Negotiates encryption with a client. Returns the ENCRYPTION option for the server's PRELOGIN response, and how much
/// of the connection will be encrypted.
pub fn negotiate_encryption(
    server: ServerEncryptionMode,
    client: PreloginEncryptionOption,
) -> (PreloginEncryptionOption, NegotiatedEncryption) {
    match (server, client) {
        (ServerEncryptionMode::Available, PreloginEncryptionOption::Off) => {
            (PreloginEncryptionOption::Off, NegotiatedEncryption::LoginOnly)
        }
        (ServerEncryptionMode::Available, PreloginEncryptionOption::NotSupported) => {
            (PreloginEncryptionOption::NotSupported, NegotiatedEncryption::Plain)
        }
        (
            ServerEncryptionMode::Available | ServerEncryptionMode::Forced,
            PreloginEncryptionOption::On | PreloginEncryptionOption::Required,
        ) => (PreloginEncryptionOption::On, NegotiatedEncryption::Everything),
        (ServerEncryptionMode::Forced, PreloginEncryptionOption::Off) => {
            (PreloginEncryptionOption::Required, NegotiatedEncryption::Everything)
        }
        (ServerEncryptionMode::Forced, PreloginEncryptionOption::NotSupported) => {
            (PreloginEncryptionOption::Required, NegotiatedEncryption::Refused)
        }
        (ServerEncryptionMode::None, PreloginEncryptionOption::Off | PreloginEncryptionOption::NotSupported) => {
            (PreloginEncryptionOption::NotSupported, NegotiatedEncryption::Plain)
        }
        (ServerEncryptionMode::None, PreloginEncryptionOption::On | PreloginEncryptionOption::Required) => {
            (PreloginEncryptionOption::NotSupported, NegotiatedEncryption::Refused)
        }
    }
}

/// The client's PRELOGIN message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreloginRequest {
    pub encryption: PreloginEncryptionOption,
    /// The client requests MARS (multiple active result sets), which the simulator declines.
    pub requests_mars: bool,
}

impl PreloginRequest {
    pub fn decode(body: &[u8]) -> Result<Self, MalformedTdsMessage> {
        let malformed = MalformedTdsMessage("prelogin");
        let mut table = ByteCursor::new("prelogin", body);
        // A client that omits the ENCRYPTION option does not support encryption.
        let mut prelogin = PreloginRequest { encryption: PreloginEncryptionOption::NotSupported, requests_mars: false };
        let mut first = true;
        loop {
            let option = table.u8()?;
            if option == TERMINATOR {
                break;
            }
            if first && option != VERSION {
                return Err(malformed);
            }
            first = false;
            let (offset, length) = (usize::from(table.u16_big_endian()?), usize::from(table.u16_big_endian()?));
            let data = body.get(offset..offset + length).ok_or(malformed.clone())?;
            match (option, data.first()) {
                (ENCRYPTION, Some(byte)) => {
                    prelogin.encryption = PreloginEncryptionOption::of(*byte).ok_or(malformed.clone())?
                }
                (MARS, Some(byte)) => prelogin.requests_mars = *byte != 0,
                _ => {}
            }
        }
        if first { Err(malformed) } else { Ok(prelogin) }
    }
}

/// Encodes the server's PRELOGIN response.
pub fn reply(encryption: PreloginEncryptionOption, mars_requested: bool) -> BytesMut {
    /// The version that SQL Server 2022 reports: 16.0.1000, sub-build 0.
    const SERVER_VERSION: [u8; 6] = [16, 0, 0x03, 0xE8, 0, 0];
    let mut options: Vec<(u8, &[u8])> = vec![(VERSION, &SERVER_VERSION)];
    let byte = [encryption.code()];
    options.push((ENCRYPTION, &byte));
    if mars_requested {
        options.push((MARS, &[0]));
    }
    let mut table = BytesMut::new();
    let mut offset = options.len() * 5 + 1;
    for (option, data) in &options {
        table.put_u8(*option);
        table.put_u16(u16::try_from(offset).expect("PRELOGIN option offsets fit in u16"));
        table.put_u16(u16::try_from(data.len()).expect("PRELOGIN option lengths fit in u16"));
        offset += data.len();
    }
    table.put_u8(TERMINATOR);
    for (_, data) in options {
        table.put_slice(data);
    }
    table
}
