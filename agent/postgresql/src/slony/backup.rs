//! Dumps a database before an action overwrites it.
//!
//! Dumps are stored outside run directories, so Baton never removes them: they may hold the only copy of some rows.

use std::{fs, path::PathBuf};

use baton_agent_host::{
    action::{ActionContext, ActionFailure},
    system::{blocking::run_blocking_io, resources::DiskSpace},
};
use baton_model::{outcome::Fault, size::ByteSize};
use baton_platform::{atomic_file::fsync_path, private_files};

use super::{
    copy::{path_string, run_pg_tool},
    node::SlonyNode,
};
use crate::postgres::PgSession;

fn cannot_save(node: &SlonyNode, reason: impl std::fmt::Display) -> Fault {
    let message = format!("cannot back up {node} before overwriting it: {reason}");
    Fault::new(
        btn::SAFETY_DUMP_FAILED,
        message,
        "The database is unchanged. Free up space in the agent's state directory, then retry.",
    )
}

fn dump_directory(node: &SlonyNode, context: &ActionContext) -> Result<PathBuf, Fault> {
    let group = context.group_directory().ok_or_else(|| cannot_save(node, "the task has no directory"))?;
    let directory = group.join("saved");
    private_files::create_dir_all(&directory).map_err(|error| cannot_save(node, error))?;
    Ok(directory)
}

/// Fails unless an uncompressed dump would fit on the disk. A full disk would also stop the database server on this
/// host.
pub(super) async fn check_free_space(
    node: &SlonyNode,
    session: &PgSession,
    context: &ActionContext,
) -> Result<(), Fault> {
    let sql = "SELECT coalesce(sum(pg_table_size(c.oid)), 0)::int8 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE c.relkind = 'r' AND n.nspname !~ '^(pg_|information_schema$)' AND n.nspname <> $1";
    let needed = session.row(sql, &[&node.schema()]).await?.get::<_, i64>(0);
    let directory = dump_directory(node, context)?;
    let path = directory.clone();
    let disk = run_blocking_io(context.lookup_timeout(), move |call| DiskSpace::of(&path, call)).await;
    let (needed, free) = (needed.unsigned_abs(), disk.map_err(|error| cannot_save(node, error))?.free_bytes);
    if needed <= free {
        return Ok(());
    }
    let (needed, free) = (ByteSize(needed).format_rounded(), ByteSize(free).format_rounded());
    Err(cannot_save(node, format!("its tables need {needed}, but {} has only {free} free", directory.display())))
}

/// Dumps `tables` with `pg_dump`, or the whole database if `tables` is empty. Returns the path of the dump on this
/// host.
pub(super) async fn save(node: &SlonyNode, tables: &[&str], context: &ActionContext) -> Result<String, ActionFailure> {
    let directory = dump_directory(node, context)?;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let name = format!("{}-{}", node.name, node.database).replace('/', "_");
    // Write the dump under a temporary name. An interrupted dump keeps that name, and the next attempt overwrites it.
    let partial = directory.join(format!("{name}.partial"));
    let file = directory.join(format!("{name}-{time}.dump"));
    let (schema, path, conninfo) = (node.schema(), path_string(&partial)?, node.conninfo());
    let mut arguments = vec!["-Fc", "--no-password", "--lock-wait-timeout=10000", "-N", &schema, "-f", &path];
    arguments.extend(tables.iter().flat_map(|table| ["-t", table]));
    arguments.push(&conninfo);
    context.progress(format!("{node}: backing up with pg_dump"), None);
    if let Err(failure) = run_pg_tool("pg_dump", &arguments, node, context).await {
        // Remove the partial dump to free its space. Ignore errors, because the `pg_dump` error is the one to report.
        let _ = fs::remove_file(&partial);
        return Err(failure);
    }
    let path = path_string(&file)?;
    let finish = move |_: &_| {
        fsync_path(&partial)?;
        fs::rename(&partial, &file)?;
        fsync_path(&directory)
    };
    run_blocking_io(context.lookup_timeout(), finish).await.map_err(|error| cannot_save(node, error))?;
    context.output().line(format!("{node}: backed up to {path}"));
    Ok(path)
}
