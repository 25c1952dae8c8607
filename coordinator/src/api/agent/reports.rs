//! Commits what an agent reports to the Raft log: the outcomes of tasks, declined orders and its own interventions.

use std::sync::Arc;

use baton_engine::{apply::is_redundant, command::LogCommand};
use baton_log::ProposeError;
use baton_model::{
    assignment::AgentIntervention,
    author::ChangeActor,
    ids::{HostName, TaskId},
    outcome::{Fault, TaskOutcome, TaskOutput, TaskReport},
    time::Moment,
};
use baton_proto::v1::{self, to_agent};
use baton_wire::agent as wire;

use super::AgentApiContext;
use crate::{agents::sessions::SessionId, api::report_size, proposer::ProposalError};

pub(super) async fn record_declined_order(context: &Arc<AgentApiContext>, host: &HostName, task: TaskId, fault: Fault) {
    let Some(command) = command_for_declined_order(task, fault, context.proposer.now()) else { return };
    let Ok(permit) = context.permits.acquire(host).await else { return };
    let (context, host) = (context.clone(), host.clone());
    tokio::spawn(async move {
        let _permit = permit;
        // The agent reports only once that it declined a task, so retry until that is recorded.
        while let Err(error) = record(&context, &host, command.clone()).await {
            tracing::debug!(%error, "cannot record a declined order");
            // Give up if this coordinator is no longer leader. The next leader sends the task to the agent
            // again.
            if !should_retry(&error, &context) {
                return;
            }
        }
    });
}

/// Builds the Raft log command which records that an agent declined to run a task. Returns `None` if the refusal says
/// nothing about the task's outcome.
fn command_for_declined_order(task: TaskId, fault: Fault, now: Moment) -> Option<LogCommand> {
    match fault.code.as_str() {
        // Record nothing. The agent declined because it follows a newer leader, or already has a newer request for this
        // task. The task will either run on that newer request or time out.
        btn::STALE_LEADER | btn::UNANNOUNCED_LEADER | btn::STALE_ORDER => None,
        // The host has already finished this task, but the cluster was recovered from an older state in which the task
        // is still pending. Record the outcome as unknown. If the run is then aborted, its rollback undoes the task.
        btn::RUN_FINISHED | btn::TASK_FINISHED => {
            let remedy = "Check on the host what the step did. Then retry or skip it.".to_owned();
            let report = TaskReport {
                outcome: TaskOutcome::Unknown,
                summary: "the host had already finished this task".to_owned(),
                fault: Some(Fault { remedy, ..fault }),
                output: TaskOutput::default(),
                data: serde_json::Value::Null,
                attachments: Vec::new(),
                started: now,
                ended: now,
            };
            Some(LogCommand::ReportTask { task, report: Box::new(report) })
        }
        _ => Some(LogCommand::DeclineTask { task, fault }),
    }
}

/// Commits a task report to the Raft log in the background, then tells the agent that it may discard the task.
///
/// If too many reports are in flight, this call blocks the session, so a host that floods reports only delays itself.
pub(super) async fn spawn_report(
    context: &Arc<AgentApiContext>,
    host: &HostName,
    session: SessionId,
    task: TaskId,
    report: TaskReport,
) {
    let Ok(permit) = context.permits.acquire(host).await else { return };
    let context = context.clone();
    let host = host.clone();
    tokio::spawn(async move {
        let _permit = permit;
        if commit_report(&context, &host, &task, report).await {
            context.sessions.forget_task(&host, &task);
            let forget = v1::Forget { task: Some(wire::task_id(&task)) };
            context.sessions.send(&host, session, to_agent::Message::Forget(forget));
        }
    });
}

/// Records and acknowledges the actions that the agent took on its own, without a command from a coordinator. The agent
/// resends them until they are acknowledged.
pub(super) async fn record_interventions(
    context: &Arc<AgentApiContext>,
    host: &HostName,
    session: SessionId,
    interventions: Vec<AgentIntervention>,
) {
    let Some(number) = interventions.iter().map(|intervention| intervention.number).max() else { return };
    if !context.log.leadership().borrow().ready {
        return;
    }
    let Ok(permit) = context.permits.acquire(host).await else { return };
    for intervention in &interventions {
        // The text is not yet masked.
        tracing::warn!(%host, group = %intervention.group, failed = intervention.failed, "agent intervened: see the audit trail");
    }
    let (context, host) = (context.clone(), host.clone());
    tokio::spawn(async move {
        let _permit = permit;
        let command = LogCommand::RecordDeeds { host: host.clone(), deeds: interventions };
        match record(&context, &host, command).await {
            Ok(()) => {
                let ack = v1::DeedsKept { number };
                context.sessions.send(&host, session, to_agent::Message::DeedsKept(ack));
            }
            Err(error) => tracing::debug!(%host, %error, "cannot record interventions on this coordinator"),
        }
    });
}

