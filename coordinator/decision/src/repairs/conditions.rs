//! Computes the variables that the conditions of repairs read. A value that is not known is null.

use std::collections::BTreeMap;

use baton_engine::{
    failure_detection::{
        CoordinatorHealthReport, CounterEvidence, FailureDetectionInput, PrimaryVerdict, has_failed_probe,
        judge_primary,
    },
    state::{self, MemberUnavailability},
};
use baton_model::{
    assignment::ComponentHealth,
    data_loss::GroupSamples,
    database::{CommitEvidence, PgServerState},
    expression::ExpressionScope,
    group::RepairRateLimit,
    group::{FailoverCondition, FailoverPolicy, Group},
    ids::{ComponentName, HostName, MemberName},
    replication::slots,
    replication::{MemberReplicationStatus, ReplicaState, ReplicationRole, ReplicationState, StandbyProblem},
    time::TimeSpan,
};
use serde_json::{Value, json};

use crate::{
    GroupSnapshot,
    admission::{permanent_slots::latest_slots, unattended_promotion::latest_replicas},
};

/// The repair that copies replication slots.
const SLOTS_REPAIR: &str = "slots";
/// After this time, a copy is advanced however little it is behind.
const SLOT_COPY_AGE_MAX: TimeSpan = TimeSpan::from_secs(900);
/// Covers an agent's restart, and the sample intervals before and after it.
const MISSED_SAMPLE_GRACE: TimeSpan = TimeSpan::from_secs(4);

pub(super) struct ConditionInputs<'a> {
    snapshot: &'a GroupSnapshot,
    group: &'a state::Group,
    definition: &'a Group,
    policy: &'a FailoverPolicy,
    samples: &'a GroupSamples,
    replication: BTreeMap<&'a MemberName, &'a MemberReplicationStatus>,
    /// The servers that have answered since the last run.
    replicas: BTreeMap<HostName, ReplicaState>,
    is_primary_up: bool,
}

impl<'a> ConditionInputs<'a> {
    /// The state of a standby counts as unknown while a repair works on it. The repair may restart the standby, and
    /// would otherwise be preempted halfway.
    pub fn new(snapshot: &'a GroupSnapshot, policy: &'a FailoverPolicy) -> Self {
        let (group, definition, samples) = (snapshot.group(), &*snapshot.definition, &snapshot.observed.samples);
        let repaired = snapshot.state.open_repair(snapshot.name()).map(|repair| repair.member);
        let ignored = repaired.filter(|member| *member != group.primary && !group.standings.contains_key(member));
        let known = snapshot.observed.replication.iter().filter(|(member, _)| Some(*member) != ignored.as_ref());
        let replication = BTreeMap::from_iter(known);

        let mut replicas = latest_replicas(samples);
        replicas.retain(|host, _| {
            replication.values().any(|member| member.host == *host && member.status.role != ReplicationRole::Unknown)
        });

        let inputs = Self { snapshot, group, definition, policy, samples, replication, replicas, is_primary_up: false };
        Self { is_primary_up: inputs.check_primary(), ..inputs }
    }

    /// Returns the variables for `member`. [`baton_model::group::REPAIR_VARIABLES`] lists them.
    pub fn scope(&self, member: &MemberName) -> ExpressionScope {
        let group = self.group;
        let is_standby = |member: &MemberName| *member != group.primary && !group.standings.contains_key(member);
        let standbys: Vec<&MemberName> = self.definition.members.keys().filter(|member| is_standby(member)).collect();
        let has_failed = |component: &&ComponentName| {
            self.check(
                member,
                &FailoverCondition { any: vec![(*component).clone()], all: Vec::new() },
                has_failed_probe,
            )
        };
        let host = group.definition.replication.as_ref().and_then(|rule| rule.hosts.get(member));
        let member = json!({
            "name": member,
            "is_primary": *member == group.primary,
            "is_standby": is_standby(member),
            "detached": matches!(group.standings.get(member), Some(MemberUnavailability::Detached { .. })),
            "reachable": self.is_reachable(member),
            "responding": self.is_responding(member),
            "failed": self.has_failed(member),
            "failed_components": self.definition.components.keys().filter(has_failed).collect::<Vec<_>>(),
            "replicating": self.is_replicating(member),
            "cascading": host.map(|host| self.is_cascading(host)),
            "host_vars": host.and_then(|host| self.definition.hosts.get(host)).map(|host| &host.vars),
            "possibly_diverged": group.replication.possibly_diverged.contains(member),
            "slots_need_sync": self.slots_need_sync(member),
        });
        let of_group = json!({
            "name": self.definition.name,
            "primary": group.primary,
            // An outdated primary can neither be followed nor helped by a restart.
            "primary_is_up": (!group.replication.is_primary_outdated).then_some(self.is_primary_up),
            "limited": group.automatic.limited.is_some(),
            "standbys": standbys,
            "repairable_components": self.repairable_components(),
        });
        let synchronous = json!({ "needs_update": self.set_needs_update() });
        [("member", member), ("group", of_group), ("synchronous", synchronous)]
            .map(|(name, value)| (name.to_owned(), value))
            .into()
    }

