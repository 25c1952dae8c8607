//! Encodes response tokens other than columns and rows (MS-TDS 2.2.7). No I/O. [`response`](super::response) decides
//! their order.

use bytes::{BufMut, BytesMut};

use super::column::{self, COLLATION, ColumnTypeMismatch};
use super::login::TdsVersion;
use crate::interface::{SqlRpcParameter, SqlServerMessage, SqlType, SqlValue};

/// Writes a B_VARCHAR: a string with a one-byte length prefix, truncated to 255 code units.
pub fn put_b_varchar(out: &mut BytesMut, text: &str) {
    let units: Vec<u16> = text.encode_utf16().take(255).collect();
    out.put_u8(u8::try_from(units.len()).expect("at most 255 were taken"));
    put_units(out, &units);
}

fn put_us_varchar(out: &mut BytesMut, text: &str, units_max: usize) {
    let units: Vec<u16> = text.encode_utf16().take(units_max.min(usize::from(u16::MAX))).collect();
    out.put_u16_le(u16::try_from(units.len()).expect("at most 65535 were taken"));
    put_units(out, &units);
}

fn put_units(out: &mut BytesMut, units: &[u16]) {
    for unit in units {
        out.put_u16_le(*unit);
    }
}

/// Writes a token type, a two-byte length, and the body that `fill` produces.
fn put_with_length(out: &mut BytesMut, token: u8, fill: impl FnOnce(&mut BytesMut)) {
    let mut body = BytesMut::new();
    fill(&mut body);
    out.put_u8(token);
    out.put_u16_le(u16::try_from(body.len()).expect("token bodies contain only truncated names and messages"));
    out.put(body);
}

/// Writes a server message as an ERROR token, or as an INFO token if its severity class is 10 or below.
pub fn put_message(out: &mut BytesMut, server: &str, message: &SqlServerMessage) {
    /// The maximum length of a SQL Server message text, in UTF-16 code units.
    const TEXT_UNITS_MAX: usize = 2047;
    let token = if is_error(message) { 0xAA } else { 0xAB };
    put_with_length(out, token, |body| {
        body.put_i32_le(message.number);
        body.put_u8(message.state);
        // SQL Server sends severity class 10 as 0, "for compatibility reasons". Do the same, because some clients treat
        // class 10 as an error.
        body.put_u8(if message.class == 10 { 0 } else { message.class });
        put_us_varchar(body, &message.text, TEXT_UNITS_MAX);
        put_b_varchar(body, server);
        put_b_varchar(body, &message.procedure);
        body.put_i32_le(message.line);
    });
}

/// Whether a message is an error rather than informational.
pub fn is_error(message: &SqlServerMessage) -> bool {
    message.class > 10
}

/// A session state change, sent as an ENVCHANGE token.
#[derive(Debug, Clone, Copy)]
pub enum EnvChangeToken<'a> {
    Database {
        new: &'a str,
        old: &'a str,
    },
    Language,
    PacketSize {
        new: usize,
        old: usize,
    },
    Collation,
    Began(u64),
    Committed(u64),
    RolledBack(u64),
    /// The session was reset.
    Reset,
    /// Redirects the client to another server.
    Routing {
        host: &'a str,
        port: u16,
    },
}

/// Writes an ENVCHANGE token, which tells the client about a change of session state.
pub fn put_change(out: &mut BytesMut, change: EnvChangeToken<'_>) {
    fn put_transaction(body: &mut BytesMut, new: Option<u64>, old: Option<u64>) {
        for transaction in [new, old] {
            match transaction {
                Some(number) => {
                    body.put_u8(8);
                    body.put_u64_le(number);
                }
                None => body.put_u8(0),
            }
        }
    }
    put_with_length(out, 0xE3, |body| match change {
        EnvChangeToken::Database { new, old } => {
            body.put_u8(1);
            put_b_varchar(body, new);
            put_b_varchar(body, old);
        }
        EnvChangeToken::Language => {
            body.put_u8(2);
            put_b_varchar(body, "us_english");
            put_b_varchar(body, "");
        }
        EnvChangeToken::PacketSize { new, old } => {
            body.put_u8(4);
            put_b_varchar(body, &new.to_string());
            put_b_varchar(body, &old.to_string());
        }
        EnvChangeToken::Collation => {
            body.put_slice(&[7, 5]);
            body.put_slice(&COLLATION);
            body.put_u8(0);
        }
        EnvChangeToken::Began(number) => {
            body.put_u8(8);
            put_transaction(body, Some(number), None);
        }
        EnvChangeToken::Committed(number) => {
            body.put_u8(9);
            put_transaction(body, None, Some(number));
        }
        EnvChangeToken::RolledBack(number) => {
            body.put_u8(10);
            put_transaction(body, None, Some(number));
        }
        EnvChangeToken::Reset => body.put_slice(&[18, 0, 0]),
        EnvChangeToken::Routing { host, port } => {
            let mut value = BytesMut::new();
            value.put_u8(0);
            value.put_u16_le(port);
            put_us_varchar(&mut value, host, 255);
            body.put_u8(20);
            body.put_u16_le(u16::try_from(value.len()).expect("a host's name is short"));
            body.put(value);
            body.put_u16_le(0);
        }
    });
}

