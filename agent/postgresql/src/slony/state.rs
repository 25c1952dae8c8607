//! Reads a Slony node's state with one SQL statement. All other Slony actions base their decisions on this state.
//!
//! A single node does not have the full picture. It knows only the events that its slon daemon has applied, and
//! `sub_active` is reliable only on the subscriber.

use std::collections::BTreeMap;

use baton_model::outcome::Fault;
use serde::Serialize;
use tokio_postgres::{Row, error::SqlState};

use super::{
    catalogue::{activity_view, has_relation, has_schema},
    node::SlonyNode,
};
use crate::postgres::PgSession;

/// The id of the Slony replication set that holds all tables and sequences. VMware Horizon servers have only this one
/// set.
pub(super) const SET_ID: i64 = 1;

/// A Slony node's state as reported by that node.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(super) struct SlonyNodeStatus {
    /// The OID of the Slony schema, which distinguishes successive Slony installations in the same database.
    pub schema_oid: i64,
    pub version: String,
    /// This node's Slony node id, or -1 if the node is not initialized.
    pub local_id: i64,
    pub sets: Vec<ReplicationSetStatus>,
    pub subscriptions: Vec<SlonySubscription>,
    pub nodes: BTreeMap<i64, String>,
    pub paths: Vec<SlonyConnectionPath>,
    /// Trigger counts, keyed first by kind (such as `logtrigger` or `denyaccess`) and then by `pg_trigger.tgenabled`
    /// value (`O` is enabled, `D` is disabled).
    pub triggers: BTreeMap<String, BTreeMap<String, i64>>,
    /// The number of database sessions opened by this node's own slon daemon. Zero means that the daemon is not
    /// connected.
    pub slons: i64,
    /// The last SYNC that this node applied from the set's origin.
    pub applied: Option<AppliedSyncEvent>,
    /// Whether the server supports `lock_timeout`.
    #[serde(skip)]
    pub bounds_locks: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct ReplicationSetStatus {
    pub id: i64,
    pub origin: i64,
    pub locked: bool,
    pub comment: String,
    pub tables: i64,
    pub sequences: i64,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct SlonySubscription {
    pub provider: i64,
    pub receiver: i64,
    /// Whether the subscription is active. This is reliable only on the subscriber. The origin reports true before the
    /// initial copy has finished.
    pub active: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct SlonyConnectionPath {
    pub server: i64,
    pub client: i64,
    pub conninfo: String,
}

/// The last SYNC event that a node applied. The node has every change that the origin had committed as of that event's
/// snapshot.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct AppliedSyncEvent {
    pub origin: i64,
    pub seqno: i64,
    pub snapshot: String,
    /// When the origin created the SYNC event, by the origin's clock. `None` once Slony has purged the event from
    /// `sl_event`.
    pub at: Option<String>,
    pub age_s: Option<f64>,
    /// The Slony table from which the event was read: `sl_setsync`, or `sl_event` if a FAILOVER has removed the
    /// `sl_setsync` row.
    pub source: String,
}

/// A database's role in its Slony cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SlonyNodeRole {
    /// The database has no Slony schema, so any client can write.
    Standalone,
    /// Slony is initialized, but there is no replication set.
    Empty,
    Origin,
    /// The node is the origin, but LOCK SET blocks writes to it.
    OriginLocked,
    Subscriber,
}

impl SlonyNodeRole {
    pub fn as_str(self) -> &'static str {
        match self {
            SlonyNodeRole::Standalone => "standalone (no Slony)",
            SlonyNodeRole::Empty => "initialised without a set",
            SlonyNodeRole::Origin => "origin",
            SlonyNodeRole::OriginLocked => "origin, locked",
            SlonyNodeRole::Subscriber => "subscriber",
        }
    }
}

