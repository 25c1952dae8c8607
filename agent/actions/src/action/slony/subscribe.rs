//! `slony.subscribe`: replaces the subscriber's data with the origin's.
//!
//! The direction is proven twice, by the group's primary and by the origin's own set, and the overwritten rows are
//! counted and saved in a dump. Slonik's SUBSCRIBE returns before the copy and even if the copy fails, so only the
//! subscriber's own state proves success.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::slony::Subscribe,
    outcome::{Fault, Observation},
};
use serde_json::json;

use crate::{
    action::{
        Context, Effect, Failure, Perform,
        sql::{fault, limits},
    },
    host::postgres::Session,
};

use super::{
    backup, catalogue,
    catch_up::Pair,
    node::Node,
    observed, pairs, proven_by_role, sentence,
    slonik::Script,
    state::{SET, View, look, members, read},
};

const SUBMIT_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(200);
const COUNT_WITHIN: Duration = Duration::from_secs(20);

/// The state of both nodes, with the direction proven. Fails otherwise.
async fn proven(origin: &Node, other: &Node, context: &Context) -> Result<(Session, View, Session, View), Fault> {
    let (session, view) = look(origin, context).await?;
    let (other_session, other_view) = look(other, context).await?;
    let wrong = |message: String| {
        Fault::new(
            "BTN-0766",
            message,
            "See slony.state for both nodes: a copy in the wrong direction wipes the good side.",
        )
    };
    let view = view.ok_or_else(|| wrong(format!("{origin} has no Slony schema")))?;
    let other_view = other_view
        .ok_or_else(|| wrong(format!("{other} has no Slony schema; store it as a node first (slony.join)")))?;
    let Some(set) = view.set() else { return Err(wrong(format!("{origin} has no set"))) };
    if !view.is_origin() {
        return Err(wrong(format!(
            "{origin} says that node {} is the origin, and it is node {}",
            set.origin, view.local_id
        )));
    }
    if set.tables == 0 {
        return Err(wrong(format!("the set of {origin} is empty")));
    }
    if other_view.is_origin() {
        return Err(wrong(format!("{other} says that it is the origin itself: split brain, or an old schema")));
    }
    if other_view.local_id == view.local_id || !view.nodes.contains_key(&other_view.local_id) {
        return Err(wrong(format!("{other} is node {} and not one that {origin} knows", other_view.local_id)));
    }
    Ok((session, view, other_session, other_view))
}

#[async_trait]
impl Perform for Subscribe {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        proven_by_role(&self.origin.name, &self.primary)?;
        let mut parts = Vec::new();
        for (origin, other) in pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await? {
            let (session, view, other_session, other_view) = proven(&origin, &other, context).await?;
            parts.push((
                other.label(),
                match other_view.receives_from(view.local_id) {
                    true => Ok(format!("receives from {}", origin.name)),
                    false => {
                        let (rows, tables) = overwritten(&origin, &session, &other, &other_session).await?;
                        Err(format!(
                            "{rows} rows in {tables} tables of {} will be replaced by those of {}",
                            other.name, origin.name
                        ))
                    }
                },
            ));
        }
        Ok(observed(parts))
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        proven_by_role(&self.origin.name, &self.primary)?;
        let pairs = pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?;
        // All refusals come before the first copy.
        for (origin, other) in &pairs {
            let (session, view, other_session, other_view) = proven(origin, other, context).await?;
            if other_view.receives_from(view.local_id) {
                continue;
            }
            for (node, view) in [(origin, &view), (other, &other_view)] {
                if view.slons == 0 {
                    let message = format!("{node}: no slon is connected, and SUBSCRIBE would wait for it for ever");
                    return Err(Fault::new(
                        "BTN-0767",
                        message,
                        "Start the slons of both nodes (slony.start), then retry.",
                    )
                    .into());
                }
            }
            fits(origin, &session, other, &other_session).await?;
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (origin, other) in &pairs {
            let (session, view, other_session, other_view) = proven(origin, other, context).await?;
            let (from, to) = (view.local_id, other_view.local_id);
            if other_view.receives_from(from) {
                parts.push((other.label(), format!("received from {} already", origin.name)));
                continue;
            }
            let (rows, tables) = overwritten(origin, &session, other, &other_session).await?;
            context.output().line(format!("{other}: {rows} rows in {tables} tables will be replaced"));
            // After an interrupted attempt the dump exists, and the copy may hold locks that block another one.
            let saved = match view.subscriptions.iter().any(|subscription| subscription.receiver == to) {
                true => None,
                false => {
                    backup::check_free_space(other, &other_session, context).await?;
                    Some(backup::save(other, &[], context).await?)
                }
            };
            let mut script = Script::new(&[(from, origin), (to, other)]);
            script.say(format!("subscribe set (id = {SET}, provider = {from}, receiver = {to}, forward = yes);"));
            let subscribing = async {
                script.run(&format!("{other}: subscribe"), SUBMIT_WITHIN.min(context.time_left()), context).await?;
                copied(other, &other_session, from, context).await
            };
            if let Err(fault) = subscribing.await {
                return Err(explained(fault, (origin, &session, &view), other).await.into());
            }
            changed = true;
            let pair = Pair::open(origin, other, context).await?;
            let event = pair.sync(context, context.time_left()).await?;
            data.insert(
                origin.database.clone(),
                json!({ "overwritten_rows": rows, "tables": tables, "sync": event, "saved_to": saved }),
            );
            let mut text = format!("receives from {}; {rows} rows in {tables} tables were replaced", origin.name);
            text.extend(saved.iter().map(|path| format!(", and are saved as {path}")));
            parts.push((other.label(), text));
        }
        Ok(Effect { summary: sentence(&parts), data: data.into(), changed: Some(changed) })
    }

