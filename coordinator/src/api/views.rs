//! Builds the JSON views that operators request. Each view is built from a copy of the replicated state, so that the
//! state lock is not held.
//!
//! The operator API has already authorized the caller. Work that grows with the number of hosts and steps runs in the
//! queue for CPU-heavy work.

use std::collections::BTreeSet;

use baton_engine::state::Run;
use baton_macros::async_trait;
use baton_model::{
    alert::{self, Alert},
    audit::AuditRecord,
    author::ChangeActor,
    ids::{GroupName, HostName, RunId, StepId},
    quarter::CalendarQuarter,
    time::Moment,
    verdict::GroupVerdict,
    view::{AuditExportPage, GroupView, QuarterlyReportView, RunView, StaleStateView, SystemStatusView},
};
use baton_wire::{fault::to_status, length::RESPONSE_BYTES_MAX};
use bytes::Bytes;
use serde::Serialize;
use tonic::Status;

use super::{
    errors::{error_status, parse_name, run_not_found},
    gate::StateFreshness,
    operator::OperatorApi,
    response_size,
};
use crate::authorization::host_access;
use crate::{
    admission::{permanent_slots, role_drift},
    authorization::{AuthorizationTarget, OperatorApiCall, VisibleGroups},
    blocking,
    cluster::recovery::DisasterRecoveryStatus,
    forecast::{FailedRecoveries, ForecastInput, forecast},
    notifications::notifier::AlertSource,
    peers::reachability::ReachabilitySnapshot,
    state::{definitions, replica::StateReplica},
    views,
};

/// Bytes of an API response that are reserved for everything except the JSON payload.
const ENVELOPE_BYTES: usize = 64 << 10;
/// Maximum bytes of audit trail lines per response.
const AUDIT_BYTES: usize = 4 << 20;

pub(super) fn json<T: Serialize>(value: &T) -> Bytes {
    serde_json::to_vec(value).expect("views have string keys and no failing serializers").into()
}

/// Serializes the value as JSON, or fails if it exceeds the response size limit.
pub(super) fn document<T: Serialize>(value: &T) -> Result<Bytes, Status> {
    let json = json(value);
    if json.len() + ENVELOPE_BYTES <= RESPONSE_BYTES_MAX {
        return Ok(json);
    }
    let message = format!("the response of {} bytes would exceed the limit of {RESPONSE_BYTES_MAX}.", json.len());
    Err(error_status(btn::RESPONSE_TOO_LARGE, message, "Request less data: a single group or a single run."))
}

/// Parses a run ID such as `pom-17`. A step and host may follow, as in `pom-17 4 db1`, to request that task's
/// untruncated output.
pub(super) fn parse_run_and_task(text: &str) -> Result<(RunId, Option<(StepId, HostName)>), Status> {
    let Some((run, task)) = text.split_once(' ') else { return Ok((parse_name(text)?, None)) };
    let (step, host) = task.rsplit_once(' ').unwrap_or((task, ""));
    Ok((parse_name(run)?, Some((StepId(step.to_owned()), parse_name(host)?))))
}

impl OperatorApi {
    /// The error for a run that never existed or is no longer retained.
    pub(super) fn run_not_found(&self, id: &RunId) -> Status {
        self.log.with(|replica| run_not_found(&replica.state, id))
    }

    /// Builds the full view of a run. Slow if the run has many hosts.
    fn run_view(&self, id: &RunId) -> Result<RunView, Status> {
        let now = self.proposer.now();
        let state = self.log.with(|replica| replica.run(id)).ok_or_else(|| self.run_not_found(id))?;
        let run = &state.runs[id];
        let mut view = views::run::view(run, state.level, &self.sessions, now);
        if view.summary.over {
            view.catch_up = self.log.with(|replica| views::run::catch_up_progress(&replica.state, id, now));
        }
        if let Some(awaited) = views::fencing_waits::pending_transfer(&state, run) {
            let term = self.log.leadership().borrow().term;
            awaited.add_to_view(&mut view, &self.sessions, |group, host| {
                self.lease_renewal.expired_for(term, group, host)
            });
        }
        Ok(view)
    }

