//! Commands on a group that need more than the engine knows: which agents are connected, and what
//! automatic failover would do.
//!
//! The service hands all other commands to the engine unchanged.

use baton_engine::{
    command::AutomaticWord,
    state::{self, State},
};
use baton_model::{
    assignment::Health,
    group::Group,
    ids::{GroupName, HostName, MemberName},
    plan::Plan,
    time::Span,
    view::ComponentView,
};
use baton_proto::v1::ActRequest;
use serde_json::{Value, json};
use tonic::Status;

use super::{operator::OperatorApi, refusal::bad};
use crate::{admission::Trigger, automatic, definitions, views::health};

/// Declares a member lost although its agents are connected, or confirms a primary although another
/// member serves.
pub(super) const ANYWAY: &str = "anyway";

impl OperatorApi {
    /// Refuses to declare a connected standby lost: a mistyped name would leave the next failover
    /// without a target.
    pub(super) fn may_be_lost(&self, group: &GroupName, member: &MemberName) -> Result<(), Status> {
        let stored = self.log.with(|replica| replica.state.groups.get(group).cloned());
        let hosts = stored.and_then(|stored| {
            // The engine reports every other reason against it.
            let is_standby = *member != stored.primary && !stored.standings.contains_key(member);
            if stored.open_run.is_some() || !is_standby {
                return None;
            }
            let definition = definitions::group_of(&stored).ok()?;
            let member = definition.members.get(member)?;
            let hosts: Vec<HostName> = member.hosts.values().flat_map(|hosts| hosts.0.clone()).collect();
            Some(hosts)
        });
        let answer = |hosts: &Vec<HostName>| hosts.iter().all(|host| self.sessions.session_of(host).is_some());
        let Some(hosts) = hosts.filter(answer) else { return Ok(()) };
        let hosts: Vec<&str> = hosts.iter().map(HostName::as_str).collect();
        Err(bad(
            "BTN-0176",
            format!("{member} of {group} is a standby, and its agents are on the line: {}.", hosts.join(", ")),
            "Check the member's name. To keep the role from it all the same, give --anyway.",
        ))
    }

    /// Refuses to confirm a primary while another member serves: a mistake would stop the real primary.
    /// A host that is not heard may also serve, until its last lease is certainly over.
    pub(super) fn may_be_primary(&self, group: &GroupName, member: &MemberName) -> Result<(), Status> {
        let stored = self.log.with(|replica| replica.state.groups.get(group).cloned());
        // The engine reports every other reason against it.
        let Some(stored) = stored.filter(|stored| stored.unsettled.is_some()) else { return Ok(()) };
        let Ok(definition) = definitions::group_of(&stored) else { return Ok(()) };
        let components = health::components(group, &definition, &self.sessions);
        if let Some(view) = serves_elsewhere(&components, member) {
            return Err(bad(
                "BTN-0294",
                format!("{} of {group} runs on {}, and is not seen to run on {member}.", view.component, view.host),
                "It would be stopped there. Check the member's name. To say it all the same, give --anyway.",
            ));
        }
        // Nothing new begins to serve if the member serves already.
        if components.iter().any(|view| is_up(view) && view.member.as_ref() == Some(member)) {
            return Ok(());
        }
        if let Some(evidence) = self.recovery().evidence_against_primary(&definition, member) {
            return Err(bad(
                "BTN-0294",
                format!("cannot confirm {member} as the primary of {group}: {evidence}."),
                &format!(
                    "{member} may lack the latest writes. Check all members. If {member} is right, give --anyway."
                ),
            ));
        }
        let term = self.log.leadership().borrow().term;
        let left = |host: &HostName| match self.sessions.lease_report(host, group) {
            Some(_) => None,
            None => self.lease_renewal.surely_over(term, group, host).err(),
        };
        let Some((host, left)) = may_still_serve(&stored, member, left) else { return Ok(()) };
        Err(bad(
            "BTN-0294",
            format!("{host} says nothing of {group}, and may serve for {left} more: its last lease may not be over."),
            "Say it again then. If you know that nothing exclusive runs there, give --anyway.",
        ))
    }

    /// Warnings for overrides without effect. They are not refused, because a script may give them
    /// to every group.
    pub(super) fn idle_overrides(&self, plan: &Plan) -> Vec<String> {
        let group = self.log.with(|replica| replica.state.groups.get(&plan.group).cloned());
        group.map(|group| idle(&group, plan)).unwrap_or_default()
    }

    /// Hosts of the plan's group whose systems are older than their agents support.
    pub(super) fn outdated(&self, plan: &Plan) -> Vec<String> {
        let group = self.log.with(|replica| replica.state.groups.get(&plan.group).cloned());
        group.map_or_else(Vec::new, |group| health::outdated(&plan.group, &group.definition.hosts, &self.sessions))
    }

