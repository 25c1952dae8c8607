//! Reads the status of a logical replication publisher: its WAL position, the tables that it publishes, and the data
//! that is not replicated.

use baton_encoding::join_truncated;
use baton_model::{
    action::pg::PgLogicalStateParams,
    replication::{ReplicationRole, ReplicationStatus},
};

use super::{NEWEST_TABLES_MAX, STREAM};
use crate::postgres::{PgError, PgSession};

const NAMED_TABLES_MAX: usize = 5;
/// The ID of a recreated slot. It is above every OID, so the slot is newer than any copy that a subscriber has recorded.
const RECREATED_SLOT_ID: u64 = 1 << 32;

/// Queries the publisher's status. It reads the flush LSN instead of the write LSN, because only flushed WAL is sent to
/// subscribers. Columns that older servers lack are read through `to_jsonb`. `{recreated}` is a placeholder.
const SERVER: &str = "
SELECT CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_flush_lsn() - '0/0')::int8 END,
       (SELECT array_remove(ARRAY[CASE WHEN NOT pubinsert THEN 'INSERT' END, CASE WHEN NOT pubupdate THEN 'UPDATE' END,
                                  CASE WHEN NOT pubdelete THEN 'DELETE' END,
                                  CASE WHEN to_jsonb(p) ->> 'pubtruncate' = 'false' THEN 'TRUNCATE' END], NULL)
          FROM pg_publication p WHERE pubname = $1::text),
       (SELECT to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost' FROM pg_replication_slots s WHERE slot_name = $2::text),
       (SELECT CASE WHEN NOT pg_is_in_recovery() THEN confirmed_flush_lsn > pg_current_wal_insert_lsn() END
          FROM pg_replication_slots WHERE slot_name = $2::text),
       {recreated}";

/// Whether the slot has replaced the one that a runbook marked by resetting its statistics. A crash discards that mark
/// too, but then the server's statistics are newer than the publication's comment says.
const SLOT_IS_RECREATED: &str = "
EXISTS (SELECT FROM pg_stat_replication_slots s, pg_stat_archiver a, pg_publication p
         WHERE slot_name = $2::text AND s.stats_reset IS NULL AND pubname = $1::text
           AND obj_description(p.oid, 'pg_publication')
               = concat('Baton: slot marked; statistics since ', floor(extract(epoch FROM a.stats_reset))))";

/// Lists every user table with five flags. They say whether the publication lists the table, whether its rows are
/// published (possibly through a partitioned parent table), whether a row filter or column list applies, whether the
/// table is unlogged, and whether the publication needs a replica identity that the table lacks. A deferrable key is no
/// replica identity. The last column is an OID that grows when the table is recreated or published again.
const TABLES: &str = "
WITH RECURSIVE listed AS (
    SELECT c.oid FROM pg_publication_tables t JOIN pg_namespace n ON n.nspname = t.schemaname
      JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename WHERE pubname = $1::text
), covered AS (
    SELECT oid FROM listed
    UNION SELECT inhrelid FROM pg_inherits JOIN covered ON inhparent = covered.oid
      JOIN pg_class c ON c.oid = inhrelid WHERE c.relispartition
), filtered AS (
    SELECT prrelid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
     WHERE pubname = $1::text AND (to_jsonb(r) ->> 'prqual' IS NOT NULL OR EXISTS (
        SELECT FROM pg_attribute a WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped
           AND to_jsonb(a) ->> 'attgenerated' = ''
           AND attnum <> ALL (string_to_array(translate(to_jsonb(r) ->> 'prattrs', '[],', ''), ' ')::int2[])))
)
SELECT format('%I.%I', nspname, relname), c.oid IN (SELECT oid FROM listed),
       relkind = 'p' OR c.oid IN (SELECT oid FROM covered), c.oid IN (SELECT prrelid FROM filtered), relpersistence = 'u',
       relkind = 'r' AND relreplident <> 'f'
       AND EXISTS (SELECT FROM pg_publication WHERE pubname = $1::text AND (pubupdate OR pubdelete))
       AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND indisvalid
                          AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident)),
       greatest(c.oid, (SELECT r.oid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
                         WHERE pubname = $1::text AND prrelid = c.oid))::int8
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
 WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$)'
   AND (c.oid IN (SELECT oid FROM listed)
        OR NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))
 ORDER BY nspname, relname";

