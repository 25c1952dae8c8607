//! `baton cluster force-quorum`: the majority is gone for good, and this coordinator goes on alone.
//!
//! No leader can decide this, so the request goes to the coordinator that goes on. A majority that
//! still works must not be left behind, so everybody who could have contact with it is asked first.

use std::collections::{BTreeMap, BTreeSet};

use baton_log::{Estranged, Status as Standing};
use baton_model::{
    author::{Actor, Author},
    outcome::Fault,
    time::Span,
    view::MembersChangeView,
};
use baton_proto::v1::ClusterRequest;
use baton_wire::fault::{not_leader, to_status};
use tonic::Status;

use super::{operator::OperatorApi, refusal::bad};
use crate::{leader::reachability::Survey, recovery::Witnesses, views};

/// What this coordinator can see.
#[derive(Debug, Clone)]
struct Sight {
    /// This coordinator's name. `end` is the term and index of the last entry in its log.
    itself: String,
    votes: bool,
    /// Another coordinator answers, but refuses this one.
    estranged: Option<Estranged>,
    end: (u64, u64),
    /// The other members: whether each has a vote, and the end of its log if it answers.
    others: BTreeMap<String, (bool, Option<(u64, u64)>)>,
    witnesses: Witnesses,
}

impl OperatorApi {
    pub(super) async fn force_quorum(&self, who: Actor, request: ClusterRequest) -> Result<MembersChangeView, Status> {
        let status = self.log.status();
        let (number, wanted) = meant(&status, &request.to)?;
        if number != status.node_id {
            // The client goes to that coordinator, as it goes to a leader.
            return Err(not_leader(Some(&wanted)));
        }
        let sight = self.sight_of_others(&status).await;
        judge(&sight, &request.names, request.unheard).map_err(|fault| to_status(&fault))?;
        let done = !request.dry_run;
        if done {
            self.check_typed_name(&request.typed)?;
            let author = Author { who, when: self.proposer.now(), why: request.reason };
            tracing::warn!(who = %author.who, reason = author.why, gone = ?request.names, "this coordinator goes on alone");
            let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
            let gone = others.map(|(id, member)| self.log.place(*id, &member.node)).collect();
            let begun = self.home.begin_anew(author, gone, self.recovery().target());
            begun.map_err(|fault| to_status(&fault))?;
        }
        let plan = self.outlook(&sight);
        let cluster = views::cluster::view(&self.log, &self.greetings, &Survey::default(), self.proposer.now());
        Ok(MembersChangeView { plan, done, waits: None, cluster })
    }

    async fn sight_of_others(&self, status: &Standing) -> Sight {
        let ends = self.log.ends().await;
        let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
        let others = others.map(|(id, member)| (member.node.name.clone(), (member.voter, ends.get(id).copied())));
        let itself = status.members.get(&status.node_id);
        // The others have just answered, so this is up to date.
        let estranged = self.log.estranged().borrow().get(&status.node_id).copied();
        Sight {
            itself: itself.map_or_else(String::new, |member| member.node.name.clone()),
            votes: itself.is_some_and(|member| member.voter),
            estranged,
            end: self.log.end(),
            others: others.collect(),
            witnesses: Witnesses::gather(&self.log, &self.sessions, &self.greetings, ends.keys().copied()),
        }
    }

    /// What the change means, for the operator who confirms it.
    fn outlook(&self, sight: &Sight) -> Vec<String> {
        let (latest, groups, runs) = self.log.with(|replica| {
            let state = &replica.state;
            let open = state.groups.values().filter(|group| group.open_run.is_some()).count();
            (state.latest, state.groups.len(), open)
        });
        // Whole seconds are exact enough for a person.
        let ago = Span::from_secs(self.proposer.now().since(latest).0 / 1000);
        let mut told = vec![format!(
            "{} goes on alone with what it has. Its last entry is of {}, {ago} ago: what others acknowledged since is lost.",
            sight.itself,
            latest.utc()
        )];
        told.extend(left_behind(sight));
        told.push(format!(
            "Of {groups} groups somebody must say who is primary before anything moves. Open runs that halt: {runs}."
        ));
        let silent = sight.witnesses.silent();
        if !silent.is_empty() {
            told.push(format!("Hosts that cannot tell whether it is really gone: {}.", silent.join(", ")));
        }
        told
    }
}

/// The number and address of the coordinator that goes on.
fn meant(status: &Standing, name: &str) -> Result<(u64, String), Status> {
    let found = status.members.iter().find(|(_, member)| member.node.name == name);
    found.map(|(id, member)| (*id, member.node.address.clone())).ok_or_else(|| {
        let known: Vec<&str> = status.members.values().map(|member| member.node.name.as_str()).collect();
        bad("BTN-0150", format!("there is no coordinator {name} (there is: {}).", known.join(", ")), "")
    })
}

/// What happens to the other coordinators. Those that answer are left behind too, because only one goes on.
fn left_behind(sight: &Sight) -> Vec<String> {
    let names = |is_meant: fn(&Option<(u64, u64)>) -> bool| -> Vec<&str> {
        sight.others.iter().filter(|(_, (_, end))| is_meant(end)).map(|(name, _)| name.as_str()).collect()
    };
    let mut told = vec![format!(
        "Left behind: {}. Each of them can come back only with an empty data folder, and hosts that have heard of the new cluster refuse its orders.",
        names(|_| true).join(", ")
    )];
    let answering = names(Option::is_some);
    if !answering.is_empty() {
        told.push(format!("Of those still answer: {}. They end as soon as they hear of this.", answering.join(", ")));
    }
    told
}

