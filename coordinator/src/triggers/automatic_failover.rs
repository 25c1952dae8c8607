//! Monitors groups with automatic failover. It polls all coordinators for the health reports that they have, and starts
//! the failover runbook when the failure condition has held long enough.
//!
//! No single coordinator decides that a primary has failed. [`baton_engine::failure_detection`] decides whether the
//! condition holds. The engine decides whether the run may start, when it applies the Raft log entry. This module sends
//! no commands to agents; only the run does.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_engine::{
    command::{LogCommand, ProposalResult},
    failure_detection::{
        FailureDetectionInput, FailureDetectionPollTimer, FailureDetectionResult, FailureDetector, PrimaryVerdict,
        detect_failure, is_suspected, required_duration,
    },
    state::{self, Arbitration, OpenRunClass, RunPhase},
    supersession::{self, PlannedDowntime},
};
use baton_log::RaftLog;
use baton_model::{
    data_loss::{DataLossAcceptance, DataLossEstimate},
    group::{FailoverPolicy, FailoverPolicyMode, Group},
    ids::{ComponentName, GroupName, HostName, MemberName, RunId},
    outcome::Fault,
    plan::ExecutionPlan,
    replication::{ReplicationRole, ReplicationStatus},
    time::{Moment, TimeSpan},
};
use baton_platform::{clock::Clock, supervisor::spawn_child};
use baton_status::view::FailoverDecisionView;
use tokio::time::Instant;

use crate::{
    admission::{RunAdmissionChecker, RunTrigger, automatic_plan, readiness_task::RunbookReadinessChecker},
    agents::sessions::AgentSessionRegistry,
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation, LeaderTaskActivationReason},
    monitoring::sampler::HostStatusSampler,
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    proposer::{ProposalError, RaftProposer},
    state::{changes::outdated_groups, definitions, replica::StateReplica},
};

mod crash_loop;
mod evidence;
mod host_loss;
mod planned_downtime;
mod recheck;
mod silent_hosts;

use evidence::SuspectedFailure;
pub use host_loss::HostLossMonitor;

/// Interval for polling the coordinators while a group is monitored and no failure is suspected.
const POLL_INTERVAL: TimeSpan = TimeSpan(250);
/// Maximum pause after a poll. The monitor pauses for as long as the poll took, so that a flapping component does not
/// keep all coordinators busy.
const MAX_POLL_PAUSE: Duration = Duration::from_millis(50);
/// Retry delay after an attempt to start a failover was rejected. It grows linearly with each rejection, up to six
/// times this value.
const RETRY_BACKOFF_STEP: TimeSpan = TimeSpan::from_secs(10);
/// Retry delay while the evidence is against a failure, or incomplete.
const EVIDENCE_RETRY: TimeSpan = TimeSpan::from_secs(1);
/// Retry delay while the failover target is not ready.
const TARGET_RETRY: TimeSpan = TimeSpan::from_secs(2);

/// Detects failures and starts automatic failovers. Clones share state.
#[derive(Clone)]
pub struct AutomaticFailoverMonitor {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    reachability: ReachabilityPoller,
    sampler: HostStatusSampler,
    sessions: AgentSessionRegistry,
    readiness: RunbookReadinessChecker,
    clock: Arc<dyn Clock>,
    /// How long a host may be unreachable while its agent restarts.
    agent_restart_grace: TimeSpan,
    term_state: Arc<Mutex<FailoverMonitorState>>,
}

/// Failure detection state for one leader term.
#[derive(Default)]
struct FailoverMonitorState {
    watched: BTreeMap<GroupName, GroupFailureDetector>,
    /// Groups for which a run is being started.
    starting: BTreeSet<GroupName>,
    /// Groups whose primary's host is being checked by [`HostLossMonitor`].
    checking_host: BTreeSet<GroupName>,
    /// Runs whose failure condition is being rechecked.
    rechecking: BTreeSet<RunId>,
}

