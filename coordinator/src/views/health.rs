//! Views of components, leases and automatic failover: the agents' reports compared with the desired state.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    lease,
    state::{self, ReplicatedState},
};
use baton_model::{
    assignment::{ComponentHealth, HttpEndpointState},
    group::{AutomaticFailoverSetting, FailoverCondition, FailoverPolicyMode, Group},
    ids::{ComponentName, GroupName, HostName, MemberName},
    time::TimeSpan,
};
use baton_status::view::{
    AgentInterventionView, AutoFailoverMode, AutoFailoverView, ComponentView, FailoverDecisionView,
    FailoverDisarmedView, LeaseView,
};

use crate::{
    agents::sessions::AgentSessionRegistry,
    leases::fencing::{format_stop_failure, recorded_fencing_risk},
};

/// Maximum number of agent interventions (actions that an agent took on its own) to show. The Raft log has all of them.
const MAX_ALERTS_SHOWN: usize = 10;

pub fn components(name: &GroupName, definition: &Group, sessions: &AgentSessionRegistry) -> Vec<ComponentView> {
    let observed = sessions.observations();
    let mut views = Vec::new();
    for (component, defined) in &definition.components {
        for host in definition.hosts_with_role(&defined.on) {
            let report = observed.get(host).into_iter().flatten();
            let report =
                report.into_iter().find(|observed| observed.group == *name && observed.component == *component);
            let failed = report.filter(|observed| observed.health == ComponentHealth::Failed);
            views.push(ComponentView {
                component: component.clone(),
                host: host.clone(),
                member: definition.member_of(host).cloned(),
                exclusive: defined.exclusive,
                virtual_ip: defined.probe.get("virtual_ip").is_some(),
                route: defined.route.clone(),
                serves_clients: defined.serves_clients,
                repairable: report.is_some_and(|observed| observed.repairable),
                never_passed: failed.is_some_and(|observed| observed.evidence.history.never_passed),
                server_commits: failed.is_some_and(|observed| observed.evidence.server_commits),
                detection_time: Some(defined.detection_time()),
                health: report.map(|observed| observed.health),
                since: report.map(|observed| observed.since),
                at: report.map(|observed| observed.at),
                what: report.map_or(String::new(), |observed| observed.what.clone()),
                expected_down: None,
            });
        }
    }
    views
}

/// Split brain warnings: an exclusive component is running on two members, or on a member that is not primary.
pub fn dual_active(components: &[ComponentView], primary: &MemberName) -> Vec<String> {
    let mut running: BTreeMap<&ComponentName, BTreeSet<(&MemberName, &HostName)>> = BTreeMap::new();
    for view in components.iter().filter(|view| view.exclusive) {
        let runs = matches!(view.health, Some(ComponentHealth::Healthy | ComponentHealth::Intruding));
        if let Some(member) = view.member.as_ref().filter(|_| runs) {
            running.entry(&view.component).or_default().insert((member, &view.host));
        }
    }
    let mut found = Vec::new();
    for (component, locations) in running {
        let members: BTreeSet<&MemberName> = locations.iter().map(|(member, _)| *member).collect();
        if members.iter().all(|member| *member == primary) {
            continue;
        }
        let text: Vec<String> = locations.iter().map(|(member, host)| format!("{host} ({member})")).collect();
        found.push(match members.len() {
            1 => format!("{component} is running on {}, but {primary} is primary", text.join(", ")),
            _ => format!("{component} is running on both {}; {primary} is primary", text.join(" and ")),
        });
    }
    found
}

/// The connected agents' warnings about components that start at boot regardless of which member is primary.
pub fn start_at_boot_warnings(
    name: &GroupName,
    hosts: &BTreeSet<HostName>,
    sessions: &AgentSessionRegistry,
) -> Vec<String> {
    hosts.iter().filter_map(|host| sessions.lease_report(host, name)?.0.starts_at_boot).collect()
}

