//! The view of a group: its primary, what blocks a failover or switchover, and which hosts are connected.

use std::{collections::BTreeSet, sync::Arc};

use baton_encoding::join_truncated;
use baton_engine::state::{Group, MemberUnavailability, ReplicatedState};
use baton_model::{
    database::voided_proof_time,
    group::{self, HostNameList, RecoveryObjective},
    ids::{GroupName, HostName, MemberName, RunId, RunbookName},
    outage::Outage,
    outcome::Fault,
    plan::SkippedHostTasks,
    readiness::RunbookReadiness,
    replication::StandbyProblem,
    runbook::{HostSelector, Runbook},
    time::{Moment, TimeSpan},
};
use baton_status::view::{
    AutoFailoverView, FailoverDisarmedView, GroupView, HostView, LastPrimaryChangeView, MemberStanding, MemberView,
    OwedStepsView, RunbookView, SkippedHostView,
};

use crate::{
    agents::sessions::AgentSessionRegistry,
    peers::reachability::ReachabilitySnapshot,
    state::definitions,
    views::{expected_down, failover_tests, health, run, schedule, self_healing},
};

/// The number of hosts that a warning names.
const NAMED_HOSTS_MAX: usize = 4;

pub fn view(
    state: &ReplicatedState,
    name: &GroupName,
    group: &Group,
    snapshot: &ReachabilitySnapshot,
    sessions: &AgentSessionRegistry,
    now: Moment,
) -> GroupView {
    let (definition, faults) = definitions::group_for_display(name, group);
    let runbooks = group.definition.runbooks.keys();
    let runbooks = runbooks.filter_map(|name_of_runbook| {
        Some((name_of_runbook, definitions::runbook_of(group, name.as_str(), name_of_runbook).ok()?))
    });
    let runbooks: Vec<(&RunbookName, Arc<Runbook>)> = runbooks.collect();
    let used = hosts_with_agents(&definition, &runbooks);
    let host_view = |host: &HostName| HostView {
        address: definition.hosts.get(host).map(|host| host.address.clone()),
        groups: vec![name.clone()],
        needs_no_agent: used.as_ref().is_some_and(|used| !used.contains(host)),
        ..host_view(host, snapshot, sessions, now)
    };
    let members = definition
        .members
        .iter()
        .map(|(member_name, member)| {
            let mut hosts: Vec<_> = member.hosts.values().flat_map(|hosts| hosts.0.iter().cloned()).collect();
            hosts.sort();
            hosts.dedup();
            let condition = group.standings.get(member_name).filter(|_| *member_name != group.primary);
            let (because, since, by) = match condition {
                None => (String::new(), None, None),
                Some(MemberUnavailability::Detached { by, since, because }) => {
                    (because.clone(), Some(*since), Some(by.clone()))
                }
                Some(MemberUnavailability::Lost { since, why: reason }) => (reason.clone(), Some(*since), None),
            };
            MemberView {
                name: member_name.clone(),
                site: definition.site_of(member_name).map(ToString::to_string),
                primary: *member_name == group.primary,
                standing: match condition {
                    _ if *member_name == group.primary => MemberStanding::Primary,
                    None => MemberStanding::Standby,
                    Some(MemberUnavailability::Detached { .. }) => MemberStanding::Detached,
                    Some(MemberUnavailability::Lost { .. }) => MemberStanding::Lost,
                },
                because,
                since,
                by,
                way_back_moves: false,
                needs_manual_rejoin: false,
                way_back: None,
                // Placeholder. `HostStatusSampler` later fills in whether the member replicates from the primary.
                follows: false,
                drained: false,
                replication: None,
                lag_history_ms: Vec::new(),
                roles: Default::default(),
                hosts: hosts.iter().map(host_view).collect(),
            }
        })
        .collect();
    let of_role = |hosts: &HostNameList| hosts.0.iter().map(host_view).collect::<Vec<_>>();
    let roles = definition.roles.iter().map(|(role, hosts)| (role.clone(), of_role(hosts))).collect();
    let mut components = health::components(name, &definition, sessions);
    expected_down::mark(&mut components, &definition, group, state.active_run(name));
    let automatic = health::automatic(state, group, &definition);
    // To keep these warnings short, omit how to fix the problem. The manual page for the error code explains that, and
    // `baton check` shows the location in the file.
    let gaps = definition.fencing_gaps().into_iter().chain(definition.unverifiable_stops());
    // A stop command may be all that a product offers, and an alert that nobody can end would hide the others.
    let gaps = gaps.filter(|gap| gap.code != btn::NOTHING_TO_KILL);
    let gaps = gaps.map(|gap| format!("{} ({})", gap.message, gap.code));
    // Also warn about stop commands whose effect the agent cannot verify. New group files may not contain such
    // commands, but groups applied earlier still can.
    let unproven = baton_planner::assign::unverifiable_stops(&definition, None).into_iter();
    let unproven = unproven.map(|issue| format!("{}; {}", issue.message, issue.remedy));
    let at_boot = health::start_at_boot_warnings(name, &group.definition.hosts, sessions);
    let fencing_warnings = health::fencing_warnings(name, group, sessions);
    let faults = faults.iter().map(ToString::to_string);
    let warnings = faults
        .chain(gaps)
        .chain(unproven)
        .chain(fencing_warnings)
        .chain(missing_agent_warnings(&group.definition.hosts, snapshot))
        .chain(health::missing_endpoint_warnings(name, &definition, sessions).into_values());
    let warnings =
        warnings.chain(at_boot).chain(health::policy_errors(name, &group.definition.hosts, sessions)).collect();
    let (replication, repairs) = (self_healing::replication(group), self_healing::repairs(group, &runbooks, now));
    let tests = failover_tests::view(name, group, &definition, &runbooks);
    let runbooks = runbooks.iter().map(|(runbook_name, runbook)| RunbookView {
        name: (*runbook_name).clone(),
        kind: runbook.kind,
        description: runbook.description.clone(),
        transfers: runbook.has_transfer(),
        asks: runbook.required_inputs().map(ToString::to_string).collect(),
        practised: last_successful_transfer(name, group, runbook_name),
        // The runbook readiness checker fills this in later.
        ready: None,
        inputs: Default::default(),
        guards: Vec::new(),
    });
    GroupView {
        name: name.clone(),
        description: definition.description.clone(),
        product: definition.product.clone(),
        primary: group.primary.clone(),
        epoch: group.epoch,
        primary_since: group.primary_since,
        revision: group.revision,
        members,
        roles,
        open_run: state.active_run(name).map(|open| run::summary(open, now)),
        unfinished: state.unresolved_aborted_run(name).map(|run| run::summary(run, now)),
        rollback: group.rollback.clone(),
        skipped_hosts: skipped_hosts(group),
        owed: owed_steps(group),
        // With a `replication` section, the synchronous standby set replaces the proof in the group's facts.
        synchronous_off_since: voided_proof_time(&group.facts)
            .filter(|since| *since >= group.primary_since && replication.is_none()),
        replication,
        repairs,
        runbooks: runbooks.collect(),
        runbook_digests: definitions::runbook_digests(group),
        expansion: definitions::expansion(group),
        limits: restrictions(automatic.as_ref(), group),
        warnings,
        wrong_power_devices: Vec::new(),
        dual_active: health::dual_active(&components, &group.primary),
        // Left empty here. The replication status sampler later reports whether the hosts' actual roles differ from the
        // recorded ones.
        drift: None,
        unsettled: group.unsettled,
        disputed: group.disputed.clone(),
        emergency: group.emergency.clone(),
        recovery_obstacle: None,
        stale: None,
        components,
        lease: health::lease(name, group, sessions),
        automatic,
        alerts: health::alerts(group),
        record: group.record.iter().map(run::history_line).collect(),
        alike: Vec::new(),
        objective: definition.objective.clone(),
        outage: outage(state, name, group),
        last_failover: None,
        drill_due: drill_due(definition.objective.as_ref(), group),
        tests,
        booking: group.booking.as_ref().map(|booking| schedule::view(name, booking)),
        ends: group.ends.clone(),
        matters: Vec::new(),
        served_by: definition.served_by().cloned(),
        endpoints: Vec::new(),
        forecast: Vec::new(),
        verdict: None,
        now,
    }
}