impl SlonyNodeStatus {
    pub fn set(&self) -> Option<&ReplicationSetStatus> {
        self.sets.iter().find(|set| set.id == SET_ID)
    }
    pub fn role(&self) -> SlonyNodeRole {
        match self.set() {
            None => SlonyNodeRole::Empty,
            Some(set) if set.origin != self.local_id => SlonyNodeRole::Subscriber,
            Some(set) if set.locked => SlonyNodeRole::OriginLocked,
            Some(_) => SlonyNodeRole::Origin,
        }
    }
    pub fn is_origin(&self) -> bool {
        self.set().is_some_and(|set| set.origin == self.local_id)
    }
    /// Whether this node reports an active subscription to the Slony node with the id `provider`.
    pub fn receives_from(&self, provider: i64) -> bool {
        self.subscriptions.iter().any(|subscription| {
            subscription.receiver == self.local_id && subscription.provider == provider && subscription.active
        })
    }
    /// Whether this is Slony 2.2 or later, which logs changes as column/value pairs.
    pub fn logs_pairs(&self) -> bool {
        !["1.", "2.0.", "2.1."].iter().any(|old| self.version.starts_with(old))
    }
    /// Returns the number of Slony triggers of this kind whose `pg_trigger.tgenabled` value equals `enabled`.
    pub fn trigger_count(&self, kind: &str, enabled: &str) -> i64 {
        self.triggers.get(kind).and_then(|states| states.get(enabled)).copied().unwrap_or(0)
    }
    /// Returns the number of triggers of this kind whose enabled state is not `enabled`.
    pub fn trigger_count_in_other_states(&self, kind: &str, enabled: &str) -> i64 {
        self.triggers
            .get(kind)
            .map_or(0, |states| states.iter().filter(|(state, _)| *state != enabled).map(|(_, n)| n).sum())
    }
}

/// Returns a database's Slony role, or `Standalone` if it has no Slony schema.
pub(super) fn role(view: Option<&SlonyNodeStatus>) -> SlonyNodeRole {
    view.map_or(SlonyNodeRole::Standalone, SlonyNodeStatus::role)
}

/// A table or sequence that could be replicated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReplicableRelation {
    /// The relation's name, schema-qualified and quoted.
    pub name: String,
    pub is_table: bool,
    pub has_primary_key: bool,
    /// The quoted name of the index by which Slony can identify the rows: the primary key, or else a unique index on
    /// NOT NULL columns.
    pub key_index: Option<String>,
}

