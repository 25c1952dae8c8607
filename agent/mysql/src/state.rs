//! Reads a server's state, and `mysql.state`.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, check_history::CheckHistories},
    system::tcp_sockets,
};
use baton_model::{
    action::mysql::MySqlStateParams,
    database::mysql::{GtidSet, MySqlFlavor, MySqlState, ReplicationChannel, ScheduledEventsState},
    digest::Digest,
    expression::Expression,
    outcome::{DryRunObservation, Fault},
};
use futures::future::join_all;
use serde_json::{Value, json};

use super::{
    channel,
    client::{Client, NO_QUERY, Row, ServerError},
    events,
    follow::RESPONSE_TIMEOUT,
    semi_sync, unexpected_state,
};
use crate::MySql;

pub(super) const USER_SCHEMAS: &str =
    "table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";
/// A longer list of databases is replaced by a checksum, so that the sample can be stored.
const DATABASES_BYTES_MAX: usize = 2000;
const PARALLEL_THREADS_MIN: u32 = 8;

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE variable_name LIKE 'rpl_semi_sync%' OR variable_name IN (
    'version', 'port', 'server_id', 'server_uuid', 'gtid_domain_id', 'gtid_mode', 'gtid_strict_mode', 'read_only', 'log_bin',
    'super_read_only', 'log_slave_updates', 'log_replica_updates', 'slave_parallel_threads', 'tx_read_only', 'transaction_read_only',
    'offline_mode', 'max_connections', 'sync_binlog', 'event_scheduler', 'wsrep_on', 'group_replication_group_name', 'clone_max_concurrency')";
const STATUS: &str =
    "SHOW GLOBAL STATUS WHERE variable_name LIKE 'rpl_semi_sync%' OR variable_name = 'threads_connected'";
const WAITING_SESSIONS: &str = "SELECT id, user, state FROM information_schema.processlist
    WHERE (user = 'system user' AND state LIKE 'Waiting for % lock')
    OR (user != 'system user' AND command IN ('Query', 'Execute') AND time >= 5
      AND state RLIKE '^commit$|handler commit|(backup|commit) lock|semi-sync|writing to binlog|(free|disk) space')";

/// `SET GLOBAL` changes a variable's origin. With any other origin, a writable server also starts writable.
const MARIADB_FACTS: &str = "SELECT @@gtid_binlog_state AS executed, @@gtid_slave_pos AS applied,
    @@gtid_binlog_pos AS logged,
    (SELECT global_value_origin = 'SQL' FROM information_schema.system_variables WHERE variable_name = 'READ_ONLY') AS was_set,
    (SELECT GROUP_CONCAT(grantee SEPARATOR ', ') FROM information_schema.user_privileges
      WHERE privilege_type = 'READ_ONLY ADMIN' AND SUBSTRING_INDEX(grantee, '@', 1) != QUOTE(SUBSTRING_INDEX(USER(), '@', 1))
      AND NOT (SUBSTRING_INDEX(grantee, '@', 1) IN (QUOTE('root'), QUOTE('mysql')) AND SUBSTRING_INDEX(grantee, '@', -1)
        IN (QUOTE('localhost'), QUOTE('127.0.0.1'), QUOTE('::1'), QUOTE(@@hostname)))) AS admins";
/// A clone first drops the data. The record of its failure survives a restart, but exists only with the plugin.
const MYSQL_FACTS: &str = r#"SET @unfinished = 0, @query = IF(
      EXISTS (SELECT 1 FROM information_schema.plugins WHERE plugin_name = 'clone' AND plugin_status = 'ACTIVE'),
      'SELECT COUNT(*) INTO @unfinished FROM performance_schema.clone_status
        WHERE destination = ''LOCAL INSTANCE'' AND state != ''Completed''', 'DO 0');
    PREPARE query FROM @query; EXECUTE query;
    SELECT @@global.gtid_executed AS executed, @unfinished AS unfinished_clones,
      (SELECT variable_source = 'DYNAMIC' FROM performance_schema.variables_info WHERE variable_name = 'read_only') AS was_set"#;

/// These time out or return a row under a global read lock. They write nothing, so they create no GTID.
const MARIADB_LOCK: &str = "SET lock_wait_timeout = 2; SELECT 1 FROM mysql.gtid_slave_pos WHERE FALSE FOR UPDATE";
const MYSQL_LOCK: &str = "SET lock_wait_timeout = 2, @query = IF(@@read_only,
      'SELECT 1 FROM performance_schema.metadata_locks
        WHERE object_type = ''COMMIT'' AND lock_type = ''SHARED'' AND lock_status = ''GRANTED''',
      'DO (SELECT 1 FROM mysql.servers WHERE FALSE FOR UPDATE)');
    PREPARE query FROM @query; EXECUTE query";