/// Warns about each voter that could not act on all of these hosts if it became the leader.
fn missing_agent_warnings(hosts: &BTreeSet<HostName>, snapshot: &ReachabilitySnapshot) -> Vec<String> {
    let warnings = snapshot.missing_agents.iter().filter(|(_, missing)| !missing.is_disjoint(hosts));
    let warnings = warnings.map(|(voter, missing)| {
        format!(
            "coordinator {voter} has no connection to the agent on {}, which other coordinators reach; this can delay \
             or prevent a failover, so check the network, and the firewall and certificate of {voter}",
            join_truncated(hosts.intersection(missing), NAMED_HOSTS_MAX)
        )
    });
    warnings.collect()
}

/// Marks failover and switchover runbooks as not ready if the group has no usable standby. This is checked again here
/// because the regular readiness check runs only every few minutes, so its result may be outdated.
pub fn mark_runbooks_without_target(view: &mut GroupView, group: &Group) {
    let is_usable = |member: &MemberView| {
        let problem = member.replication.as_ref().and_then(|standby| standby.problem);
        member.standing == MemberStanding::Standby
            && problem.is_none_or(|problem| problem == StandbyProblem::NotSampled)
    };
    if view.open_run.is_some() || view.members.iter().any(is_usable) {
        return;
    }
    for runbook in view.runbooks.iter_mut().filter(|runbook| runbook.transfers) {
        let parsed = definitions::runbook_of(group, view.name.as_str(), &runbook.name);
        let ready = runbook.ready.as_mut().filter(|ready| ready.readiness == RunbookReadiness::Ready);
        if let Some(ready) = ready.filter(|_| parsed.is_ok_and(|parsed| !parsed.rejoins_target())) {
            let because = Fault::new(btn::STANDBY_NOT_READY, format!("no standby of {} is ready.", view.name), "");
            (ready.readiness, ready.since) = (RunbookReadiness::NotReady { because }, view.now);
        }
    }
}

