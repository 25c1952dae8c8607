//! Decodes RPC parameters: TYPE_INFO and the value (MS-TDS 2.2.5.4).
//!
//! No I/O. Clients send more types than the server returns. An unknown type cannot be skipped because its length is
//! unknown too, so the whole request is rejected with the type code.

use super::calendar;
use super::cursor::{ByteCursor, MalformedTdsMessage, utf16};
use crate::interface::{SqlRpcParameter, SqlValue};

/// An error decoding RPC parameters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcParameterError {
    #[error(transparent)]
    Malformed(#[from] MalformedTdsMessage),
    /// The parameter has an unknown data type. The message is the text of SQL Server's error 8009.
    #[error(
        "The incoming tabular data stream (TDS) remote procedure call (RPC) protocol stream is incorrect. Parameter {ordinal} (\"{name}\"): Data type 0x{code:02X} is unknown."
    )]
    UnknownType { ordinal: usize, name: String, code: u8 },
}

const BY_REFERENCE: u8 = 0x01;

/// Decodes one parameter. `ordinal` is 1-based and is used only in the error.
pub fn decode(cursor: &mut ByteCursor<'_>, ordinal: usize) -> Result<SqlRpcParameter, RpcParameterError> {
    let name = cursor.b_varchar()?;
    let status = cursor.u8()?;
    let code = cursor.u8()?;
    let value = match value(cursor, code)? {
        Some(value) => value,
        None => return Err(RpcParameterError::UnknownType { ordinal, name, code }),
    };
    Ok(SqlRpcParameter { name, value, output: status & BY_REFERENCE != 0 })
}

/// Reads the type information and the value of an RPC parameter. Returns `None` if the type `code` is unknown.
fn value(cursor: &mut ByteCursor<'_>, code: u8) -> Result<Option<SqlValue>, MalformedTdsMessage> {
    let value = match code {
        // The following type codes have fixed-length values.
        0x1F => SqlValue::Null,
        0x30 | 0x32 | 0x34 | 0x38 | 0x7F => {
            let length = match code {
                0x30 | 0x32 => 1,
                0x34 => 2,
                0x38 => 4,
                _ => 8,
            };
            let bytes = cursor.take(length)?;
            if code == 0x32 { SqlValue::Bit(bytes[0] != 0) } else { integer(bytes, cursor)? }
        }
        0x3B | 0x3E => {
            let bytes = cursor.take(if code == 0x3B { 4 } else { 8 })?;
            float(bytes, cursor)?
        }
        0x3A | 0x3D => {
            let bytes = cursor.take(if code == 0x3A { 4 } else { 8 })?;
            datetime(bytes, cursor)?
        }
        // The values of these type codes have a one-byte length prefix.
        0x24 | 0x26 | 0x68 | 0x6D | 0x6F => {
            cursor.u8()?;
            match read_u8_prefixed(cursor)? {
                [] => SqlValue::Null,
                bytes => match code {
                    0x24 => guid(bytes, cursor)?,
                    0x26 => integer(bytes, cursor)?,
                    0x68 => SqlValue::Bit(bytes[0] != 0),
                    0x6D => float(bytes, cursor)?,
                    _ => datetime(bytes, cursor)?,
                },
            }
        }
        0x37 | 0x3F | 0x6A | 0x6C => {
            let (_length, _precision, scale) = (cursor.u8()?, cursor.u8()?, cursor.u8()?);
            match read_u8_prefixed(cursor)? {
                [] => SqlValue::Null,
                [sign, magnitude @ ..] => numeric(*sign != 0, magnitude, scale, cursor)?,
            }
        }
        // The following string and binary types have a two-byte length prefix. Their `max` variants, such as
        // `varchar(max)`, are sent in chunks instead.
        0xA5 | 0xAD | 0xA7 | 0xAF | 0xE7 | 0xEF => {
            let length_max = cursor.u16()?;
            let text = !matches!(code, 0xA5 | 0xAD);
            if text {
                collation(cursor)?;
            }
            let bytes = if length_max == 0xFFFF { read_plp(cursor)? } else { read_u16_prefixed(cursor)? };
            match (bytes, code) {
                (None, _) => SqlValue::Null,
                (Some(bytes), 0xA5 | 0xAD) => SqlValue::Binary(bytes),
                (Some(bytes), 0xE7 | 0xEF) => SqlValue::Text(utf16(&bytes)),
                (Some(bytes), _) => SqlValue::Text(super::codepage::decode(&bytes)),
            }
        }
        _ => return Ok(None),
    };
    Ok(Some(value))
}

fn collation(cursor: &mut ByteCursor<'_>) -> Result<(), MalformedTdsMessage> {
    cursor.take(5).map(|_| ())
}

