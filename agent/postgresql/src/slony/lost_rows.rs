//! `slony.lost_rows`: lists all changes on the old Slony origin that the new origin never received, whether they were
//! made before or after the crash.
//!
//! The action reads the old origin's Slony log, starting after the last SYNC that the new origin applied. An earlier
//! `slony.evidence` step recorded that SYNC. Rows that the Slony log does not cover are read from their tables.
//!
//! The action is read-only, and must run before anything is dropped on the old origin. The old origin's slon daemons
//! must be stopped, because a running slon may trim the log, or delete it by applying a DROP NODE event.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyLostRowsParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    coverage::{ReplicationSetCoverage, abbreviate},
    daemon::find_slon_of,
    evidence::find_database_entry,
    join_summaries,
    node::SlonyNode,
    state::{SlonyNodeStatus, connect_and_read_status, read_relations},
};
use crate::{PostgreSql, postgres::PgSession};

mod change;
mod archive;
mod lists;
mod unlogged;

use archive::{ArchivedLostRows, LostRowsArchive};
use change::{LostChangeCounts, SlonyLogEntry};
use lists::LostRowsWriter;
use unlogged::RowsOutsideSlonyLog;

/// The advice shown in an error when lost rows cannot be listed because there is no usable Slony log.
const NO_LOG_REMEDY: &str = "To continue without a list of lost rows, skip this step. The slony.subscribe step saves a dump before it \
 overwrites the data.";

/// The last SYNC that the new origin applied, as recorded by `slony.evidence`.
struct LastAppliedSync {
    origin: i64,
    seqno: i64,
    snapshot: String,
}

fn parse_last_applied_sync(evidence: &Value, node: &SlonyNode) -> Result<LastAppliedSync, Fault> {
    let missing = |reason: String| {
        let message = format!("{node}: cannot determine which rows were lost: {reason}");
        Fault::new(
            btn::NO_EVIDENCE,
            message,
            format!(
                "Pass this step the result of the slony.evidence step that ran during the failover. {NO_LOG_REMEDY}"
            ),
        )
    };
    let entry = find_database_entry(evidence, &node.database)
        .ok_or_else(|| missing("there is no evidence for this database".to_owned()))?;
    let applied = &entry["applied"];
    match (applied["origin"].as_i64(), applied["seqno"].as_i64(), applied["snapshot"].as_str()) {
        (Some(origin), Some(seqno), Some(snapshot)) => {
            Ok(LastAppliedSync { origin, seqno, snapshot: snapshot.to_owned() })
        }
        _ => Err(missing(entry["why"].as_str().unwrap_or("the slony.evidence result has no snapshot").to_owned())),
    }
}

/// Checks that the last applied SYNC, as recorded by `slony.evidence`, belongs to this node's Slony log.
async fn check_evidence_matches(
    last_sync: &LastAppliedSync,
    node: &SlonyNode,
    session: &PgSession,
    view: &SlonyNodeStatus,
) -> Result<(), Fault> {
    let mismatch = |reason: String| {
        Fault::new(
            btn::EVIDENCE_MISMATCH,
            format!("cannot list the lost rows of {node}: {reason}"),
            format!(
                "The slony.evidence result does not match this node's Slony log. Nothing was changed. {NO_LOG_REMEDY}"
            ),
        )
    };
    if view.local_id != last_sync.origin {
        return Err(mismatch(format!(
            "its Slony node id is {}, but the evidence is for node {}",
            view.local_id, last_sync.origin
        )));
    }
    let sql = format!(
        "SELECT (SELECT last_value FROM {}.sl_event_seq), txid_snapshot_xmax($1::text::txid_snapshot) <= txid_current()",
        node.schema()
    );
    let row = session.row(&sql, &[&last_sync.snapshot]).await?;
    let (last, known): (i64, bool) = (row.get(0), row.get(1));
    if last < last_sync.seqno || !known {
        return Err(mismatch(format!(
            "its last Slony event is {last}, but the evidence is for event {}",
            last_sync.seqno
        )));
    }
    Ok(())
}

/// Checks that no slon is running for this node, since it would modify the Slony log while it is read.
async fn check_slon_stopped(node: &SlonyNode, view: &SlonyNodeStatus, context: &ActionContext) -> Result<(), Fault> {
    let running = find_slon_of(node, context).await?;
    let description = match running {
        Some(slon) => slon.describe(),
        None if view.slons > 0 => format!("{} sessions connected", view.slons),
        None => return Ok(()),
    };
    let message = format!("{node}: slon is running ({description}) and could modify the Slony log while it is read");
    Err(Fault::new(btn::SLON_BLOCKS_LISTING, message, "Stop slon first (slony.stop), then retry."))
}