fn owed_steps(group: &Group) -> Option<OwedStepsView> {
    let owed = group.owed.as_ref()?;

    Some(OwedStepsView {
        run: owed.run.clone(),
        since: owed.since,
        cause: owed.cause.clone(),
        steps: owed.steps().map(|step| step.name.clone()).collect(),
        is_retried: group.has_active_repairs() && group.retriable_steps().as_ref() == Some(owed),
        overwrites_data: owed
            .steps()
            .any(|step| step.overwrite.is_some() || step.tasks().iter().any(|task| task.spec().needs_forced_run())),
    })
}

fn skipped_hosts(group: &Group) -> Vec<SkippedHostView> {
    let present = group.skipped.iter().filter(|(host, _)| group.definition.hosts.contains(*host));
    let view = |(host, work): (&HostName, &SkippedHostTasks)| SkippedHostView {
        host: host.clone(),
        run: work.run.clone(),
        since: work.since,
        transferred: work.transferred,
        steps: work.tasks.iter().map(|task| task.name.clone()).collect(),
    };
    present.map(view).collect()
}

/// Returns the downtime caused by the most recent role transfer whose downtime was measured.
fn outage(state: &ReplicatedState, name: &GroupName, group: &Group) -> Option<Outage> {
    let open = state.open_run(name).filter(|run| run.transferred).and_then(|run| run.outage);
    open.or_else(|| group.ended.iter().rev().filter(|run| run.moved_to.is_some()).find_map(|run| run.outage))
}

/// The last successful run of this runbook that moved the role.
fn last_successful_transfer(name: &GroupName, group: &Group, runbook: &RunbookName) -> Option<LastPrimaryChangeView> {
    let last = group.ended.iter().rev().find(|run| run.is_successful_transfer() && run.runbook == *runbook)?;
    let run = RunId { group: name.clone(), number: last.number };
    Some(LastPrimaryChangeView { run, at: last.ended, drill: last.drill, outage: last.outage })
}

/// Returns when the next failover drill is due: the last successful role transfer plus the `drill_every` interval of
/// the group's recovery objective.
pub(super) fn drill_due(objective: Option<&RecoveryObjective>, group: &Group) -> Option<Moment> {
    let every = objective?.drill_every?;
    Some(group.last_successful_transfer().plus(every.span()))
}