    /// The answer to a command on a group. For one that rearms automatic failover, it also says why
    /// the group still does not fail over, and which aborted run counts as settled now.
    pub(super) fn done(&self, request: &ActRequest) -> Value {
        let arms = request.verb == "auto" && request.guard != AutomaticWord::Pause.as_str();
        let mut said = json!({ "done": true });
        let Some(group) = GroupName::new(&*request.group).ok().filter(|_| arms) else { return said };
        let why = || {
            let stored = self.log.with(|replica| replica.state.groups.get(&group).cloned())?;
            let definition = definitions::group_of(&stored).ok()?;
            let unproven = health::unproven_silence(&group, &stored, &self.sessions).into_iter().next();
            let refusal = |plan: &Plan| self.admission().check_cached(plan, Trigger::Automatic).first_blocker();
            automatic::why_not(&stored, &definition, unproven, refusal, self.proposer.now())
        };
        if let Some(why) = why() {
            said["cannot_act"] = why.into();
        }
        if request.guard == AutomaticWord::Rearm.as_str() {
            let last = |state: &State| Some(state.landmark(&group).filter(|run| run.settled)?.id.to_string());
            if let Some(run) = self.log.with(|replica| last(&replica.state)) {
                said["settled"] = run.into();
            }
        }
        said
    }
}

/// Whether this is an exclusive component that runs on a host of a member.
fn is_up(view: &ComponentView) -> bool {
    view.exclusive && view.member.is_some() && matches!(view.health, Some(Health::Healthy | Health::Intruding))
}

/// The host of another member that may hold a lease for longest, and for how long. `left` answers
/// that for one host.
fn may_still_serve(
    stored: &state::Group,
    member: &MemberName,
    left: impl Fn(&HostName) -> Option<Span>,
) -> Option<(HostName, Span)> {
    let rules = stored.definition.lease.iter().chain(&stored.lease_before);
    let others = rules.flat_map(|rule| &rule.holders).filter(|(other, _)| *other != member);
    let hosts = others.flat_map(|(_, hosts)| hosts).filter(|host| stored.definition.hosts.contains(*host));
    hosts.filter_map(|host| Some((host.clone(), left(host)?))).max_by_key(|(_, left)| *left)
}

/// An exclusive component that runs on another member, if none is seen running on this one.
fn serves_elsewhere<'c>(components: &'c [ComponentView], member: &MemberName) -> Option<&'c ComponentView> {
    let up: Vec<&ComponentView> = components.iter().filter(|view| is_up(view)).collect();
    let is_here = up.iter().any(|view| view.member.as_ref() == Some(member));
    up.first().copied().filter(|_| !is_here)
}

/// The command for `baton auto`.
pub(super) fn automatic_word(word: &str) -> Result<AutomaticWord, Status> {
    let words = [AutomaticWord::Pause, AutomaticWord::Resume, AutomaticWord::Rearm];
    let known = words.into_iter().find(|known| known.as_str() == word);
    known.ok_or_else(|| bad("BTN-0149", format!("there is no word {word:?}."), "Words: pause, resume, rearm."))
}

/// A warning for a new group with a name like that of an existing one. Usually the old group was
/// meant, and its hosts would belong to both.
pub(super) fn alike(new: &GroupName, state: &State) -> Option<String> {
    let known = nearly_the_same(new, state.groups.keys())?;
    Some(format!("there is a group {known} as well: check that {new} is not meant to be that one"))
}

/// A warning for a group that is unknown after the cluster has begun anew, although its hosts may
/// know it. `state` contains the group.
pub(super) fn may_be_older(name: &GroupName, state: &State) -> Option<String> {
    state.groups.get(name)?.unsettled?;
    Some(format!(
        "the coordinators have begun anew, and {name} may be older than that: its hosts are told nothing of it before you say who is primary, with \
         \"baton cluster confirm-primary {name} MEMBER --reason …\""
    ))
}

/// A warning for an operator who edits the file and may expect the role to move to the member in
/// it. `file` is the new one.
pub(super) fn stays(file: &Group, stored: Option<&state::Group>) -> Option<String> {
    let primary = &stored.filter(|stored| stored.unsettled.is_none())?.primary;
    let (name, named) = (&file.name, &file.primary);
    (named != primary).then(|| {
        format!("the file names {named} as primary, and {primary} is: \"baton switchover {name}\" moves the role, and no file does")
    })
}

fn idle(group: &state::Group, plan: &Plan) -> Vec<String> {
    let runbook = definitions::runbook_of(group, plan.group.as_str(), &plan.runbook);
    let has_window =
        runbook.is_ok_and(|runbook| runbook.window.is_some()) || plan.steps().any(|step| step.window.is_some());
    let has_lease = group.definition.lease.is_some() && plan.transfer_stage().is_some();
    let nothing = [
        ("window", has_window, "neither the runbook nor a step of it has a window"),
        ("lease", has_lease, "the run waits for no lease"),
    ];
    let idle = nothing.into_iter().filter(|(guard, lifts, _)| plan.overrides.contains_key(*guard) && !lifts);
    idle.map(|(guard, _, why)| format!("the override of {guard} lifts nothing: {why}")).collect()
}

