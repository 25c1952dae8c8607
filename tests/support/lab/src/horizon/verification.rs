//! Checks whether a database really replicates.
//!
//! The vendor's verification query is not enough. It returns the expected row even if the replication set is empty, the
//! initial copy is failing, or there is a split brain.
//!
//! This module therefore also checks that the replication set contains as many tables as the database has. It inspects
//! the subscription and the triggers, and waits for a newly written row to reach the subscriber.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tokio_postgres::Client;

use super::{CLUSTER, SET_COMMENT, TestEnvironmentError, postgres::PostgresEndpoint, schema::PRIMARY_CAPABILITIES};

/// The query that the Horizon DaaS vendor prescribes for verifying Slony replication, copied verbatim.
pub const VENDOR_QUERY: &str = "SELECT a.set_id, a.set_comment, (SELECT last_value FROM _slony.sl_local_node_id) AS local_id, CASE WHEN a.set_origin = (SELECT last_value FROM _slony.sl_local_node_id)THEN TRUE ELSE FALSE END AS master_node from _slony.sl_set a;";

/// One result row of [`VENDOR_QUERY`], the vendor's query for verifying Slony replication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlonyVerificationQueryRow {
    /// The id of the Slony replication set, which is expected to be 1.
    pub set_id: i32,
    /// The comment of the replication set, which is expected to be `All tables and Sequences`.
    pub set_comment: String,
    /// The local node id.
    pub local_id: i64,
    /// Whether the set's origin is this node.
    pub master_node: bool,
}

/// Runs the vendor's query (as a superuser, as the vendor does).
pub async fn vendor_rows(endpoint: &PostgresEndpoint) -> Result<Vec<SlonyVerificationQueryRow>, TestEnvironmentError> {
    let rows =
        endpoint.connect().await?.query(VENDOR_QUERY, &[]).await.map_err(endpoint.sql_error("the vendor's query"))?;
    let read = |row: &tokio_postgres::Row| SlonyVerificationQueryRow {
        set_id: row.get(0),
        set_comment: row.get(1),
        local_id: row.get(2),
        master_node: row.get(3),
    };
    Ok(rows.iter().map(read).collect())
}

/// A Slony replication set, as recorded on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlonySet {
    pub id: i32,
    /// The id of the origin node.
    pub origin: i32,
    /// Whether the replication set is locked against writes, as it is while its origin moves to another node.
    pub locked: bool,
    pub comment: String,
    /// The number of replicated tables.
    pub tables: i64,
    /// The number of replicated sequences.
    pub sequences: i64,
}

/// A Slony subscription, as recorded on one node. `active` is reliable only on the subscriber.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlonySubscription {
    /// The set id.
    pub set: i32,
    /// The provider's node id.
    pub provider: i32,
    /// The receiver's node id.
    pub receiver: i32,
    /// Whether the subscription is active, from Slony's `sub_active` column.
    pub active: bool,
}

/// The Slony replication state of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlonyNodeStatus {
    /// The local node id, or `-1` if not initialised.
    pub local_id: i64,
    pub sets: Vec<SlonySet>,
    pub subscriptions: Vec<SlonySubscription>,
    /// The id and comment of each known node.
    pub nodes: Vec<(i32, String)>,
    /// The number of enabled and of disabled Slony triggers of each kind. The key is the trigger name without its table
    /// id, such as `_slony_logtrigger`.
    pub triggers: BTreeMap<String, (i64, i64)>,
    /// The number of tables in the catalogue that should be replicated.
    pub catalogue_tables: i64,
    /// The number of sequences in the catalogue that should be replicated.
    pub catalogue_sequences: i64,
    /// Tables and sequences that belong to no Slony replication set.
    pub unreplicated: Vec<String>,
}

/// The Slony replication role of a database, derived from its replication set and its table triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlonyRole {
    /// There is no `_slony` schema and no trigger: an ordinary writable database.
    Standalone,
    /// The set's origin, which accepts writes.
    Origin,
    /// The origin of a replication set that is locked against writes.
    LockedOrigin,
    /// A subscriber, which rejects writes.
    Subscriber,
    /// The `_slony` schema exists, but contains no replication set.
    Empty,
    /// The replication set and the table triggers indicate different roles.
    Contradictory,
}