/// Where a database's list of lost rows comes from.
enum LostRowsSource {
    Log(Box<(PgSession, SlonyNodeStatus)>),
    /// The list of lost rows that an earlier attempt saved. It is used when the Slony log has since been dropped. If
    /// the database has a new Slony schema by now, that schema holds no lost rows.
    Archived(Box<(LostRowsArchive, ArchivedLostRows, PgSession, Option<SlonyNodeStatus>)>),
}

fn archive_fault(node: &SlonyNode, error: &std::io::Error) -> Fault {
    let message = format!("{node}: cannot save or read the list of lost rows: {error}");
    Fault::new(btn::LOST_ROWS_NOT_SAVED, message, "Free up disk space, then retry.")
}

/// If the Slony log has been dropped, returns the list of lost rows that an earlier attempt saved for the same
/// `last_sync`.
fn find_archived_list(
    node: &SlonyNode,
    last_sync: &LastAppliedSync,
    view: Option<&SlonyNodeStatus>,
    context: &ActionContext,
) -> Result<Option<(LostRowsArchive, ArchivedLostRows)>, Fault> {
    let Some(archive) = LostRowsArchive::of(node, last_sync, context) else { return Ok(None) };
    let Some(saved) = archive.read().map_err(|error| archive_fault(node, &error))? else { return Ok(None) };
    let is_log_dropped = view.is_none_or(|view| view.schema_oid != saved.schema_oid && !view.is_origin());
    Ok(is_log_dropped.then_some((archive, saved)))
}

