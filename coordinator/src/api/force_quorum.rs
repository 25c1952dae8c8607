//! Implements `baton cluster force-quorum`, which lets one coordinator continue alone after the quorum is permanently
//! lost.
//!
//! The request goes to the surviving coordinator, because there is no leader. To avoid abandoning a quorum that still
//! works, the survivor first checks with every peer and host that it can reach.

use std::collections::{BTreeMap, BTreeSet};

use baton_log::{PeerQuarantineReason, RaftStatus};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    outcome::Fault,
    time::TimeSpan,
};
use baton_proto::v1::ClusterRequest;
use baton_status::view::MembershipChangeView;
use baton_wire::fault::{not_leader, to_status};
use tonic::Status;

use super::{errors::error_status, operator::OperatorApi};
use crate::{cluster::recovery::AgentConnectionReports, peers::reachability::ReachabilitySnapshot, views};

/// This coordinator's evidence on whether a quorum still exists.
#[derive(Debug, Clone)]
struct ForceQuorumCheckInput {
    /// This coordinator's name.
    own_name: String,
    is_voter: bool,
    /// Set if a reachable peer excludes this coordinator from Raft traffic (quarantine). Holds the reason.
    quarantined: Option<PeerQuarantineReason>,
    last_position: (u64, u64),
    /// The other coordinators, by name. Each value is `(is a voter, last log term and index)`. The log position is
    /// `None` if the coordinator is unreachable.
    others: BTreeMap<String, (bool, Option<(u64, u64)>)>,
    witnesses: AgentConnectionReports,
}

impl OperatorApi {
    pub(super) async fn force_quorum(
        &self,
        actor: ChangeActor,
        request: ClusterRequest,
    ) -> Result<MembershipChangeView, Status> {
        let status = self.log.status();
        let (number, address) = find_survivor(&status, &request.to)?;
        if number != status.node_id {
            // The request names another coordinator as the survivor, so redirect the client to it.
            return Err(not_leader(Some(&address)));
        }
        let evidence = self.gather_quorum_evidence(&status).await;
        check_force_quorum(&evidence, &request.names, request.unheard).map_err(|fault| to_status(&fault))?;
        let done = !request.dry_run;
        if done {
            self.check_typed_name(&request.typed)?;
            let author = ChangeAuthor { who: actor, when: self.proposer.now(), why: request.reason };
            tracing::warn!(who = %author.who, reason = author.why, gone = ?request.names, "force-quorum: this coordinator will continue alone");
            let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
            let gone = others.map(|(id, member)| self.log.effective_address(*id, &member.node)).collect();
            let requested = self.home.request_force_quorum(author, gone, self.recovery().target());
            requested.map_err(|fault| to_status(&fault))?;
        }
        let plan = self.describe_force_quorum(&evidence);
        let cluster =
            views::cluster::view(&self.log, &self.greetings, &ReachabilitySnapshot::default(), self.proposer.now());
        Ok(MembershipChangeView { plan, done, waits: None, cluster })
    }

    async fn gather_quorum_evidence(&self, status: &RaftStatus) -> ForceQuorumCheckInput {
        let positions = self.log.peer_log_positions().await;
        let others = status.members.iter().filter(|(id, _)| **id != status.node_id);
        let others = others.map(|(id, member)| (member.node.name.clone(), (member.voter, positions.get(id).copied())));
        let own = status.members.get(&status.node_id);
        // The quarantine status is up to date, because the peers have just been queried.
        let quarantined = self.log.quarantined().borrow().get(&status.node_id).copied();
        ForceQuorumCheckInput {
            own_name: own.map_or_else(String::new, |member| member.node.name.clone()),
            is_voter: own.is_some_and(|member| member.voter),
            quarantined,
            last_position: self.log.last_log_position(),
            others: others.collect(),
            witnesses: AgentConnectionReports::gather(
                &self.log,
                &self.sessions,
                &self.greetings,
                positions.keys().copied(),
            ),
        }
    }