    fn repeatable(&self) -> bool {
        true
    }
}

/// Adds a likely reason to the fault: a slon that cannot log in on the other side reports that only in its own log.
async fn explained(fault: Fault, (origin, session, view): (&Node, &Session, &View), other: &Node) -> Fault {
    let sql = format!(
        "SELECT count(*) FROM {} WHERE datname = current_database() AND application_name LIKE 'slon.node%'",
        catalogue::activity(session)
    );
    // Slony 2.0 does not name its sessions.
    let is_alone =
        !view.version.starts_with("2.0.") && session.row(&sql, &[]).await.is_ok_and(|row| row.get::<_, i64>(0) == 0);
    if !is_alone {
        return fault;
    }
    let message = format!("{}; no slon of {} is logged in to {origin}", fault.message, other.name);
    let remedy = "See its log. Slony's paths hold no password: whoever runs the slons needs a password file (.pgpass) with both servers. Then retry.";
    Fault::new(&fault.code, message, remedy)
}

/// Waits until the subscriber reports its subscription as active, which means that the copy is complete.
async fn copied(other: &Node, session: &Session, from: i64, context: &Context) -> Result<(), Fault> {
    let mut seen = 0_i64;
    loop {
        let view = read(session, other).await?;
        if view.as_ref().is_some_and(|view| view.receives_from(from)) {
            return Ok(());
        }
        match catalogue::copying(session).await? {
            Some((table, rows)) => {
                seen += 1;
                context.progress(format!("{other}: copies {table}, {rows} rows"), None);
            }
            None => context.progress(format!("{other}: waits for the copy"), None),
        }
        if limits(context).pause("copy", POLL_EVERY).await.is_err() {
            let away = view.is_some_and(|view| view.slons == 0);
            let slon = if away { "no slon is connected to it" } else { "its slon is connected" };
            let copies = if seen == 0 { "no copy was seen" } else { "a copy was seen" };
            let message = format!("{other}: the subscription did not become active in time; {slon}, {copies}");
            return Err(Fault::new(
                "BTN-0768",
                message,
                "A copy that fails is retried for ever: slon's log says why. Then retry this step.",
            ));
        }
    }
}

/// The number of rows on the subscriber that the copy will replace, and of the tables with them.
async fn overwritten(
    origin: &Node,
    session: &Session,
    other: &Node,
    other_session: &Session,
) -> Result<(String, usize), Fault> {
    let tables = members(session, origin, true).await?;
    let mut total = 0_i64;
    let mut about = false;
    other_session
        .batch(&format!("SET statement_timeout = '{}ms'", COUNT_WITHIN.as_millis()))
        .await
        .map_err(|error| fault(&error))?;
    for table in &tables {
        let exact = other_session.rows(&format!("SELECT count(*) FROM {table}"), &[]).await;
        total += match exact {
            Ok(rows) => rows.first().map_or(0, |row| row.get::<_, i64>(0)),
            Err(error) if error.state() == Some(&tokio_postgres::error::SqlState::QUERY_CANCELED) => {
                about = true;
                let sql = "SELECT greatest(reltuples, 0)::int8 FROM pg_class WHERE oid = $1::text::regclass";
                other_session.row(sql, &[table]).await.map_err(|error| fault(&error))?.get(0)
            }
            Err(error) if error.state() == Some(&tokio_postgres::error::SqlState::UNDEFINED_TABLE) => {
                let message = format!("{other} has no table {table}");
                return Err(Fault::new(
                    "BTN-0769",
                    message,
                    "Create it as it is on the origin: the copy would fail for ever.",
                ));
            }
            Err(error) => return Err(fault(&error)),
        };
    }
    other_session.batch("RESET statement_timeout").await.map_err(|error| fault(&error))?;
    Ok((format!("{}{total}", if about { "about " } else { "" }), tables.len()))
}

/// Checks that the subscriber has every column of the set's tables. Otherwise the copy would keep failing, and only a
/// log would show it.
pub(super) async fn fits(origin: &Node, session: &Session, other: &Node, other_session: &Session) -> Result<(), Fault> {
    let columns = async |node: &Node, session: &Session| -> Result<Vec<String>, Fault> {
        let sql = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname) || '.' || quote_ident(a.attname)
                     FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
                    WHERE a.attnum > 0 AND NOT a.attisdropped AND c.relkind = 'r' AND n.nspname !~ '^(pg_|information_schema$)'
                      AND n.nspname <> $1";
        let rows = session.rows(sql, &[&node.schema()]).await.map_err(|error| fault(&error))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    };
    let tables = members(session, origin, true).await?;
    let there: std::collections::BTreeSet<String> = columns(other, other_session).await?.into_iter().collect();
    let in_set = |column: &&String| {
        tables.iter().any(|table| column.strip_prefix(table.as_str()).is_some_and(|rest| rest.starts_with('.')))
    };
    let needed = columns(origin, session).await?;
    let missing: Vec<&String> = needed.iter().filter(in_set).filter(|column| !there.contains(*column)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.iter().take(10).map(|one| one.as_str()).collect::<Vec<_>>().join(", ");
    let message = format!("{other} lacks {} columns that {origin} has: {list}", missing.len());
    Err(Fault::new("BTN-0769", message, "Make its schema like the origin's: slon cannot apply the rows otherwise."))
}