/// A group whose name only differs in capital letters, dots, dashes and underscores.
fn nearly_the_same<'a>(name: &GroupName, mut known: impl Iterator<Item = &'a GroupName>) -> Option<&'a GroupName> {
    let letters = |name: &GroupName| name.as_str().to_lowercase().replace(['.', '-', '_'], "");
    known.find(|known| *known != name && letters(known) == letters(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use baton_model::time::Moment;
    use baton_planner::Request;

    use super::*;
    use crate::definitions::tests::{UNFENCED, stored};

    #[test]
    fn an_override_that_lifts_nothing_is_told_and_one_that_does_is_not() {
        let told = |file: &str, failover: &str| {
            let (definition, group) = stored(file, failover);
            let request = Request {
                runbook: "failover".parse().expect("a name"),
                to: None,
                inputs: BTreeMap::new(),
                reason: String::new(),
                overrides: ["window", "lease"].map(|guard| (guard.to_owned(), "the boss".to_owned())).into(),
                accepted_data_loss: false,
                now: Moment(1),
            };
            let runbook = definitions::runbook_of(&group, "shop", &request.runbook).expect("it was applied");
            let plan = baton_planner::plan(&definition, &runbook, &definitions::situation_of(&group), &request);
            idle(&group, &plan.unwrap_or_else(|fault| panic!("{fault}")))
        };
        let bare = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
        let neither = [
            "the override of window lifts nothing: neither the runbook nor a step of it has a window",
            "the override of lease lifts nothing: the run waits for no lease",
        ];
        assert_eq!(told(UNFENCED, bare), neither);
        let windowed = bare.replace("steps:", "window: noon\nsteps:");
        assert_eq!(told(UNFENCED, &windowed), neither[1..]);
        let leased = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }") + "lease: 10s\n";
        assert_eq!(told(&leased, &windowed), [""; 0]);
    }

    #[test]
    fn a_file_that_names_another_primary_is_told_to_move_nothing() {
        let (mut file, mut stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        assert_eq!([stays(&file, None), stays(&file, Some(&stored))], [None, None]);
        stored.primary = "b".parse().expect("a name");
        let told = stays(&file, Some(&stored)).expect("a warning");
        assert!(told.starts_with("the file names a as primary, and b is: \"baton switchover shop\""), "{told}");
        file.primary = stored.primary.clone();
        assert_eq!(stays(&file, Some(&stored)), None);
    }

    #[test]
    fn the_primary_is_not_said_to_be_where_nothing_runs_while_it_runs_elsewhere() {
        let view = |host: &str, member: &str, health: Health| ComponentView {
            expected_down: None,
            component: "db".parse().expect("a name"),
            host: host.parse().expect("a name"),
            member: Some(member.parse().expect("a name")),
            exclusive: true,
            health: Some(health),
            since: None,
            at: None,
            what: String::new(),
        };
        let found = |a: Health, b: Health| {
            let views = [view("db1", "a", a), view("db2", "b", b)];
            serves_elsewhere(&views, &"a".parse().expect("a name")).map(|view| view.host.to_string())
        };
        assert_eq!(found(Health::Stopped, Health::Healthy).as_deref(), Some("db2"));
        assert_eq!([found(Health::Healthy, Health::Healthy), found(Health::Failed, Health::Stopped)], [None, None]);
    }

    /// The coordinators that are gone may have renewed the lease a moment before.
    #[test]
    fn a_host_that_is_not_heard_may_serve_until_its_lease_is_over() {
        let runbook = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
        let leased = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }") + "lease: 10s\n";
        let waits = |file: &str, member: &str, left: Option<Span>| {
            let (_, group) = stored(file, runbook);
            let member: MemberName = member.parse().expect("a name");
            may_still_serve(&group, &member, |_| left).map(|(host, left)| format!("{host} {left}"))
        };
        let left = Some(Span::from_secs(12));
        assert_eq!(waits(&leased, "b", left).as_deref(), Some("db1 12s"));
        assert_eq!(waits(&leased, "a", left).as_deref(), Some("db2 12s"), "the record may be wrong");
        assert_eq!([waits(&leased, "b", None), waits(UNFENCED, "b", left)], [None, None]);
    }

    #[test]
    fn a_group_that_may_be_older_than_the_new_beginning_is_told_to_need_a_word() {
        let (group, mut stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let told = |stored: &state::Group| {
            let groups = [(group.name.clone(), stored.clone())].into();
            may_be_older(&group.name, &State { groups, ..State::default() })
        };
        assert_eq!(told(&stored), None);
        stored.unsettled = Some(Moment(1));
        assert!(told(&stored).is_some_and(|told| told.contains("\"baton cluster confirm-primary shop MEMBER")));
    }

    #[test]
    fn a_name_that_is_nearly_anothers_is_noticed() {
        let name = |text: &str| GroupName::new(text).expect("a name");
        let known = [name("kasse"), name("shop-1"), name("shop-2")];
        let found = |text: &str| nearly_the_same(&name(text), known.iter()).map(GroupName::as_str);
        let expected = [("KASSE", Some("kasse")), ("kasse.", Some("kasse")), ("shop1", Some("shop-1"))];
        assert_eq!(expected.map(|(text, _)| found(text)), expected.map(|(_, known)| known));
        assert_eq!(["kasse", "kasse2", "shop"].map(found), [None; 3]);
    }
}