/// Reads a value with a one-byte length prefix. Length zero means NULL.
fn read_u8_prefixed<'a>(cursor: &mut ByteCursor<'a>) -> Result<&'a [u8], MalformedTdsMessage> {
    let length = cursor.u8()?;
    cursor.take(usize::from(length))
}

fn read_u16_prefixed(cursor: &mut ByteCursor<'_>) -> Result<Option<Vec<u8>>, MalformedTdsMessage> {
    match cursor.u16()? {
        0xFFFF => Ok(None),
        length => Ok(Some(cursor.take(usize::from(length))?.to_vec())),
    }
}

/// Reads a value that is sent in chunks (the TDS PLP format). The total length declared by the client is untrusted, so
/// it is not used to preallocate the buffer.
fn read_plp(cursor: &mut ByteCursor<'_>) -> Result<Option<Vec<u8>>, MalformedTdsMessage> {
    const NULL: u64 = u64::MAX;
    const UNKNOWN: u64 = u64::MAX - 1;
    let total = cursor.u64()?;
    if total == NULL {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    loop {
        let length = usize::try_from(cursor.u32()?).map_err(|_| cursor.malformed())?;
        if length == 0 {
            break;
        }
        bytes.extend_from_slice(cursor.take(length)?);
    }
    if total != UNKNOWN && total != bytes.len() as u64 {
        return Err(cursor.malformed());
    }
    Ok(Some(bytes))
}

fn integer(bytes: &[u8], cursor: &ByteCursor<'_>) -> Result<SqlValue, MalformedTdsMessage> {
    match *bytes {
        [byte] => Ok(SqlValue::TinyInt(byte)),
        [a, b] => Ok(SqlValue::SmallInt(i16::from_le_bytes([a, b]))),
        [a, b, c, d] => Ok(SqlValue::Int(i32::from_le_bytes([a, b, c, d]))),
        [a, b, c, d, e, f, g, h] => Ok(SqlValue::BigInt(i64::from_le_bytes([a, b, c, d, e, f, g, h]))),
        _ => Err(cursor.malformed()),
    }
}

fn float(bytes: &[u8], cursor: &ByteCursor<'_>) -> Result<SqlValue, MalformedTdsMessage> {
    match *bytes {
        [a, b, c, d] => Ok(SqlValue::Float(f64::from(f32::from_le_bytes([a, b, c, d])))),
        [a, b, c, d, e, f, g, h] => Ok(SqlValue::Float(f64::from_le_bytes([a, b, c, d, e, f, g, h]))),
        _ => Err(cursor.malformed()),
    }
}

fn datetime(bytes: &[u8], cursor: &ByteCursor<'_>) -> Result<SqlValue, MalformedTdsMessage> {
    match *bytes {
        [a, b, c, d] => {
            Ok(SqlValue::DateTime(calendar::from_smalldatetime(u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d]))))
        }
        [a, b, c, d, e, f, g, h] => Ok(SqlValue::DateTime(calendar::from_datetime(
            i32::from_le_bytes([a, b, c, d]),
            u32::from_le_bytes([e, f, g, h]),
        ))),
        _ => Err(cursor.malformed()),
    }
}

fn guid(bytes: &[u8], cursor: &ByteCursor<'_>) -> Result<SqlValue, MalformedTdsMessage> {
    let wire: [u8; 16] = bytes.try_into().map_err(|_| cursor.malformed())?;
    Ok(SqlValue::Guid(swap_guid_byte_order(wire)))
}

/// Converts a GUID between wire order, where the first three groups are little-endian, and display order.
pub fn swap_guid_byte_order(guid: [u8; 16]) -> [u8; 16] {
    let [a, b, c, d, e, f, g, h, rest @ ..] = guid;
    let mut other = [d, c, b, a, f, e, h, g, 0, 0, 0, 0, 0, 0, 0, 0];
    other[8..].copy_from_slice(&rest);
    other
}

fn numeric(
    positive: bool,
    magnitude: &[u8],
    scale: u8,
    cursor: &ByteCursor<'_>,
) -> Result<SqlValue, MalformedTdsMessage> {
    if magnitude.len() > 16 || scale > 38 {
        return Err(cursor.malformed());
    }
    let mut bytes = [0; 16];
    bytes[..magnitude.len()].copy_from_slice(magnitude);
    let magnitude = i128::try_from(u128::from_le_bytes(bytes)).map_err(|_| cursor.malformed())?;
    Ok(scaled(if positive { magnitude } else { -magnitude }, scale))
}

/// Converts the decimal `units` / 10^`scale` to a SQL value. The result is an exact integer if there is no fraction.
/// Otherwise it is a float, because the simulator's `numeric` type has no scale.
fn scaled(units: i128, scale: u8) -> SqlValue {
    let one = 10_i128.pow(u32::from(scale));
    if units % one == 0 { SqlValue::Numeric(units / one) } else { SqlValue::Float(units as f64 / one as f64) }
}
