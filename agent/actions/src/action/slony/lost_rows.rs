//! `slony.lost_rows`: lists everything that the old origin had and the new one never received. That is what was lost in
//! the crash and what was written there afterwards. The list comes from the old origin's log and the new origin's
//! evidence. Rows that the log does not cover are read from their tables.
//!
//! It must run before anything is dropped on the old origin, and while none of its slons runs: a slon may trim the log,
//! or obey a DROP NODE and delete it. This action only reads.

use async_trait::async_trait;
use baton_model::{
    action::slony::LostRows,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use crate::{
    action::{Context, Effect, Failure, Perform, sql::fault},
    host::postgres::Session,
};

use super::{
    coverage::{Coverage, abbreviate},
    daemon::slons,
    evidence::entry,
    node::Node,
    sentence,
    state::{View, look, relations},
};

mod change;
mod kept;
mod lists;
mod unlogged;

use change::{Change, Tally};
use kept::{Kept, Place};
use lists::Lists;
use unlogged::Unlogged;

/// What to do if there is no usable log.
const WITHOUT_LOG: &str =
    "To go on without a list, skip this step: slony.subscribe saves a dump before it overwrites the data.";

/// What the new origin had applied, from its evidence.
struct Mark {
    origin: i64,
    seqno: i64,
    snapshot: String,
}

fn mark(evidence: &Value, node: &Node) -> Result<Mark, Fault> {
    let missing = |why: String| {
        let message = format!("{node}: what was lost cannot be told: {why}");
        Fault::new("BTN-0780", message, format!("Give the data of the failover's slony.evidence step. {WITHOUT_LOG}"))
    };
    let entry =
        entry(evidence, &node.database).ok_or_else(|| missing("there is no evidence for this database".to_owned()))?;
    let applied = &entry["applied"];
    match (applied["origin"].as_i64(), applied["seqno"].as_i64(), applied["snapshot"].as_str()) {
        (Some(origin), Some(seqno), Some(snapshot)) => Ok(Mark { origin, seqno, snapshot: snapshot.to_owned() }),
        _ => Err(missing(entry["why"].as_str().unwrap_or("the evidence has no snapshot").to_owned())),
    }
}

/// Checks that the evidence is about this log.
async fn belongs(mark: &Mark, node: &Node, session: &Session, view: &View) -> Result<(), Fault> {
    let wrong = |why: String| {
        Fault::new(
            "BTN-0781",
            format!("{node}: {why}"),
            format!("This is not the log that the evidence is about. Nothing was changed. {WITHOUT_LOG}"),
        )
    };
    if view.local_id != mark.origin {
        return Err(wrong(format!("it is node {}, and the evidence is about node {}", view.local_id, mark.origin)));
    }
    let sql = format!(
        "SELECT (SELECT last_value FROM {}.sl_event_seq), txid_snapshot_xmax($1::text::txid_snapshot) <= txid_current()",
        node.schema()
    );
    let row = session.row(&sql, &[&mark.snapshot]).await.map_err(|error| fault(&error))?;
    let (last, known): (i64, bool) = (row.get(0), row.get(1));
    if last < mark.seqno || !known {
        return Err(wrong(format!("its last event is {last}, and the evidence is about event {}", mark.seqno)));
    }
    Ok(())
}

/// Checks that no slon of this node runs. It would change the log that is being read.
async fn quiet(node: &Node, view: &View, context: &Context) -> Result<(), Fault> {
    let running = slons(context)
        .await?
        .into_iter()
        .find(|slon| slon.serves(&node.target.host, node.target.port, &node.database) == Some(true));
    let seen = match running {
        Some(slon) => slon.describe(),
        None if view.slons > 0 => format!("{} sessions of its own", view.slons),
        None => return Ok(()),
    };
    let message = format!("{node}: a slon of it runs ({seen}), and could change the log while it is read");
    Err(Fault::new("BTN-0782", message, "Stop it first (slony.stop), then retry."))
}

/// The source of one database's list.
enum Source {
    Log(Box<(Session, View)>),
    /// The list was made before, and its log has been dropped since. A schema that exists now holds no lost rows.
    Before(Box<(Place, Kept, Session, Option<View>)>),
}

fn unkept(node: &Node, error: &std::io::Error) -> Fault {
    let message = format!("{node}: the list of lost rows cannot be kept or read: {error}");
    Fault::new("BTN-0784", message, "Make room on the disk, then retry.")
}

/// The list that was made earlier from the same evidence, if its log no longer exists.
fn made_before(
    node: &Node,
    mark: &Mark,
    view: Option<&View>,
    context: &Context,
) -> Result<Option<(Place, Kept)>, Fault> {
    let Some(place) = Place::of(node, mark, context) else { return Ok(None) };
    let Some(kept) = place.read().map_err(|error| unkept(node, &error))? else { return Ok(None) };
    let gone = view.is_none_or(|view| view.schema_oid != kept.schema_oid && !view.is_origin());
    Ok(gone.then_some((place, kept)))
}

async fn readable(params: &LostRows, context: &Context) -> Result<Vec<(Node, Source, Mark)>, Fault> {
    let mut all = Vec::new();
    for node in Node::all(&params.server, &params.databases, &params.cluster, context).await? {
        let mark = mark(&params.evidence, &node)?;
        let (session, view) = look(&node, context).await?;
        if let Some((place, kept)) = made_before(&node, &mark, view.as_ref(), context)? {
            all.push((node, Source::Before(Box::new((place, kept, session, view))), mark));
            continue;
        }
        let Some(view) = view else {
            let message = format!("{node} has no Slony schema: its log is gone");
            return Err(Fault::new("BTN-0783", message, WITHOUT_LOG));
        };
        quiet(&node, &view, context).await?;
        belongs(&mark, &node, &session, &view).await?;
        all.push((node, Source::Log(Box::new((session, view))), mark));
    }
    Ok(all)
}

#[async_trait]
impl Perform for LostRows {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let nodes = readable(self, context).await?;
        let parts: Vec<(String, String)> = nodes
            .iter()
            .map(|(node, source, mark)| {
                let text = match source {
                    Source::Log(_) => format!("its log can be read from SYNC {} on", mark.seqno),
                    Source::Before(_) => "was listed before".to_owned(),
                };
                (node.label(), text)
            })
            .collect();
        Ok(Observation::Differs { change: format!("save what was lost: {}", sentence(&parts)) })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut rows = 0;
        for (node, source, mark) in readable(self, context).await? {
            let (entry, text) = match source {
                Source::Log(log) => list_from_log(&node, &log.0, &log.1, &mark, context).await?,
                Source::Before(before) => {
                    let (place, kept, session, view) = *before;
                    list_again(&node, &session, view.as_ref(), (&place, kept), context).await?
                }
            };
            rows += entry["count"].as_u64().unwrap_or(0);
            data.insert(node.database.clone(), entry);
            context.progress(format!("{node}: {text}"), None);
            parts.push((node.label(), text));
        }
        data.insert("rows".to_owned(), json!(rows));
        Ok(Effect { summary: sentence(&parts), data: data.into(), changed: Some(false) })
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

/// Lists the log and the tables that it does not cover, and keeps the list. Returns the result's entry and summary.
async fn list_from_log(
    node: &Node,
    session: &Session,
    view: &View,
    mark: &Mark,
    context: &Context,
) -> Result<(Value, String), Fault> {
    let sql = "SELECT txid_snapshot_xmin(txid_current_snapshot())";
    let horizon: i64 = session.row(sql, &[]).await.map_err(|error| fault(&error))?.get(0);
    let mut lists = Lists::open(&node.database, context)?;
    let tally = save(node, session, view, mark, &mut lists, context).await?;
    let coverage = Coverage::read(session, node, view).await?;
    let unlogged = Unlogged::list(node, session, &coverage.not_replicated, None, &mut lists).await?;
    lists.finish().await.map_err(|error| unkept(node, &error))?;
    let count = tally.total() + unlogged.total();
    let entry = json!({ "server": node.name, "schema_oid": view.schema_oid, "count": count, "tables": tally.tables,
        "scripts": tally.scripts, "since": mark.seqno, "unlogged": unlogged.tables, "complete": unlogged.omitted == 0 });
    if let (Some(place), Some(directory)) = (Place::of(node, mark, context), context.directory()) {
        let kept = Kept { schema_oid: view.schema_oid, entry: entry.clone(), horizon: Some(horizon) };
        place.keep(kept, directory, &node.database).await.map_err(|error| unkept(node, &error))?;
    }
    if count == 0 {
        return Ok((entry, "nothing was lost".to_owned()));
    }
    let text = format!(
        "{} changes in {} tables were lost{}; saved as lost-rows-{}.sql and .csv{}",
        tally.total(),
        tally.tables.len(),
        describe_unlogged(&unlogged, "were never replicated"),
        node.database,
        describe_completeness(&entry)
    );
    Ok((entry, text))
}

/// Repeats the earlier list, and adds the rows written since: a database without its schema accepts writes and logs
/// nothing.
async fn list_again(
    node: &Node,
    session: &Session,
    view: Option<&View>,
    (place, kept): (&Place, Kept),
    context: &Context,
) -> Result<(Value, String), Fault> {
    let Kept { mut entry, horizon, .. } = kept;
    let mut lists = Lists::open(&node.database, context)?;
    lists.add_files(place.files()).await.map_err(|error| unkept(node, &error))?;
    // The recent rows of a subscriber came from its origin.
    let is_subscribed = view.is_some_and(|view| view.set().is_some_and(|set| view.receives_from(set.origin)));
    let unlogged = match horizon.filter(|_| !is_subscribed) {
        Some(since) => Unlogged::list(node, session, &relations(session, node).await?, Some(since), &mut lists).await?,
        None => Unlogged::default(),
    };
    lists.finish().await.map_err(|error| unkept(node, &error))?;
    let before = entry["count"].as_u64().unwrap_or(0);
    entry["count"] = json!(before + unlogged.total());
    entry["complete"] = json!(entry["complete"] == true && unlogged.omitted == 0);
    for (table, count) in &unlogged.tables {
        entry["unlogged"][table] = json!(count + entry["unlogged"][table].as_u64().unwrap_or(0));
    }
    if let Some(view) = view {
        // Tells `slony.drop` that the present schema was checked too and holds no lost rows.
        entry["schema_oid"] = json!(view.schema_oid);
    }
    let text = format!(
        "{before} changes were lost, listed before{}; later deletions are not recorded{}",
        describe_unlogged(&unlogged, "were written since"),
        describe_completeness(&entry)
    );
    Ok((entry, text))
}

fn describe_unlogged(unlogged: &Unlogged, what: &str) -> String {
    let tables: Vec<String> = unlogged.tables.keys().cloned().collect();
    match unlogged.total() {
        0 => String::new(),
        rows => format!(", and {rows} rows of {} {what}", abbreviate(&tables)),
    }
}

fn describe_completeness(entry: &Value) -> &'static str {
    if entry["complete"] == true { "" } else { "; the list is INCOMPLETE, so keep the dump that slony.subscribe saves" }
}

/// The changes in the log after the evidence. `@` is the schema.
const PAIRS: &str = "
SELECT log_actionseq, log_txid, log_tablenspname::text, log_tablerelname::text, log_cmdtype::text, coalesce(log_cmdupdncols, 0), log_cmdargs,
       NULL::text
  FROM (SELECT * FROM @.sl_log_1 UNION ALL SELECT * FROM @.sl_log_2) l
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
/// The same for Slony 2.0 and 2.1.
const WORDS: &str = "
SELECT log_actionseq, log_txid, tab_nspname::text, tab_relname::text, log_cmdtype::text, 0, '{}'::text[], log_cmddata
  FROM (SELECT * FROM @.sl_log_1 UNION ALL SELECT * FROM @.sl_log_2) l LEFT JOIN @.sl_table ON tab_id = log_tableid
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
const SCRIPTS: &str = "
SELECT log_cmdargs::text FROM @.sl_log_script
 WHERE log_origin = $1 AND NOT txid_visible_in_snapshot(log_txid, $2::text::txid_snapshot) ORDER BY log_actionseq";
/// In those versions each script is an event.
const SCRIPT_EVENTS: &str = "SELECT ev_data2 FROM @.sl_event WHERE ev_type = 'DDL_SCRIPT' AND ev_origin = $1 AND ev_seqno > $2 ORDER BY ev_seqno";

async fn save(
    node: &Node,
    session: &Session,
    view: &View,
    mark: &Mark,
    lists: &mut Lists,
    context: &Context,
) -> Result<Tally, Fault> {
    let schema = node.schema();
    let broken = |error: std::io::Error| {
        Fault::new(
            "BTN-0784",
            format!("{node}: the lost rows cannot be saved: {error}"),
            "Make room on the disk, then retry.",
        )
    };
    let lines = [
        format!("-- What {} had committed and the new origin never got, in the order of its log.", node.label()),
        "-- Read it before you run it: the new origin has gone on since. It is one transaction, and a row that is there".to_owned(),
        "-- already stops all of it. TRUNCATE and DDL are comments, on purpose.".to_owned(),
        // An old Slony doubles each backslash.
        format!("SET standard_conforming_strings = {};", if view.logs_pairs() { "on" } else { "off" }),
        "BEGIN;".to_owned(),
    ];
    lists.add(&(lines.join("\n") + "\n"), change::CSV_HEADER).await.map_err(broken)?;
    let mut tally = Tally::default();
    let changes = if view.logs_pairs() { PAIRS } else { WORDS };
    let origin = mark.origin as i32;
    let mut stream = session
        .stream(&changes.replace('@', &schema), &[&origin, &mark.snapshot])
        .await
        .map_err(|error| fault(&error))?;
    while let Some(row) = session.next(&mut stream).await.map_err(|error| fault(&error))? {
        let change = Change {
            sequence: row.get(0),
            transaction: row.get(1),
            schema: row.get::<_, Option<String>>(2).unwrap_or_default(),
            table: row.get::<_, Option<String>>(3).unwrap_or_default(),
            kind: row.get(4),
            updated: row.get(5),
            arguments: row.get(6),
            words: row.get(7),
        };
        let statement = change.sql().map_err(|why| {
            Fault::new(
                "BTN-0785",
                format!("{node}: entry {} of the log is not understood: {why}", change.sequence),
                "Do not drop this schema. Read the log by hand.",
            )
        })?;
        lists.add(&statement, &change.csv()).await.map_err(broken)?;
        tally.add(&change);
        if tally.total() % 10_000 == 0 {
            context.progress(format!("{node}: {} changes so far", tally.total()), None);
        }
    }
    let scripts = match view.logs_pairs() {
        true => session.rows(&SCRIPTS.replace('@', &schema), &[&origin, &mark.snapshot]).await,
        false => session.rows(&SCRIPT_EVENTS.replace('@', &schema), &[&origin, &mark.seqno]).await,
    };
    let scripts = scripts.map_err(|error| fault(&error))?;
    for row in scripts {
        tally.scripts += 1;
        let text: Option<String> = row.get(0);
        let comment = format!("-- DDL: {}\n", text.unwrap_or_default().replace('\n', "\n-- "));
        lists.add(&comment, "").await.map_err(broken)?;
    }
    lists.add("COMMIT;\n", "").await.map_err(broken)?;
    Ok(tally)
}
