//! Encodes column metadata and row values: TYPE_INFO, ROW and NBCROW (MS-TDS 2.2.5.4, 2.2.7).
//!
//! This module does no I/O. A value that does not fit its column type indicates a bug in the SQL engine, so it causes
//! an error instead of being converted.

use bytes::{BufMut, BytesMut};

use super::parameter::swap_guid_byte_order;
use super::{calendar, codepage};
use crate::interface::{ResultSetColumn, SqlType, SqlValue};

/// The wire encoding of the collation SQL_Latin1_General_CP1_CI_AS, which uses code page 1252.
pub const COLLATION: [u8; 5] = [0x09, 0x04, 0xD0, 0x00, 0x34];

/// The error returned when the simulated SQL engine produces a value that does not fit the type of its result column.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("cannot encode value {value:?} as column type {kind:?}")]
pub struct ColumnTypeMismatch {
    pub kind: SqlType,
    pub value: SqlValue,
}

/// The length that TDS uses to mark unlimited types such as `varchar(max)`. It is larger than any length that a column
/// can declare.
const MAX: u16 = 0xFFFF;

/// The maximum byte length of a variable-length type, or `MAX` if it is unlimited.
fn bytes_max(kind: SqlType) -> u16 {
    match kind {
        SqlType::NVarChar { length } if (1..=4000).contains(&length) => length * 2,
        SqlType::VarChar { length } | SqlType::VarBinary { length } if (1..=8000).contains(&length) => length,
        SqlType::Char { length } => length.clamp(1, 8000),
        _ => MAX,
    }
}

/// Writes the TDS TYPE_INFO structure that describes the SQL type `kind`.
pub fn put_type(out: &mut BytesMut, kind: SqlType) {
    match kind {
        SqlType::Bit => out.put_slice(&[0x68, 1]),
        SqlType::TinyInt => out.put_slice(&[0x26, 1]),
        SqlType::SmallInt => out.put_slice(&[0x26, 2]),
        SqlType::Int => out.put_slice(&[0x26, 4]),
        SqlType::BigInt => out.put_slice(&[0x26, 8]),
        SqlType::Float => out.put_slice(&[0x6D, 8]),
        SqlType::Numeric { precision } => out.put_slice(&[0x6C, numeric_length(precision), precision, 0]),
        SqlType::DateTime => out.put_slice(&[0x6F, 8]),
        SqlType::UniqueIdentifier => out.put_slice(&[0x24, 16]),
        SqlType::NVarChar { .. } | SqlType::VarChar { .. } | SqlType::Char { .. } => {
            out.put_u8(match kind {
                SqlType::NVarChar { .. } => 0xE7,
                SqlType::VarChar { .. } => 0xA7,
                _ => 0xAF,
            });
            out.put_u16_le(bytes_max(kind));
            out.put_slice(&COLLATION);
        }
        SqlType::VarBinary { .. } => {
            out.put_u8(0xA5);
            out.put_u16_le(bytes_max(kind));
        }
    }
}

/// Returns the number of bytes that TDS uses for the sign and magnitude of a `numeric` value with this precision.
fn numeric_length(precision: u8) -> u8 {
    match precision {
        0..=9 => 5,
        10..=19 => 9,
        20..=28 => 13,
        _ => 17,
    }
}

/// Writes the TDS COLMETADATA token, which describes the columns of a result set.
pub fn put_columns(out: &mut BytesMut, columns: &[ResultSetColumn]) {
    out.put_u8(0x81);
    out.put_u16_le(u16::try_from(columns.len()).unwrap_or(MAX));
    for column in columns {
        out.put_u32_le(0);
        out.put_u16_le(u16::from(column.nullable));
        put_type(out, column.kind);
        super::token::put_b_varchar(out, &column.name);
    }
}

/// Writes a ROW token, or NBCROW if the client supports it and the row contains NULLs.
pub fn put_row(
    out: &mut BytesMut,
    columns: &[ResultSetColumn],
    row: &[SqlValue],
    compress: bool,
) -> Result<(), ColumnTypeMismatch> {
    let compress = compress && row.contains(&SqlValue::Null);
    if compress {
        out.put_u8(0xD2);
        let mut nulls = vec![0_u8; row.len().div_ceil(8)];
        for (index, value) in row.iter().enumerate() {
            if *value == SqlValue::Null {
                nulls[index / 8] |= 1 << (index % 8);
            }
        }
        out.put_slice(&nulls);
    } else {
        out.put_u8(0xD1);
    }
    for (column, value) in columns.iter().zip(row) {
        if !(compress && *value == SqlValue::Null) {
            put_value(out, column.kind, value)?;
        }
    }
    Ok(())
}

