//! A SQL Server result row, with values accessed by column name.
//!
//! Integers of all widths map to one type, because the client library refuses to read a `tinyint` as an `int`, and a
//! view's column may be either. A number with more digits than a float can hold stays text.

use baton_encoding::to_hex;
use serde_json::{Value, json};
use tiberius::ColumnData;

/// One value in a SQL Server result row.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlServerColumnValue {
    Null,
    Bit(bool),
    Int(i64),
    Float(f64),
    /// Decimal digits, exactly as on the server: LSNs have 25 digits.
    Number(String),
    Text(String),
    /// ISO 8601, with an offset only if the server's type has one.
    Time(String),
    Bytes(Vec<u8>),
}

/// The values of a result row, in column order. Column names are matched case-insensitively.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SqlServerRow(pub Vec<(String, SqlServerColumnValue)>);

impl SqlServerRow {
    /// Returns the value in the named column, or `Null` if there is no such column.
    pub fn cell(&self, name: &str) -> &SqlServerColumnValue {
        const NONE: &SqlServerColumnValue = &SqlServerColumnValue::Null;
        self.0.iter().find(|(column, _)| column.eq_ignore_ascii_case(name)).map_or(NONE, |(_, cell)| cell)
    }

    /// Returns the named column as text. Numbers and times are converted.
    pub fn text(&self, name: &str) -> Option<String> {
        match self.cell(name) {
            SqlServerColumnValue::Null => None,
            SqlServerColumnValue::Text(text)
            | SqlServerColumnValue::Number(text)
            | SqlServerColumnValue::Time(text) => Some(text.clone()),
            SqlServerColumnValue::Int(value) => Some(value.to_string()),
            SqlServerColumnValue::Float(value) => Some(value.to_string()),
            SqlServerColumnValue::Bit(value) => Some(value.to_string()),
            SqlServerColumnValue::Bytes(bytes) => Some(hexadecimal(bytes)),
        }
    }

    /// Returns the named column as an integer, whatever its SQL integer type.
    pub fn int(&self, name: &str) -> Option<i64> {
        match self.cell(name) {
            SqlServerColumnValue::Int(value) => Some(*value),
            SqlServerColumnValue::Number(digits) => digits.parse().ok(),
            SqlServerColumnValue::Bit(value) => Some(i64::from(*value)),
            _ => None,
        }
    }

    pub fn flag(&self, name: &str) -> Option<bool> {
        match self.cell(name) {
            SqlServerColumnValue::Bit(value) => Some(*value),
            SqlServerColumnValue::Int(value) => Some(*value != 0),
            _ => None,
        }
    }

    /// A log sequence number: `numeric(25,0)`.
    pub fn lsn(&self, name: &str) -> Option<u128> {
        match self.cell(name) {
            SqlServerColumnValue::Number(digits) | SqlServerColumnValue::Text(digits) => digits.parse().ok(),
            SqlServerColumnValue::Int(value) => u128::try_from(*value).ok(),
            _ => None,
        }
    }

    /// The row as a JSON object. If two columns have the same name, the first one counts.
    pub fn object(&self) -> Value {
        let mut object = serde_json::Map::new();
        for (name, cell) in &self.0 {
            object.entry(name.clone()).or_insert_with(|| cell.json());
        }
        Value::Object(object)
    }

    pub(super) fn read(row: &tiberius::Row) -> Result<Self, String> {
        let cells = row.cells().map(|(column, data)| match SqlServerColumnValue::read(data) {
            Ok(cell) => Ok((column.name().to_owned(), cell)),
            Err(why) => Err(format!("column {:?}: {why}", column.name())),
        });
        cells.collect::<Result<_, _>>().map(Self)
    }
}

impl SqlServerColumnValue {
    /// Converts the value to JSON, so that a runbook step can store it in a variable (`register:`). Numbers that JSON
    /// parsers would round are written as strings.
    pub fn json(&self) -> Value {
        match self {
            SqlServerColumnValue::Null => Value::Null,
            SqlServerColumnValue::Bit(value) => json!(value),
            SqlServerColumnValue::Int(value) => json!(value),
            SqlServerColumnValue::Float(value) => json!(value),
            SqlServerColumnValue::Number(text)
            | SqlServerColumnValue::Text(text)
            | SqlServerColumnValue::Time(text) => json!(text),
            SqlServerColumnValue::Bytes(bytes) => json!(hexadecimal(bytes)),
        }
    }

