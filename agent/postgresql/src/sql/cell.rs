//! Converts PostgreSQL result values to JSON.
//!
//! Types that JSON lacks, and numbers that JSON would round, become the text that PostgreSQL would show. For an
//! unsupported type, the error asks the user to cast the column to text.

use baton_encoding::to_hex;
use serde_json::{Value, json};
use tokio_postgres::{
    Row,
    types::{FromSql, Kind, Type},
};

/// Converts a row to a JSON object, in column order.
pub fn object(row: &Row) -> Result<Value, String> {
    let mut object = serde_json::Map::new();
    for (at, column) in row.columns().iter().enumerate() {
        let cell: PgValueAsJson = row.try_get(at).map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
            format!("column {:?} of type {}: {cause}; cast it to text in the query", column.name(), column.type_())
        })?;
        object.insert(column.name().to_owned(), cell.0);
    }
    Ok(Value::Object(object))
}

struct PgValueAsJson(Value);

type PgValueDecodeError = Box<dyn std::error::Error + Sync + Send>;

impl<'a> FromSql<'a> for PgValueAsJson {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Self, PgValueDecodeError> {
        decode(kind, raw).map(PgValueAsJson)
    }
    fn from_sql_null(_: &Type) -> Result<Self, PgValueDecodeError> {
        Ok(PgValueAsJson(Value::Null))
    }
    fn accepts(_: &Type) -> bool {
        true
    }
}

fn decode(kind: &Type, raw: &[u8]) -> Result<Value, PgValueDecodeError> {
    if let Kind::Array(_) = kind.kind() {
        let cells = <Vec<PgValueAsJson> as FromSql>::from_sql(kind, raw)?;
        return Ok(Value::Array(cells.into_iter().map(|cell| cell.0).collect()));
    }
    if let Kind::Domain(base) = kind.kind() {
        return decode(base, raw);
    }
    Ok(match *kind {
        Type::BOOL => json!(bool::from_sql(kind, raw)?),
        Type::INT2 => json!(i16::from_sql(kind, raw)?),
        Type::INT4 => json!(i32::from_sql(kind, raw)?),
        Type::INT8 => json!(i64::from_sql(kind, raw)?),
        Type::OID | Type::XID | Type::REGCLASS => json!(u32::from_be_bytes(raw.try_into()?)),
        Type::FLOAT4 => json!(f32::from_sql(kind, raw)?),
        Type::FLOAT8 => json!(f64::from_sql(kind, raw)?),
        Type::NUMERIC => json!(numeric(raw)?),
        Type::JSON => serde_json::from_slice(raw)?,
        Type::JSONB => serde_json::from_slice(raw.get(1..).unwrap_or_default())?,
        Type::UUID => json!(uuid(raw)?),
        Type::BYTEA => json!(format!("\\x{}", to_hex(raw))),
        Type::TIMESTAMPTZ => json!(decode_timestamp(raw)?.to_string()),
        Type::TIMESTAMP => json!(jiff::tz::TimeZone::UTC.to_datetime(decode_timestamp(raw)?).to_string()),
        Type::DATE => json!(date(raw)?),
        Type::CHAR => json!((raw.first().copied().unwrap_or_default() as char).to_string()),
        _ if <&str as FromSql>::accepts(kind) || matches!(kind.kind(), Kind::Enum(_)) => {
            json!(std::str::from_utf8(raw)?)
        }
        _ => return Err("unsupported column type".into()),
    })
}

/// Decodes a PostgreSQL timestamp: microseconds since 2000.
fn decode_timestamp(raw: &[u8]) -> Result<jiff::Timestamp, PgValueDecodeError> {
    const EPOCH_2000_US: i64 = 946_684_800_000_000;
    let micros = i64::from_be_bytes(raw.try_into()?)
        .checked_add(EPOCH_2000_US)
        .ok_or("an infinite timestamp is not supported")?;
    Ok(jiff::Timestamp::from_microsecond(micros)?)
}

fn date(raw: &[u8]) -> Result<String, PgValueDecodeError> {
    let days = i32::from_be_bytes(raw.try_into()?);
    let date = jiff::civil::date(2000, 1, 1).checked_add(jiff::Span::new().try_days(i64::from(days))?)?;
    Ok(date.to_string())
}

fn uuid(raw: &[u8]) -> Result<String, PgValueDecodeError> {
    let hex = to_hex(raw);
    if hex.len() != 32 {
        return Err("invalid uuid length".into());
    }
    Ok(format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]))
}

/// Decodes a `numeric`: a list of base-10000 digits with a weight and a display scale.
fn numeric(raw: &[u8]) -> Result<String, PgValueDecodeError> {
    let word = |at: usize| {
        raw.get(at * 2..at * 2 + 2).map(|two| u16::from_be_bytes([two[0], two[1]])).ok_or("truncated numeric value")
    };
    let (count, weight, sign, scale) = (word(0)? as usize, word(1)? as i16, word(2)?, word(3)? as usize);
    match sign {
        0xC000 => return Ok("NaN".to_owned()),
        0xD000 => return Ok("Infinity".to_owned()),
        0xF000 => return Ok("-Infinity".to_owned()),
        _ => {}
    }
    let digit = |at: i32| -> Result<u16, PgValueDecodeError> {
        if at < 0 || at as usize >= count { Ok(0) } else { Ok(word(4 + at as usize)?) }
    };
    let mut whole = String::new();
    for at in 0..=i32::from(weight).max(0) {
        let value = if weight < 0 { 0 } else { digit(at)? };
        whole.push_str(&if whole.is_empty() { value.to_string() } else { format!("{value:04}") });
    }
    let mut fraction = String::new();
    let mut at = i32::from(weight) + 1;
    // If the weight is below -1, the fraction starts with groups of four zeros that PostgreSQL does not store. Add
    // them.
    for _ in 0..(-1 - i32::from(weight)).max(0) {
        fraction.push_str("0000");
    }
    at = at.max(0);
    while fraction.len() < scale {
        fraction.push_str(&format!("{:04}", digit(at)?));
        at += 1;
    }
    fraction.truncate(scale);
    let minus = if sign == 0x4000 { "-" } else { "" };
    let point = if scale > 0 { "." } else { "" };
    Ok(format!("{minus}{whole}{point}{fraction}"))
}
