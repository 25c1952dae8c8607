//! Starts a run of the plan that the operator reviewed. If the group, runbook or epoch has changed since the plan was
//! made, the start is rejected with an error that names the change.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use baton_model::{
    data_loss::DataLossAcceptance,
    digest::Digest,
    ids::{RunId, SiteMoveId},
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, RunbookKind, StepOperation},
    runbook::{ADOPT, CATCH_UP},
};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    progress,
    state::{
        Arbitration, DrillRun, Gate, MemberUnavailability, ReplicatedState, Run, RunPhase, StepState, TaskState,
        TaskStatus,
        run::{GroupStateBeforeRun, is_undo},
    },
    supersession,
};

use super::{
    LogApplyContext, close_run, confirm_cause::truncate_text, confirm_primary, define_group::group_busy,
    group_not_found,
};

mod automatic;

/// The options for starting a run, apart from its plan.
#[derive(Default)]
pub(super) struct RunStartOptions<'a> {
    pub acceptance: Option<&'a DataLossAcceptance>,
    /// Describes the failure that triggered an automatic failover. `None` for other runs.
    pub cause: Option<&'a str>,
    pub drill: Option<&'a DrillRun>,
    pub repair: Option<&'a crate::state::RepairTarget>,
    pub site_move: Option<&'a SiteMoveId>,
    pub gates: &'a [Gate],
    pub retry_of: Option<&'a RunId>,
}

/// Checks that the run can start. Changes nothing.
pub(super) fn check_start(
    state: &ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    digest: &Digest,
    options: &RunStartOptions<'_>,
) -> Result<(), Fault> {
    let group = state.groups.get(&plan.group).ok_or_else(|| group_not_found(&plan.group))?;
    if let Some(open) = group.open_run.as_ref().filter(|_| !super::repair::can_preempt(state, context, plan, options)) {
        return Err(group_busy(&plan.group, open));
    }
    let remedy = format!("Run \"baton plan {} {}\" again and start what it shows.", plan.group, plan.runbook);
    let stale = |reason: String| {
        Err(Fault::new(btn::PLAN_OUTDATED, format!("the plan is out of date: {reason}."), remedy.clone()))
    };
    if plan.digest() != *digest {
        return stale(format!("its digest is {}, the one shown was {}", plan.digest().short(), digest.short()));
    }
    if plan.epoch != group.epoch || plan.old != group.primary {
        return stale(format!(
            "it was made for primary {old} in epoch {old_epoch}, but {primary} is primary in epoch {epoch}",
            old = plan.old,
            old_epoch = plan.epoch,
            primary = group.primary,
            epoch = group.epoch
        ));
    }
    if plan.group_revision != group.revision {
        return stale(format!(
            "it was made for revision {old} of group {group}, but the current revision is {current}",
            old = plan.group_revision,
            group = plan.group,
            current = group.revision
        ));
    }
    match group.definition.runbooks.get(&plan.runbook).map(|source| source.digest()) {
        Some(now) if now == plan.runbook_digest => {}
        Some(now) => {
            return stale(format!(
                "runbook {runbook} has changed (digest {old}, now {current})",
                runbook = plan.runbook,
                old = plan.runbook_digest.short(),
                current = now.short()
            ));
        }
        // Built-in runbooks have no file.
        None if state.level.has(GatedClusterFeature::Adopt) && plan.runbook.as_str() == ADOPT => {}
        None if state.level.has(GatedClusterFeature::RunFollowUp) && plan.runbook.as_str() == CATCH_UP => {}
        None => return stale(format!("group {} no longer has a runbook {}", plan.group, plan.runbook)),
    }
    check_well_formed(plan)?;
    if plan.loses_data {
        check_data_loss_accepted(plan, options.acceptance.map(|acceptance| acceptance.typed.as_str()))?;
    }
    if plan.transfer_stage().is_some() {
        check_transfer_allowed(state, plan)?;
    }
    if options.cause.is_some() {
        automatic::check_automatic_start(state, context, plan)?;
    }
    if let Some(repair) = options.repair {
        super::repair::check_start(state, context, plan, repair)?;
    }
    Ok(())
}