    /// Describes the consequences of forcing the quorum, for the operator to confirm.
    fn describe_force_quorum(&self, evidence: &ForceQuorumCheckInput) -> Vec<String> {
        let (latest, groups, runs) = self.log.with(|replica| {
            let state = &replica.state;
            let open = state.groups.values().filter(|group| group.open_run.is_some()).count();
            (state.latest, state.groups.len(), open)
        });
        // Whole seconds are precise enough for display.
        let ago = TimeSpan::from_secs(self.proposer.now().since(latest).0 / 1000);
        let mut lines = vec![format!(
            "{} will continue alone with its own state. Its last log entry is from {}, {ago} ago: later \
             changes acknowledged by other coordinators will be lost.",
            evidence.own_name,
            latest.utc()
        )];
        lines.extend(describe_excluded(evidence));
        lines.push(format!(
            "The primary of each group ({groups}) must be confirmed before any run can start. Open runs \
             that will halt: {runs}."
        ));
        let unreachable_hosts = evidence.witnesses.unreporting_hosts();
        if !unreachable_hosts.is_empty() {
            lines.push(format!(
                "Hosts that cannot confirm that the other coordinators are down: {}.",
                unreachable_hosts.join(", ")
            ));
        }
        lines
    }
}

/// The node id and address of the named coordinator.
fn find_survivor(status: &RaftStatus, name: &str) -> Result<(u64, String), Status> {
    let found = status.members.iter().find(|(_, member)| member.node.name == name);
    found.map(|(id, member)| (*id, member.node.address.clone())).ok_or_else(|| {
        let known: Vec<&str> = status.members.values().map(|member| member.node.name.as_str()).collect();
        error_status(
            btn::NO_SUCH_COORDINATOR,
            format!("coordinator {name} does not exist (known: {}).", known.join(", ")),
            "",
        )
    })
}

/// Describes how forcing the quorum excludes the other coordinators. Reachable coordinators are excluded too, because
/// only one coordinator continues.
fn describe_excluded(evidence: &ForceQuorumCheckInput) -> Vec<String> {
    let names = |matches: fn(&Option<(u64, u64)>) -> bool| -> Vec<&str> {
        evidence.others.iter().filter(|(_, (_, end))| matches(end)).map(|(name, _)| name.as_str()).collect()
    };
    let mut lines = vec![format!(
        "Excluded coordinators: {}. They can rejoin only with an empty data directory, and hosts that have \
         seen the new cluster will reject their orders.",
        names(|_| true).join(", ")
    )];
    let reachable = names(Option::is_some);
    if !reachable.is_empty() {
        lines.push(format!(
            "Excluded but still running: {}. They will exit as soon as they learn of the recovery.",
            reachable.join(", ")
        ));
    }
    lines
}

