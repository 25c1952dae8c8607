//! Proposes a decision's step to the Raft log. The engine checks it again when it applies the entry.

use baton_decision::{Candidate, GroupSnapshot, NextStep, ProposalOutcome, RunRequest};
use baton_engine::command::{LogCommand, ProposalResult};

use crate::proposer::{ProposalError, RaftProposer};

pub(super) async fn propose(proposer: &RaftProposer, snapshot: &GroupSnapshot, step: &NextStep) -> ProposalOutcome {
    let group = snapshot.name();
    let (reason, command) = match step {
        NextStep::Start(request) => build_start(request),
        NextStep::EndWait(command) => ("", command.clone()),
        NextStep::Record(record) => {
            let what = record.describe(snapshot.policy().map_or("", |policy| policy.runbook.as_str()));
            tracing::warn!(%group, "{what}");
            ("", LogCommand::RecordJudgement { group: group.clone(), what })
        }
    };

    match (proposer.propose_own(reason, command).await, step) {
        (Ok(ProposalResult::Started { run }), NextStep::Start(request)) if request.candidate == Candidate::Failover => {
            tracing::warn!(%run, %group, "automatic failover started: {reason}");
            request.passed_over.iter().for_each(|refusal| tracing::info!(%run, "passed over a target: {refusal}"));
        }
        (Ok(_), NextStep::Start(_)) => tracing::info!(%group, "started {reason}"),
        (Ok(_), _) => {}
        (Err(ProposalError::Refused(fault)), _) => {
            tracing::info!(%group, %fault, "the proposal was refused");
            return ProposalOutcome::Refused(fault);
        }
        (Err(error), _) => {
            tracing::debug!(%group, %error, "the proposal has failed; will decide again");
            return ProposalOutcome::Unknown;
        }
    }
    ProposalOutcome::Applied
}

/// Returns the reason for the audit trail, and the command.
fn build_start(request: &RunRequest) -> (&str, LogCommand) {
    let RunRequest { candidate, cause, acceptance, .. } = request;
    let (digest, plan) = (request.plan.digest(), Box::new((*request.plan).clone()));
    match candidate {
        Candidate::Repair(repair) => {
            (&request.plan.reason, LogCommand::StartRepair { digest, plan, repair: repair.clone() })
        }
        Candidate::Failover | Candidate::FastFailover => {
            let acceptance = acceptance.clone().map(Box::new);
            (cause, LogCommand::StartRun { digest, plan, acceptance, cause: Some(cause.clone()) })
        }
    }
}
