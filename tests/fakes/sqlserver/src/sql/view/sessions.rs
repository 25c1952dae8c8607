//! Views of this instance's sessions, requests and locks.

use super::{SYSNAME, nvarchar};
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, nullable, text};
use crate::sql::session::{RunningSqlStatement, SqlClientSession};
use crate::world::SqlError;
use crate::world::server::ServerPermission;

fn database_id(reader: &SqlQueryContext<'_>, session: &SqlClientSession) -> i32 {
    reader.world.database(reader.instance, &session.database).map_or(1, |database| database.id)
}

/// Returns the sessions that the current login can see. Without VIEW SERVER STATE, that is only its own session.
fn visible<'a>(reader: &'a SqlQueryContext<'_>) -> impl Iterator<Item = &'a SqlClientSession> {
    let all = reader.has_permission(ServerPermission::ViewServerState);
    reader.sessions.all.values().filter(move |session| all || session.spid == reader.spid)
}

fn spid(session: &SqlClientSession) -> SqlValue {
    SqlValue::SmallInt(i16::try_from(session.spid).unwrap_or(i16::MAX))
}

pub fn sessions(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("session_id", SqlType::SmallInt),
        ("login_time", SqlType::DateTime),
        ("host_name", SYSNAME),
        ("program_name", SYSNAME),
        ("host_process_id", SqlType::Int),
        ("client_version", SqlType::Int),
        ("client_interface_name", nvarchar(32)),
        ("login_name", SYSNAME),
        ("original_login_name", SYSNAME),
        ("status", nvarchar(30)),
        ("cpu_time", SqlType::Int),
        ("last_request_start_time", SqlType::DateTime),
        ("last_request_end_time", SqlType::DateTime),
        ("is_user_process", SqlType::Bit),
        ("database_id", SqlType::SmallInt),
        ("open_transaction_count", SqlType::Int),
        ("row_count", SqlType::BigInt),
    ]);
    if reader.has_permission(ServerPermission::ViewServerState) {
        for system in [1_i16, 9, 14] {
            let mut row = vec![SqlValue::SmallInt(system), SqlValue::DateTime(reader.server().started_at)];
            row.resize(rows.columns.len(), SqlValue::Null);
            row[7] = text("sa");
            row[8] = text("sa");
            row[9] = text("background");
            row[10] = SqlValue::Int(0);
            row[13] = SqlValue::Bit(false);
            row[14] = SqlValue::SmallInt(1);
            row[15] = SqlValue::Int(0);
            row[16] = SqlValue::BigInt(0);
            rows.push(row);
        }
    }
    for session in visible(reader) {
        let count = session.transaction.as_ref().map_or(0, |transaction| i32::try_from(transaction.count).unwrap_or(0));
        rows.push(vec![
            spid(session),
            SqlValue::DateTime(session.connected_at),
            text(&session.client_host),
            text(&session.application),
            SqlValue::Null,
            SqlValue::Int(7),
            text("TDS"),
            text(&session.user),
            text(&session.user),
            text(if session.running.is_some() { "running" } else { "sleeping" }),
            SqlValue::Int(0),
            SqlValue::DateTime(session.last_batch),
            SqlValue::DateTime(session.last_batch),
            SqlValue::Bit(true),
            SqlValue::SmallInt(i16::try_from(database_id(reader, session)).unwrap_or(1)),
            SqlValue::Int(count),
            SqlValue::BigInt(session.row_count),
        ]);
    }
    Ok(rows)
}

fn percent(reader: &SqlQueryContext<'_>, running: &RunningSqlStatement) -> f64 {
    let now = reader.world.clock;
    match running.until {
        Some(until) if until > running.since => {
            let part = (now - running.since) as f64 / (until - running.since) as f64;
            (part * 100.0).clamp(0.0, 99.9)
        }
        _ => 0.0,
    }
}

pub fn requests(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    let mut rows = SqlResultSet::of(&[
        ("session_id", SqlType::SmallInt),
        ("request_id", SqlType::Int),
        ("start_time", SqlType::DateTime),
        ("status", nvarchar(30)),
        ("command", nvarchar(32)),
        ("database_id", SqlType::SmallInt),
        ("blocking_session_id", SqlType::SmallInt),
        ("wait_type", nvarchar(60)),
        ("wait_time", SqlType::Int),
        ("percent_complete", SqlType::Float),
        ("estimated_completion_time", SqlType::BigInt),
        ("cpu_time", SqlType::Int),
        ("total_elapsed_time", SqlType::Int),
        ("sql_handle", SqlType::VarBinary { length: 64 }),
        ("row_count", SqlType::BigInt),
    ]);
    for session in visible(reader) {
        let Some(running) = &session.running else { continue };
        let elapsed = i32::try_from(reader.world.clock - running.since).unwrap_or(i32::MAX);
        let remaining = running.until.map_or(0, |until| (until - reader.world.clock).max(0));
        rows.push(vec![
            spid(session),
            SqlValue::Int(0),
            SqlValue::DateTime(running.since),
            text(if running.until.is_some() { "suspended" } else { "running" }),
            text(&running.command),
            SqlValue::SmallInt(i16::try_from(database_id(reader, session)).unwrap_or(1)),
            SqlValue::SmallInt(0),
            nullable(running.until, |_| text("BACKUPTHREAD")),
            SqlValue::Int(0),
            SqlValue::Float(percent(reader, running)),
            SqlValue::BigInt(remaining),
            SqlValue::Int(0),
            SqlValue::Int(elapsed),
            SqlValue::Binary(session.spid.to_be_bytes().to_vec()),
            SqlValue::BigInt(session.row_count),
        ]);
    }
    Ok(rows)
}

/// Returns the rows of `sys.dm_tran_locks`. The only simulated locks are the shared locks that each session holds on
/// the databases it is using.
pub fn locks(reader: &SqlQueryContext<'_>) -> Result<SqlResultSet, SqlError> {
    reader.require_view_server_state()?;
    let mut rows = SqlResultSet::of(&[
        ("resource_type", nvarchar(60)),
        ("resource_database_id", SqlType::Int),
        ("request_mode", nvarchar(60)),
        ("request_type", nvarchar(60)),
        ("request_status", nvarchar(60)),
        ("request_session_id", SqlType::Int),
        ("request_owner_type", nvarchar(60)),
    ]);
    for session in reader.sessions.all.values() {
        let mut ids = vec![database_id(reader, session)];
        for name in session.transaction.iter().flat_map(|transaction| transaction.touched.keys()) {
            ids.extend(reader.world.database(reader.instance, name).map(|database| database.id));
        }
        ids.sort_unstable();
        ids.dedup();
        for id in ids {
            rows.push(vec![
                text("DATABASE"),
                SqlValue::Int(id),
                text("S"),
                text("LOCK"),
                text("GRANT"),
                SqlValue::Int(i32::from(session.spid)),
                text("SHARED_TRANSACTION_WORKSPACE"),
            ]);
        }
    }
    Ok(rows)
}