    /// The run's view, truncated to fit a response. The selected task's output stays complete.
    pub(super) fn truncated_run_view(
        &self,
        actor: &ChangeActor,
        id: &RunId,
        selection: Option<&(StepId, HostName)>,
    ) -> Result<RunView, Status> {
        let mut view = self.run_view(id)?;
        self.mark_refused_commands(actor, &mut view);
        response_size::fit_run(&mut view, selection);
        Ok(view)
    }

    pub(super) async fn group(&self, group: &GroupName, freshness: StateFreshness) -> Result<Bytes, Status> {
        let recovery_obstacle = match freshness {
            StateFreshness::Current => self.recovery().status().await.obstacle,
            StateFreshness::Stale => None,
        };
        // Look up the group first, so that an unknown group gets the error that lists the known groups.
        let stored = self.with_group(group, |stored| Ok(stored.clone()))?;
        let survey = match freshness {
            StateFreshness::Current => {
                tokio::join!(self.reachability.snapshot(), self.sampler.refresh_outdated(group)).0
            }
            StateFreshness::Stale => self.reachability.snapshot_without_quorum().await,
        };
        let now = self.proposer.now();
        let stale = (freshness == StateFreshness::Stale).then(|| views::stale::view(&self.log, &survey, now));
        blocking::run_queued(|| match self.group_view(group, &survey, stale.as_ref(), now) {
            Some(mut view) => {
                view.recovery_obstacle = recovery_obstacle;
                view.matters = alert::group_alerts(&view);
                views::group_details::add(&mut view, &stored);
                document(&view)
            }
            None => Err(error_status(btn::NO_SUCH_GROUP, format!("group {group} does not exist."), "")),
        })
        .await
    }

    pub(super) async fn status(&self, visibility: &VisibleGroups) -> Result<Bytes, Status> {
        self.with_status(visibility, |status| document(&status)).await
    }

    /// The last known status, for a coordinator without a quorum. Changes nothing.
    pub(super) async fn stale_status(&self, visibility: &VisibleGroups) -> Result<Bytes, Status> {
        let (survey, now) = (self.reachability.snapshot_without_quorum().await, self.proposer.now());
        blocking::run_queued(|| {
            let stale = views::stale::view(&self.log, &survey, now);
            let groups = self.group_views(visibility, &survey, Some(&stale), now);
            let mut cluster = views::cluster::view(&self.log, &self.greetings, &survey, now);
            views::stale::mark_cluster(&mut cluster);
            document(&SystemStatusView { stale: Some(stale), cluster, groups, matters: Vec::new() }.with_alerts())
        })
        .await
    }

    /// Builds the system status, limited to the groups that the caller may see, and passes it to the `make` callback.
    /// Both steps run as one job in the queue for CPU-heavy work.
    pub(crate) async fn with_status<T>(
        &self,
        visibility: &VisibleGroups,
        make: impl FnOnce(SystemStatusView) -> T,
    ) -> T {
        let (recovery, survey) = (self.recovery().status().await, self.reachability.snapshot().await);
        blocking::run_queued(|| make(self.status_view(&survey, recovery, visibility))).await
    }

    /// The status visible to the caller. Slow if there are many groups.
    fn status_view(
        &self,
        survey: &ReachabilitySnapshot,
        recovery: DisasterRecoveryStatus,
        visibility: &VisibleGroups,
    ) -> SystemStatusView {
        let now = self.proposer.now();
        let mut groups = self.group_views(visibility, survey, None, now);
        let mut cluster = recovery.add_to(views::cluster::view(&self.log, &self.greetings, survey, now));
        cluster.mute = self.notifier.failing_channels();
        groups.iter_mut().for_each(|group| group.recovery_obstacle.clone_from(&cluster.recovery_obstacle));
        SystemStatusView::new(cluster, groups)
    }

