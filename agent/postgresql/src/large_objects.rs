//! Identifies a PostgreSQL database's large objects, which neither logical replication nor Slony carries.

use crate::postgres::{PgError, PgSession};

/// The catalog that stands for all large objects in a list of tables.
pub(super) const CATALOG: &str = "pg_catalog.pg_largeobject";

/// Returns an entry for a replication status's `objects`, or `None` if the database has no large objects. A copy that
/// was made with `pg_dump` has the same entry, because it keeps their OIDs. Contents are too large to read regularly.
pub(super) async fn describe(session: &PgSession) -> Result<Option<String>, PgError> {
    let row = session.row("SELECT count(*), sum(oid::int8)::text FROM pg_largeobject_metadata", &[]).await?;
    let count: i64 = row.get(0);
    let checksum: Option<String> = row.get(1);
    Ok(checksum.map(|checksum| format!("large objects (the primary has {count}, checksum {checksum})")))
}
