//! T-SQL scalar functions and `@@` global variables. Calling a function that the simulator does not implement raises
//! error 195 instead of returning NULL.

mod property;

use super::evaluate::RowEvaluationScope;
use super::reader::SqlQueryContext;
use super::syntax::SqlExpression;
use super::value::{self, cast, format_value, integer, nvarchar, type_of, wider};
use crate::interface::{SqlType, SqlValue};
use crate::world::SqlError;
use crate::world::group::ReplicaRole;
use property::{database_property, permission, server_property, server_role};

/// Returns whether the function's first argument is a date part keyword, such as `second` in DATEDIFF.
pub fn takes_date_part(name: &str) -> bool {
    ["datediff", "datediff_big", "dateadd", "datepart", "datename"].contains(&name.to_lowercase().as_str())
}

pub fn global(reader: &SqlQueryContext<'_>, name: &str) -> Result<SqlValue, SqlError> {
    let session = reader.session();
    Ok(match name.to_lowercase().as_str() {
        "@@servername" => SqlValue::Text(reader.instance.to_owned()),
        "@@version" => {
            let server = reader.server();
            SqlValue::Text(format!(
                "Microsoft SQL Server {} - {} (X64) (simulated by Baton)\n\t{} on Linux",
                server.year(),
                server.product_version(),
                server.edition
            ))
        }
        "@@spid" => SqlValue::SmallInt(i16::try_from(reader.spid).unwrap_or(i16::MAX)),
        "@@trancount" => {
            SqlValue::Int(session.transaction.as_ref().map_or(0, |item| i32::try_from(item.count).unwrap_or(i32::MAX)))
        }
        "@@rowcount" => SqlValue::Int(i32::try_from(session.row_count).unwrap_or(i32::MAX)),
        "@@error" => SqlValue::Int(session.last_error),
        "@@identity" => session.last_identity.map_or(SqlValue::Null, |item| SqlValue::Numeric(i128::from(item))),
        "@@servicename" => {
            let instance = reader.instance.split_once('\\').map_or("MSSQLSERVER", |(_, name)| name);
            SqlValue::Text(instance.to_owned())
        }
        "@@microsoftversion" => SqlValue::Int(i32::from(reader.server().version) << 24),
        "@@language" => SqlValue::Text("us_english".into()),
        "@@lock_timeout" => SqlValue::Int(-1),
        "@@max_precision" => SqlValue::TinyInt(38),
        "@@datefirst" => SqlValue::TinyInt(7),
        "@@textsize" => SqlValue::Int(i32::MAX),
        "@@options" => SqlValue::Int(5496),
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

fn date_part(expression: Option<&SqlExpression>) -> Result<String, SqlError> {
    let Some(SqlExpression::Column { table: None, name }) = expression else {
        return Err(SqlError::unsupported("this date part"));
    };
    Ok(match name.to_lowercase().as_str() {
        "year" | "yy" | "yyyy" => "year",
        "month" | "mm" | "m" => "month",
        "day" | "dd" | "d" | "dayofyear" => "day",
        "hour" | "hh" => "hour",
        "minute" | "mi" | "n" => "minute",
        "second" | "ss" | "s" => "second",
        "millisecond" | "ms" => "millisecond",
        other => return Err(SqlError::unsupported(format_args!("the date part {other}"))),
    }
    .to_owned())
}

fn part_ms(part: &str) -> Option<i64> {
    Some(match part {
        "day" => 86_400_000,
        "hour" => 3_600_000,
        "minute" => 60_000,
        "second" => 1000,
        "millisecond" => 1,
        _ => return None,
    })
}

/// The number of date part boundaries between two timestamps, as DATEDIFF counts them.
fn date_diff(part: &str, from: i64, to: i64) -> i64 {
    if let Some(unit) = part_ms(part) {
        return to.div_euclid(unit) - from.div_euclid(unit);
    }
    let ((from_year, from_month, _), (to_year, to_month, _)) = (value::civil(from), value::civil(to));
    if part == "year" { to_year - from_year } else { (to_year - from_year) * 12 + to_month - from_month }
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
        return call_date_function(reader, short, arguments, scope);
    }
    // COALESCE, ISNULL and IIF evaluate only the arguments that they need, so handle them before evaluating all
    // arguments.
    match short {
        "coalesce" => {
            let kind = return_type(reader, name, arguments, scope)?;
            for item in arguments {
                let value = reader.value(item, scope)?;
                if value != SqlValue::Null {
                    return cast(&value, kind);
                }
            }
            return Ok(SqlValue::Null);
        }
        "isnull" if arguments.len() == 2 => {
            let value = reader.value(&arguments[0], scope)?;
            let value = if value == SqlValue::Null { reader.value(&arguments[1], scope)? } else { value };
            return cast(&value, return_type(reader, name, arguments, scope)?);
        }
        "iif" if arguments.len() == 3 => {
            let chosen = if reader.evaluate_condition(&arguments[0], scope)? == Some(true) {
                &arguments[1]
            } else {
                &arguments[2]
            };
            return cast(&reader.value(chosen, scope)?, return_type(reader, name, arguments, scope)?);
        }
        _ => {}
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
        "getdate" | "getutcdate" | "sysdatetime" | "sysutcdatetime" => {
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
        "suser_sname" | "suser_name" | "original_login" => SqlValue::Text(reader.session().user.clone()),
        "user_name" | "current_user" | "schema_name" => SqlValue::Text("dbo".into()),
        "host_name" => SqlValue::Text(reader.session().client_host.clone()),
        "app_name" | "program_name" => SqlValue::Text(reader.session().application.clone()),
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
        "connectionproperty" => match text(0).unwrap_or_default().to_lowercase().as_str() {
            "net_transport" | "physical_net_transport" => SqlValue::Text("TCP".into()),
            "auth_scheme" => SqlValue::Text("SQL".into()),
            "local_tcp_port" => {
                let port = reader.server().address.rsplit(':').next().and_then(|port| port.parse().ok());
                port.map_or(SqlValue::Null, SqlValue::Int)
            }
            _ => SqlValue::Null,
        },
        "fn_hadr_is_primary_replica" => {
            count(1..=1)?;
            let database = text(0).and_then(|name| reader.world.database(reader.instance, &name));
            let group = database.and_then(|item| item.hadr.as_ref()).map(|hadr| hadr.group.as_str());
            match group.and_then(|group| reader.world.replica(reader.instance, group)) {
                Some(replica) => SqlValue::Bit(replica.role == ReplicaRole::Primary),
                None => SqlValue::Null,
            }
        }
        "object_name" => return Err(SqlError::new(195, &[short])),
        "session_context" => {
            let key = text(0).unwrap_or_default();
            reader.session().context.get(&key.to_lowercase()).cloned().unwrap_or(SqlValue::Null)
        }
        "scope_identity" => {
            reader.session().last_identity.map_or(SqlValue::Null, |item| SqlValue::Numeric(i128::from(item)))
        }
        "xact_state" => SqlValue::SmallInt(i16::from(reader.session().in_transaction())),
        "newid" => {
            // Derive the GUID from the simulation's seed, its clock and the session ID. The random number generator is
            // not available here, because it is mutable state and a query has only read access.
            let mut world_seed = reader.world.seed ^ (u64::from(reader.spid) << 48);
            world_seed =
                world_seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17) ^ reader.world.clock.unsigned_abs();
            let mut guid = [0; 16];
            guid[..8].copy_from_slice(&world_seed.to_be_bytes());
            guid[8..].copy_from_slice(&world_seed.rotate_left(31).wrapping_mul(0xbf58_476d_1ce4_e5b9).to_be_bytes());
            SqlValue::Guid(guid)
        }
        "nullif" => {
            count(2..=2)?;
            if value::compare(&values[0], &values[1])?.is_some_and(std::cmp::Ordering::is_eq) {
                SqlValue::Null
            } else {
                values[0].clone()
            }
        }
        "concat" => SqlValue::Text(values.iter().map(format_value).collect()),
        "len" => {
            count(1..=1)?;
            text(0).map_or(SqlValue::Null, |text| SqlValue::Int(text.trim_end_matches(' ').chars().count() as i32))
        }
        "datalength" => match &values[..] {
            [SqlValue::Text(text)] => SqlValue::Int(text.encode_utf16().count() as i32 * 2),
            [SqlValue::Binary(bytes)] => SqlValue::Int(bytes.len() as i32),
            _ => return Err(SqlError::unsupported("DATALENGTH of this")),
        },
        "upper" => or_null(text(0).map(|text| text.to_uppercase())),
        "lower" => or_null(text(0).map(|text| text.to_lowercase())),
        "ltrim" => or_null(text(0).map(|text| text.trim_start_matches(' ').to_owned())),
        "rtrim" => or_null(text(0).map(|text| text.trim_end_matches(' ').to_owned())),
        "trim" => or_null(text(0).map(|text| text.trim_matches(' ').to_owned())),
        "left" | "right" => {
            count(2..=2)?;
            let (Some(text), Some(length)) = (text(0), integer_at(1)) else { return Ok(SqlValue::Null) };
            let chars: Vec<char> = text.chars().collect();
            let length = usize::try_from(length).unwrap_or(0).min(chars.len());
            let slice = if short == "left" { &chars[..length] } else { &chars[chars.len() - length..] };
            SqlValue::Text(slice.iter().collect())
        }
        "substring" => {
            count(3..=3)?;
            let (Some(text), Some(start), Some(length)) = (text(0), integer_at(1), integer_at(2)) else {
                return Ok(SqlValue::Null);
            };
            let end = start.saturating_add(length).max(1) - 1;
            let start = start.max(1) - 1;
            SqlValue::Text(
                text.chars()
                    .enumerate()
                    .filter(|(at, _)| (start..end).contains(&(*at as i128)))
                    .map(|(_, character)| character)
                    .collect(),
            )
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
        "reverse" => or_null(text(0).map(|text| text.chars().rev().collect())),
        "replicate" => {
            let (Some(text), Some(times)) = (text(0), integer_at(1)) else { return Ok(SqlValue::Null) };
            SqlValue::Text(text.repeat(usize::try_from(times).unwrap_or(0).min(8000)))
        }
        "char" | "nchar" => {
            let character = integer_at(0).and_then(|code| u32::try_from(code).ok()).and_then(char::from_u32);
            or_null(character.map(|character| character.to_string()))
        }
        "quotename" => {
            let sign = text(1).unwrap_or_else(|| "[".into());
            or_null(text(0).map(|text| match sign.as_str() {
                "'" => format!("'{}'", text.replace('\'', "''")),
                "\"" => format!("\"{}\"", text.replace('"', "\"\"")),
                _ => format!("[{}]", text.replace(']', "]]")),
            }))
        }
        "abs" => match &values[..] {
            [SqlValue::Null] => SqlValue::Null,
            [SqlValue::Float(number)] => SqlValue::Float(number.abs()),
            [item] => {
                let number = integer(item).ok_or_else(|| SqlError::new(8114, &["value", "numeric"]))?;
                cast(&SqlValue::Numeric(number.abs()), wider(type_of(item), SqlType::Int))?
            }
            _ => return Err(SqlError::new(174, &[short, "1"])),
        },
        _ => return Err(SqlError::new(195, &[name.last().map_or("", String::as_str)])),
    })
}

fn call_date_function(
    reader: &SqlQueryContext<'_>,
    short: &str,
    arguments: &[SqlExpression],
    scope: &RowEvaluationScope<'_>,
) -> Result<SqlValue, SqlError> {
    let part = date_part(arguments.first())?;
    let values = arguments[1..].iter().map(|item| reader.value(item, scope)).collect::<Result<Vec<_>, _>>()?;
    match (short, &values[..]) {
        ("datediff" | "datediff_big", [from, to]) => {
            let (Some(from), Some(to)) = (milliseconds(from)?, milliseconds(to)?) else { return Ok(SqlValue::Null) };
            let count = date_diff(&part, from, to);
            if short == "datediff_big" {
                return Ok(SqlValue::BigInt(count));
            }
            let count = i32::try_from(count)
                .map_err(|_| SqlError::unsupported("a DATEDIFF that overflows; error 535 in the real one"))?;
            Ok(SqlValue::Int(count))
        }
        ("dateadd", [count, from]) => {
            let (Some(count), Some(from)) = (integer(count), milliseconds(from)?) else { return Ok(SqlValue::Null) };
            let Some(unit) = part_ms(&part) else {
                return Err(SqlError::unsupported(format_args!("DATEADD of a {part}")));
            };
            Ok(SqlValue::DateTime(from.saturating_add(i64::try_from(count).unwrap_or(0).saturating_mul(unit))))
        }
        ("datepart", [at]) => {
            let Some(at) = milliseconds(at)? else { return Ok(SqlValue::Null) };
            let (year, month, day) = value::civil(at);
            let within = at.rem_euclid(86_400_000);
            let number = match part.as_str() {
                "year" => year,
                "month" => month,
                "day" => day,
                "hour" => within / 3_600_000,
                "minute" => within / 60_000 % 60,
                "second" => within / 1000 % 60,
                _ => within % 1000,
            };
            Ok(SqlValue::Int(i32::try_from(number).unwrap_or(0)))
        }
        ("datename", _) => Err(SqlError::new(195, &[short])),
        _ => Err(SqlError::new(174, &[short, "2"])),
    }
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
    let argument_type = |at: usize| -> Result<SqlType, SqlError> {
        arguments.get(at).map_or(Ok(SqlType::Int), |item| reader.infer_type(item, scope))
    };
    let typed = |expression: &SqlExpression| !matches!(expression, SqlExpression::Literal(SqlValue::Null, _));
    Ok(match short {
        "getdate" | "getutcdate" | "sysdatetime" | "sysutcdatetime" | "dateadd" => SqlType::DateTime,
        "db_id" => SqlType::SmallInt,
        "suser_sid" => SqlType::VarBinary { length: 85 },
        "db_name" | "suser_sname" | "suser_name" | "original_login" | "user_name" | "current_user" | "schema_name"
        | "host_name" | "app_name" | "program_name" => nvarchar(128),
        "is_srvrolemember" | "has_perms_by_name" | "datediff" | "datepart" | "len" | "datalength" | "charindex" => {
            SqlType::Int
        }
        "datediff_big" => SqlType::BigInt,
        "fn_hadr_is_primary_replica" => SqlType::Bit,
        "newid" => SqlType::UniqueIdentifier,
        "scope_identity" => SqlType::Numeric { precision: 38 },
        "xact_state" => SqlType::SmallInt,
        "coalesce" | "iif" => {
            let skipped = usize::from(short == "iif");
            let mut kind = None;
            for item in arguments.iter().skip(skipped).filter(|item| typed(item)) {
                let item = reader.infer_type(item, scope)?;
                kind = Some(kind.map_or(item, |kind| wider(kind, item)));
            }
            kind.unwrap_or(SqlType::Int)
        }
        "isnull" => match (arguments.first().is_some_and(typed), argument_type(0)?) {
            (true, kind) => kind,
            (false, _) => argument_type(1)?,
        },
        "nullif" | "abs" => argument_type(0)?,
        "concat" | "upper" | "lower" | "ltrim" | "rtrim" | "trim" | "left" | "right" | "substring" | "replace"
        | "reverse" | "replicate" | "quotename" => nvarchar(4000),
        "char" | "nchar" => nvarchar(1),
        // These functions return `sql_variant`, which can hold any type. Call the function and use the type of its
        // result.
        "serverproperty" | "databasepropertyex" | "connectionproperty" | "session_context" => {
            match type_of(&call(reader, name, arguments, scope)?) {
                SqlType::NVarChar { .. } => nvarchar(4000),
                kind => kind,
            }
        }
        _ => return Err(SqlError::new(195, &[name.last().map_or("", String::as_str)])),
    })
}

fn database_id(reader: &SqlQueryContext<'_>, name: &str) -> SqlValue {
    reader
        .world
        .database(reader.instance, name)
        .map_or(SqlValue::Null, |database| SqlValue::SmallInt(i16::try_from(database.id).unwrap_or(i16::MAX)))
}