/// Warns of members whose HTTP endpoint is missing or unpolled, although a host with the same role in another member is
/// polled.
///
/// An unpolled endpoint counts only at the polled host's site, because a DR site's load balancer may be off. Polling may
/// also come from a monitor, so this is never a reason to refuse a run.
pub fn missing_endpoint_warnings(
    name: &GroupName,
    definition: &Group,
    sessions: &AgentSessionRegistry,
) -> BTreeMap<MemberName, String> {
    let state_of = |host: &HostName| sessions.lease_report(host, name)?.0.http_endpoint;
    let hosts = definition.members.values().flat_map(|member| member.hosts.values()).flat_map(|hosts| hosts.0.iter());

    let mut warnings = BTreeMap::new();
    for polled in hosts.filter(|host| state_of(host) == Some(HttpEndpointState::Polled)) {
        let roles = definition.members.values().flat_map(|member| &member.hosts);
        let roles = BTreeSet::from_iter(roles.filter(|(_, hosts)| hosts.0.contains(polled)).map(|(role, _)| role));
        let polled_site = definition.member_of(polled).and_then(|member| definition.site_of(member));
        for (member_name, member) in &definition.members {
            let peers = member.hosts.iter().filter(|(role, _)| roles.contains(role));
            let peers = BTreeSet::from_iter(peers.flat_map(|(_, hosts)| hosts.0.iter()));
            let states = Vec::from_iter(peers.iter().map(|host| state_of(host)));
            if peers.is_empty() || states.contains(&None) || states.contains(&Some(HttpEndpointState::Polled)) {
                continue;
            }

            let peers = Vec::from_iter(peers.into_iter().map(HostName::as_str)).join(", ");
            let warning = if !states.contains(&Some(HttpEndpointState::Unpolled)) {
                format!(
                    "load balancers cannot check {peers}, so their clients have no server while {member_name} is \
                     primary: {polled} receives health checks, but agent.toml on {peers} has no [http] table. Add it \
                     and restart the agent"
                )
            } else if definition.site_of(member_name) == polled_site {
                format!(
                    "no health checks reach {peers}, but {polled} receives them. If they come from a load balancer, \
                     its clients have no server while {member_name} is primary. To end this warning, have the load \
                     balancer or monitor check {peers} too, and let it reach the [http] port there"
                )
            } else {
                continue;
            };
            warnings.entry(member_name.clone()).or_insert(warning);
        }
    }
    warnings
}

/// Hosts whose agents cannot load their policy files.
pub fn policy_errors(name: &GroupName, hosts: &BTreeSet<HostName>, sessions: &AgentSessionRegistry) -> Vec<String> {
    let describe = |host: &HostName| {
        let error = sessions.lease_report(host, name)?.0.policy_error?;
        Some(format!(
            "the policy file of {host} was not reloaded, because it is invalid. The previous policy still applies, \
             but the agent would not start again: {error}"
        ))
    };
    hosts.iter().filter_map(describe).collect()
}

/// The agents' warnings about operating systems older than they support.
pub fn outdated_system_warnings(
    name: &GroupName,
    hosts: &BTreeSet<HostName>,
    sessions: &AgentSessionRegistry,
) -> Vec<String> {
    hosts.iter().filter_map(|host| sessions.lease_report(host, name)?.0.outdated).collect()
}

/// Returns a warning for each of the primary's hosts that cannot be fenced by lease expiry. If such a host became
/// unreachable, it would block an automatic failover.
pub fn fencing_warnings(name: &GroupName, group: &state::Group, sessions: &AgentSessionRegistry) -> Vec<String> {
    if group.definition.lease.is_none() || (group.has_quorum_fencing() && group.replication.set.required_acks > 0) {
        return Vec::new();
    }
    let reason = |host: &HostName| {
        let report = sessions.last_report(host, name).filter(|report| report.lease_report.epoch == group.epoch);
        // Do not warn about a connected host just because it has sent no lease report: its agent may have just
        // connected. Warn only if the Raft log records a specific reason why the host might not fence itself.
        let is_connected = sessions.session_of(host).is_some();
        let recorded = if is_connected { group.doubted.get(host).cloned() } else { recorded_fencing_risk(group, host) };
        report.and_then(|report| report.lease_report.unable.as_deref().map(format_stop_failure)).or(recorded)
    };
    let text = |host: &HostName| {
        let reason = reason(host)?;
        Some(format!(
            "if {host} becomes unreachable, it cannot be fenced by lease expiry, and a failover will wait \
             for an operator: {reason}"
        ))
    };
    lease::lease_holders(group).filter_map(text).collect()
}

pub fn lease(name: &GroupName, group: &state::Group, sessions: &AgentSessionRegistry) -> Option<LeaseView> {
    let rule = group.definition.lease.as_ref()?;
    let left = |host: &HostName| {
        let (lease_report, ago) = sessions.lease_report(host, name)?;
        let left =
            lease_report.lease_left.as_millis().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
        (left > 0 && lease_report.epoch == group.epoch).then_some(TimeSpan(left))
    };
    let holders = lease::lease_holders(group).map(|host| (host.clone(), left(host))).collect();
    Some(LeaseView { lasts: rule.lease.lasts, stop_within: rule.lease.stop_within, holders })
}

