//! `baton cluster add`, `replace` and `remove`. Each request takes one step, until nothing is left to do.
//!
//! The steps come from [`crate::roster`]. Nothing is remembered between two requests. If a leader
//! dies in the middle, the members stay as they are, and the next leader goes on from there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::{command::Command, level::Level};
use baton_log::{Error, Estranged, Member, MembershipVersion};
use baton_model::{
    audit::Line,
    author::Actor,
    ids::HostName,
    view::{Behind, MembersChangeView},
};
use baton_proto::v1::ClusterRequest;
use baton_wire::fault::{not_leader, to_status};
use tonic::Status;

use super::{operator::OperatorApi, refusal::bad};
use crate::{
    leader::reachability::Survey,
    roster::{Newcomer, Roster, Seat, Step, Wish},
};

/// How long one entry about the members may take. If it takes longer, the steward or the next
/// leader finishes the change.
const PATIENCE: Duration = Duration::from_secs(15);

impl OperatorApi {
    pub(super) async fn change_members(
        &self,
        who: Actor,
        request: ClusterRequest,
    ) -> Result<MembersChangeView, Status> {
        self.fresh().await?;
        let wish = wish(&request)?;
        let survey = self.reachability.survey().await;
        let mut roster = self.roster(&survey);
        if request.dry_run {
            for name in wish.leaving() {
                if !roster.has(name) && self.has_line(name, has_left).await {
                    roster.left.insert(name.clone());
                }
            }
            let plan = roster.outlook(&wish).map_err(|fault| to_status(&fault))?;
            let done = roster.next(&wish, false) == Ok(Step::Done);
            return Ok(MembersChangeView { plan, done, waits: None, cluster: self.coordinators().await });
        }
        let step = roster.next(&wish, true).map_err(|fault| to_status(&fault))?;
        let (mut done, mut waits) = (false, None);
        match step {
            Step::Done => done = true,
            Step::Wait(_, why) => waits = Some(why),
            step => {
                self.record(who, &request).await;
                // Meanwhile another operator may have changed the members, and this step would undo that. The next
                // request then takes the right one.
                let based_on = self.log.status().membership_version;
                if self.roster(&survey).next(&wish, true).is_ok_and(|now| now == step) {
                    self.take(step, based_on).await?;
                }
            }
        }
        Ok(MembersChangeView { plan: Vec::new(), done, waits, cluster: self.coordinators().await })
    }

    /// Records who made the change, and why. If the cluster's level does not allow this entry yet,
    /// the change is made anyway: a dead coordinator must not stay for that.
    async fn record(&self, who: Actor, request: &ClusterRequest) {
        let what = format!("{} {}", request.verb, request.names.join(" "));
        tracing::info!(%who, reason = request.reason, "the coordinators are changed: {what}");
        let id = (!request.request_id.is_empty()).then(|| request.request_id.clone());
        let recorded = self.proposer.propose(who, &request.reason, id, Command::ChangeMembers { what }).await;
        if let Err(error) = recorded {
            tracing::warn!(%error, "who changes the coordinators stands in this log alone, and not in the cluster's");
        }
    }

