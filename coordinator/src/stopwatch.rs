//! Measures for how long clients have no service while a role moves: from the last good answer on
//! the old primary to the first one on the new.
//!
//! Every coordinator measures, and the leader records the result. So the next leader also knows
//! when the old primary last answered. The result is never too short. It includes the time before a
//! good answer in which nobody asked, and a silent host counts only until its last heartbeat.

use std::{collections::BTreeMap, time::Duration};

use baton_engine::{
    command::Command,
    level::Level,
    state::{self, Run, State},
};
use baton_log::Log;
use baton_model::{
    assignment::Health,
    group::Group,
    ids::{ComponentName, Epoch, GroupName, HostName, MemberName},
    outage::Outage,
    time::{Moment, Span},
};
use baton_planner::assign::hosts_of_components;

use crate::{
    aside, definitions,
    leader::{Activation, LeaderTask},
    proposer::Proposer,
    replica::Replica,
    sessions::Sessions,
};

const LOOK_EVERY: Duration = Duration::from_millis(500);

pub struct Stopwatch {
    log: Log<Replica>,
    proposer: Proposer,
    sessions: Sessions,
    watched: BTreeMap<GroupName, Watched>,
}

struct Watched {
    revision: u64,
    /// `None` if no component shows whether the group is served.
    timed: Option<Timed>,
    answers: Answers,
}

/// The component whose answers count, and its hosts.
struct Timed {
    served_by: ComponentName,
    hosts: BTreeMap<MemberName, Vec<HostName>>,
    /// Longest time between two good answers.
    within: Span,
}

/// The present state of a group.
struct Stand {
    name: GroupName,
    primary: MemberName,
    epoch: Epoch,
    /// The group itself, if it has changed.
    changed: Option<state::Group>,
}

/// When the primaries of the present epoch and of the one before gave good answers.
#[derive(Debug, Default)]
struct Answers(BTreeMap<Epoch, Answered>);

#[derive(Debug)]
struct Answered {
    first: Moment,
    last: Moment,
}

impl LeaderTask for Stopwatch {
    const NAME: &'static str = "downtime measurement";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = ();

    async fn tick(&mut self, _: Activation, _: &mut ()) -> Duration {
        self.look();
        for command in self.news(&self.watched) {
            // If this fails, the next look repeats it.
            if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
                tracing::debug!(%error, "how long nobody was served was not recorded");
            }
        }
        Self::INTERVAL
    }

    fn tick_as_follower(&mut self) {
        self.look();
    }
}

impl Stopwatch {
    pub fn new(log: Log<Replica>, proposer: Proposer, sessions: Sessions) -> Self {
        Self { log, proposer, sessions, watched: BTreeMap::new() }
    }

    fn look(&mut self) {
        let watched = &mut self.watched;
        let stands: Vec<Stand> = self.log.with(|replica| {
            let groups = &replica.state.groups;
            watched.retain(|name, _| groups.contains_key(name));
            let is_known =
                |name: &GroupName, revision: u64| watched.get(name).is_some_and(|watched| watched.revision == revision);
            let stand = |(name, group): (&GroupName, &state::Group)| Stand {
                name: name.clone(),
                primary: group.primary.clone(),
                epoch: group.epoch,
                changed: (!is_known(name, group.revision)).then(|| group.clone()),
            };
            groups.iter().map(stand).collect()
        });
        let now = self.proposer.now();
        for Stand { name, primary, epoch, changed } in stands {
            if let Some(group) = changed {
                // This happens outside of the log's lock, because a file is read.
                let timed = aside::now(|| definitions::group_of(&group).ok().and_then(|group| Timed::of(&group)));
                let answers = watched.remove(&name).map(|watched| watched.answers).unwrap_or_default();
                watched.insert(name.clone(), Watched { revision: group.revision, timed, answers });
            }
            let Some(Watched { timed: Some(timed), answers, .. }) = watched.get_mut(&name) else { continue };
            answers.take(epoch, timed.answered_well(&name, &primary, &self.sessions, now), now);
        }
    }

    /// The outages that are not in the log yet.
    fn news(&self, watched: &BTreeMap<GroupName, Watched>) -> Vec<Command> {
        self.log.with(|replica| {
            let state = &replica.state;
            let news = |(name, watched): (&GroupName, &Watched)| {
                let within = watched.timed.as_ref().map(|timed| timed.within);
                within.map_or_else(Vec::new, |within| watched.answers.news(state, name, within))
            };
            if state.level < Level(5) { Vec::new() } else { watched.iter().flat_map(news).collect() }
        })
    }
}