/// Reads a database's Slony state, or `None` if it has no Slony schema.
pub async fn read_node_status(endpoint: &PostgresEndpoint) -> Result<Option<SlonyNodeStatus>, TestEnvironmentError> {
    let client = endpoint.connect().await?;
    let sql_error = |what: &str| endpoint.sql_error(what.to_owned());
    let present = client.query_one("select to_regnamespace('_slony') is not null", &[]).await;
    if !present.map_err(sql_error("look for schema _slony"))?.get::<_, bool>(0) {
        return Ok(None);
    }
    let rows = |sql: &'static str| rows(&client, sql);
    let local =
        rows("select last_value from _slony.sl_local_node_id").await.map_err(sql_error("read the local node id"))?;
    let sets = rows(
        "select set_id, set_origin, set_locked is not null, set_comment::text,
                (select count(*) from _slony.sl_table where tab_set = set_id),
                (select count(*) from _slony.sl_sequence where seq_set = set_id) from _slony.sl_set order by 1",
    );
    let sets = sets.await.map_err(sql_error("read the sets"))?;
    let subscriptions =
        rows("select sub_set, sub_provider, sub_receiver, sub_active from _slony.sl_subscribe order by 1, 3");
    let subscriptions = subscriptions.await.map_err(sql_error("read the subscriptions"))?;
    let nodes = rows("select no_id, coalesce(no_comment, '') from _slony.sl_node order by 1");
    let nodes = nodes.await.map_err(sql_error("read the nodes"))?;
    let triggers = rows(
        "select tgname::text, count(*) filter (where tgenabled <> 'D'), count(*) filter (where tgenabled = 'D')
           from pg_trigger where tgname like '\\_slony\\_%' group by 1",
    );
    let triggers = triggers.await.map_err(sql_error("read the triggers"))?;
    let catalogue = rows(
        "select c.relkind = 'r', c.oid::regclass::text,
                c.oid in (select tab_reloid from _slony.sl_table union all select seq_reloid from _slony.sl_sequence)
           from pg_class c join pg_namespace n on n.oid = c.relnamespace
          where c.relkind in ('r', 'S') and c.relpersistence = 'p'
            and n.nspname !~ '^(pg_|information_schema$)' and n.nspname <> '_slony' order by 2",
    );
    let catalogue = catalogue.await.map_err(sql_error("read the catalogue"))?;

    let mut by_name: BTreeMap<String, (i64, i64)> = BTreeMap::new();
    for row in triggers {
        let name: String = row.get(0);
        let name = name.trim_end_matches(|last: char| last.is_ascii_digit()).trim_end_matches('_').to_owned();
        let counted = by_name.entry(name).or_default();
        *counted = (counted.0 + row.get::<_, i64>(1), counted.1 + row.get::<_, i64>(2));
    }
    let count = |tables: bool| catalogue.iter().filter(|row| row.get::<_, bool>(0) == tables).count() as i64;
    Ok(Some(SlonyNodeStatus {
        local_id: local.first().map_or(-1, |row| row.get(0)),
        sets: sets
            .iter()
            .map(|row| SlonySet {
                id: row.get(0),
                origin: row.get(1),
                locked: row.get(2),
                comment: row.get(3),
                tables: row.get(4),
                sequences: row.get(5),
            })
            .collect(),
        subscriptions: subscriptions
            .iter()
            .map(|row| SlonySubscription {
                set: row.get(0),
                provider: row.get(1),
                receiver: row.get(2),
                active: row.get(3),
            })
            .collect(),
        nodes: nodes.iter().map(|row| (row.get(0), row.get(1))).collect(),
        triggers: by_name,
        catalogue_tables: count(true),
        catalogue_sequences: count(false),
        unreplicated: catalogue.iter().filter(|row| !row.get::<_, bool>(2)).map(|row| row.get(1)).collect(),
    }))
}

async fn rows(client: &Client, sql: &str) -> Result<Vec<tokio_postgres::Row>, tokio_postgres::Error> {
    client.query(sql, &[]).await
}

/// Derives a database's role from its Slony state. `None` means a database without Slony, as returned by [`read_node_status`].
pub fn role(node: Option<&SlonyNodeStatus>) -> SlonyRole {
    let Some(node) = node else { return SlonyRole::Standalone };
    let Some(set) = node.sets.first() else { return SlonyRole::Empty };
    let state = |name: &str| node.triggers.get(&format!("_{CLUSTER}_{name}")).copied().unwrap_or_default();
    let all = set.tables;
    let (log, deny, lock) = (state("logtrigger"), state("denyaccess"), state("lockedset"));
    let is_origin = i64::from(set.origin) == node.local_id;
    match (is_origin, set.locked) {
        (true, false) if log == (all, 0) && deny == (0, all) && lock.0 == 0 => SlonyRole::Origin,
        (true, true) if log == (all, 0) && deny == (0, all) && lock == (all, 0) => SlonyRole::LockedOrigin,
        (false, _) if log == (0, all) && deny == (all, 0) => SlonyRole::Subscriber,
        _ => SlonyRole::Contradictory,
    }
}