struct GroupFailureDetector {
    revision: u64,
    /// `None` if the group is not monitored.
    policy: Option<Arc<MonitoredFailoverPolicy>>,
    detector: FailureDetector,
    /// What the latest run may have stopped, and until when that is no failure.
    planned: Option<(PlannedDowntime, Moment)>,
    /// The decision already written to the Raft log for this failure. It says why the failover is blocked. If the
    /// policy is in observe mode, it says what a failover would have done.
    recorded_decision: Option<String>,
    /// Whether the last recorded decision is a refusal. It raises an alert until the end of its failure is recorded.
    is_refusal_open: bool,
    /// The earliest time of the next attempt to start a failover, after an attempt was rejected.
    retry_at: Moment,
    rejections: u32,
    /// The targets that have shared the primary's failure, and until when that counts against them.
    shared_until: BTreeMap<MemberName, Moment>,
}

/// The data needed to monitor a group, built once per group revision.
struct MonitoredFailoverPolicy {
    group: Arc<Group>,
    policy: FailoverPolicy,
    hosts: BTreeMap<ComponentName, Vec<HostName>>,
}

impl MonitoredFailoverPolicy {
    fn detection_input<'a>(&'a self, group: &'a GroupName, survey: &ReachabilitySnapshot) -> FailureDetectionInput<'a> {
        let (condition, hosts) = (&self.policy.condition, &self.hosts);
        FailureDetectionInput { group, condition, hosts, coordinators: survey.coordinators }
    }
}

impl LeaderTask for AutomaticFailoverMonitor {
    const NAME: &'static str = "automatic failover";
    const INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL.0);
    type TermState = Option<FailureDetectionPollTimer>;

    async fn tick(
        &mut self,
        activation: LeaderTaskActivation,
        pace: &mut Option<FailureDetectionPollTimer>,
    ) -> Duration {
        if activation.reason == LeaderTaskActivationReason::Event {
            *pace = None;
        }
        if !self.refresh() {
            return Self::INTERVAL;
        }
        let started = Instant::now();
        let wait = self.check_groups(pace.get_or_insert_with(|| FailureDetectionPollTimer::new(POLL_INTERVAL))).await;
        let next = Instant::now() + wait.to_std();
        tokio::time::sleep(started.elapsed().min(MAX_POLL_PAUSE)).await;
        next.saturating_duration_since(Instant::now())
    }

    async fn next_event(&mut self) {
        // Wake up when an agent reports a failed component. The other coordinators receive the same report at about the
        // same time.
        self.sessions.wait_for_component_failure().await;
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = FailoverMonitorState::default();
    }
}

impl AutomaticFailoverMonitor {
    pub fn new(
        log: RaftLog<StateReplica>,
        proposer: RaftProposer,
        reachability: ReachabilityPoller,
        readiness: RunbookReadinessChecker,
        clock: Arc<dyn Clock>,
        agent_restart_grace: TimeSpan,
    ) -> Self {
        let (sampler, sessions) = (readiness.admission().sampler.clone(), readiness.admission().sessions.clone());
        let term_state = Arc::default();
        Self { log, proposer, reachability, sampler, sessions, readiness, clock, agent_restart_grace, term_state }
    }

    fn lock(&self) -> MutexGuard<'_, FailoverMonitorState> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// The current time from the monotonic clock.
    fn now(&self) -> Moment {
        Moment(self.clock.monotonic_ms())
    }

    /// Syncs the detectors with the current groups. Returns whether any group is monitored.
    fn refresh(&self) -> bool {
        let now = self.now();
        let changed: Vec<(GroupName, state::Group)> = {
            let mut term_state = self.lock();
            self.log.with(|replica| {
                outdated_groups(&mut term_state.watched, &replica.state.groups, |watched| watched.revision)
            })
        };
        // Parse outside the locks: there may be a thousand group files.
        let read = |(name, group): (GroupName, state::Group)| {
            let monitored = monitored_policy(&group).map(Arc::new);
            (name, group, monitored)
        };
        let read: Vec<_> =
            if changed.is_empty() { Vec::new() } else { blocking::run_now(|| changed.into_iter().map(read).collect()) };
        let mut term_state = self.lock();
        for (name, group, policy) in read {
            let grace = policy.as_ref().map_or(TimeSpan(0), |monitored| monitored.policy.grace);
            let known = term_state.watched.remove(&name);
            let planned = known.as_ref().and_then(|known| known.planned.clone());
            let detector = match known {
                // Keep the existing failure detector. The group was monitored before and still is, so the detector's
                // observations remain valid.
                Some(known) if known.policy.is_some() && policy.is_some() => known.detector,
                _ => FailureDetector::start(group.epoch.0, now, grace),
            };
            let fresh = GroupFailureDetector {
                revision: group.revision,
                policy,
                detector,
                planned,
                recorded_decision: None,
                is_refusal_open: false,
                retry_at: Moment(0),
                rejections: 0,
                shared_until: BTreeMap::new(),
            };
            term_state.watched.insert(name, fresh);
        }
        term_state.watched.values().any(|watched| watched.policy.is_some())
    }

