//! The replication status that `slony.state` reports for all databases of one server.
//!
//! The status includes no replication positions, because they would make a healthy subscriber appear to lag. With
//! slon's default intervals, even an idle subscriber needs up to 17 s to apply a SYNC event.

use std::collections::{BTreeMap, BTreeSet};

use baton_agent_host::action::{ActionContext, check_history::CheckHistories};
use baton_encoding::truncate_list;
use baton_model::{
    digest::Digest,
    outcome::Fault,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, TableDefinitions},
    time::TimeSpan,
};

use super::{
    catalogue::activity_view,
    coverage::{
        ReplicationSetCoverage, abbreviate, describe_read_only_tables, describe_stale_tables, describe_unlogged_tables,
    },
    node::SlonyNode,
    state::{SET_ID, SlonyNodeRole, SlonyNodeStatus, read_relations, read_set_members},
};
use crate::{large_objects, postgres::PgSession, table_definitions};

/// Maximum number of warnings, and of unreplicated tables, in a replication status. The limit keeps the status small
/// enough to report to the coordinators.
const LISTED_MAX: usize = 20;
/// The longest normal interval between two SYNC events, in seconds. An idle origin creates one every 12 s by default,
/// so a longer gap indicates an outage.
const SYNC_INTERVAL_MAX_S: f64 = 15.0;

/// What a database's catalog adds to its status. A lock on any of its tables may delay the queries.
#[derive(Clone, Default)]
pub(super) struct SchemaFindings {
    pub status: ReplicationStatus,
    /// The numbers of tables and of sequences.
    pub counts: Option<(usize, usize)>,
}

static SCHEMA_CHECKS: CheckHistories<SchemaFindings> = CheckHistories::empty();

/// Reads the vital status of one database.
pub(super) async fn read(
    session: &PgSession,
    node: &SlonyNode,
    view: Option<&SlonyNodeStatus>,
) -> Result<ReplicationStatus, Fault> {
    let database = &node.database;
    let Some((view, set)) = view.and_then(|view| Some((view, view.set()?))) else {
        let lacks = if view.is_some() { "replication set" } else { "Slony schema" };
        let reason = format!(
            "{database} has no {lacks}, so it accepts writes and does not replicate. If it should be a standby, rejoin it"
        );
        return Ok(ReplicationStatus { role: ReplicationRole::Standalone, reason, ..Default::default() });
    };
    let mut status = ReplicationStatus { mode: Some(ReplicationMode::Asynchronous), ..Default::default() };
    if view.is_origin() {
        status.role = ReplicationRole::Primary;
    } else {
        status.role = ReplicationRole::Standby;
        status.upstream = view.nodes.get(&set.origin).cloned();
        if !view.subscriptions.iter().any(|one| one.receiver == view.local_id && one.active) {
            let reason = format!("the subscription of {database} is not active. Wait for its copy, or rejoin it");
            return Ok(ReplicationStatus { state: ReplicationState::Broken, reason, ..status });
        }
    }
    if view.is_origin() {
        if view.slons == 0 {
            status.warnings.push(format!("no slon is running for {database}"));
        }
        if view.role() == SlonyNodeRole::OriginLocked {
            status.warnings.push(format!("the replication set of {database} is locked, so writes are rejected"));
        }
        return Ok(status);
    }
    (status.state, status.reason) = if view.slons == 0 {
        (ReplicationState::Paused, format!("no slon is running for {database}. Start it"))
    } else if !origin_slon_is_connected(session, view).await? {
        (ReplicationState::Disconnected, format!("the origin's slon is not connected to {database}"))
    } else {
        (ReplicationState::Replicating, String::new())
    };
    status.lag = lag(session, node, view).await?;
    Ok(status)
}

/// Adds the findings about the schema to a `vital` status. The session is not usable afterwards.
pub(super) async fn check_schema(
    session: &PgSession,
    node: &SlonyNode,
    view: Option<&SlonyNodeStatus>,
    vital: &ReplicationStatus,
    context: &ActionContext,
) -> Result<SchemaFindings, Fault> {
    // Only an origin or an active subscriber knows the members of the set.
    let view = view.filter(|view| view.set().is_some() && vital.state != ReplicationState::Broken);
    let key = format!("{node} {:?}", view.map(SlonyNodeStatus::is_origin));
    let reading = Box::pin(read_schema(session, node, view));
    let checked = SCHEMA_CHECKS.run(context, key, context.time_left() * 3 / 4, reading).await?;

    let (warning, objects_unknown) = (checked.warning(&node.label(), "tables and sequences"), checked.result.is_none());
    let SchemaFindings { status: found, counts } = checked.result.unwrap_or_default();
    let worse = if found.state == ReplicationState::Broken { &found } else { vital };
    let status = ReplicationStatus {
        role: vital.role,
        upstream: vital.upstream.clone(),
        mode: vital.mode,
        lag: vital.lag,
        state: worse.state,
        reason: worse.reason.clone(),
        warnings: found.warnings.iter().chain(&vital.warnings).cloned().chain(warning).collect(),
        objects_unknown,
        ..found
    };
    Ok(SchemaFindings { status, counts })
}