/// Lists all problems with replication from `origin` to `subscriber`. Empty if it is healthy.
pub async fn find_replication_problems(
    origin: &PostgresEndpoint,
    subscriber: &PostgresEndpoint,
) -> Result<Vec<String>, TestEnvironmentError> {
    let (one, two) = (read_node_status(origin).await?, read_node_status(subscriber).await?);
    let mut findings = Vec::new();
    let mut check = |ok: bool, finding: &dyn Fn() -> String| {
        if !ok {
            findings.push(finding());
        }
    };
    check(role(one.as_ref()) == SlonyRole::Origin, &|| format!("the origin is {:?}: {one:?}", role(one.as_ref())));
    check(role(two.as_ref()) == SlonyRole::Subscriber, &|| {
        format!("the subscriber is {:?}: {two:?}", role(two.as_ref()))
    });
    let (Some(one), Some(two)) = (one, two) else { return Ok(findings) };
    for (side, node) in [("origin", &one), ("subscriber", &two)] {
        let counts = node.sets.first().map(|set| (set.tables, set.sequences)).unwrap_or_default();
        let catalogue = (node.catalogue_tables, node.catalogue_sequences);
        check(node.sets.len() == 1, &|| format!("{} sets on the {side}", node.sets.len()));
        check(counts == catalogue, &|| {
            format!("the {side} replicates {counts:?} of {catalogue:?} tables and sequences")
        });
        check(counts.0 > 0, &|| format!("the set of the {side} is empty"));
        check(node.unreplicated.is_empty(), &|| {
            format!("not replicated on the {side}: {}", node.unreplicated.join(", "))
        });
        check(node.nodes.len() == 2, &|| format!("the {side} knows {} nodes", node.nodes.len()));
    }
    let active = two
        .subscriptions
        .iter()
        .any(|sub| sub.active && i64::from(sub.receiver) == two.local_id && i64::from(sub.provider) == one.local_id);
    check(active, &|| format!("the subscriber has no active subscription: {:?}", two.subscriptions));
    for (side, endpoint, expected) in [("origin", origin, true), ("subscriber", subscriber, false)] {
        let rows = vendor_rows(endpoint).await?;
        let ok = matches!(rows.as_slice(), [row] if row.set_comment == SET_COMMENT && row.master_node == expected);
        check(ok, &|| format!("the vendor's query on the {side} returned {rows:?}"));
    }
    check(!accepts_writes(subscriber).await?, &|| "the subscriber accepts writes".to_owned());
    check(accepts_writes(origin).await?, &|| "the origin refuses writes".to_owned());
    Ok(findings)
}

/// Tests whether the server accepts a write, which is rolled back. An unresponsive server is an error, not `false`.
pub async fn accepts_writes(endpoint: &PostgresEndpoint) -> Result<bool, TestEnvironmentError> {
    let client = endpoint.connect().await?;
    client.batch_execute("begin").await.map_err(endpoint.sql_error("begin"))?;
    let written = client.execute("insert into canary(id) values ('probe ' || gen_random_uuid())", &[]).await;
    match written {
        Ok(_) => Ok(true),
        // Only a server error means that writes are rejected. A lost connection proves nothing.
        Err(error) if error.as_db_error().is_some() => Ok(false),
        Err(error) => Err(endpoint.sql_error("try a write")(error)),
    }
}