/// The view of a host, with the current state of its agent.
fn host_view(
    host: &HostName,
    snapshot: &ReachabilitySnapshot,
    sessions: &AgentSessionRegistry,
    now: Moment,
) -> HostView {
    let info = sessions.agent_info(host);
    HostView {
        name: host.clone(),
        address: None,
        groups: Vec::new(),
        reached_by: snapshot.reached_by(host),
        not_reached_by: snapshot.not_reached_by(host),
        version: sessions.hello_of(host).map(|hello| hello.version),
        away_since: disconnected_since(host, sessions, now),
        certificate_ends: info.certificate_expiry,
        identity_error: info.identity_error,
        duplicate_agent: sessions.duplicate_agent(host, now),
        revoked: snapshot.revoked_hosts.contains(host) && snapshot.reached_by(host).is_empty(),
        room: info.free_resources,
        needs_no_agent: false,
    }
}

/// Returns the hosts on which a step, probe or sample runs, or `None` if a step computes its host's name.
fn hosts_with_agents(group: &group::Group, runbooks: &[(&RunbookName, Arc<Runbook>)]) -> Option<BTreeSet<HostName>> {
    let mut roles = BTreeSet::from_iter(group.components.values().map(|component| &component.on));
    roles.extend(group.samples.values().map(|sample| &sample.on));
    roles.extend(group.alike.values().map(|comparison| &comparison.on));
    let mut hosts = BTreeSet::new();
    for selector in runbooks.iter().flat_map(|(_, runbook)| runbook.all_actions()).flat_map(|(step, _)| &step.on) {
        match selector {
            HostSelector::Host(name) => hosts.insert(name.parse().ok()?),
            HostSelector::Role(role)
            | HostSelector::Old(role)
            | HostSelector::New(role)
            | HostSelector::Others(role)
            | HostSelector::Input { role, .. } => roles.insert(role),
        };
    }
    hosts.extend(roles.into_iter().flat_map(|role| group.hosts_with_role(role)).cloned());
    // The lease alone needs an agent on the members' hosts, as does a group whose runbooks cannot be read.
    (group.lease.is_none() && runbooks.len() == group.runbooks.len()).then_some(hosts)
}

/// When the host's last session closed, if it has none now.
pub fn disconnected_since(host: &HostName, sessions: &AgentSessionRegistry, now: Moment) -> Option<Moment> {
    let ago = TimeSpan(u64::try_from(sessions.disconnected_for(host)?.as_millis()).unwrap_or(u64::MAX));
    Some(Moment(now.0.saturating_sub(ago.0)))
}

/// Lists what blocks the next role transfer, and which members cannot become primary. Monitoring tools read this list.
fn restrictions(automatic: Option<&AutoFailoverView>, group: &Group) -> Vec<String> {
    let conditions = group.standings.iter().map(|(member, condition)| describe_restriction(group, member, condition));
    // When an automatic failover starts, further automatic failovers are disabled. Do not list this restriction while
    // that failover is still running, because its outcome is not known yet.
    let has_finished = |limited: &&FailoverDisarmedView| group.open_run.as_ref() != Some(&limited.by);
    let limited = automatic.and_then(|automatic| automatic.limited.as_ref()).filter(has_finished);
    let limited = limited.map(|limited| format!("{}, since {}", limited.describe(), limited.since.utc()));
    limited.into_iter().chain(conditions).collect()
}

/// Builds the status message for a member that is detached (not replicating) or was declared lost, with the time and
/// cause.
fn describe_restriction(group: &Group, member: &MemberName, condition: &MemberUnavailability) -> String {
    match condition {
        MemberUnavailability::Detached { by, since, because } => {
            let text = if because.is_empty() { String::new() } else { format!("{because}: ") };
            let blocked =
                if group.definition.replication.is_some() { "it can take over" } else { "the role moves again" };
            format!("{text}{member} has been detached since {} ({by}); it must rejoin before {blocked}", since.utc())
        }
        MemberUnavailability::Lost { why: reason, since } => {
            format!("{member} was declared lost at {}: {reason}", since.utc())
        }
    }
}