/// Reads the node's state; `None` if the database has no schema of this cluster.
pub(super) async fn read_node_status(session: &PgSession, node: &SlonyNode) -> Result<Option<SlonyNodeStatus>, Fault> {
    let schema = node.schema();
    if !has_relation(session, &schema, "sl_local_node_id").await? {
        if !has_schema(session, &schema).await? {
            return Ok(None);
        }
        let message = format!("{node}: schema {schema} exists but is not a Slony schema");
        return Err(Fault::new(
            btn::SLONY_SCHEMA_UNSUPPORTED,
            message,
            "Inspect the schema manually. Baton has not changed it.",
        ));
    }
    let sql = NODE_STATUS_QUERY.replace('@', &schema).replace('#', activity_view(session));
    match session.rows(&sql, &[&schema, &(SET_ID as i32)]).await {
        Ok(rows) => Ok(Some(SlonyNodeStatus {
            bounds_locks: session.supports_lock_timeout(),
            ..SlonyNodeStatus::from_rows(&rows)
        })),
        // If the schema is dropped between the queries, the database is standalone.
        Err(error) if error.state() == Some(&SqlState::UNDEFINED_TABLE) => Ok(None),
        Err(error) if error.state() == Some(&SqlState::UNDEFINED_COLUMN) => {
            let message = format!("{node}: the Slony tables do not have the layout of Slony 2.0 or later: {error}");
            Err(Fault::new(
                btn::SLONY_SCHEMA_UNSUPPORTED,
                message,
                "Nothing was changed. Use the tools of that Slony version.",
            ))
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads a Slony node's status. Each result row describes one item, such as a set, a subscription or a path. All rows
/// have the same columns: the item's kind, four numbers, a boolean, two texts and an age. Only plain column types are
/// used, so that old servers can run the query.
///
/// Before the query runs, `@` is replaced with the Slony schema and `#` with `pg_stat_activity`. On Slony 2.0, the slon
/// daemon's session is found through `sl_nodelock`, because that version sets no `application_name`.
const NODE_STATUS_QUERY: &str = r#"
SELECT 'local'::text, (SELECT oid::int8 FROM pg_namespace WHERE nspname::text = $1::text),
       (SELECT last_value FROM @.sl_local_node_id),
       (SELECT count(*) FROM # WHERE datname = current_database() AND (application_name LIKE 'slon.local%'
          OR (application_name = '' AND pid IN (SELECT nl_backendpid FROM @.sl_nodelock WHERE nl_conncnt = 0
                                                   AND nl_nodeid = (SELECT last_value FROM @.sl_local_node_id))))),
       NULL::int8, NULL::bool, @.slonyversion(), NULL::text, NULL::float8
UNION ALL
SELECT 'set', set_id::int8, set_origin::int8, (SELECT count(*) FROM @.sl_table WHERE tab_set = set_id),
       (SELECT count(*) FROM @.sl_sequence WHERE seq_set = set_id), set_locked IS NOT NULL, set_comment, NULL, NULL FROM @.sl_set
UNION ALL
SELECT 'subscription', sub_provider::int8, sub_receiver::int8, NULL, NULL, sub_active, NULL, NULL, NULL
  FROM @.sl_subscribe WHERE sub_set = $2::int4
UNION ALL
SELECT 'node', no_id::int8, NULL, NULL, NULL, NULL, no_comment, NULL, NULL FROM @.sl_node
UNION ALL
SELECT 'path', pa_server::int8, pa_client::int8, NULL, NULL, NULL, pa_conninfo, NULL, NULL FROM @.sl_path
UNION ALL
SELECT 'trigger', count(*), NULL, NULL, NULL, NULL, kind, enabled, NULL
  FROM (SELECT substr(tgname::text, length($1::text) + 2) AS kind, tgenabled::text AS enabled FROM pg_trigger
         WHERE substr(tgname::text, 1, length($1::text) + 1) = $1::text || '_') AS triggers GROUP BY kind, enabled
UNION ALL
SELECT 'sl_setsync', ssy_origin::int8, ssy_seqno, NULL, NULL, NULL, ssy_snapshot::text,
       to_char(ev_timestamp::timestamptz AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
       extract(epoch FROM clock_timestamp() - ev_timestamp)::float8
  FROM @.sl_setsync LEFT JOIN @.sl_event ON (ev_origin = ssy_origin AND ev_seqno = ssy_seqno) WHERE ssy_setid = $2::int4
UNION ALL
(SELECT 'sl_event', ev_origin::int8, ev_seqno, NULL, NULL, NULL, ev_snapshot::text,
        to_char(ev_timestamp::timestamptz AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
        extract(epoch FROM clock_timestamp() - ev_timestamp)::float8
   FROM @.sl_event
  WHERE ev_type = 'SYNC' AND ev_origin <> (SELECT last_value FROM @.sl_local_node_id) AND ev_snapshot IS NOT NULL
    AND NOT EXISTS (SELECT 1 FROM @.sl_setsync WHERE ssy_setid = $2::int4)
  ORDER BY ev_timestamp DESC LIMIT 1)"#;

impl SlonyNodeStatus {
    fn from_rows(rows: &[Row]) -> Self {
        let mut view = Self { local_id: -1, bounds_locks: true, ..Self::default() };
        for row in rows {
            let kind: String = row.get(0);
            let number = |column: usize| row.get::<_, Option<i64>>(column).unwrap_or_default();
            let flag = row.get::<_, Option<bool>>(5) == Some(true);
            let text = |column: usize| row.get::<_, Option<String>>(column);
            let value = text(6).unwrap_or_default();
            match kind.as_str() {
                "local" => {
                    (view.schema_oid, view.local_id, view.slons) = (number(1), number(2), number(3));
                    view.version = value;
                }
                "set" => view.sets.push(ReplicationSetStatus {
                    id: number(1),
                    origin: number(2),
                    locked: flag,
                    comment: value,
                    tables: number(3),
                    sequences: number(4),
                }),
                "subscription" => {
                    view.subscriptions.push(SlonySubscription {
                        provider: number(1),
                        receiver: number(2),
                        active: flag,
                    });
                }
                "node" => {
                    view.nodes.insert(number(1), value);
                }
                "path" => {
                    view.paths.push(SlonyConnectionPath { server: number(1), client: number(2), conninfo: value })
                }
                "trigger" => {
                    let states = view.triggers.entry(value).or_default();
                    states.insert(text(7).unwrap_or_default(), number(1));
                }
                source => {
                    view.applied = Some(AppliedSyncEvent {
                        origin: number(1),
                        seqno: number(2),
                        snapshot: value,
                        at: text(7),
                        age_s: row.get(8),
                        source: source.to_owned(),
                    });
                }
            }
        }
        view.sets.sort_by_key(|set| set.id);
        view
    }
}

/// Lists every table and sequence that could be replicated, except those in Baton's own schema.
pub(super) async fn read_relations(session: &PgSession, node: &SlonyNode) -> Result<Vec<ReplicableRelation>, Fault> {
    // Require PostgreSQL 9.1, because the query below uses `pg_class.relpersistence` to find permanent tables.
    if !session.is_version_at_least(90_100) {
        let message = format!("cannot list the tables to replicate in {node}: the server is older than PostgreSQL 9.1");
        return Err(Fault::new(
            btn::SERVER_TOO_OLD,
            message,
            "Nothing was changed. Use a newer server, or Slony's own tools.",
        ));
    }
    let rows = session
        .rows(
            "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relkind = 'r',
                    EXISTS (SELECT 1 FROM pg_index i WHERE i.indrelid = c.oid AND i.indisprimary),
                    (SELECT quote_ident(x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid
                      WHERE i.indrelid = c.oid AND (indisprimary OR indisunique AND indisvalid AND indimmediate
                            AND indpred IS NULL AND indexprs IS NULL AND NOT EXISTS (
                                SELECT 1 FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (indkey) AND NOT attnotnull))
                      ORDER BY indisprimary DESC, x.relname LIMIT 1)
               FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
              WHERE c.relkind IN ('r', 'S') AND c.relpersistence = 'p' AND n.nspname !~ '^(pg_|information_schema$)'
                AND n.nspname <> $1 AND n.nspname <> 'baton' ORDER BY 1",
            &[&node.schema()],
        )
        .await?;
    Ok(rows
        .iter()
        .map(|row| ReplicableRelation {
            name: row.get(0),
            is_table: row.get(1),
            has_primary_key: row.get(2),
            key_index: row.get(3),
        })
        .collect())
}

/// The replication set's tables or sequences, schema-qualified and quoted.
pub(super) async fn read_set_members(
    session: &PgSession,
    node: &SlonyNode,
    tables: bool,
) -> Result<Vec<String>, Fault> {
    let schema = node.schema();
    let sql = if tables {
        format!(
            "SELECT quote_ident(tab_nspname) || '.' || quote_ident(tab_relname) FROM {schema}.sl_table WHERE tab_set = $1 ORDER BY 1"
        )
    } else {
        format!(
            "SELECT quote_ident(seq_nspname) || '.' || quote_ident(seq_relname) FROM {schema}.sl_sequence WHERE seq_set = $1 ORDER BY 1"
        )
    };
    let rows = session.rows(&sql, &[&(SET_ID as i32)]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Opens a session and reads the node's state.
pub(super) async fn connect_and_read_status(
    node: &SlonyNode,
    context: &baton_agent_host::action::ActionContext,
) -> Result<(PgSession, Option<SlonyNodeStatus>), Fault> {
    let session = node.open(context).await?;
    let view = read_node_status(&session, node).await?;
    Ok((session, view))
}
