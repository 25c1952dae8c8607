//! Everything that a coordinator knows about one group at one moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_engine::{
    failure_detection::{CoordinatorHealthReport, FailureDetectionInput},
    state::{self, MemberUnavailability, ReplicatedState},
    supersession,
};
use baton_model::{
    assignment::{ComponentProbeResult, LeaseReport},
    group::{AGENT_RECONNECT_TIME, FailoverCondition, FailoverPolicy, FailoverPolicyMode, Group},
    ids::{ComponentName, GroupName, HostName, MemberName, RunId, RunbookName},
    outcome::Fault,
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};
use baton_planner::{PlanRequest, assign::hosts_of_components};
use parking_lot::Mutex;

use crate::{
    admission::{GroupObservation, readiness::DryRunFindings},
    crash_loop, definitions,
};

#[derive(Clone)]
pub struct GroupSnapshot {
    /// See [`copy_group_state`].
    pub state: Arc<ReplicatedState>,
    pub definition: Arc<Group>,
    pub observed: GroupObservation,
    pub agents: BTreeMap<HostName, AgentState>,
    /// The reports of the voters that have responded to the last poll.
    pub reports: Vec<CoordinatorHealthReport>,
    pub voters: usize,
    pub findings: DryRunFindings,
    /// How long a host may be unreachable while its agent restarts.
    pub reconnect_time: TimeSpan,
    /// The time of day, which the replicated state uses.
    pub now: Moment,
    /// The monotonic time, which all timers use.
    pub clock: Moment,
    /// The hosts of the primary's components.
    pub(crate) primary_hosts: BTreeMap<ComponentName, Vec<HostName>>,
    /// A forecast needs the same plans for every loss, so clones share them.
    plans: Arc<PlanCache>,
}

/// A request without its time: runbook, target, inputs and overrides, reason, and whether data loss is accepted.
type PlanKey = (RunbookName, Option<MemberName>, [BTreeMap<String, String>; 2], String, bool);
type PlanCache = Mutex<BTreeMap<PlanKey, Result<Arc<ExecutionPlan>, Fault>>>;

/// What this coordinator has heard from a host's agent.
#[derive(Debug, Clone, Default)]
pub struct AgentState {
    /// The age of its session, if it has one.
    pub connected_for: Option<TimeSpan>,
    /// On the monotonic clock. `None` if the agent is assumed to keep sending heartbeats.
    pub last_heartbeat: Option<Moment>,
    pub lease: Option<LeaseReport>,
    /// The results of this group's probes.
    pub probes: Vec<ComponentProbeResult>,
}

/// Copies the state's position, level and time, without any group or run.
pub fn copy_state_header(state: &ReplicatedState) -> ReplicatedState {
    let ReplicatedState { index, generation, begun, last_recovery, level, latest, .. } = *state;
    ReplicatedState { index, generation, begun, last_recovery, level, latest, ..Default::default() }
}

/// Copies a group, and the groups, runs and site move that its decisions and views read. The other finished runs
/// can take megabytes.
pub fn copy_group_state(state: &ReplicatedState, name: &GroupName) -> ReplicatedState {
    let header = copy_state_header(state);
    let Some(group) = state.groups.get(name) else { return header };

    let site_move = state.open_run(name).and_then(|run| state.site_move_of(run));
    let moved_first = site_move.and_then(|own| own.groups.get(name)).into_iter().flat_map(|own| &own.depends_on);
    let blocking = state.groups.iter().filter(|(_, other)| {
        other.blocks_assignments(state.last_recovery) && !other.definition.hosts.is_disjoint(&group.definition.hosts)
    });
    let names = group.definition.depends_on.iter().chain(moved_first).chain(blocking.map(|(name, _)| name));
    let names = BTreeSet::from_iter(names.chain([name]));
    let groups = names.into_iter().filter_map(|name| Some((name.clone(), state.groups.get(name)?.clone()))).collect();

    let last = RunId { group: name.clone(), number: group.last_run };
    let detaching = group.standings.values().filter_map(|standing| match standing {
        MemberUnavailability::Detached { by, .. } => Some(by),
        MemberUnavailability::Lost { .. } => None,
    });
    let named =
        detaching.chain([&last]).chain(&group.open_run).chain(group.automatic.limited.iter().map(|own| &own.by));
    let found = [state.last_significant_run(name), state.promoting_run(name), crash_loop::last_failover(state, name)];
    let runs = named.filter_map(|id| state.runs.get(id)).chain(found.into_iter().flatten());
    let runs = BTreeMap::from_iter(runs.map(|run| (&run.id, run)));
    let runs = runs.into_iter().map(|(id, run)| (id.clone(), run.clone())).collect();

    ReplicatedState { groups, runs, site_moves: site_move.into_iter().cloned().collect(), ..header }
}