/// The rows about the databases, the binary log and the events.
static DETAIL_CHECKS: CheckHistories<[Vec<Row>; 3]> = CheckHistories::empty();

pub(super) fn check_key(state: &MySqlState) -> String {
    format!("{} {} {}", state.address, state.port, state.is_writable)
}

pub(super) fn parse_gtids(client: Client<'_>, text: &str) -> Result<GtidSet, Fault> {
    text.parse().map_err(|error| client.fault(&format!("{error}")))
}

/// From MariaDB 12, `read_only` has several values that refuse writes.
pub(super) fn is_writable(read_only: &str) -> bool {
    ["0", "OFF"].contains(&read_only)
}

impl Client<'_> {
    pub async fn read_state(self) -> Result<MySqlState, Fault> {
        let flavor = self.flavor();
        // The channels come before the executed GTIDs, so that a transaction that is in neither has arrived later.
        let queries = [
            VARIABLES,
            STATUS,
            flavor.pick("SHOW ALL SLAVES STATUS", "SHOW REPLICA STATUS"),
            flavor.pick(MARIADB_FACTS, MYSQL_FACTS),
            WAITING_SESSIONS,
            flavor.pick(MARIADB_LOCK, MYSQL_LOCK),
        ];
        let (results, has_timed_out) = self.query_despite(queries, Some(ServerError::LockWaitTimeout)).await?;
        let [variables, status, channels, mut facts, sessions, locks] = results;
        let (variables, status) = (Row::of_variables(&variables), Row::of_variables(&status));
        let facts = facts.pop().ok_or_else(|| self.fault("a lock keeps it from reporting its GTIDs"))?;

        let channels = channels.iter().map(|row| channel::parse(self, row)).collect::<Result<Vec<_>, _>>()?;
        let (default, other_channels): (Vec<_>, Vec<_>) = channels.into_iter().partition(|own| own.name.is_empty());
        let applied = parse_gtids(self, facts.text("applied"))?;
        let positions = applied.union(&parse_gtids(self, facts.text("logged"))?);
        let mariadb_origin = format!("{}-{}", variables.text("gtid_domain_id"), variables.text("server_id"));
        let origin = flavor.pick(mariadb_origin, variables.text("server_uuid").to_owned());
        let (appliers, clients): (Vec<_>, Vec<_>) = sessions.iter().partition(|row| row.text("user") == "system user");

        Ok(MySqlState {
            flavor,
            version: variables.text("version").split('-').next().unwrap_or_default().to_owned(),
            address: self.host.to_owned(),
            port: variables.number("port"),
            listens_at: BTreeSet::new(),
            server_id: variables.number("server_id"),
            is_writable: is_writable(variables.text("read_only")),
            executed: parse_gtids(self, facts.text("executed"))?.union(&applied),
            last_gtid: flavor.pick(Some(positions.newest()), None),
            semi_sync: semi_sync::parse(&variables, &status),
            unsupported: find_unsupported(flavor, &variables, positions.origins().chain([origin.as_str()])),
            missing_options: find_missing_options(flavor, &variables),
            recommended_options: find_recommended_options(flavor, &variables, &facts),
            has_binlog_filter: false,
            has_unfinished_clone: facts.number::<u32>("unfinished_clones") > 0,
            has_global_lock: has_timed_out || !locks.is_empty(),
            applier_waits_for_lock: !appliers.is_empty(),
            refusal: ["tx_read_only", "transaction_read_only", "offline_mode"]
                .into_iter()
                .find(|name| variables.is_on(name))
                .map(|name| format!("{name} is on")),
            congestion: find_congestion(&variables, &status, &clients),
            events: ScheduledEventsState { is_scheduler_on: variables.is_on("event_scheduler") },
            sampled_events: None,
            databases: Vec::new(),
            databases_unknown: false,
            catalog: None,
            placeholder_views: None,
            // MariaDB's rejoin empties the binary log, and writes nothing to it until the restore is complete.
            has_own_data: flavor.pick(!facts.text("logged").is_empty(), true),
            warnings: self.find_warnings(&facts, &other_channels),
            is_kill_denied: !self.may_kill(),
            origin,
            replica: default.into_iter().next(),
            other_channels,
        })
    }

    /// Reads only [`MySqlState::position`], which a global read lock does not delay.
    pub async fn read_position(self) -> Result<GtidSet, Fault> {
        let [rows] = self.query([self.position_query()]).await?;
        self.parse_position(&rows)
    }

    pub fn position_query(self) -> &'static str {
        self.flavor().pick(
            "SELECT CONCAT(@@gtid_slave_pos, ',', @@gtid_binlog_pos) AS gtids",
            "SELECT @@global.gtid_executed AS gtids",
        )
    }

    pub fn parse_position(self, rows: &[Row]) -> Result<GtidSet, Fault> {
        let gtids = parse_gtids(self, rows.last().map_or("", |row| row.text("gtids")))?;
        Ok(self.flavor().pick(gtids.newest(), gtids))
    }

    /// The other servers that respond within `limit`.
    pub async fn read_others(self, servers: &[String], limit: Duration) -> Vec<MySqlState> {
        let others = servers.iter().filter(|other| *other != self.host).map(|other| self.at(other));
        join_all(others.map(|other| other.within(limit, other.read_state()))).await.into_iter().flatten().collect()
    }

    /// Adds whether the binary log is filtered, and with `tables` the databases and a primary's events.
    async fn read_details(self, state: &mut MySqlState, tables: bool) -> Result<(), Fault> {
        let databases = format!(
            "SELECT table_schema AS name, COUNT(*) AS size FROM information_schema.tables
             WHERE {USER_SCHEMAS} AND table_type != 'TEMPORARY' GROUP BY table_schema"
        );
        // In MariaDB, the statement waits behind blocked commits, and its session would outlive the client.
        let binlog = self.flavor().pick("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS");
        let queries = [
            tables.then_some(databases.as_str()),
            (!state.may_have_blocked_commits()).then_some(binlog),
            (tables && state.is_writable).then_some(events::EVENTS),
        ];
        if queries != [None; 3] {
            let (key, limit) = (format!("{} {tables}", check_key(state)), self.context.time_left() / 2);
            let mut is_current = false;
            let reading = async {
                self.query(queries.map(|query| query.unwrap_or(NO_QUERY))).await.inspect(|_| is_current = true)
            };
            let checked = DETAIL_CHECKS.run(self.context, key, limit, reading).await?;
            state.warnings.extend(checked.warning(self.host, "tables, events and binary log filters"));

            let [databases, binlog, scheduled] = checked.result.unwrap_or_default();
            state.sampled_events = events::sample(&scheduled, state.events.is_scheduler_on);
            // An old count would make the replicas seem to lack a table that was dropped since.
            state.databases_unknown = !is_current;
            state.databases = if is_current { describe_databases(&databases) } else { Vec::new() };
            state.has_binlog_filter = binlog.iter().any(|row| row.has_value_under("binlog_"));
        }
        state.has_own_data &= state.databases_unknown || !state.databases.is_empty();
        Ok(())
    }

    fn find_warnings(self, facts: &Row, channels: &[ReplicationChannel]) -> Vec<String> {
        let host = self.host;
        let describe = |channel: &ReplicationChannel| {
            format!("the replication channel {:?} stays on {host} when the role moves", channel.name)
        };
        let admins = facts.get("admins").map(|admins| {
            format!("{admins} can write on {host} while it is read-only. Revoke READ_ONLY ADMIN from client users")
        });
        channels.iter().map(describe).chain(admins).collect()
    }
}

