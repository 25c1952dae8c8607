//! `slony.subscribe`: replaces the Slony subscriber's data with the origin's.
//!
//! The action first verifies the direction twice: the origin must be the group's primary, and Slony must report it as
//! the origin of the replication set. The rows to be overwritten are counted and dumped. Slonik's SUBSCRIBE returns
//! before the copy finishes, and the copy may still fail, so only the subscriber's own state proves success.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonySubscribeParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    backup, catalogue,
    catch_up::SlonyNodePair,
    check_origin_is_primary,
    columns::check_columns_match,
    combine_observations,
    copy::replace_large_objects,
    join_summaries,
    node::SlonyNode,
    node_pairs,
    slonik::SlonikScript,
    state::{SET_ID, SlonyNodeStatus, connect_and_read_status, read_node_status, read_set_members},
};
use crate::{PostgreSql, postgres::PgSession};

const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ROW_COUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the state of both Slony nodes. Fails unless `origin` is the origin of a non-empty replication set and `other`
/// is a known node that can subscribe to it.
async fn verify_direction(
    origin: &SlonyNode,
    other: &SlonyNode,
    context: &ActionContext,
) -> Result<(PgSession, SlonyNodeStatus, PgSession, SlonyNodeStatus), Fault> {
    let (session, view) = connect_and_read_status(origin, context).await?;
    let (other_session, other_view) = connect_and_read_status(other, context).await?;
    let invalid = |message: String| {
        Fault::new(
            btn::COPY_DIRECTION_UNKNOWN,
            message,
            "Check both nodes with slony.state: a copy in the wrong direction would overwrite the good data.",
        )
    };
    let view = view.ok_or_else(|| invalid(format!("cannot subscribe: {origin} has no Slony schema")))?;
    let other_view = other_view
        .ok_or_else(|| invalid(format!("{other} has no Slony schema; add it as a node first (slony.join)")))?;
    let Some(set) = view.set() else {
        return Err(invalid(format!("cannot subscribe: {origin} has no replication set")));
    };
    if !view.is_origin() {
        return Err(invalid(format!(
            "{origin} is not the origin: the origin is node {}, and this is node {}",
            set.origin, view.local_id
        )));
    }
    if set.tables == 0 {
        return Err(invalid(format!("the replication set of {origin} is empty")));
    }
    if other_view.is_origin() {
        return Err(invalid(format!("{other} also reports being the origin: split brain, or a stale Slony schema")));
    }
    if other_view.local_id == view.local_id || !view.nodes.contains_key(&other_view.local_id) {
        return Err(invalid(format!(
            "{other} has node id {}, which is not a subscriber node known to {origin}",
            other_view.local_id
        )));
    }
    Ok((session, view, other_session, other_view))
}