pub fn automatic(state: &ReplicatedState, group: &state::Group, definition: &Group) -> Option<AutoFailoverView> {
    let stored = &group.automatic;
    let (mode, description, watches) = match &definition.automatic {
        None if baton_model::is_default(stored) => return None,
        None => (AutoFailoverMode::Off, String::new(), Vec::new()),
        Some(AutomaticFailoverSetting::ManualOnly(reason)) => {
            (AutoFailoverMode::ManualOnly, reason.clone(), Vec::new())
        }
        Some(AutomaticFailoverSetting::Policy(policy)) => {
            let mode = match policy.mode {
                FailoverPolicyMode::Off => AutoFailoverMode::Off,
                FailoverPolicyMode::Observe => AutoFailoverMode::Observe,
                FailoverPolicyMode::On => AutoFailoverMode::On,
            };
            let condition = format_condition(&policy.condition);
            let watches = policy.condition.any.iter().chain(&policy.condition.all).cloned().collect();
            (mode, format!("{} when {condition} for {}", policy.runbook, policy.holds_for), watches)
        }
    };
    Some(AutoFailoverView {
        mode,
        what: description,
        paused: stored.paused.clone(),
        group_stopped: stored.is_group_stopped,
        limited: stored.limited.as_ref().map(|limited| FailoverDisarmedView {
            by: limited.by.clone(),
            since: limited.since,
            why: limited.why.clone(),
            synchronization: "off".to_owned(),
            stayed: state.runs.get(&limited.by).is_some_and(|run| run.phase.is_finished() && !run.transferred),
        }),
        judged: stored
            .judged
            .iter()
            .map(|decision| FailoverDecisionView { at: decision.at, what: decision.what.clone() })
            .collect(),
        refused: Vec::new(),
        missing_consent: baton_decision::failover::policy::missing_consent(group, definition),
        watches,
        watches_any: definition.failover_policy().map(|policy| policy.condition.any.clone()).unwrap_or_default(),
    })
}

/// Formats a failure condition, for example `daemon or rest has failed`.
fn format_condition(condition: &FailoverCondition) -> String {
    let names = |list: &[ComponentName], report: &str| {
        list.iter().map(ComponentName::as_str).collect::<Vec<_>>().join(&format!(" {report} "))
    };
    match (condition.any.as_slice(), condition.all.as_slice()) {
        (any, []) => format!("{} has failed", names(any, "or")),
        ([], all) => format!("all of {} have failed", names(all, "and")),
        (any, all) => format!("{} has failed, or all of {} have,", names(any, "or"), names(all, "and")),
    }
}

