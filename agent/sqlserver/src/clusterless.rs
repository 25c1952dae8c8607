//! Carries out a planned failover in an availability group without a cluster manager (CLUSTER_TYPE = NONE).
//!
//! [`plan`] decides what to do next. This module sends the statements, and saves the progress in the run's directory
//! before each statement that depends on it. A restarted agent, a retry or an undo continues from that file.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use baton_agent_host::{
    action::{ActionContext, ActionFailure},
    system::files::{read_json, write_json},
};
use baton_model::{digest::Digest, outcome::Fault};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::Instant;

use self::plan::{NextStep, PlannedStatement, TimeoutPolicy};
use super::{
    replica_sessions::AvailabilityGroupSessions,
    send::{SqlServerStatementOutcome, StatementResendThrottle, classify_result, send, wait_for_next_poll},
};

pub use self::plan::ClusterlessFailover;

pub mod plan;

/// How long a stage may take, from its start or its latest new statement. The group may have no primary meanwhile.
const STAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The file in which a run keeps an unfinished failover of one availability group.
pub struct FailoverProgressFile {
    /// `None` in a dry run.
    path: Option<PathBuf>,
}

impl FailoverProgressFile {
    pub fn new(group: &str, context: &ActionContext) -> Self {
        let name = format!("{}.json", &Digest::of(&group.to_lowercase()).0[..16]);
        Self { path: context.run_directory().map(|directory| directory.join("availability-groups").join(name)) }
    }

    pub fn load(&self) -> Result<Option<ClusterlessFailover>, Fault> {
        let Some(path) = &self.path else { return Ok(None) };
        read_json(path).map_err(|error| self.error("read", &error))
    }

    fn save(&self, failover: &ClusterlessFailover) -> Result<(), Fault> {
        let path = self.path.as_ref().ok_or_else(|| self.error("write", &"the task has no run directory"))?;
        write_json(path, failover).map_err(|error| self.error("write", &error))
    }

    fn remove(&self) -> Result<(), Fault> {
        self.path.iter().try_for_each(fs::remove_file).map_err(|error| self.error("remove", &error))
    }

    fn error(&self, verb: &str, cause: &dyn std::fmt::Display) -> Fault {
        let path = self.path.as_ref().map(|path| format!(" {}", path.display())).unwrap_or_default();
        Fault::new(
            btn::AG_PROGRESS_FILE,
            format!("cannot {verb} the failover's progress file{path}: {cause}"),
            "Free up disk space or repair the agent's state directory, then retry the step.",
        )
    }
}

/// Why the failover cannot continue.
struct Obstacle {
    reason: String,
    /// Whether the target may still carry out a forced failover statement that it has not responded to.
    promotion_in_flight: bool,
}

