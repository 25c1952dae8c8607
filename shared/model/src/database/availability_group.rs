//! SQL Server availability groups, from the results of `mssql.ag.sample`.

use baton_encoding::join_truncated;
use serde_json::Value;

use super::{Database, DatabaseRules, FailoverSamples, ServerReport, ServerSample};
use crate::{
    data_loss::{DataLossEstimate, FailoverTargetEligibility},
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus},
    time::TimeSpan,
};

mod loss;
mod shrink;
mod state;

use state::{AvailabilityReplicaState, DatabaseReplicaRow, parse_timestamp_ms};

/// The suspend reasons that SQL Server reports when it suspends a database's data movement after a failover.
const SUSPENDED_BY_FAILOVER: [&str; 3] =
    ["SUSPEND_FROM_PARTNER", "SUSPEND_FROM_REVALIDATION", "SUSPEND_FROM_XRF_UPDATE"];
/// The last five digits of an LSN are the record number within a log block. Without them, the LSN fits in 64 bits.
const RECORDS_PER_BLOCK: u128 = 100_000;
/// A secondary counts as having no lag if its log send queue is smaller than this many kB. Otherwise, after an idle
/// hour, the first new commit would look like an hour of lag, because lag is computed from commit times.
const BACKLOG_MIN_KB: u64 = 1024;
const ADD_DATABASE_REMEDY: &str =
    "run ALTER AVAILABILITY GROUP … ADD DATABASE on the primary, or remove the database from vars.databases";

#[derive(Debug)]
pub struct AvailabilityGroup;

impl Database for AvailabilityGroup {
    fn rules(&self) -> DatabaseRules {
        DatabaseRules {
            identifies_primary: true,
            estimates_loss: true,
            lists_databases: true,
            primary_expression: Some("role == 'PRIMARY'"),
            ..DatabaseRules::default()
        }
    }

    fn read(&self, sample: &ServerSample<'_>) -> Option<ServerReport> {
        let parse = |data| AvailabilityReplicaState::parse(data).ok();
        let (replica, primary) = (parse(sample.data)?, sample.primary.and_then(parse));
        let mut status = status(&replica, primary.as_ref());
        status.warnings.extend(sample.data["warning"].as_str().map(str::to_owned));
        let absent = sample.databases.iter().filter(|name| !replica.lists(name));
        status.not_replicated.extend(absent.map(|name| format!("database {name}")));
        let is_outside_group = sample.databases.iter().any(|name| !primary.as_ref().unwrap_or(&replica).lists(name));
        Some(ServerReport {
            missing_objects_remedy: is_outside_group.then(|| ADD_DATABASE_REMEDY.to_owned()),
            cannot_commit: cannot_commit(status.role, sample.data),
            status,
            has_diverged: primary.is_some_and(|primary| has_diverged(&replica, &primary)),
            blocked_log_truncation: blocked_log_truncation(sample.data),
            ..ServerReport::default()
        })
    }

    /// Also explains results that no database can read, so it is asked last.
    fn estimate_loss(&self, samples: &FailoverSamples<'_>, estimate: &mut DataLossEstimate) -> bool {
        samples.estimate_each_database(estimate);
        true
    }

    fn shrink(&self, data: &mut Value) {
        shrink::shrink(data);
    }
}

fn cannot_commit(role: ReplicationRole, data: &Value) -> Option<String> {
    if role == ReplicationRole::Standby {
        return Some("its replica is a secondary".to_owned());
    }

    let required = data["unmet_required_secondaries"].as_u64()?;
    Some(format!(
        "too few secondaries are synchronized; restore one, or lower REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT \
         from {required}"
    ))
}

/// Whether resuming data movement on a secondary would discard writes: a failover suspended one of its databases, whose
/// log extends past the primary's recovery fork point. Merged databases have no LSN to disprove that.
fn has_diverged(replica: &AvailabilityReplicaState, primary: &AvailabilityReplicaState) -> bool {
    replica.suspended().any(|copy| {
        let fork_point = primary.local(&copy.name).and_then(|original| original.fork_point);
        let is_past_fork = copy.hardened.zip(fork_point).is_some_and(|(hardened, fork_point)| hardened > fork_point);
        is_suspended_by_failover(copy) && (is_past_fork || replica.is_merged)
    })
}

fn is_suspended_by_failover(copy: &DatabaseReplicaRow) -> bool {
    copy.suspend_reason.as_deref().is_some_and(|reason| SUSPENDED_BY_FAILOVER.contains(&reason))
}

/// Returns the replication position: the log block of the last commit that a primary has written or a secondary has
/// redone.
fn position(copy: &DatabaseReplicaRow) -> Option<u64> {
    u64::try_from(copy.last_commit_lsn?.0 / RECORDS_PER_BLOCK).ok()
}

