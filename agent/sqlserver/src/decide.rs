//! Decides whether an availability group operation may proceed, based on the state that the replicas report. These
//! functions do no I/O, so they can be covered by table-driven tests.
//!
//! An unreachable replica is never assumed to be in the expected state, and a successful SQL statement is never taken
//! as proof of its effect. The rules come from Microsoft's documentation on planned and forced manual failover.

use baton_model::outcome::Fault;

use super::state::{
    AvailabilityGroupClusterType, AvailabilityGroupState, AvailabilityReplicaRole, AvailabilityReplicaState,
    DatabaseReplicaState, DatabaseSynchronizationState, ReplicaAvailabilityMode, ReplicaOperationalState,
    ReplicaStateQueryResult, same_name,
};

mod lag;
mod suspension;

pub use lag::{RESTORE_REMEDY, ReplicaSynchronizationProgress, catch_up_positions, check_synchronization};
pub use suspension::{LogDiscardedOnResume, SuspendedDatabase, has_diverged, select_databases, suspended_databases};

/// Detects split brain: if two instances report PRIMARY, no statement may be sent to either.
pub fn check_no_split_brain(state: &AvailabilityGroupState) -> Result<(), Fault> {
    let primaries = state.primaries();
    if primaries.len() < 2 {
        return Ok(());
    }
    let names = primaries.iter().map(|replica| replica.name.as_str()).collect::<Vec<_>>().join(" and ");
    let message = format!(
        "availability group {}: split brain: {names} both report the PRIMARY role ({}); no statement was sent",
        state.group,
        state.summary()
    );
    Err(Fault::new(
        btn::AG_SPLIT_BRAIN,
        message,
        "Keep clients away from the replica that should not be primary. Save the data written to it since \
         the split, because demoting it discards that data. Then run the group's rejoin runbook, or demote it manually. For cluster types NONE \
         and EXTERNAL, run ALTER AVAILABILITY GROUP … SET (ROLE = SECONDARY). If that is refused, run ALTER \
         AVAILABILITY GROUP … OFFLINE first.",
    ))
}

/// Returns the state of the replica that the action targets. Fails if its instance is unreachable or has no replica of
/// the availability group.
pub fn target_replica(state: &AvailabilityGroupState) -> Result<&AvailabilityReplicaState, Fault> {
    match state.reports.first() {
        Some((_, ReplicaStateQueryResult::Reported(replica))) => Ok(replica),
        Some((name, ReplicaStateQueryResult::Absent)) => {
            let message = format!(
                "SQL Server instance {name} has no replica of availability group {}, or the login lacks \
                 permission to see it",
                state.group
            );
            Err(Fault::new(
                btn::AG_NOT_FOUND,
                message,
                "Correct the availability group name or the connection, or grant the login VIEW ANY \
                 DEFINITION and VIEW SERVER STATE.",
            ))
        }
        Some((_, ReplicaStateQueryResult::Unreachable(fault))) => Err(fault.clone()),
        None => Err(Fault::new(
            btn::AG_NOT_FOUND,
            format!("cannot read availability group {}: no SQL Server instance was specified", state.group),
            "",
        )),
    }
}

/// Returns the replica that reports the PRIMARY role. Configuration statements must be sent to that replica.
pub fn primary(state: &AvailabilityGroupState) -> Result<&AvailabilityReplicaState, Fault> {
    state.primary().ok_or_else(|| {
        let message = format!(
            "availability group {}: no reachable instance reports the PRIMARY role ({})",
            state.group,
            state.summary()
        );
        Fault::new(
            btn::AG_NO_PRIMARY,
            message,
            "List the instance of every replica in `replicas`. Use mssql.ag.role to see the role that each reports.",
        )
    })
}

/// Returns the names of the availability group's databases. An empty list is an error, because per-database checks
/// would pass without checking anything.
fn database_names<'a>(
    state: &AvailabilityGroupState,
    catalog: &'a AvailabilityReplicaState,
) -> Result<&'a [String], Fault> {
    if catalog.hidden_name_count > 0 {
        let message = format!(
            "instance {} does not report the database names for {} of the database replicas in availability \
             group {}",
            catalog.name, catalog.hidden_name_count, state.group
        );
        return Err(Fault::new(
            btn::AG_NOT_FOUND,
            message,
            "Grant the login VIEW ANY DATABASE. The names are also unavailable while the cluster has no quorum.",
        ));
    }
    if catalog.databases.is_empty() {
        let message = format!("availability group {} has no databases on {}", state.group, catalog.name);
        return Err(Fault::new(
            btn::AG_HAS_NO_DATABASES,
            message,
            "Find out why the databases were removed. Add one with mssql.ag.add.",
        ));
    }
    Ok(&catalog.databases)
}

