//! The hosts for which a transfer still waits: what is not stopped yet on each host of the old
//! primary, and how long the wait can last.
//!
//! This is not in the log. Agents report it with their heartbeats, and the leader knows which
//! leases it has granted. The view shows the data on which `leader/old_primary` decides.

use std::collections::BTreeSet;

use baton_engine::{
    assign, due,
    level::Level,
    state::{self, Phase, Run, State, run::Verdict},
};
use baton_model::{
    assignment::{Health, Seen},
    group::Group,
    ids::{ComponentName, GroupName, HostName, StepId},
    time::{Moment, Span},
    view::{HolderView, RunView, WaitView, WordView},
};

use super::words;
use crate::{definitions, leader::old_primary::doubted, sessions::Sessions};

/// A transfer that waits, according to the log.
pub struct Awaited {
    group: GroupName,
    step: StepId,
    /// Index of the entry since which it waits. Agents' reports for an older one do not count.
    index: u64,
    gives_up: Moment,
    /// The guards that an operator can still override for unreachable hosts. `None` if that is only
    /// possible at the start of a run.
    guards: Option<Vec<String>>,
    /// The commands for these overrides.
    words: Vec<WordView>,
    holders: Vec<Holder>,
}

struct Holder {
    host: HostName,
    exclusive: Vec<ComponentName>,
    /// Why the host's silence proves nothing. `None` if its agent has confirmed the lease.
    doubt: Option<String>,
    /// The agent's last report about a stop that went wrong since the transfer waits.
    unstopped: Option<String>,
}

/// The transfer that waits now, if there is one.
pub fn awaited(state: &State, run: &Run) -> Option<Awaited> {
    if run.phase != Phase::Running {
        return None;
    }
    let group = state.groups.get(&run.id.group)?;
    let (step, index, since, ended) = run.current_steps().into_iter().find_map(|step| {
        let Verdict::AwaitsLease { index, since, ended } = &run.steps.get(&step)?.verdict else { return None };
        Some((step, *index, *since, ended))
    })?;
    let timeout = run.planned_step(&step).map_or(Span(0), |planned| planned.timeout);
    let patience = if timeout.0 == 0 { due::LEASE_PATIENCE } else { timeout };
    let definition = definitions::group_of(group).ok();
    // If the file no longer has a lease, only leases that were granted before still count, and time ends them.
    let has_lease = group.definition.lease.is_some();
    let holders = assign::holders(group).filter(|host| !ended.contains_key(*host)).map(|host| Holder {
        host: host.clone(),
        exclusive: definition.as_ref().map_or_else(Vec::new, |definition| exclusive_on(definition, host)),
        doubt: if has_lease { doubted(group, host) } else { None },
        unstopped: unstopped(group, host, since),
    });
    let holders = holders.collect();
    let guards = (state.level >= Level(3)).then(|| match run.overridden("lease") {
        None => vec!["lease".to_owned()],
        Some(_) => Vec::new(),
    });
    let says = "if you know that those out of reach serve no more";
    let words = guards.iter().flatten().map(|guard| words::lift(run, guard, says)).collect();
    Some(Awaited { group: run.id.group.clone(), step, index, gives_up: since.plus(patience), guards, words, holders })
}

/// For each component only the last report counts, so one that has stopped since is not shown.
fn unstopped(group: &state::Group, host: &HostName, since: Moment) -> Option<String> {
    let alerts = group.alerts.latest.iter().rev().filter(|alert| alert.host == *host && alert.recorded >= since);
    let mut settled = BTreeSet::new();
    let last = alerts.filter(|alert| settled.insert(&alert.deed.component)).find(|alert| alert.deed.failed)?;
    Some(last.deed.what.clone())
}

fn exclusive_on(definition: &Group, host: &HostName) -> Vec<ComponentName> {
    let exclusive = definition.components.iter().filter(|(_, component)| component.exclusive);
    let here = exclusive.filter(|(_, component)| definition.hosts_with_role(&component.on).contains(&host));
    here.map(|(name, _)| name.clone()).collect()
}