async fn find_sources(
    params: &SlonyLostRowsParams,
    context: &ActionContext,
) -> Result<Vec<(SlonyNode, LostRowsSource, LastAppliedSync)>, Fault> {
    let mut all = Vec::new();
    for node in SlonyNode::all(&params.server, &params.databases, &params.cluster, context).await? {
        let last_sync = parse_last_applied_sync(&params.evidence, &node)?;
        let (session, view) = connect_and_read_status(&node, context).await?;
        if let Some((archive, saved)) = find_archived_list(&node, &last_sync, view.as_ref(), context)? {
            all.push((node, LostRowsSource::Archived(Box::new((archive, saved, session, view))), last_sync));
            continue;
        }
        let Some(view) = view else {
            let message = format!("cannot list lost rows: {node} has no Slony schema, so its Slony log is gone");
            return Err(Fault::new(btn::SLONY_LOG_GONE, message, NO_LOG_REMEDY));
        };
        check_slon_stopped(&node, &view, context).await?;
        check_evidence_matches(&last_sync, &node, &session, &view).await?;
        all.push((node, LostRowsSource::Log(Box::new((session, view))), last_sync));
    }
    Ok(all)
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyLostRowsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let nodes = find_sources(self, context).await?;
        let parts: Vec<(String, String)> = nodes
            .iter()
            .map(|(node, source, last_sync)| {
                let text = match source {
                    LostRowsSource::Log(_) => format!("its Slony log is readable from SYNC {} onward", last_sync.seqno),
                    LostRowsSource::Archived(_) => "already listed".to_owned(),
                };
                (node.label(), text)
            })
            .collect();
        Ok(DryRunObservation::Differs { change: format!("save the lost rows: {}", join_summaries(&parts)) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut rows = 0;
        for (node, source, last_sync) in find_sources(self, context).await? {
            let (entry, text) = match source {
                LostRowsSource::Log(log) => list_from_log(&node, &log.0, &log.1, &last_sync, context).await?,
                LostRowsSource::Archived(before) => {
                    let (archive, saved, session, view) = *before;
                    list_from_archive(&node, &session, view.as_ref(), (&archive, saved), context).await?
                }
            };
            rows += entry["count"].as_u64().unwrap_or(0);
            data.insert(node.database.clone(), entry);
            context.progress(format!("{node}: {text}"), None);
            parts.push((node.label(), text));
        }
        data.insert("rows".to_owned(), json!(rows));
        Ok(ActionSuccess::unchanged(join_summaries(&parts), data.into()))
    }
}

/// Lists the lost rows from the Slony log and from unreplicated tables, and archives the list. Returns the database's
/// entry for the task result, and a summary line.
async fn list_from_log(
    node: &SlonyNode,
    session: &PgSession,
    view: &SlonyNodeStatus,
    last_sync: &LastAppliedSync,
    context: &ActionContext,
) -> Result<(Value, String), Fault> {
    let sql = "SELECT txid_snapshot_xmin(txid_current_snapshot())";
    let oldest_open_txid: i64 = session.row(sql, &[]).await?.get(0);
    let mut writer = LostRowsWriter::open(&node.database, context)?;
    let counts = write_logged_changes(node, session, view, last_sync, &mut writer, context).await?;
    let coverage = ReplicationSetCoverage::read(session, node, view).await?;
    let unlogged = RowsOutsideSlonyLog::list(node, session, &coverage.not_replicated, None, &mut writer).await?;
    writer.finish().await.map_err(|error| archive_fault(node, &error))?;
    let count = counts.total() + unlogged.total();
    let entry = json!({ "server": node.name, "schema_oid": view.schema_oid, "count": count, "tables": counts.tables,
        "scripts": counts.scripts, "since": last_sync.seqno, "unlogged": unlogged.tables, "complete": unlogged.omitted == 0 });
    if let (Some(archive), Some(directory)) = (LostRowsArchive::of(node, last_sync, context), context.directory()) {
        let saved =
            ArchivedLostRows { schema_oid: view.schema_oid, entry: entry.clone(), horizon: Some(oldest_open_txid) };
        archive.store(saved, directory, &node.database).await.map_err(|error| archive_fault(node, &error))?;
    }
    if count == 0 {
        return Ok((entry, "no rows were lost".to_owned()));
    }
    let text = format!(
        "{} changes in {} tables were lost{}; saved as lost-rows-{}.sql and .csv{}",
        counts.total(),
        counts.tables.len(),
        describe_unlogged(&unlogged, "were never replicated"),
        node.database,
        describe_completeness(&entry)
    );
    Ok((entry, text))
}

/// Returns the archived list of lost rows, plus any rows written since the list was made. The database still accepts
/// writes after its Slony schema is dropped, but no longer logs them. The newer rows are therefore read directly from
/// the tables.
async fn list_from_archive(
    node: &SlonyNode,
    session: &PgSession,
    view: Option<&SlonyNodeStatus>,
    (archive, saved): (&LostRowsArchive, ArchivedLostRows),
    context: &ActionContext,
) -> Result<(Value, String), Fault> {
    let ArchivedLostRows { mut entry, horizon: oldest_open_txid, .. } = saved;
    let mut writer = LostRowsWriter::open(&node.database, context)?;
    writer.add_files(archive.files()).await.map_err(|error| archive_fault(node, &error))?;
    // If the database is now a subscriber, its recent rows were replicated from its origin and are not lost rows.
    let is_subscribed = view.is_some_and(|view| view.set().is_some_and(|set| view.receives_from(set.origin)));
    let unlogged = match oldest_open_txid.filter(|_| !is_subscribed) {
        Some(since) => {
            RowsOutsideSlonyLog::list(node, session, &read_relations(session, node).await?, Some(since), &mut writer)
                .await?
        }
        None => RowsOutsideSlonyLog::default(),
    };
    writer.finish().await.map_err(|error| archive_fault(node, &error))?;
    let before = entry["count"].as_u64().unwrap_or(0);
    entry["count"] = json!(before + unlogged.total());
    entry["complete"] = json!(entry["complete"] == true && unlogged.omitted == 0);
    for (table, count) in &unlogged.tables {
        entry["unlogged"][table] = json!(count + entry["unlogged"][table].as_u64().unwrap_or(0));
    }
    if let Some(view) = view {
        // Record the OID of the database's current Slony schema. `slony.drop` takes this as confirmation that the
        // schema was checked for lost rows and may be dropped.
        entry["schema_oid"] = json!(view.schema_oid);
    }
    let text = format!(
        "{before} changes were lost (listed earlier){}; later deletions are not recorded{}",
        describe_unlogged(&unlogged, "were written since"),
        describe_completeness(&entry)
    );
    Ok((entry, text))
}

fn describe_unlogged(unlogged: &RowsOutsideSlonyLog, detail: &str) -> String {
    let tables: Vec<String> = unlogged.tables.keys().cloned().collect();
    match unlogged.total() {
        0 => String::new(),
        rows => format!(", and {rows} rows of {} {detail}", abbreviate(&tables)),
    }
}

fn describe_completeness(entry: &Value) -> &'static str {
    if entry["complete"] == true { "" } else { "; the list is INCOMPLETE, so keep the dump that slony.subscribe saves" }
}