    /// Checks every monitored group, with one request to each coordinator. Returns the delay until the next check.
    async fn check_groups(&self, pace: &mut FailureDetectionPollTimer) -> TimeSpan {
        let watched: Vec<(GroupName, Arc<MonitoredFailoverPolicy>)> = {
            let term_state = self.lock();
            let with = term_state.watched.iter();
            with.filter_map(|(name, watched)| Some((name.clone(), watched.policy.clone()?))).collect()
        };
        // Skip polling if automatic failover is suspended for every group. It is suspended during a role transfer, for
        // example, and polling would take CPU time away from that transfer.
        let needs_poll = watched.iter().any(|(name, _)| self.suspension_and_epoch(name).is_some_and(|(busy, _)| !busy));
        let survey =
            if needs_poll { self.reachability.quick_snapshot().await } else { ReachabilitySnapshot::default() };
        let reports = survey.reports();
        let (mut due_in, mut suspected): (Option<TimeSpan>, bool) = (None, false);
        for (name, monitored) in watched {
            let query = monitored.detection_input(&name, &survey);
            let reports = self.without_planned_downtime(&name, &reports);
            let by_probes = detect_failure(&query, &reports);
            let passes_probes = by_probes.is_none();
            let verdict = by_probes.or_else(|| self.detect_unusable_primary(&monitored));
            let policy = &monitored.policy;
            let holds_for = if verdict.is_some() {
                required_duration(&query, &reports, policy.holds_for, self.agent_restart_grace)
            } else {
                policy.holds_for
            };
            let Some((busy, epoch)) = self.suspension_and_epoch(&name) else { continue };
            suspected |= !busy && verdict.is_none() && is_suspected(&query, &reports);
            let now = self.now();
            let finding = {
                let mut term_state = self.lock();
                let Some(watched) = term_state.watched.get_mut(&name) else { continue };
                let healthy = verdict.is_none();
                let finding = watched.detector.check(epoch, now, verdict, busy, holds_for, policy.grace);
                if healthy || busy {
                    (watched.recorded_decision, watched.retry_at, watched.rejections) = (None, Moment(0), 0);
                }
                if healthy && !busy && std::mem::take(&mut watched.is_refusal_open) {
                    spawn_child(self.clone().record_end_of_failure(name.clone()));
                }
                if now < watched.retry_at { FailureDetectionResult::NoFailure } else { finding }
            };
            if let FailureDetectionResult::Pending { since, .. } = &finding {
                let left = TimeSpan(holds_for.0.saturating_sub(now.since(*since).0));
                due_in = Some(due_in.map_or(left, |due_in| due_in.min(left)));
            }
            if let FailureDetectionResult::Confirmed { since, description } = finding
                && self.lock().starting.insert(name.clone())
            {
                // Spawn a task, so that a slow host in one group does not block the other groups.
                let automatic_failover = self.clone();
                let failure = SuspectedFailure {
                    description,
                    held_for: now.since(since),
                    reports: reports.into_owned(),
                    coordinators: survey.coordinators,
                    logins: None,
                    passes_probes,
                };
                spawn_child(async move {
                    automatic_failover.handle_failure(&name, &monitored, failure).await;
                    automatic_failover.lock().starting.remove(&name);
                });
            }
        }
        pace.next(due_in, suspected)
    }