/// Runs `failover` to its end. If it cannot continue and the target is certainly not primary, the old primary gets its
/// role back and the result is an error. On success, returns a warning if a secondary has not resumed replication.
pub async fn run(
    group: &str,
    mut failover: ClusterlessFailover,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<Option<String>, ActionFailure> {
    let file = FailoverProgressFile::new(group, context);
    let obstacle = match advance(&mut failover, &file, sessions, context).await? {
        Ok(warning) => return Ok(warning),
        Err(obstacle) => obstacle,
    };
    let state = sessions.read_state().await?;
    let can_revert = !obstacle.promotion_in_flight && !context.is_cancelled();
    let Some(mut reverted) = failover.reverted(&state).filter(|_| can_revert) else {
        return Err(unfinished_failure(group, &failover, &format!("{} ({})", obstacle.reason, state.summary())));
    };
    context.output().line(format!("{}; reverting to {}", obstacle.reason, failover.source));
    match advance(&mut reverted, &file, sessions, context).await? {
        Ok(warning) => Err(ActionFailure::Failed(Fault::new(
            btn::AG_FAILOVER_REVERTED,
            format!(
                "cannot fail over {group} to {}: {}; {} is primary as before, and no data was lost{}",
                failover.target,
                obstacle.reason,
                failover.source,
                warning.map(|warning| format!("; {warning}")).unwrap_or_default()
            ),
            "Fix the cause, wait with mssql.ag.synchronized, then retry.",
        ))),
        Err(second) => {
            let reason = format!("{}; reverting to {} failed too: {}", obstacle.reason, failover.source, second.reason);
            Err(unfinished_failure(group, &failover, &reason))
        }
    }
}

fn unfinished_failure(group: &str, failover: &ClusterlessFailover, reason: &str) -> ActionFailure {
    ActionFailure::UnknownOutcome(Fault::new(
        btn::AG_FAILOVER_UNFINISHED,
        format!("availability group {group}: the {failover} is unfinished: {reason}"),
        format!(
            "The availability group may have no primary, or its commits may be blocked. Make both instances \
             reachable, then retry the step or abort the run. If you finish the failover by hand, set \
             REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT back to {}.",
            failover.original_required
        ),
    ))
}

/// Follows the plan until it is complete or meets an obstacle. The replicas are polled while statements run, because a
/// statement may take effect and never return.
async fn advance(
    failover: &mut ClusterlessFailover,
    file: &FailoverProgressFile,
    sessions: &mut AvailabilityGroupSessions,
    context: &ActionContext,
) -> Result<Result<Option<String>, Obstacle>, Fault> {
    file.save(failover)?;
    let (mut responses, mut in_flight) = (FuturesUnordered::new(), BTreeSet::<PlannedStatement>::new());
    let mut throttle = StatementResendThrottle::default();
    let mut deadline = Instant::now() + STAGE_TIMEOUT;
    let mut last_error = String::new();
    let (mut planned, mut finished) = (BTreeSet::new(), Vec::new());
    let reason = 'polls: loop {
        // Keep the statements running meanwhile, because one slow instance can delay the state by many seconds.
        let mut reading = sessions.read_state();
        let state = loop {
            tokio::select! {
                state = &mut reading => break state?,
                Some(response) = responses.next() => finished.push(response),
            }
        };
        drop(reading);
        let (statements, reason, on_timeout) = match failover.next_step(&state) {
            NextStep::Save(next) => {
                file.save(&next)?;
                (*failover, deadline) = (next, Instant::now() + STAGE_TIMEOUT);
                last_error.clear();
                continue;
            }
            NextStep::Done { warning } => return file.remove().map(|()| Ok(warning)),
            NextStep::Impossible(reason) => break reason,
            NextStep::Wait { statements, reason, on_timeout } => (statements, reason, on_timeout),
        };
        context.progress(&reason, None);
        let reason = format!("{reason}{last_error}");
        for statement in &statements {
            if planned.insert(statement.clone()) {
                deadline = Instant::now() + STAGE_TIMEOUT;
            }
        }
        match on_timeout {
            _ if context.is_cancelled() => break format!("the step timed out or was cancelled while {reason}"),
            TimeoutPolicy::KeepWaiting => deadline = Instant::now() + STAGE_TIMEOUT,
            _ if Instant::now() < deadline => {}
            TimeoutPolicy::Fail => break format!("timed out {reason}"),
            TimeoutPolicy::Warn => return file.remove().map(|()| Ok(Some(format!("timed out {reason}")))),
        }
        for statement in statements {
            let sql = statement.sql(&state.group);
            let Some(target) = sessions.target_of(&state, &statement.replica).cloned() else { continue };
            if !in_flight.contains(&statement) && throttle.try_send(&format!("{target}: {sql}")) {
                in_flight.insert(statement.clone());
                responses.push(async move { (statement, classify_result(&send(&target, &sql, context).await)) });
            }
        }
        if finished.is_empty() {
            tokio::select! {
                Some(response) = responses.next() => finished.push(response),
                _ = wait_for_next_poll(context) => {}
            }
        }
        for (statement, outcome) in finished.drain(..) {
            in_flight.remove(&statement);
            match outcome {
                SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {
                    if let Some(next) = failover.after_accepted(&statement) {
                        file.save(&next)?;
                        *failover = next;
                    }
                }
                SqlServerStatementOutcome::Refused(fault) if !statement.is_optional() => break 'polls fault.message,
                SqlServerStatementOutcome::Refused(fault) | SqlServerStatementOutcome::Uncertain(fault) => {
                    last_error = format!(" (last error: {})", fault.message);
                }
            }
        }
    };
    Ok(Err(Obstacle { reason, promotion_in_flight: in_flight.iter().any(PlannedStatement::is_promotion) }))
}