/// Checks whether commits on this primary are blocked because a database has too few synchronized secondaries. If so,
/// returns the required number of secondaries.
pub fn blocking_requirement(primary: &AvailabilityReplicaState) -> Option<i64> {
    let required = primary.required_secondaries.filter(|required| *required > 0)?;
    let synchronized_count = |database: &String| {
        let of = primary.copies.iter().filter(|copy| !copy.local && same_name(&copy.database, database));
        of.filter(|copy| copy.synchronization == Some(DatabaseSynchronizationState::Synchronized)).count()
    };
    primary.databases.iter().any(|database| synchronized_count(database) < required as usize).then_some(required)
}

/// The old and new primary of a failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverSourceAndTarget {
    /// The name of the replica that is to become primary, as the availability group lists it.
    pub target: String,
    pub from: Option<String>,
}

/// How far an availability group failover has progressed, or why it cannot start yet.
#[derive(Debug, Clone, PartialEq)]
pub enum AvailabilityGroupFailoverStatus {
    /// The target is primary and its databases are online.
    Complete(String),
    /// A failover is in progress.
    InProgress(String),
    /// The failover statement may be sent now.
    Ready(FailoverSourceAndTarget),
    /// The target replica is lagging, but will catch up: the primary is still sending it the missing transaction log.
    Behind(Fault),
    /// The failover statement may not be sent yet. It may become possible later, or after another runbook step.
    NotReady(Fault),
}

/// Decides whether a planned failover, which must not lose data, can proceed.
pub fn decide_planned_failover(state: &AvailabilityGroupState) -> Result<AvailabilityGroupFailoverStatus, Fault> {
    check_no_split_brain(state)?;
    let target = target_replica(state)?;
    let is_clusterless = target.cluster == AvailabilityGroupClusterType::None;
    match (promotion_progress(state, target), blocking_requirement(target)) {
        // A failover that another host began may have left the setting raised.
        (Some(AvailabilityGroupFailoverStatus::Complete(_)), Some(required)) if is_clusterless => {
            let message = format!(
                "availability group {}: {} is primary, but its commits are blocked: fewer than {required} \
                 secondaries are synchronized ({})",
                state.group,
                target.name,
                state.summary()
            );
            return Ok(AvailabilityGroupFailoverStatus::Behind(Fault::new(
                btn::AG_CANNOT_COMMIT,
                message,
                "Make the other replicas secondaries with SET (ROLE = SECONDARY) and resume their data \
                 movement, or lower REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT. Then retry the step.",
            )));
        }
        (Some(progress), _) => return Ok(progress),
        (None, _) => {}
    }
    if target.cluster == AvailabilityGroupClusterType::External {
        return Err(pacemaker_managed_error(state));
    }
    if is_clusterless && state.primary().is_none() {
        let message = format!(
            "cannot fail over {} to {} without data loss: with CLUSTER_TYPE = NONE, only the primary knows \
             whether a secondary has every commit, and no primary is reachable ({})",
            state.group,
            target.name,
            state.summary()
        );
        return Err(Fault::new(
            btn::AG_NEEDS_PRIMARY,
            message,
            "Bring the primary back online, and list its instance in `replicas`. If that is not possible, \
             plan a forced failover: the plan shows the data that would be lost.",
        ));
    }
    if let Err(fault) = database_names(state, state.primary().unwrap_or(target)) {
        return Ok(AvailabilityGroupFailoverStatus::NotReady(fault));
    }
    let blockers = failover_blockers(state, target);
    if !blockers.is_empty() {
        let behind = blockers.iter().all(|reason| reason.is_transient);
        let reasons: Vec<String> = blockers.into_iter().map(|reason| reason.text).collect();
        let message =
            format!("cannot fail over {} to {} without data loss: {}", state.group, target.name, reasons.join("; "));
        let remedy = match state.primary() {
            Some(_) => {
                "Give the primary and the target AVAILABILITY_MODE = SYNCHRONOUS_COMMIT with ALTER AVAILABILITY \
                 GROUP … MODIFY REPLICA, resume suspended databases, and retry when they are synchronized."
            }
            None => {
                "Bring the primary back online. If that is not possible, plan a forced failover: the plan \
                 shows the data that would be lost."
            }
        };
        let fault = Fault::new(btn::AG_WOULD_LOSE_DATA, message, remedy);
        return Ok(if behind {
            AvailabilityGroupFailoverStatus::Behind(fault)
        } else {
            AvailabilityGroupFailoverStatus::NotReady(fault)
        });
    }
    Ok(AvailabilityGroupFailoverStatus::Ready(FailoverSourceAndTarget {
        target: target.name.clone(),
        from: state.primary().map(|primary| primary.name.clone()),
    }))
}

