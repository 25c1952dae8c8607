//! Simulates `sys.dm_os_enumerate_filesystem` and `xp_dirtree`, which list directories on the server. Microsoft does
//! not document them, so their result columns are based on user reports.

use super::nvarchar;
use crate::disk;
use crate::interface::{SqlType, SqlValue};
use crate::sql::reader::SqlQueryContext;
use crate::sql::rows::{SqlResultSet, text};
use crate::sql::value::{format_value, like};
use crate::world::SqlError;
use crate::world::server::ServerPermission;

pub fn enumerate(reader: &SqlQueryContext<'_>, arguments: &[SqlValue]) -> Result<SqlResultSet, SqlError> {
    reader.require_view_server_state()?;
    let [directory, pattern] = arguments else {
        return Err(SqlError::new(174, &["dm_os_enumerate_filesystem", "2"]));
    };
    let pattern = format_value(pattern).replace('%', "[%]").replace('_', "[_]").replace('*', "%").replace('?', "_");
    let mut rows = SqlResultSet::of(&[
        ("full_filesystem_path", nvarchar(512)),
        ("parent_directory", nvarchar(512)),
        ("file_or_directory_name", nvarchar(512)),
        ("level", SqlType::Int),
        ("is_directory", SqlType::Bit),
        ("is_read_only", SqlType::Bit),
        ("last_write_time", SqlType::DateTime),
        ("size_in_bytes", SqlType::BigInt),
    ]);
    let directory = format_value(directory);
    for entry in entries(&directory) {
        if like(&entry.name, &pattern, None) {
            rows.push(vec![
                text(disk::join_path(&directory, &entry.name)),
                text(&directory),
                text(&entry.name),
                SqlValue::Int(0),
                SqlValue::Bit(entry.is_directory),
                SqlValue::Bit(false),
                SqlValue::DateTime(entry.written),
                SqlValue::BigInt(entry.size),
            ]);
        }
    }
    Ok(rows)
}

/// Implements the procedure `xp_dirtree 'directory', depth, files`, which lists the contents of a directory.
pub fn tree(reader: &SqlQueryContext<'_>, directory: &str, depth: i64, files: bool) -> SqlResultSet {
    let mut columns = vec![("subdirectory", nvarchar(512)), ("depth", SqlType::Int)];
    if files {
        columns.push(("file", SqlType::Int));
    }
    let mut rows = SqlResultSet::of(&columns);
    if reader.has_permission(ServerPermission::Sysadmin) {
        walk(&mut rows, directory, 1, if depth == 0 { 16 } else { depth.min(16) }, files);
    }
    rows
}

fn walk(rows: &mut SqlResultSet, directory: &str, level: i64, depth: i64, files: bool) {
    for entry in entries(directory) {
        if entry.is_directory || files {
            let mut row = vec![text(&entry.name), SqlValue::Int(i32::try_from(level).unwrap_or(i32::MAX))];
            if files {
                row.push(SqlValue::Int(i32::from(!entry.is_directory)));
            }
            rows.push(row);
        }
        if entry.is_directory && level < depth {
            walk(rows, &disk::join_path(directory, &entry.name), level + 1, depth, files);
        }
    }
}

struct DirectoryEntry {
    name: String,
    is_directory: bool,
    size: i64,
    written: i64,
}

/// The entries of a directory, sorted by name. Empty if it cannot be read.
fn entries(directory: &str) -> Vec<DirectoryEntry> {
    let mut all: Vec<DirectoryEntry> = std::fs::read_dir(disk::local_path(directory))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let metadata = entry.metadata().ok()?;
            let written = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
            Some(DirectoryEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_directory: metadata.is_dir(),
                size: i64::try_from(metadata.len()).unwrap_or(i64::MAX),
                written: i64::try_from(written.as_millis()).unwrap_or(0),
            })
        })
        .collect();
    all.sort_by(|first, other| first.name.cmp(&other.name));
    all
}
