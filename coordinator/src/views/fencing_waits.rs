//! Shows which hosts of the old primary a role transfer is waiting for. For each host, it shows the components that are
//! not yet stopped, and how long the wait may last.
//!
//! This data is not in the Raft log. Agents report it with their heartbeats, and the leader knows which leases it has
//! granted. The leader bases its fencing decision on the same data.

use std::collections::BTreeSet;

use baton_engine::{
    due, lease,
    state::{self, ReplicatedState, Run, RunPhase, run::StepStatus},
};
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    group::Group,
    ids::{ComponentName, GroupName, HostName, StepId},
    time::{Moment, TimeSpan},
};
use baton_status::view::{AvailableRunCommandView, HostAwaitingFencingView, RunView, StepWaitConditionView};

use super::run_commands;
use crate::{
    agents::sessions::AgentSessionRegistry,
    leases::fencing::{NO_STANDBY_FENCE, recorded_fencing_risk},
    state::definitions,
};

/// A role transfer that is waiting for the old primary to be fenced.
pub struct PendingRoleTransfer {
    group: GroupName,
    step: StepId,
    /// The log index at which the wait began. Agent reports for an older index are ignored.
    index: u64,
    deadline: Moment,

    /// The `baton` commands that override the safety checks for unreachable hosts.
    commands: Vec<AvailableRunCommandView>,
    holders: Vec<HostAwaitingFencing>,
}

struct HostAwaitingFencing {
    host: HostName,
    exclusive: Vec<ComponentName>,
    /// Why lease expiry is not enough to fence this host. `None` if it is enough, because the host's agent has
    /// acknowledged the lease.
    fencing_risk: Option<String>,
    /// The last failure to stop a component that the agent has reported since the transfer began waiting.
    stop_failure: Option<String>,
}

/// Returns the run's role transfer if it is currently waiting for the old primary to be fenced.
pub fn pending_transfer(state: &ReplicatedState, run: &Run) -> Option<PendingRoleTransfer> {
    if run.phase != RunPhase::Running {
        return None;
    }
    let group = state.groups.get(&run.id.group)?;
    let (step, index, since, ended) = run.current_steps().into_iter().find_map(|step| {
        let StepStatus::AwaitsLease { index, since, ended } = &run.steps.get(&step)?.verdict else { return None };
        Some((step, *index, *since, ended))
    })?;
    let timeout = run.planned_step(&step).map_or(TimeSpan(0), |planned| planned.timeout);
    let max_wait = if timeout.0 == 0 { due::DEFAULT_LEASE_WAIT } else { timeout };
    let definition = definitions::group_of(group).ok();
    // If the lease setting was removed from the group file, wait only for the leases already granted to expire.
    let has_lease = group.definition.lease.is_some();
    let holders =
        lease::hosts_to_fence(group).filter(|host| !ended.contains_key(*host)).map(|host| HostAwaitingFencing {
            host: host.clone(),
            exclusive: definition
                .as_ref()
                .map_or_else(Vec::new, |definition| exclusive_components_on(definition, host)),
            fencing_risk: match group.failsafe_fence(host, Some(run)) {
                state::FailsafeFence::Missing(reason) => Some(reason),
                _ if group.is_fenced_by_standbys() => Some(NO_STANDBY_FENCE.to_owned()),
                _ => recorded_fencing_risk(group, host).filter(|_| has_lease),
            },
            stop_failure: last_stop_failure(group, host, since),
        });
    let holders = holders.collect();

    let description = "only if you are sure that the unreachable hosts have stopped serving";
    let is_overridable = run.overridden("lease").is_none();
    let commands = Vec::from_iter(is_overridable.then(|| run_commands::override_command(run, "lease", description)));
    Some(PendingRoleTransfer {
        group: run.id.group.clone(),
        step,
        index,
        deadline: since.plus(max_wait),
        commands,
        holders,
    })
}

/// Returns the last failure to stop a component on the host. A component that has since stopped is ignored.
fn last_stop_failure(group: &state::Group, host: &HostName, since: Moment) -> Option<String> {
    let alerts = group.alerts.latest.iter().rev().filter(|alert| alert.host == *host && alert.recorded >= since);
    let mut settled = BTreeSet::new();
    let last = alerts.filter(|alert| settled.insert(&alert.deed.component)).find(|alert| alert.deed.failed)?;
    Some(last.deed.what.clone())
}

