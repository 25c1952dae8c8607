//! Checks whether each group's runbooks are ready to run: plans them, and runs their prechecks on the hosts.
//!
//! Each group is checked at fixed wall clock times, so that a new leader continues the schedule. An extra check follows
//! soon after a run finishes, an agent reconnects, or the group changes (its file, its primary, or the values that runs
//! have saved). A group is never checked while it has an unfinished run.
//!
//! A runbook counts as not ready only after two consecutive failed checks. A single failure may be a brief condition
//! that a real run would wait out.
//!
//! The checks must not delay other work. They query only a few hosts at a time, and their planning waits in the same
//! queue as operators' requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_decision::{AgentState, GroupSnapshot};
use baton_engine::{command::LogCommand, state};
use baton_log::RaftLog;
use baton_model::{
    digest::Digest,
    ids::{GroupName, HostName, RunbookName},
    outcome::{DryRunObservation, Fault},
    passwords::PasswordMask,
    plan::ExecutionPlan,
    readiness::{LatestRunbookReadiness, RunbookReadiness},
    time::{Moment, TimeSpan},
};
use baton_platform::supervisor::spawn_child;
use baton_status::view::{RunbookReadinessView, RunbookView};
use futures::{StreamExt as _, stream};
use serde_json::Value;
use tokio::sync::Semaphore;

use self::logins::LoginChecks;
use crate::{
    admission::{
        RunAdmissionChecker, RunTrigger,
        readiness::{self, DryRunFindings, HostCheckKey, HostCheckResults, RunbookReadinessPlan},
    },
    agents::sessions::{AgentSessionRegistry, SessionId},
    blocking,
    leader_task::{LeaderTask, LeaderTaskActivation},
    monitoring::{config_drift::ConfigDriftChecker, sampler::HostStatusSampler},
    peers::reachability::ReachabilitySnapshot,
    proposer::RaftProposer,
    state::{definitions, replica::StateReplica},
};

mod logins;

/// How often to look for groups whose runbook readiness check is due.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between a change to a group and its readiness check, so that a burst of changes needs only one check.
const DEBOUNCE_DELAY: TimeSpan = TimeSpan::from_secs(30);
/// Minimum interval between checks of a group. A runbook that was not ready is rechecked after this time.
const MIN_CHECK_INTERVAL: TimeSpan = TimeSpan::from_secs(45);
/// If one of a group's runbooks is not ready, the group is checked again this long after a run ends.
const RECHECK_DELAY: TimeSpan = TimeSpan::from_secs(3);
/// Limit on groups that are checked concurrently.
const MAX_CONCURRENT_GROUPS: usize = 4;
/// Limit on concurrent host queries, across all groups.
const MAX_CONCURRENT_QUERIES: usize = 8;
/// The maximum number of host queries in one readiness check of a group. Further queries are skipped.
const MAX_QUERIES_PER_CHECK: usize = 256;
/// Timeout for one host's response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Periodically checks runbook readiness. Clones share state.
#[derive(Clone)]
pub struct RunbookReadinessChecker {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    sampler: HostStatusSampler,
    drift_checker: ConfigDriftChecker,
    term_state: Arc<Mutex<ReadinessCheckerState>>,
    permits: Arc<Semaphore>,
}

/// The readiness checker's in-memory state. It is reset whenever the Raft leader changes.
#[derive(Default)]
struct ReadinessCheckerState {
    initialized: bool,
    groups: BTreeMap<GroupName, RunbookReadinessSchedule>,
    /// The agents that were connected at the last tick.
    connected: BTreeMap<HostName, SessionId>,
}

/// A value that is compared to detect changes to a group: `(revision, last run number, whether a run is unfinished)`.
type GroupChangeMarker = (u64, u64, bool);

struct RunbookReadinessSchedule {
    version: GroupChangeMarker,
    /// The check interval from the group file. `None` if checks are disabled.
    interval: Option<TimeSpan>,
    next: Moment,
    /// The time of an extra readiness check. The next regular check still takes place.
    recheck: Option<Moment>,
    last_checked: Moment,
    busy: bool,
    verdicts: BTreeMap<RunbookName, CachedRunbookReadiness>,
    /// Runbooks that have failed exactly one readiness check. They count as not ready only if they also fail the next
    /// one.
    failed_once: BTreeSet<RunbookName>,
    logins: LoginChecks,
}

struct CachedRunbookReadiness {
    verdict: LatestRunbookReadiness,
    skipped: Vec<String>,
    findings: DryRunFindings,
}