/// Commits a host's report to the Raft log. A report that would change nothing is skipped, to save disk space on every
/// coordinator.
async fn record(context: &AgentApiContext, host: &HostName, command: LogCommand) -> Result<(), ProposalError> {
    let is_no_op = || context.log.with(|replica| is_redundant(&replica.state, &command));
    // Before skipping a report as redundant, confirm with a quorum that the local state is current. A deposed leader
    // could otherwise acknowledge a report that is still needed, and the agent would discard it.
    if is_no_op() && context.log.read_index().await.is_ok() && is_no_op() {
        return Ok(());
    }
    context.proposer.propose(ChangeActor::Agent(host.clone()), "", None, command).await.map(drop)
}

/// Commits a task report. Returns true if it is in the Raft log or does not need to be. If this returns false, the
/// agent keeps the report and resends it.
async fn commit_report(context: &AgentApiContext, host: &HostName, task: &TaskId, report: TaskReport) -> bool {
    let mut report = report_size::truncate_report(report);
    loop {
        let command = LogCommand::ReportTask { task: task.clone(), report: Box::new(report.clone()) };
        match record(context, host, command).await {
            Ok(()) => return true,
            Err(error) if should_retry(&error, context) => {
                tracing::warn!(%task, "timed out committing a task report; retrying");
            }
            Err(ProposalError::Refused(fault)) if !report.data.is_null() || !report.output.is_empty() => {
                tracing::warn!(%task, %fault, "task report rejected; retrying without output and data");
                report.output = TaskOutput::default();
                report.data = serde_json::Value::Null;
                report.attachments.truncate(64);
            }
            Err(error) => {
                tracing::debug!(%task, %error, "cannot commit a task report on this coordinator");
                return false;
            }
        }
    }
}

/// Whether the proposal timed out while this coordinator is still the leader.
fn should_retry(error: &ProposalError, context: &AgentApiContext) -> bool {
    matches!(error, ProposalError::Log(ProposeError::Timeout)) && context.log.leadership().borrow().is_self
}

#[cfg(test)]
mod tests {
    use baton_model::ids::StepId;

    use super::*;
    use crate::{
        api::{agent::AgentApi, views::tests::api},
        fixtures::UNFENCED,
    };

    /// After disaster recovery, the restored state may still wait for a task that ran long ago. If that task were
    /// recorded as declined, aborting the run would not undo it.
    #[test]
    fn task_outcome_is_unknown_if_agent_rejects_it_as_already_finished() {
        let task = TaskId {
            run: "shop-9".parse().expect("a run"),
            step: StepId("1".to_owned()),
            host: HostName::new("db1").expect("a name"),
            attempt: 1,
        };
        let entry = |code: &str| match command_for_declined_order(task.clone(), Fault::new(code, "no", ""), Moment(1)) {
            Some(LogCommand::ReportTask { report, .. }) => report.outcome.as_str(),
            Some(LogCommand::DeclineTask { .. }) => "declined",
            Some(other) => panic!("{other:?}"),
            None => "nothing",
        };
        let codes = ["BTN-0430", "BTN-0431", "BTN-0432", "BTN-0433", "BTN-0434", "BTN-0435", "BTN-0436"];
        let entries = ["declined", "nothing", "nothing", "unknown", "unknown", "nothing", "declined"];
        assert_eq!(codes.map(entry), entries);
    }

    /// If reports for unknown runs were written to the Raft log, one agent could fill every coordinator's disk and
    /// delay all lease renewals.
    #[tokio::test]
    async fn report_for_unknown_run_writes_no_log_entry() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let log = api.log.clone();
        let agents =
            AgentApi::new("c1".to_owned(), String::new(), 100, api.log, api.proposer, api.sessions, api.lease_renewal);
        let host = HostName::new("db1").expect("a name");
        let run = "shop-9".parse().expect("a run");
        let task = TaskId { run, step: StepId("1".to_owned()), host: host.clone(), attempt: 1 };
        let before = log.status().applied_index;
        let fault = Fault::new("BTN-0430", "not admitted", "");
        let command = LogCommand::DeclineTask { task: task.clone(), fault: fault.clone() };
        record(&agents.context, &host, command).await.expect("an answer");
        let now = agents.context.proposer.now();
        let report = TaskReport {
            outcome: TaskOutcome::Failed,
            summary: String::new(),
            fault: Some(fault),
            output: TaskOutput::default(),
            data: serde_json::Value::Null,
            attachments: Vec::new(),
            started: now,
            ended: now,
        };
        assert!(commit_report(&agents.context, &host, &task, report).await, "the agent may forget it");
        assert_eq!(log.status().applied_index, before);
    }
}