    /// Describes a failure that no probe detects: the primary's server runs on an old copy of its data, or keeps
    /// crashing.
    fn detect_unusable_primary(&self, monitored: &MonitoredFailoverPolicy) -> Option<String> {
        let name = &monitored.group.name;
        let now = self.proposer.now();
        self.log.with(|replica| {
            // That is no reason to supersede another run, but the failover's own run checks its cause again.
            let is_recheck = replica.state.open_run(name).is_some_and(|run| run.phase == RunPhase::Checking);
            if !is_recheck && replica.state.open_run_class(name).is_some_and(OpenRunClass::has_control) {
                return None;
            }
            if replica.state.groups.get(name)?.replication.is_primary_outdated {
                return Some("the primary was restarted on an old copy of its data".to_owned());
            }
            crash_loop::detect(&replica.state, name, now)
        })
    }

    /// Returns whether automatic failover is suspended for the group (for example by an open run), and the group's
    /// epoch.
    fn suspension_and_epoch(&self, name: &GroupName) -> Option<(bool, u64)> {
        self.log.with(|replica| {
            let group = replica.state.groups.get(name)?;
            let must_wait = replica.state.arbitrate_failover(name) == Some(Arbitration::Wait);
            Some((is_failover_suspended(group) || must_wait, group.epoch.0))
        })
    }

    /// Handles a failure condition that has held long enough. Starts the failover runbook or, in observe mode, only
    /// records what a failover would have done.
    async fn handle_failure(&self, name: &GroupName, monitored: &MonitoredFailoverPolicy, failure: SuspectedFailure) {
        let verdict = self.judge(monitored, &failure).await;
        if let PrimaryVerdict::Contradicted(reason) = &verdict {
            let description = format!("{}: {reason} ({})", FailoverDecisionView::BLOCKED_PREFIX, failure.description);
            self.retry_after(name, EVIDENCE_RETRY);
            return self.record_decision_once(name, reason, description).await;
        }

        let evidence = format!("{}, for {}", failure.description, failure.held_for);
        let choice = self.choose_plan(name, monitored, &failure, &evidence).await;
        if monitored.policy.mode != FailoverPolicyMode::On {
            let blocker = choice.err().and_then(|(blocker, _)| blocker);
            let (code, blocker) =
                blocker.map(|fault| (fault.code, fault.message.trim_end_matches('.').to_owned())).unzip();
            self.back_off(name);
            let description = automatic_plan::describe_observed(&monitored.policy, &evidence, blocker.as_deref());
            return self.record_decision_once(name, code.as_deref().unwrap_or("observed"), description).await;
        }
        let (started, waits_for_target) = match choice {
            Ok(_) if verdict == PrimaryVerdict::Undecided => return self.retry_after(name, EVIDENCE_RETRY),
            Ok((plan, acceptance)) => (self.start(plan, acceptance, &evidence).await, false),
            Err((fault, waits_for_target)) => (Err(fault), waits_for_target),
        };
        match started {
            Ok(run) => tracing::warn!(%run, group = %name, "automatic failover started: {evidence}"),
            // The proposal timed out, or this node lost leadership. Nothing needs to be done, because the next check
            // will detect the primary's failure again.
            Err(None) => {}
            Err(Some(fault)) => {
                // The run that the plan was to supersede may have just ended. Below feature level 10, the cooldown
                // applies to a lost host too.
                match waits_for_target || [btn::GROUP_BUSY, btn::AUTOMATIC_COOLDOWN].contains(&fault.code.as_str()) {
                    true => self.retry_after(name, TARGET_RETRY),
                    false => self.back_off(name),
                }
                let description = format!("{}: {fault} ({evidence})", FailoverDecisionView::BLOCKED_PREFIX);
                self.record_decision_once(name, &fault.code, description).await
            }
        }
    }