/// The result of one readiness check of a runbook.
struct ReadinessCheckResult {
    readiness: RunbookReadiness,
    skipped: Vec<String>,
    findings: DryRunFindings,
}

/// Returns the time of the group's first regular readiness check after `after`. The offset within the interval is a
/// hash of the group's name, so that checks are spread out and every leader computes the same times.
fn next_check_time(name: &GroupName, interval: TimeSpan, after: Moment) -> Moment {
    let digest = Digest::of_bytes(name.as_str().as_bytes());
    let offset = u64::from_str_radix(&digest.short()[..8], 16).unwrap_or_default() % interval.0;
    let elapsed = (after.0 + interval.0 - offset) % interval.0;
    after.plus(TimeSpan(interval.0 - elapsed))
}

impl RunbookReadinessSchedule {
    fn new() -> Self {
        Self {
            version: GroupChangeMarker::default(),
            interval: None,
            next: Moment(u64::MAX),
            recheck: None,
            last_checked: Moment::default(),
            busy: false,
            verdicts: BTreeMap::new(),
            failed_once: BTreeSet::new(),
            logins: LoginChecks::default(),
        }
    }

    fn can_check(&self) -> bool {
        let (_, _, is_open) = self.version;
        self.interval.is_some() && !self.busy && !is_open
    }

    fn is_due(&self, now: Moment) -> bool {
        self.can_check() && (self.next <= now || self.recheck.is_some_and(|at| at <= now))
    }

    /// Schedules an extra check if a runbook is not ready, here or in the `recorded` results of an earlier leader. A run
    /// that just finished may have fixed the cause, and the alert should clear promptly.
    fn recheck_if_not_ready(&mut self, recorded: &BTreeMap<RunbookName, LatestRunbookReadiness>, now: Moment) {
        let mut results = self.verdicts.values().map(|known| &known.verdict).chain(recorded.values());
        let is_not_ready = results.any(|result| matches!(result.readiness, RunbookReadiness::NotReady { .. }));
        self.recheck = is_not_ready.then(|| now.plus(RECHECK_DELAY));
    }

    /// Schedules a readiness check shortly after a change to the group, but no sooner than the minimum interval allows.
    /// A check that is already overdue is postponed to the same time.
    fn schedule_soon(&mut self, now: Moment) {
        let soon = now.plus(DEBOUNCE_DELAY).max(self.last_checked.plus(MIN_CHECK_INTERVAL));
        if self.next <= now || soon < self.next {
            self.next = soon;
        }
    }

    /// Stores the results of a group's readiness check. `recorded` holds the results that are already in the Raft log.
    fn apply_results(
        &mut self,
        results: BTreeMap<RunbookName, ReadinessCheckResult>,
        recorded: &BTreeMap<RunbookName, LatestRunbookReadiness>,
        now: Moment,
    ) {
        self.last_checked = now;
        self.verdicts.retain(|runbook, _| results.contains_key(runbook));
        for (runbook, ReadinessCheckResult { readiness, skipped, findings }) in results {
            let before = self.verdicts.get(&runbook).map(|known| &known.verdict).or_else(|| recorded.get(&runbook));
            let is_broken = |readiness: &RunbookReadiness| matches!(readiness, RunbookReadiness::NotReady { .. });
            // A host that does not respond has not fixed the known cause, and its alert must not be resolved.
            let readiness = match (&readiness, before) {
                (RunbookReadiness::NotReady { because }, Some(before))
                    if because.is_no_response() && is_broken(&before.readiness) =>
                {
                    before.readiness.clone()
                }
                _ => readiness,
            };
            let is_change = is_broken(&readiness) && before.is_none_or(|before| !is_broken(&before.readiness));
            if is_broken(&readiness) {
                self.next = self.next.min(now.plus(MIN_CHECK_INTERVAL));
            }
            if is_change && self.failed_once.insert(runbook.clone()) {
                continue;
            }
            self.failed_once.remove(&runbook);
            let since =
                before.filter(|before| before.readiness.has_same_state(&readiness)).map_or(now, |before| before.since);
            self.verdicts.insert(
                runbook,
                CachedRunbookReadiness { verdict: LatestRunbookReadiness { since, readiness }, skipped, findings },
            );
        }
    }