pub(super) fn start(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
    digest: &Digest,
    options: &RunStartOptions<'_>,
) -> Result<ProposalResult, Fault> {
    check_start(state, context, plan, digest, options)?;
    let plan = supersession::with_takeover_steps(state, plan);
    begin(state, context, plan, digest, options)
}

/// Starts a run that [`check_start`] has accepted. `plan` includes the steps that take over from a superseded run.
pub(super) fn begin(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: ExecutionPlan,
    digest: &Digest,
    options: &RunStartOptions<'_>,
) -> Result<ProposalResult, Fault> {
    let plan = &Arc::new(plan);
    let accepted_loss = options
        .acceptance
        .filter(|_| plan.loses_data || state.level.has(GatedClusterFeature::AcceptedLossOnAnyRun))
        .cloned();
    let number = state.groups.get(&plan.group).ok_or_else(|| group_not_found(&plan.group))?.last_run + 1;
    let id = RunId { group: plan.group.clone(), number };
    let superseded = supersession::superseded_run(state, plan).map(|run| run.id.clone());
    if let Some(superseded) = &superseded {
        super::with_run(state, superseded, |state, run| {
            progress::supersede(state, run, context.author, context.index, &id);
            Ok(())
        })?;
    }
    super::repair::preempt(state, context, plan, options.repair)?;
    if let Some(repair) = options.repair {
        super::repair::record_start(state, context, plan, repair);
    }
    let group = state.groups.get_mut(&plan.group).ok_or_else(|| group_not_found(&plan.group))?;
    group.last_run = number;
    group.open_run = Some(id.clone());
    let mut run = Run {
        id: id.clone(),
        plan: Arc::clone(plan),
        digest: digest.clone(),
        phase: if options.cause.is_some() { RunPhase::Checking } else { RunPhase::Running },
        started: context.author.clone(),
        ended: None,
        stage: 0,
        stage_begun: false,
        steps: plan.steps().map(|step| (step.id.clone(), initial_step_state(step))).collect(),
        overrides: BTreeMap::new(),
        registered: BTreeMap::new(),
        transferred: false,
        before: GroupStateBeforeRun::default(),
        settled: false,
        outage: None,
        drill: options.drill.cloned(),
        cause: options.cause.map(truncate_text),
        accepted_loss,
        rollback_cause: None,
        repair: options.repair.cloned(),
        replication: Default::default(),
        site_move: options.site_move.cloned(),
        gates: options.gates.to_vec(),
        postponed: None,
        handover: None,
        retry_of: options.retry_of.cloned(),
        aborted_at: Vec::new(),
        undo: None,
        mark: context.index,
        history: VecDeque::new(),
    };
    if plan.is_rehearsal() {
        super::rehearsal::record_start(group, &run);
    }
    run.record_event(context.author, format!("started {} of {} ({})", plan.runbook, plan.group, digest.short()));
    if let Some(superseded) = superseded {
        run.record_event(context.author, format!("supersedes {superseded}"));
    }
    if let Some(cause) = run.cause.clone() {
        run.record_event(context.author, format!("started automatically: {cause}"));
    }
    for (guard, why) in plan.overrides.iter().filter(|_| state.level.has(GatedClusterFeature::DetailedHistory)) {
        run.record_event(context.author, format!("override of {guard}: {why}"));
    }
    if let Some(site_move) = options.site_move {
        run.record_event(context.author, format!("part of {site_move}"));
        if let Some(acceptance) = &mut run.accepted_loss {
            acceptance.typed = site_move.site.to_string();
        }
    }
    if let Some(DataLossAcceptance { typed, bill: estimate }) = run.accepted_loss.clone() {
        let consent = match run.cause.is_some() && state.level.has(GatedClusterFeature::AdvanceConsent) {
            true => "the loss of data is within automatic.max_data_loss".to_owned(),
            false => format!("accepted the loss of data by typing {typed:?}"),
        };
        let summary = estimate.verdict();
        run.record_event(context.author, format!("{consent}: {summary}"));
    }
    progress::advance(state, &mut run, context.author, context.index);
    let is_finished = run.phase.is_finished();
    state.runs.insert(id.clone(), run);
    if is_finished {
        close_run(state, &id);
    }
    Ok(ProposalResult::Started { run: id })
}

