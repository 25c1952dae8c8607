//! Comparison, conversion and formatting of SQL values. String comparison ignores case and trailing spaces, like the
//! default collation.

use crate::interface::{SqlType, SqlValue};
use crate::world::SqlError;
use std::cmp::Ordering;

const DAY_MS: i64 = 86_400_000;

pub fn nvarchar(length: u16) -> SqlType {
    SqlType::NVarChar { length }
}

/// Converts a calendar date to the number of days since 1970-01-01.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let of_era = year - era * 400;
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

/// Converts Unix milliseconds to year, month and day.
pub fn civil(ms: i64) -> (i64, i64, i64) {
    let shifted = ms.div_euclid(DAY_MS) + 719_468;
    let era = shifted.div_euclid(146_097);
    let of_era = shifted.rem_euclid(146_097);
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (year_of_era + era * 400 + i64::from(month <= 2), month, day)
}

/// Formats a time like `2026-11-21T03:04:05.678`, with `separator` between the date and the time.
pub fn format_time(ms: i64, separator: char) -> String {
    let (year, month, day) = civil(ms);
    let within = ms.rem_euclid(DAY_MS);
    let (hour, minute, second, milli) = (within / 3_600_000, within / 60_000 % 60, within / 1000 % 60, within % 1000);
    format!("{year:04}-{month:02}-{day:02}{separator}{hour:02}:{minute:02}:{second:02}.{milli:03}")
}

/// Formats a time as `yyyyMMddHHmmss`, as in log shipping file names.
pub fn format_file_timestamp(ms: i64) -> String {
    format_time(ms, ' ').chars().filter(char::is_ascii_digit).take(14).collect()
}

/// Parses a date such as `2026-11-21` or `20261121`, optionally followed by a time, into Unix milliseconds.
pub fn parse_time(text: &str) -> Option<i64> {
    let text = text.trim().trim_end_matches('Z');
    let (date, time) = match text.find(['T', ' ']) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let parts: Vec<i64> = if date.contains('-') {
        date.split('-').map(str::parse).collect::<Result<_, _>>().ok()?
    } else if date.len() == 8 && date.is_ascii() {
        [&date[..4], &date[4..6], &date[6..]].iter().map(|part| part.parse()).collect::<Result<_, _>>().ok()?
    } else {
        return None;
    };
    let [year, month, day] = parts[..] else { return None };
    if !(1..=9999).contains(&year) || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    let mut ms = days(year, month, day) * DAY_MS;
    if let Some(time) = time {
        let mut scale = 3_600_000.0;
        for part in time.trim().split(':') {
            let part: f64 = part.parse().ok().filter(|part: &f64| (0.0..100.0).contains(part))?;
            ms += (part * scale).round() as i64;
            scale /= 60.0;
        }
    }
    Some(ms)
}

pub fn format_guid(guid: &[u8; 16]) -> String {
    let hex: String = guid.iter().map(|byte| format!("{byte:02X}")).collect();
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

pub fn parse_guid(text: &str) -> Option<[u8; 16]> {
    let digits: String =
        text.trim().trim_start_matches('{').trim_end_matches('}').chars().filter(|first| *first != '-').collect();
    if digits.len() != 32 || !digits.is_ascii() {
        return None;
    }
    let mut guid = [0; 16];
    for (at, byte) in guid.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(guid)
}

/// Returns an SQL integer value of any size as an `i128`, or `None` if the value is not an integer.
pub fn integer(value: &SqlValue) -> Option<i128> {
    match value {
        SqlValue::Bit(bit) => Some(i128::from(*bit)),
        SqlValue::TinyInt(number) => Some(i128::from(*number)),
        SqlValue::SmallInt(number) => Some(i128::from(*number)),
        SqlValue::Int(number) => Some(i128::from(*number)),
        SqlValue::BigInt(number) => Some(i128::from(*number)),
        SqlValue::Numeric(number) => Some(*number),
        _ => None,
    }
}

/// Formats a value as text, like CONVERT with style 0.
pub fn format_value(value: &SqlValue) -> String {
    match value {
        SqlValue::Null => String::new(),
        SqlValue::Float(number) => number.to_string(),
        SqlValue::DateTime(ms) => format_time(*ms, ' '),
        SqlValue::Text(text) => text.clone(),
        SqlValue::Binary(bytes) => {
            format!("0x{}", bytes.iter().map(|byte| format!("{byte:02X}")).collect::<String>())
        }
        SqlValue::Guid(guid) => format_guid(guid),
        other => integer(other).map_or_else(String::new, |number| number.to_string()),
    }
}

pub fn sql_type_name(kind: SqlType) -> &'static str {
    match kind {
        SqlType::Bit => "bit",
        SqlType::TinyInt => "tinyint",
        SqlType::SmallInt => "smallint",
        SqlType::Int => "int",
        SqlType::BigInt => "bigint",
        SqlType::Float => "float",
        SqlType::Numeric { .. } => "numeric",
        SqlType::DateTime => "datetime",
        SqlType::NVarChar { .. } => "nvarchar",
        SqlType::VarChar { .. } => "varchar",
        SqlType::Char { .. } => "char",
        SqlType::VarBinary { .. } => "varbinary",
        SqlType::UniqueIdentifier => "uniqueidentifier",
    }
}