    fn group_views(
        &self,
        visibility: &VisibleGroups,
        survey: &ReachabilitySnapshot,
        stale: Option<&StaleStateView>,
        now: Moment,
    ) -> Vec<GroupView> {
        let visible = |replica: &StateReplica| {
            replica.state.groups.keys().filter(|group| visibility.contains(group)).cloned().collect::<Vec<GroupName>>()
        };
        self.log.with(visible).iter().filter_map(|name| self.group_view(name, survey, stale, now)).collect()
    }

    /// Builds the view of one group. The state lock is held only while that group is copied.
    fn group_view(
        &self,
        name: &GroupName,
        survey: &ReachabilitySnapshot,
        stale: Option<&StaleStateView>,
        now: Moment,
    ) -> Option<GroupView> {
        let state = self.log.with(|replica| replica.group(name));
        let group = state.groups.get(name)?;
        let mut view = views::group::view(&state, name, group, survey, &self.sessions, now);
        if stale.is_none() {
            view.warnings.extend(self.sampler.warnings(name, now));
        }
        self.log.with(|replica| views::self_healing::add_finished_runs(&mut view, &replica.state));
        self.needed_repairs.hide_past_failures(name, &mut view.repairs);
        let access = self.access();
        view.warnings.extend(self.log.with(|replica| host_access::warning(&replica.state, access.as_deref(), name)));

        let rejoined = self.sampler.reattached_members(name);
        let mut replication = self.sampler.replication(name);
        let drained = self.log.with(|replica| replica.state.drained_members(name));
        for member in &mut view.members {
            member.drained = drained.contains(&member.name);
            member.follows = rejoined.contains(&member.name);
            member.replication = replication.remove(&member.name);
            member.lag_history_ms = self.sampler.lag_history(name, &member.name);
        }

        if let Ok(definition) = definitions::group_of(group) {
            view.alike = self.comparer.differences(&definition, &group.primary);
            if definition.replication.as_ref().is_some_and(|rule| !rule.permanent_slots.is_empty()) {
                view.warnings.extend(permanent_slots::warnings(group, &self.sampler.samples(name)));
            }
            if group.replication.is_disabled
                && group.definition.replication.as_ref().is_some_and(|rule| rule.synchronous.min > 0)
            {
                view.warnings.push(format!(
                    "synchronous replication is turned off despite replication.synchronous.min: run \"baton run {name} synchronous\""
                ));
            }
            if definition.readiness_interval().is_some() {
                self.readiness.add_readiness(name, group, &mut view.runbooks);
            }
            views::way_back::complete_commands(&mut view, &state, &definition, self.admission());
            let observed = self.admission().observe(name);
            view.wrong_power_devices = crate::forecast::find_wrong_devices(&observed.samples).into_iter().collect();
            let failed = self.log.with(|replica| FailedRecoveries::find(&replica.state, name, &observed));
            view.forecast = forecast(&ForecastInput {
                state: &state,
                group,
                definition: &definition,
                observed: &observed,
                failed: &failed.unwrap_or_default(),
                findings: &self.readiness.findings(name),
                failing_samples: &self.sampler.failing(name),
                coordinators: &views::cluster::voters(&self.log, survey),
                fencing_obstacle: views::health::fencing_warnings(name, group, &self.sessions).into_iter().next(),
                now,
            });
        }
        // Hide a mismatch between the recorded and actual primary if an aborted run caused it, because that run already
        // reports the problem.
        let drift = self.sampler.drift(name).filter(|drift| !role_drift::is_from_aborted_run(&state, name, drift));
        let drift = drift.or_else(|| self.sampler.split_brain_beside_halted_run(name));
        view.drift = drift.map(|drift| drift.view());
        let moved = view.drift.iter().filter(|drift| !drift.both);
        view.limits.extend(moved.map(|drift| format!("the primary was changed outside Baton: {}", drift.says)));
        views::group::mark_runbooks_without_target(&mut view, group);
        if let Some(stale) = stale {
            views::stale::mark_group(&mut view, stale, survey);
        }
        view.verdict = Some(GroupVerdict::of(&view));
        Some(view)
    }