/// Returns the error that starting this plan now would produce for any operator: the primary is unconfirmed, another
/// run is unfinished, or a member has not rejoined. Does not change the state.
pub fn start_blocker(state: &ReplicatedState, plan: &ExecutionPlan) -> Option<Fault> {
    find_blocker(state, plan, blocking_run(state, plan))
}

/// Like [`start_blocker`], for an automatic failover or a repair.
pub fn automatic_start_blocker(state: &ReplicatedState, plan: &ExecutionPlan) -> Option<Fault> {
    find_blocker(state, plan, automatic_blocking_run(state, plan))
}

/// Returns the unfinished run that keeps an operator from starting `plan`.
pub fn blocking_run<'s>(state: &'s ReplicatedState, plan: &ExecutionPlan) -> Option<&'s Run> {
    if plan.is_rehearsal() {
        return state.open_run(&plan.group);
    }
    state
        .blocking_run(&plan.group)
        .filter(|run| supersession::superseded_run(state, plan).is_none() || !supersession::may_supersede(plan, run))
}

pub(super) fn automatic_blocking_run<'s>(state: &'s ReplicatedState, plan: &ExecutionPlan) -> Option<&'s Run> {
    let is_blocked = match state.arbitrate_failover(&plan.group)? {
        Arbitration::Wait => true,
        Arbitration::Preempt => false,
        Arbitration::Supersede => supersession::superseded_run(state, plan).is_none(),
    };
    state.open_run(&plan.group).filter(|_| is_blocked)
}

fn find_blocker(state: &ReplicatedState, plan: &ExecutionPlan, blocking_run: Option<&Run>) -> Option<Fault> {
    let group = state.groups.get(&plan.group)?;
    let busy = blocking_run.map(|open| group_busy(&plan.group, &open.id));
    confirm_primary::unconfirmed_primary_error(&plan.group, group)
        .or_else(|| confirm_primary::blocked_by_other_group(state, plan))
        .or(busy)
        .or_else(|| plan.transfer_stage().and_then(|_| check_transfer_allowed(state, plan).err()))
}

/// Checks that the operator accepted possible data loss by typing the group's name.
pub fn check_data_loss_accepted(plan: &ExecutionPlan, typed: Option<&str>) -> Result<(), Fault> {
    let remedy = format!("Review the data-loss estimate, then pass --accept-data-loss={group}.", group = plan.group);
    match typed {
        None => Err(Fault::new(
            btn::LOSS_NOT_ACCEPTED,
            format!(
                "runbook {runbook} of {group} can lose data, and the loss has not been accepted.",
                runbook = plan.runbook,
                group = plan.group
            ),
            remedy,
        )),
        Some(typed) if typed != plan.group.as_str() => Err(Fault::new(
            btn::WRONG_GROUP_TYPED,
            format!("the loss of data is not accepted: {typed:?} was typed, not {:?}.", plan.group.as_str()),
            remedy,
        )),
        Some(_) => Ok(()),
    }
}

/// Rejects plans that the engine cannot execute, because steps would share state or the run would never finish. The
/// planner never produces them.
fn check_well_formed(plan: &ExecutionPlan) -> Result<(), Fault> {
    let reject = |reason: String| {
        Err(Fault::new(
            btn::INVALID_PLAN,
            format!("the plan cannot be carried out: {reason}."),
            "This is a defect; report it.",
        ))
    };
    let mut ids = BTreeSet::new();
    let mut transfers = 0;
    for stage in &plan.stages {
        for step in &stage.steps {
            if !ids.insert(&step.id) || is_undo(&step.id) {
                return reject(format!("two steps are called {}", step.id));
            }
            if step.parallel == Some(0) {
                return reject(format!("step {step} has \"parallel: 0\"", step = step.id));
            }
            match &step.work {
                StepOperation::Act { tasks } => {
                    let mut hosts = BTreeSet::new();
                    let losing = tasks.iter().chain(&step.undo).find(|task| task.spec().needs_forced_run());
                    if let Some(task) = losing.filter(|_| plan.kind != RunbookKind::Forced) {
                        return reject(format!(
                            "step {step} uses {action}, which requires a forced run",
                            step = step.id,
                            action = task.action
                        ));
                    }
                    if let Some(duplicate) = tasks.iter().find(|task| !hosts.insert(&task.host)) {
                        return reject(format!("step {} names {} twice", step.id, duplicate.host));
                    }
                }
                StepOperation::Transfer { .. } => transfers += 1,
                StepOperation::Rejoin { .. }
                | StepOperation::Detach { .. }
                | StepOperation::Rearm
                | StepOperation::ProveUnreachable { .. }
                | StepOperation::Confirm { .. }
                | StepOperation::Approval { .. } => {}
            }
            if stage.precheck
                && matches!(
                    step.work,
                    StepOperation::Transfer { .. }
                        | StepOperation::Rejoin { .. }
                        | StepOperation::Detach { .. }
                        | StepOperation::Rearm
                )
            {
                return reject(format!("precheck {} changes the group", step.id));
            }
        }
    }
    if transfers > 1 {
        return reject(format!("it moves the role {transfers} times"));
    }
    Ok(())
}