fn describe_databases(rows: &[Row]) -> Vec<String> {
    let describe = |row: &Row| format!("{} with {} table(s)", row.text("name"), row.text("size"));
    let databases = BTreeSet::from_iter(rows.iter().map(describe));
    if databases.iter().map(String::len).sum::<usize>() <= DATABASES_BYTES_MAX {
        return databases.into_iter().collect();
    }
    let (tables, checksum) = (rows.iter().map(|row| row.number::<u64>("size")).sum::<u64>(), Digest::of(&databases));
    vec![format!("exactly {} databases with {tables} table(s), checksum {}", rows.len(), checksum.short())]
}

fn find_unsupported<'a>(
    flavor: MySqlFlavor,
    variables: &Row,
    origins: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let domains = BTreeSet::from_iter(origins.filter_map(|origin| origin.split('-').next()));
    if variables.is_on("wsrep_on") {
        Some("Galera".to_owned())
    } else if !variables.text("group_replication_group_name").is_empty() {
        Some("Group Replication".to_owned())
    } else if flavor == MySqlFlavor::MariaDb && domains.len() > 1 {
        Some(format!("several GTID domains ({})", Vec::from_iter(domains).join(", ")))
    } else {
        None
    }
}

fn find_missing_options(flavor: MySqlFlavor, variables: &Row) -> Vec<String> {
    let options = [
        ("log-bin", variables.is_on("log_bin")),
        (flavor.pick("log-slave-updates", "log-replica-updates"), variables.is_on("log_replica_updates")),
        ("gtid-mode=ON", flavor.pick(true, variables.is_on("gtid_mode"))),
    ];
    options.into_iter().filter(|(_, is_set)| !is_set).map(|(option, _)| option.to_owned()).collect()
}

