//! Sends SQL statements that change an availability group. Each statement uses a new session, and may run until the
//! task times out.
//!
//! Such a statement may return before it takes effect, never return, or report an error although it worked. Callers
//! therefore always read the availability group's state afterwards. Only the modules `force_failover` and
//! `clusterless` may send a forced failover.

use std::{collections::BTreeMap, time::Duration};

use baton_agent_host::action::{ActionContext, ActionFailure};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use crate::client::{
    SqlServerConnectionTarget, SqlServerError, SqlServerSession,
    number::{self, SqlServerErrorClass},
    text::name,
};

/// Interval between polls of the group's state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Builds the statement `ALTER AVAILABILITY GROUP [group] clause`.
pub fn alter_group_sql(group: &str, clause: &str) -> String {
    format!("ALTER AVAILABILITY GROUP {} {clause};", name(group))
}

/// Builds the statement `ALTER DATABASE [database] SET HADR clause`, which must be sent alone in its batch.
pub fn set_hadr_sql(database: &str, clause: &str) -> String {
    format!("ALTER DATABASE {} SET HADR {clause};", name(database))
}

/// Sends one batch in master, on a new session.
pub async fn send(
    target: &SqlServerConnectionTarget,
    sql: &str,
    context: &ActionContext,
) -> Result<(), SqlServerError> {
    context.output().line(format!("{target}: {sql}"));
    let answer = async {
        let mut session = SqlServerSession::open(target, context.limits()).await?;
        session.batch(sql).await
    };
    let answer = answer.await;
    match &answer {
        Ok(()) => context.output().line(format!("{target}: accepted")),
        Err(error) => context.output().line(format!("{target}: {error}")),
    }
    answer
}

/// Whether a statement that changes an availability group took effect, as far as SQL Server's response shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SqlServerStatementOutcome {
    /// The statement was accepted; wait for its effect.
    Accepted,
    /// The requested change is in progress or already complete, so the statement is not resent.
    AlreadyUnderway,
    /// The statement may have taken effect. It may be sent again only once the state shows that it had none.
    Uncertain(Fault),
    /// The change did not happen, and retrying does not help.
    Refused(Fault),
}

/// Classifies a statement's result. Two SQL Server errors are not failures: 41122 means that the requested state is
/// already reached, and 41113 that the change is in progress.
pub fn classify_result(result: &Result<(), SqlServerError>) -> SqlServerStatementOutcome {
    let error = match result {
        Ok(()) => return SqlServerStatementOutcome::Accepted,
        Err(error) => error,
    };
    match (error.number(), error.class()) {
        (Some(41113), _) | (_, SqlServerErrorClass::Information) => SqlServerStatementOutcome::AlreadyUnderway,
        (Some(47104), _) => SqlServerStatementOutcome::Refused(pacemaker_managed_error(error)),
        (_, SqlServerErrorClass::Retry | SqlServerErrorClass::Ended) => {
            SqlServerStatementOutcome::Uncertain(error.into())
        }
        _ if error.is_uncertain() => SqlServerStatementOutcome::Uncertain(error.into()),
        (Some(number), _) if number::class(number) == SqlServerErrorClass::Unlisted => {
            SqlServerStatementOutcome::Uncertain(error.into())
        }
        _ => SqlServerStatementOutcome::Refused(error.into()),
    }
}

/// Counts how many times in a row a statement failed with a SQL Server error number that Baton does not know. Such an
/// error may be permanent, so retries are limited.
#[derive(Debug, Default)]
pub struct UnclassifiedSqlErrorCounter(u32);

impl UnclassifiedSqlErrorCounter {
    /// Maximum number of attempts for a statement that keeps failing with an unclassified error number.
    const MAX: u32 = 3;

    pub fn record(&mut self, result: &Result<(), SqlServerError>) {
        let number = result.as_ref().err().and_then(SqlServerError::number);
        self.0 = if number.is_some_and(|number| number::class(number) == SqlServerErrorClass::Unlisted) {
            self.0 + 1
        } else {
            0
        };
    }

    /// Whether the statement has failed too often to retry. Further retries would only delay the operator.
    pub fn is_exhausted(&self) -> bool {
        self.0 >= Self::MAX
    }
}