fn exclusive_components_on(definition: &Group, host: &HostName) -> Vec<ComponentName> {
    let exclusive = definition.components.iter().filter(|(_, component)| component.exclusive);
    let here = exclusive.filter(|(_, component)| definition.hosts_with_role(&component.on).contains(&host));
    here.map(|(name, _)| name.clone()).collect()
}

impl PendingRoleTransfer {
    /// Adds the waiting role transfer to the run's view, including the remaining lease time of each host that it waits
    /// for.
    pub fn add_to_view(
        &self,
        view: &mut RunView,
        sessions: &AgentSessionRegistry,
        expired_for: impl Fn(&GroupName, &HostName) -> Result<TimeSpan, TimeSpan>,
    ) {
        let now = view.now;
        let observed = sessions.observations();
        // Offer the override command only for unreachable hosts. A connected host reports by itself when its components
        // have stopped.
        let is_unreachable = |host: &HostName| sessions.session_of(host).is_none();
        let commands =
            if self.holders.iter().any(|holder| is_unreachable(&holder.host)) { &self.commands[..] } else { &[] };
        let (mut holders, mut waits) = (Vec::new(), Vec::new());
        for holder in &self.holders {
            let observed = observed.get(&holder.host).map_or(&[][..], Vec::as_slice);
            let unreachable = is_unreachable(&holder.host);
            let (reason, left) = match unreachable {
                true => describe_unreachable_host(holder, expired_for(&self.group, &holder.host)),
                false => (self.describe_connected_host(holder, sessions, observed), None),
            };
            let until = left.map(|left| now.plus(left));
            waits.push(StepWaitConditionView {
                what: reason.clone(),
                host: Some(holder.host.clone()),
                component: self.unstopped_components(holder, observed).map(|(component, _)| component.clone()).next(),
                since: None,
                until: Some(until.unwrap_or(self.deadline)),
                command: commands.first().filter(|_| unreachable).map(|offered| offered.command.clone()),
            });
            holders.push(HostAwaitingFencingView { host: holder.host.clone(), why: reason, until });
        }
        if let Some(step) = view.steps.iter_mut().find(|step| step.id == self.step) {
            (step.holders, step.waits) = (holders, waits);
            step.gives_up = Some(self.deadline);
            step.guards = Some(Vec::from_iter((!commands.is_empty()).then(|| "lease".to_owned())));
        }
        let Some(last) = view.words.iter().position(|offered| offered.verb == "abort") else { return };

        for offered in commands.iter().rev() {
            view.words.insert(last, offered.clone());
        }
    }

    /// Returns the host's exclusive components (primary-only services) that are not confirmed stopped, each with the
    /// agent's latest probe result.
    fn unstopped_components<'a>(
        &'a self,
        holder: &'a HostAwaitingFencing,
        observed: &'a [ComponentProbeResult],
    ) -> impl Iterator<Item = (&'a ComponentName, Option<&'a ComponentProbeResult>)> {
        holder.exclusive.iter().filter_map(move |component| {
            let observed =
                observed.iter().find(|observed| observed.group == self.group && observed.component == *component);
            let is_stopped = observed.is_some_and(|observed| observed.health == ComponentHealth::Stopped);
            (!is_stopped).then_some((component, observed))
        })
    }

    fn describe_connected_host(
        &self,
        holder: &HostAwaitingFencing,
        sessions: &AgentSessionRegistry,
        observed: &[ComponentProbeResult],
    ) -> String {
        match sessions.lease_report(&holder.host, &self.group) {
            None => return "the agent has not reported on this group".to_owned(),
            Some((lease_report, _)) if lease_report.index < self.index => {
                return "the agent has not yet received the request to stop its exclusive components".to_owned();
            }
            Some((lease_report, _)) if lease_report.quiet => return "all exclusive components are stopped".to_owned(),
            Some(_) => {}
        }
        let describe = |(component, observed): (&ComponentName, Option<&ComponentProbeResult>)| match observed {
            Some(observed) if observed.what.is_empty() => format!("{component} ({})", observed.health.as_str()),
            Some(observed) => format!("{component} ({}: {})", observed.health.as_str(), observed.what),
            None => component.to_string(),
        };
        let running: Vec<String> = self.unstopped_components(holder, observed).map(describe).collect();
        let running = if running.is_empty() { "all exclusive components".to_owned() } else { running.join(", ") };
        let unstopped = holder.stop_failure.as_ref().map_or_else(String::new, |what| format!("; it {what}"));
        format!("the agent has not confirmed the stop of {running}{unstopped}")
    }
}

