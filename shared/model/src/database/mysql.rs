//! MariaDB and MySQL with GTID replication: what the result of `mysql.state` means.

use baton_encoding::{join_truncated, truncate_bytes, truncate_list};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Database, DatabaseRules, ServerListeners, ServerReport, ServerSample};
use crate::{
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus},
    time::TimeSpan,
};

mod fetch;
mod gtid;
mod rejoin;
mod state;

pub use fetch::OldPrimary;
pub use gtid::{GtidSet, InvalidGtid};
pub use rejoin::{MySqlRejoinMethod, RejoinFacts};
pub use state::{
    MySqlCatalog, MySqlFlavor, MySqlState, ReceiverState, ReplicationChannel, SampledEvents, ScheduledEventsState,
    SemiSyncSettings, SemiSyncState,
};

const REJOIN: &str = "run the rejoin runbook";
const NAMED_OBJECTS_MAX: usize = 5;
const WARNINGS_MAX: usize = 10;
const WARNING_BYTES_MAX: usize = 600;

#[derive(Debug)]
pub struct MySql;

fn parse(data: &Value) -> Option<MySqlState> {
    data.get("flavor")?;
    MySqlState::deserialize(data).ok()
}

impl Database for MySql {
    fn rules(&self) -> DatabaseRules {
        DatabaseRules {
            identifies_primary: true,
            lag_is_age: true,
            replicates_schema: true,
            ..DatabaseRules::default()
        }
    }

    fn read(&self, sample: &ServerSample<'_>) -> Option<ServerReport> {
        let own = parse(sample.data)?;
        let status = ReplicationStatus {
            positions: [("position".to_owned(), own.position().count())].into(),
            objects: own.databases.iter().map(|database| format!("Database: {database}")).collect(),
            objects_unknown: own.databases_unknown,
            warnings: own.warnings.iter().cloned().chain(describe_denied_kill(&own)).collect(),
            database_problems: describe_placeholder_views(&own).into_iter().collect(),
            ..ReplicationStatus::default()
        };
        Some(match own.is_writable {
            true => report_primary(&own, status),
            false => report_replica(&own, sample.primary.and_then(parse).as_ref(), status),
        })
    }

    fn listeners(&self, data: &Value) -> Option<ServerListeners> {
        Some(ServerListeners { addresses: parse(data)?.listens_at, wildcard_setting: "bind-address=*" })
    }

    /// Under constant writes, a replica may never reach the position of the primary's latest sample.
    fn carry_over(&self, data: &mut Value, previous: Option<&Value>) {
        let Some((own, earlier)) = parse(data).and_then(|own| own.catalog.zip(parse(previous?)?.catalog)) else {
            return;
        };
        let has_grown = own.find_missing_in(&earlier).next().is_some();
        if !has_grown {
            data["catalog"]["since"] = json!(own.since.min(earlier.since));
        }
    }

    /// The agent limits the other lists.
    fn shrink(&self, data: &mut Value) {
        if let Some(own) = parse(data) {
            let warnings = own.warnings.iter().map(|warning| truncate_bytes(warning, WARNING_BYTES_MAX));
            data["warnings"] = json!(truncate_list(warnings.collect(), WARNINGS_MAX));
        }
    }

    fn primary_settings(&self, data: &Value) -> Option<Value> {
        let own = parse(data)?;
        let inherited = own.executed.without_origins(&own.local_origins());
        let mut settings = json!({ "semi_sync": own.semi_sync.source, "inherited": inherited });
        if let Some(events) = own.sampled_events {
            settings["events"] = json!(events);
        }
        Some(settings)
    }
}

fn describe_denied_kill(own: &MySqlState) -> Option<String> {
    own.is_kill_denied.then(|| {
        format!(
            "the agent's policy on {} does not list {}, so a server that hangs cannot be fenced; install the output of \
             \"baton policy\"",
            own.address,
            own.flavor.server_program()
        )
    })
}

/// It refuses no switchover, because the views may be as invalid on the primary as they were.
fn describe_placeholder_views(own: &MySqlState) -> Option<String> {
    let names = own.placeholder_views.as_ref()?;
    let other_way = if own.is_writable { String::new() } else { format!(", or {REJOIN} if they work there now") };
    Some(format!(
        "a rejoin has left placeholders for the invalid views {names}; redefine or drop them on the primary{other_way}"
    ))
}