impl Awaited {
    /// Adds the transfer to the run's view. `surely_over` returns for how long every lease of a
    /// host has been expired, or how long one may still be valid.
    pub fn show(
        &self,
        view: &mut RunView,
        sessions: &Sessions,
        surely_over: impl Fn(&GroupName, &HostName) -> Result<Span, Span>,
    ) {
        let now = view.now;
        let seen = sessions.seen();
        // A connected host reports itself when it has stopped.
        let is_silent = |host: &HostName| sessions.session_of(host).is_none();
        let words = if self.holders.iter().any(|holder| is_silent(&holder.host)) { &self.words[..] } else { &[] };
        let (mut holders, mut waits) = (Vec::new(), Vec::new());
        for holder in &self.holders {
            let seen = seen.get(&holder.host).map_or(&[][..], Vec::as_slice);
            let silent = is_silent(&holder.host);
            let (why, left) = match silent {
                true => out_of_reach(holder, surely_over(&self.group, &holder.host)),
                false => (self.on_the_line(holder, sessions, seen), None),
            };
            let until = left.map(|left| now.plus(left));
            waits.push(WaitView {
                what: why.clone(),
                host: Some(holder.host.clone()),
                component: self.running(holder, seen).map(|(component, _)| component.clone()).next(),
                since: None,
                until: Some(until.unwrap_or(self.gives_up)),
                command: words.first().filter(|_| silent).map(|word| word.command.clone()),
            });
            holders.push(HolderView { host: holder.host.clone(), why, until });
        }
        if let Some(step) = view.steps.iter_mut().find(|step| step.id == self.step) {
            (step.holders, step.waits) = (holders, waits);
            step.gives_up = Some(self.gives_up);
            step.guards = self.guards.clone().map(|guards| if words.is_empty() { Vec::new() } else { guards });
        }
        let Some(last) = view.words.iter().position(|word| word.verb == "abort") else { return };
        if self.guards.is_none() {
            let RunView { summary, words, .. } = view;
            let again = format!("baton run {} {} --override lease=REASON", summary.group, summary.runbook);
            words[last].says.push_str(&format!("; then \"{again}\", if you know that nothing serves there"));
        }
        for word in words.iter().rev() {
            view.words.insert(last, word.clone());
        }
    }

    /// The exclusive components on the host that are not seen stopped, with what the agent sees.
    fn running<'a>(
        &'a self,
        holder: &'a Holder,
        seen: &'a [Seen],
    ) -> impl Iterator<Item = (&'a ComponentName, Option<&'a Seen>)> {
        holder.exclusive.iter().filter_map(move |component| {
            let seen = seen.iter().find(|seen| seen.group == self.group && seen.component == *component);
            let is_stopped = seen.is_some_and(|seen| seen.health == Health::Stopped);
            (!is_stopped).then_some((component, seen))
        })
    }

    fn on_the_line(&self, holder: &Holder, sessions: &Sessions, seen: &[Seen]) -> String {
        match sessions.lease_report(&holder.host, &self.group) {
            None => return "its agent says nothing of this group".to_owned(),
            Some((lease_report, _)) if lease_report.index < self.index => {
                return "its agent has not heard yet that it must stop what is exclusive".to_owned();
            }
            Some((lease_report, _)) if lease_report.quiet => return "everything exclusive is stopped".to_owned(),
            Some(_) => {}
        }
        let told = |(component, seen): (&ComponentName, Option<&Seen>)| match seen {
            Some(seen) if seen.what.is_empty() => format!("{component} ({})", seen.health.as_str()),
            Some(seen) => format!("{component} ({}: {})", seen.health.as_str(), seen.what),
            None => component.to_string(),
        };
        let running: Vec<String> = self.running(holder, seen).map(told).collect();
        let running = if running.is_empty() { "everything exclusive".to_owned() } else { running.join(", ") };
        let unstopped = holder.unstopped.as_ref().map_or_else(String::new, |what| format!("; it {what}"));
        format!("its agent does not see {running} stopped{unstopped}")
    }
}