/// All hosts of all groups, without duplicates.
pub fn hosts(
    state: &ReplicatedState,
    snapshot: &ReachabilitySnapshot,
    sessions: &AgentSessionRegistry,
    now: Moment,
) -> Vec<HostView> {
    let mut hosts: std::collections::BTreeMap<_, HostView> = Default::default();
    let mut add = |host: &HostName, group: Option<&GroupName>, address: Option<String>| {
        let view = hosts.entry(host.clone()).or_insert_with(|| host_view(host, snapshot, sessions, now));
        view.groups.extend(group.cloned());
        view.address = view.address.take().or(address);
    };
    for (name, group) in &state.groups {
        let definition = definitions::group_of(group).ok();
        for host in &group.definition.hosts {
            let address = definition.as_ref().and_then(|group| group.hosts.get(host)).map(|host| host.address.clone());
            add(host, Some(name), address);
        }
    }
    // Include agents that belong to no group, because they are new or their group was removed.
    for host in snapshot.connected_hosts.values().flatten() {
        add(host, None, None);
    }
    hosts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use baton_model::host_resources::HostResources;
    use baton_proto::v1::Hello;
    use baton_status::alert::{AlertSeverity, group_alerts};

    use super::*;
    use crate::{
        agents::sessions::AgentInfo,
        fixtures::{UNFENCED, stored},
    };

    #[test]
    fn status_reports_lost_member_even_if_another_standby_exists() {
        let limits_of = |members: &str| {
            let file = UNFENCED.replace("  b: { hosts: { database: db2 } }\n", members);
            let file = file.replace("db2: {", "db3: { address: 10.0.0.3 }, db2: {");
            let file = file.replace("{ mode: on, any: [db], runbook: failover }", "{ manual_only: a person decides }");
            let (_, mut group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            let lost = MemberUnavailability::Lost { since: Moment(1), why: "scrapped".to_owned() };
            group.standings.insert("b".parse().expect("a name"), lost);
            restrictions(None, &group).len()
        };
        assert_eq!(limits_of("  b: { hosts: { database: [db2, db3] } }\n"), 1);
        assert_eq!(limits_of("  b: { hosts: { database: db2 } }\n  c: { hosts: { database: db3 } }\n"), 1);
    }

    #[test]
    fn host_view_shows_free_resources_only_while_agent_is_connected() {
        let (sessions, _events) = AgentSessionRegistry::new();
        let host: HostName = "db1".parse().expect("a name");
        let room = HostResources { memory_bytes: 16, memory_free_bytes: 3, processors: 4, load: 0.52 };
        let opened = sessions.open(&host, Hello::default());
        sessions.record_agent_info(&host, opened.id, AgentInfo { free_resources: Some(room), ..AgentInfo::default() });
        let shown = || host_view(&host, &ReachabilitySnapshot::default(), &sessions, Moment(1)).room;
        assert_eq!(shown(), Some(room));
        sessions.close(&host, opened.id);
        assert_eq!(shown(), None);
    }

    #[test]
    fn duplicate_agent_raises_critical_alert_with_both_addresses() {
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let (state, (sessions, _events)) = (ReplicatedState::default(), AgentSessionRegistry::new());
        let host: HostName = "db1".parse().expect("a name");
        let connect = |address: &str| {
            let opened = sessions.open(&host, Hello { boot: address.to_owned(), ..Hello::default() });
            sessions.record_source(&host, opened.id, address.parse().ok());
            sessions.record_lease_reports(&host, opened.id, Vec::new());
            let view = view(&state, &group.name, &shop, &ReachabilitySnapshot::default(), &sessions, Moment(1));
            group_alerts(&view).into_iter().find(|alert| alert.key.ends_with("/duplicate/db1"))
        };

        let [.., single, duplicate] = ["10.0.0.1", "10.0.0.9", "10.0.0.1", "10.0.0.9"].map(connect);
        assert_eq!(single, None);
        let alert = duplicate.expect("an alert");
        assert!(alert.grade == AlertSeverity::Critical && alert.says.contains("10.0.0.1 and 10.0.0.9"), "{alert:?}");
    }

    #[test]
    fn host_that_no_step_or_probe_uses_needs_no_agent() {
        let file = UNFENCED.replace("database: db2 }", "database: db2, mirror: m, app: x }");
        let file = file.replace("hosts: { db1:", "hosts: { m: { address: m }, x: { address: x }, db1:");
        let unused = |on: &str| {
            let step = format!("  - {{ on: '{on}', service.start: {{ name: app }} }}\n");
            let (group, shop) = stored(&file, &format!("runbook: failover\nsteps:\n  - role.transfer: {{}}\n{step}"));
            let (state, (sessions, _events)) = (ReplicatedState::default(), AgentSessionRegistry::new());
            let view = view(&state, &group.name, &shop, &ReachabilitySnapshot::default(), &sessions, Moment(1));
            let hosts = view.members.into_iter().flat_map(|member| member.hosts);
            Vec::from_iter(hosts.filter(|host| host.needs_no_agent).map(|host| host.name.to_string()))
        };
        assert_eq!(unused("new.app"), ["m"]);
        assert_eq!(unused("host:m"), ["x"]);
        assert_eq!(unused("host:${new.app.name}"), [""; 0]);
    }

    #[test]
    fn group_view_includes_descriptions_and_product() {
        let file = format!("{UNFENCED}description: Web shop\nproduct: redis\n");
        let failover = "runbook: failover\ndescription: Take over\nsteps:\n  - role.transfer: {}\n";
        let (group, shop) = stored(&file, failover);
        let state = ReplicatedState { groups: [(group.name.clone(), shop)].into(), ..ReplicatedState::default() };
        let (sessions, _events) = AgentSessionRegistry::new();
        let shop = &state.groups[&group.name];
        let view = view(&state, &group.name, shop, &ReachabilitySnapshot::default(), &sessions, Moment(1));
        let shown = (view.description.as_str(), view.product.as_deref(), view.runbooks[0].description.as_str());
        assert_eq!(shown, ("Web shop", Some("redis"), "Take over"));
    }

    #[test]
    fn unparsable_stored_group_shows_error_without_affecting_others() {
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let mut definition = (*shop.definition).clone();
        definition.source.text = "group: [".to_owned();
        let bank = Group { definition: Arc::new(definition), ..shop.clone() };
        let groups = std::collections::BTreeMap::from([("bank".parse().expect("a name"), bank), (group.name, shop)]);
        let state = ReplicatedState { groups, ..ReplicatedState::default() };
        let (sessions, _events) = AgentSessionRegistry::new();
        let view =
            |(name, group)| super::view(&state, name, group, &ReachabilitySnapshot::default(), &sessions, Moment(1));
        let views: Vec<GroupView> = state.groups.iter().map(view).collect();
        let faulty = |view: &GroupView| view.warnings.iter().any(|warning| warning.starts_with("BTN-0108"));
        assert_eq!(views.iter().map(faulty).collect::<Vec<_>>(), [true, false]);
        let bank = &views[0];
        assert_eq!((bank.primary.as_str(), bank.members.len(), bank.runbooks.len()), ("a", 2, 1));
    }

    #[test]
    fn status_promises_no_retry_of_aborted_step() {
        use baton_engine::{command::LogCommand, state::RepairRule};

        let steps = "steps:\n  - role.transfer: {}\n  - { on: new.database, service.start: { name: db } }\n";
        let mut fixture = crate::fixtures::RunFixture::start(UNFENCED, steps);
        fixture.finish_task("2", "db2", baton_model::outcome::TaskOutcome::Failed);
        fixture.apply_command("ana", LogCommand::AbortRun { run: fixture.run.clone() });

        let mut group = fixture.state.groups[&fixture.run.group].clone();
        let runbook: RunbookName = "restart".parse().expect("a name");
        let repair = RepairRule { runbook: runbook.clone(), priority: 1, rate_limit: "none".parse().expect("a limit") };
        Arc::make_mut(&mut group.definition).automatic.as_mut().expect("a rule").repairs.insert(runbook, repair);
        assert!(!owed_steps(&group).expect("steps are owed").is_retried);

        Arc::make_mut(group.owed.as_mut().expect("steps are owed")).held.clear();
        assert!(owed_steps(&group).expect("steps are owed").is_retried);
    }
}