/// Why a majority may still work, or why another coordinator should go on. `gone` has the coordinators that
/// are gone according to the operator, and `unheard` the accepted number of hosts that cannot tell.
fn judge(sight: &Sight, gone: &[String], unheard: u32) -> Result<(), Fault> {
    let refused = |code: &str, message: String, remedy: &str| Err(Fault::new(code, message, remedy));
    let Sight { itself, votes, estranged, end, others, witnesses } = sight;
    if !votes {
        return refused("BTN-0295", format!("{itself} has no vote."), "Let one go on that has.");
    }
    if let Some(why) = estranged {
        let message = format!("another coordinator answers {itself}, and takes it for none of theirs: {why}.");
        return refused(
            "BTN-0295",
            message,
            "The others go on without it. Ask one of them for \"baton cluster members\".",
        );
    }
    if others.is_empty() {
        let message = format!("{itself} is the only coordinator, and goes on alone already.");
        return refused(
            "BTN-0295",
            message,
            "\"baton status\" names the groups of which somebody must say who is primary.",
        );
    }
    let voters = 1 + others.values().filter(|(votes, _)| *votes).count();
    let answering = 1 + others.values().filter(|(votes, end)| *votes && end.is_some()).count();
    if answering > voters / 2 {
        let message = format!("{answering} of {voters} coordinators answer: that is a majority.");
        return refused("BTN-0295", message, "They elect a leader by themselves. See \"baton cluster members\".");
    }
    let away: BTreeSet<&str> =
        others.iter().filter(|(_, (_, end))| end.is_none()).map(|(name, _)| name.as_str()).collect();
    let said: BTreeSet<&str> = gone.iter().map(String::as_str).collect();
    if away != said {
        let away: Vec<&str> = away.into_iter().collect();
        let message = format!("{} do not answer, and --gone says {}.", away.join(", "), gone.join(", "));
        let remedy =
            "Name all of them, and only if none comes back with its disk: one that does may be enough for a majority.";
        return refused("BTN-0295", message, remedy);
    }
    let further = others.iter().filter_map(|(name, (_, end))| Some((name, (*end)?))).filter(|(_, other)| other > end);
    if let Some((name, (_, index))) = further.max_by_key(|(_, end)| *end) {
        let message =
            format!("{name} has more than {itself}: its log ends with entry {index}, and this one with {}.", end.1);
        return refused("BTN-0298", message, "Let that one go on.");
    }
    witnesses.check(unheard)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters, of which only this one is there.
    fn sight() -> Sight {
        Sight {
            itself: "c3".to_owned(),
            votes: true,
            estranged: None,
            end: (4, 108),
            others: [("c1".to_owned(), (true, None)), ("c2".to_owned(), (true, None))].into(),
            witnesses: Witnesses::default(),
        }
    }

    fn told(sight: &Sight, gone: &[&str], unheard: u32) -> String {
        let gone: Vec<String> = gone.iter().map(|name| (*name).to_owned()).collect();
        judge(sight, &gone, unheard)
            .map_or_else(|fault| format!("{} {}", fault.code, fault.message), |()| String::new())
    }

    #[test]
    fn a_majority_that_may_live_is_not_left_behind() {
        assert_eq!(told(&sight(), &["c1", "c2"], 0), "");
        assert!(told(&sight(), &["c1"], 0).starts_with("BTN-0295 c1, c2 do not answer, and --gone says c1."));
        let without_a_vote = Sight { votes: false, ..sight() };
        assert!(told(&without_a_vote, &["c1", "c2"], 0).starts_with("BTN-0295 c3 has no vote"));
        // The command is repeated, because its answer was lost.
        let alone = Sight { others: BTreeMap::new(), ..sight() };
        assert!(told(&alone, &["c1", "c2"], 0).ends_with("goes on alone already."));
        // c1 and c2 work, and were right to refuse this one.
        let removed = Sight { estranged: Some(Estranged::Removed), ..sight() };
        assert!(told(&removed, &["c1", "c2"], 0).ends_with("none of theirs: it was removed from the cluster."));
        let mut majority = sight();
        majority.others.insert("c2".to_owned(), (true, Some((4, 90))));
        assert!(told(&majority, &["c1"], 0).starts_with("BTN-0295 2 of 3 coordinators answer"));

        // Another one of five coordinators is there too, and has a longer log.
        let mut five = sight();
        five.others.extend([("c4".to_owned(), (true, Some((4, 108)))), ("c5".to_owned(), (true, None))]);
        assert_eq!(told(&five, &["c1", "c2", "c5"], 0), "");
        let left = left_behind(&five);
        assert!(
            left[0].starts_with("Left behind: c1, c2, c4, c5. ") && left[1].starts_with("Of those still answer: c4. ")
        );
        assert_eq!(left_behind(&sight()).len(), 1);
        five.others.insert("c4".to_owned(), (true, Some((5, 107))));
        assert!(told(&five, &["c1", "c2", "c5"], 0).starts_with("BTN-0298 c4 has more than c3"));
    }
}
