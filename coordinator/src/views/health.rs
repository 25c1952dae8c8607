//! Components, leases and automatic failover: what connected agents report, compared with what should be.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    assign,
    state::{self, State},
};
use baton_model::{
    assignment::Health,
    group::{Automatic, Condition, Group, Mode},
    ids::{ComponentName, GroupName, HostName, MemberName},
    time::Span,
    view::{AlertView, AutomaticView, ComponentView, JudgedView, LeaseView, LimitedView},
};

use crate::{
    leader::old_primary::{doubted, unable},
    sessions::Sessions,
};

/// Alerts that are shown. The log has all of them.
const ALERTS_SHOWN: usize = 10;

pub fn components(name: &GroupName, definition: &Group, sessions: &Sessions) -> Vec<ComponentView> {
    let seen = sessions.seen();
    let mut views = Vec::new();
    for (component, defined) in &definition.components {
        for host in definition.hosts_with_role(&defined.on) {
            let word = seen.get(host).into_iter().flatten();
            let word = word.into_iter().find(|seen| seen.group == *name && seen.component == *component);
            views.push(ComponentView {
                component: component.clone(),
                host: host.clone(),
                member: definition.member_of(host).cloned(),
                exclusive: defined.exclusive,
                health: word.map(|seen| seen.health),
                since: word.map(|seen| seen.since),
                at: word.map(|seen| seen.at),
                what: word.map_or(String::new(), |seen| seen.what.clone()),
                expected_down: None,
            });
        }
    }
    views
}

/// Faults that nobody may overlook: an exclusive component runs on two members, or on one that is not primary.
pub fn dual_active(components: &[ComponentView], primary: &MemberName) -> Vec<String> {
    let mut running: BTreeMap<&ComponentName, BTreeSet<(&MemberName, &HostName)>> = BTreeMap::new();
    for view in components.iter().filter(|view| view.exclusive) {
        let runs = matches!(view.health, Some(Health::Healthy | Health::Intruding));
        if let Some(member) = view.member.as_ref().filter(|_| runs) {
            running.entry(&view.component).or_default().insert((member, &view.host));
        }
    }
    let mut found = Vec::new();
    for (component, places) in running {
        let members: BTreeSet<&MemberName> = places.iter().map(|(member, _)| *member).collect();
        if members.iter().all(|member| *member == primary) {
            continue;
        }
        let told: Vec<String> = places.iter().map(|(member, host)| format!("{host} ({member})")).collect();
        found.push(match members.len() {
            1 => format!("{component} runs on {}, and {primary} is primary", told.join(", ")),
            _ => format!("{component} runs on {} at once; {primary} is primary", told.join(" and ")),
        });
    }
    found
}

/// Components that start with their host whoever is primary, in the words of the connected agents.
pub fn start_at_boot(name: &GroupName, hosts: &BTreeSet<HostName>, sessions: &Sessions) -> Vec<String> {
    hosts.iter().filter_map(|host| sessions.lease_report(host, name)?.0.starts_at_boot).collect()
}

/// Hosts whose agents refused to reload their policy files.
pub fn policy_errors(name: &GroupName, hosts: &BTreeSet<HostName>, sessions: &Sessions) -> Vec<String> {
    let describe = |host: &HostName| {
        let error = sessions.lease_report(host, name)?.0.policy_error?;
        Some(format!("the policy file of {host} was not reloaded, and the previous policy still applies: {error}"))
    };
    hosts.iter().filter_map(describe).collect()
}

/// Hosts whose systems are older than their agents support, in the agents' words.
pub fn outdated(name: &GroupName, hosts: &BTreeSet<HostName>, sessions: &Sessions) -> Vec<String> {
    hosts.iter().filter_map(|host| sessions.lease_report(host, name)?.0.outdated).collect()
}

/// Hosts of the primary that would prevent an automatic failover if they were out of reach.
pub fn unproven_silence(name: &GroupName, group: &state::Group, sessions: &Sessions) -> Vec<String> {
    if group.definition.lease.is_none() {
        return Vec::new();
    }
    let why = |host: &HostName| {
        let word = sessions.last_word(host, name).filter(|word| word.lease_report.epoch == group.epoch);
        // A connected agent may still need a moment to report.
        let is_heard = sessions.session_of(host).is_some();
        let known = if is_heard { group.doubted.get(host).cloned() } else { doubted(group, host) };
        word.and_then(|word| word.lease_report.unable.as_deref().map(unable)).or(known)
    };
    let told = |host: &HostName| {
        let why = why(host)?;
        Some(format!(
            "if {host} falls silent nothing proves that it serves no more, and a failover waits for a person: {why}"
        ))
    };
    assign::holders(group).filter_map(told).collect()
}