async fn read_schema(
    session: &PgSession,
    node: &SlonyNode,
    view: Option<&SlonyNodeStatus>,
) -> Result<SchemaFindings, Fault> {
    let relations = read_relations(session, node).await?;
    let tables = relations.iter().filter(|item| item.is_table).count();
    let counts = Some((tables, relations.len() - tables));
    let (database, mut status) = (&node.database, ReplicationStatus::default());
    let Some(view) = view else { return Ok(SchemaFindings { status, counts }) };

    let coverage = ReplicationSetCoverage::read(session, node, view).await?;
    status.not_replicated = coverage.describe_not_replicated(database).collect();
    let columns = read_columns(session, node).await?;
    status.objects.insert(describe_columns(database, &columns));
    status.objects.extend(large_objects::describe(session).await?.map(|objects| format!("{database}'s {objects}")));
    // Earlier agents report no types, so those must not change the description.
    status.columns.insert(format!("a table in {database}"), Digest::of(&columns).short().to_owned());
    status.definitions = Some(read_definitions(session, node).await?);
    if !coverage.empty_keyless.is_empty() {
        let tables = abbreviate(&coverage.empty_keyless);
        status.warnings.push(format!("{database} has empty tables that are not replicated (no primary key): {tables}"));
    }

    if view.is_origin() {
        status.unusable_data = describe_read_only_tables(session, node).await?;
        status.warnings.extend(describe_stale_tables(session, node).await?);
        status.warnings.extend(describe_unlogged_tables(session, node).await?);
    } else if let Some(reason) = describe_broken_subscriber(database, &coverage) {
        (status.state, status.reason) = (ReplicationState::Broken, reason);
    }
    Ok(SchemaFindings { status, counts })
}

fn describe_broken_subscriber(database: &str, coverage: &ReplicationSetCoverage) -> Option<String> {
    let (missing, writable) = (abbreviate(&coverage.missing), abbreviate(&coverage.writable));
    if !missing.is_empty() {
        return Some(format!(
            "{database} is missing {missing} from the replication set. Create it if the primary has it, then rejoin"
        ));
    }
    (!writable.is_empty())
        .then(|| format!("{database} may have diverged: Slony's trigger does not protect {writable}. Rejoin it"))
}

/// Whether the origin's slon daemon has a session on this node. Without that daemon, the origin creates no SYNC events.
async fn origin_slon_is_connected(session: &PgSession, view: &SlonyNodeStatus) -> Result<bool, Fault> {
    // Slony 2.0 sets no `application_name` on its sessions, so a stopped slon can be detected only from the replication
    // lag.
    if view.version.starts_with("2.0.") {
        return Ok(true);
    }
    let sql = format!(
        "SELECT count(*) > 0 FROM {} WHERE datname = current_database() AND application_name LIKE 'slon.node%'",
        activity_view(session)
    );
    Ok(session.row(&sql, &[]).await?.get(0))
}

/// Returns the replication lag: the age of the last applied SYNC, minus the interval between SYNC events. Without that
/// subtraction, an idle subscriber would appear to lag.
async fn lag(session: &PgSession, node: &SlonyNode, view: &SlonyNodeStatus) -> Result<Option<TimeSpan>, Fault> {
    let Some((applied, age_s)) = view.applied.as_ref().and_then(|applied| Some((applied, applied.age_s?))) else {
        return Ok(None);
    };
    let sql = format!(
        "SELECT coalesce(extract(epoch FROM max(ev_timestamp) - min(ev_timestamp)), 0)::float8
           FROM (SELECT ev_timestamp FROM {}.sl_event WHERE ev_origin = $1::int8 AND ev_seqno <= $2 AND ev_type = 'SYNC'
                  ORDER BY ev_seqno DESC LIMIT 2) AS last_two",
        node.schema()
    );
    let row = session.row(&sql, &[&applied.origin, &applied.seqno]).await?;
    let interval_s = row.get::<_, f64>(0).min(SYNC_INTERVAL_MAX_S);
    Ok(Some(TimeSpan::from_secs((age_s - interval_s).max(0.0) as u64)))
}

/// Returns the type of each replicated column. The agent sorts them, because the servers may have different collations.
async fn read_columns(session: &PgSession, node: &SlonyNode) -> Result<BTreeMap<String, String>, Fault> {
    let sql = format!(
        "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname) || '.' || quote_ident(a.attname),
                format_type(a.atttypid, a.atttypmod)
           FROM {}.sl_table t JOIN pg_namespace n ON n.nspname = t.tab_nspname
           JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = t.tab_relname
           JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
          WHERE t.tab_set = {SET_ID}",
        node.schema()
    );
    Ok(session.rows(&sql, &[]).await?.iter().map(|row| (row.get(0), row.get(1))).collect())
}