fn status(replica: &AvailabilityReplicaState, primary: Option<&AvailabilityReplicaState>) -> ReplicationStatus {
    let common = ReplicationStatus {
        objects: replica.local_copies().map(|copy| format!("database {}", copy.name)).collect(),
        positions: replica.local_copies().filter_map(|copy| Some((copy.name.clone(), position(copy)?))).collect(),
        ..ReplicationStatus::default()
    };
    if replica.role.as_deref() == Some("PRIMARY") {
        let warning = join_names(replica.unjoined())
            .map(|names| format!("databases unavailable because they are not joined on the primary: {names}"));
        return ReplicationStatus { role: ReplicationRole::Primary, warnings: warning.into_iter().collect(), ..common };
    }
    let (state, reason) = secondary_state(replica, primary);
    // Commits are synchronous only if both replicas are configured so.
    let mode = replica.is_asynchronous.map(|is_asynchronous| {
        if is_asynchronous || primary.and_then(|primary| primary.is_asynchronous) == Some(true) {
            ReplicationMode::Asynchronous
        } else {
            ReplicationMode::Synchronous
        }
    });
    // To compute the lag, use what the primary reports about this secondary's databases. That way, the primary's and
    // the secondary's commit times were measured at the same moment.
    let remote_copies =
        || primary.iter().flat_map(|primary| &primary.rows).filter(|copy| copy.replica == replica.replica);
    let last_commit_ms = |copy: &DatabaseReplicaRow| parse_timestamp_ms(copy.last_commit.as_deref()?);
    let lag_of = |copy: &DatabaseReplicaRow| {
        let behind_ms = last_commit_ms(primary?.local(&copy.name)?)? - last_commit_ms(copy)?;
        Some(TimeSpan(if copy.send_queue_kb? < BACKLOG_MIN_KB { 0 } else { u64::try_from(behind_ms).unwrap_or(0) }))
    };
    ReplicationStatus {
        // SQL Server reports a secondary as RESOLVING after its primary has failed. It still counts as a standby.
        role: ReplicationRole::Standby,
        upstream: primary.and_then(|primary| primary.replica.clone()),
        state,
        reason,
        mode,
        lag: remote_copies().filter_map(lag_of).max(),
        lag_bytes: remote_copies().filter_map(|copy| copy.send_queue_kb).map(|kb| kb.saturating_mul(1024)).max(),
        not_replicated: replica.unjoined().map(|copy| format!("database {}", copy.name)).collect(),
        ..common
    }
}

/// Names the databases whose transaction log the primary cannot truncate, and the replicas that cause it.
fn blocked_log_truncation(data: &Value) -> Option<String> {
    const NAMED_MAX: usize = 4;
    let names = |key: &str| {
        let names = data["log_truncation_blocked"][key].as_array()?;
        Some(join_truncated(names.iter().filter_map(Value::as_str), NAMED_MAX))
    };
    Some(format!("data movement of {} to {} is suspended or disconnected", names("databases")?, names("replicas")?))
}

fn secondary_state(
    replica: &AvailabilityReplicaState,
    primary: Option<&AvailabilityReplicaState>,
) -> (ReplicationState, String) {
    for copy in replica.local_copies() {
        if let FailoverTargetEligibility::Unfit(state) = copy.eligibility() {
            return (ReplicationState::Broken, format!("database {} is {state}", copy.name));
        }
    }
    if let Some(names) = join_names(replica.unjoined()) {
        return (ReplicationState::Broken, format!("databases not joined to the availability group: {names}"));
    }
    if let Some(names) = join_names(replica.suspended()) {
        let consequence = if primary.is_some_and(|primary| has_diverged(replica, primary)) {
            "resuming it discards writes that the primary lacks"
        } else {
            "the primary cannot truncate its log"
        };
        return (ReplicationState::Paused, format!("data movement is suspended for {names}, and {consequence}"));
    }
    if let Some(names) = primary.and_then(|primary| join_names(primary.suspended())) {
        return (ReplicationState::Paused, format!("data movement is suspended on the primary for {names}"));
    }
    if replica.connected == Some(false) || replica.role.as_deref() != Some("SECONDARY") {
        return (ReplicationState::Disconnected, "the replica is not connected to the primary".to_owned());
    }
    match replica.local_copies().find(|copy| !matches!(copy.state.as_deref(), Some("SYNCHRONIZED" | "SYNCHRONIZING"))) {
        Some(copy) => (ReplicationState::Disconnected, format!("database {} is not synchronizing", copy.name)),
        None => (ReplicationState::Replicating, String::new()),
    }
}

/// The databases' names as a list, or `None` if there are none.
fn join_names<'a>(copies: impl Iterator<Item = &'a DatabaseReplicaRow>) -> Option<String> {
    const NAMED_MAX: usize = 10;
    Some(join_truncated(copies.map(|copy| &copy.name), NAMED_MAX)).filter(|names| !names.is_empty())
}