fn describe_unreachable_host(
    holder: &HostAwaitingFencing,
    expired_for: Result<TimeSpan, TimeSpan>,
) -> (String, Option<TimeSpan>) {
    match (&holder.fencing_risk, expired_for) {
        (Some(reason), _) => {
            (format!("unreachable, and an operator must check whether it is still serving: {reason}"), None)
        }
        (None, Err(left)) => ("unreachable, and may keep serving until its lease expires".to_owned(), Some(left)),
        // This host no longer blocks the role transfer, which proceeds once all other leases have ended too.
        (None, Ok(_)) => ("unreachable, and its lease has expired".to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_engine::state::automatic::AgentInterventionAlert;
    use baton_model::{
        assignment::{AgentIntervention, LeaseReport},
        ids::Epoch,
    };
    use baton_proto::v1::Hello;

    use super::*;
    use crate::fixtures::{RunFixture, group_file, planned};

    fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
        text.parse().expect("a name")
    }

    fn pending_transfer_with_risk(risk: Option<&str>) -> PendingRoleTransfer {
        let exclusive = vec![name("redis"), name("vip")];
        let holder = HostAwaitingFencing {
            host: name("redis1"),
            exclusive,
            fencing_risk: risk.map(str::to_owned),
            stop_failure: None,
        };
        PendingRoleTransfer {
            group: name("shop"),
            step: StepId("3".to_owned()),
            index: 40,
            deadline: Moment(9),
            commands: Vec::new(),
            holders: vec![holder],
        }
    }

    #[test]
    fn fencing_wait_view_lists_components_that_are_not_stopped() {
        let (sessions, _events) = AgentSessionRegistry::new();
        let host: HostName = name("redis1");
        let id = sessions.open(&host, Hello::default()).id;
        let describe = |index: u64, quiet: bool, observed: &[(&str, ComponentHealth, &str)]| {
            let (group, epoch, lease_left, unable, starts_at_boot) = (name("shop"), Epoch(1), TimeSpan(0), None, None);
            let (untried, outdated) = (false, None);
            let lease_report = LeaseReport {
                group,
                epoch,
                index,
                lease_left,
                quiet,
                unable,
                starts_at_boot,
                untried,
                outdated,
                policy_error: None,
                http_endpoint: None,
                wants_suspension: false,
                is_suspended: false,
                emergency: None,
            };
            sessions.record_lease_reports(&host, id, vec![lease_report]);
            let observed: Vec<ComponentProbeResult> = observed
                .iter()
                .map(|(component, health, what)| ComponentProbeResult {
                    repairable: false,
                    evidence: Default::default(),
                    group: name("shop"),
                    component: name(component),
                    health: *health,
                    since: Moment(1),
                    at: Moment(1),
                    what: (*what).to_owned(),
                })
                .collect();
            let awaited = pending_transfer_with_risk(None);
            awaited.describe_connected_host(&awaited.holders[0], &sessions, &observed)
        };
        let stopped = ("vip", ComponentHealth::Stopped, "");
        let observed = [("redis", ComponentHealth::Unknown, "connection refused"), stopped];
        assert_eq!(
            describe(40, false, &observed),
            "the agent has not confirmed the stop of redis (unknown: connection refused)"
        );
        assert_eq!(
            describe(39, false, &observed),
            "the agent has not yet received the request to stop its exclusive components"
        );
        assert_eq!(describe(40, false, &[stopped]), "the agent has not confirmed the stop of redis");
        assert_eq!(describe(41, true, &observed), "all exclusive components are stopped");
    }

    #[test]
    fn fencing_wait_view_shows_stop_failure_until_stop_succeeds() {
        let (mut group, _) = planned(&group_file(), "steps:\n  - role.transfer: {}\n");
        let alert = |component: &str, recorded: u64, failed: bool| {
            let (what, component) = (format!("could not stop {component}: refused"), Some(name(component)));
            let intervention =
                AgentIntervention { number: 1, group: name("shop"), component, at: Moment(1), what, failed };
            AgentInterventionAlert { host: name("db1"), deed: intervention, recorded: Moment(recorded) }
        };
        let mut describe = |alerts: &[AgentInterventionAlert]| {
            group.alerts.latest = alerts.iter().cloned().collect();
            last_stop_failure(&group, &name("db1"), Moment(5))
        };
        assert_eq!(describe(&[alert("db", 4, true)]), None);
        let unstopped = describe(&[alert("db", 5, true), alert("vip", 6, false)]);
        assert_eq!(unstopped.as_deref(), Some("could not stop db: refused"));
        assert_eq!(describe(&[alert("db", 5, true), alert("db", 6, false)]), None);
        let mut awaited = pending_transfer_with_risk(None);
        awaited.holders[0].stop_failure = unstopped;
        let (sessions, _events) = AgentSessionRegistry::new();
        let host: HostName = name("redis1");
        let id = sessions.open(&host, Hello::default()).id;
        let (group, epoch, lease_left, unable, starts_at_boot) = (name("shop"), Epoch(1), TimeSpan(0), None, None);
        let (index, quiet, untried, outdated) = (40, false, false, None);
        let lease_report = LeaseReport {
            group,
            epoch,
            index,
            lease_left,
            quiet,
            unable,
            starts_at_boot,
            untried,
            outdated,
            policy_error: None,
            http_endpoint: None,
            wants_suspension: false,
            is_suspended: false,
            emergency: None,
        };
        sessions.record_lease_reports(&host, id, vec![lease_report]);
        let text = awaited.describe_connected_host(&awaited.holders[0], &sessions, &[]);
        assert_eq!(text, "the agent has not confirmed the stop of redis, vip; it could not stop db: refused");
    }

    #[test]
    fn waiting_role_transfer_shows_blocking_host_and_override_command() {
        let leased = group_file().replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        let mut world = RunFixture::start(&leased, "steps:\n  - role.transfer: {}\n");
        let host: HostName = name("db1");
        world.state.groups.values_mut().for_each(|group| group.holding.extend([host.clone()]));
        let (sessions, _events) = AgentSessionRegistry::new();
        let shown = |world: &RunFixture| {
            let mut view = crate::views::run::view(world.run(), world.state.level, &sessions, Moment(2_000));
            let awaited = super::pending_transfer(&world.state, world.run()).expect("the role transfer is waiting");
            awaited.add_to_view(&mut view, &sessions, |_, _| Err(TimeSpan(7_000)));
            view
        };
        let view = shown(&world);
        let [wait] = &view.steps[0].waits[..] else { panic!("it waits for one host: {view:?}") };
        assert_eq!((&wait.host, &wait.component), (&Some(host), &Some(name("db"))));
        assert_eq!((wait.until, wait.what.contains("unreachable")), (Some(Moment(9_000)), true), "{wait:?}");
        let override_command = "baton override shop-1 lease --reason …";
        assert_eq!(wait.command.as_deref(), Some(override_command));
        let commands: Vec<&str> = view.words.iter().map(|offered| offered.command.as_str()).collect();
        assert_eq!(commands, [override_command, "baton abort shop-1 --reason …"]);
        // Remove the lease setting from the group file. The role transfer then just waits for the last granted lease to
        // expire. It no longer matters whether the agent acknowledged that lease.
        let mut dropped = world.clone();
        for group in dropped.state.groups.values_mut() {
            group.lease_before = Arc::make_mut(&mut group.definition).lease.take();
            group.holding.clear();
        }
        assert_eq!(shown(&dropped).steps[0].waits[0].until, Some(Moment(9_000)));
    }

    #[test]
    fn lease_countdown_is_hidden_if_operator_must_verify_fencing() {
        let describe = |risk, over| {
            let (reason, left) = describe_unreachable_host(&pending_transfer_with_risk(risk).holders[0], over);
            (reason.contains("an operator must check"), left)
        };
        assert_eq!(describe(None, Err(TimeSpan(7_000))), (false, Some(TimeSpan(7_000))));
        assert_eq!(describe(None, Ok(TimeSpan(1))), (false, None), "an expired lease needs no operator");
        assert_eq!(describe(Some("its agent cannot stop vip"), Err(TimeSpan(7_000))), (true, None));
        let (reason, _) = describe_unreachable_host(
            &pending_transfer_with_risk(Some("its agent cannot stop vip")).holders[0],
            Ok(TimeSpan(1)),
        );
        assert!(reason.ends_with(": its agent cannot stop vip"), "{reason}");
    }
}