impl Timed {
    fn of(group: &Group) -> Option<Self> {
        let served_by = group.served_by()?.clone();
        let component = group.components.get(&served_by)?;
        let within = Span(component.longest_pause().0 + component.timeout.0);
        let hosts = |member: &MemberName| hosts_of_components(group, member).remove(&served_by).unwrap_or_default();
        let hosts = group.members.keys().map(|member| (member.clone(), hosts(member))).collect();
        Some(Self { served_by, hosts, within })
    }

    /// When this member certainly last served the group. `None` if it does not serve now.
    fn answered_well(
        &self,
        group: &GroupName,
        member: &MemberName,
        sessions: &Sessions,
        now: Moment,
    ) -> Option<Moment> {
        let seen = sessions.seen();
        let is_well = |host: &&HostName| {
            let mut components = seen.get(*host).into_iter().flatten();
            components
                .any(|one| one.group == *group && one.component == self.served_by && one.health == Health::Healthy)
        };
        let well = self.hosts.get(member)?.iter().filter(is_well);
        // An agent only reports changes, and a heartbeat confirms that there are none.
        let heard = well.filter_map(|host| Some(sessions.last_word(host, group)?.heard.elapsed())).min()?;
        let ago = u64::try_from(heard.as_millis()).unwrap_or(u64::MAX).saturating_add(self.within.0);
        Some(Moment(now.0.saturating_sub(ago)))
    }
}

impl Answers {
    /// Takes one look. `well` is when the primary of this epoch certainly last gave a good answer,
    /// if it does so now.
    fn take(&mut self, epoch: Epoch, well: Option<Moment>, now: Moment) {
        self.0.retain(|known, _| known.0 + 1 >= epoch.0);
        if let Some(well) = well {
            let answered = self.0.entry(epoch).or_insert(Answered { first: now, last: well });
            answered.last = answered.last.max(well);
        }
    }

    /// The outages of the group's runs that are not in the log yet. The role may have moved again
    /// before anybody was served. The time then counts for each of these runs.
    fn news(&self, state: &State, group: &GroupName, within: Span) -> Vec<Command> {
        let unserved: Vec<&Run> = state.unserved(group).collect();
        let since = unserved.first().and_then(|run| run.outage).map(|outage| outage.from);
        let latest = state.mover(group).filter(|run| run.outage.is_none());
        let news = unserved.into_iter().chain(latest).filter_map(|run| {
            let outage = self.outage(run.plan.epoch, run.outage.as_ref(), since, within)?;
            Some(Command::RecordServing { run: run.id.clone(), outage })
        });
        news.collect()
    }