/// Fails if a quorum may still exist, or if another coordinator has a newer log. `gone` lists the coordinators that the
/// operator declared lost. `unheard` is how many unreachable agents the operator is willing to ignore.
fn check_force_quorum(evidence: &ForceQuorumCheckInput, gone: &[String], unheard: u32) -> Result<(), Fault> {
    let refused = |code: &str, message: String, remedy: &str| Err(Fault::new(code, message, remedy));
    let ForceQuorumCheckInput { own_name: own, is_voter: votes, quarantined, last_position: end, others, witnesses } =
        evidence;
    if !votes {
        return refused(
            btn::CLUSTER_RECOVERY_REFUSED,
            format!("cannot force quorum on {own}: it is not a voter."),
            "Run force-quorum for a coordinator that is a voter.",
        );
    }
    if let Some(reason) = quarantined {
        let message =
            format!("cannot force quorum on {own}, because another running coordinator has excluded it: {reason}.");
        return refused(
            btn::CLUSTER_RECOVERY_REFUSED,
            message,
            "The cluster continues without the excluded coordinator. Run \"baton cluster members\" against \
             another coordinator.",
        );
    }
    if others.is_empty() {
        let message = format!("cannot force quorum: {own} is already the only coordinator.");
        return refused(
            btn::CLUSTER_RECOVERY_REFUSED,
            message,
            "Run \"baton status\" to see the groups for which you must confirm which member is primary.",
        );
    }
    let voters = 1 + others.values().filter(|(votes, _)| *votes).count();
    let reachable = 1 + others.values().filter(|(votes, end)| *votes && end.is_some()).count();
    if reachable > voters / 2 {
        let message = format!(
            "cannot force quorum: {reachable} of {voters} voting coordinators are reachable, so a quorum still exists."
        );
        return refused(
            btn::CLUSTER_RECOVERY_REFUSED,
            message,
            "They will elect a leader automatically. See \"baton cluster members\".",
        );
    }
    let unreachable: BTreeSet<&str> =
        others.iter().filter(|(_, (_, end))| end.is_none()).map(|(name, _)| name.as_str()).collect();
    let declared: BTreeSet<&str> = gone.iter().map(String::as_str).collect();
    if unreachable != declared {
        let unreachable: Vec<&str> = unreachable.into_iter().collect();
        let message = format!(
            "cannot force quorum: the unreachable coordinators are {}, but --gone lists {}.",
            unreachable.join(", "),
            gone.join(", ")
        );
        let remedy = "List all unreachable coordinators with --gone. Do so only if their disks are permanently lost: if \
         they come back with their data, they could restore the old quorum.";
        return refused(btn::CLUSTER_RECOVERY_REFUSED, message, remedy);
    }
    let ahead = others.iter().filter_map(|(name, (_, end))| Some((name, (*end)?))).filter(|(_, other)| other > end);
    if let Some((name, (_, index))) = ahead.max_by_key(|(_, end)| *end) {
        let message = format!(
            "cannot force quorum on {own}: {name} has a newer Raft log (last entry {index}, compared with \
             {} on {own}).",
            end.1
        );
        return refused(btn::NEWER_RAFT_LOG, message, "Run force-quorum for that coordinator instead.");
    }
    witnesses.check(unheard)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the evidence for a cluster of three voters in which only the local coordinator is reachable.
    fn lone_voter() -> ForceQuorumCheckInput {
        ForceQuorumCheckInput {
            own_name: "c3".to_owned(),
            is_voter: true,
            quarantined: None,
            last_position: (4, 108),
            others: [("c1".to_owned(), (true, None)), ("c2".to_owned(), (true, None))].into(),
            witnesses: AgentConnectionReports::default(),
        }
    }

    fn check_result(evidence: &ForceQuorumCheckInput, gone: &[&str], unheard: u32) -> String {
        let gone: Vec<String> = gone.iter().map(|name| (*name).to_owned()).collect();
        check_force_quorum(evidence, &gone, unheard)
            .map_or_else(|fault| format!("{} {}", fault.code, fault.message), |()| String::new())
    }

    #[test]
    fn force_quorum_is_refused_while_quorum_may_exist() {
        assert_eq!(check_result(&lone_voter(), &["c1", "c2"], 0), "");
        assert!(check_result(&lone_voter(), &["c1"], 0).starts_with(
            "BTN-0295 cannot force quorum: the unreachable coordinators are c1, c2, but --gone lists c1."
        ));
        let without_a_vote = ForceQuorumCheckInput { is_voter: false, ..lone_voter() };
        assert!(
            check_result(&without_a_vote, &["c1", "c2"], 0)
                .starts_with("BTN-0295 cannot force quorum on c3: it is not a voter")
        );
        // Simulate a retry after a lost response: the first attempt has already removed the other coordinators.
        let alone = ForceQuorumCheckInput { others: BTreeMap::new(), ..lone_voter() };
        assert!(check_result(&alone, &["c1", "c2"], 0).ends_with("is already the only coordinator."));
        // Coordinators c1 and c2 are healthy, and refuse the local coordinator because it was removed from the cluster.
        let removed = ForceQuorumCheckInput { quarantined: Some(PeerQuarantineReason::Removed), ..lone_voter() };
        assert!(
            check_result(&removed, &["c1", "c2"], 0).ends_with("has excluded it: it was removed from the cluster.")
        );
        let mut majority = lone_voter();
        majority.others.insert("c2".to_owned(), (true, Some((4, 90))));
        assert!(
            check_result(&majority, &["c1"], 0)
                .starts_with("BTN-0295 cannot force quorum: 2 of 3 voting coordinators are reachable")
        );

        // Two of five coordinators are reachable. Forcing the quorum is allowed unless the other one, c4, has a newer
        // log.
        let mut five = lone_voter();
        five.others.extend([("c4".to_owned(), (true, Some((4, 108)))), ("c5".to_owned(), (true, None))]);
        assert_eq!(check_result(&five, &["c1", "c2", "c5"], 0), "");
        let left = describe_excluded(&five);
        assert!(
            left[0].starts_with("Excluded coordinators: c1, c2, c4, c5. ")
                && left[1].starts_with("Excluded but still running: c4. ")
        );
        assert_eq!(describe_excluded(&lone_voter()).len(), 1);
        five.others.insert("c4".to_owned(), (true, Some((5, 107))));
        assert!(
            check_result(&five, &["c1", "c2", "c5"], 0)
                .starts_with("BTN-0298 cannot force quorum on c3: c4 has a newer Raft log")
        );
    }
}
