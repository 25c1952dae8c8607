//! Builds the status views that operators request. Each view is built from a copy of the replicated state, so that the
//! state lock is not held.
//!
//! The operator API has already authorized the caller. Work that grows with the number of hosts and steps runs in the
//! queue for CPU-heavy work.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_decision::{
    GroupSnapshot, failover,
    forecast::{FailedRecoveries, ForecastInput, find_wrong_devices, forecast},
};
use baton_model::{ids::GroupName, time::Moment};
use baton_status::{
    alert::{self, Alert},
    verdict::GroupVerdict,
    view::{GroupView, StaleStateView, SystemStatusView},
};
use baton_wire::length::RESPONSE_BYTES_MAX;
use bytes::Bytes;
use serde::Serialize;
use tonic::Status;

use super::{errors::error_status, gate::StateFreshness, operator::OperatorApi};
use crate::{
    admission::{permanent_slots, role_drift},
    authorization::{VisibleGroups, host_access},
    blocking,
    cluster::recovery::DisasterRecoveryStatus,
    notifications::notifier::AlertSource,
    peers::reachability::ReachabilitySnapshot,
    state::replica::StateReplica,
    views,
};

/// Bytes of an API response that are reserved for everything except the JSON payload.
const ENVELOPE_BYTES: usize = 64 << 10;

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

impl OperatorApi {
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

    /// A view starts no timer that outlasts it, so the time of day serves as its clock.
    pub(super) fn snapshot(&self, name: &GroupName, survey: &ReachabilitySnapshot) -> Option<GroupSnapshot> {
        self.readiness.snapshot(name, survey, self.proposer.now())
    }

    /// Builds the view of one group. The state lock is held only while that group is copied.
    fn group_view(
        &self,
        name: &GroupName,
        survey: &ReachabilitySnapshot,
        stale: Option<&StaleStateView>,
        now: Moment,
    ) -> Option<GroupView> {
        let snapshot = self.snapshot(name, survey);
        let copy_state = || self.log.with(|replica| replica.group(name)).into();
        let state = snapshot.as_ref().map_or_else(copy_state, |snapshot| snapshot.state.clone());
        let group = state.groups.get(name)?;
        let mut view = views::group::view(&state, name, group, survey, &self.sessions, now);
        if stale.is_none() {
            view.warnings.extend(self.sampler.warnings(name, now));
        }
        self.log.with(|replica| views::self_healing::add_finished_runs(&mut view, &replica.state));
        if let Some(health) = self.assessed.lock().get(name) {
            health.needed.iter().for_each(|needed| views::self_healing::hide_past_failures(&mut view.repairs, needed));
            view.automatic.iter_mut().for_each(|automatic| automatic.refused = health.refused_runs());
        }
        let access = self.access();
        view.warnings.extend(self.log.with(|replica| host_access::warning(&replica.state, access.as_deref(), name)));

        let rejoined = self.sampler.reattached_members(name);
        let mut replication = snapshot.as_ref().map(|own| own.observed.replication.clone()).unwrap_or_default();
        let drained = state.drained_members(name);
        for member in &mut view.members {
            member.drained = drained.contains(&member.name);
            member.follows = rejoined.contains(&member.name);
            member.replication = replication.remove(&member.name);
            member.lag_history_ms = self.sampler.lag_history(name, &member.name);
        }

        if let Some(snapshot @ GroupSnapshot { definition, observed, .. }) = &snapshot {
            view.alike = self.comparer.differences(definition, &group.primary);
            view.warnings.extend(failover::policy::warning(snapshot));
            view.warnings.extend(permanent_slots::warnings(group, &observed.samples));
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
            views::self_healing::mark_manual_rejoins(&mut view, snapshot);
            views::way_back::add_commands(&mut view, snapshot);
            view.wrong_power_devices = find_wrong_devices(&observed.samples).into_iter().collect();
            let failed = self.log.with(|replica| FailedRecoveries::find(&replica.state, name, observed));
            view.forecast = forecast(&ForecastInput {
                snapshot,
                failed: &failed.unwrap_or_default(),
                failing_samples: &self.sampler.failing(name),
                coordinators: &views::cluster::voters(&self.log, survey),
                fencing_obstacle: views::health::fencing_warnings(name, group, &self.sessions).into_iter().next(),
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
pub(crate) mod tests {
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
        fixtures::{UNFENCED, stored},
        leases::renewal::LeaseRenewalManager,
        monitoring::{config_drift::ConfigDriftChecker, sampler::HostStatusSampler},
        notifications::{delivery, notifier::AlertNotifier},
        peers::{discovery::PeerAnnouncements, reachability::ReachabilityPoller, tcp_probe::TcpProber},
        proposer::RaftProposer,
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
            assessed: Default::default(),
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
    async fn runbook_readiness_is_recorded() {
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
        assert_eq!((&ready.readiness, recorded()), (&RunbookReadiness::Ready, 1));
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
            // A command with a text would be masked in a blocking job, which calls this hook again.
            let command = LogCommand::RaiseLevel { level: baton_engine::level::FeatureLevel::SUPPORTED };
            let answer = handle.block_on(proposer.propose_own("", command));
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
    async fn audit_trail_is_exported_up_to_its_head() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;

        let part: baton_status::view::AuditExportPage =
            serde_json::from_slice(&api.audit("1").await.expect("lines")).expect("a document");
        assert_eq!((part.lines.len(), part.next, part.head.lines), (1, 2, 1));
        let status: SystemStatusView =
            serde_json::from_slice(&api.status(&VisibleGroups::default()).await.expect("a status"))
                .expect("a document");
        assert_eq!(status.cluster.audit, Some(part.head));
        let beyond: baton_status::view::AuditExportPage =
            serde_json::from_slice(&api.audit("2").await.expect("none")).expect("a document");
        assert_eq!((beyond.lines.len(), beyond.next), (0, 2));
    }
}
