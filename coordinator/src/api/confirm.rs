//! Finds the step of a run that `baton confirm` or `baton approve` refers to.

use baton_engine::{
    command::LogCommand,
    state::{Run, run::StepStatus},
};
use baton_model::{
    ids::{RunId, StepId},
    outcome::Fault,
    plan::{PlanStep, StepOperation},
};
use baton_wire::fault::to_status;
use tonic::Status;

use super::operator::OperatorApi;

impl OperatorApi {
    /// Builds the confirm command. `step` is the operator's argument, or empty if omitted.
    pub(super) fn confirm_command(&self, run: &RunId, step: &str, approves: bool) -> Result<LogCommand, Status> {
        let resolved =
            self.log.with(|replica| replica.state.runs.get(run).map(|run| resolve_step(run, step, approves)));
        let step = resolved.ok_or_else(|| self.run_not_found(run))?.map_err(|fault| to_status(&fault))?;
        Ok(LogCommand::ConfirmStep { run: run.clone(), step })
    }
}

/// Finds the step that `baton confirm` or `baton approve` refers to. If the operator names no step, picks the only step
/// that is waiting for that command.
///
/// `baton confirm` never applies to an approval step, because that needs a second person. `baton approve` may also
/// apply to a confirmation step, unless the operator could have meant one of the run's approval steps.
///
/// If the operator names a step, the engine checks later that the step is waiting.
fn resolve_step(run: &Run, named: &str, approves: bool) -> Result<StepId, Fault> {
    if !named.is_empty() {
        let step = StepId(named.to_owned());
        return match run.planned_step(&step).and_then(needs_approval) {
            Some(true) if !approves => Err(wrong_command_error(run, &step, true)),
            _ => Ok(step),
        };
    }
    let is_active = !run.phase.is_finished() && !run.phase.is_abort();
    let waits = |step: &&PlanStep| run.steps.get(&step.id).is_some_and(|state| state.verdict == StepStatus::Waiting);
    let waiting = run.plan.steps().filter(|_| is_active).filter(waits);
    let waiting: Vec<(&StepId, bool)> = waiting.filter_map(|step| Some((&step.id, needs_approval(step)?))).collect();
    let candidates: Vec<&StepId> =
        waiting.iter().filter(|(_, approval)| *approval == approves).map(|(step, _)| *step).collect();
    let (verb, answer) = if approves { ("approve", "an approval") } else { ("confirm", "a confirmation") };
    match (candidates.as_slice(), waiting.first()) {
        ([only], _) => Ok((*only).clone()),
        ([], Some((step, false))) if approves && waiting.len() == 1 && !is_approval_ahead(run) => Ok((*step).clone()),
        ([], Some((step, approval))) => Err(wrong_command_error(run, step, *approval)),
        ([], None) => Err(Fault::new(
            btn::STEP_NOT_WAITING,
            format!("run {} is not waiting for {answer}.", run.id),
            format!("See \"baton show {}\".", run.id),
        )),
        ([first, ..], _) => {
            let names: Vec<&str> = candidates.iter().map(|step| step.0.as_str()).collect();
            Err(Fault::new(
                btn::STEP_NOT_WAITING,
                format!("run {} is waiting for {answer} of {} steps: {}.", run.id, names.len(), names.join(", ")),
                format!("Specify the step, as in \"baton {verb} {} {first}\".", run.id),
            ))
        }
    }
}

fn is_approval_ahead(run: &Run) -> bool {
    let is_open = |step: &PlanStep| {
        let verdict = run.steps.get(&step.id).map(|state| &state.verdict);
        matches!(verdict, None | Some(StepStatus::Open | StepStatus::Waiting | StepStatus::AwaitsWindow))
    };
    run.plan.steps().any(|step| needs_approval(step) == Some(true) && is_open(step))
}

/// Whether the step needs a second person's approval rather than a confirmation. `None` if it needs neither.
fn needs_approval(step: &PlanStep) -> Option<bool> {
    match step.work {
        StepOperation::Approval { .. } => Some(true),
        StepOperation::Confirm { .. } => Some(false),
        StepOperation::Act { .. }
        | StepOperation::Transfer { .. }
        | StepOperation::Rejoin { .. }
        | StepOperation::Detach { .. }
        | StepOperation::Rearm
        | StepOperation::ProveUnreachable { .. } => None,
    }
}