/// Writes a LOGINACK token, which tells the client that the login succeeded.
pub fn put_login_acknowledged(out: &mut BytesMut, version: TdsVersion) {
    put_with_length(out, 0xAD, |body| {
        body.put_u8(1);
        body.put_u32(version.number());
        put_b_varchar(body, "Microsoft SQL Server");
        // The server version is 16.0.1000, which is SQL Server 2022.
        body.put_slice(&[16, 0, 0x03, 0xE8]);
    });
}

/// Which TDS completion token to send: DONE ends a statement, DONEPROC ends a stored procedure, and DONEINPROC ends a
/// statement inside a procedure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DoneTokenType {
    Statement,
    Procedure,
    InProcedure,
}

/// The status flags and row count of a DONE token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DoneTokenStatus {
    pub more: bool,
    pub failed: bool,
    pub rows: Option<u64>,
    pub attention: bool,
    /// Whether a fatal error occurred, which ends the session.
    pub severe: bool,
    /// The statement was a SELECT.
    pub select: bool,
}

pub fn put_done(out: &mut BytesMut, done: DoneTokenType, status: DoneTokenStatus) {
    out.put_u8(match done {
        DoneTokenType::Statement => 0xFD,
        DoneTokenType::Procedure => 0xFE,
        DoneTokenType::InProcedure => 0xFF,
    });
    let bits = [
        (status.more, 0x01),
        (status.failed, 0x02),
        (status.rows.is_some(), 0x10),
        (status.attention, 0x20),
        (status.severe, 0x100),
    ];
    out.put_u16_le(bits.iter().filter(|(set, _)| *set).fold(0, |sum, (_, bit)| sum | bit));
    out.put_u16_le(if status.select { 0xC1 } else { 0 });
    out.put_u64_le(status.rows.unwrap_or(0));
}

/// Writes a RETURNSTATUS token with a stored procedure's return status.
pub fn put_return_status(out: &mut BytesMut, status: i32) {
    out.put_u8(0x79);
    out.put_i32_le(status);
}

/// Writes a RETURNVALUE token: an output parameter and its ordinal.
pub fn put_return_value(
    out: &mut BytesMut,
    ordinal: usize,
    parameter: &SqlRpcParameter,
) -> Result<(), ColumnTypeMismatch> {
    let kind = match &parameter.value {
        SqlValue::Bit(_) => SqlType::Bit,
        SqlValue::TinyInt(_) => SqlType::TinyInt,
        SqlValue::SmallInt(_) => SqlType::SmallInt,
        SqlValue::Int(_) | SqlValue::Null => SqlType::Int,
        SqlValue::BigInt(_) => SqlType::BigInt,
        SqlValue::Float(_) => SqlType::Float,
        SqlValue::Numeric(_) => SqlType::Numeric { precision: 38 },
        SqlValue::DateTime(_) => SqlType::DateTime,
        SqlValue::Text(_) => SqlType::NVarChar { length: 0 },
        SqlValue::Binary(_) => SqlType::VarBinary { length: 0 },
        SqlValue::Guid(_) => SqlType::UniqueIdentifier,
    };
    let mut value = BytesMut::new();
    column::put_value(&mut value, kind, &parameter.value)?;
    out.put_u8(0xAC);
    out.put_u16_le(u16::try_from(ordinal).unwrap_or(u16::MAX));
    put_b_varchar(out, &parameter.name);
    out.put_u8(1);
    out.put_u32_le(0);
    out.put_u16_le(0);
    column::put_type(out, kind);
    out.put(value);
    Ok(())
}