    /// The variables for a member that is detached and has returned. Whatever its return may change is unknown.
    pub fn scope_on_return(&self, member: &MemberName) -> ExpressionScope {
        let mut scope = self.scope(member);
        let mut set =
            |variable: &str, field: &str, value: Value| scope.entry(variable.to_owned()).or_default()[field] = value;

        set("group", "primary_is_up", true.into());
        set("member", "is_standby", false.into());
        ["detached", "reachable", "responding"].into_iter().for_each(|field| set("member", field, true.into()));
        ["failed", "failed_components", "replicating"].into_iter().for_each(|field| set("member", field, Value::Null));
        scope
    }

    /// True if the leader is connected to all of the member's hosts, and false if a majority cannot reach one of them.
    fn is_reachable(&self, member: &MemberName) -> Option<bool> {
        let hosts = || self.definition.members[member].hosts.values().flat_map(|hosts| &hosts.0);
        let is_lost = |host: &HostName| {
            let missing =
                self.snapshot.reports.iter().filter(|report| report.is_warmed_up && !report.connected.contains(host));
            missing.count() > self.snapshot.voters / 2
        };
        match hosts().any(is_lost) {
            true => Some(false),
            false => hosts().all(|host| self.snapshot.connected_for(host).is_some()).then_some(true),
        }
    }

    /// Whether the member's replication sample has a result, even if that says that the server is down.
    fn is_responding(&self, member: &MemberName) -> Option<bool> {
        let status = self.replication.get(member)?;
        Some(self.is_reachable(member)? && status.status.role != ReplicationRole::Unknown)
    }

    /// Whether the group file may be wrong about the member's role. A repair could then promote a standby beside the real
    /// primary, or overwrite that primary.
    pub fn may_contradict_file(&self, member: &MemberName) -> bool {
        if *member != self.group.primary {
            let hosts = self.definition.members[member].hosts.values().flat_map(|hosts| &hosts.0);
            let mut own = hosts.flat_map(|host| self.snapshot.probes_of(host));
            return own
                .any(|seen| seen.evidence.history.predates_definition && seen.health == ComponentHealth::Intruding);
        }

        let Some(host) = self.group.primary_database_host().filter(|_| self.group.ended.is_empty()) else {
            return false;
        };
        let was_primary =
            self.samples.values().filter_map(|hosts| hosts.get(host)).any(|kept| kept.primary().is_some());
        let is_standby = self.replication.get(member).is_some_and(|own| own.status.role == ReplicationRole::Standby);
        !was_primary
            && (is_standby || self.definition.members.keys().any(|other| self.is_responding(other) != Some(true)))
    }

    /// No repair helps a server that commits, so the standbys' logins are not checked.
    fn has_failed(&self, member: &MemberName) -> bool {
        if *member == self.group.primary && self.is_primary_locked() {
            return false;
        }

        let server =
            self.group.primary_database_host().filter(|_| self.is_reachable(&self.group.primary) == Some(true));
        let evidence =
            CounterEvidence { unchecked: server.into_iter().cloned().collect(), ..CounterEvidence::default() };
        self.check(member, &self.policy.condition, |input, reports| {
            judge_primary(input, reports, &evidence) == PrimaryVerdict::Failed
        })
    }