    /// This runs outside of the request, because half a change is worse than one for which nobody waits.
    async fn take(&self, step: Step, based_on: MembershipVersion) -> Result<(), Status> {
        let log = self.log.clone();
        let taken = tokio::spawn(async move {
            match step {
                Step::Join(id, node) => log.add_learner(id, node, PATIENCE).await,
                Step::Vote(voters) => log.change_members_if(based_on, voters, PATIENCE).await,
                Step::Leave(id) => log.remove_learner(id, PATIENCE).await,
                Step::HandOver(to) => log.transfer_leadership(Some(to)).await.map(drop),
                Step::Wait(..) | Step::Done => Ok(()),
            }
        });
        match taken.await.map_err(|error| Status::internal(error.to_string()))? {
            Ok(()) => Ok(()),
            // The next request goes on from the result.
            Err(Error::NotLeader { leader }) => Err(not_leader(leader.as_ref().map(|node| node.address.as_str()))),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    fn roster(&self, survey: &Survey) -> Roster {
        let status = self.log.status();
        let estranged = self.log.estranged().borrow().clone();
        let seats = status.members.iter().map(|(id, member)| {
            let name = &member.node.name;
            let is_silent = survey.levels.behind(name, Level::FIRST) == Some(Behind::Silent);
            let seat = Seat {
                name: name.clone(),
                votes: member.voter,
                is_up: !is_silent && !estranged.contains_key(id),
                lost: estranged.get(id) == Some(&Estranged::Disk),
                behind: member.matched.map(|matched| status.last_index.saturating_sub(matched)),
                out_of_reach: if member.voter { Vec::new() } else { out_of_reach(name, survey) },
            };
            (*id, seat)
        });
        let newcomers = self.greetings.heard().into_iter().filter(|greeted| greeted.said.empty).map(|greeted| {
            let said = greeted.said;
            (greeted.name, Newcomer { number: said.number, address: said.address, level: Level(said.level) })
        });
        Roster {
            leader: status.node_id,
            seats: seats.collect(),
            waiting: newcomers.collect(),
            left: BTreeSet::new(),
            level: self.log.with(|replica| replica.state.level),
            is_joint: status.is_joint,
        }
    }
}

/// Hosts that are connected to most coordinators, but not to this one.
fn out_of_reach(spare: &str, survey: &Survey) -> Vec<String> {
    let own = survey.spares.get(spare);
    let mut reached: BTreeMap<&HostName, usize> = BTreeMap::new();
    survey.answers.values().flatten().for_each(|host| *reached.entry(host).or_default() += 1);
    let by_most = reached.into_iter().filter(|(_, count)| *count > survey.coordinators / 2);
    by_most.filter(|(host, _)| own.is_none_or(|own| !own.contains(*host))).map(|(host, _)| host.to_string()).collect()
}

/// The number of the coordinator that should lead. `None` if the present leader may choose.
pub(super) fn successor(members: &BTreeMap<u64, Member>, wanted: &str) -> Result<Option<u64>, Status> {
    if wanted.is_empty() {
        if members.values().filter(|member| member.voter).count() > 1 {
            return Ok(None);
        }
        // The log would wait for another one, and the operator would not learn why.
        return Err(bad(
            "BTN-0150",
            "no other coordinator has a vote, so none can take over.",
            "Take others into the cluster first: \"baton cluster add NAME --reason …\".",
        ));
    }
    match members.iter().find(|(_, member)| member.node.name == wanted) {
        Some((id, member)) if member.voter => Ok(Some(*id)),
        Some(_) => Err(bad(
            "BTN-0150",
            format!("{wanted} has no vote, and cannot lead."),
            "\"baton cluster members\" shows who has one.",
        )),
        None => {
            let known: Vec<&str> = members.values().map(|member| member.node.name.as_str()).collect();
            let message = format!("there is no coordinator {wanted} (there is: {}).", known.join(", "));
            Err(bad("BTN-0150", message, ""))
        }
    }
}

/// Whether a line of the audit trail says that this coordinator was to leave.
pub(super) fn has_left(line: &Line, name: &str) -> bool {
    let Some(what) = line.what.strip_prefix("change members: what ") else { return false };
    let mut words = what.split(' ').map(str::to_owned);
    let verb = words.next().unwrap_or_default();
    let request = ClusterRequest { verb, names: words.collect(), ..ClusterRequest::default() };
    wish(&request).is_ok_and(|wish| wish.leaving().iter().any(|leaves| leaves == name))
}

fn wish(request: &ClusterRequest) -> Result<Wish, Status> {
    match (request.verb.as_str(), request.names.as_slice()) {
        ("add", names @ [_, ..]) => Ok(Wish::Add(names.to_vec())),
        ("remove", names @ [_, ..]) => {
            Ok(Wish::Remove { names: names.to_vec(), down_to: usize::try_from(request.down_to).unwrap_or(0) })
        }
        ("replace", [old]) => Ok(Wish::Replace { old: old.clone(), new: old.clone() }),
        ("replace", [old, new]) => Ok(Wish::Replace { old: old.clone(), new: new.clone() }),
        (verb, names) => Err(bad(
            "BTN-0149",
            format!("\"cluster {verb}\" does not go with {} names.", names.len()),
            "Name the coordinators: add C4, replace C2 [C4], remove C4.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use baton_log::Node;

    use super::*;
    use crate::{api::documents::tests::api, definitions::tests::UNFENCED};

    fn survey(answers: &[(&str, &[&str])], spare: &[&str]) -> Survey {
        let hosts = |names: &[&str]| names.iter().map(|name| HostName::new(*name).expect("a host's name")).collect();
        let answers = answers.iter().map(|(name, reached)| ((*name).to_owned(), hosts(reached))).collect();
        Survey { answers, spares: [("c4".to_owned(), hosts(spare))].into(), coordinators: 3, ..Survey::default() }
    }

    #[test]
    fn a_spare_must_reach_what_most_others_reach_and_no_more() {
        let others: &[(&str, &[&str])] = &[("c1", &["db1", "db2"]), ("c2", &["db1"]), ("c3", &["db1", "db2", "db3"])];
        assert_eq!(out_of_reach("c4", &survey(others, &["db1", "db2"])), [""; 0]);
        assert_eq!(out_of_reach("c4", &survey(others, &["db3"])), ["db1", "db2"]);
        assert_eq!(out_of_reach("c5", &survey(others, &[])), ["db1", "db2"], "it does not answer");
    }

    #[tokio::test]
    async fn who_was_removed_can_be_removed_again_and_a_name_that_nobody_had_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("an answer");
        let ana = Actor::Operator("ana".to_owned());
        let request = |names: &[&str]| ClusterRequest {
            verb: "remove".to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            dry_run: true,
            ..ClusterRequest::default()
        };
        api.record(ana.clone(), &request(&["c4", "c5"])).await;
        let again = api.change_members(ana.clone(), request(&["c5"])).await.expect("a plan");
        assert!(again.done && again.plan[0].starts_with("Nothing is to be done"), "{again:?}");
        let refused = api.change_members(ana, request(&["c5", "c55"])).await.expect_err("nobody had this name");
        assert!(refused.message().starts_with("BTN-0150 there is no coordinator c55 "), "{refused}");
    }

    #[test]
    fn only_who_has_a_vote_can_be_asked_to_lead() {
        let member = |name: &str, voter| {
            let node = Node { name: name.to_owned(), address: format!("{name}:7400") };
            Member { node, voter, matched: None }
        };
        let members = BTreeMap::from([(1, member("c1", true)), (2, member("c2", true)), (4, member("c4", false))]);
        let refused = |wanted: &str| successor(&members, wanted).map_err(|status| status.message().to_owned());
        assert_eq!([refused(""), refused("c1")], [Ok(None), Ok(Some(1))]);
        assert!(refused("c4").is_err_and(|said| said.starts_with("BTN-0150 c4 has no vote, and cannot lead.")));
        assert!(refused("c9").is_err_and(|said| said.contains("(there is: c1, c2, c4)")));
        let alone = BTreeMap::from([(1, member("c1", true)), (4, member("c4", false))]);
        let refused = successor(&alone, "").expect_err("nobody can take over");
        assert!(refused.message().starts_with("BTN-0150 no other coordinator has a vote"), "{refused}");
    }

    #[test]
    fn names_make_a_wish() {
        let asked = |verb: &str, names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            wish(&ClusterRequest { verb: verb.to_owned(), names, ..ClusterRequest::default() }).ok()
        };
        assert_eq!(asked("replace", &["c2"]), asked("replace", &["c2", "c2"]));
        assert!(asked("remove", &["c4", "c5"]).is_some());
        for (verb, names) in [("add", &[][..]), ("replace", &[]), ("replace", &["a", "b", "c"]), ("remove", &[])] {
            assert_eq!(asked(verb, names), None, "{verb} {names:?}");
        }
    }
}