async fn read_definitions(session: &PgSession, node: &SlonyNode) -> Result<TableDefinitions, Fault> {
    let prefix = format!("table {}.", node.database);
    let members = read_set_members(session, node, true).await?;
    let replicated: BTreeSet<String> = members.iter().map(|table| format!("{prefix}{table}")).collect();
    Ok(table_definitions::read(session, &prefix, &replicated, &[]).await?)
}

/// Describes a database's replicated columns by their count and a checksum, because the full list would exceed the size
/// limit of a replication status. The operator sees this text only if the standby's columns differ from the primary's.
fn describe_columns(database: &str, columns: &BTreeMap<String, String>) -> String {
    let checksum = Digest::of(&Vec::from_iter(columns.keys()));
    format!("a schema change in {database} (the primary has {} columns, checksum {})", columns.len(), checksum.short())
}

/// Combines the statuses of a server's databases. If any database is an origin, the server counts as a primary, because
/// it accepts writes. Otherwise the result is the worst database's status.
pub(super) fn combine(databases: &[(String, ReplicationStatus)]) -> ReplicationStatus {
    let statuses = || databases.iter().map(|(_, status)| status);
    let Some(decisive) = statuses().min_by_key(|status| precedence(status)) else {
        return ReplicationStatus::default();
    };
    let mut combined = ReplicationStatus {
        lag: statuses().filter_map(|status| status.lag).max(),
        objects: statuses().flat_map(|status| status.objects.clone()).collect(),
        objects_unknown: statuses().any(|status| status.objects_unknown),
        columns: statuses().flat_map(|status| status.columns.clone()).collect(),
        definitions: table_definitions::combine(statuses().filter_map(|status| status.definitions.as_ref())),
        not_replicated: truncate_list(
            statuses().flat_map(|status| status.not_replicated.clone()).collect(),
            LISTED_MAX,
        ),
        warnings: truncate_list(statuses().flat_map(|status| status.warnings.clone()).collect(), LISTED_MAX),
        unusable_data: statuses().find_map(|status| status.unusable_data.clone()),
        ..decisive.clone()
    };
    if statuses().any(|status| status.role != combined.role) {
        let roles: Vec<String> =
            databases.iter().map(|(database, status)| format!("{database} is {}", status.role.as_str())).collect();
        combined.state = ReplicationState::Broken;
        combined.reason = format!(
            "the databases have different roles: {}. Finish the interrupted run, or rejoin the standby",
            roles.join(", ")
        );
    }
    combined
}

fn precedence(status: &ReplicationStatus) -> (u8, u8) {
    let role = match status.role {
        ReplicationRole::Primary => 0,
        ReplicationRole::Standalone => 1,
        ReplicationRole::Standby | ReplicationRole::Down | ReplicationRole::Unknown => 2,
    };
    let state = match status.state {
        ReplicationState::Broken => 0,
        ReplicationState::Paused => 1,
        ReplicationState::Disconnected => 2,
        ReplicationState::Unknown => 3,
        ReplicationState::Replicating => 4,
    };
    (role, state)
}

#[cfg(test)]
mod tests {
    use ReplicationRole::{Primary, Standalone, Standby};
    use ReplicationState::{Broken, Disconnected, Paused, Replicating, Unknown};

    use super::*;

    fn database(name: &str, role: ReplicationRole, state: ReplicationState) -> (String, ReplicationStatus) {
        (name.to_owned(), ReplicationStatus { role, state, reason: format!("of {name}"), ..Default::default() })
    }

    #[test]
    fn combined_slony_status_uses_worst_database_state() {
        let all = [("fdb", Disconnected), ("edb", Paused), ("avdb", Replicating)];
        let status = combine(&all.map(|(name, state)| database(name, Standby, state)));
        assert_eq!((status.role, status.state, status.reason.as_str()), (Standby, Paused, "of edb"));
    }

    #[test]
    fn server_with_one_writable_database_is_not_reported_as_standby() {
        for role in [Primary, Standalone] {
            let status = combine(&[database("fdb", Standby, Replicating), database("edb", role, Unknown)]);
            assert_eq!((status.role, status.state), (role, Broken));
            assert!(status.reason.contains(&format!("fdb is standby, edb is {}", role.as_str())), "{status:?}");
        }
    }

    #[test]
    fn long_list_of_unreplicated_tables_is_truncated_with_omitted_count() {
        let (name, mut status) = database("fdb", Primary, Unknown);
        status.not_replicated = (0..500).map(|number| format!("table fdb.public.t{number}")).collect();
        let listed = combine(&[(name, status)]).not_replicated;
        assert_eq!((listed.len(), listed[LISTED_MAX].as_str()), (LISTED_MAX + 1, "480 more"));
    }
}
