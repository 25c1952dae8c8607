//! Compares a new or changed group file with the connected hosts, before it is applied.
//!
//! A host that does not respond is skipped. Its agent makes the same comparison when it receives the definition, and
//! stops nothing that contradicts it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use baton_engine::state::ReplicatedState;
use baton_model::{
    action::{ActionSpec, Capability},
    assignment::{AssignedComponent, ComponentHealth, HostRole, PROBE_TRIAL, ProbeTrial},
    group::Group,
    ids::{GroupName, HostName, MemberName},
    outcome::Fault,
};
use baton_planner::{
    GroupPlanningState,
    assign::{assignments, components_without_alert},
};
use baton_status::view::AppliedGroupChange;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};

use crate::{agents::sessions::AgentSessionRegistry, state::definitions};

/// The time for all comparisons of one request.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(4);
const PROBE_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Half of the queries that one agent accepts at a time.
const CONCURRENT_PROBES_MAX: usize = 32;
const WARNINGS_MAX: usize = 10;
/// The first version whose agents confirm the role with commits.
const STANDBY_FENCING_VERSION: [u32; 2] = [0, 5];

/// What a group file says about its hosts, as far as that is new.
pub(super) struct HostComparison {
    group: GroupName,
    primary: MemberName,
    /// Whether the file alone says which member is primary.
    is_first: bool,
    /// The hosts that need a current agent.
    unleased_hosts: Vec<HostName>,
    is_unfenced: bool,
    addresses: BTreeMap<HostName, String>,
    expectations: Vec<Expectation>,
}

struct Expectation {
    host: HostName,
    member: Option<MemberName>,
    component: AssignedComponent,
    runs: bool,
    /// Whether the file names another database server for the component than before.
    changes_server: bool,
}

fn server_of(component: &AssignedComponent) -> Option<&Value> {
    component
        .stop
        .as_ref()
        .filter(|stop| ActionSpec::of(&stop.action).has(Capability::StopsServer))?
        .params
        .get("server")
}

impl HostComparison {
    /// `state` does not contain `new` yet.
    pub(super) fn plan(state: &ReplicatedState, new: &Group) -> Self {
        let stored = state.groups.get(&new.name);
        let situation = stored.map_or_else(|| GroupPlanningState::initial(new), definitions::situation_of);
        let assign = |group: &Group| match group.components.is_empty() {
            true => Default::default(),
            false => assignments(group, &situation, |_| HostRole::Shared),
        };
        let before =
            stored.and_then(|stored| definitions::group_of(stored).ok()).map(|old| assign(&old)).unwrap_or_default();
        let optional = components_without_alert(new, &situation);

        let mut expectations = Vec::new();
        for (host, assignment) in assign(new) {
            let known = before.get(&host).filter(|old| old.member == assignment.member);
            let is_standby = assignment.member.as_ref().is_some_and(|member| *member != situation.primary);
            for component in assignment.components {
                let name = &component.component;
                // A route is set up by a run after the first apply.
                let is_needed = new.components[name].route.is_none() && !optional.contains(name);
                let runs = match is_standby {
                    _ if known.is_some_and(|old| old.components.contains(&component)) => continue,
                    true if component.exclusive => false,
                    true if assignment.supervision.server_probes.contains(name) => true,
                    false if is_needed => true,
                    true | false => continue,
                };
                let old = known.and_then(|old| old.components.iter().find(|old| old.component == *name));
                let changes_server =
                    old.and_then(server_of).zip(server_of(&component)).is_some_and(|(old, new)| old != new);
                expectations.push(Expectation {
                    host: host.clone(),
                    member: assignment.member.clone(),
                    component,
                    runs,
                    changes_server,
                });
            }
        }

        let servers = new
            .replication
            .iter()
            .filter(|_| new.is_fenced_by_standbys())
            .flat_map(|section| new.hosts_with_role(&section.on));
        Self {
            group: new.name.clone(),
            primary: situation.primary.clone(),
            is_first: stored.is_none() && !state.removed.contains_key(&new.name),
            unleased_hosts: servers.cloned().collect(),
            is_unfenced: new.replication.is_some() && new.lease.is_none() && !new.is_fenced_by_standbys(),
            addresses: new.hosts.iter().map(|(name, host)| (name.clone(), host.address.clone())).collect(),
            expectations,
        }
    }

    async fn compare(&self, sessions: &AgentSessionRegistry, slots: &Semaphore) -> Result<Vec<String>, Fault> {
        self.check_agent_versions(sessions)?;
        let wrong_address = self.check_addresses(sessions)?;

        let trials = self.expectations.iter().map(|expected| async move {
            Some((expected, timeout(COMPARISON_TIMEOUT, expected.try_probe(sessions, slots)).await.ok()??))
        });
        let trials: Vec<(&Expectation, ProbeTrial)> = join_all(trials).await.into_iter().flatten().collect();
        self.check_primary(&trials)?;
        self.check_server(&trials, sessions)?;

        let contradictions = trials.iter().filter_map(|(expected, trial)| expected.describe_contradiction(trial));
        let unfenced = self.is_unfenced.then(|| {
            "the group has no lease, so nothing fences the old primary in a forced failover; use postgresql@3"
                .to_owned()
        });
        Ok(contradictions.take(WARNINGS_MAX).chain(wrong_address).chain(unfenced).collect())
    }

    fn check_agent_versions(&self, sessions: &AgentSessionRegistry) -> Result<(), Fault> {
        for host in &self.unleased_hosts {
            let Some(hello) = sessions.hello_of(host) else { continue };
            let numbers: Result<Vec<u32>, _> = hello.version.split('.').take(2).map(str::parse).collect();
            if numbers.is_ok_and(|numbers| numbers[..] < STANDBY_FENCING_VERSION[..]) {
                let message = format!(
                    "group {}: the agent on {host} has version {}, which needs a lease.",
                    self.group, hello.version
                );
                return Err(Fault::new(btn::CONTRADICTS_HOSTS, message, "Upgrade and restart that agent first."));
            }
        }
        Ok(())
    }