    /// Returns the plan for the best target that may be promoted. Otherwise returns the blocker of the best target, and
    /// whether any target may become ready soon.
    async fn choose_plan(
        &self,
        name: &GroupName,
        monitored: &MonitoredFailoverPolicy,
        failure: &SuspectedFailure,
        evidence: &str,
    ) -> Result<(ExecutionPlan, Option<DataLossAcceptance>), (Option<Fault>, bool)> {
        let (definition, policy, now) = (&monitored.group, &monitored.policy, self.proposer.now());
        let state = self.log.with(|replica| replica.group_with_dependencies(name));
        let group = state.groups.get(name).ok_or_else(|| (Some(group_not_found(name)), false))?;
        let (mut blocker, mut waits_for_target) = (None, false);
        let observed = self.admission().observe(name);
        if let Some(refusal) = group.cooldown_refusal(name, now)
            && !observed.is_primary_host_lost(group, definition)
        {
            return Err((Some(refusal), true));
        }
        let findings = self.readiness.findings_for_failover(&state, definition, &policy.runbook, &observed).await;
        let mut targets = automatic_plan::ranked_targets(group, definition, &policy.to, &observed, &findings);
        // An operator has chosen the members of an interrupted move, and other groups may be waiting for one of them.
        let chosen = self.log.with(|replica| {
            let run = replica.state.moving_run(name)?;
            if run.transferred { Some(run.plan.old.clone()) } else { run.plan.new.clone() }
        });
        let is_ready = |member: &MemberName| {
            observed.replication.get(member).is_none_or(|own| {
                let ReplicationStatus { role, database_problems, .. } = &own.status;
                *role == ReplicationRole::Standby && database_problems.is_empty() && !own.would_serve_worse()
            })
        };
        targets.sort_by_key(|target| !(*target == chosen && chosen.as_ref().is_some_and(is_ready)));
        let is_crash_loop = failure.passes_probes && !group.replication.is_primary_outdated;
        for to in targets {
            match blocking::run_now(|| automatic_plan::plan(&state, group, definition, policy, to, evidence, now)) {
                Ok(mut plan) => {
                    if automatic_plan::needs_lossy_variant(group, policy, &plan, &observed) {
                        let lossy = || automatic_plan::lossy_variant(&state, group, definition, &plan, now);
                        plan = blocking::run_now(lossy).unwrap_or(plan);
                    }
                    let plan = self.log.with(|replica| supersession::for_automatic_failover(&replica.state, plan));
                    let decision = self.admission().check_start(&plan, RunTrigger::Automatic).await;
                    let shared = plan.new.as_ref().and_then(|target| {
                        let worse = failure.worse_than_crash_loop(monitored, target, observed.replication.get(target));
                        worse.filter(|_| is_crash_loop).or_else(|| self.shared_failure(monitored, failure, target))
                    });
                    if decision.blockers.is_empty() && shared.is_none() {
                        let acceptance = self.accept_loss(&plan).filter(|_| !decision.data_at_risk.is_empty());
                        return Ok((plan, acceptance));
                    }
                    // The replication lag may become known, or shrink.
                    let is_over_limit = policy.max_data_loss.is_some() && !decision.data_at_risk.is_empty();
                    waits_for_target |= decision.unready_target.is_some() || shared.is_some() || is_over_limit;
                    blocker = blocker.or(decision.first_blocker()).or(shared);
                }
                Err(fault) => blocker = blocker.or(Some(fault)),
            }
        }
        Err((blocker, waits_for_target))
    }

    /// Builds the record of a loss that admission has found to be within `automatic.max_data_loss`.
    fn accept_loss(&self, plan: &ExecutionPlan) -> Option<DataLossAcceptance> {
        let replication = self.sampler.replication(&plan.group);
        let target = replication.get(plan.new.as_ref()?)?;
        let estimate = DataLossEstimate::from_lag(replication.get(&plan.old), target, self.proposer.now());
        Some(DataLossAcceptance { typed: plan.group.to_string(), bill: estimate })
    }