    /// The results that are not yet recorded in the Raft log.
    fn unrecorded_results(
        &self,
        recorded: &BTreeMap<RunbookName, LatestRunbookReadiness>,
    ) -> BTreeMap<RunbookName, RunbookReadiness> {
        let is_change = |runbook: &RunbookName, readiness: &RunbookReadiness| {
            recorded.get(runbook).is_none_or(|recorded| !recorded.readiness.has_same_reason(readiness))
        };
        let known = self.verdicts.iter().map(|(runbook, known)| (runbook, &known.verdict.readiness));
        let changes = known.filter(|(runbook, readiness)| is_change(runbook, readiness));
        changes.map(|(runbook, readiness)| (runbook.clone(), readiness.clone())).collect()
    }
}

impl LeaderTask for RunbookReadinessChecker {
    const NAME: &'static str = "readiness check";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, _: &mut ()) -> Duration {
        let now = self.proposer.now();
        self.refresh(now);
        for name in self.take_due_groups(now) {
            let check = self.clone();
            spawn_child(async move { check.check_group(&name).await });
        }
        self.start_login_checks(now);
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = ReadinessCheckerState::default();
    }
}

impl RunbookReadinessChecker {
    pub fn new(
        log: RaftLog<StateReplica>,
        proposer: RaftProposer,
        sessions: AgentSessionRegistry,
        sampler: HostStatusSampler,
        drift_checker: ConfigDriftChecker,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES));
        Self { log, proposer, sessions, sampler, drift_checker, term_state: Arc::default(), permits }
    }

    pub fn admission(&self) -> RunAdmissionChecker<'_> {
        RunAdmissionChecker { log: &self.log, sampler: &self.sampler, sessions: &self.sessions }
    }

    fn lock(&self) -> MutexGuard<'_, ReadinessCheckerState> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// Syncs the schedules with the current groups and agent sessions.
    fn refresh(&self, now: Moment) {
        let connected: BTreeMap<HostName, SessionId> = self.sessions.all().into_iter().collect();
        let (is_first_tick, changed) = {
            let mut term_state = self.lock();
            let is_first_tick = !std::mem::replace(&mut term_state.initialized, true);
            if is_first_tick {
                term_state.connected.clone_from(&connected);
            }
            let before = std::mem::replace(&mut term_state.connected, connected);
            let reconnected = term_state.connected.iter().filter(|(host, id)| before.get(*host) != Some(*id));
            let reconnected: Vec<HostName> = reconnected.map(|(host, _)| host.clone()).collect();
            let (schedule, mut changed) = (&mut term_state.groups, Vec::new());
            self.log.with(|replica| {
                let groups = &replica.state.groups;
                schedule.retain(|name, _| groups.contains_key(name));
                for (name, group) in groups {
                    let version = (group.revision, group.last_run, group.open_run.is_some());
                    let reconnected_host = reconnected.iter().any(|host| group.definition.hosts.contains(host));
                    let known = schedule.entry(name.clone()).or_insert_with(RunbookReadinessSchedule::new);
                    let is_same = std::mem::replace(&mut known.version, version) == version;
                    if !is_same || reconnected_host {
                        known.schedule_soon(now);
                    }
                    if !is_same {
                        known.recheck_if_not_ready(&group.readiness, now);
                        known.logins.forget_queries();
                        changed.push((name.clone(), group.clone()));
                    }
                }
            });
            (is_first_tick, changed)
        };
        if changed.is_empty() {
            return;
        }
        // Parse the changed group files without holding a lock, because there may be a thousand of them. Parse errors
        // are reported elsewhere.
        let read = |(name, group): (GroupName, state::Group)| {
            let interval = definitions::group_of(&group).ok().and_then(|definition| definition.readiness_interval());
            (name, interval)
        };
        let read: Vec<(GroupName, Option<TimeSpan>)> = blocking::run_now(|| changed.into_iter().map(read).collect());
        let mut term_state = self.lock();
        for (name, interval) in read {
            let Some(schedule) = term_state.groups.get_mut(&name) else { continue };
            schedule.interval = interval;
            // On a new leader's first tick, use the group's regular check time, so that the previous leader's schedule
            // continues.
            if let Some(interval) = interval.filter(|_| is_first_tick) {
                schedule.next = next_check_time(&name, interval, now);
            }
        }
    }

    /// Returns the groups whose readiness check is due, and marks them as being checked.
    fn take_due_groups(&self, now: Moment) -> Vec<GroupName> {
        let mut term_state = self.lock();
        let free =
            MAX_CONCURRENT_GROUPS.saturating_sub(term_state.groups.values().filter(|schedule| schedule.busy).count());
        let due = term_state.groups.iter_mut().filter(|(_, schedule)| schedule.is_due(now));
        let mut due: Vec<(&GroupName, &mut RunbookReadinessSchedule)> = due.collect();
        due.sort_by_key(|(_, schedule)| schedule.next);
        due.truncate(free);
        let begin = |(name, schedule): (&GroupName, &mut RunbookReadinessSchedule)| {
            if schedule.next <= now {
                schedule.next = next_check_time(name, schedule.interval?, now);
            }
            schedule.recheck = None;
            schedule.busy = true;
            Some(name.clone())
        };
        due.into_iter().filter_map(begin).collect()
    }

    async fn check_group(&self, name: &GroupName) {
        let results = self.check_runbooks(name).await;
        let now = self.proposer.now();
        let recorded = self.log.with(|replica| replica.state.groups.get(name).map(|group| group.readiness.clone()));
        let changes = {
            let mut term_state = self.lock();
            // The schedule is gone if the Raft leader changed or the group was removed during the check.
            let Some(schedule) = term_state.groups.get_mut(name) else { return };
            schedule.busy = false;
            let (Some(results), Some(recorded)) = (results, recorded) else { return };
            schedule.apply_results(results, &recorded, now);
            schedule.unrecorded_results(&recorded)
        };
        if changes.is_empty() {
            return;
        }
        let command = LogCommand::RecordReadiness { group: name.clone(), found: changes };
        // If this proposal fails, the next readiness check proposes the result again.
        if let Err(error) = self.proposer.propose_own("", command).await {
            tracing::debug!(%error, "failed to record runbook readiness");
        }
    }

    /// Checks the readiness of the group's runbooks. Returns `None` if the group changed during the check, or if its
    /// file does not parse.
    async fn check_runbooks(&self, name: &GroupName) -> Option<BTreeMap<RunbookName, ReadinessCheckResult>> {
        let state = self.log.with(|replica| replica.group(name));
        let group = state.groups.get(name)?;
        let definition = definitions::group_of(group).ok()?;
        let admission = self.admission();
        let refusal = |plan: &ExecutionPlan| {
            let mut decision = admission.check_cached(plan, RunTrigger::Operator);
            // The operator confirms that the primary is off when starting the failover, so that is no readiness problem.
            if plan.is_failover() {
                decision.assume_primary_is_off();
            }
            decision.first_blocker_or_unready_target()
        };
        let mut dry_runs: BTreeMap<&RunbookName, Result<RunbookReadinessPlan, String>> = BTreeMap::new();
        for runbook in group.definition.runbooks.keys() {
            let plan = || readiness::plan(&state, &definition, runbook, refusal, self.proposer.now());
            dry_runs.insert(runbook, blocking::run_queued(plan).await);
        }
        let mut checks: Vec<_> = dry_runs.values().flatten().flat_map(|dry_run| &dry_run.checks).collect();
        checks.sort_by_key(|check| !check.is_precheck);
        let mut keys = BTreeSet::new();
        checks.retain(|check| keys.insert(check.key()));
        let query_count = checks.len();
        let queries = checks.iter().take(MAX_QUERIES_PER_CHECK).map(|check| (check.key(), check.task.params.clone()));
        let queries: BTreeMap<HostCheckKey, Value> = queries.collect();
        let skipped_queries = (query_count > MAX_QUERIES_PER_CHECK).then(|| {
            format!("{} of {query_count} host queries: too many for one check", query_count - MAX_QUERIES_PER_CHECK)
        });
        let mut responses = self.query_hosts(group, name, queries).await?;
        blocking::run_queued(|| mask_responses(&definitions::passwords(&group.definition).mask(), &mut responses))
            .await;
        let drift = self.drift_checker.differences(&definition, &group.primary);
        let results = dry_runs.into_iter().map(|(runbook, dry_run)| {
            let results = match dry_run {
                Ok(dry_run) => ReadinessCheckResult {
                    readiness: dry_run.verdict(&responses, &drift),
                    findings: dry_run.findings(&responses),
                    skipped: dry_run.skipped.into_iter().chain(skipped_queries.clone()).collect(),
                },
                Err(because) => ReadinessCheckResult {
                    readiness: RunbookReadiness::NotTried { because },
                    skipped: Vec::new(),
                    findings: DryRunFindings::default(),
                },
            };
            (runbook.clone(), results)
        });
        Some(results.collect())
    }

    /// Runs each query once, even if several runbooks share it. Stops and returns `None` if a run has started or the
    /// group has changed.
    async fn query_hosts(
        &self,
        group: &state::Group,
        name: &GroupName,
        queries: BTreeMap<HostCheckKey, Value>,
    ) -> Option<HostCheckResults> {
        let unreachable: Mutex<BTreeMap<HostName, Fault>> = Mutex::default();
        let known = || unreachable.lock().expect("the lock is not poisoned");
        let is_unchanged = || {
            self.log.with(|replica| {
                let now = replica.state.groups.get(name);
                now.is_some_and(|now| now.revision == group.revision && now.active_run().is_none())
            })
        };
        let (known, is_unchanged) = (&known, &is_unchanged);
        let responses = stream::iter(queries).map(|(query, params)| async move {
            let _permit = self.permits.acquire().await.ok()?;
            if !is_unchanged() {
                return None;
            }
            let earlier_error = known().get(&query.0).cloned();
            let response = match earlier_error {
                Some(fault) => Err(fault),
                None => self.sessions.observe(&query.0, &query.1, &params, QUERY_TIMEOUT).await,
            };
            // An unreachable host is not queried again in the same check.
            if let Err(fault) = &response
                && fault.is_no_response()
            {
                known().insert(query.0.clone(), fault.clone());
            }
            Some((query, response))
        });
        let responses: Vec<_> = responses.buffered(MAX_CONCURRENT_QUERIES).collect().await;
        let responses: Option<HostCheckResults> = responses.into_iter().collect();
        responses.filter(|_| is_unchanged())
    }

    /// Returns what this coordinator knows about the group, without querying any host. `clock` is the monotonic time.
    pub fn snapshot(&self, name: &GroupName, survey: &ReachabilitySnapshot, clock: Moment) -> Option<GroupSnapshot> {
        let state = self.log.with(|replica| replica.group(name));
        let mut snapshot = GroupSnapshot::new(state.into(), name, self.proposer.now())?;
        let (probes, span) = (self.sessions.observations(), |own: Duration| TimeSpan(own.as_millis() as u64));
        let agent = |host: &HostName| AgentState {
            connected_for: self.sessions.connected_for(host).map(span),
            last_heartbeat: Some(Moment(clock.0.saturating_sub(span(self.sessions.silent_for(host)).0))),
            lease: self.sessions.lease_report(host, name).map(|(report, _)| report),
            probes: probes.get(host).into_iter().flatten().filter(|probe| probe.group == *name).cloned().collect(),
        };

        snapshot.agents = snapshot.group().definition.hosts.iter().map(|host| (host.clone(), agent(host))).collect();
        snapshot.observed = self.admission().observe(name);
        snapshot.findings = self.findings(name);
        snapshot.reports = survey.reports_about(&snapshot);
        (snapshot.voters, snapshot.clock) = (survey.coordinators, clock);
        Some(snapshot)
    }

    fn findings(&self, name: &GroupName) -> DryRunFindings {
        let term_state = self.lock();
        let verdicts = term_state.groups.get(name).into_iter().flat_map(|schedule| schedule.verdicts.values());
        verdicts.fold(DryRunFindings::default(), |all, known| all.merge(&known.findings))
    }

    /// Adds the readiness of each runbook to the group's runbook views.
    pub fn add_readiness(&self, name: &GroupName, group: &state::Group, views: &mut [RunbookView]) {
        let term_state = self.lock();
        let known = term_state.groups.get(name).map(|schedule| &schedule.verdicts);
        for view in views {
            let latest = known.and_then(|known| known.get(&view.name));
            let verdict = latest.map(|known| &known.verdict).or_else(|| group.readiness.get(&view.name));
            let skipped = latest.map_or_else(Vec::new, |known| known.skipped.clone());
            view.ready = verdict.cloned().map(|LatestRunbookReadiness { since, readiness }| RunbookReadinessView {
                readiness,
                since,
                left_out: skipped,
            });
        }
    }
}

#[cfg(test)]
impl RunbookReadinessChecker {
    /// Checks the group immediately, regardless of its schedule.
    pub async fn check_now(&self, name: &GroupName) {
        self.refresh(self.proposer.now());
        self.check_group(name).await;
    }
}

/// The results of a check outlive the revision of the files, and with it the knowledge of its passwords.
fn mask_responses(mask: &PasswordMask, responses: &mut HostCheckResults) {
    for response in responses.values_mut() {
        match response {
            Ok(
                DryRunObservation::InPlace { note: text }
                | DryRunObservation::Differs { change: text }
                | DryRunObservation::CannotTell { why: text },
            ) => mask.mask_text(text),
            Err(fault) => {
                mask.mask_text(&mut fault.message);
                mask.mask_text(&mut fault.remedy);
            }
        }
    }
}

#[cfg(test)]
mod tests;
