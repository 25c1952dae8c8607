//! The view of a group: who is primary, what limits it, and which hosts are connected.

use std::sync::Arc;

use baton_engine::state::{Group, MemberCondition, State};
use baton_model::{
    group::{Hosts, Objective},
    ids::{GroupName, HostName, MemberName, RunId, RunbookName},
    outage::Outage,
    outcome::Fault,
    plan::SkippedWork,
    readiness::Readiness,
    replication::{StandbyProblem, voided_proof_time},
    runbook::{Runbook, WorkDefinition},
    time::{Moment, Span},
    view::{AutomaticView, GroupView, HostView, LimitedView, MemberView, PractisedView, RunbookView, SkippedHostView},
};

use crate::{
    automatic, definitions,
    leader::reachability::Survey,
    sessions::Sessions,
    views::{booking, expected_down, health, run},
};

pub fn view(
    state: &State,
    name: &GroupName,
    group: &Group,
    survey: &Survey,
    sessions: &Sessions,
    now: Moment,
) -> GroupView {
    let (definition, faults) = definitions::to_show(name, group);
    let host_view = |host: &HostName| HostView {
        address: definition.hosts.get(host).map(|host| host.address.clone()),
        groups: vec![name.clone()],
        ..host_view(host, survey, sessions, now)
    };
    let runbooks = group.definition.runbooks.keys();
    let runbooks = runbooks.filter_map(|one| Some((one, definitions::runbook_of(group, name.as_str(), one).ok()?)));
    let runbooks: Vec<(&RunbookName, Arc<Runbook>)> = runbooks.collect();
    let members = definition
        .members
        .iter()
        .map(|(member_name, member)| {
            let mut hosts: Vec<_> = member.hosts.values().flat_map(|hosts| hosts.0.iter().cloned()).collect();
            hosts.sort();
            hosts.dedup();
            let standing = group.standings.get(member_name).filter(|_| *member_name != group.primary);
            let (because, since, by) = match standing {
                None => (String::new(), None, None),
                Some(MemberCondition::Detached { by, since, because }) => {
                    (because.clone(), Some(*since), Some(by.clone()))
                }
                Some(MemberCondition::Lost { since, why }) => (why.clone(), Some(*since), None),
            };
            let back = standing.and_then(|_| way_back(name, &runbooks, member_name, group));
            MemberView {
                name: member_name.clone(),
                site: definition.site_of(member_name).map(ToString::to_string),
                primary: *member_name == group.primary,
                standing: if *member_name == group.primary {
                    "primary".to_owned()
                } else {
                    standing.map_or("standby".to_owned(), |standing| word(standing).to_owned())
                },
                because,
                since,
                by,
                way_back_moves: back.as_ref().is_some_and(|(_, moves)| *moves),
                way_back: back.map(|(command, _)| command),
                // The sampler adds these.
                follows: false,
                replication: None,
                hosts: hosts.iter().map(host_view).collect(),
            }
        })
        .collect();
    let of_role = |hosts: &Hosts| hosts.0.iter().map(host_view).collect::<Vec<_>>();
    let roles = definition.roles.iter().map(|(role, hosts)| (role.clone(), of_role(hosts))).collect();
    let mut components = health::components(name, &definition, sessions);
    expected_down::mark(&mut components, &definition, group, state.open_run(name));
    let automatic = health::automatic(state, group, &definition);
    // The remedy is in the page about the code, and "baton check" also gives the place.
    let gaps = definition.gaps().into_iter().chain(definition.unproven_ends());
    let gaps = gaps.map(|gap| format!("{} ({})", gap.message, gap.code));
    // These groups were stored before such a stop was refused.
    let unproven = baton_planner::assign::unproven(&definition, None).into_iter();
    let unproven = unproven.map(|(what, remedy)| format!("{what}; {remedy}"));
    let at_boot = health::start_at_boot(name, &group.definition.hosts, sessions);
    let silence = health::unproven_silence(name, group, sessions);
    let faults = faults.iter().map(ToString::to_string);
    let warnings = faults.chain(gaps).chain(unproven).chain(automatic::warning(group, &definition, now)).chain(silence);
    let warnings =
        warnings.chain(at_boot).chain(health::policy_errors(name, &group.definition.hosts, sessions)).collect();
    let runbooks = runbooks.iter().map(|(runbook_name, runbook)| RunbookView {
        name: (*runbook_name).clone(),
        kind: runbook.kind,
        description: runbook.description.clone(),
        transfers: runbook.transfers(),
        asks: asked(runbook).map(ToString::to_string).collect(),
        practised: practised(name, group, runbook_name),
        // The leader's checks add this.
        ready: None,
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
        open_run: state.open_run(name).map(|open| run::summary(open, now)),
        unfinished: state.given_up(name).map(|run| run::summary(run, now)),
        rollback: group.rollback.clone(),
        skipped_hosts: skipped_hosts(group),
        synchronous_off_since: voided_proof_time(&group.facts).filter(|since| *since >= group.primary_since),
        runbooks: runbooks.collect(),
        limits: limits(automatic.as_ref(), group),
        warnings,
        dual_active: health::dual_active(&components, &group.primary),
        // The sampler adds this from the hosts' answers.
        drift: None,
        unsettled: group.unsettled,
        disputed: group.disputed.clone(),
        components,
        lease: health::lease(name, group, sessions),
        automatic,
        alerts: health::alerts(group),
        record: group.record.iter().map(run::line).collect(),
        alike: Vec::new(),
        objective: definition.objective.clone(),
        outage: outage(state, name, group),
        drill_due: drill_due(definition.objective.as_ref(), group),
        booking: group.booking.as_ref().map(|booking| booking::view(name, booking)),
        ends: group.ends.clone(),
        matters: Vec::new(),
        now,
    }
}

/// The readiness check runs only every few minutes. Until its next run, a runbook that has no target is shown as not ready.
pub fn mark_runbooks_without_target(view: &mut GroupView, group: &Group) {
    let is_usable = |member: &MemberView| {
        let problem = member.replication.as_ref().and_then(|standby| standby.problem);
        member.standing == "standby" && problem.is_none_or(|problem| problem == StandbyProblem::NotSampled)
    };
    if view.open_run.is_some() || view.members.iter().any(is_usable) {
        return;
    }
    for runbook in view.runbooks.iter_mut().filter(|runbook| runbook.transfers) {
        let parsed = definitions::runbook_of(group, view.name.as_str(), &runbook.name);
        let ready = runbook.ready.as_mut().filter(|ready| ready.readiness == Readiness::Ready);
        if let Some(ready) = ready.filter(|_| parsed.is_ok_and(|parsed| !parsed.rejoins_target())) {
            let because = Fault::new("BTN-0262", format!("no standby of {} is ready.", view.name), "");
            (ready.readiness, ready.since) = (Readiness::NotReady { because }, view.now);
        }
    }
}

fn skipped_hosts(group: &Group) -> Vec<SkippedHostView> {
    let present = group.skipped.iter().filter(|(host, _)| group.definition.hosts.contains(*host));
    let view = |(host, work): (&HostName, &SkippedWork)| SkippedHostView {
        host: host.clone(),
        run: work.run.clone(),
        since: work.since,
        steps: work.tasks.iter().map(|task| task.name.clone()).collect(),
    };
    present.map(view).collect()
}

/// The outage of the last transfer that was measured.
fn outage(state: &State, name: &GroupName, group: &Group) -> Option<Outage> {
    let open = state.open_run(name).and_then(|run| run.outage);
    open.or_else(|| group.ended.iter().rev().find_map(|run| run.outage))
}

/// The last successful run of this runbook that moved the role.
fn practised(name: &GroupName, group: &Group, runbook: &RunbookName) -> Option<PractisedView> {
    let last = group.ended.iter().rev().find(|run| run.is_practice() && run.runbook == *runbook)?;
    let run = RunId { group: name.clone(), number: last.number };
    Some(PractisedView { run, at: last.ended, drill: last.drill, outage: last.outage })
}

/// When the role must have moved again, according to the group's objective.
pub(super) fn drill_due(objective: Option<&Objective>, group: &Group) -> Option<Moment> {
    let every = objective?.drill_every?;
    Some(group.practised().plus(every.span()))
}

/// A host with the present state of its agent.
fn host_view(host: &HostName, survey: &Survey, sessions: &Sessions, now: Moment) -> HostView {
    let about = sessions.about(host);
    HostView {
        name: host.clone(),
        address: None,
        groups: Vec::new(),
        reached_by: survey.reached_by(host),
        not_reached_by: survey.not_reached_by(host),
        version: sessions.hello_of(host).map(|hello| hello.version),
        away_since: away_since(host, sessions, now),
        certificate_ends: about.certificate_ends,
        room: about.room,
    }
}

/// When the host's last session here ended, if it has none now.
pub fn away_since(host: &HostName, sessions: &Sessions, now: Moment) -> Option<Moment> {
    let ago = Span(u64::try_from(sessions.away_for(host)?.as_millis()).unwrap_or(u64::MAX));
    Some(Moment(now.0.saturating_sub(ago.0)))
}

/// What prevents the next transfer, and which members cannot be its target. Monitors read this. The
/// list of matters says whether a person is needed.
fn limits(automatic: Option<&AutomaticView>, group: &Group) -> Vec<String> {
    let standings = group.standings.iter().map(|(member, standing)| limit(member, standing));
    // While that run is still at work, its result is not known.
    let is_over = |limited: &&LimitedView| group.open_run.as_ref() != Some(&limited.by);
    let limited = automatic.and_then(|automatic| automatic.limited.as_ref()).filter(is_over);
    let limited = limited.map(|limited| format!("{}, since {}", limited.told(), limited.since.utc()));
    limited.into_iter().chain(standings).collect()
}

/// The command that makes the member a good standby again, and whether it moves the role there.
/// Runbooks that leave the role in place come first. One that moves the role is only shown as a
/// plan, so that nobody starts it by copying a line.
fn way_back(
    name: &GroupName,
    runbooks: &[(&RunbookName, Arc<Runbook>)],
    member: &MemberName,
    group: &Group,
) -> Option<(String, bool)> {
    let ways = runbooks.iter().filter_map(|(runbook, read)| Some((runbook, how_back(read, member, group)?, read)));
    let (runbook, how, read) = ways.min_by_key(|(_, _, read)| read.transfers())?;
    let verb = if read.transfers() { "plan" } else { "run" };
    Some((format!("baton {verb} {name} {runbook}{how}"), read.transfers()))
}

/// Inputs that an operator must give.
fn asked(runbook: &Runbook) -> impl Iterator<Item = &str> {
    let asked = runbook.inputs.iter().filter(|(_, input)| input.required && input.default.is_none());
    asked.map(|(name, _)| name.as_str())
}

/// The arguments with which the runbook brings the member back. `None` if it does not, or if it
/// needs further inputs.
fn how_back(runbook: &Runbook, member: &MemberName, group: &Group) -> Option<String> {
    let asks = |except: Option<&str>| asked(runbook).any(|name| Some(name) != except);
    runbook.all_steps().find_map(|step| {
        let WorkDefinition::Rejoined { member: named } = &step.work else { return None };
        let named = named.replace(' ', "");
        let template = named.strip_prefix("${").and_then(|named| named.strip_suffix('}'));
        match template {
            None => (named == member.as_str() && !asks(None)).then(String::new),
            Some("new.name") => (*member != group.primary && !asks(None)).then(|| format!(" --to {member}")),
            Some(template) => {
                let input = template.strip_prefix("input.")?;
                // For an input that is a member, the operator types its name.
                let input = input.strip_suffix(".name").unwrap_or(input);
                let is_enough = runbook.inputs.contains_key(input) && !asks(Some(input));
                is_enough.then(|| format!(" -i {input}={member}"))
            }
        }
    })
}

/// What a detached or lost member prevents, since when, and because of which run.
fn limit(member: &MemberName, standing: &MemberCondition) -> String {
    match standing {
        MemberCondition::Detached { by, since, because } => {
            let what = if because.is_empty() { String::new() } else { format!("{because}: ") };
            format!(
                "{what}{member} is detached since {} ({by}); it must rejoin before the role moves again",
                since.utc()
            )
        }
        MemberCondition::Lost { why, since } => format!("{member} was declared lost at {}: {why}", since.utc()),
    }
}

/// A member's condition in one word.
pub fn word(standing: &MemberCondition) -> &'static str {
    match standing {
        MemberCondition::Detached { .. } => "detached",
        MemberCondition::Lost { .. } => "lost",
    }
}