impl GroupSnapshot {
    /// Returns a snapshot in which nothing has been observed yet, or `None` if the group is gone or its file does not
    /// parse.
    pub fn new(state: Arc<ReplicatedState>, name: &GroupName, now: Moment) -> Option<Self> {
        let group = state.groups.get(name)?;
        let definition = definitions::group_of(group).ok()?;
        Some(Self {
            primary_hosts: hosts_of_components(&definition, &group.primary),
            state,
            definition,
            observed: GroupObservation::default(),
            agents: BTreeMap::new(),
            reports: Vec::new(),
            voters: 1,
            findings: DryRunFindings::default(),
            reconnect_time: AGENT_RECONNECT_TIME,
            now,
            clock: now,
            plans: Arc::default(),
        })
    }

    pub fn name(&self) -> &GroupName {
        &self.definition.name
    }

    pub fn group(&self) -> &state::Group {
        &self.state.groups[self.name()]
    }

    /// The policy, unless its mode is `off`.
    pub fn policy(&self) -> Option<&FailoverPolicy> {
        self.definition.failover_policy().filter(|policy| policy.mode != FailoverPolicyMode::Off)
    }

    pub fn detection_input<'a>(&'a self, condition: &'a FailoverCondition) -> FailureDetectionInput<'a> {
        FailureDetectionInput { group: self.name(), condition, hosts: &self.primary_hosts, coordinators: self.voters }
    }

    pub(crate) fn connected_for(&self, host: &HostName) -> Option<TimeSpan> {
        self.agents.get(host)?.connected_for
    }

    pub(crate) fn probes_of(&self, host: &HostName) -> &[ComponentProbeResult] {
        self.agents.get(host).map_or(&[], |agent| &agent.probes)
    }

    /// The request for a run without inputs and overrides.
    pub fn request(&self, runbook: &RunbookName, to: Option<MemberName>) -> PlanRequest {
        PlanRequest {
            runbook: runbook.clone(),
            to,
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: false,
            now: self.now,
        }
    }

    pub(crate) fn plan(&self, request: &PlanRequest) -> Result<Arc<ExecutionPlan>, Fault> {
        let PlanRequest { runbook, to, inputs, overrides, reason, accepted_data_loss, now: _ } = request;
        let key =
            (runbook.clone(), to.clone(), [inputs.clone(), overrides.clone()], reason.clone(), *accepted_data_loss);
        if let Some(known) = self.plans.lock().get(&key) {
            return known.clone();
        }

        let situation = definitions::planning_state(&self.state, self.group());
        let planned = definitions::runbook_of(self.group(), self.name().as_str(), runbook)
            .and_then(|runbook| baton_planner::plan(&self.definition, &runbook, &situation, request))
            .map(Arc::new);
        self.plans.lock().insert(key, planned.clone());
        planned
    }

    /// Returns the plan that an operator would get.
    pub fn plan_for_operator(&self, request: &PlanRequest) -> Result<Arc<ExecutionPlan>, Fault> {
        Ok(self.supersede(self.plan(request)?, |state, plan| supersession::for_operator(state, plan, |_| true)))
    }

    /// Lets `rule` name the unfinished run in the plan, if there is one.
    pub(crate) fn supersede(
        &self,
        plan: Arc<ExecutionPlan>,
        rule: impl FnOnce(&ReplicatedState, ExecutionPlan) -> ExecutionPlan,
    ) -> Arc<ExecutionPlan> {
        match self.group().open_run {
            Some(_) => Arc::new(rule(&self.state, Arc::unwrap_or_clone(plan))),
            None => plan,
        }
    }
}
