//! Sends a failover statement and monitors it until all replicas show the new roles. Planned and forced failover differ
//! only in the statement and its preconditions.
//!
//! Success is judged by the replicas' states, read during and after the statement. The statement's own result only
//! determines whether it may be resent.

use std::time::Duration;

use baton_agent_host::action::{ActionContext, ActionFailure};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{
    decide::{
        AvailabilityGroupFailoverStatus, FailoverSourceAndTarget, FailoverStatementOutcome, state_after_statement,
    },
    replica_sessions::AvailabilityGroupSessions,
    send::{
        SqlServerStatementOutcome, UnclassifiedSqlErrorCounter, alter_group_sql, classify_result, format_last_error,
        send, wait_for_next_poll,
    },
    state::AvailabilityGroupState,
};

/// How long to wait for any replica's state to change after a failover statement returned an ambiguous result. After
/// that, the statement is considered to have had no effect.
const NO_EFFECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for any replica's state to change after SQL Server accepted a failover statement. If nothing
/// changes in that time, the instance is assumed to have gone down before it carried out the failover.
const LOST_STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A planned or forced failover of an availability group: the SQL statement to send, and the check that allows it.
pub struct ReplicaRoleChange<'a> {
    pub group: &'a str,
    pub start: FailoverSourceAndTarget,
    /// The SQL keyword of the statement: `FAILOVER`, or the keyword for a forced failover.
    pub keyword: &'static str,
    /// Decides whether the statement may be sent. Called again before every resend.
    pub decide: fn(&AvailabilityGroupState) -> Result<AvailabilityGroupFailoverStatus, Fault>,
}

enum ObservedFailoverState {
    Complete(AvailabilityGroupState, String),
    Unchanged,
}