    /// Returns the audit trail, starting at line `from`.
    pub(super) async fn audit(&self, from: &str) -> Result<Bytes, Status> {
        let from: u64 = parse_name(from)?;
        let (head, trail) = self.log.with(|replica| (replica.state.audit.trail.clone(), replica.audit.clone()));
        let none = || {
            let remedy = "The audit trail starts once all coordinators are upgraded. Run \"baton cluster members\" \
                 to see which are not.";
            error_status(btn::NO_AUDIT_TRAIL, "there is no audit trail yet.", remedy)
        };
        let head = head.ok_or_else(none)?;
        let part = blocking::run_queued(|| trail.read(from, AUDIT_BYTES)).await.map_err(|fault| to_status(&fault))?;
        Ok(json(&AuditExportPage { head, lines: part.lines, next: part.next }))
    }

    /// Builds the quarterly report. `selection` is a quarter such as `2026-Q4`, optionally followed by the names of the
    /// groups to include.
    pub(super) async fn quarterly_report(&self, actor: &ChangeActor, selection: &str) -> Result<Bytes, Status> {
        let mut parts = selection.split(' ');
        let quarter: CalendarQuarter = parse_name(parts.next().unwrap_or_default())?;
        let mut groups: Vec<GroupName> = parts.map(parse_name).collect::<Result<_, _>>()?;
        for group in &groups {
            self.authorize(actor, OperatorApiCall::View, AuthorizationTarget::group(group))?;
            self.with_group(group, |_| Ok(()))?;
        }
        let (visibility, now) = (self.visible_groups(actor), self.proposer.now());
        if groups.is_empty() {
            let visible = |group: &&GroupName| visibility.contains(group);
            groups = self.log.with(|replica| replica.state.groups.keys().filter(visible).cloned().collect());
        }
        blocking::run_queued(|| {
            let line = |name: &GroupName| {
                let group = self.log.with(|replica| replica.state.groups.get(name).cloned())?;
                let definition = definitions::group_of(&group).ok();
                let objective = definition.as_ref().and_then(|definition| definition.objective.as_ref());
                Some(views::quarter::group_report(name, &group, objective, quarter, now))
            };
            let groups = groups.iter().filter_map(line).collect();
            document(&QuarterlyReportView { quarter: quarter.to_string(), groups, now })
        })
        .await
    }

    pub(super) async fn hosts(&self, visibility: &VisibleGroups) -> Result<Bytes, Status> {
        let survey = self.reachability.snapshot().await;
        let now = self.proposer.now();
        blocking::run_queued(|| {
            let mut state = self.log.with(|replica| replica.groups());
            state.groups.retain(|group, _| visibility.contains(group));
            let mut hosts = views::group::hosts(&state, &survey, &self.sessions, now);
            // Hosts without a group are shown only to callers who may see all groups.
            hosts.retain(|host| visibility.is_unrestricted() || !host.groups.is_empty());
            document(&hosts)
        })
        .await
    }

    /// Whether any audit trail line about `name` matches the predicate. Unreadable lines are ignored.
    pub(super) async fn has_audit_line(&self, name: &str, matches: fn(&AuditRecord, &str) -> bool) -> bool {
        let trail = self.log.with(|replica| replica.audit.clone());
        blocking::run_queued(|| {
            let (mut next, mut found) = (1, false);
            while !found {
                let part = trail.read(next, AUDIT_BYTES).ok().filter(|part| !part.lines.is_empty());
                let Some(part) = part else { break };
                let mut lines = part.lines.iter().filter_map(|line| serde_json::from_str::<AuditRecord>(line).ok());
                found = lines.any(|line| matches(&line, name));
                next = part.next;
            }
            found
        })
        .await
    }

