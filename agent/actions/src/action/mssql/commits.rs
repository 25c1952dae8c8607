//! Handles commits that block on unavailable synchronous secondaries. REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT can
//! cause this after a forced failover to the last surviving replica: the primary and its databases are ONLINE, but no
//! write ever completes.

use baton_model::outcome::Fault;

use super::{
    decide::blocking_requirement,
    replica_sessions::AvailabilityGroupSessions,
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, alter_group_sql, classify_result, format_last_error, send,
        unconfirmed_role_failure, wait_for_next_poll,
    },
};
use crate::action::{ActionContext, ActionFailure};

/// Builds the clause that requires this many synchronized secondaries to commit.
pub fn required_secondaries_clause(secondaries: i64) -> String {
    format!("SET (REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT = {secondaries})")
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