pub fn type_of(value: &SqlValue) -> SqlType {
    match value {
        SqlValue::Null | SqlValue::Int(_) => SqlType::Int,
        SqlValue::Bit(_) => SqlType::Bit,
        SqlValue::TinyInt(_) => SqlType::TinyInt,
        SqlValue::SmallInt(_) => SqlType::SmallInt,
        SqlValue::BigInt(_) => SqlType::BigInt,
        SqlValue::Float(_) => SqlType::Float,
        SqlValue::Numeric(_) => SqlType::Numeric { precision: 38 },
        SqlValue::DateTime(_) => SqlType::DateTime,
        SqlValue::Text(text) => match u16::try_from(text.encode_utf16().count()) {
            Ok(length) if length <= 4000 => nvarchar(length.max(1)),
            _ => nvarchar(0),
        },
        SqlValue::Binary(bytes) => SqlType::VarBinary {
            length: u16::try_from(bytes.len()).ok().filter(|length| *length <= 8000).map_or(0, |first| first.max(1)),
        },
        SqlValue::Guid(_) => SqlType::UniqueIdentifier,
    }
}

/// Returns whichever of the two SQL types has the higher precedence. Both operands of an operator are converted to that
/// type.
pub fn wider(first: SqlType, other: SqlType) -> SqlType {
    let rank = |kind: SqlType| match kind {
        SqlType::DateTime => 9,
        SqlType::Float => 8,
        SqlType::Numeric { .. } => 7,
        SqlType::BigInt => 6,
        SqlType::Int => 5,
        SqlType::SmallInt => 4,
        SqlType::TinyInt => 3,
        SqlType::Bit => 2,
        SqlType::UniqueIdentifier => 1,
        _ => 0,
    };
    match (first, other) {
        (SqlType::Numeric { precision: a }, SqlType::Numeric { precision: b }) => {
            SqlType::Numeric { precision: a.max(b) }
        }
        _ if rank(first) > rank(other) => first,
        _ if rank(other) > rank(first) => other,
        _ => match (length(first), length(other)) {
            (Some(0), _) | (_, Some(0)) => nvarchar(0),
            (Some(a), Some(b)) if is_national(first) || is_national(other) => nvarchar(a.max(b).min(4000)),
            (Some(a), Some(b)) if matches!(first, SqlType::VarBinary { .. }) => SqlType::VarBinary { length: a.max(b) },
            (Some(a), Some(b)) => SqlType::VarChar { length: a.max(b) },
            _ => first,
        },
    }
}

fn is_national(kind: SqlType) -> bool {
    matches!(kind, SqlType::NVarChar { .. })
}

pub fn length(kind: SqlType) -> Option<u16> {
    match kind {
        SqlType::NVarChar { length }
        | SqlType::VarChar { length }
        | SqlType::Char { length }
        | SqlType::VarBinary { length } => Some(length),
        _ => None,
    }
}

pub fn is_text(kind: SqlType) -> bool {
    matches!(kind, SqlType::NVarChar { .. } | SqlType::VarChar { .. } | SqlType::Char { .. })
}

fn folded(text: &str) -> String {
    text.trim_end_matches(' ').to_lowercase()
}