fn initial_step_state(step: &PlanStep) -> StepState {
    let tasks = match &step.work {
        StepOperation::Act { tasks } => tasks
            .iter()
            .map(|task| TaskState {
                host: task.host.clone(),
                action: task.action.clone(),
                params: task.params.clone(),
                timeout: step.timeout,
                attempt: 0,
                spent: 0,
                dispatched: false,
                status: TaskStatus::Pending,
                report: None,
            })
            .collect(),
        StepOperation::Transfer { .. }
        | StepOperation::Rejoin { .. }
        | StepOperation::Detach { .. }
        | StepOperation::Rearm
        | StepOperation::ProveUnreachable { .. }
        | StepOperation::Confirm { .. }
        | StepOperation::Approval { .. } => Vec::new(),
    };
    StepState::new(tasks)
}

/// Checks that the primary role may move to the plan's target. A move is rejected while a former primary has neither
/// rejoined nor been declared lost.
fn check_transfer_allowed(state: &ReplicatedState, plan: &ExecutionPlan) -> Result<(), Fault> {
    let group = state.groups.get(&plan.group).ok_or_else(|| group_not_found(&plan.group))?;
    let Some(new) = &plan.new else {
        return Err(Fault::new(
            btn::TARGET_MISSING,
            "the plan moves the role but names no target.",
            "Give the target with --to.",
        ));
    };
    if *new == group.primary || !group.definition.members.contains(new) {
        return Err(Fault::new(
            btn::INVALID_TARGET,
            format!("{new} cannot become primary of {}: it is primary already or not a member.", plan.group),
            "Choose another member with --to.",
        ));
    }
    let is_last_resort = state.level.has(GatedClusterFeature::ReturnedMembers)
        && plan.is_failover()
        && plan.overrides.contains_key("detached");
    for (member, status) in &group.standings {
        // With a `replication` section, the transfer requires a proof instead, which no other member can invalidate.
        let overridden =
            plan.overrides.contains_key("detached") || (group.definition.replication.is_some() && member != new);
        match status {
            // A former primary that has not rejoined the group normally prevents the run from starting. Allow the run
            // if its plan rejoins that member first and moves the primary role afterwards. If an operator skips the
            // rejoin step, the move fails.
            MemberUnavailability::Detached { .. } if plan.rejoins_before_transfer(member) => {}
            MemberUnavailability::Detached { by, because, .. } if !overridden => {
                return Err(Fault::new(
                    btn::MEMBER_DETACHED,
                    match because.as_str() {
                        "" => format!(
                            "{member} has been detached since {by} moved the role away from it, and has not rejoined."
                        ),
                        because => format!("{member} has been detached since {by} and has not rejoined: {because}."),
                    },
                    format!(
                        "Run its rejoin runbook, or declare it lost with \"baton lost {group} {member} --reason …\".",
                        group = plan.group
                    ),
                ));
            }
            MemberUnavailability::Lost { .. } if member == new && !is_last_resort => {
                return Err(Fault::new(
                    btn::TARGET_LOST,
                    format!("{member} was declared lost and cannot become primary."),
                    "Rebuild it and run its rejoin runbook first.",
                ));
            }
            MemberUnavailability::Detached { .. } | MemberUnavailability::Lost { .. } => {}
        }
    }
    Ok(())
}
