//! `baton cluster transfer`, `add`, `replace` and `remove`. A request for a membership change performs one step, and the
//! client repeats it until the change is complete.
//!
//! The steps come from [`crate::cluster::membership`]. No state is kept between requests. If the leader dies midway, the next leader
//! continues from the current membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::{command::LogCommand, level::FeatureLevel};
use baton_log::{MembershipVersion, PeerQuarantineReason, RaftLogError, RaftMember};
use baton_model::{audit::AuditRecord, author::ChangeActor, ids::HostName};
use baton_proto::v1::ClusterRequest;
use baton_status::{
    history::{self, HistoryLineKind},
    view::{ClusterView, FeatureLevelUpgradeBlocker, MembershipChangeView},
};
use baton_wire::fault::{not_leader, to_status};
use tonic::Status;

use super::{errors::error_status, operator::OperatorApi};
use crate::{
    cluster::membership::{ClusterMembership, JoiningCoordinator, MembershipChange, MembershipStep, RaftMemberState},
    peers::reachability::ReachabilitySnapshot,
};

/// Timeout for one membership entry. After that, the membership repair task or the next leader finishes the change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

impl OperatorApi {
    pub(super) async fn transfer_leadership(&self, to: &str) -> Result<ClusterView, Status> {
        let to = resolve_transfer_target(&self.log.status().members, to)?;
        self.log.transfer_leadership(to).await.map_err(|error| match error {
            // Do not return the gRPC status `unavailable`, because the CLI would retry the request.
            RaftLogError::IneligibleLeader(reason) => error_status(
                btn::NO_SUCH_COORDINATOR,
                format!("cannot transfer leadership: {reason}."),
                "Run \"baton cluster members\" to see which coordinators are up.",
            ),
            error => Status::unavailable(format!("leadership transfer failed: {error}")),
        })?;
        Ok(self.cluster_view().await)
    }

    pub(super) async fn change_members(
        &self,
        actor: ChangeActor,
        request: ClusterRequest,
    ) -> Result<MembershipChangeView, Status> {
        let change = parse_membership_change(&request)?;
        let survey = self.reachability.snapshot().await;
        let mut membership = self.membership(&survey);
        if request.dry_run {
            for name in change.leaving() {
                if !membership.has(name) && self.has_audit_line(name, records_removal_of).await {
                    membership.removed.insert(name.clone());
                }
            }
            let plan = membership.preview(&change).map_err(|fault| to_status(&fault))?;
            let done = membership.next_step(&change, false) == Ok(MembershipStep::Done);
            return Ok(MembershipChangeView { plan, done, waits: None, cluster: self.cluster_view().await });
        }
        let step = membership.next_step(&change, true).map_err(|fault| to_status(&fault))?;
        let (mut done, mut waits) = (false, None);
        match step {
            MembershipStep::Done => done = true,
            MembershipStep::Wait(_, reason) => waits = Some(reason),
            step => {
                self.record_membership_change(actor, &request).await;
                // Remember the current membership version, so that this step cannot undo a concurrent change by another
                // operator.
                let based_on = self.log.status().membership_version;
                if self.membership(&survey).next_step(&change, true).is_ok_and(|now| now == step) {
                    self.execute_membership_step(step, based_on).await?;
                }
            }
        }
        Ok(MembershipChangeView { plan: Vec::new(), done, waits, cluster: self.cluster_view().await })
    }

    /// Records the author and reason of a membership change in the audit trail. The change proceeds even if this fails,
    /// for example because the cluster's compatibility version (feature level) is too old for the record. Removing a
    /// dead coordinator must always be possible.
    async fn record_membership_change(&self, actor: ChangeActor, request: &ClusterRequest) {
        let what = format!("{} {}", request.verb, request.names.join(" "));
        tracing::info!(who = %actor, reason = request.reason, "changing cluster membership: {what}");
        let id = (!request.request_id.is_empty()).then(|| request.request_id.clone());
        let recorded = self.proposer.propose(actor, &request.reason, id, LogCommand::ChangeMembers { what }).await;
        if let Err(error) = recorded {
            tracing::warn!(%error, "cannot record the membership change in the audit trail; it is only in this process's log");
        }
    }