pub fn alerts(group: &state::Group) -> Vec<AgentInterventionView> {
    let latest = &group.alerts.latest;
    let shown = latest.iter().skip(latest.len().saturating_sub(MAX_ALERTS_SHOWN));
    shown
        .map(|alert| AgentInterventionView {
            host: alert.host.clone(),
            at: alert.deed.at,
            what: alert.deed.what.clone(),
            failed: alert.deed.failed,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use baton_engine::{command::LogCommand, state::AutomaticFailoverLockout};
    use baton_model::{assignment::LeaseReport, ids::Epoch, time::Moment};
    use baton_proto::v1::Hello;
    use baton_status::alert;

    use super::*;
    use crate::{
        fixtures::{RunFixture, UNFENCED, group_file, stored},
        peers::reachability::ReachabilitySnapshot,
        views,
    };

    #[test]
    fn host_that_cannot_be_fenced_produces_warning_before_any_failure() {
        let file = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        let (definition, mut group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let (sessions, _events) = AgentSessionRegistry::new();
        let host: HostName = "db1".parse().expect("a name");
        let text = |group: &state::Group| fencing_warnings(&definition.name, group, &sessions).join("; ");
        assert!(text(&group).contains("db1") && text(&group).contains("never acknowledged"), "{}", text(&group));
        group.holding.insert(host.clone());
        assert_eq!(text(&group), "");
        let id = sessions.open(&host, Hello::default()).id;
        let report_lease = |unable: Option<&str>| {
            let (group, epoch, lease_left) = (definition.name.clone(), Epoch(1), TimeSpan(5_000));
            let (unable, starts_at_boot) = (unable.map(str::to_owned), None);
            let (quiet, untried, outdated) = (false, false, None);
            let lease_report = LeaseReport {
                group,
                epoch,
                index: 9,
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
        };
        report_lease(Some("db: BTN-0403"));
        assert!(text(&group).ends_with("cannot stop all exclusive components: db: BTN-0403"), "{}", text(&group));
        report_lease(None);
        assert_eq!(text(&group), "");
        group.doubted.insert(host.clone(), "it ran still".to_owned());
        assert!(text(&group).ends_with("it ran still"), "{}", text(&group));
    }

    fn view(component: &str, host: &str, member: &str, health: ComponentHealth) -> ComponentView {
        ComponentView {
            component: component.parse().expect("a name"),
            host: host.parse().expect("a name"),
            member: Some(member.parse().expect("a name")),
            exclusive: true,
            virtual_ip: false,
            route: None,
            serves_clients: None,
            repairable: false,
            never_passed: false,
            server_commits: false,
            detection_time: None,
            health: Some(health),
            since: None,
            at: None,
            what: String::new(),
            expected_down: None,
        }
    }

    #[test]
    fn primary_only_component_on_standby_is_reported_as_split_brain() {
        let primary: MemberName = "a".parse().expect("a name");
        let found = |views: &[ComponentView]| dual_active(views, &primary).join("; ");
        let good = [
            view("daemon", "dm1", "a", ComponentHealth::Healthy),
            view("daemon", "dm2", "b", ComponentHealth::Stopped),
        ];
        assert_eq!(found(&good), "");
        let twice = [
            view("daemon", "dm1", "a", ComponentHealth::Healthy),
            view("daemon", "dm2", "b", ComponentHealth::Intruding),
        ];
        assert_eq!(found(&twice), "daemon is running on both dm1 (a) and dm2 (b); a is primary");
        assert_eq!(found(&twice[1..]), "daemon is running on dm2 (b), but a is primary");
        let shared = ComponentView { exclusive: false, ..view("repository", "dm2", "b", ComponentHealth::Healthy) };
        assert_eq!(found(&[shared]), "");
    }

    /// An automatic failover run disables further automatic failovers before its first step. The status must not show
    /// them as disabled ("disarmed") until the run ends.
    #[test]
    fn automatic_failover_is_not_shown_as_disarmed_during_failover() {
        let mut world = RunFixture::start(&group_file(), "steps:\n  - confirm: Is it so\n  - role.transfer: {}\n");
        let limited =
            AutomaticFailoverLockout { by: world.run.clone(), since: Moment(1), why: "db is dead".to_owned() };
        world.state.groups.values_mut().for_each(|group| group.automatic.limited = Some(limited.clone()));
        let text = |world: &RunFixture| {
            let (name, group) = world.state.groups.iter().next().expect("a group");
            let (sessions, _events) = AgentSessionRegistry::new();
            let mut view =
                views::group::view(&world.state, name, group, &ReachabilitySnapshot::default(), &sessions, Moment(1));
            view.matters = alert::group_alerts(&view);
            let limits = view.matters.iter().filter(|alert| alert.key == "shop/automatic/limited").count();
            (view.limits.len(), limits, view.automatic.and_then(|automatic| automatic.limited).map(|now| now.stayed))
        };
        assert_eq!(text(&world), (0, 0, Some(false)));
        let run = world.run.clone();
        world.apply_command("ana", LogCommand::AbortRun { run });
        assert_eq!(text(&world), (1, 1, Some(true)));
    }

    #[test]
    fn status_shows_host_warnings_reported_by_agents() {
        let (sessions, _events) = AgentSessionRegistry::new();
        let group: GroupName = "shop".parse().expect("a name");
        let hosts: BTreeSet<HostName> = ["db1", "db2", "db3"].map(|host| host.parse().expect("a name")).into();
        let text = "database starts at boot on db1 regardless of the primary";
        // db3 has no connected agent.
        for (host, starts_at_boot) in hosts.iter().zip([Some(text.to_owned()), None]) {
            let (group, epoch, index, lease_left) = (group.clone(), Epoch(1), 9, TimeSpan(0));
            let (quiet, unable, untried) = (true, None, false);
            let outdated = (host.as_str() == "db2").then(|| "db2: it has systemd 215".to_owned());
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
            let id = sessions.open(host, Hello::default()).id;
            sessions.record_lease_reports(host, id, vec![lease_report]);
        }
        assert_eq!(start_at_boot_warnings(&group, &hosts, &sessions), [text]);
        assert_eq!(outdated_system_warnings(&group, &hosts, &sessions), ["db2: it has systemd 215"]);
    }
}
