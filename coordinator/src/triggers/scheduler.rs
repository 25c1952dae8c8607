//! Starts scheduled runs on time. Each run is planned again, and starts only if the new plan is equivalent to the plan
//! that the operator saw when scheduling it.
//!
//! If the plan differs, the run never starts. A run is blocked if another run is unfinished, if a host is unreachable,
//! or if the run is predicted to halt after moving the primary role. A blocked run is retried for only 15 minutes,
//! because operators would not expect a later start. A run that does not start raises an alert.
//!
//! The scheduler also schedules the failover drills configured in group files. It does so a week in advance, so that
//! operators can cancel them. [`rehearsals`] are started without being scheduled first.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::{
    command::{LogCommand, ProposalResult},
    state::{self, DrillFailback, ReplicatedState, ScheduledRun},
};
use baton_log::RaftLog;
use baton_model::{
    author::ChangeActor,
    group::{DrillSchedule, Group},
    ids::GroupName,
    outcome::Fault,
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};
use baton_planner::PlanRequest;
use baton_status::alert::{Alert, AlertSeverity};
use futures::{StreamExt as _, stream};

use crate::{
    admission::{RunAdmissionChecker, RunTrigger, plan_checks::scheduled_plan_difference},
    agents::sessions::AgentSessionRegistry,
    authorization::{AuthorizationTarget, OperatorApiCall, access_denial, host_access},
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation},
    monitoring::sampler::HostStatusSampler,
    notifications::notifier::AlertSource,
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    proposer::{ProposalError, RaftProposer},
    state::{definitions, replica::StateReplica},
};

mod rehearsals;
mod site_moves;

pub use site_moves::{ScheduledSiteMovePlanner, drill_with_dependents};

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Retry delay after a failed start.
const RETRY_DELAY: TimeSpan = TimeSpan::from_secs(10);
/// Number of ticks between checks for drills to schedule and rehearsals to start.
const DRILL_CHECK_TICKS: u64 = 60;
/// How far in advance a drill is scheduled.
const DRILL_LEAD_TIME: TimeSpan = TimeSpan::from_secs(7 * 86_400);
/// How long a scheduled run that failed to start stays visible, before the next failover drill replaces it.
const MISSED_RUN_RETENTION: TimeSpan = TimeSpan::from_secs(7 * 86_400);
/// Limit on scheduled runs that start concurrently. Each may query many hosts.
const MAX_CONCURRENT_STARTS: usize = 16;
/// How late a scheduled run may start.
const MAX_START_DELAY: TimeSpan = TimeSpan::from_secs(15 * 60);
/// The reason recorded when an outdated drill is cancelled.
const OUTDATED: &str =
    "the drill settings in the group file have changed, or the primary role has moved since the drill was scheduled";
/// The name of a variable that marks a scheduled plan. A marked run starts only if it is predicted to finish without
/// halting: see [`require_completion`]. The mark is stored with the variables for the plan's expressions, where older
/// coordinators ignore it.
const MUST_COMPLETE_KEY: &str = "must_end";

/// Starts scheduled runs and schedules drills. Cheap to clone.
#[derive(Clone)]
pub struct RunScheduler {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub reachability: ReachabilityPoller,
    pub sampler: HostStatusSampler,
    pub sessions: AgentSessionRegistry,
    pub site_planner: Arc<dyn ScheduledSiteMovePlanner>,
}

/// Why a scheduled run did not start.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ScheduledRunBlocker {
    /// The run may still start later.
    Temporary(String),
    Permanent(String),
}

/// Starts scheduled runs and schedules drills while this coordinator leads.
pub struct SchedulerTask {
    pub scheduler: RunScheduler,
    pub watch: Arc<dyn AlertSource>,
}

/// The scheduler's state for one leader term.
#[derive(Default)]
pub struct RunSchedulerState {
    /// For each scheduled run that failed to start: the retry time and the reason.
    retries: BTreeMap<u64, (Moment, String)>,
    ticks: u64,
}

impl LeaderTask for SchedulerTask {
    const NAME: &'static str = "scheduled runs";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = RunSchedulerState;

