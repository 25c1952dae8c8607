//! Dumps a database before an action overwrites it.
//!
//! The dumps are outside the directories of runs, so Baton never removes them: they may hold the only copy of rows.

use std::{fs, io, path::PathBuf};

use baton_model::{outcome::Fault, size::Size};
use baton_platform::{atomic_file::settle, private};

use crate::{
    action::{Context, Failure, sql::fault},
    host::{blocking::ask, postgres::Session, room::Disk},
};

use super::{
    copy::{run, text},
    node::Node,
};

fn cannot_save(node: &Node, why: impl std::fmt::Display) -> Fault {
    let message = format!("cannot save {node} before it is overwritten: {why}");
    Fault::new("BTN-0790", message, "Its data is unchanged. Free space in the agent's state directory, then retry.")
}

fn directory(node: &Node, context: &Context) -> Result<PathBuf, Fault> {
    let group = context.group_directory().ok_or_else(|| cannot_save(node, "the task has no directory"))?;
    let directory = group.join("saved");
    private::create_dir_all(&directory).map_err(|error| cannot_save(node, error))?;
    Ok(directory)
}

/// Fails unless an uncompressed dump would fit. A full disk would stop the database server of this host too.
pub(super) async fn check_free_space(node: &Node, session: &Session, context: &Context) -> Result<(), Fault> {
    let sql = "SELECT coalesce(sum(pg_table_size(c.oid)), 0)::int8 FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE c.relkind = 'r' AND n.nspname !~ '^(pg_|information_schema$)' AND n.nspname <> $1";
    let needed = session.row(sql, &[&node.schema()]).await.map_err(|error| fault(&error))?.get::<_, i64>(0);
    let directory = directory(node, context)?;
    let path = directory.clone();
    let disk = ask(context.patience(), move |call| Disk::of(&path, call)).await.map_err(io::Error::other).flatten();
    let (needed, free) = (needed.unsigned_abs(), disk.map_err(|error| cannot_save(node, error))?.free_bytes);
    if needed <= free {
        return Ok(());
    }
    let (needed, free) = (Size(needed).rough(), Size(free).rough());
    Err(cannot_save(node, format!("its tables take {needed}, and {} has {free} free", directory.display())))
}

/// Dumps `tables`, or the whole database if there are none. Returns the path of the dump on this host.
pub(super) async fn save(node: &Node, tables: &[&str], context: &Context) -> Result<String, Failure> {
    let directory = directory(node, context)?;
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let name = format!("{}-{}", node.name, node.database).replace('/', "_");
    // A dump that was interrupted keeps this name, and the next attempt replaces it.
    let partial = directory.join(format!("{name}.partial"));
    let file = directory.join(format!("{name}-{time}.dump"));
    let (schema, path, conninfo) = (node.schema(), text(&partial)?, node.conninfo());
    let mut arguments = vec!["-Fc", "--no-password", "--lock-wait-timeout=10000", "-N", &schema, "-f", &path];
    arguments.extend(tables.iter().flat_map(|table| ["-t", table]));
    arguments.push(&conninfo);
    context.progress(format!("{node}: saving its data"), None);
    if let Err(failure) = run("pg_dump", &arguments, node, context).await {
        // Frees the space if the disk is full. The error of pg_dump is the one to report.
        let _ = fs::remove_file(&partial);
        return Err(failure);
    }
    let path = text(&file)?;
    let finish = move |_: &_| {
        settle(&partial)?;
        fs::rename(&partial, &file)?;
        settle(&directory)
    };
    ask(context.patience(), finish)
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(|error| cannot_save(node, error))?;
    context.output().line(format!("{node}: saved as {path}"));
    Ok(path)
}
