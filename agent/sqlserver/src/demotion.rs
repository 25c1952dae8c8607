//! Demotes a reachable primary in an availability group that has no cluster manager (CLUSTER_TYPE = NONE).
//!
//! The steps follow Microsoft's documentation on read-scale groups. First, REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT
//! is raised, so that the next primary has every commit. Then the old primary is taken offline. If the demotion fails,
//! the setting is reverted.
//!
//! The old primary becomes a secondary only after the failover, because SQL Server 2019 refuses SET (ROLE = SECONDARY)
//! on a primary with error 41104.

use std::time::Duration;

use baton_agent_host::{
    action::{ActionContext, ActionFailure},
    system::deadline::DeadlineAndCancellation,
};
use tokio::time::Instant;

use super::{
    commits::required_secondaries_clause,
    decide::{decide_forced_failover, demotable_primary},
    replica_sessions::AvailabilityGroupSessions,
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, alter_group_sql, classify_result, send,
        unconfirmed_role_failure, wait_for_next_poll,
    },
    state::{AvailabilityGroupClusterType, AvailabilityGroupState, AvailabilityReplicaRole},
};
use crate::client::{SqlServerConnectionTarget, SqlServerError, SqlServerSession};

const OFFLINE: &str = "OFFLINE";
/// Timeout for a cleanup statement whose failure does not affect the new primary. Such a statement is sent even if the
/// task was cancelled.
const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for offline replicas to rejoin as secondaries after a failover. The wait is short, because the new
/// primary is already online and its users are waiting.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Demotes the primary named `old`. On success, that replica is offline, a secondary or unreachable. Returns whether
/// REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT was already above 0 before the demotion.
pub async fn demote(
    group: &str,
    old: &str,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<bool, ActionFailure> {
    let state = sessions.read_state().await?;
    let target = sessions.target_of(&state, old).cloned();
    let already_required = state.replica(old).and_then(|primary| primary.required_secondaries).unwrap_or(0) > 0;
    let Some(target) = target else { return Ok(already_required) };
    let demoted = take_primary_offline(group, old, &target, sessions, context).await;
    if demoted.is_err() && !already_required {
        // The demotion failed, so reset the required number of synchronized secondaries to 0. Otherwise commits on the
        // primary would block on a lagging secondary.
        if let Err(error) = send_best_effort(&target, &alter_group_sql(group, &required_secondaries_clause(0))).await {
            context
                .output()
                .line(format!("cannot reset REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT to 0 on {old}: {error}"));
        }
    }
    demoted.map(|()| already_required)
}

async fn send_best_effort(target: &SqlServerConnectionTarget, sql: &str) -> Result<(), SqlServerError> {
    let limits = DeadlineAndCancellation::detached(BEST_EFFORT_TIMEOUT);
    SqlServerSession::open(target, &limits).await?.batch(sql).await
}

/// Makes offline replicas secondaries of the new primary. SQL Server does not do this by itself when there is no
/// cluster manager. A replica that does not rejoin before the timeout is left as it is.
pub async fn rejoin_offline_replicas(group: &str, sessions: &mut AvailabilityGroupSessions, context: &ActionContext) {
    let statement = alter_group_sql(group, "SET (ROLE = SECONDARY)");
    let end = Instant::now() + REJOIN_TIMEOUT;
    let mut sent_statements = StatementResendThrottle::default();
    loop {
        let state = sessions.read_state_unchecked().await;
        let resolving = resolving_replicas(&state);
        for name in &resolving {
            let Some(target) = sessions.target_of(&state, name).filter(|_| sent_statements.try_send(name)) else {
                continue;
            };
            context.output().line(format!("{target}: {statement}"));
            if let Err(error) = send_best_effort(target, &statement).await {
                context.output().line(error.to_string());
            }
        }
        if resolving.is_empty() || Instant::now() >= end || !wait_for_next_poll(context).await {
            return;
        }
    }
}

fn resolving_replicas(state: &AvailabilityGroupState) -> Vec<String> {
    if state.primary().is_none_or(|primary| primary.cluster != AvailabilityGroupClusterType::None) {
        return Vec::new();
    }
    state
        .reporting_replicas()
        .filter(|replica| replica.role == AvailabilityReplicaRole::Resolving)
        .map(|replica| replica.name.clone())
        .collect()
}

async fn take_primary_offline(
    group: &str,
    old: &str,
    target: &SqlServerConnectionTarget,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let mut sent_statements = StatementResendThrottle::default();
    // Track whether the OFFLINE statement was sent and accepted. The RESOLVING role does not prove that the primary is
    // offline: a restarting instance also reports that role, and then becomes primary again.
    let (mut sent, mut accepted) = (false, false);
    loop {
        let state = sessions.read_state().await?;
        let Some(primary) = state.replica(old).filter(|replica| replica.role != AvailabilityReplicaRole::Secondary)
        else {
            return Ok(());
        };
        let is_primary = primary.role == AvailabilityReplicaRole::Primary;
        if accepted && !is_primary {
            return Ok(());
        }
        if is_primary && demotable_primary(&state).is_none() {
            // The failover target has fallen behind, so the primary can no longer be demoted safely. Call
            // `decide_forced_failover` only to get the error that explains why.
            decide_forced_failover(&state)?;
        } else if is_primary || sent {
            let is_safe = !is_primary || primary.required_secondaries.is_some_and(|required| required > 0);
            let clause = if is_safe { OFFLINE.to_owned() } else { required_secondaries_clause(1) };
            if sent_statements.try_send(&clause) {
                sent |= is_safe;
                match classify_result(&send(target, &alter_group_sql(group, &clause), context).await) {
                    SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {
                        accepted |= is_safe
                    }
                    SqlServerStatementOutcome::Uncertain(fault) => context.progress(&fault.message, None),
                    SqlServerStatementOutcome::Refused(fault) => return Err(fault.into()),
                }
            }
        }
        context.progress(format!("demoting {old} ({})", state.summary()), None);
        if !wait_for_next_poll(context).await {
            let message =
                format!("availability group {group}: could not confirm that {old} was demoted ({})", state.summary());
            return Err(unconfirmed_role_failure(message));
        }
    }
}