/// Every host of every group, each once.
pub fn hosts(state: &State, survey: &Survey, sessions: &Sessions, now: Moment) -> Vec<HostView> {
    let mut hosts: std::collections::BTreeMap<_, HostView> = Default::default();
    let mut add = |host: &HostName, group: Option<&GroupName>, address: Option<String>| {
        let view = hosts.entry(host.clone()).or_insert_with(|| host_view(host, survey, sessions, now));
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
    // These agents belong to no group, because they are new or their group was removed.
    for host in survey.answers.values().flatten() {
        add(host, None, None);
    }
    hosts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use baton_model::{parse::parse_runbook, view::HostRoom};
    use baton_proto::v1::Hello;

    use super::*;
    use crate::{
        definitions::tests::{UNFENCED, stored},
        sessions::About,
    };

    #[test]
    fn a_lost_member_is_a_limit_even_where_another_one_could_take_over() {
        let limits_of = |members: &str| {
            let file = UNFENCED.replace("  b: { hosts: { database: db2 } }\n", members);
            let file = file.replace("db2: {", "db3: { address: 10.0.0.3 }, db2: {");
            let file = file.replace("{ mode: on, any: [db], runbook: failover }", "{ manual_only: a person decides }");
            let (_, mut group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            let lost = MemberCondition::Lost { since: Moment(1), why: "scrapped".to_owned() };
            group.standings.insert("b".parse().expect("a name"), lost);
            limits(None, &group).len()
        };
        assert_eq!(limits_of("  b: { hosts: { database: [db2, db3] } }\n"), 1);
        assert_eq!(limits_of("  b: { hosts: { database: db2 } }\n  c: { hosts: { database: db3 } }\n"), 1);
    }

    #[test]
    fn what_brings_a_member_back_and_leaves_the_role_comes_before_what_moves_it() {
        let (_, group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let read = |text: &str| Arc::new(parse_runbook("r.yaml", text).unwrap_or_else(|faults| panic!("{faults:#?}")));
        let names: [RunbookName; 2] = ["back", "rejoin"].map(|name| name.parse().expect("a name"));
        let rejoined = "  - role.rejoined: { member: \"${new.name}\" }\n";
        let back = read(&format!("runbook: back\nsteps:\n{rejoined}  - role.transfer: {{}}\n"));
        let rejoin = read(&format!("runbook: rejoin\nsteps:\n{rejoined}"));
        let all = [(&names[0], back), (&names[1], rejoin)];
        let way = |runbooks: &[(&RunbookName, Arc<Runbook>)]| {
            way_back(&"shop".parse().expect("a name"), runbooks, &"b".parse().expect("a name"), &group)
        };
        assert_eq!(way(&all), Some(("baton run shop rejoin --to b".to_owned(), false)));
        assert_eq!(way(&all[..1]), Some(("baton plan shop back --to b".to_owned(), true)));
    }

    #[test]
    fn a_host_on_the_line_is_shown_with_what_it_has_left() {
        let (sessions, _events) = Sessions::new();
        let host: HostName = "db1".parse().expect("a name");
        let room = HostRoom { memory_bytes: 16, memory_free_bytes: 3, processors: 4, load: 0.52 };
        let opened = sessions.open(&host, Hello::default());
        sessions.tells(&host, opened.id, About { room: Some(room), ..About::default() });
        let shown = || host_view(&host, &Survey::default(), &sessions, Moment(1)).room;
        assert_eq!(shown(), Some(room));
        sessions.close(&host, opened.id);
        assert_eq!(shown(), None);
    }

    #[test]
    fn what_files_say_for_people_is_shown() {
        let file = format!("{UNFENCED}description: Web shop\nproduct: redis\n");
        let failover = "runbook: failover\ndescription: Take over\nsteps:\n  - role.transfer: {}\n";
        let (group, shop) = stored(&file, failover);
        let state = State { groups: [(group.name.clone(), shop)].into(), ..State::default() };
        let (sessions, _events) = Sessions::new();
        let shop = &state.groups[&group.name];
        let view = view(&state, &group.name, shop, &Survey::default(), &sessions, Moment(1));
        let shown = (view.description.as_str(), view.product.as_deref(), view.runbooks[0].description.as_str());
        assert_eq!(shown, ("Web shop", Some("redis"), "Take over"));
    }

    #[test]
    fn a_runbook_that_is_told_which_member_has_come_back_is_the_way_back() {
        let (_, group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let back = |input: &str| {
            let inputs = format!("inputs: {{ back: {{ type: {input}, required: true }} }}");
            let text = format!("runbook: r\n{inputs}\nsteps:\n  - role.rejoined: {{ member: \"${{input.back}}\" }}\n");
            let runbook = parse_runbook("r.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
            how_back(&runbook, &"b".parse().expect("a name"), &group)
        };
        assert_eq!([back("string"), back("member")], [" -i back=b"; 2].map(|how| Some(how.to_owned())));
    }
}