/// Writes one column value with its length prefix, in the TDS wire format of the SQL type `kind`.
pub fn put_value(out: &mut BytesMut, kind: SqlType, value: &SqlValue) -> Result<(), ColumnTypeMismatch> {
    let mismatch = || ColumnTypeMismatch { kind, value: value.clone() };
    match (kind, value) {
        (SqlType::NVarChar { .. } | SqlType::VarChar { .. } | SqlType::Char { .. } | SqlType::VarBinary { .. }, _) => {
            match (bytes_max(kind), long_bytes(kind, value).ok_or_else(mismatch)?) {
                (MAX, bytes) => put_plp(out, bytes.as_deref()),
                (_, None) => out.put_u16_le(0xFFFF),
                (bytes_max, Some(bytes)) => match u16::try_from(bytes.len()) {
                    Ok(length) if length <= bytes_max => {
                        out.put_u16_le(length);
                        out.put_slice(&bytes);
                    }
                    _ => return Err(mismatch()),
                },
            }
        }
        (_, SqlValue::Null) => out.put_u8(0),
        (SqlType::Bit, SqlValue::Bit(bit)) => out.put_slice(&[1, u8::from(*bit)]),
        (SqlType::Float, SqlValue::Float(float)) => {
            out.put_u8(8);
            out.put_f64_le(*float);
        }
        (SqlType::DateTime, SqlValue::DateTime(milliseconds)) => {
            let (days, ticks) = calendar::to_datetime(*milliseconds).ok_or_else(mismatch)?;
            out.put_u8(8);
            out.put_i32_le(days);
            out.put_u32_le(ticks);
        }
        (SqlType::UniqueIdentifier, SqlValue::Guid(guid)) => {
            out.put_u8(16);
            out.put_slice(&swap_guid_byte_order(*guid));
        }
        (SqlType::TinyInt | SqlType::SmallInt | SqlType::Int | SqlType::BigInt | SqlType::Numeric { .. }, _) => {
            put_integer(out, kind, as_integer(value).ok_or_else(mismatch)?).ok_or_else(mismatch)?;
        }
        _ => return Err(mismatch()),
    }
    Ok(())
}

fn as_integer(value: &SqlValue) -> Option<i128> {
    match value {
        SqlValue::TinyInt(number) => Some(i128::from(*number)),
        SqlValue::SmallInt(number) => Some(i128::from(*number)),
        SqlValue::Int(number) => Some(i128::from(*number)),
        SqlValue::BigInt(number) => Some(i128::from(*number)),
        SqlValue::Numeric(number) => Some(*number),
        _ => None,
    }
}

/// Writes an integer of any width, provided that it fits the column's type.
fn put_integer(out: &mut BytesMut, kind: SqlType, number: i128) -> Option<()> {
    match kind {
        SqlType::TinyInt => out.put_slice(&[1, u8::try_from(number).ok()?]),
        SqlType::SmallInt => {
            let number = i16::try_from(number).ok()?;
            out.put_u8(2);
            out.put_i16_le(number);
        }
        SqlType::Int => {
            let number = i32::try_from(number).ok()?;
            out.put_u8(4);
            out.put_i32_le(number);
        }
        SqlType::BigInt => {
            let number = i64::try_from(number).ok()?;
            out.put_u8(8);
            out.put_i64_le(number);
        }
        SqlType::Numeric { precision } => {
            let limit = 10_u128.checked_pow(u32::from(precision.min(38)))?;
            if number.unsigned_abs() >= limit {
                return None;
            }
            let length = numeric_length(precision);
            out.put_u8(length);
            out.put_u8(u8::from(number >= 0));
            out.put_slice(&number.unsigned_abs().to_le_bytes()[..usize::from(length - 1)]);
        }
        _ => return None,
    }
    Some(())
}

/// Encodes a string or binary value. Returns `Some(None)` if the value is NULL, and `None` if it does not match the
/// column type `kind`.
fn long_bytes(kind: SqlType, value: &SqlValue) -> Option<Option<Vec<u8>>> {
    match (kind, value) {
        (_, SqlValue::Null) => Some(None),
        (SqlType::NVarChar { .. }, SqlValue::Text(text)) => {
            Some(Some(text.encode_utf16().flat_map(u16::to_le_bytes).collect()))
        }
        (SqlType::VarChar { .. }, SqlValue::Text(text)) => Some(Some(codepage::encode(text))),
        (SqlType::Char { length }, SqlValue::Text(text)) => {
            let mut bytes = codepage::encode(text);
            bytes.resize(bytes.len().max(usize::from(length)), b' ');
            Some(Some(bytes))
        }
        (SqlType::VarBinary { .. }, SqlValue::Binary(bytes)) => Some(Some(bytes.clone())),
        _ => None,
    }
}

/// Writes a value in the TDS partially length-prefixed (PLP) format: the total length, the data in chunks, and an empty
/// chunk as terminator.
fn put_plp(out: &mut BytesMut, bytes: Option<&[u8]>) {
    /// The size of a PLP chunk in bytes. It is kept small so that clients have to handle values with several chunks.
    const CHUNK_SIZE: usize = 8000;
    let Some(bytes) = bytes else {
        out.put_u64_le(u64::MAX);
        return;
    };
    out.put_u64_le(bytes.len() as u64);
    for chunk in bytes.chunks(CHUNK_SIZE) {
        out.put_u32_le(u32::try_from(chunk.len()).expect("a chunk's length fits in u32"));
        out.put_slice(chunk);
    }
    out.put_u32_le(0);
}
