//! Handles commits that block on unavailable synchronous secondaries. REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT can
//! cause this after a forced failover to the last surviving replica, or a planned one that suspends the old primary: the
//! primary and its databases are ONLINE, but no write ever completes.

use std::time::Duration;

use baton_agent_host::action::{ActionContext, ActionFailure};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{
    decide::blocking_requirement,
    replica_sessions::AvailabilityGroupSessions,
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, alter_group_sql, classify_result, format_last_error, send,
        set_hadr_sql, unconfirmed_role_failure, wait_for_next_poll,
    },
    state::{AvailabilityGroupState, AvailabilityReplicaState},
};

/// How long to wait for the old primary to synchronize. It has every commit, so it needs only seconds.
const RESYNCHRONIZATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Builds the clause that requires this many synchronized secondaries to commit.
pub fn required_secondaries_clause(secondaries: i64) -> String {
    format!("SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = {secondaries})")
}

/// Resumes data movement to the old primary of a planned failover if commits are blocked, and returns the last state.
///
/// Other suspended replicas are left alone, because they may have writes that resuming would discard. Commits that stay
/// blocked are not an error here: the role has moved, and an undo would need the replica that does not synchronize.
pub async fn resume_old_primary_if_required(
    old_primary: &str,
    mut state: AvailabilityGroupState,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<AvailabilityGroupState, Fault> {
    let deadline = Instant::now() + RESYNCHRONIZATION_TIMEOUT;
    let mut throttle = StatementResendThrottle::default();
    while state.primary().and_then(blocking_requirement).is_some() {
        let statements = state.replica(old_primary).map(resume_statements).unwrap_or_default();
        let target = sessions.target_of(&state, old_primary).cloned();
        for statement in &statements {
            if let Some(target) = &target
                && throttle.try_send(statement)
                && let Err(error) = send(target, statement, context).await
            {
                context.output().line(format!("{target}: {error}"));
            }
        }

        if Instant::now() >= deadline || !wait_for_next_poll(context).await {
            break;
        }
        state = sessions.read_state().await?;
    }
    Ok(state)
}

fn resume_statements(replica: &AvailabilityReplicaState) -> Vec<String> {
    let suspended = replica.local_databases().filter(|copy| copy.is_suspended());
    suspended.map(|copy| set_hadr_sql(&copy.database, "RESUME")).collect()
}

/// Unblocks commits by setting the required number of synchronized secondaries to 0. Returns the previous value.
pub async fn unblock_commits(
    group: &str,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<Option<i64>, ActionFailure> {
    let statement = alter_group_sql(group, &required_secondaries_clause(0));
    let (mut before, mut sent) = (None, StatementResendThrottle::default());
    let mut last: Option<Fault> = None;
    loop {
        let state = sessions.read_state().await?;
        let required = state.primary().map(blocking_requirement);
        match required {
            Some(None) => return Ok(before),
            Some(Some(required)) => {
                before = before.or(Some(required));
                if let Some(primary) = sessions.primary_target(&state).filter(|_| sent.try_send(&statement)) {
                    match classify_result(&send(&primary, &statement, context).await) {
                        SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {}
                        SqlServerStatementOutcome::Uncertain(fault) => last = Some(fault),
                        SqlServerStatementOutcome::Refused(fault) => return Err(fault.into()),
                    }
                }
            }
            // No replica is reported as primary, because the primary is restarting or has moved. Keep polling until the
            // step times out.
            None => {}
        }
        if !wait_for_next_poll(context).await {
            let last_error = format_last_error(last);
            let message = format!(
                "availability group {group}: commits are still blocked waiting for unavailable secondaries \
                 ({}).{last_error}",
                state.summary()
            );
            return Err(unconfirmed_role_failure(message));
        }
    }
}
