//! Chooses new paths for the files of a restored database when the paths in the backup do not work on this SQL Server
//! instance.

use baton_model::outcome::Fault;

use super::{
    chain::{BackupSetHeader, BackupSetKind},
    instance::{SqlServerInstanceSession, server_path},
};
use crate::client::text::literal;

/// Builds a `, MOVE … TO …` clause for each file that the restore creates. An existing file keeps its current path, and
/// a new file goes to the instance's default directory. Returns an empty string if the instance reports no default
/// directory, as before SQL Server 2012.
pub async fn move_clauses(
    instance: &mut SqlServerInstanceSession<'_>,
    database: &str,
    path: &str,
    header: &BackupSetHeader,
) -> Result<String, Fault> {
    const DEFAULT_PATHS_SQL: &str = "SELECT CAST(SERVERPROPERTY('InstanceDefaultDataPath') AS nvarchar(4000)) AS data, \
                       CAST(SERVERPROPERTY('InstanceDefaultLogPath') AS nvarchar(4000)) AS log";
    const CURRENT_FILES_SQL: &str = "SELECT name, physical_name FROM sys.master_files WHERE database_id = DB_ID(@P1)";
    let files = instance.backup_file_list(path, header.position).await?;
    let defaults = instance.rows(DEFAULT_PATHS_SQL, &[]).await?.into_iter().next().unwrap_or_default();
    let present = instance.rows(CURRENT_FILES_SQL, &[database.into()]).await?;
    let mut moves = String::new();
    for file in &files {
        let text = |column: &str| file.text(column).unwrap_or_default();
        let (logical, original_path) = (text("LogicalName"), text("PhysicalName"));
        let current =
            present.iter().find(|row| row.text("name").is_some_and(|name| name.eq_ignore_ascii_case(&logical)));
        if current.is_some() && header.kind == BackupSetKind::Log {
            // Skip files that already exist. Restoring a log backup creates only the files that were newly added to the
            // database.
            continue;
        }
        let directory = defaults.text(if text("Type") == "L" { "log" } else { "data" });
        let target_path = match (current.and_then(|row| row.text("physical_name")), directory) {
            (Some(target_path), _) => target_path,
            (None, Some(directory)) => {
                server_path(&directory, original_path.rsplit(['/', '\\']).next().unwrap_or(&original_path))
            }
            (None, None) => return Ok(String::new()),
        };
        moves.push_str(&format!(", MOVE {} TO {}", literal(&logical), literal(&target_path)));
    }
    Ok(moves)
}
