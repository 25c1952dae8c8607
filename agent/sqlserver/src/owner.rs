//! Gives a restored database back to its owner.
//!
//! A restore makes the login that ran it the owner in `sys.databases`, while the database's `dbo` keeps the former
//! owner's SID (compare message 33009). That can be corrected only once the database is writable.

use std::time::Duration;

use baton_agent_host::action::ActionContext;
use baton_model::{action::sql::Connection, outcome::Fault};

use super::instance::SqlServerInstanceSession;
use crate::client::text::name;

/// Clients are waiting for the next step, and ALTER AUTHORIZATION can wait for a lock.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub enum OwnedDatabases<'a> {
    Named(&'a str),
    OfGroup(&'a str),
}

/// Returns a suffix for the step's summary. A failure does not fail the step, because the databases work regardless.
pub async fn restore(connection: &Connection, databases: OwnedDatabases<'_>, context: &ActionContext) -> String {
    match tokio::time::timeout(TIMEOUT, restore_all(connection, databases, context)).await {
        Ok(Ok(notes)) => notes.concat(),
        Ok(Err(fault)) => format!("; cannot check the owner: {}", fault.message),
        Err(_) => "; timed out restoring the owner: check owner_sid in sys.databases".to_owned(),
    }
}

async fn restore_all(
    connection: &Connection,
    databases: OwnedDatabases<'_>,
    context: &ActionContext,
) -> Result<Vec<String>, Fault> {
    const NAMED: &str = "SELECT name FROM sys.databases WHERE name = @P1 AND owner_sid = SUSER_SID()";
    const OF_GROUP: &str = "SELECT d.name FROM sys.databases d \
        JOIN sys.availability_replicas r ON r.replica_id = d.replica_id \
        JOIN sys.availability_groups g ON g.group_id = r.group_id WHERE g.name = @P1 AND d.owner_sid = SUSER_SID()";
    let (sql, parameter) = match databases {
        OwnedDatabases::Named(database) => (NAMED, database),
        OwnedDatabases::OfGroup(group) => (OF_GROUP, group),
    };

    let mut instance = SqlServerInstanceSession::open(connection, context).await?;
    let mut notes = Vec::new();
    for database in instance.rows(sql, &[parameter.into()]).await?.iter().filter_map(|row| row.text("name")) {
        let former = format!(
            "SELECT SUSER_SNAME(sid) AS owner FROM {}.sys.database_principals WHERE name = 'dbo' AND sid <> SUSER_SID()",
            name(&database)
        );
        let Some(row) = instance.rows(&former, &[]).await?.pop() else { continue };
        let Some(owner) = row.text("owner") else {
            notes.push(format!("; Baton's login owns {database}, because this instance lacks its owner's login"));
            continue;
        };

        let alter = format!("ALTER AUTHORIZATION ON DATABASE::{} TO {}", name(&database), name(&owner));
        notes.push(match instance.batch(&alter).await {
            Ok(()) => format!("; {owner} owns {database} again"),
            Err(error) => format!("; Baton's login owns {database}: run {alter} ({error})"),
        });
    }
    Ok(notes)
}