/// Selects the logged changes that were made after the last SYNC that the new origin applied. `@` is a placeholder for
/// the Slony schema.
const CHANGES_QUERY: &str = "
SELECT log_actionseq, log_txid, log_tablenspname::text, log_tablerelname::text, log_cmdtype::text, coalesce(log_cmdupdncols, 0), log_cmdargs,
       NULL::text
  FROM (SELECT * FROM @.sl_log_1 UNION ALL SELECT * FROM @.sl_log_2) l
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
/// The equivalent of `CHANGES_QUERY` for Slony 2.0 and 2.1.
const LEGACY_CHANGES_QUERY: &str = "
SELECT log_actionseq, log_txid, tab_nspname::text, tab_relname::text, log_cmdtype::text, 0, '{}'::text[], log_cmddata
  FROM (SELECT * FROM @.sl_log_1 UNION ALL SELECT * FROM @.sl_log_2) l LEFT JOIN @.sl_table ON tab_id = log_tableid
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
const DDL_SCRIPTS_QUERY: &str = "
SELECT log_cmdargs::text FROM @.sl_log_script
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
/// Selects the DDL scripts in Slony 2.0 and 2.1, which store each script as an event.
const LEGACY_DDL_SCRIPTS_QUERY: &str = "SELECT ev_data2 FROM @.sl_event WHERE ev_type = 'DDL_SCRIPT' AND ev_origin = $1 AND ev_seqno > $2 ORDER BY ev_seqno";

async fn write_logged_changes(
    node: &SlonyNode,
    session: &PgSession,
    view: &SlonyNodeStatus,
    last_sync: &LastAppliedSync,
    writer: &mut LostRowsWriter,
    context: &ActionContext,
) -> Result<LostChangeCounts, Fault> {
    let schema = node.schema();
    let write_fault = |error: std::io::Error| {
        Fault::new(
            btn::LOST_ROWS_NOT_SAVED,
            format!("{node}: cannot save the lost rows: {error}"),
            "Free up disk space, then retry.",
        )
    };
    let lines = [
        format!("-- Changes committed in {} that the new origin never received, in Slony log order.", node.label()),
        "-- Review before running: the new origin has changed since. This is one transaction, so a row that already"
            .to_owned(),
        "-- exists aborts all of it. TRUNCATE and DDL are commented out on purpose.".to_owned(),
        // Slony 2.0 and 2.1 double each backslash in logged values, so their statements need
        // `standard_conforming_strings = off`.
        format!("SET standard_conforming_strings = {};", if view.logs_pairs() { "on" } else { "off" }),
        "BEGIN;".to_owned(),
    ];
    writer.add(&(lines.join("\n") + "\n"), change::CSV_HEADER).await.map_err(write_fault)?;
    let mut counts = LostChangeCounts::default();
    let changes = if view.logs_pairs() { CHANGES_QUERY } else { LEGACY_CHANGES_QUERY };
    let origin = last_sync.origin as i32;
    let mut stream = session.stream(&changes.replace('@', &schema), &[&origin, &last_sync.snapshot]).await?;
    while let Some(row) = session.next(&mut stream).await? {
        let change = SlonyLogEntry {
            sequence: row.get(0),
            transaction: row.get(1),
            schema: row.get::<_, Option<String>>(2).unwrap_or_default(),
            table: row.get::<_, Option<String>>(3).unwrap_or_default(),
            kind: row.get(4),
            updated: row.get(5),
            arguments: row.get(6),
            statement_tail: row.get(7),
        };
        let statement = change.sql().map_err(|reason| {
            Fault::new(
                btn::INVALID_SLONY_LOG,
                format!("{node}: cannot parse Slony log entry {}: {reason}", change.sequence),
                "Do not drop this schema. Inspect the Slony log manually.",
            )
        })?;
        writer.add(&statement, &change.csv()).await.map_err(write_fault)?;
        counts.add(&change);
        if counts.total() % 10_000 == 0 {
            context.progress(format!("{node}: {} changes so far", counts.total()), None);
        }
    }
    let scripts = match view.logs_pairs() {
        true => session.rows(&DDL_SCRIPTS_QUERY.replace('@', &schema), &[&origin, &last_sync.snapshot]).await?,
        false => session.rows(&LEGACY_DDL_SCRIPTS_QUERY.replace('@', &schema), &[&origin, &last_sync.seqno]).await?,
    };
    for row in scripts {
        counts.scripts += 1;
        let text: Option<String> = row.get(0);
        let comment = format!("-- DDL: {}\n", text.unwrap_or_default().replace('\n', "\n-- "));
        writer.add(&comment, "").await.map_err(write_fault)?;
    }
    writer.add("COMMIT;\n", "").await.map_err(write_fault)?;
    Ok(counts)
}