fn pacemaker_managed_error(error: &SqlServerError) -> Fault {
    Fault::new(
        btn::AG_UNDER_PACEMAKER,
        format!("{error}: the availability group is managed by Pacemaker"),
        "Make the change with Pacemaker's tools (pcs), then retry. The action checks the state first.",
    )
}

/// Minimum delay before resending a statement that was accepted but has shown no effect.
const RESEND_DELAY: Duration = Duration::from_secs(3);

/// Records when each SQL statement was last sent, so that it is not resent too soon.
#[derive(Debug, Default)]
pub struct StatementResendThrottle(BTreeMap<String, Instant>);

impl StatementResendThrottle {
    /// Whether the statement may be sent now. If so, it is recorded as sent.
    pub fn try_send(&mut self, clause: &str) -> bool {
        let now = Instant::now();
        if self.0.get(clause).is_some_and(|at| now.duration_since(*at) < RESEND_DELAY) {
            return false;
        }
        self.0.insert(clause.to_owned(), now);
        true
    }
}

/// Sleeps until the next poll; returns false if the task is cancelled or times out first.
pub async fn wait_for_next_poll(context: &ActionContext) -> bool {
    context.sleep(POLL_INTERVAL).await
}

/// Formats an instance's most recent error as a suffix for a message.
pub fn format_last_error(last: Option<Fault>) -> String {
    last.map(|fault| format!(" Last error from the instance: {}", fault.message)).unwrap_or_default()
}

/// The failure of a step that ended before the replicas' state showed the effect of its statements.
pub fn unconfirmed_state_failure(message: String) -> ActionFailure {
    let remedy =
        "Check the replica state with mssql.ag.role. \"baton retry\" also checks the state before it repeats the step.";
    ActionFailure::UnknownOutcome(Fault::new(btn::AG_EFFECT_UNCONFIRMED, message, remedy))
}

/// Like [`unconfirmed_state_failure`], for the statements before and after a forced failover.
pub fn unconfirmed_role_failure(message: String) -> ActionFailure {
    let remedy =
        "Check the replica roles with mssql.ag.role. \"baton retry\" also checks them before it repeats the step.";
    ActionFailure::UnknownOutcome(Fault::new(btn::AG_EFFECT_UNCONFIRMED, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{SqlServerErrorMessage, SqlServerSessionLabel};

    fn refused(number: u32) -> Result<(), SqlServerError> {
        let session_label =
            SqlServerSessionLabel { target: "SQL2 at 10.0.0.2:1433".to_owned(), login: "baton".to_owned() };
        Err(SqlServerError::Statement {
            who: session_label,
            server_error: SqlServerErrorMessage { number, state: 1, level: 16, message: "no".to_owned() },
        })
    }

    #[test]
    fn only_transient_sql_server_errors_are_retried() {
        for number in [41122, 41113, 41185] {
            assert_eq!(classify_result(&refused(number)), SqlServerStatementOutcome::AlreadyUnderway, "{number}");
        }
        for number in [41131, 41149, 41104, 35256, 41138, 41190, 41123, 50000] {
            assert!(matches!(classify_result(&refused(number)), SqlServerStatementOutcome::Uncertain(_)), "{number}");
        }
        for number in [41142, 41140, 15151, 47122, 41125, 41134, 35208, 41160, 41146, 41161, 41162] {
            assert!(matches!(classify_result(&refused(number)), SqlServerStatementOutcome::Refused(_)), "{number}");
        }
        for (number, code) in [(47104, "BTN-0641"), (41105, "BTN-0610")] {
            assert!(
                matches!(classify_result(&refused(number)), SqlServerStatementOutcome::Refused(fault) if fault.code == code),
                "{number}"
            );
        }
    }

    #[test]
    fn unclassified_sql_server_error_fails_after_three_attempts() {
        let after = |numbers: &[u32]| {
            let mut unknown = UnclassifiedSqlErrorCounter::default();
            numbers.iter().for_each(|number| unknown.record(&refused(*number)));
            unknown.is_exhausted()
        };
        assert!(after(&[50000, 50000, 50000]) && !after(&[50000, 50000]));
        assert!(!after(&[50000, 50000, 41131, 50000]) && !after(&[41131; 20]), "a known transient error");
    }

    #[test]
    fn availability_group_name_is_escaped_in_sql() {
        assert_eq!(alter_group_sql("po]m", "FAILOVER"), "ALTER AVAILABILITY GROUP [po]]m] FAILOVER;");
    }
}