    fn check(
        &self,
        member: &MemberName,
        condition: &FailoverCondition,
        holds: impl Fn(&FailureDetectionInput<'_>, &[CoordinatorHealthReport]) -> bool,
    ) -> bool {
        let hosts = baton_planner::assign::hosts_of_components(self.definition, member);
        let coordinators = self.snapshot.voters;
        let input = FailureDetectionInput { group: &self.definition.name, condition, hosts: &hosts, coordinators };
        holds(&input, &self.snapshot.reports)
    }

    /// The components that have failed on some host in a way that a run can put right. A stopped server is not among
    /// them, so its repair uses up neither the rate limit nor the backoff.
    fn repairable_components(&self) -> Vec<&ComponentName> {
        let is_repairable = |name: &ComponentName, host: &HostName| {
            let connected = self.snapshot.reports.iter().filter(|report| report.connected.contains(host));
            let observed = connected.filter_map(|report| report.observations.get(host)).flatten();
            let own = observed.filter(|seen| seen.group == self.definition.name && seen.component == *name);
            own.filter(|seen| seen.repairable && seen.health == ComponentHealth::Failed).count()
                > self.snapshot.voters / 2
        };
        let routes = self.definition.components.iter().filter(|(_, component)| component.route.is_some());
        let repairable = routes.filter(|(name, component)| {
            let counts = |host: &&HostName| {
                !component.is_judged_on_primary() || self.definition.member_of(host) == Some(&self.group.primary)
            };
            self.definition
                .hosts_with_role(&component.on)
                .into_iter()
                .filter(counts)
                .any(|host| is_repairable(name, host))
        });
        repairable.map(|(name, _)| name).collect()
    }

    pub fn is_primary_up(&self) -> bool {
        self.is_primary_up
    }

    fn check_primary(&self) -> bool {
        let primary = &self.group.primary;
        let is_sampled_up = self.replication.get(primary).is_none_or(|own| own.status.role == ReplicationRole::Primary);
        let has_its_data = !self.group.replication.is_primary_outdated;
        is_sampled_up && has_its_data && self.is_reachable(primary) == Some(true) && !self.has_failed(primary)
    }

    /// Whether a commit on the primary waits for a standby while a catalog is locked. That can block the probes' logins,
    /// and only the release of the commit helps.
    fn is_primary_locked(&self) -> bool {
        let is_blocked = self.replication.get(&self.group.primary).is_some_and(|own| own.blocked_commits.is_some());
        is_blocked && self.primary_sample().and_then(PgServerState::parse).is_some_and(|state| state.is_catalog_locked)
    }

    /// Unknown while the primary is down, because every standby then stops replicating.
    fn is_replicating(&self, member: &MemberName) -> Option<bool> {
        let standby = self.replication.get(member).filter(|_| *member != self.group.primary && self.is_primary_up)?;
        if !self.is_reachable(member)? {
            return Some(self.streams_without_agent(member));
        }
        // A delayed standby connects only once it has replayed the WAL that it has.
        let is_replaying = self.replicas.get(&standby.host).is_some_and(|own| own.is_delayed && !own.is_starved);
        match (standby.problem, standby.status.state) {
            (Some(StandbyProblem::NotSampled), _) | (_, ReplicationState::Paused) => None,
            (Some(StandbyProblem::NoAnswer), _) if self.has_only_missed_sample(standby) => None,
            (_, ReplicationState::Disconnected) => self.primary_outlived_connection(standby).then_some(is_replaying),
            (_, state) => {
                Some(standby.status.role == ReplicationRole::Standby && state == ReplicationState::Replicating)
            }
        }
    }

    /// Whether a standby's agent is unreachable, but the primary sees its server alive.
    fn streams_without_agent(&self, member: &MemberName) -> bool {
        let (Some(standby), Some(primary)) = (self.replication.get(member), self.primary_sample()) else {
            return false;
        };
        // Another host of the member may be the unreachable one.
        self.is_reachable(member) == Some(false)
            && !self.snapshot.observed.is_connected(&standby.host)
            && CommitEvidence::of(primary).confirming.contains(standby.host.as_str())
    }

    fn primary_sample(&self) -> Option<&Value> {
        let primary = self.replication.get(&self.group.primary)?;
        Some(&self.samples.get(&primary.sample)?.get(&primary.host)?.latest.data)
    }

    /// Whether the standby has responded or connected recently, and its upstream still streams to it. A sample that
    /// failed while the agent was away stays the latest result until the next poll.
    fn has_only_missed_sample(&self, standby: &MemberReplicationStatus) -> bool {
        let has_responded = standby.seen.is_some_and(|seen| self.snapshot.now.since(seen) < MISSED_SAMPLE_GRACE);
        let has_connected = self.snapshot.connected_for(&standby.host).is_some_and(|age| age < MISSED_SAMPLE_GRACE);
        (has_responded || has_connected)
            && self.replicas.values().any(|server| server.downstreams.contains(standby.host.as_str()))
    }

    /// Whether the host's server replicates from a standby.
    fn is_cascading(&self, host: &HostName) -> bool {
        let mut upstreams =
            self.replicas.values().filter(|server| server.downstreams.contains(host.as_str())).peekable();
        upstreams.peek().is_some() && upstreams.all(|server| !server.is_primary)
    }

    /// Whether the primary has answered since this standby stopped replicating. Until then, the primary may be the one
    /// that failed, and detaching the standby would take away the target of the failover.
    fn primary_outlived_connection(&self, standby: &MemberReplicationStatus) -> bool {
        let sampled = self.samples.get(&standby.sample).and_then(|hosts| hosts.get(&standby.host));
        let interrupted = sampled.and_then(|sampled| sampled.latest.progress.interrupted_since);
        let answered = self.replication.get(&self.group.primary).and_then(|primary| primary.seen);
        interrupted.zip(answered).is_none_or(|(interrupted, answered)| answered > interrupted)
    }

    /// Whether a standby's copies of the permanent replication slots are missing or behind.
    fn slots_need_sync(&self, member: &MemberName) -> Option<bool> {
        let (group, permanent) = (self.group, &self.definition.replication.as_ref()?.permanent_slots);
        if permanent.is_empty() || *member == group.primary || group.standings.contains_key(member) {
            return Some(false);
        }
        let is_ready = self.is_reachable(member)? && self.is_replicating(member)?;
        let standby = latest_slots(group, member, self.samples).filter(|_| is_ready)?;
        let repair = state::RepairTarget { name: SLOTS_REPAIR.parse().ok()?, member: member.clone() };
        let last_start = group.repair_history(&repair).and_then(|history| history.starts.back().copied());
        // Only a repair with a rate limit has start times. Any other would run continuously on a busy server.
        let repair_is_limited =
            self.policy.repairs.get(&repair.name).is_some_and(|rule| rule.rate_limit != RepairRateLimit::Unlimited);
        let is_old = last_start.map_or(repair_is_limited, |start| self.snapshot.now.since(start) >= SLOT_COPY_AGE_MAX);
        Some(slots::needs_sync(permanent, &latest_slots(group, &group.primary, self.samples)?, &standby, is_old))
    }

    /// Whether the synchronous standby set, or the primary's setting, differs from what the servers allow now.
    fn set_needs_update(&self) -> Option<bool> {
        let (group, rule) = (self.group, self.group.definition.replication.as_ref()?);
        let is_usable = |member: &MemberName| !group.standings.contains_key(member);
        // A standby that does not answer is detached first, so that the repair does not wait for it. The repair skips an
        // unreachable one.
        let mut replicas = self.replicas.clone();
        replicas.retain(|host, _| self.definition.member_of(host).is_none_or(|own| !self.streams_without_agent(own)));
        let has_answered = |(member, host)| {
            !is_usable(member) || replicas.contains_key::<HostName>(host) || self.streams_without_agent(member)
        };
        if !self.is_primary_up || !rule.hosts.iter().all(has_answered) {
            return None;
        }
        let desired =
            group.replication.desired_set(rule, &group.primary, is_usable, &replicas, self.snapshot.state.level)?;
        let (set, setting) = (&group.replication.set, &self.replicas.get(rule.hosts.get(&group.primary)?)?.quorum);
        let is_recorded = (set.required_acks, &set.standbys) == (desired.required_acks, &desired.standbys);
        // A rejoin must not be preempted for the change that it is making itself.
        let is_unfinished = set.is_changing && group.active_run().is_none();
        // The subscriptions can wait for the end of a base backup, which a failing repair would preempt again and again.
        let must_alter_subscription =
            desired.required_acks > 0 && group.active_run().is_none() && self.subscriptions_need_update();
        Some(is_unfinished || must_alter_subscription || !is_recorded || *setting != Some(desired.quorum()))
    }

    fn subscriptions_need_update(&self) -> bool {
        self.primary_sample().and_then(PgServerState::parse).is_some_and(|state| state.subscriptions_need_update)
    }
}
