//! T-SQL scalar functions and `@@` global variables. Calling a function that the simulator does not implement raises
//! error 195 instead of returning NULL.

mod property;

use super::evaluate::RowEvaluationScope;
use super::reader::SqlQueryContext;
use super::syntax::SqlExpression;
use super::value::{self, cast, format_value, integer, nvarchar, type_of};
use crate::interface::{SqlType, SqlValue};
use crate::world::SqlError;
use crate::world::group::ReplicaRole;
use property::{database_property, permission, server_property, server_role};

/// Returns whether the function's first argument is a date part keyword, such as `second` in DATEDIFF.
pub fn takes_date_part(name: &str) -> bool {
    name.eq_ignore_ascii_case("datediff")
}

pub fn global(reader: &SqlQueryContext<'_>, name: &str) -> Result<SqlValue, SqlError> {
    let session = reader.session();
    Ok(match name.to_lowercase().as_str() {
        "@@servername" => SqlValue::Text(reader.instance.to_owned()),
        "@@spid" => SqlValue::SmallInt(i16::try_from(reader.spid).unwrap_or(i16::MAX)),
        "@@trancount" => {
            SqlValue::Int(session.transaction.as_ref().map_or(0, |item| i32::try_from(item.count).unwrap_or(i32::MAX)))
        }
        _ => return Err(SqlError::new(137, &[name])),
    })
}

/// Converts a value to the given SQL type, as CAST and CONVERT do.
pub fn convert(value: &SqlValue, kind: SqlType, style: Option<i128>) -> Result<SqlValue, SqlError> {
    if let (SqlValue::DateTime(ms), true) = (value, value::is_text(kind)) {
        let text = match style {
            None | Some(0 | 21 | 121 | 25) => value::format_time(*ms, ' '),
            Some(126 | 127) => value::format_time(*ms, 'T'),
            Some(20 | 120) => value::format_time(*ms, ' ')[..19].to_owned(),
            Some(112) => value::format_file_timestamp(*ms)[..8].to_owned(),
            Some(23) => value::format_time(*ms, ' ')[..10].to_owned(),
            Some(108) => value::format_time(*ms, ' ')[11..19].to_owned(),
            Some(other) => return Err(SqlError::unsupported(format_args!("CONVERT with style {other}"))),
        };
        return cast(&SqlValue::Text(text), kind);
    }
    if let (SqlValue::Binary(bytes), true, Some(2)) = (value, value::is_text(kind), style) {
        let text: String = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
        return cast(&SqlValue::Text(text), kind);
    }
    cast(value, kind)
}

fn milliseconds(value: &SqlValue) -> Result<Option<i64>, SqlError> {
    match cast(value, SqlType::DateTime)? {
        SqlValue::DateTime(ms) => Ok(Some(ms)),
        _ => Ok(None),
    }
}

pub fn call(
    reader: &SqlQueryContext<'_>,
    name: &[String],
    arguments: &[SqlExpression],
    scope: &RowEvaluationScope<'_>,
) -> Result<SqlValue, SqlError> {
    let full_name = name.join(".").to_lowercase();
    let short = full_name.trim_start_matches("sys.").trim_start_matches("master.sys.");
    if takes_date_part(short) {
        return date_diff(reader, arguments, scope);
    }
    let values = arguments.iter().map(|item| reader.value(item, scope)).collect::<Result<Vec<_>, _>>()?;
    let count = |counts: std::ops::RangeInclusive<usize>| {
        if counts.contains(&values.len()) {
            Ok(())
        } else {
            Err(SqlError::new(174, &[short, &counts.start().to_string()]))
        }
    };
    let text = |at: usize| values.get(at).filter(|value| **value != SqlValue::Null).map(format_value);
    let integer_at = |at: usize| values.get(at).and_then(integer);
    let or_null = |text: Option<String>| text.map_or(SqlValue::Null, SqlValue::Text);
    Ok(match short {
        "getdate" | "getutcdate" => {
            count(0..=0)?;
            SqlValue::DateTime(reader.world.clock)
        }
        "db_id" => match text(0) {
            None if values.is_empty() => database_id(reader, &reader.session().database),
            None => SqlValue::Null,
            Some(name) => database_id(reader, &name),
        },
        "db_name" => match integer_at(0) {
            None if values.is_empty() => SqlValue::Text(reader.session().database.clone()),
            None => SqlValue::Null,
            Some(id) => or_null(
                reader.server().databases.values().find(|item| i128::from(item.id) == id).map(|item| item.name.clone()),
            ),
        },
        // A login's SID is its name in the simulator.
        "suser_sid" => {
            count(0..=0)?;
            SqlValue::Binary(reader.account().map(|account| account.name.as_bytes().to_vec()).unwrap_or_default())
        }
        "suser_sname" if !values.is_empty() => {
            let mut logins = reader.server().logins.values().map(|account| &account.name);
            or_null(logins.find(|name| values[0] == SqlValue::Binary(name.as_bytes().to_vec())).cloned())
        }
        "suser_sname" => SqlValue::Text(reader.session().user.clone()),
        "is_srvrolemember" => {
            count(1..=2)?;
            server_role(reader, &text(0).unwrap_or_default())
        }
        "has_perms_by_name" => {
            count(3..=5)?;
            permission(reader, &text(0).unwrap_or_default(), text(1).as_deref(), &text(2).unwrap_or_default())
        }
        "serverproperty" => {
            count(1..=1)?;
            server_property(reader, &text(0).unwrap_or_default())
        }
        "databasepropertyex" => {
            count(2..=2)?;
            database_property(reader, &text(0).unwrap_or_default(), &text(1).unwrap_or_default())
        }
        "fn_hadr_is_primary_replica" => {
            count(1..=1)?;
            let database = text(0).and_then(|name| reader.world.database(reader.instance, &name));
            let group = database.and_then(|item| item.hadr.as_ref()).map(|hadr| hadr.group.as_str());
            match group.and_then(|group| reader.world.replica(reader.instance, group)) {
                Some(replica) => SqlValue::Bit(replica.role == ReplicaRole::Primary),
                None => SqlValue::Null,
            }
        }
        "left" => {
            count(2..=2)?;
            let (Some(text), Some(length)) = (text(0), integer_at(1)) else { return Ok(SqlValue::Null) };
            SqlValue::Text(text.chars().take(usize::try_from(length).unwrap_or(0)).collect())
        }
        "charindex" => {
            let (Some(part), Some(text)) = (text(0), text(1)) else { return Ok(SqlValue::Null) };
            let (part, text) = (part.to_lowercase(), text.to_lowercase());
            SqlValue::Int(text.find(&part).map_or(0, |at| text[..at].chars().count() as i32 + 1))
        }
        "replace" => {
            count(3..=3)?;
            let (Some(text), Some(from), Some(to)) = (text(0), text(1), text(2)) else { return Ok(SqlValue::Null) };
            if from.is_empty() { SqlValue::Text(text) } else { SqlValue::Text(text.replace(&from, &to)) }
        }
        "quotename" => {
            let sign = text(1).unwrap_or_else(|| "[".into());
            or_null(text(0).map(|text| match sign.as_str() {
                "'" => format!("'{}'", text.replace('\'', "''")),
                "\"" => format!("\"{}\"", text.replace('"', "\"\"")),
                _ => format!("[{}]", text.replace(']', "]]")),
            }))
        }
        _ => return Err(SqlError::new(195, &[name.last().map_or("", String::as_str)])),
    })
}