impl ReplicaRoleChange<'_> {
    /// Sends the failover statement, and waits until all replicas report the target as primary. The statement is resent
    /// only if it definitely had no effect.
    pub async fn run(
        &self,
        sessions: &mut AvailabilityGroupSessions,
        context: &ActionContext,
    ) -> Result<(AvailabilityGroupState, String), ActionFailure> {
        let target = sessions.action_target().clone();
        let sql = alter_group_sql(self.group, self.keyword);
        let mut last_note = String::new();
        let mut unlisted_errors = UnclassifiedSqlErrorCounter::default();
        loop {
            let mut sending = Box::pin(send(&target, &sql, context));
            let mut outcome: Option<SqlServerStatementOutcome> = None;
            let mut unchanged_since: Option<Instant> = None;
            loop {
                // Poll the replicas while the statement runs instead of waiting for it to return, because one replica
                // may be slow.
                let polling = async {
                    wait_for_next_poll(context).await;
                    self.poll_state(sessions, context, &mut last_note).await
                };
                let mut polling = Box::pin(polling);
                let observation = loop {
                    tokio::select! {
                        biased;
                        result = &mut sending, if outcome.is_none() => {
                            unlisted_errors.record(&result);
                            outcome = Some(classify_result(&result));
                            unchanged_since = None;
                        }
                        observation = &mut polling => break Some(observation),
                        () = context.cancelled() => break None,
                    }
                };
                drop(polling);
                let Some(observation) = observation else { return Err(self.unconfirmed_failure(&last_note, outcome)) };
                match observation {
                    Some(ObservedFailoverState::Complete(state, note)) => return Ok((state, note)),
                    Some(ObservedFailoverState::Unchanged) => match &outcome {
                        // The statement was refused and nothing has changed, so the failure is certain.
                        Some(SqlServerStatementOutcome::Refused(fault)) => {
                            return Err(ActionFailure::Failed(fault.clone()));
                        }
                        Some(
                            answer @ (SqlServerStatementOutcome::Uncertain(_) | SqlServerStatementOutcome::Accepted),
                        ) => {
                            let (timeout, detail) = match answer {
                                SqlServerStatementOutcome::Uncertain(fault) => {
                                    (NO_EFFECT_TIMEOUT, fault.message.as_str())
                                }
                                _ => (LOST_STATEMENT_TIMEOUT, "the statement was accepted but had no effect"),
                            };
                            if unchanged_since.get_or_insert_with(Instant::now).elapsed() > timeout {
                                unchanged_since = None;
                                if let (SqlServerStatementOutcome::Uncertain(fault), true) =
                                    (answer, unlisted_errors.is_exhausted())
                                {
                                    return Err(ActionFailure::Failed(fault.clone()));
                                }
                                match (self.decide)(&sessions.read_state().await?)? {
                                    AvailabilityGroupFailoverStatus::Ready(_) => {
                                        context.progress(
                                            format!(
                                                "{detail}; the roles are unchanged, so the statement is sent again"
                                            ),
                                            None,
                                        );
                                        break;
                                    }
                                    AvailabilityGroupFailoverStatus::Behind(fault)
                                    | AvailabilityGroupFailoverStatus::NotReady(fault) => {
                                        context.progress(fault.message, None)
                                    }
                                    AvailabilityGroupFailoverStatus::Complete(_)
                                    | AvailabilityGroupFailoverStatus::InProgress(_) => {}
                                }
                            }
                        }
                        Some(SqlServerStatementOutcome::AlreadyUnderway) | None => {}
                    },
                    None => unchanged_since = None,
                }
            }
        }
    }

    /// Monitors a failover started by an operator or an earlier agent process. Returns `None` if none is in progress.
    pub async fn watch(
        &self,
        sessions: &mut AvailabilityGroupSessions,
        context: &ActionContext,
    ) -> Result<Option<(AvailabilityGroupState, String)>, ActionFailure> {
        let mut last_note = String::new();
        let mut unchanged_since: Option<Instant> = None;
        loop {
            let observation = tokio::select! {
                observation = self.poll_state(sessions, context, &mut last_note) => observation,
                () = context.cancelled() => return Err(self.unconfirmed_failure(&last_note, None)),
            };
            match observation {
                Some(ObservedFailoverState::Complete(state, note)) => return Ok(Some((state, note))),
                Some(ObservedFailoverState::Unchanged)
                    if unchanged_since.get_or_insert_with(Instant::now).elapsed() > NO_EFFECT_TIMEOUT =>
                {
                    return Ok(None);
                }
                Some(ObservedFailoverState::Unchanged) => {}
                None => unchanged_since = None,
            }
            if !wait_for_next_poll(context).await {
                return Err(self.unconfirmed_failure(&last_note, None));
            }
        }
    }

    async fn poll_state(
        &self,
        sessions: &mut AvailabilityGroupSessions,
        context: &ActionContext,
        last_note: &mut String,
    ) -> Option<ObservedFailoverState> {
        let state = sessions.read_state_unchecked().await;
        let old = self.start.from.as_deref();
        match state_after_statement(&state, &self.start.target, old) {
            FailoverStatementOutcome::Complete(note) => Some(ObservedFailoverState::Complete(state, note)),
            FailoverStatementOutcome::Unchanged(note) => {
                *last_note = note;
                Some(ObservedFailoverState::Unchanged)
            }
            FailoverStatementOutcome::InProgress(note) => {
                if *last_note != note {
                    context.progress(&note, None);
                    *last_note = note;
                }
                None
            }
        }
    }

    /// Builds the error for a task that was cancelled or timed out before all replicas showed the new primary. The
    /// outcome is unknown, and the message includes the last observed state.
    fn unconfirmed_failure(&self, last: &str, outcome: Option<SqlServerStatementOutcome>) -> ActionFailure {
        let detail = format_last_error(match outcome {
            Some(SqlServerStatementOutcome::Uncertain(fault) | SqlServerStatementOutcome::Refused(fault)) => {
                Some(fault)
            }
            Some(SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway) | None => None,
        });
        let message = format!(
            "availability group {}: could not confirm on all replicas that {} is primary before the step timed out or was \
             cancelled: {last}.{detail}",
            self.group, self.start.target,
        );
        ActionFailure::UnknownOutcome(Fault::new(
            btn::AG_FAILOVER_UNCONFIRMED,
            message,
            "Check the replica roles with mssql.ag.role. \"baton retry\" checks them first and does not \
             repeat a completed failover.",
        ))
    }
}