pub fn lease(name: &GroupName, group: &state::Group, sessions: &Sessions) -> Option<LeaseView> {
    let rule = group.definition.lease.as_ref()?;
    let left = |host: &HostName| {
        let (lease_report, ago) = sessions.lease_report(host, name)?;
        let left =
            lease_report.lease_left.as_millis().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX));
        (left > 0 && lease_report.epoch == group.epoch).then_some(Span(left))
    };
    let holders = assign::holders(group).map(|host| (host.clone(), left(host))).collect();
    Some(LeaseView { lasts: rule.lease.lasts, stop_within: rule.lease.stop_within, holders })
}

pub fn automatic(state: &State, group: &state::Group, definition: &Group) -> Option<AutomaticView> {
    let remembered = &group.automatic;
    let (mode, what, watches) = match &definition.automatic {
        None if remembered.is_default() => return None,
        None => ("off".to_owned(), String::new(), Vec::new()),
        Some(Automatic::ManualOnly(why)) => ("manual only".to_owned(), why.clone(), Vec::new()),
        Some(Automatic::Policy(policy)) => {
            let mode = match policy.mode {
                Mode::Off => "off",
                Mode::Observe => "observe",
                Mode::On => "on",
            };
            let condition = told(&policy.condition);
            let watches = policy.condition.any.iter().chain(&policy.condition.all).cloned().collect();
            (mode.to_owned(), format!("{} when {condition} for {}", policy.runbook, policy.holds_for), watches)
        }
    };
    let watches_any = match &definition.automatic {
        Some(Automatic::Policy(policy)) => policy.condition.any.clone(),
        Some(Automatic::ManualOnly(_)) | None => Vec::new(),
    };
    Some(AutomaticView {
        mode,
        what,
        paused: remembered.paused.clone(),
        limited: remembered.limited.as_ref().map(|limited| LimitedView {
            by: limited.by.clone(),
            since: limited.since,
            why: limited.why.clone(),
            synchronization: "off".to_owned(),
            stayed: state.runs.get(&limited.by).is_some_and(|run| run.phase.is_over() && !run.transferred),
        }),
        judged: remembered.judged.iter().map(|one| JudgedView { at: one.at, what: one.what.clone() }).collect(),
        watches,
        watches_any,
    })
}

/// `daemon or rest failed, or all of agent did`.
fn told(condition: &Condition) -> String {
    let names = |list: &[ComponentName], word: &str| {
        list.iter().map(ComponentName::as_str).collect::<Vec<_>>().join(&format!(" {word} "))
    };
    match (condition.any.as_slice(), condition.all.as_slice()) {
        (any, []) => format!("{} has failed", names(any, "or")),
        ([], all) => format!("all of {} have failed", names(all, "and")),
        (any, all) => format!("{} has failed, or all of {} have,", names(any, "or"), names(all, "and")),
    }
}