/// Evaluates DATEDIFF, which counts the date part boundaries between two timestamps.
fn date_diff(
    reader: &SqlQueryContext<'_>,
    arguments: &[SqlExpression],
    scope: &RowEvaluationScope<'_>,
) -> Result<SqlValue, SqlError> {
    let [SqlExpression::Column { table: None, name: part }, from, to] = arguments else {
        return Err(SqlError::new(174, &["datediff", "3"]));
    };
    let unit_ms = match part.to_lowercase().as_str() {
        "day" => 86_400_000,
        "hour" => 3_600_000,
        "minute" => 60_000,
        "second" => 1000,
        "millisecond" => 1,
        other => return Err(SqlError::unsupported(format_args!("the date part {other}"))),
    };

    let from = milliseconds(&reader.value(from, scope)?)?;
    let to = milliseconds(&reader.value(to, scope)?)?;
    let (Some(from), Some(to)) = (from, to) else { return Ok(SqlValue::Null) };
    let count = i32::try_from(to.div_euclid(unit_ms) - from.div_euclid(unit_ms));
    count.map(SqlValue::Int).map_err(|_| SqlError::unsupported("a DATEDIFF that overflows; error 535 in the real one"))
}

/// Infers the return type of a function call without a row.
pub fn return_type(
    reader: &SqlQueryContext<'_>,
    name: &[String],
    arguments: &[SqlExpression],
    scope: &RowEvaluationScope<'_>,
) -> Result<SqlType, SqlError> {
    let full_name = name.join(".").to_lowercase();
    let short = full_name.trim_start_matches("sys.").trim_start_matches("master.sys.");
    Ok(match short {
        "getdate" | "getutcdate" => SqlType::DateTime,
        "db_id" => SqlType::SmallInt,
        "suser_sid" => SqlType::VarBinary { length: 85 },
        "db_name" | "suser_sname" => nvarchar(128),
        "is_srvrolemember" | "has_perms_by_name" | "datediff" | "charindex" => SqlType::Int,
        "fn_hadr_is_primary_replica" => SqlType::Bit,
        "left" | "replace" | "quotename" => nvarchar(4000),
        // These functions return `sql_variant`, which can hold any type. Call the function and use the type of its
        // result.
        "serverproperty" | "databasepropertyex" => match type_of(&call(reader, name, arguments, scope)?) {
            SqlType::NVarChar { .. } => nvarchar(4000),
            kind => kind,
        },
        _ => return Err(SqlError::new(195, &[name.last().map_or("", String::as_str)])),
    })
}

fn database_id(reader: &SqlQueryContext<'_>, name: &str) -> SqlValue {
    reader
        .world
        .database(reader.instance, name)
        .map_or(SqlValue::Null, |database| SqlValue::SmallInt(i16::try_from(database.id).unwrap_or(i16::MAX)))
}