/// Finds sequences that are neither owned by a numeric column nor used as the default of one. A subscriber cannot
/// derive the current value of such a sequence from the replicated rows.
const UNLINKED_SEQUENCES: &str = "
SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
 WHERE relkind = 'S' AND relpersistence <> 't' AND c.oid NOT IN (
    SELECT seq FROM (
        SELECT objid, refobjid, refobjsubid FROM pg_depend
         WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass AND deptype IN ('a', 'i')
        UNION SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
         WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass
    ) link (seq, rel, col) JOIN pg_attribute ON attrelid = rel AND attnum = col JOIN pg_type t ON t.oid = atttypid
     WHERE coalesce(nullif(typbasetype, 0), t.oid) = ANY ('{int2,int4,int8,numeric}'::regtype[]))
 ORDER BY nspname, relname";

const MATERIALIZED_VIEWS: &str = "
SELECT format('%I.%I', schemaname, matviewname) FROM pg_matviews WHERE ispopulated ORDER BY schemaname, matviewname";

pub(super) async fn read_status(
    session: &PgSession,
    params: &PgLogicalStateParams,
) -> Result<ReplicationStatus, PgError> {
    let PgLogicalStateParams { publication, subscription, slot, .. } = params;
    let mut status = ReplicationStatus { role: ReplicationRole::Primary, ..ReplicationStatus::default() };
    let sql =
        SERVER.replace("{recreated}", if session.is_version_at_least(150_000) { SLOT_IS_RECREATED } else { "false" });
    let server = session.row(&sql, &[publication, slot]).await?;
    let Some(omitted_operations) = server.get::<_, Option<Vec<String>>>(1) else {
        status.reason = format!("the database has neither subscription {subscription} nor publication {publication}");
        status.not_replicated.push(format!("all tables ({})", status.reason));
        return Ok(status);
    };
    let position = server.get::<_, Option<i64>>(0);
    status.positions.extend(position.map(|position| (STREAM.to_owned(), position.unsigned_abs())));
    match server.get::<_, Option<bool>>(2) {
        Some(true) => {}
        Some(false) => status.not_replicated.push(format!("new changes (replication slot {slot} was invalidated)")),
        None => status.not_replicated.push(format!("new changes (replication slot {slot} does not exist)")),
    }
    if server.get::<_, Option<bool>>(3) == Some(true) {
        status
            .not_replicated
            .push("new changes (the subscription's position is ahead of this server's WAL)".to_owned());
    }
    for operation in omitted_operations {
        // Every publication that was created on PostgreSQL 10 omits TRUNCATE, so that must not block a failover.
        match operation.as_str() {
            "TRUNCATE" => {
                status.warnings.push(format!("TRUNCATE is not replicated: publication {publication} omits it"))
            }
            _ => status.not_replicated.push(format!("{operation} statements (publication {publication} omits them)")),
        }
    }
    let mut without_identity = Vec::new();
    let mut published = Vec::new();
    for row in session.rows(TABLES, &[publication]).await? {
        let name: String = row.get(0);
        if params.ignore_tables.contains(&name) {
            continue;
        }
        let [is_listed, is_covered, is_filtered, is_unlogged, lacks_identity] =
            [1, 2, 3, 4, 5].map(|column| row.get::<_, bool>(column));
        if is_covered && lacks_identity && !is_unlogged {
            without_identity.push(name.clone());
        }
        if is_listed {
            status.objects.insert(format!("table {name}"));
            published.push((format!("table {name}"), row.get::<_, i64>(6).unsigned_abs()));
        }
        if is_unlogged {
            status.warnings.push(format!("unlogged table {name} is not replicated"));
        } else if !is_covered {
            status.not_replicated.push(format!("table {name}"));
        } else if is_filtered {
            status.not_replicated.push(format!("part of table {name} (row filter or column list)"));
        }
    }
    published.sort_by_key(|(_, id)| *id);
    status.newest_objects = published.into_iter().rev().take(NEWEST_TABLES_MAX).collect();
    if server.get::<_, bool>(4) {
        status.newest_objects.insert(format!("replication slot {slot}"), RECREATED_SLOT_ID);
    }

    // Only a warning, because the application may only insert into them.
    status.warnings.extend(without_identity.first().map(|first| {
        format!(
            "UPDATE and DELETE fail on published tables without a replica identity: {}. Add a primary key that is not \
             deferrable, or run ALTER TABLE {first} REPLICA IDENTITY FULL",
            join_truncated(&without_identity, NAMED_TABLES_MAX)
        )
    }));
    for row in session.rows(UNLINKED_SEQUENCES, &[]).await? {
        let name: String = row.get(0);
        status.warnings.push(format!("sequence {name} feeds no numeric column: set it by hand after a failover"));
    }
    for row in session.rows(MATERIALIZED_VIEWS, &[]).await? {
        let name: String = row.get(0);
        if !params.ignore_tables.contains(&name) {
            status.warnings.push(format!("materialized view {name} is not replicated: refresh it after a promotion"));
        }
    }
    Ok(status)
}