    /// Runs the step in a separate task, so that a cancelled request does not leave a change half done.
    async fn execute_membership_step(&self, step: MembershipStep, based_on: MembershipVersion) -> Result<(), Status> {
        let log = self.log.clone();
        let task = tokio::spawn(async move {
            match step {
                MembershipStep::AddLearner(id, node) => log.add_learner(id, node, MEMBERSHIP_CHANGE_TIMEOUT).await,
                MembershipStep::SetVoters(voters) => {
                    log.change_members_if(based_on, voters, MEMBERSHIP_CHANGE_TIMEOUT).await
                }
                MembershipStep::RemoveLearner(id) => log.remove_learner(id, MEMBERSHIP_CHANGE_TIMEOUT).await,
                MembershipStep::TransferLeadership(to) => log.transfer_leadership(Some(to)).await.map(drop),
                MembershipStep::Wait(..) | MembershipStep::Done => Ok(()),
            }
        });
        match task.await.map_err(|error| Status::internal(error.to_string()))? {
            Ok(()) => Ok(()),
            // Leadership has moved. The client repeats the request, and the new leader continues from the current
            // membership.
            Err(RaftLogError::NotLeader { leader }) => {
                Err(not_leader(leader.as_ref().map(|node| node.address.as_str())))
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    fn membership(&self, survey: &ReachabilitySnapshot) -> ClusterMembership {
        let status = self.log.status();
        let quarantined = self.log.quarantined().borrow().clone();
        let member_states = status.members.iter().map(|(id, member)| {
            let name = &member.node.name;
            let is_unreachable =
                survey.levels.behind(name, FeatureLevel::FIRST) == Some(FeatureLevelUpgradeBlocker::Silent);
            let member_state = RaftMemberState {
                name: name.clone(),
                is_voter: member.voter,
                is_up: !is_unreachable && !quarantined.contains_key(id),
                disk_lost: quarantined.get(id) == Some(&PeerQuarantineReason::DiskReplaced),
                lag: member.matched.map(|matched| status.last_index.saturating_sub(matched)),
                unreachable_hosts: if member.voter { Vec::new() } else { hosts_unreachable_from(name, survey) },
            };
            (*id, member_state)
        });
        let joining = self.greetings.recent().into_iter().filter(|greeted| greeted.message.empty).map(|greeted| {
            let message = greeted.message;
            (
                greeted.name,
                JoiningCoordinator {
                    node_id: message.number,
                    address: message.address,
                    level: FeatureLevel(message.level),
                },
            )
        });
        ClusterMembership {
            leader: status.node_id,
            members: member_states.collect(),
            waiting: joining.collect(),
            removed: BTreeSet::new(),
            level: self.log.with(|replica| replica.state.level),
            is_joint: status.is_joint,
        }
    }
}

/// Returns the hosts that are connected to a majority of coordinators but not to `learner`, a coordinator that is not a
/// voter yet.
fn hosts_unreachable_from(learner: &str, survey: &ReachabilitySnapshot) -> Vec<String> {
    let own = survey.learner_hosts.get(learner);
    let mut reached: BTreeMap<&HostName, usize> = BTreeMap::new();
    survey.connected_hosts.values().flatten().for_each(|host| *reached.entry(host).or_default() += 1);
    let by_majority = reached.into_iter().filter(|(_, count)| *count > survey.coordinators / 2);
    by_majority
        .filter(|(host, _)| own.is_none_or(|own| !own.contains(*host)))
        .map(|(host, _)| host.to_string())
        .collect()
}

/// The node id of the requested leader. `None` if the current leader may choose.
fn resolve_transfer_target(members: &BTreeMap<u64, RaftMember>, target: &str) -> Result<Option<u64>, Status> {
    if target.is_empty() {
        if members.values().filter(|member| member.voter).count() > 1 {
            return Ok(None);
        }
        // Fail early if there is no other voter. The leadership transfer would otherwise wait without a useful error.
        return Err(error_status(
            btn::NO_SUCH_COORDINATOR,
            "cannot transfer leadership: no other coordinator is a voter.",
            "Add coordinators first: \"baton cluster add NAME --reason …\".",
        ));
    }
    match members.iter().find(|(_, member)| member.node.name == target) {
        Some((id, member)) if member.voter => Ok(Some(*id)),
        Some(_) => Err(error_status(
            btn::NO_SUCH_COORDINATOR,
            format!("cannot transfer leadership to {target}: it is not a voter."),
            "Run \"baton cluster members\" to see the voters.",
        )),
        None => {
            let known: Vec<&str> = members.values().map(|member| member.node.name.as_str()).collect();
            let message = format!("coordinator {target} does not exist (known: {}).", known.join(", "));
            Err(error_status(btn::NO_SUCH_COORDINATOR, message, ""))
        }
    }
}

/// Whether an audit trail line records a request to remove this coordinator.
pub(super) fn records_removal_of(line: &AuditRecord, name: &str) -> bool {
    let HistoryLineKind::MembershipChange { request: what } = history::classify(&line.what) else { return false };
    let mut parts = what.split(' ').map(str::to_owned);
    let verb = parts.next().unwrap_or_default();
    let request = ClusterRequest { verb, names: parts.collect(), ..ClusterRequest::default() };
    parse_membership_change(&request).is_ok_and(|change| change.leaving().iter().any(|leaves| leaves == name))
}

fn parse_membership_change(request: &ClusterRequest) -> Result<MembershipChange, Status> {
    match (request.verb.as_str(), request.names.as_slice()) {
        ("add", names @ [_, ..]) => Ok(MembershipChange::Add(names.to_vec())),
        ("remove", names @ [_, ..]) => Ok(MembershipChange::Remove {
            names: names.to_vec(),
            down_to: usize::try_from(request.down_to).unwrap_or(0),
        }),
        ("replace", [old]) => Ok(MembershipChange::Replace { old: old.clone(), new: old.clone() }),
        ("replace", [old, new]) => Ok(MembershipChange::Replace { old: old.clone(), new: new.clone() }),
        (verb, names) => Err(error_status(
            btn::UNKNOWN_REQUEST,
            format!("\"cluster {verb}\" does not accept {} coordinator names.", names.len()),
            "Name the coordinators, as in \"add C4\", \"replace C2\", \"replace C2 C4\" or \"remove C4\".",
        )),
    }
}

#[cfg(test)]
mod tests {
    use baton_log::RaftNode;

    use super::*;
    use crate::{api::views::tests::api, fixtures::UNFENCED};

    fn survey(answers: &[(&str, &[&str])], learner: &[&str]) -> ReachabilitySnapshot {
        let hosts = |names: &[&str]| names.iter().map(|name| HostName::new(*name).expect("a host's name")).collect();
        let answers = answers.iter().map(|(name, reached)| ((*name).to_owned(), hosts(reached))).collect();
        ReachabilitySnapshot {
            connected_hosts: answers,
            learner_hosts: [("c4".to_owned(), hosts(learner))].into(),
            coordinators: 3,
            ..ReachabilitySnapshot::default()
        }
    }

    #[test]
    fn learner_is_checked_for_connectivity_to_hosts_that_majority_reaches() {
        let others: &[(&str, &[&str])] = &[("c1", &["db1", "db2"]), ("c2", &["db1"]), ("c3", &["db1", "db2", "db3"])];
        assert_eq!(hosts_unreachable_from("c4", &survey(others, &["db1", "db2"])), [""; 0]);
        assert_eq!(hosts_unreachable_from("c4", &survey(others, &["db3"])), ["db1", "db2"]);
        assert_eq!(hosts_unreachable_from("c5", &survey(others, &[])), ["db1", "db2"], "the learner does not respond");
    }

    #[tokio::test]
    async fn removing_unknown_coordinator_is_rejected() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        api.proposer.raise_level().await.expect("an answer");
        let ana = ChangeActor::Operator("ana".to_owned());
        let request = |names: &[&str]| ClusterRequest {
            verb: "remove".to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            dry_run: true,
            ..ClusterRequest::default()
        };
        api.record_membership_change(ana.clone(), &request(&["c4", "c5"])).await;
        let again = api.change_members(ana.clone(), request(&["c5"])).await.expect("a plan");
        assert!(again.done && again.plan[0].starts_with("Nothing to do"), "{again:?}");
        let refused = api.change_members(ana, request(&["c5", "c55"])).await.expect_err("the name is unknown");
        assert!(refused.message().starts_with("BTN-0150 coordinator c55 does not exist "), "{refused}");
    }

    #[test]
    fn leadership_transfer_target_must_be_voter() {
        let member = |name: &str, voter| {
            let node = RaftNode { name: name.to_owned(), address: format!("{name}:7400") };
            RaftMember { node, voter, matched: None }
        };
        let members = BTreeMap::from([(1, member("c1", true)), (2, member("c2", true)), (4, member("c4", false))]);
        let refused =
            |target: &str| resolve_transfer_target(&members, target).map_err(|status| status.message().to_owned());
        assert_eq!([refused(""), refused("c1")], [Ok(None), Ok(Some(1))]);
        assert!(refused("c4").is_err_and(|message| {
            message.starts_with("BTN-0150 cannot transfer leadership to c4: it is not a voter.")
        }));
        assert!(refused("c9").is_err_and(|message| message.contains("(known: c1, c2, c4)")));
        let alone = BTreeMap::from([(1, member("c1", true)), (4, member("c4", false))]);
        let refused = resolve_transfer_target(&alone, "").expect_err("there is no other voter");
        assert!(
            refused.message().starts_with("BTN-0150 cannot transfer leadership: no other coordinator is a voter"),
            "{refused}"
        );
    }

    #[test]
    fn membership_command_validates_number_of_names() {
        let parse = |verb: &str, names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            parse_membership_change(&ClusterRequest { verb: verb.to_owned(), names, ..ClusterRequest::default() }).ok()
        };
        assert_eq!(parse("replace", &["c2"]), parse("replace", &["c2", "c2"]));
        assert!(parse("remove", &["c4", "c5"]).is_some());
        for (verb, names) in [("add", &[][..]), ("replace", &[]), ("replace", &["a", "b", "c"]), ("remove", &[])] {
            assert_eq!(parse(verb, names), None, "{verb} {names:?}");
        }
    }
}