fn report_primary(own: &MySqlState, status: ReplicationStatus) -> ServerReport {
    let has_fallen_back = own.semi_sync.source.is_some() && !own.semi_sync.is_waiting;
    let reason = own.unsupported.as_ref().map(|kind| format!("it uses {kind}, which Baton does not handle"));
    ServerReport {
        status: ReplicationStatus { role: ReplicationRole::Primary, reason: reason.unwrap_or_default(), ..status },
        blocked_commits: own.missing_acknowledgement(),
        cannot_commit: own.commit_obstacle().filter(|_| own.missing_acknowledgement().is_none()),
        asynchronous_fallback: has_fallen_back
            .then(|| "semi-synchronous replication resumes when a replica that acknowledges has caught up".to_owned()),
        ..ServerReport::default()
    }
}

fn report_replica(own: &MySqlState, primary: Option<&MySqlState>, mut status: ReplicationStatus) -> ServerReport {
    let channel = own.replica.as_ref();
    let (state, reason) = match (find_problem(own, primary), channel) {
        (Some(reason), _) => (ReplicationState::Broken, reason),
        (None, Some(channel)) if channel.receiver != ReceiverState::Connected => {
            (ReplicationState::Disconnected, describe_disconnection(channel))
        }
        (None, _) => (ReplicationState::Replicating, String::new()),
    };

    let is_awaited = own.semi_sync.acknowledges && primary.is_some_and(|primary| primary.semi_sync.is_waiting);
    if is_awaited && own.is_delayed() {
        let variable = own.flavor.pick("rpl_semi_sync_slave_enabled", "rpl_semi_sync_replica_enabled");
        status.warnings.push(format!(
            "{} is delayed, so a failover cannot fetch the commits that only it has acknowledged; turn {variable} off \
             there, and restart its I/O thread",
            own.address
        ));
    }

    let drawback = primary.and_then(|primary| describe_missing_objects(own, primary));
    status.database_problems.extend(drawback.clone());
    if state != ReplicationState::Broken {
        status.database_problems.extend(primary.and_then(|primary| describe_late_commits(own, primary)));
    }

    let status = ReplicationStatus {
        role: ReplicationRole::Standby,
        upstream: channel.map(|channel| channel.source_host.clone()),
        state,
        reason,
        mode: is_awaited.then_some(ReplicationMode::Synchronous),
        lag: channel.and_then(|channel| channel.lag_seconds).map(TimeSpan::from_secs),
        ..status
    };
    ServerReport { status, drawback, ..ServerReport::default() }
}

/// Without `gtid_strict_mode`, replication continues past a commit on a former primary, and its position then hides it.
/// A primary that was restored from a dump may know nothing of that origin.
fn describe_late_commits(own: &MySqlState, primary: &MySqlState) -> Option<String> {
    let (last, replicated) = (own.executed.last_of(&own.origin), primary.executed.last_of(&own.origin));
    let is_promoted = primary.is_writable && primary.replica.is_none();
    (own.flavor == MySqlFlavor::MariaDb && is_promoted && (1..last).contains(&replicated)).then(|| {
        format!(
            "a client has committed up to {}-{last} on the replica, which the primary lacks; save that with \
             mariadb-binlog, and {REJOIN}",
            own.origin
        )
    })
}

/// A replica that has yet to apply the transactions that created them lacks nothing.
fn describe_missing_objects(own: &MySqlState, primary: &MySqlState) -> Option<String> {
    let wanted = primary.catalog.as_ref().filter(|wanted| own.position().count() >= wanted.since)?;
    let missing = join_truncated(wanted.find_missing_in(own.catalog.as_ref()?), NAMED_OBJECTS_MAX);
    (!missing.is_empty())
        .then(|| format!("the replica lacks the primary's {missing}; {REJOIN}, or create them with sql_log_bin = 0"))
}

fn describe_disconnection(channel: &ReplicationChannel) -> String {
    let error = channel.receiver_error.as_ref().map(|error| format!(": {error}"));
    let remedy = if channel.is_login_refused { "; the rejoin runbook sets the current password" } else { "" };
    format!("the I/O thread is not connected{}{remedy}", error.unwrap_or_default())
}