/// Builds the error that refuses to fail over a Pacemaker-managed availability group with a SQL statement.
///
/// Pacemaker shuts down any primary that it did not promote itself. The failover would therefore report success and
/// then cause an outage. Also, only Pacemaker knows whether a replica is up to date.
fn pacemaker_managed_error(state: &AvailabilityGroupState) -> Fault {
    let message = format!(
        "cannot fail over {}: it is managed by Pacemaker (CLUSTER_TYPE = EXTERNAL), which takes offline any \
         primary that it did not promote; no statement was sent ({})",
        state.group,
        state.summary()
    );
    Fault::new(
        btn::AG_UNDER_PACEMAKER,
        message,
        "Fail over with Pacemaker: run \"pcs resource move RESOURCE NODE --master\", and \"pcs resource \
         clear RESOURCE\" once the resource has moved. Then retry the step, which checks the roles first. \
         If the cluster tools do not respond, see Microsoft's documentation on operating availability \
         groups on Linux, and run \"pcs resource unmanage\" before you send any SQL statement.",
    )
}

/// Decides whether a forced failover, which may lose data, can proceed.
pub fn decide_forced_failover(state: &AvailabilityGroupState) -> Result<AvailabilityGroupFailoverStatus, Fault> {
    check_no_split_brain(state)?;
    let target = target_replica(state)?;
    if let Some(progress) = promotion_progress(state, target) {
        return Ok(progress);
    }
    if target.cluster == AvailabilityGroupClusterType::External {
        return Err(pacemaker_managed_error(state));
    }
    let planned_works =
        target.cluster != AvailabilityGroupClusterType::None && failover_blockers(state, target).is_empty();
    if let Some(primary) = state.primary() {
        return Err(primary_alive_error(state, target, &primary.name, planned_works));
    }
    if target.local_databases().next().is_none() && target.unjoined().next().is_some() {
        let message = format!(
            "cannot fail over {} to {}: none of the databases on that replica has joined the availability \
             group ({})",
            state.group,
            target.name,
            format_databases(target)
        );
        return Err(Fault::new(
            btn::AG_NOTHING_JOINED,
            message,
            "Choose another replica, or bring the primary back. Otherwise recover the databases outside the availability group, from backups or with RESTORE DATABASE … WITH RECOVERY.",
        ));
    }
    let broken: Vec<String> = target
        .local_databases()
        .filter(|copy| {
            matches!(
                copy.synchronization,
                Some(DatabaseSynchronizationState::Initializing | DatabaseSynchronizationState::Reverting)
            ) || copy.is_broken()
        })
        .map(DatabaseReplicaState::describe)
        .collect();
    if !broken.is_empty() {
        let message = format!(
            "cannot fail over {} to {}: some database replicas cannot become primary: {}",
            state.group,
            target.name,
            broken.join("; ")
        );
        return Err(Fault::new(
            btn::AG_TARGET_UNFIT,
            message,
            "Choose another replica. Or, to fail over without these databases, remove them from the \
             availability group on this replica (ALTER DATABASE … SET HADR OFF) and retry.",
        ));
    }
    if let Some((observer, name)) = connected_secondary(state, target) {
        // A secondary still reports a connection to the primary. Either the primary died so recently that the
        // connection has not timed out, or it is running and only this host cannot reach it.
        let planned_works = planned_works && same_name(&observer.name, &target.name);
        return Ok(AvailabilityGroupFailoverStatus::NotReady(primary_alive_error(
            state,
            observer,
            name,
            planned_works,
        )));
    }
    Ok(AvailabilityGroupFailoverStatus::Ready(FailoverSourceAndTarget { target: target.name.clone(), from: None }))
}

/// Returns the current primary if it can be demoted without losing data. That requires an availability group without a
/// cluster manager (CLUSTER_TYPE = NONE), and a failover target that has every acknowledged commit.
pub fn demotable_primary(state: &AvailabilityGroupState) -> Option<&AvailabilityReplicaState> {
    let target = target_replica(state).ok().filter(|own| {
        own.cluster == AvailabilityGroupClusterType::None && own.role == AvailabilityReplicaRole::Secondary
    })?;
    let primary = state.primary()?;
    (database_names(state, primary).is_ok() && failover_blockers(state, target).is_empty()).then_some(primary)
}