/// Writes a fresh row on `origin` and waits until `subscriber` has it. Returns how long that took.
pub async fn measure_canary_delay(
    origin: &PostgresEndpoint,
    subscriber: &PostgresEndpoint,
    within: Duration,
) -> Result<Duration, TestEnvironmentError> {
    let (writer, reader) = (origin.connect().await?, subscriber.connect().await?);
    let written =
        writer.query_one("insert into canary(id) values ('canary ' || gen_random_uuid()) returning id", &[]).await;
    let id: String = written.map_err(origin.sql_error("write a canary"))?.get(0);
    let start = Instant::now();
    loop {
        let found = reader.query("select 1 from canary where id = $1", &[&id]).await;
        if !found.map_err(subscriber.sql_error("look for the canary"))?.is_empty() {
            return Ok(start.elapsed());
        }
        if start.elapsed() > within {
            return Err(TestEnvironmentError::WaitTimeout {
                what: format!("{id} of {origin:?} arrives at {subscriber:?}"),
                seconds: within.as_secs(),
                last_observed: "the row is missing".into(),
            });
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Verifies replication: no problems are found, and a canary row arrives. The error lists every problem.
pub async fn verify_replication(
    origin: &PostgresEndpoint,
    subscriber: &PostgresEndpoint,
    within: Duration,
) -> Result<Duration, TestEnvironmentError> {
    let findings = find_replication_problems(origin, subscriber).await?;
    if findings.is_empty() {
        return measure_canary_delay(origin, subscriber, within).await;
    }
    Err(TestEnvironmentError::NotReplicating {
        database: origin.database.clone(),
        origin: origin.address,
        subscriber: subscriber.address,
        findings,
    })
}

/// Returns the names of the appliances that one fabric database (`fdb`) marks as primary, by organisation id. The mark
/// is the two `PRIMARY_CAPABILITIES` bits in the `capabilities` column.
///
/// Each organisation should have exactly one primary. Every appliance has a fabric database. If they disagree, the one
/// on the service provider's primary appliance is authoritative.
pub async fn primaries(endpoint: &PostgresEndpoint) -> Result<BTreeMap<i32, Vec<String>>, TestEnvironmentError> {
    let bits = PRIMARY_CAPABILITIES;
    let sql = "select organization_id, name, capabilities & $1 = $1 from appliance order by 1, 2";
    let rows =
        endpoint.connect().await?.query(sql, &[&bits]).await.map_err(endpoint.sql_error("read the capabilities"))?;
    let mut primaries: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    for row in rows {
        let of_organization = primaries.entry(row.get(0)).or_default();
        if row.get(2) {
            of_organization.push(row.get(1));
        }
    }
    Ok(primaries)
}

/// Returns the row count and a content digest of every table outside Slony's schema.
///
/// Results from two nodes are comparable only if writes have stopped and the subscriber has caught up.
pub async fn contents(endpoint: &PostgresEndpoint) -> Result<BTreeMap<String, (i64, String)>, TestEnvironmentError> {
    let client = endpoint.connect().await?;
    let relations = super::replication::ReplicatedRelations::read(endpoint).await?;
    let mut contents = BTreeMap::new();
    for table in relations.tables {
        let sql = format!(
            "select count(*), coalesce(md5(string_agg(md5(t::text), '' order by md5(t::text))), '') from {table} t"
        );
        let row = client.query_one(&sql, &[]).await.map_err(endpoint.sql_error(format!("digest {table}")))?;
        contents.insert(table, (row.get(0), row.get(1)));
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_with(local_id: i64, origin: i32, locked: bool, triggers: &[(&str, i64, i64)]) -> SlonyNodeStatus {
        SlonyNodeStatus {
            local_id,
            sets: vec![SlonySet { id: 1, origin, locked, comment: SET_COMMENT.into(), tables: 3, sequences: 1 }],
            subscriptions: Vec::new(),
            nodes: Vec::new(),
            triggers: triggers.iter().map(|(name, on, off)| (format!("_slony_{name}"), (*on, *off))).collect(),
            catalogue_tables: 3,
            catalogue_sequences: 1,
            unreplicated: Vec::new(),
        }
    }

    #[test]
    fn slony_role_is_derived_from_replication_set_and_table_triggers() {
        let writes: [(&str, i64, i64); 2] = [("logtrigger", 3, 0), ("denyaccess", 0, 3)];
        let refuses: [(&str, i64, i64); 2] = [("logtrigger", 0, 3), ("denyaccess", 3, 0)];
        let locked: [(&str, i64, i64); 3] = [("logtrigger", 3, 0), ("denyaccess", 0, 3), ("lockedset", 3, 0)];
        let cases = [
            (node_with(1, 1, false, &writes), SlonyRole::Origin),
            (node_with(1, 1, true, &locked), SlonyRole::LockedOrigin),
            (node_with(2, 1, false, &refuses), SlonyRole::Subscriber),
            // The denyaccess trigger of one table was disabled.
            (node_with(2, 1, false, &[("logtrigger", 0, 3), ("denyaccess", 2, 1)]), SlonyRole::Contradictory),
            (node_with(1, 1, false, &refuses), SlonyRole::Contradictory),
            (SlonyNodeStatus { sets: Vec::new(), ..node_with(1, 1, false, &writes) }, SlonyRole::Empty),
        ];
        for (node, expected) in cases {
            assert_eq!(role(Some(&node)), expected, "{node:?}");
        }
        assert_eq!(role(None), SlonyRole::Standalone);
    }
}