#[async_trait]
impl HostAction<PostgreSql> for SlonySubscribeParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let mut parts = Vec::new();
        for (origin, other) in
            node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?
        {
            let (session, view, other_session, other_view) = verify_direction(&origin, &other, context).await?;
            parts.push((
                other.label(),
                match other_view.receives_from(view.local_id) {
                    true => Ok(format!("subscribed to {}", origin.name)),
                    false => {
                        let (rows, tables) = count_overwritten(&origin, &session, &other, &other_session).await?;
                        Err(format!(
                            "overwrite {rows} rows in {tables} tables on {} with the data of {}",
                            other.name, origin.name
                        ))
                    }
                },
            ));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        check_origin_is_primary(&self.origin.name, &self.primary)?;
        let pairs = node_pairs(&self.origin, &self.subscriber, &self.databases, &self.cluster, context).await?;
        // Run all checks before the first copy.
        for (origin, other) in &pairs {
            let (session, view, other_session, other_view) = verify_direction(origin, other, context).await?;
            if other_view.receives_from(view.local_id) {
                continue;
            }
            for (node, view) in [(origin, &view), (other, &other_view)] {
                if view.slons == 0 {
                    let message =
                        format!("cannot subscribe: no slon is connected to {node}, so SUBSCRIBE would wait forever");
                    return Err(Fault::new(
                        btn::SUBSCRIBE_NEEDS_SLON,
                        message,
                        "Start slon on both nodes (slony.start), then retry.",
                    )
                    .into());
                }
            }
            check_columns_match(origin, &session, other, &other_session).await?;
        }
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (origin, other) in &pairs {
            let (session, view, other_session, other_view) = verify_direction(origin, other, context).await?;
            let (from, to) = (view.local_id, other_view.local_id);
            if other_view.receives_from(from) {
                parts.push((other.label(), format!("already subscribed to {}", origin.name)));
                continue;
            }
            let (rows, tables) = count_overwritten(origin, &session, other, &other_session).await?;
            context.output().line(format!("{other}: {rows} rows in {tables} tables will be replaced"));
            // Back up the subscriber's database before it is overwritten, unless an interrupted attempt has already
            // created the subscription. That attempt has already taken the backup, and a second one could block on
            // locks held by Slony's initial copy.
            let saved = match view.subscriptions.iter().any(|subscription| subscription.receiver == to) {
                true => None,
                false => {
                    backup::check_free_space(other, &other_session, context).await?;
                    Some(backup::save(other, &[], context).await?)
                }
            };
            // Slony omits large objects. Copy them first, because a retry skips a database that is subscribed.
            replace_large_objects((origin, &session), (other, &other_session), context).await?;
            let mut script = SlonikScript::new(&[(from, origin), (to, other)]);
            script.add_statement(format!(
                "subscribe set (id = {SET_ID}, provider = {from}, receiver = {to}, forward = yes);"
            ));
            let subscribing = async {
                script.run(&format!("{other}: subscribe"), SUBSCRIBE_TIMEOUT.min(context.time_left()), context).await?;
                wait_for_initial_copy(other, &other_session, from, context).await
            };
            if let Err(fault) = subscribing.await {
                return Err(add_login_hint(fault, (origin, &session, &view), other).await.into());
            }
            changed = true;
            let pair = SlonyNodePair::open(origin, other, context).await?;
            let event = pair.sync(context, context.time_left()).await?;
            data.insert(
                origin.database.clone(),
                json!({ "overwritten_rows": rows, "tables": tables, "sync": event, "saved_to": saved }),
            );
            let mut text = format!("subscribed to {}; {rows} rows in {tables} tables were replaced", origin.name);
            text.extend(saved.iter().map(|path| format!(" and backed up to {path}")));
            parts.push((other.label(), text));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}

/// Adds a hint to the error if the subscriber's slon daemon is not connected to the origin. The likely cause is a
/// failed login, which slon reports only in its own log.
async fn add_login_hint(
    fault: Fault,
    (origin, session, view): (&SlonyNode, &PgSession, &SlonyNodeStatus),
    other: &SlonyNode,
) -> Fault {
    let sql = format!(
        "SELECT count(*) FROM {} WHERE datname = current_database() AND application_name LIKE 'slon.node%'",
        catalogue::activity_view(session)
    );
    // Slony 2.0 sets no `application_name`, so on that version the other node's slon cannot be found by its sessions.
    let has_no_remote_slon =
        !view.version.starts_with("2.0.") && session.row(&sql, &[]).await.is_ok_and(|row| row.get::<_, i64>(0) == 0);
    if !has_no_remote_slon {
        return fault;
    }
    let message = format!("{}; the slon of {} is not connected to {origin}", fault.message, other.name);
    let remedy = "Check that slon's log. Slony paths contain no password, so the user that runs slon needs a .pgpass \
     file with both servers. Then retry.";
    Fault::new(&fault.code, message, remedy)
}

/// Waits until the subscriber reports its subscription as active, which means that the copy is complete.
async fn wait_for_initial_copy(
    other: &SlonyNode,
    session: &PgSession,
    from: i64,
    context: &ActionContext,
) -> Result<(), Fault> {
    let mut copy_polls = 0_i64;
    loop {
        let view = read_node_status(session, other).await?;
        if view.as_ref().is_some_and(|view| view.receives_from(from)) {
            return Ok(());
        }
        match catalogue::read_copy_progress(session).await? {
            Some((table, rows)) => {
                copy_polls += 1;
                context.progress(format!("{other}: copying {table}, {rows} rows"), None);
            }
            None => context.progress(format!("{other}: waiting for the initial copy"), None),
        }
        if !context.sleep(POLL_INTERVAL).await {
            let has_no_slon = view.is_some_and(|view| view.slons == 0);
            let slon = if has_no_slon { "no slon is connected to it" } else { "its slon is connected" };
            let copies = if copy_polls == 0 { "no COPY was observed" } else { "a COPY was observed" };
            let message = format!("{other}: the subscription did not become active in time; {slon}, {copies}");
            return Err(Fault::new(
                btn::SUBSCRIBE_TIMED_OUT,
                message,
                "Slony retries a failed copy forever. Find the cause in the slon log, then retry this step.",
            ));
        }
    }
}

/// Counts the rows and tables on the subscriber that the copy will overwrite.
async fn count_overwritten(
    origin: &SlonyNode,
    session: &PgSession,
    other: &SlonyNode,
    other_session: &PgSession,
) -> Result<(String, usize), Fault> {
    let tables = read_set_members(session, origin, true).await?;
    let mut total = 0_i64;
    let mut is_estimate = false;
    other_session.batch(&format!("SET statement_timeout = '{}ms'", ROW_COUNT_TIMEOUT.as_millis())).await?;
    for table in &tables {
        let exact = other_session.rows(&format!("SELECT count(*) FROM {table}"), &[]).await;
        total += match exact {
            Ok(rows) => rows.first().map_or(0, |row| row.get::<_, i64>(0)),
            Err(error) if error.state() == Some(&tokio_postgres::error::SqlState::QUERY_CANCELED) => {
                is_estimate = true;
                let sql = "SELECT greatest(reltuples, 0)::int8 FROM pg_class WHERE oid = $1::text::regclass";
                other_session.row(sql, &[table]).await?.get(0)
            }
            Err(error) if error.state() == Some(&tokio_postgres::error::SqlState::UNDEFINED_TABLE) => {
                let message = format!("the Slony subscriber {other} has no table {table}");
                return Err(Fault::new(
                    btn::SUBSCRIBER_LACKS_TABLE,
                    message,
                    "Create the table as it is on the origin. Otherwise the copy will keep failing.",
                ));
            }
            Err(error) => return Err(error.into()),
        };
    }
    other_session.batch("RESET statement_timeout").await?;
    Ok((format!("{}{total}", if is_estimate { "about " } else { "" }), tables.len()))
}
