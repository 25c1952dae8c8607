//! Finds what keeps a running server from committing, now or after its promotion. Nothing here writes WAL.

use std::{io, path::PathBuf, time::Duration};

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallError, BlockingCallHandle},
        files::touch_directory,
        resources::DiskSpace,
    },
};
use baton_model::{outcome::Fault, size::ByteSize};

use crate::{pg::client_gate, postgres::PgSession, postmaster::LocalPgServer};

/// Free disk space required for a promotion, which immediately writes a new WAL segment while clients resume writing.
const PROMOTION_FREE_SPACE: ByteSize = ByteSize(64 << 20);
/// A disk with less free space counts as full.
pub(super) const FULL_DISK_FREE_SPACE: ByteSize = ByteSize(1 << 20);
/// A disk counts as frozen if a write to the cache blocks for this long.
const FROZEN_DISK_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time, the disks are checked. Both times together must be below a sample's timeout of 5 s.
const SLOW_QUERY_TIME: Duration = Duration::from_secs(1);
pub(super) const SLOTS_REMEDY: &str = "End idle sessions, or raise max_connections";
/// A directory on each of the server's file systems. No other call enters them, so a blocked write fails no read.
const DISKS: [(&str, &str); 2] = [("data", "global"), ("WAL", "pg_wal/archive_status")];

/// Returns whether `default_transaction_read_only` is on for the whole server, and the application databases if it
/// makes all of them read-only. One read-only database among others, or a role that may still write, shows intent.
/// `postgres` counts as an application database if it has tables or is the only one.
const READ_ONLY_QUERY: &str =
    "WITH server AS (SELECT CASE WHEN source IN ('global', 'database', 'user', 'database user')
        THEN coalesce((SELECT setting FROM pg_file_settings WHERE lower(name) = 'default_transaction_read_only'
        ORDER BY seqno DESC LIMIT 1), 'off') ELSE setting END ~* '^(on|t.*|y.*|1)$' AS is_on
        FROM pg_settings WHERE name = 'default_transaction_read_only'),
    overrides AS (SELECT setdatabase, setrole, split_part(setting, '=', 2) ~* '^(on|t.*|y.*|1)$' AS is_on
        FROM pg_db_role_setting, unnest(setconfig) AS setting WHERE setting LIKE 'default_transaction_read_only=%'),
    databases AS (SELECT oid, datname FROM pg_database WHERE datallowconn AND NOT datistemplate)
    SELECT (SELECT is_on FROM server), CASE WHEN bool_and(
        coalesce((SELECT is_on FROM overrides WHERE setrole = 0 AND setdatabase IN (0, own.oid)
            ORDER BY setdatabase DESC LIMIT 1), (SELECT is_on FROM server))
        AND NOT EXISTS (SELECT FROM overrides WHERE setrole <> 0 AND setdatabase IN (0, own.oid) AND NOT is_on))
        THEN left(string_agg(datname::text, ', ' ORDER BY datname), 200) END
    FROM databases AS own WHERE datname <> 'postgres' OR (SELECT count(*) FROM databases) = 1
        OR EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind = 'r')";

/// Skips [`READ_ONLY_QUERY`] on most servers, because a new session takes milliseconds to plan it.
const MAY_BE_READ_ONLY_QUERY: &str = "SELECT current_setting('default_transaction_read_only')::bool
    OR EXISTS (SELECT FROM pg_db_role_setting WHERE setconfig::text LIKE '%default_transaction_read_only=%')";

/// Returns the connection slots that ordinary roles may use, and how many clients hold one.
///
/// Baton's brief sessions are left out of the count. One that stays open takes a slot from the application.
const CONNECTIONS_QUERY: &str = "SELECT current_setting('max_connections')::int8
        - current_setting('superuser_reserved_connections')::int8
        - coalesce(current_setting('reserved_connections', true)::int8, 0),
    (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
        AND (application_name <> 'baton' OR backend_start < now() - interval '5 seconds'))";

/// Returns a database that has reached the limit at which PostgreSQL assigns no more transaction IDs.
const WRAPAROUND_QUERY: &str = "SELECT min(datname::text) FROM pg_database WHERE age(datfrozenxid) >= 2147483647
    - CASE WHEN current_setting('server_version_num')::int4 < 140000 THEN 1000000 ELSE 3000000 END";

/// Returns the application databases if none is writable, and whether the server's own configuration is the cause.
async fn find_read_only_databases(session: &PgSession) -> Result<Option<(String, bool)>, Fault> {
    if !session.row(MAY_BE_READ_ONLY_QUERY, &[]).await?.get::<_, bool>(0) {
        return Ok(None);
    }
    let row = session.row(READ_ONLY_QUERY, &[]).await?;
    Ok(row.get::<_, Option<String>>(1).map(|databases| (databases, row.get(0))))
}

pub async fn describe_read_only_primary(session: &PgSession) -> Result<Option<String>, Fault> {
    let Some((databases, is_server_wide)) = find_read_only_databases(session).await? else { return Ok(None) };
    if client_gate::is_closed(session).await? {
        return Ok(Some("it is closed to clients until the coordinators or its standbys confirm its role".into()));
    }
    let command = if is_server_wide { "ALTER SYSTEM and a reload" } else { "ALTER DATABASE" };
    Ok(Some(format!("default_transaction_read_only is on for {databases}. Turn it off with {command}")))
}