fn find_recommended_options(flavor: MySqlFlavor, variables: &Row, facts: &Row) -> Vec<String> {
    let starts_read_only = match is_writable(variables.text("read_only")) {
        true => facts.is_on("was_set"),
        false => flavor.pick(true, variables.is_on("super_read_only")),
    };
    let threads = format!("slave-parallel-threads={PARALLEL_THREADS_MIN}");
    let options = match flavor {
        MySqlFlavor::MariaDb => vec![
            ("gtid-strict-mode", variables.is_on("gtid_strict_mode")),
            ("read-only", starts_read_only),
            (&threads, variables.number::<u32>("replica_parallel_threads") >= PARALLEL_THREADS_MIN),
        ],
        MySqlFlavor::MySql => vec![
            ("super-read-only", starts_read_only),
            ("plugin-load-add=mysql_clone.so", variables.get("clone_max_concurrency").is_some()),
        ],
    };
    let options = options.into_iter().chain([("sync-binlog=1", variables.text("sync_binlog") == "1")]);
    options.filter(|(_, is_set)| !is_set).map(|(option, _)| option.to_owned()).collect()
}

fn find_congestion(variables: &Row, status: &Row, stalled: &[&Row]) -> Option<String> {
    // The agent has the one connection that is reserved for an administrator.
    if status.number::<u64>("threads_connected") > variables.number("max_connections") {
        return Some("max_connections is reached".to_owned());
    }
    stalled.first().map(|row| format!("session {} cannot commit: {}", row.text("id"), row.text("state")))
}

pub(super) fn describe(state: &MySqlState) -> String {
    let role = match (&state.replica, state.is_writable) {
        (_, true) => "is writable".to_owned(),
        (None, false) => "is read-only, and no replica".to_owned(),
        (Some(channel), false) if state.is_replicating() => format!("replicates from {}", channel.source_host),
        (Some(channel), false) => format!("is a replica of {}, but does not replicate", channel.source_host),
    };
    format!("{} on {} {role}", state.flavor.name(), state.address)
}

/// Returns the data, a summary, and whether `expect` holds.
async fn check(params: &MySqlStateParams, context: &ActionContext) -> Result<(Value, String, bool), Fault> {
    let client = Client::new(&params.server, context);
    let mut state = client.read_state().await?;
    client.read_details(&mut state, params.tables).await?;
    // Only for a sample, because clients may be waiting for a step.
    if params.tables && context.task().is_none() {
        state.listens_at.extend(tcp_sockets::listeners(state.port));
        client.sample_catalog(&mut state).await?;
    }

    let servers = if state.is_writable { &[][..] } else { &params.servers };
    let others = client.read_others(servers, RESPONSE_TIMEOUT).await;
    let ahead = others.iter().find(|other| !state.lost_commits(other).is_empty());
    let loss =
        ahead.map(|other| format!(", and lacks its own {}, which {} has", state.lost_commits(other), other.address));
    let summary = describe(&state) + loss.as_deref().unwrap_or_default();

    let mut data = json!(state);
    data["has_lost_commits"] = json!(loss.is_some());
    data["is_replicating"] = json!(state.is_replicating());
    let Some(expect) = &params.expect else { return Ok((data, summary, true)) };

    let scope = data.as_object().cloned().unwrap_or_default().into_iter().collect();
    let holds = Expression::parse(expect).and_then(|expression| expression.holds(&scope));
    let holds = holds.map_err(|error| unexpected_state(format!("cannot evaluate {expect}: {error}"), ""))?;
    let summary = if holds { summary } else { format!("{summary}; expected: {expect}") };
    Ok((data, summary, holds))
}

#[async_trait]
impl HostAction<MySql> for MySqlStateParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match check(self, context).await? {
            (_, note, true) => DryRunObservation::InPlace { note },
            (_, change, false) => DryRunObservation::Differs { change },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        match check(self, context).await? {
            (data, summary, true) => Ok(ActionSuccess::unchanged(summary, data)),
            (_, summary, false) => Err(unexpected_state(summary, "Correct that, and retry the step.").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn read_only_is_also_recognized_as_enumeration() {
        let values = ["0", "OFF", "1", "ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"];
        assert_eq!(values.map(super::is_writable), [true, true, false, false, false, false]);
    }
}