/// Finds a secondary that is still connected to its primary. Returns that secondary and the primary's name. The
/// connection shows that the primary is still running, even if this host cannot reach it.
fn connected_secondary<'a>(
    state: &'a AvailabilityGroupState,
    target: &AvailabilityReplicaState,
) -> Option<(&'a AvailabilityReplicaState, &'a str)> {
    state
        .reporting_replicas()
        .filter(|replica| replica.role == AvailabilityReplicaRole::Secondary && replica.connected == Some(true))
        .find_map(|replica| match replica.primary.as_deref().filter(|name| !same_name(name, &replica.name)) {
            Some(name) if same_name(name, &target.name) => None,
            Some(name) => Some((replica, name)),
            None => Some((replica, "its primary")),
        })
}

fn primary_alive_error(
    state: &AvailabilityGroupState,
    observer: &AvailabilityReplicaState,
    primary: &str,
    planned_works: bool,
) -> Fault {
    if planned_works {
        let message = format!(
            "availability group {}: a forced failover is not needed: {} is connected to {primary} and synchronized, so a \
             planned failover loses no data ({})",
            state.group,
            observer.name,
            state.summary()
        );
        return Fault::new(btn::AG_FORCE_NOT_NEEDED, message, "Use the planned failover runbook (mssql.ag.failover).");
    }
    let message = format!(
        "availability group {}: replica {primary} is still the primary according to {} ({}); a forced \
         failover would cause split brain",
        state.group,
        observer.name,
        state.summary()
    );
    Fault::new(
        btn::AG_OLD_PRIMARY_RUNNING,
        message,
        "Stop or isolate the old primary's instance first. If it is already down, retry after the session \
         timeout (10 s by default). With CLUSTER_TYPE = NONE, the old primary may keep running if the \
         target replica is synchronized; check that with mssql.ag.synchronized.",
    )
}

/// Returns the failover's progress if the target replica is already primary or is becoming primary.
fn promotion_progress(
    state: &AvailabilityGroupState,
    target: &AvailabilityReplicaState,
) -> Option<AvailabilityGroupFailoverStatus> {
    match target.role {
        AvailabilityReplicaRole::Primary => Some(match pending_databases(target).as_slice() {
            [] if target.operation.is_none_or(|operation| operation == ReplicaOperationalState::Online) => {
                AvailabilityGroupFailoverStatus::Complete(primary_summary(target))
            }
            closed => AvailabilityGroupFailoverStatus::InProgress(format!(
                "{} {}; {}",
                target.name,
                target.describe_role(),
                closed.join("; ")
            )),
        }),
        AvailabilityReplicaRole::Resolving if target.operation == Some(ReplicaOperationalState::PendingFailover) => {
            Some(AvailabilityGroupFailoverStatus::InProgress(format!(
                "{} {} ({})",
                target.name,
                target.describe_role(),
                state.summary()
            )))
        }
        AvailabilityReplicaRole::Resolving | AvailabilityReplicaRole::Secondary => None,
    }
}

fn format_databases(replica: &AvailabilityReplicaState) -> String {
    match replica.databases.as_slice() {
        [] => "no database".to_owned(),
        names => names.join(", "),
    }
}

/// Formats a summary of a primary replica: which databases are open, and which are unavailable because they have not
/// joined the availability group.
fn primary_summary(replica: &AvailabilityReplicaState) -> String {
    let open: Vec<&str> = replica.local_databases().map(|copy| copy.database.as_str()).collect();
    let open = if open.is_empty() { "no database".to_owned() } else { open.join(", ") };
    let mut summary = format!("{} is primary, with {open} open", replica.name);
    let unjoined: Vec<&str> = replica.unjoined().collect();
    if !unjoined.is_empty() {
        summary.push_str(&format!("; not joined, and so unavailable: {}", unjoined.join(", ")));
    }
    summary
}

/// Lists the databases that a new primary has not brought online yet. Databases that have not joined the availability
/// group are left out, because they will never come online.
fn pending_databases(replica: &AvailabilityReplicaState) -> Vec<String> {
    let unknown =
        (replica.hidden_name_count > 0).then(|| format!("{} databases without a name", replica.hidden_name_count));
    replica
        .local_databases()
        .filter(|copy| copy.state != Some("ONLINE"))
        .map(DatabaseReplicaState::describe)
        .chain(unknown)
        .collect()
}

/// A reason why failing over to a replica would lose data.
struct FailoverBlocker {
    text: String,
    /// Whether the problem will clear by itself, because the primary is up and is still sending the missing transaction
    /// log.
    is_transient: bool,
}

impl FailoverBlocker {
    fn permanent(text: String) -> Self {
        Self { text, is_transient: false }
    }
}