    fn read(data: &ColumnData<'_>) -> Result<Self, String> {
        let cell = match data {
            ColumnData::U8(value) => value.map(|value| SqlServerColumnValue::Int(value.into())),
            ColumnData::I16(value) => value.map(|value| SqlServerColumnValue::Int(value.into())),
            ColumnData::I32(value) => value.map(|value| SqlServerColumnValue::Int(value.into())),
            ColumnData::I64(value) => value.map(SqlServerColumnValue::Int),
            ColumnData::F32(value) => value.map(|value| SqlServerColumnValue::Float(value.into())),
            ColumnData::F64(value) => value.map(SqlServerColumnValue::Float),
            ColumnData::Bit(value) => value.map(SqlServerColumnValue::Bit),
            ColumnData::String(value) => value.as_ref().map(|text| SqlServerColumnValue::Text(text.to_string())),
            ColumnData::Guid(value) => value.map(|guid| SqlServerColumnValue::Text(guid.to_string())),
            ColumnData::Binary(value) => value.as_ref().map(|bytes| SqlServerColumnValue::Bytes(bytes.to_vec())),
            ColumnData::Numeric(value) => {
                value.map(|number| SqlServerColumnValue::Number(format_decimal(number.value(), number.scale())))
            }
            ColumnData::Xml(value) => value.as_ref().map(|xml| SqlServerColumnValue::Text(xml.to_string())),
            ColumnData::DateTime(value) => match value {
                Some(time) => {
                    Some(SqlServerColumnValue::Time(format_legacy_datetime(time.days(), time.seconds_fragments())?))
                }
                None => None,
            },
            ColumnData::SmallDateTime(value) => match value {
                Some(time) => Some(SqlServerColumnValue::Time(format_datetime(
                    DAYS_TO_1900 + i64::from(time.days()),
                    i64::from(time.seconds_fragments()) * 60 * NANO,
                    0,
                )?)),
                None => None,
            },
            ColumnData::Date(value) => match value {
                Some(date) => Some(SqlServerColumnValue::Time(date_from_days(i64::from(date.days()))?.to_string())),
                None => None,
            },
            ColumnData::Time(value) => match value {
                Some(time) => Some(SqlServerColumnValue::Time(
                    time_from_nanoseconds(nanoseconds(time.increments(), time.scale())?)?.to_string(),
                )),
                None => None,
            },
            ColumnData::DateTime2(value) => match value {
                Some(at) => Some(SqlServerColumnValue::Time(format_datetime(
                    i64::from(at.date().days()),
                    nanoseconds(at.time().increments(), at.time().scale())?,
                    at.time().scale(),
                )?)),
                None => None,
            },
            ColumnData::DateTimeOffset(value) => match value {
                Some(at) => Some(SqlServerColumnValue::Time(with_offset(at)?)),
                None => None,
            },
        };
        Ok(cell.unwrap_or(SqlServerColumnValue::Null))
    }
}

/// Days from 0001-01-01, the epoch of the newer date types, to 1900-01-01.
const DAYS_TO_1900: i64 = 693_595;
const NANO: i64 = 1_000_000_000;