    async fn tick(&mut self, _: LeaderTaskActivation, progress: &mut RunSchedulerState) -> Duration {
        let (scheduler, RunSchedulerState { retries, ticks }) = (&self.scheduler, progress);
        let now = scheduler.proposer.now();
        if ticks.is_multiple_of(DRILL_CHECK_TICKS) {
            scheduler.schedule_drills(now).await;
            scheduler.start_rehearsals(self.watch.as_ref(), now).await;
        }
        *ticks += 1;
        let due = scheduler.log.with(|replica| due_runs(&replica.state, now));
        // Confirm the time with the other coordinators, because the local clock may be wrong.
        let survey = if due.is_empty() {
            ReachabilitySnapshot::default()
        } else {
            scheduler.reachability.quick_snapshot().await
        };
        let due: Vec<_> = due.into_iter().filter(|(_, scheduled)| survey.is_past(scheduled.at)).collect();
        let numbers: BTreeSet<u64> = due.iter().map(|(_, scheduled)| scheduled.number).collect();
        retries.retain(|number, _| numbers.contains(number));
        let is_ready = |(_, scheduled): &(GroupName, ScheduledRun)| {
            retries.get(&scheduled.number).is_none_or(|(retry_at, _)| *retry_at <= now)
        };
        // Fetch the alerts once for all due runs, because computing the alerts reads every group.
        let any_ready = due.iter().any(is_ready);
        let alerts = if any_ready { self.watch.alerts().await } else { Vec::new() };
        let mut starting = Vec::new();
        for (name, scheduled) in due {
            let before = retries.get(&scheduled.number);
            if survey.is_past(scheduled.at.plus(MAX_START_DELAY)) {
                let reason =
                    before.map_or("no coordinator was able to start it in time", |(_, reason)| reason.as_str());
                scheduler.record_missed(&name, &scheduled, reason.to_owned()).await;
            } else if before.is_none_or(|(retry_at, _)| *retry_at <= now) {
                starting.push((name, scheduled));
            }
        }
        for (number, reason) in scheduler.start_all(&starting, &alerts).await {
            retries.insert(number, (now.plus(RETRY_DELAY), reason));
        }
        Self::INTERVAL
    }
}

impl RunScheduler {
    /// Starts the due runs concurrently, so that an unreachable host does not delay other groups. For each run that
    /// must be retried, returns its schedule number and why it did not start.
    pub async fn start_all(&self, due: &[(GroupName, ScheduledRun)], alerts: &[Alert]) -> Vec<(u64, String)> {
        // The runs of a site move share their number.
        let mut moves: BTreeMap<u64, Vec<(GroupName, ScheduledRun)>> = BTreeMap::new();
        due.iter().for_each(|run| moves.entry(run.1.number).or_default().push(run.clone()));
        let mut starting = Vec::new();
        for runs in moves.values() {
            starting.push(self.try_start(runs, alerts));
        }
        let blocked: Vec<Option<(u64, String)>> =
            stream::iter(starting).buffered(MAX_CONCURRENT_STARTS).collect().await;
        blocked.into_iter().flatten().collect()
    }

    async fn try_start(&self, runs: &[(GroupName, ScheduledRun)], alerts: &[Alert]) -> Option<(u64, String)> {
        let (name, scheduled) = runs.first()?;
        let started = match &scheduled.site_move {
            Some(site_move) => {
                self.start_site_move(&site_moves::scheduled_request(site_move, runs), runs, alerts).await
            }
            None => self.start(name, scheduled, alerts).await,
        };
        match started {
            Ok(()) => None,
            Err(ScheduledRunBlocker::Permanent(reason)) => {
                for (name, scheduled) in runs {
                    self.record_missed(name, scheduled, reason.clone()).await;
                }
                None
            }
            Err(ScheduledRunBlocker::Temporary(reason)) => Some((scheduled.number, reason)),
        }
    }

    async fn start(
        &self,
        name: &GroupName,
        scheduled: &ScheduledRun,
        alerts: &[Alert],
    ) -> Result<(), ScheduledRunBlocker> {
        let state = self.log.with(|replica| replica.group(name));
        let Some(group) = state.groups.get(name) else { return Ok(()) };
        if blocking::run_now(|| is_outdated(group, scheduled)) {
            self.propose_as_coordinator(OUTDATED, LogCommand::Unbook { group: name.clone() }).await;
            return Ok(());
        }
        self.check_permission(name, scheduled)?;
        let plan = blocking::run_now(|| replan(&state, name, group, scheduled, self.proposer.now()))?;
        if let Some(failback) = scheduled.failback() {
            self.check_no_drill_of_dependency(group)?;
            let request = self.log.with(|replica| drill_with_dependents(&replica.state, &plan, failback.stay));
            if let Some(request) = request {
                return self.start_site_move(&request, &[(name.clone(), scheduled.clone())], alerts).await;
            }
        }
        self.check_unattended_start(group, scheduled, &plan, alerts).await?;
        let digest = plan.digest();
        self.propose_start(
            scheduled,
            LogCommand::StartBooked { booking: scheduled.number, plan: Box::new(plan), digest },
        )
        .await
    }