    fn admission(&self) -> RunAdmissionChecker<'_> {
        RunAdmissionChecker { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    /// Schedules an early retry, so that the failover starts as soon as its obstacle is gone.
    fn retry_after(&self, name: &GroupName, delay: TimeSpan) {
        let retry_at = self.now().plus(delay);
        if let Some(watched) = self.lock().watched.get_mut(name) {
            watched.retry_at = retry_at;
        }
    }

    async fn start(
        &self,
        plan: ExecutionPlan,
        acceptance: Option<DataLossAcceptance>,
        evidence: &str,
    ) -> Result<RunId, Option<Fault>> {
        let command = LogCommand::StartRun {
            digest: plan.digest(),
            plan: Box::new(plan),
            acceptance: acceptance.map(Box::new),
            cause: Some(evidence.to_owned()),
        };
        match self.proposer.propose(self.proposer.local_actor(), evidence, None, command).await {
            Ok(ProposalResult::Started { run }) => Ok(run),
            Ok(_) => Err(None),
            Err(ProposalError::Refused(fault)) => Err(Some(fault)),
            Err(error) => {
                tracing::debug!(%error, "failed to start the automatic failover run");
                Err(None)
            }
        }
    }

    /// Delays the next failover attempt after a rejection, because each attempt writes a large plan to the Raft log.
    fn back_off(&self, name: &GroupName) {
        let now = self.now();
        if let Some(watched) = self.lock().watched.get_mut(name) {
            watched.rejections = (watched.rejections + 1).min(6);
            watched.retry_at = now.plus(TimeSpan(RETRY_BACKOFF_STEP.0 * u64::from(watched.rejections)));
        }
    }

    /// Records the decision in the Raft log once per failure, so that a policy in observe mode does not fill the log.
    async fn record_decision_once(&self, name: &GroupName, kind: &str, description: String) {
        {
            let mut term_state = self.lock();
            let Some(watched) = term_state.watched.get_mut(name) else { return };
            if watched.recorded_decision.as_deref() == Some(kind) {
                return;
            }
            watched.recorded_decision = Some(kind.to_owned());
            watched.is_refusal_open = description.starts_with(FailoverDecisionView::BLOCKED_PREFIX);
        }
        tracing::warn!(group = %name, "{description}");
        let command = LogCommand::RecordJudgement { group: name.clone(), what: description };
        if let Err(error) = self.proposer.propose(self.proposer.local_actor(), "", None, command).await {
            tracing::debug!(%error, "failed to record the automatic failover decision");
            if let Some(watched) = self.lock().watched.get_mut(name) {
                watched.recorded_decision = None;
            }
        }
    }

    async fn record_end_of_failure(self, name: GroupName) {
        let what = "the failure has ended".to_owned();
        let command = LogCommand::RecordJudgement { group: name.clone(), what };
        if let Err(error) = self.proposer.propose(self.proposer.local_actor(), "", None, command).await {
            tracing::debug!(%error, "failed to record the end of the failure");
            if let Some(watched) = self.lock().watched.get_mut(&name) {
                watched.is_refusal_open = true;
            }
        }
    }
}

/// Whether automatic failover is suspended for the group: it is paused or disabled. After
/// disaster recovery, it is also suspended until an operator confirms the primary. Otherwise, a failure detected before
/// the confirmation would start a failover right after it.
fn is_failover_suspended(group: &state::Group) -> bool {
    let automatic = &group.automatic;
    let is_stopped = automatic.paused.is_some() || automatic.limited.is_some();
    is_stopped || group.unsettled.is_some() || !group.emergency.is_empty()
}

/// The group's active automatic failover policy, if any.
fn monitored_policy(group: &state::Group) -> Option<MonitoredFailoverPolicy> {
    let definition = definitions::group_of(group).ok()?;
    let policy = definition.failover_policy()?.clone();
    if policy.mode == FailoverPolicyMode::Off {
        return None;
    }
    // The policy may name a fixed failover target in `to`. If that member is already primary, there is nothing to
    // monitor, and "baton status" says so.
    if policy.fixed_target() == Some(&group.primary) {
        return None;
    }
    let hosts = baton_planner::assign::hosts_of_components(&definition, &group.primary);
    Some(MonitoredFailoverPolicy { group: definition, policy, hosts })
}

fn group_not_found(name: &GroupName) -> Fault {
    Fault::new(btn::NO_SUCH_GROUP, format!("group {name} does not exist."), "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::definitions::tests::{UNFENCED, stored};

    #[test]
    fn automatic_failover_is_suspended_until_operator_confirms_primary() {
        let (_, mut group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        assert!(!is_failover_suspended(&group));
        group.unsettled = Some(Moment(1));
        assert!(is_failover_suspended(&group));
    }
}