    /// The runs of one group, or of all groups.
    pub(super) fn runs(&self, group: Option<&GroupName>, visibility: &VisibleGroups) -> Result<Bytes, Status> {
        let now = self.proposer.now();
        // Build the run summaries while holding the state lock. That is cheaper than copying whole runs out of the
        // state.
        let runs: Vec<_> = self.log.with(|replica| {
            let is_selected =
                |run: &&Run| group.is_none_or(|group| run.id.group == *group) && visibility.contains(&run.id.group);
            let runs = replica.state.runs.values().filter(is_selected);
            runs.map(|run| views::run::summary(run, now)).collect()
        });
        document(&runs)
    }
}

#[async_trait]
impl AlertSource for OperatorApi {
    async fn alerts(&self) -> Vec<Alert> {
        self.with_status(&VisibleGroups::default(), |status| status.matters).await
    }

    async fn notified_alerts(&self) -> Vec<Alert> {
        self.with_status(&VisibleGroups::default(), |status| alert::NotifiedAlerts::of(&status).alerts).await
    }

    async fn unverified_keys(&self) -> BTreeSet<String> {
        self.with_status(&VisibleGroups::default(), |status| {
            let folded = alert::NotifiedAlerts::of(&status).folded_keys;
            status.groups.iter().flat_map(alert::unverified_keys).chain(folded).collect()
        })
        .await
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::{cell::Cell, rc::Rc, sync::Arc};

    use baton_engine::command::LogCommand;
    use baton_log::{RaftLog, RaftNode, RaftOptions, StorageOptions};
    use baton_model::{readiness::RunbookReadiness, time::TimeSpan};
    use baton_platform::{clock::SystemClock, dial::TcpDialer};
    use baton_proto::v1::PlanRequest;

    use super::*;
    use crate::{
        admission::readiness_task::RunbookReadinessChecker,
        agents::sessions::AgentSessionRegistry,
        blocking::tests::set_hook,
        cluster::restore::DisasterRecoveryHandle,
        leases::renewal::LeaseRenewalManager,
        monitoring::{config_drift::ConfigDriftChecker, sampler::HostStatusSampler},
        notifications::{delivery, notifier::AlertNotifier},
        peers::{discovery::PeerAnnouncements, reachability::ReachabilityPoller, tcp_probe::TcpProber},
        proposer::RaftProposer,
        state::definitions::tests::{UNFENCED, stored},
    };

    /// The operator service of a single-node cluster with one group.
    pub async fn api(directory: &std::path::Path, file: &str) -> OperatorApi {
        let no_peers = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.join("log.redb"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), no_peers)
            .await
            .expect("the Raft log opens");
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node)].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
        let (clock, sessions) = (Arc::new(SystemClock::new()), AgentSessionRegistry::new().0);
        let probes = TcpProber::new(Arc::new(TcpDialer));
        let reachability =
            ReachabilityPoller::new(log.clone(), sessions.clone(), "c1".to_owned(), clock.clone(), probes);
        let proposer = RaftProposer::standalone(log.clone(), "c1");
        let (group, stored) = stored(file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let definition = (*stored.definition).clone();
        let define = LogCommand::DefineGroup { group: group.name, definition, as_before: None };
        proposer.propose(proposer.local_actor(), "", None, define).await.expect("the group is defined");
        let sender = delivery::tests::test_sender("");
        let sampler = HostStatusSampler::new(log.clone(), proposer.clone(), sessions.clone());
        let comparer = ConfigDriftChecker::new(log.clone(), proposer.clone(), sessions.clone());
        OperatorApi {
            notifier: AlertNotifier::new(log.clone(), proposer.clone(), sender, "c1".to_owned()),
            readiness: RunbookReadinessChecker::new(
                log.clone(),
                proposer.clone(),
                sessions.clone(),
                sampler.clone(),
                comparer.clone(),
            ),
            needed_repairs: Default::default(),
            sampler,
            comparer,
            lease_renewal: LeaseRenewalManager::new(log.clone(), sessions.clone(), clock).0,
            greetings: PeerAnnouncements::default(),
            log,
            proposer,
            sessions,
            reachability,
            election_max: TimeSpan(500),
            home: DisasterRecoveryHandle::default(),
        }
    }

    #[tokio::test]
    async fn runbook_readiness_is_recorded_only_after_cluster_upgrade() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let shop: GroupName = "shop".parse().expect("a name");
        api.sessions.open(&"db1".parse().expect("a name"), Default::default());
        let recorded = || api.log.with(|replica| replica.state.groups[&shop].readiness.len());
        api.readiness.check_now(&shop).await;
        let status: SystemStatusView =
            serde_json::from_slice(&api.status(&VisibleGroups::default()).await.expect("a status"))
                .expect("a document");
        let ready = status.groups[0].runbooks[0].ready.as_ref().expect("readiness was checked");
        assert_eq!((&ready.readiness, recorded()), (&RunbookReadiness::Ready, 0));
        api.proposer.raise_level().await.expect("the feature level is raised");
        for _ in 0..2 {
            api.readiness.check_now(&shop).await;
            assert_eq!(recorded(), 1);
        }
    }

    /// Regression test: building a large status or plan used to block Raft log entries and lease renewals for so long
    /// that another coordinator was elected leader.
    #[test]
    fn status_and_planning_do_not_block_applying_raft_entries() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let directory = tempfile::tempdir().expect("a directory");
        let api = runtime.block_on(api(directory.path(), UNFENCED));
        let (applied, proposer, handle) = (Rc::new(Cell::new(0)), api.proposer.clone(), runtime.handle().clone());
        let count = applied.clone();
        set_hook(move || {
            let judged = LogCommand::RecordJudgement { group: "shop".parse().expect("a name"), what: String::new() };
            let answer = handle.block_on(proposer.propose(proposer.local_actor(), "", None, judged));
            answer.expect("the state is not locked");
            count.set(count.get() + 1);
        });
        let status = runtime.block_on(api.status(&VisibleGroups::default())).expect("a status");
        let status: SystemStatusView = serde_json::from_slice(&status).expect("a document");
        assert_eq!(status.groups.len(), 1);
        assert!(applied.replace(0) > 0);
        let request =
            PlanRequest { group: "shop".to_owned(), runbook: "failover".to_owned(), ..PlanRequest::default() };
        let plan = runtime.block_on(blocking::run_queued(|| api.make_plan(&request))).expect("a plan");
        assert_eq!((plan.old.as_str(), applied.get()), ("a", 1));
        // Clear the test hook, because the values that it captured must be dropped before the runtime.
        set_hook(|| {});
    }

    #[tokio::test]
    async fn audit_trail_starts_only_after_cluster_upgrade() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let none = api.audit("1").await.expect_err("the feature level is too low");
        assert!(none.message().starts_with("BTN-0220 "), "{none}");
        api.proposer.raise_level().await.expect("an answer");
        let part: AuditExportPage = serde_json::from_slice(&api.audit("1").await.expect("lines")).expect("a document");
        assert_eq!((part.lines.len(), part.next, part.head.lines), (1, 2, 1));
        let status: SystemStatusView =
            serde_json::from_slice(&api.status(&VisibleGroups::default()).await.expect("a status"))
                .expect("a document");
        assert_eq!(status.cluster.audit, Some(part.head));
        let beyond: AuditExportPage = serde_json::from_slice(&api.audit("2").await.expect("none")).expect("a document");
        assert_eq!((beyond.lines.len(), beyond.next), (0, 2));
    }
}