    fn admission(&self) -> RunAdmissionChecker<'_> {
        RunAdmissionChecker { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    async fn check_unattended_start(
        &self,
        group: &state::Group,
        scheduled: &ScheduledRun,
        plan: &ExecutionPlan,
        alerts: &[Alert],
    ) -> Result<(), ScheduledRunBlocker> {
        let trigger =
            RunTrigger::Scheduled { must_complete: scheduled.drill.is_some() || requires_completion(scheduled) };
        if let Some(fault) = self.admission().check_start(plan, trigger).await.first_blocker() {
            return Err(temporarily_blocked(&fault));
        }
        let blocker = unattended_transfer_blocker(group, scheduled.drill.is_some(), plan, alerts);
        let failback_blocked = || {
            let failback = scheduled.failback()?;
            blocking::run_now(|| failback_blocker(&plan.group, group, failback, self.proposer.now()))
        };
        blocker.or_else(failback_blocked).map_or(Ok(()), |reason| Err(ScheduledRunBlocker::Temporary(reason)))
    }

    async fn propose_start(&self, scheduled: &ScheduledRun, command: LogCommand) -> Result<(), ScheduledRunBlocker> {
        match self.proposer.propose(scheduled.by.who.clone(), &scheduled.by.why, None, command).await {
            Ok(ProposalResult::Started { run }) => tracing::info!(%run, "scheduled run started"),
            Ok(_) => {}
            Err(ProposalError::Refused(fault)) => return Err(temporarily_blocked(&fault)),
            // The proposal timed out, or this node lost leadership. The next leader sees whether the run has started.
            Err(error) => tracing::debug!(%error, "failed to start the scheduled run"),
        }
        Ok(())
    }

    /// Checks that the operator who scheduled the run still has permission to start it. For a failover drill, the
    /// operator must also have permission to run the failback runbook.
    fn check_permission(&self, name: &GroupName, scheduled: &ScheduledRun) -> Result<(), ScheduledRunBlocker> {
        let ChangeActor::Operator(operator) = &scheduled.by.who else { return Ok(()) };
        let refused = self.log.with(|replica| {
            let revoked = replica.state.revoked.get(&format!("operator/{operator}"));
            if revoked.is_some_and(|revoked| *revoked >= scheduled.by.when) {
                return Some(format!("the certificate of {operator} has since been revoked"));
            }
            let access = replica.state.access.as_ref()?;
            let refusal = |runbook| {
                access_denial(
                    access,
                    operator,
                    OperatorApiCall::Start,
                    AuthorizationTarget { group: Some(name), runbook: Some(runbook) },
                )
            };
            let failback = scheduled.failback().map(|failback| &failback.runbook);
            let refused = [&scheduled.runbook].into_iter().chain(failback).find_map(refusal);
            refused.or_else(|| host_access::check_run(&replica.state, operator, name)).map(|fault| fault.message)
        });
        refused.map_or(Ok(()), |reason| Err(ScheduledRunBlocker::Permanent(reason)))
    }

    async fn record_missed(&self, name: &GroupName, scheduled: &ScheduledRun, reason: String) {
        tracing::warn!(group = %name, "scheduled run missed: {reason}");
        self.propose_as_coordinator(
            "",
            LogCommand::MissBooking { group: name.clone(), booking: scheduled.number, why: reason },
        )
        .await;
    }

    /// Proposes a command with this coordinator as its author. If that fails, a later tick retries.
    async fn propose_as_coordinator(&self, reason: &str, command: LogCommand) {
        if let Err(error) = self.proposer.propose_own(reason, command).await {
            tracing::debug!(%error, "failed to record the schedule change");
        }
    }

    /// Schedules the drills configured in group files, and cancels those that are no longer configured.
    async fn schedule_drills(&self, now: Moment) {
        let groups: Vec<(GroupName, state::Group)> = self.log.with(|replica| {
            let replaceable = |scheduled: &ScheduledRun| is_replaceable(scheduled, now);
            let is_free =
                |group: &state::Group| group.booking.as_ref().is_none_or(replaceable) && group.active_run().is_none();
            let groups = replica.state.groups.iter().filter(|(_, group)| is_free(group) && group.unsettled.is_none());

            groups.map(|(name, group)| (name.clone(), group.clone())).collect()
        });
        // Parse group files outside the Raft log lock.
        let commands: Vec<(&str, LogCommand)> = blocking::run_now(|| {
            groups.iter().filter_map(|(name, group)| drill_schedule_change(name, group, now)).collect()
        });
        for (reason, command) in commands {
            self.propose_as_coordinator(reason, command).await;
        }
    }
}

/// Marks a plan that is about to be scheduled. A marked run does not start if it is predicted to halt after moving the
/// primary role. Runs scheduled by older Baton versions lack the mark and start without this check.
pub fn require_completion(plan: &mut ExecutionPlan) {
    plan.scope.insert(MUST_COMPLETE_KEY.to_owned(), true.into());
}

fn requires_completion(scheduled: &ScheduledRun) -> bool {
    scheduled.shown.as_ref().is_some_and(|shown| shown.scope.contains_key(MUST_COMPLETE_KEY))
}

/// The scheduled runs that are due.
fn due_runs(state: &ReplicatedState, now: Moment) -> Vec<(GroupName, ScheduledRun)> {
    let all_scheduled = state.groups.iter().filter_map(|(name, group)| Some((name, group.booking.as_ref()?)));
    let due = all_scheduled.filter(|(_, scheduled)| scheduled.missed.is_none() && scheduled.at <= now);
    due.map(|(name, scheduled)| (name.clone(), scheduled.clone())).collect()
}

/// Whether the scheduler may replace or cancel this scheduled run. A run that missed its start time is first kept for
/// `MISSED_RUN_RETENTION`, so that operators can see it.
fn is_replaceable(scheduled: &ScheduledRun, now: Moment) -> bool {
    match scheduled.missed {
        Some(_) => now.since(scheduled.at) >= MISSED_RUN_RETENTION,
        None => scheduled.is_automatic(),
    }
}

/// Returns the command that schedules a group's next drill or cancels an outdated one, with the reason to record.
fn drill_schedule_change(name: &GroupName, group: &state::Group, now: Moment) -> Option<(&'static str, LogCommand)> {
    if let Some(scheduled) = group.booking.as_ref().filter(|scheduled| scheduled.missed.is_none()) {
        // Only cancel the outdated drill here. The scheduler's next check schedules the new one.
        return is_outdated(group, scheduled).then(|| (OUTDATED, LogCommand::Unbook { group: name.clone() }));
    }
    let definition = definitions::group_of(group).ok()?;
    let at = next_drill(group, &definition, now).filter(|at| at.since(now) <= DRILL_LEAD_TIME)?;
    Some(("", schedule_drill_command(name, definition.drills.as_ref()?, at)))
}

/// The start time of the group's next drill. `None` if the group file configures no drills.
pub fn next_drill(group: &state::Group, definition: &Group, now: Moment) -> Option<Moment> {
    let drills = definition.drills.as_ref()?;
    let due = group.last_successful_transfer().plus(drills.every.span());
    definition.windows.get(&drills.window)?.next_opening(due.max(group.drill_put_off.unwrap_or_default()).max(now))
}

/// Whether an automatically scheduled drill is outdated, because the group file has changed or the role has moved.
fn is_outdated(group: &state::Group, scheduled: &ScheduledRun) -> bool {
    if !scheduled.is_automatic() {
        return false;
    }
    // If this version cannot parse the file, planning reports the error.
    let Ok(definition) = definitions::group_of(group) else { return false };
    let matches_config = |drills: &DrillSchedule| {
        drills.there == scheduled.runbook && Some(&drill_failback(drills)) == scheduled.failback()
    };
    let matches_config = definition.drills.as_ref().is_some_and(matches_config);
    !matches_config || next_drill(group, &definition, scheduled.at) != Some(scheduled.at)
}

pub fn drill_failback(drills: &DrillSchedule) -> DrillFailback {
    DrillFailback { runbook: drills.back.clone(), stay: drills.stay }
}

pub fn schedule_drill_command(name: &GroupName, drills: &DrillSchedule, at: Moment) -> LogCommand {
    LogCommand::BookDrill { group: name.clone(), at, there: drills.there.clone(), back: drill_failback(drills) }
}

/// Returns the reason why a scheduled run must not move the primary role now. A critical alert blocks every such run. A
/// failover drill is also blocked while automatic failover is paused, because an operator is then working on the group.
pub fn unattended_transfer_blocker(
    group: &state::Group,
    is_drill: bool,
    plan: &ExecutionPlan,
    alerts: &[Alert],
) -> Option<String> {
    plan.transfer_stage()?;
    let paused = group.automatic.paused.as_ref().filter(|_| is_drill);
    let paused = || paused.map(|paused| format!("automatic failover is paused by {}: {}", paused.who, paused.why));
    blocking_critical_alert(&plan.group, alerts).or_else(paused)
}

/// Describes a critical alert that an operator must resolve before the group's role moves automatically.
pub fn blocking_critical_alert(group: &GroupName, alerts: &[Alert]) -> Option<String> {
    let is_critical = |alert: &&Alert| alert.grade == AlertSeverity::Critical && alert.group.as_ref() == Some(group);
    alerts.iter().find(is_critical).map(|alert| format!("a critical alert must be resolved first: {}", alert.says))
}

/// Returns the reason why a failover drill could not fail back to the original primary, if there is one. Such a drill
/// does not start.
pub fn failback_blocker(
    name: &GroupName,
    group: &state::Group,
    failback: &DrillFailback,
    now: Moment,
) -> Option<String> {
    let DrillFailback { runbook, stay } = failback;
    let files = || -> Result<_, Fault> {
        Ok((definitions::group_of(group)?, definitions::runbook_of(group, name.as_str(), runbook)?))
    };
    let (definition, parsed_runbook) = match files() {
        Ok(files) => files,
        Err(fault) => return Some(fault.to_string()),
    };
    let (window, at) = (parsed_runbook.window.as_ref()?, now.plus(*stay));
    let is_open = definition.windows.get(window).is_some_and(|window| window.is_open(at));
    (!is_open).then(|| {
        format!("failback would be impossible: {runbook} runs in window {window}, which is closed at {}", at.utc())
    })
}

/// Warns if a change to the group's files would keep its scheduled run from starting.
pub fn definition_change_warning(
    state: &state::ReplicatedState,
    name: &GroupName,
    before: &state::Group,
    after: &state::Group,
) -> Option<String> {
    // An outdated drill is replaced automatically.
    let is_pending = |scheduled: &&ScheduledRun| scheduled.missed.is_none() && !is_outdated(after, scheduled);
    let scheduled = after.booking.as_ref().filter(is_pending).filter(|_| before.revision != after.revision)?;
    let blocker = replan(state, name, after, scheduled, scheduled.at).err()?;
    if replan(state, name, before, scheduled, scheduled.at).err().as_ref() == Some(&blocker) {
        return None;
    }
    let (ScheduledRunBlocker::Temporary(reason) | ScheduledRunBlocker::Permanent(reason)) = blocker;
    Some(format!(
        "BTN-0207 with these files, the run of {} that is scheduled for {} will not start: {}; after applying them, run \
         \"baton schedule cancel {name}\" and schedule it again",
        scheduled.runbook,
        scheduled.at.utc(),
        reason.trim_end_matches('.')
    ))
}

fn temporarily_blocked(fault: &Fault) -> ScheduledRunBlocker {
    ScheduledRunBlocker::Temporary(fault.to_string())
}

/// Plans a scheduled run again. Fails if the new plan differs from the plan that the operator saw when scheduling the
/// run.
fn replan(
    state: &state::ReplicatedState,
    name: &GroupName,
    group: &state::Group,
    scheduled: &ScheduledRun,
    now: Moment,
) -> Result<ExecutionPlan, ScheduledRunBlocker> {
    let shown = scheduled.shown.as_deref();
    let request = PlanRequest {
        runbook: scheduled.runbook.clone(),
        to: scheduled.to.clone(),
        inputs: scheduled.inputs.clone(),
        reason: shown.map_or_else(|| "a drill".to_owned(), |shown| shown.reason.clone()),
        overrides: shown.map(|shown| shown.overrides.clone()).unwrap_or_default(),
        accepted_data_loss: false,
        now,
    };
    let planned = || {
        let definition = definitions::group_of(group)?;
        let runbook = definitions::runbook_of(group, name.as_str(), &request.runbook)?;
        baton_planner::plan(&definition, &runbook, &definitions::planning_state(state, group), &request)
    };
    let plan = planned().map_err(|fault| temporarily_blocked(&fault))?;
    match shown.and_then(|shown| scheduled_plan_difference(shown, &plan)) {
        None => Ok(plan),
        Some(difference) => Err(ScheduledRunBlocker::Permanent(format!(
            "the plan has changed since the run was scheduled: {difference}"
        ))),
    }
}

#[cfg(test)]
mod tests;