    /// Finds a host that has another host's address. Its probes would pass, and a move would point standbys to the wrong
    /// server. Returns a warning, except for a group that relies on its standbys for fencing.
    fn check_addresses(&self, sessions: &AgentSessionRegistry) -> Result<Option<String>, Fault> {
        let source_of = |host: &HostName| sessions.source_of(host).filter(|source| !source.is_loopback());
        let owners: BTreeMap<IpAddr, &HostName> =
            self.addresses.keys().filter_map(|host| Some((source_of(host)?, host))).collect();
        let wrong = self.addresses.iter().find_map(|(host, address)| {
            let address: IpAddr = address.parse().ok()?;
            Some((host, address, owners.get(&address)?, source_of(host).filter(|source| *source != address)?))
        });
        let Some((host, address, owner, source)) = wrong else { return Ok(None) };

        let problem = format!("the address of {host}, {address}, belongs to {owner}; {host} connects from {source}");
        if !self.unleased_hosts.contains(host) {
            return Ok(Some(format!("{} {problem}", btn::CONTRADICTS_HOSTS)));
        }
        let remedy = format!("Correct hosts.{host}.address, or use a host name.");
        Err(Fault::new(btn::CONTRADICTS_HOSTS, format!("group {}: {problem}.", self.group), remedy))
    }

    /// Refuses a file with which Baton would lose sight of the running primary. Load balancers would drop that server, and
    /// its agent could not fence it.
    fn check_server(
        &self,
        trials: &[(&Expectation, ProbeTrial)],
        sessions: &AgentSessionRegistry,
    ) -> Result<(), Fault> {
        let observations = sessions.observations();
        let runs_now = |expected: &Expectation| {
            let mut own =
                observations.get(&expected.host).into_iter().flatten().filter(|seen| seen.group == self.group);
            own.any(|seen| seen.component == expected.component.component && seen.health == ComponentHealth::Healthy)
        };
        let lost = trials.iter().find(|(expected, trial)| {
            expected.runs && expected.changes_server && trial.runs != Some(true) && runs_now(expected)
        });
        let Some((expected, trial)) = lost else { return Ok(()) };

        let message = format!(
            "group {}: the file names another server than the primary that runs on {}: {}",
            self.group, expected.host, trial.detail
        );
        Err(Fault::new(
            btn::CONTRADICTS_HOSTS,
            message,
            "Correct the server's version, cluster or directory. To replace the server, apply the file afterwards.",
        ))
    }

    /// A later file cannot correct `primary`, so a first file with the wrong one is refused.
    fn check_primary(&self, trials: &[(&Expectation, ProbeTrial)]) -> Result<(), Fault> {
        let members_where = |is_listed: fn(&ProbeTrial) -> bool| -> BTreeSet<&MemberName> {
            let exclusive = trials.iter().filter(|(expected, trial)| expected.component.exclusive && is_listed(trial));
            exclusive.filter_map(|(expected, _)| expected.member.as_ref()).collect()
        };
        let running = members_where(|trial| trial.runs == Some(true));
        let is_stopped = members_where(|trial| trial.runs == Some(false)).contains(&self.primary)
            && !running.contains(&self.primary);
        let Some(actual) = running.first().filter(|_| self.is_first && is_stopped) else { return Ok(()) };

        let message = format!(
            "group {}: the file says \"primary: {}\", but the service runs on {actual}.",
            self.group, self.primary
        );
        Err(Fault::new(
            btn::CONTRADICTS_HOSTS,
            message,
            format!("Write \"primary: {actual}\", or stop it there first."),
        ))
    }
}

impl Expectation {
    async fn try_probe(&self, sessions: &AgentSessionRegistry, slots: &Semaphore) -> Option<ProbeTrial> {
        let _slot = slots.acquire().await.ok()?;
        let limit = self.component.timeout.to_std().min(PROBE_TIMEOUT);
        let response = sessions.sample(&self.host, PROBE_TRIAL, &json!(self.component), limit).await;
        let response = response.inspect_err(|fault| tracing::debug!(host = %self.host, %fault, "cannot try a probe"));
        serde_json::from_value(response.ok()?).ok()
    }

    fn describe_contradiction(&self, trial: &ProbeTrial) -> Option<String> {
        let problem = match (self.runs, trial.runs) {
            (true, Some(false)) => "its probe fails, and starts no failover until it has passed",
            (true, None) => "its probe is inconclusive",
            (false, Some(true)) => "it runs, although the host is not primary",
            (true, Some(true)) | (false, Some(false) | None) => return None,
        };
        Some(format!(
            "{} component {} on {}: {problem}: {}",
            btn::CONTRADICTS_HOSTS,
            self.component.component,
            self.host,
            trial.detail
        ))
    }
}

/// Adds each comparison's warnings to the change at the same position.
pub(super) async fn compare_all(
    sessions: &AgentSessionRegistry,
    comparisons: &[Option<HostComparison>],
    changes: &mut [AppliedGroupChange],
) -> Result<(), Fault> {
    let slots = &Semaphore::new(CONCURRENT_PROBES_MAX);
    let compared = comparisons.iter().zip(changes).map(|(comparison, change)| async move {
        if let Some(comparison) = comparison {
            change.warnings.extend(comparison.compare(sessions, slots).await?);
        }
        Ok(())
    });
    join_all(compared).await.into_iter().collect()
}