fn out_of_reach(holder: &Holder, surely_over: Result<Span, Span>) -> (String, Option<Span>) {
    match (&holder.doubt, surely_over) {
        (Some(why), _) => (format!("out of reach, and only a person can tell whether it serves: {why}"), None),
        (None, Err(left)) => {
            ("out of reach, and may serve until its lease has certainly run out".to_owned(), Some(left))
        }
        // The role moves in a moment, or when the other hosts have let go of it too.
        (None, Ok(_)) => ("out of reach, and its lease has certainly run out".to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_engine::state::automatic::Alert;
    use baton_model::{
        assignment::{Intervention, LeaseReport},
        ids::Epoch,
    };
    use baton_proto::v1::Hello;

    use super::*;
    use crate::views::tests::{World, group_file, planned};

    fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
        text.parse().expect("a name")
    }

    fn awaited(doubt: Option<&str>) -> Awaited {
        let exclusive = vec![name("redis"), name("vip")];
        let holder = Holder { host: name("redis1"), exclusive, doubt: doubt.map(str::to_owned), unstopped: None };
        Awaited {
            group: name("shop"),
            step: StepId("3".to_owned()),
            index: 40,
            gives_up: Moment(9),
            guards: None,
            words: Vec::new(),
            holders: vec![holder],
        }
    }

    #[test]
    fn a_host_that_stops_nothing_is_told_with_the_component_and_what_its_agent_sees() {
        let (sessions, _events) = Sessions::new();
        let host: HostName = name("redis1");
        let id = sessions.open(&host, Hello::default()).id;
        let told = |index: u64, quiet: bool, seen: &[(&str, Health, &str)]| {
            let (group, epoch, lease_left, unable, starts_at_boot) = (name("shop"), Epoch(1), Span(0), None, None);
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
            };
            sessions.stands(&host, id, vec![lease_report]);
            let seen: Vec<Seen> = seen
                .iter()
                .map(|(component, health, what)| Seen {
                    group: name("shop"),
                    component: name(component),
                    health: *health,
                    since: Moment(1),
                    at: Moment(1),
                    what: (*what).to_owned(),
                })
                .collect();
            let awaited = awaited(None);
            awaited.on_the_line(&awaited.holders[0], &sessions, &seen)
        };
        let stopped = ("vip", Health::Stopped, "");
        let seen = [("redis", Health::Unknown, "connection refused"), stopped];
        assert_eq!(told(40, false, &seen), "its agent does not see redis (unknown: connection refused) stopped");
        assert_eq!(told(39, false, &seen), "its agent has not heard yet that it must stop what is exclusive");
        assert_eq!(told(40, false, &[stopped]), "its agent does not see redis stopped");
        assert_eq!(told(41, true, &seen), "everything exclusive is stopped");
    }

    #[test]
    fn a_stop_that_goes_wrong_is_told_from_the_wait_on_until_it_goes_well() {
        let (mut group, _) = planned(&group_file(), "steps:\n  - role.transfer: {}\n");
        let alert = |component: &str, recorded: u64, failed: bool| {
            let (what, component) = (format!("could not stop {component}: refused"), Some(name(component)));
            let deed = Intervention { number: 1, group: name("shop"), component, at: Moment(1), what, failed };
            Alert { host: name("db1"), deed, recorded: Moment(recorded) }
        };
        let mut told = |alerts: &[Alert]| {
            group.alerts.latest = alerts.iter().cloned().collect();
            unstopped(&group, &name("db1"), Moment(5))
        };
        assert_eq!(told(&[alert("db", 4, true)]), None);
        let unstopped = told(&[alert("db", 5, true), alert("vip", 6, false)]);
        assert_eq!(unstopped.as_deref(), Some("could not stop db: refused"));
        assert_eq!(told(&[alert("db", 5, true), alert("db", 6, false)]), None);
        let mut awaited = awaited(None);
        awaited.holders[0].unstopped = unstopped;
        let (sessions, _events) = Sessions::new();
        let host: HostName = name("redis1");
        let id = sessions.open(&host, Hello::default()).id;
        let (group, epoch, lease_left, unable, starts_at_boot) = (name("shop"), Epoch(1), Span(0), None, None);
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
        };
        sessions.stands(&host, id, vec![lease_report]);
        let said = awaited.on_the_line(&awaited.holders[0], &sessions, &[]);
        assert_eq!(said, "its agent does not see redis, vip stopped; it could not stop db: refused");
    }

    #[test]
    fn a_transfer_that_waits_says_for_which_host_and_component_how_long_and_what_to_type() {
        let leased = group_file().replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        let mut world = World::start(&leased, "steps:\n  - role.transfer: {}\n");
        let host: HostName = name("db1");
        world.state.groups.values_mut().for_each(|group| group.holding.extend([host.clone()]));
        let (sessions, _events) = Sessions::new();
        let shown = |world: &World| {
            let mut view = crate::views::run::view(world.run(), world.state.level, &sessions, Moment(2_000));
            let awaited = super::awaited(&world.state, world.run()).expect("it waits");
            awaited.show(&mut view, &sessions, |_, _| Err(Span(7_000)));
            view
        };
        let view = shown(&world);
        let [wait] = &view.steps[0].waits[..] else { panic!("it waits for one host: {view:?}") };
        assert_eq!((&wait.host, &wait.component), (&Some(host), &Some(name("db"))));
        assert_eq!((wait.until, wait.what.contains("out of reach")), (Some(Moment(9_000)), true), "{wait:?}");
        let lift = "baton override shop-1 lease --reason …";
        assert_eq!(wait.command.as_deref(), Some(lift));
        let commands: Vec<&str> = view.words.iter().map(|word| word.command.as_str()).collect();
        assert_eq!(commands, [lift, "baton abort shop-1 --reason …"]);
        // The file has no lease any more. Then nothing but time is waited for, whatever the agent had confirmed.
        let mut dropped = world.clone();
        for group in dropped.state.groups.values_mut() {
            group.lease_before = Arc::make_mut(&mut group.definition).lease.take();
            group.holding.clear();
        }
        assert_eq!(shown(&dropped).steps[0].waits[0].until, Some(Moment(9_000)));
        // With coordinators of an older version, only the start of a run accepts the override.
        world.state.level = Level(2);
        let view = shown(&world);
        let [abort] = &view.words[..] else { panic!("nothing but the end: {view:?}") };
        assert!(abort.says.contains("\"baton run shop failover --override lease=REASON\""), "{abort:?}");
    }

    #[test]
    fn a_host_out_of_reach_is_told_with_the_time_that_is_left_where_time_tells_anything() {
        let told = |doubt, over| {
            let (why, left) = out_of_reach(&awaited(doubt).holders[0], over);
            (why.contains("only a person can tell"), left)
        };
        assert_eq!(told(None, Err(Span(7_000))), (false, Some(Span(7_000))));
        assert_eq!(told(None, Ok(Span(1))), (false, None), "a lease that is over needs no person");
        assert_eq!(told(Some("its agent cannot stop vip"), Err(Span(7_000))), (true, None));
        let (why, _) = out_of_reach(&awaited(Some("its agent cannot stop vip")).holders[0], Ok(Span(1)));
        assert!(why.ends_with(": its agent cannot stop vip"), "{why}");
    }
}