/// Why a read-only server could not take over, whether or not the primary is up.
fn find_problem(own: &MySqlState, primary: Option<&MySqlState>) -> Option<String> {
    if let Some(kind) = own.unsupported.as_ref().or(primary.and_then(|primary| primary.unsupported.as_ref())) {
        return Some(format!("the servers use {kind}, which Baton does not handle"));
    }
    if own.has_unfinished_clone {
        return Some(format!("a clone has not finished; {REJOIN}"));
    }
    let Some(channel) = &own.replica else { return Some(describe_missing_channel(own, primary)) };

    primary
        .and_then(|primary| find_divergence(own, channel, primary))
        .or_else(|| find_configuration_problem(own, channel))
        .or_else(|| find_thread_problem(own, channel))
}

fn describe_missing_channel(own: &MySqlState, primary: Option<&MySqlState>) -> String {
    let follows = |channel: &&ReplicationChannel| primary.is_some_and(|own| own.server_id == channel.source_server_id);
    match own.other_channels.iter().find(follows) {
        Some(channel) => {
            format!("it replicates through the channel {:?}, but Baton manages only the default one", channel.name)
        }
        None => format!("replication is not configured; {REJOIN}, or the start runbook for a restarted primary"),
    }
}

fn find_divergence(own: &MySqlState, channel: &ReplicationChannel, primary: &MySqlState) -> Option<String> {
    let errant = own.errant_transactions(primary);
    if let Some(other) = own.other_channels.iter().find(|other| other.received.overlaps(&errant)) {
        return Some(format!("the primary lacks {errant} from the channel {:?}; move that to the primary", other.name));
    }
    if !errant.is_empty() {
        let other_way = own.flavor.pick("", ", or commit an empty transaction with that GTID on the primary");
        return Some(format!("it has the errant transaction {errant}, which the primary lacks; {REJOIN}{other_way}"));
    }

    let stranded = own.stranded_commits(primary);
    if !stranded.is_empty() {
        let program = own.flavor.pick("mariadb-binlog", "mysqlbinlog");
        return Some(format!(
            "its relay log has {stranded}, which the primary lacks; save that with {program}, because the rejoin \
             runbook deletes it"
        ));
    }

    // The channel keeps the ID of its earlier source until it has connected.
    let is_repointed = channel.receiver != ReceiverState::Connected && channel.source_host == primary.address;
    if !is_repointed && ![0, primary.server_id].contains(&channel.source_server_id) {
        let source = &channel.source_host;
        return Some(format!("it replicates from {source}, which is not the primary; {REJOIN}"));
    }
    let filter = || format!("a binary log filter on the primary omits changes; remove it and {REJOIN}");
    primary.has_binlog_filter.then(filter)
}

fn find_configuration_problem(own: &MySqlState, channel: &ReplicationChannel) -> Option<String> {
    let gtids = own.flavor.pick("MASTER_USE_GTID=slave_pos", "SOURCE_AUTO_POSITION=1");
    Some(match &own.refusal {
        _ if channel.has_filter => format!("it has a replication filter; remove it and {REJOIN}"),
        _ if own.has_binlog_filter => "it has a binary log filter; remove binlog-do-db and binlog-ignore-db".to_owned(),
        _ if !own.missing_options.is_empty() => {
            format!("it needs {} to become the primary", own.missing_options.join(", "))
        }
        _ if !channel.uses_gtids => format!("it needs {gtids} to become the primary"),
        Some(refusal) => format!("{refusal}, so it could not commit as the primary"),
        None => return None,
    })
}

fn find_thread_problem(own: &MySqlState, channel: &ReplicationChannel) -> Option<String> {
    let start = own.flavor.pick("START SLAVE", "START REPLICA");
    Some(match (&channel.applier_error, channel.is_applying) {
        (Some(error), false) => format!("the SQL thread has failed: {error}"),
        (None, false) => format!("the SQL thread is stopped; run {start}"),
        _ if own.has_global_lock => {
            "a global read lock blocks all commits; wait for the backup, or end that session".to_owned()
        }
        _ if own.missing_acknowledgement().is_some() => {
            let variable = own.flavor.pick("rpl_semi_sync_master_enabled", "rpl_semi_sync_source_enabled");
            format!("its SQL thread waits for a semi-synchronous replica of its own; turn {variable} off")
        }
        _ if channel.receiver == ReceiverState::Stopped && channel.receiver_error.is_none() => {
            format!("the I/O thread is not running; run {start}")
        }
        _ if channel.may_have_dropped_relay_log => format!(
            "it has not reached the primary since a restart, and may have dropped its relay log; {}",
            describe_disconnection(channel)
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