fn wrong_command_error(run: &Run, step: &StepId, approval: bool) -> Fault {
    let id = &run.id;
    if approval {
        let message = format!("step {step} of {id} needs approval by a second person, not a confirmation.");
        return Fault::new(
            btn::WRONG_ANSWER_KIND,
            message,
            format!("Ask a second person to run \"baton approve {id} {step}\"."),
        );
    }
    let message = format!("step {step} of {id} needs a confirmation, not an approval.");
    Fault::new(btn::WRONG_ANSWER_KIND, message, format!("Run \"baton confirm {id} {step}\"."))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use baton_engine::{
        apply::{LogPosition, apply},
        command::{DefinitionSource, Proposal, ProposalResult},
        state::ReplicatedState,
    };
    use baton_model::{
        author::{ChangeActor, ChangeAuthor},
        time::Moment,
    };
    use baton_planner::PlanRequest;

    use super::*;
    use crate::state::definitions;

    const GROUP: &str = "group: pom
primary: a
members:
  a: { hosts: { database: db1 } }
  b: { hosts: { database: db2 } }
hosts: { db1: { address: 10.0.0.1 }, db2: { address: 10.0.0.2 } }
runbooks: { work: work.yaml }
";

    fn apply_command(state: &mut ReplicatedState, command: LogCommand) -> ProposalResult {
        let author = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
        let position = LogPosition { index: state.index + 1, term: 1 };
        apply(state, position, &Proposal { author, request: None, command })
    }

    /// Starts a run whose runbook begins with the steps in `first`.
    fn started_run(first: &str) -> Run {
        let runbook = format!("runbook: work\nsteps:\n{first}");
        let files = [("pom.yaml", GROUP), ("work.yaml", runbook.as_str())];
        let files = files.map(|(path, text)| DefinitionSource { path: path.to_owned(), text: text.to_owned() });
        let mut read = definitions::read(&files, |_| None).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let (group, definition) = read.remove(0);
        let mut state = ReplicatedState::default();
        apply_command(&mut state, LogCommand::DefineGroup { group: group.name.clone(), definition, as_before: None });
        let stored = &state.groups[&group.name];
        let request = PlanRequest {
            runbook: "work".parse().expect("a name"),
            to: None,
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: false,
            now: Moment(1),
        };
        let runbook = definitions::runbook_of(stored, "pom", &request.runbook).expect("it was applied");
        let plan = baton_planner::plan(&group, &runbook, &definitions::situation_of(stored), &request);
        let plan = plan.unwrap_or_else(|fault| panic!("{fault}"));
        let digest = plan.digest();
        let start = LogCommand::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None };
        let ProposalResult::Started { run } = apply_command(&mut state, start) else { panic!("the run did not start") };
        state.runs.remove(&run).expect("the run exists")
    }

    #[test]
    fn confirm_command_cannot_approve_step_that_needs_approval() {
        let resolve = |run: &Run, named: &str, approves: bool| match resolve_step(run, named, approves) {
            Ok(step) => step.0,
            Err(fault) => fault.to_string(),
        };
        let confirm_then_approve = started_run("  - confirm: Is the shop closed?\n  - approval: May it be erased?\n");
        assert_eq!(resolve(&confirm_then_approve, "", false), "1");
        let refused = "BTN-0151 step 1 of pom-1 needs a confirmation, not an approval. Run \"baton confirm pom-1 1\".";
        assert_eq!(
            [resolve(&confirm_then_approve, "", true), resolve(&confirm_then_approve, "1", true)],
            [refused, "1"]
        );
        let question = started_run("  - confirm: Is the shop closed?\n");
        assert_eq!(resolve(&question, "", true), "1", "there is nothing else to approve");
        let refused = "BTN-0151 step 2 of pom-1 needs approval by a second person, not a confirmation. Ask a second \
         person to run \"baton approve pom-1 2\".";
        assert_eq!(resolve(&confirm_then_approve, "2", false), refused);

        let both = "  - together:\n      - confirm: Closed?\n      - approval: Erase?\n      - confirm: Dark?\n";
        let both = started_run(both);
        assert_eq!(resolve(&both, "", true), "1.2");
        let several = "BTN-0116 run pom-1 is waiting for a confirmation of 2 steps: 1.1, 1.3. Specify the step, as in \
         \"baton confirm pom-1 1.1\".";
        assert_eq!(resolve(&both, "", false), several);

        let neither = started_run("  - on: old.database\n    service.stop: { name: POM }\n");
        let waits = "BTN-0116 run pom-1 is not waiting for a confirmation. See \"baton show pom-1\".";
        assert_eq!(resolve(&neither, "", false), waits);
        assert_eq!(resolve(&neither, "1", false), "1", "the engine says what is wrong with it");
    }
}