/// Returns the reasons why failing over to the target would lose data; empty if there are none.
fn failover_blockers(state: &AvailabilityGroupState, target: &AvailabilityReplicaState) -> Vec<FailoverBlocker> {
    let mut reasons = Vec::new();
    let primary = state.primary();
    // Read the configuration from the primary's catalog if possible, because the catalog of a disconnected secondary is
    // stale.
    let catalog = primary.unwrap_or(target);
    for name in primary.map(|primary| primary.name.as_str()).into_iter().chain([target.name.as_str()]) {
        match catalog.mode(name).and_then(|mode| mode.availability) {
            Some(ReplicaAvailabilityMode::Synchronous) | None => {}
            Some(other) => {
                reasons.push(FailoverBlocker::permanent(format!("{name} is in {} mode", other.description())))
            }
        }
    }
    for database in &catalog.databases {
        if let Some(reason) = database_blocker(primary, target, database) {
            reasons.push(reason);
        }
    }
    reasons
}

fn database_blocker(
    primary: Option<&AvailabilityReplicaState>,
    target: &AvailabilityReplicaState,
    database: &str,
) -> Option<FailoverBlocker> {
    let Some(copy) = target.local_database(database) else {
        return Some(FailoverBlocker::permanent(format!("{database} has not joined")));
    };
    let reported = primary.and_then(|primary| primary.database_on(&target.name, database));
    let reports = || [Some(copy), reported].into_iter().flatten();
    if let Some(stuck) = reports().find(|copy| copy.is_suspended() || copy.is_broken()) {
        return Some(FailoverBlocker::permanent(stuck.describe()));
    }
    match primary {
        Some(primary) => {
            let behind =
                reports().find(|copy| copy.synchronization != Some(DatabaseSynchronizationState::Synchronized));
            // Also check that the Windows failover cluster considers the database ready. The cluster learns of the
            // synchronization slightly after the replicas do, and until then SQL Server refuses a failover (error
            // 41142).
            let unready = || {
                let replica = primary.membership(&target.name, database)?;
                (target.cluster == AvailabilityGroupClusterType::Wsfc && replica.ready == Some(false))
                    .then(|| format!("{database} is not ready for a failover yet"))
            };
            behind
                .map(DatabaseReplicaState::describe)
                .or_else(unready)
                .map(|text| FailoverBlocker { text, is_transient: true })
        }
        // Without a primary, every database replica reports NOT SYNCHRONIZING, so that state says nothing. Check
        // instead whether the cluster recorded the database as ready for failover. If there is no record, let SQL
        // Server decide.
        None => match target.membership(&target.name, database).and_then(|replica| replica.ready) {
            Some(false) => Some(FailoverBlocker::permanent(format!(
                "{database} was not synchronized at the last contact with the primary"
            ))),
            Some(true) | None => None,
        },
    }
}

/// The state of an availability group failover after the failover statement was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailoverStatementOutcome {
    Complete(String),
    InProgress(String),
    /// The statement has had no visible effect.
    Unchanged(String),
}

/// Determines the effect of a failover statement. The failover is complete when `target` is the only primary, and the
/// old primary is a secondary or is unreachable.
pub fn state_after_statement(
    state: &AvailabilityGroupState,
    target: &str,
    old: Option<&str>,
) -> FailoverStatementOutcome {
    let summary = state.summary();
    let Some(replica) = state.replica(target) else { return FailoverStatementOutcome::InProgress(summary) };
    let before = old.and_then(|old| state.replica(old));
    match promotion_progress(state, replica) {
        Some(AvailabilityGroupFailoverStatus::Complete(note)) => {
            let other = state.primaries().into_iter().find(|candidate| !same_name(&candidate.name, target));
            match (other, before) {
                (Some(other), _) => {
                    FailoverStatementOutcome::InProgress(format!("{} also still reports PRIMARY", other.name))
                }
                (None, Some(before)) if before.role != AvailabilityReplicaRole::Secondary => {
                    FailoverStatementOutcome::InProgress(summary)
                }
                (None, _) => FailoverStatementOutcome::Complete(note),
            }
        }
        Some(AvailabilityGroupFailoverStatus::InProgress(reason))
            if replica.role == AvailabilityReplicaRole::Primary =>
        {
            FailoverStatementOutcome::InProgress(format!("{reason} ({summary})"))
        }
        Some(_) => FailoverStatementOutcome::InProgress(summary),
        None => match before {
            Some(before) if before.role != AvailabilityReplicaRole::Primary => {
                FailoverStatementOutcome::InProgress(summary)
            }
            _ => FailoverStatementOutcome::Unchanged(summary),
        },
    }
}

#[cfg(test)]
mod tests;