pub fn alerts(group: &state::Group) -> Vec<AlertView> {
    let latest = &group.alerts.latest;
    let shown = latest.iter().skip(latest.len().saturating_sub(ALERTS_SHOWN));
    shown
        .map(|alert| AlertView {
            host: alert.host.clone(),
            at: alert.deed.at,
            what: alert.deed.what.clone(),
            failed: alert.deed.failed,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use baton_engine::{command::Command, state::Limited};
    use baton_model::{assignment::LeaseReport, ids::Epoch, matter, time::Moment};
    use baton_proto::v1::Hello;

    use super::*;
    use crate::{
        definitions::tests::{UNFENCED, stored},
        leader::reachability::Survey,
        views::{
            self,
            tests::{World, group_file},
        },
    };

    #[test]
    fn a_host_whose_silence_would_prove_nothing_is_told_while_it_is_well() {
        let file = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        let (definition, mut group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let (sessions, _events) = Sessions::new();
        let host: HostName = "db1".parse().expect("a name");
        let told = |group: &state::Group| unproven_silence(&definition.name, group, &sessions).join("; ");
        assert!(told(&group).contains("db1") && told(&group).contains("never heard"), "{}", told(&group));
        group.holding.insert(host.clone());
        assert_eq!(told(&group), "");
        let id = sessions.open(&host, Hello::default()).id;
        let stands = |unable: Option<&str>| {
            let (group, epoch, lease_left) = (definition.name.clone(), Epoch(1), Span(5_000));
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
            };
            sessions.stands(&host, id, vec![lease_report]);
        };
        stands(Some("db: BTN-0403"));
        assert!(told(&group).ends_with("cannot stop everything exclusive: db: BTN-0403"), "{}", told(&group));
        stands(None);
        assert_eq!(told(&group), "");
        group.doubted.insert(host.clone(), "it ran still".to_owned());
        assert!(told(&group).ends_with("it ran still"), "{}", told(&group));
    }

    fn view(component: &str, host: &str, member: &str, health: Health) -> ComponentView {
        ComponentView {
            component: component.parse().expect("a name"),
            host: host.parse().expect("a name"),
            member: Some(member.parse().expect("a name")),
            exclusive: true,
            health: Some(health),
            since: None,
            at: None,
            what: String::new(),
            expected_down: None,
        }
    }

    #[test]
    fn what_runs_twice_or_where_the_role_is_not_is_found() {
        let primary: MemberName = "a".parse().expect("a name");
        let found = |views: &[ComponentView]| dual_active(views, &primary).join("; ");
        let good = [view("daemon", "dm1", "a", Health::Healthy), view("daemon", "dm2", "b", Health::Stopped)];
        assert_eq!(found(&good), "");
        let twice = [view("daemon", "dm1", "a", Health::Healthy), view("daemon", "dm2", "b", Health::Intruding)];
        assert_eq!(found(&twice), "daemon runs on dm1 (a) and dm2 (b) at once; a is primary");
        assert_eq!(found(&twice[1..]), "daemon runs on dm2 (b), and a is primary");
        let shared = ComponentView { exclusive: false, ..view("repository", "dm2", "b", Health::Healthy) };
        assert_eq!(found(&[shared]), "");
    }

    /// The group is limited from before the run's first step.
    #[test]
    fn a_run_that_began_by_itself_has_not_failed_to_move_the_role_while_it_is_at_work() {
        let mut world = World::start(&group_file(), "steps:\n  - confirm: Is it so\n  - role.transfer: {}\n");
        let limited = Limited { by: world.run.clone(), since: Moment(1), why: "db is dead".to_owned() };
        world.state.groups.values_mut().for_each(|group| group.automatic.limited = Some(limited.clone()));
        let told = |world: &World| {
            let (name, group) = world.state.groups.iter().next().expect("a group");
            let (sessions, _events) = Sessions::new();
            let mut view = views::group::view(&world.state, name, group, &Survey::default(), &sessions, Moment(1));
            view.matters = matter::of_group(&view);
            let limits = view.matters.iter().filter(|matter| matter.key == "shop/automatic/limited").count();
            (view.limits.len(), limits, view.automatic.and_then(|automatic| automatic.limited).map(|now| now.stayed))
        };
        assert_eq!(told(&world), (0, 0, Some(false)));
        let run = world.run.clone();
        world.tell("ana", Command::AbortRun { run });
        assert_eq!(told(&world), (1, 1, Some(true)));
    }

    #[test]
    fn what_starts_with_its_host_or_is_too_old_is_told_of_the_hosts_that_say_so() {
        let (sessions, _events) = Sessions::new();
        let group: GroupName = "shop".parse().expect("a name");
        let hosts: BTreeSet<HostName> = ["db1", "db2", "db3"].map(|host| host.parse().expect("a name")).into();
        let told = "database starts at boot on db1, whoever is primary";
        // db3 has no connected agent.
        for (host, starts_at_boot) in hosts.iter().zip([Some(told.to_owned()), None]) {
            let (group, epoch, index, lease_left) = (group.clone(), Epoch(1), 9, Span(0));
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
            };
            let id = sessions.open(host, Hello::default()).id;
            sessions.stands(host, id, vec![lease_report]);
        }
        assert_eq!(start_at_boot(&group, &hosts, &sessions), [told]);
        assert_eq!(outdated(&group, &hosts, &sessions), ["db2: it has systemd 215"]);
    }
}