fn format_decimal(value: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let minus = if value < 0 { "-" } else { "" };
    let all = format!("{:0>width$}", value.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = all.split_at(all.len() - scale);
    let point = if scale > 0 { "." } else { "" };
    format!("{minus}{whole}{point}{fraction}")
}

fn hexadecimal(bytes: &[u8]) -> String {
    format!("0x{}", to_hex(bytes).to_uppercase())
}

fn date_from_days(days: i64) -> Result<jiff::civil::Date, String> {
    let span = jiff::Span::new().try_days(days).map_err(|error| error.to_string())?;
    jiff::civil::date(1, 1, 1).checked_add(span).map_err(|error| error.to_string())
}

fn time_from_nanoseconds(nanoseconds: i64) -> Result<jiff::civil::Time, String> {
    let span = jiff::Span::new().try_nanoseconds(nanoseconds).map_err(|error| error.to_string())?;
    jiff::civil::Time::midnight().checked_add(span).map_err(|error| error.to_string())
}

fn nanoseconds(increments: u64, scale: u8) -> Result<i64, String> {
    let unit = 10_i64.checked_pow(9_u32.saturating_sub(u32::from(scale))).ok_or("invalid time precision")?;
    i64::try_from(increments)
        .ok()
        .and_then(|value| value.checked_mul(unit))
        .ok_or_else(|| "time of day out of range".to_owned())
}

fn format_datetime(days: i64, nanoseconds: i64, _scale: u8) -> Result<String, String> {
    Ok(date_from_days(days)?.to_datetime(time_from_nanoseconds(nanoseconds)?).to_string())
}

/// Formats a `datetime` value. That type counts time in units of 1/300 s, which SQL Server displays as milliseconds.
fn format_legacy_datetime(days: i32, fragments: u32) -> Result<String, String> {
    let milliseconds = (i64::from(fragments) * 10 + 1) / 3;
    format_datetime(DAYS_TO_1900 + i64::from(days), milliseconds * 1_000_000, 3)
}

fn with_offset(at: &tiberius::time::DateTimeOffset) -> Result<String, String> {
    let utc = at.datetime2();
    let nanoseconds = nanoseconds(utc.time().increments(), utc.time().scale())?;
    let civil = date_from_days(i64::from(utc.date().days()))?.to_datetime(time_from_nanoseconds(nanoseconds)?);
    let zone = jiff::tz::Offset::from_seconds(i32::from(at.offset()) * 60).map_err(|error| error.to_string())?;
    let moment = civil.to_zoned_datetime(jiff::tz::TimeZone::UTC).map_err(|error| error.to_string())?;
    Ok(moment.timestamp().display_with_offset(zone).to_string())
}

#[cfg(test)]
mod tests {
    use tiberius::{numeric::Numeric, time as ms};

    use super::*;

    #[test]
    fn column_values_convert_to_json_without_losing_precision() {
        let table = [
            (ColumnData::Numeric(Some(Numeric::new_with_scale(34_000_000_025_600_001, 0))), json!("34000000025600001")),
            (ColumnData::Numeric(Some(Numeric::new_with_scale(-5, 3))), json!("-0.005")),
            (ColumnData::Numeric(Some(Numeric::new_with_scale(1234, 2))), json!("12.34")),
            (ColumnData::DateTime(Some(ms::DateTime::new(0, 1))), json!("1900-01-01T00:00:00.003")),
            (ColumnData::DateTime(Some(ms::DateTime::new(45_657, 300 * 3_600))), json!("2025-01-02T01:00:00")),
            (ColumnData::DateTime(Some(ms::DateTime::new(-1, 299))), json!("1899-12-31T00:00:00.997")),
            (ColumnData::SmallDateTime(Some(ms::SmallDateTime::new(1, 61))), json!("1900-01-02T01:01:00")),
            (ColumnData::Date(Some(ms::Date::new(0))), json!("0001-01-01")),
            (ColumnData::U8(Some(255)), json!(255)),
            (ColumnData::Bit(Some(true)), json!(true)),
            (ColumnData::String(None), Value::Null),
            (ColumnData::Binary(Some(vec![0, 255].into())), json!("0x00FF")),
        ];
        for (data, expected) in table {
            assert_eq!(SqlServerColumnValue::read(&data).expect("read").json(), expected, "{data:?}");
        }
        let at = ms::DateTime2::new(ms::Date::new(DAYS_TO_1900 as u32), ms::Time::new(36_000_000_000, 7));
        let east = ms::DateTimeOffset::new(at, 120);
        assert_eq!(
            SqlServerColumnValue::read(&ColumnData::DateTimeOffset(Some(east))).expect("read").json(),
            json!("1900-01-01T03:00:00+02:00")
        );
    }

    #[test]
    fn row_column_lookup_ignores_case() {
        let row = SqlServerRow(vec![
            ("Role".to_owned(), SqlServerColumnValue::Int(1)),
            ("lsn".to_owned(), SqlServerColumnValue::Number("34000000025600001".to_owned())),
            ("spid".to_owned(), SqlServerColumnValue::Text("51".to_owned())),
            ("SPID".to_owned(), SqlServerColumnValue::Text("52".to_owned())),
        ]);
        assert_eq!(
            (row.int("role"), row.lsn("LSN"), row.flag("absent")),
            (Some(1), Some(34_000_000_025_600_001), None)
        );
        assert_eq!(row.text("spid").as_deref(), Some("51"), "the first of two columns wins");
    }
}