/// Compares two values. Returns `None` if either is NULL.
pub fn compare(first: &SqlValue, other: &SqlValue) -> Result<Option<Ordering>, SqlError> {
    if matches!(first, SqlValue::Null) || matches!(other, SqlValue::Null) {
        return Ok(None);
    }
    if let (Some(a), Some(b)) = (integer(first), integer(other)) {
        return Ok(Some(a.cmp(&b)));
    }
    Ok(Some(match (first, other) {
        (SqlValue::Text(a), SqlValue::Text(b)) => folded(a).cmp(&folded(b)),
        (SqlValue::Guid(a), SqlValue::Guid(b)) => format_guid(a).cmp(&format_guid(b)),
        (SqlValue::Binary(a), SqlValue::Binary(b)) => a.cmp(b),
        (SqlValue::DateTime(a), SqlValue::DateTime(b)) => a.cmp(b),
        _ => {
            let kind = wider(type_of(first), type_of(other));
            if is_text(kind) || length(kind).is_some() {
                folded(&format_value(first)).cmp(&folded(&format_value(other)))
            } else if matches!(kind, SqlType::Float) {
                number(first)?.partial_cmp(&number(other)?).unwrap_or(Ordering::Equal)
            } else {
                return compare(&cast(first, kind)?, &cast(other, kind)?);
            }
        }
    }))
}

/// The ordering for ORDER BY and GROUP BY, with NULL first.
pub fn order(first: &SqlValue, other: &SqlValue) -> Ordering {
    match (first, other) {
        (SqlValue::Null, SqlValue::Null) => Ordering::Equal,
        (SqlValue::Null, _) => Ordering::Less,
        (_, SqlValue::Null) => Ordering::Greater,
        _ => compare(first, other).ok().flatten().unwrap_or(Ordering::Equal),
    }
}

pub fn number(value: &SqlValue) -> Result<f64, SqlError> {
    match value {
        SqlValue::Float(number) => Ok(*number),
        SqlValue::Text(text) => text.trim().parse().map_err(|_| SqlError::new(8114, &["nvarchar", "float"])),
        other => integer(other)
            .map(|number| number as f64)
            .ok_or_else(|| SqlError::new(8114, &[sql_type_name(type_of(other)), "float"])),
    }
}

/// Converts `value` to the SQL type `kind`, following the rules of T-SQL's CAST.
pub fn cast(value: &SqlValue, kind: SqlType) -> Result<SqlValue, SqlError> {
    if matches!(value, SqlValue::Null) {
        return Ok(SqlValue::Null);
    }
    let impossible = || {
        SqlError::unsupported(format_args!(
            "a conversion from {} to {}",
            sql_type_name(type_of(value)),
            sql_type_name(kind)
        ))
    };
    let to_integer = |name: &str| -> Result<i128, SqlError> {
        match value {
            SqlValue::Float(number) => Ok(number.trunc() as i128),
            SqlValue::Text(text) => match text.trim() {
                "" => Ok(0),
                digits => digits.parse().map_err(|_| SqlError::new(245, &["nvarchar", text, name])),
            },
            SqlValue::Binary(bytes) => {
                Ok(bytes.iter().fold(0, |sum, byte| (sum << 8 | i128::from(*byte)) & i128::from(u64::MAX)))
            }
            other => integer(other).ok_or_else(impossible),
        }
    };
    let overflow = |name: &str| SqlError::new(8115, &["expression", name]);
    Ok(match kind {
        SqlType::Bit => match value {
            SqlValue::Text(text) if text.eq_ignore_ascii_case("true") => SqlValue::Bit(true),
            SqlValue::Text(text) if text.eq_ignore_ascii_case("false") => SqlValue::Bit(false),
            _ => SqlValue::Bit(to_integer("bit")? != 0),
        },
        SqlType::TinyInt => SqlValue::TinyInt(u8::try_from(to_integer("tinyint")?).map_err(|_| overflow("tinyint"))?),
        SqlType::SmallInt => {
            SqlValue::SmallInt(i16::try_from(to_integer("smallint")?).map_err(|_| overflow("smallint"))?)
        }
        SqlType::Int => SqlValue::Int(i32::try_from(to_integer("int")?).map_err(|_| overflow("int"))?),
        SqlType::BigInt => SqlValue::BigInt(i64::try_from(to_integer("bigint")?).map_err(|_| overflow("bigint"))?),
        SqlType::Numeric { precision } => {
            let number = to_integer("numeric")?;
            if 10_i128.checked_pow(u32::from(precision)).is_some_and(|limit| number.abs() >= limit) {
                return Err(overflow("numeric"));
            }
            SqlValue::Numeric(number)
        }
        SqlType::Float => SqlValue::Float(number(value)?),
        SqlType::DateTime => match value {
            SqlValue::DateTime(ms) => SqlValue::DateTime(*ms),
            SqlValue::Text(text) => SqlValue::DateTime(parse_time(text).ok_or_else(|| SqlError::new(241, &[]))?),
            _ => return Err(impossible()),
        },
        SqlType::UniqueIdentifier => match value {
            SqlValue::Guid(guid) => SqlValue::Guid(*guid),
            SqlValue::Text(text) => SqlValue::Guid(parse_guid(text).ok_or_else(|| SqlError::new(8169, &[]))?),
            SqlValue::Binary(bytes) => SqlValue::Guid(bytes.as_slice().try_into().map_err(|_| impossible())?),
            _ => return Err(impossible()),
        },
        SqlType::NVarChar { length } | SqlType::VarChar { length } | SqlType::Char { length } => {
            let text = format_value(value);
            SqlValue::Text(if length == 0 { text } else { text.chars().take(usize::from(length)).collect() })
        }
        SqlType::VarBinary { length } => {
            let mut bytes = match value {
                SqlValue::Binary(bytes) => bytes.clone(),
                SqlValue::Guid(guid) => guid.to_vec(),
                SqlValue::Text(text) => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                SqlValue::Int(number) => number.to_be_bytes().to_vec(),
                SqlValue::BigInt(number) => number.to_be_bytes().to_vec(),
                _ => return Err(impossible()),
            };
            if length > 0 {
                bytes.truncate(usize::from(length));
            }
            SqlValue::Binary(bytes)
        }
    })
}