/// A database's own setting is replicated, so it makes a standby no worse than the primary.
pub async fn describe_read_only_standby(session: &PgSession) -> Result<Option<String>, Fault> {
    let found = find_read_only_databases(session).await?.filter(|(_, is_server_wide)| *is_server_wide);
    Ok(found.map(|_| "default_transaction_read_only is on, so it would refuse writes after a promotion".to_owned()))
}

pub async fn describe_wraparound(session: &PgSession) -> Result<Option<String>, Fault> {
    Ok(session.row(WRAPAROUND_QUERY, &[]).await?.get::<_, Option<&str>>(0).map(|database| {
        format!(
            "PostgreSQL refuses writes to avoid transaction ID wraparound in database {database}. End old \
             transactions, drop stale replication slots, and run VACUUM there"
        )
    }))
}

pub async fn describe_full_slots(session: &PgSession) -> Result<Option<String>, Fault> {
    let row = session.row(CONNECTIONS_QUERY, &[]).await?;
    let (slots, used): (i64, i64) = (row.get(0), row.get(1));
    Ok((used >= slots).then(|| format!("all {slots} connection slots are in use. {SLOTS_REMEDY}")))
}

pub async fn describe_missing_wal_senders(session: &PgSession) -> Result<Option<String>, Fault> {
    let row = session.row("SELECT current_setting('wal_level'), current_setting('max_wal_senders')", &[]).await?;
    let (wal_level, senders): (&str, &str) = (row.get(0), row.get(1));
    Ok((wal_level == "minimal" || senders == "0")
        .then(|| format!("no standby could replicate from it: wal_level is {wal_level}, max_wal_senders is {senders}")))
}

/// Runs queries, and names a frozen or full disk if they hang or fail. Even a login can do either.
pub async fn with_disk_diagnosis<T>(
    server: &LocalPgServer,
    context: &ActionContext,
    queries: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let frozen = async {
        tokio::time::sleep(SLOW_QUERY_TIME).await;
        describe_frozen_disk(server).await
    };
    let obstacle = tokio::select! {
        biased;
        result = queries => match result {
            Ok(value) => return Ok(value),
            // Sessions that wait for a frozen disk soon take every connection slot.
            Err(fault) => match describe_frozen_disk(server).await? {
                Some(frozen) => frozen,
                None => describe_full_disk(server, context).await?.ok_or(fault)?,
            },
        },
        Ok(Some(frozen)) = frozen => frozen,
    };
    Err(Fault::new(btn::PG_OUT_OF_RESOURCES, obstacle, ""))
}

/// Says which of the server's disks is full, if any, with the remedy.
pub async fn describe_full_disk(server: &LocalPgServer, context: &ActionContext) -> Result<Option<String>, Fault> {
    let full = find_disk_below(FULL_DISK_FREE_SPACE, server, context).await?;
    Ok(full.map(|(disk, _)| format!("its {disk} disk is full. Free some space, but delete nothing in pg_wal")))
}

/// Says which of the server's disks has no room for a few more WAL segments, if any.
pub async fn describe_short_disk(server: &LocalPgServer, context: &ActionContext) -> Result<Option<String>, Fault> {
    Ok(find_disk_below(PROMOTION_FREE_SPACE, server, context).await?.map(|(disk, free)| {
        let (free, required) = (free.format_rounded(), PROMOTION_FREE_SPACE.format_rounded());
        format!("its {disk} disk has {free} free, but {required} is required")
    }))
}

async fn find_disk_below(
    required: ByteSize,
    server: &LocalPgServer,
    context: &ActionContext,
) -> Result<Option<(&'static str, ByteSize)>, Fault> {
    let disks = [("data", server.data.clone()), ("WAL", server.data.join("pg_wal"))];
    let find = move |call: &BlockingCallHandle| {
        // A file system that does not report its space is not known to be full.
        let free = |(disk, path): (_, PathBuf)| Some((disk, ByteSize(DiskSpace::of(&path, call).ok()?.free_bytes)));
        disks.into_iter().filter_map(free).find(|(_, free)| free.0 < required.0)
    };
    Ok(blocking::run_blocking_call(context.lookup_timeout(), find).await?)
}

pub async fn describe_frozen_disk(server: &LocalPgServer) -> Result<Option<String>, Fault> {
    for (disk, directory) in DISKS {
        let path = server.data.join(directory);
        let touch = move |call: &BlockingCallHandle| call.enter(&path).and_then(|()| touch_directory(&path));
        match blocking::run_blocking_call(FROZEN_DISK_TIMEOUT, touch).await {
            Err(BlockingCallError::Hung(_)) => {}
            Ok(Err(error)) if error.kind() == io::ErrorKind::TimedOut => {}
            Err(error) => return Err(error.into()),
            // A refusal is a response too. It may concern only the agent.
            Ok(_) => continue,
        }
        return Ok(Some(format!(
            "its {disk} disk is frozen: a write has not returned for {FROZEN_DISK_TIMEOUT:?}. Check the storage"
        )));
    }
    Ok(None)
}