    /// The outage at the end of `epoch`, if it adds to what is recorded. `since` is the beginning
    /// of an earlier outage that still lasts.
    fn outage(&self, epoch: Epoch, recorded: Option<&Outage>, since: Option<Moment>, within: Span) -> Option<Outage> {
        let from = match recorded {
            Some(recorded) => recorded.from,
            None => self.0.get(&epoch).map(|answered| answered.last).or(since)?,
        };
        let to = self.0.range(Epoch(epoch.0 + 1)..).next().map(|(_, answered)| answered.first.max(from));
        let is_news = recorded.is_none_or(|recorded| recorded.to.is_none() && to.is_some());
        is_news.then_some(Outage { from, to, within })
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::command::Answer;
    use baton_model::{
        assignment::{LeaseReport, Seen},
        plan::Plan,
    };
    use baton_proto::v1::Hello;

    use super::*;
    use crate::{
        definitions::tests::{UNFENCED, stored},
        views::tests::World,
    };

    const WITHIN: Span = Span(10);

    #[test]
    fn an_outage_is_told_when_the_role_has_moved_and_when_the_new_primary_answers() {
        let mut answers = Answers::default();
        answers.take(Epoch(4), Some(Moment(10)), Moment(20));
        answers.take(Epoch(4), None, Moment(30));
        answers.take(Epoch(5), None, Moment(40));
        let begun = Outage { from: Moment(10), to: None, within: WITHIN };
        assert_eq!(answers.outage(Epoch(4), None, None, WITHIN), Some(begun));
        assert_eq!(answers.outage(Epoch(4), Some(&begun), None, WITHIN), None, "it is said already");
        answers.take(Epoch(5), Some(Moment(55)), Moment(60));
        answers.take(Epoch(5), Some(Moment(65)), Moment(70));
        let ended = Outage { to: Some(Moment(60)), ..begun };
        assert_eq!(answers.outage(Epoch(4), Some(&begun), None, WITHIN), Some(ended));
        assert_eq!(answers.outage(Epoch(4), Some(&ended), None, WITHIN), None);
        // A coordinator that has not seen the old primary only knows the end.
        let mut young = Answers::default();
        young.take(Epoch(5), Some(Moment(65)), Moment(70));
        assert_eq!(young.outage(Epoch(4), None, None, WITHIN), None);
        assert_eq!(young.outage(Epoch(4), Some(&begun), None, WITHIN).and_then(|outage| outage.to), Some(Moment(70)));
    }

    #[test]
    fn whoever_was_served_by_nobody_between_two_moves_waited_through_both() {
        let mut world = World::start(UNFENCED, "steps:\n  - role.transfer: {}\n");
        let (shop, plan) = (world.run.group.clone(), world.run().plan.clone());
        let tell = |world: &mut World, answers: &Answers| -> Vec<(u64, Outage)> {
            let mut said = Vec::new();
            for command in answers.news(&world.state, &shop, WITHIN) {
                let Command::RecordServing { run, outage } = &command else { panic!("{command:?}") };
                said.push((run.number, *outage));
                assert_eq!(world.tell("c1", command), Answer::Done);
            }
            said
        };
        let mut answers = Answers::default();
        answers.take(Epoch(1), Some(Moment(10)), Moment(20));
        let begun = Outage { from: Moment(10), to: None, within: WITHIN };
        assert_eq!(tell(&mut world, &answers), [(1, begun)]);
        // The new primary never answers, and the role moves back.
        let group = &world.state.groups[&shop];
        let back = Plan {
            old: group.primary.clone(),
            new: Some(plan.old.clone()),
            epoch: group.epoch,
            group_revision: group.revision,
            ..(*plan).clone()
        };
        let start = Command::StartRun { digest: back.digest(), plan: Box::new(back), acceptance: None, cause: None };
        assert!(matches!(world.tell("ana", start), Answer::Started { .. }));
        answers.take(Epoch(3), None, Moment(50));
        assert_eq!(tell(&mut world, &answers), [(2, begun)]);
        answers.take(Epoch(3), Some(Moment(80)), Moment(90));
        let ended = Outage { to: Some(Moment(90)), ..begun };
        assert_eq!(tell(&mut world, &answers), [(2, ended), (1, ended)]);
        assert!(tell(&mut world, &answers).is_empty());
    }

    #[test]
    fn a_good_answer_is_as_old_as_it_may_be_and_a_standbys_counts_for_nothing() {
        let file = format!("{UNFENCED}objective: {{ served_by: db }}\n");
        let (group, _) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let timed = Timed::of(&group).expect("it has an objective");
        assert_eq!(timed.within, Span(10_500), "asked every 5 s, which may be 10% more, with 5 s to answer");
        let (sessions, _events) = Sessions::new();
        let [a, b]: [MemberName; 2] = ["a", "b"].map(|name| name.parse().expect("a name"));
        let host: HostName = "db1".parse().expect("a name");
        let id = sessions.open(&host, Hello::default()).id;
        let lease_report = LeaseReport {
            group: group.name.clone(),
            epoch: Epoch(1),
            index: 1,
            lease_left: Span(0),
            quiet: false,
            unable: None,
            starts_at_boot: None,
            untried: false,
            outdated: None,
            policy_error: None,
        };
        sessions.stands(&host, id, vec![lease_report]);
        let now = Moment(1_000_000);
        let answered = |health: Health, member: &MemberName| {
            let (component, what) = (timed.served_by.clone(), String::new());
            let (group_name, since, at) = (group.name.clone(), Moment(1), Moment(1));
            sessions.probed(&host, id, vec![Seen { group: group_name, component, health, since, at, what }]);
            timed.answered_well(&group.name, member, &sessions, now)
        };
        let last = answered(Health::Healthy, &a).expect("it serves");
        assert!(last <= Moment(now.0 - 10_500), "{last:?}");
        assert_eq!((answered(Health::Healthy, &b), answered(Health::Unknown, &a)), (None, None));
    }
}