/// Evaluates LIKE, with `%`, `_`, `[set]` and an escape character.
pub fn like(text: &str, pattern: &str, escape: Option<char>) -> bool {
    let text: Vec<char> = text.to_lowercase().chars().collect();
    let mut parts = Vec::new();
    let mut chars = pattern.chars().peekable();
    while let Some(character) = chars.next() {
        parts.push(match character {
            _ if Some(character) == escape => SqlLikePatternElement::Literal(
                chars.next().unwrap_or(character).to_lowercase().next().unwrap_or(character),
            ),
            '%' => SqlLikePatternElement::Any,
            '_' => SqlLikePatternElement::Single,
            '[' => {
                let mut set: Vec<char> =
                    chars.by_ref().take_while(|first| *first != ']').flat_map(char::to_lowercase).collect();
                let negated = set.first() == Some(&'^');
                if negated {
                    set.remove(0);
                }
                SqlLikePatternElement::Set { set, negated }
            }
            other => SqlLikePatternElement::Literal(other.to_lowercase().next().unwrap_or(other)),
        });
    }
    // After each pattern element, `positions[i]` says whether the pattern so far matches the first `i` characters. This
    // avoids backtracking, which is very slow for some patterns.
    let mut positions = vec![false; text.len() + 1];
    positions[0] = true;
    for part in &parts {
        let mut next = vec![false; text.len() + 1];
        let mut seen = false;
        for at in 0..=text.len() {
            seen |= positions[at];
            match part {
                SqlLikePatternElement::Any => next[at] = seen,
                _ if positions[at] && at < text.len() && part.matches(text[at]) => next[at + 1] = true,
                _ => {}
            }
        }
        positions = next;
    }
    positions[text.len()]
}

enum SqlLikePatternElement {
    Any,
    Single,
    Literal(char),
    Set { set: Vec<char>, negated: bool },
}

impl SqlLikePatternElement {
    fn matches(&self, character: char) -> bool {
        match self {
            SqlLikePatternElement::Any | SqlLikePatternElement::Single => true,
            SqlLikePatternElement::Literal(first) => *first == character,
            SqlLikePatternElement::Set { set, negated } => {
                let ranged = set.windows(3).any(|three| three[1] == '-' && (three[0]..=three[2]).contains(&character));
                (ranged || set.contains(&character)) != *negated
            }
        }
    }
}
