//! Implements `baton apply` once the files are parsed. All changes are first tried on a copy of the replicated state,
//! and are written only if every one is accepted.
//!
//! This makes the command all-or-nothing. Without the trial, a busy group could be refused after other groups had
//! already changed.

use baton_engine::{
    apply::{LogPosition, apply},
    command::{AutomaticFailoverAction, DefinitionSource, LogCommand, Proposal, ProposalResult},
    state::ReplicatedState,
};
use baton_model::{
    access::AccessRules,
    author::{ChangeActor, ChangeAuthor},
    group::{Group, minimum_duration},
    ids::GroupName,
    lint::{ConfigFileKind, detect_file_kind},
    outcome::Fault,
    parse::parse_access,
    time::TimeSpan,
};
use baton_status::view::AppliedGroupChange;
use baton_wire::fault::to_status;
use futures::{StreamExt as _, stream};
use tonic::Status;

use super::{
    errors::{error_status, invalid_files, status_of},
    operator::OperatorApi,
};
use crate::{
    authorization::{AuthorizationTarget, OperatorApiCall, access_denial},
    proposer::ProposalError,
};

/// Maximum number of group definitions proposed concurrently. Each waits for its own commit.
const CONCURRENT_DEFINITIONS_MAX: usize = 16;
/// The reason recorded when automatic failover is paused after a disaster recovery. This happens if a group file
/// enables automatic failover before an operator has confirmed the primary.
const UNCONFIRMED_PRIMARY_REASON: &str = "the primary has not been confirmed since disaster recovery";

/// A group definition to apply, with the request id that makes it idempotent.
pub(super) struct GroupDefinitionUpdate {
    pub id: Option<String>,
    pub command: LogCommand,
}

/// Applies a proposed group definition to `state`, as a trial. Returns "created", "changed" or "unchanged", and the
/// group's resulting revision.
pub(super) fn try_definition(state: &mut ReplicatedState, proposal: &Proposal) -> Result<(&'static str, u64), Fault> {
    let before = match &proposal.command {
        LogCommand::DefineGroup { group, .. } => state.groups.get(group).map(|group| group.revision),
        _ => None,
    };
    let next = LogPosition { index: state.index + 1, term: 0 };
    match apply(state, next, proposal) {
        ProposalResult::Refused { fault } => Err(fault),
        // Report revision 1 as "created" even if the group already exists. The request may be a retry, which must get
        // the same response as the original.
        ProposalResult::Defined { revision } if before.is_none() || revision == 1 => Ok(("created", revision)),
        ProposalResult::Defined { revision } => Ok(("changed", revision)),
        _ => Ok(("unchanged", before.unwrap_or(0))),
    }
}

/// Returns the groups for which these updates would turn on automatic failover while the primary is unconfirmed. A
/// primary is unconfirmed from a disaster recovery until an operator confirms it.
fn newly_automatic_unconfirmed_groups(state: &ReplicatedState, updates: &[GroupDefinitionUpdate]) -> Vec<GroupName> {
    let newly_enabled = |updates: &GroupDefinitionUpdate| {
        let LogCommand::DefineGroup { group, definition, .. } = &updates.command else { return None };
        let stored = state.groups.get(group).filter(|stored| stored.unsettled.is_some())?;
        let is_new = definition.automatic.is_some() && stored.definition.automatic.is_none();
        (is_new && stored.automatic.paused.is_none()).then(|| group.clone())
    };
    updates.iter().filter_map(newly_enabled).collect()
}

/// Refuses a lease so short that it would expire at every leader change and stop the service needlessly.
pub(super) fn check_lease_outlasts_election(group: &Group, election_max: TimeSpan) -> Result<(), Status> {
    let Some(lease) = group.lease else { return Ok(()) };
    let (minimum, reason) = minimum_duration(election_max);
    if lease.lasts >= minimum {
        return Ok(());
    }
    let message = format!("group {}: a lease of {} is too short for this cluster: {reason}.", group.name, lease.lasts);
    Err(error_status(
        btn::LEASE_TOO_SHORT,
        message,
        &format!("Set the lease to at least {minimum}, or reduce election_max_ms on the coordinators."),
    ))
}

/// The error for a definition that was refused before anything was written.
pub(super) fn rejected_before_write(fault: Fault, groups: usize) -> Status {
    if groups < 2 {
        return to_status(&fault);
    }
    to_status(&Fault { message: format!("{} None of the {groups} groups was changed.", fault.message), ..fault })
}

impl OperatorApi {
    /// Returns the access rules from the access file, if `files` contains one. Fails if the caller may not apply them.
    pub(super) fn new_access(
        &self,
        actor: &ChangeActor,
        files: &[DefinitionSource],
    ) -> Result<Option<AccessRules>, Status> {
        let file =
            files.iter().find(|file| matches!(detect_file_kind(&file.path, &file.text), Ok(ConfigFileKind::Access)));
        let Some(file) = file else { return Ok(None) };
        let access = parse_access(&file.path, &file.text).map_err(|faults| invalid_files(&faults))?;
        self.authorize(actor, OperatorApiCall::DefineAccess, AuthorizationTarget::default())?;
        let name = actor.to_string();
        match access_denial(&access, &name, OperatorApiCall::DefineAccess, AuthorizationTarget::default()) {
            None => Ok(Some(access)),
            Some(_) => Err(error_status(
                btn::ACCESS_LOCKOUT,
                format!("cannot apply {}: {name} would lose permission to change the access file.", file.path),
                &format!(
                    "Include \"{name}: {{ role: admin }}\" in the file, without a \"groups\" key. Another \
                     admin can remove that entry later."
                ),
            )),
        }
    }

    /// Applies the new access rules, after the group definitions have been accepted. Returns "created", "changed" or
    /// "unchanged".
    pub(super) async fn define_access(
        &self,
        author: ChangeAuthor,
        request: &str,
        access: Option<AccessRules>,
        is_dry_run: bool,
    ) -> Result<Option<String>, Status> {
        let Some(access) = access else { return Ok(None) };
        let change = match self.access() {
            Some(stored) if *stored == access => "unchanged",
            None if access == AccessRules::default() => "unchanged",
            Some(_) => "changed",
            None => "created",
        };
        if !is_dry_run {
            let id = (!request.is_empty()).then(|| format!("{request}/access"));
            let command = LogCommand::DefineAccess { access };
            self.proposer.propose(author.who, &author.why, id, command).await.map_err(status_of)?;
        }
        Ok(Some(change.to_owned()))
    }

    pub(super) async fn define(
        &self,
        actor: &ChangeActor,
        reason: &str,
        updates: Vec<GroupDefinitionUpdate>,
        changes: &mut [AppliedGroupChange],
    ) -> Result<(), Status> {
        for group in self.log.with(|replica| newly_automatic_unconfirmed_groups(&replica.state, &updates)) {
            let pause = LogCommand::SetAutomatic { group, word: AutomaticFailoverAction::Pause };
            self.proposer.propose(actor.clone(), UNCONFIRMED_PRIMARY_REASON, None, pause).await.map_err(status_of)?;
        }
        let results: Vec<Result<ProposalResult, ProposalError>> = stream::iter(updates)
            .map(|GroupDefinitionUpdate { id, command }| self.proposer.propose(actor.clone(), reason, id, command))
            .buffered(CONCURRENT_DEFINITIONS_MAX)
            .collect()
            .await;
        let mut error = None;
        let mut changed = Vec::new();
        for (change, answer) in changes.iter_mut().zip(results) {
            match answer {
                Ok(ProposalResult::Defined { revision }) => {
                    change.revision = revision;
                    if change.change == "unchanged" {
                        change.change = "changed".to_owned();
                    }
                    changed.push(change.group.as_str());
                }
                Ok(_) => change.change = "unchanged".to_owned(),
                Err(other) => error = error.or(Some(other)),
            }
        }
        match error {
            None => Ok(()),
            // A definition passed the trial on a copy of the state, but was refused when proposed. Tell the operator
            // which other groups have already been changed.
            Some(ProposalError::Refused(fault)) if !changed.is_empty() => {
                let message = format!("{} These groups were still changed: {}.", fault.message, changed.join(", "));
                Err(to_status(&Fault { message, ..fault }))
            }
            Some(error) => Err(status_of(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_model::time::Moment;

    use super::*;
    use crate::{
        fixtures::{UNFENCED, plan_failover, stored},
        state::definitions::reuse_stored_paths,
    };

    const FAILOVER: &str =
        "runbook: failover\nsteps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n";

    fn proposal_by_operator(command: LogCommand) -> Proposal {
        let author = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
        Proposal { author, request: None, command }
    }

    #[test]
    fn apply_command_refuses_to_change_group_with_active_run() {
        let (group, shop) = stored(UNFENCED, FAILOVER);
        let mut state = ReplicatedState {
            index: 1,
            groups: [(group.name.clone(), shop.clone())].into(),
            ..ReplicatedState::default()
        };
        let define = |state: &mut ReplicatedState, directory: &str, text: &str| {
            let mut definition = (*shop.definition).clone();
            definition.source.path = format!("{directory}/shop.yaml");
            definition.source.text = text.to_owned();
            let definition = reuse_stored_paths(definition, state.groups.get(&group.name));
            let proposal = proposal_by_operator(LogCommand::DefineGroup {
                group: group.name.clone(),
                definition,
                as_before: None,
            });
            try_definition(state, &proposal).map_err(|fault| fault.code)
        };
        assert_eq!(define(&mut state, "ci-123", UNFENCED), Ok(("unchanged", 1)));
        let edited = UNFENCED.replace("10.0.0.2", "10.0.0.3");
        assert_eq!(define(&mut state.clone(), "ci-123", &edited), Ok(("changed", 2)));
        let plan = plan_failover(shop.clone());
        let digest = plan.digest();
        let start =
            proposal_by_operator(LogCommand::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None });
        assert!(matches!(apply(&mut state, LogPosition { index: 9, term: 1 }, &start), ProposalResult::Started { .. }));
        assert_eq!(
            define(&mut state, "ci-124", UNFENCED),
            Ok(("unchanged", 1)),
            "an unchanged apply succeeds during a run"
        );
        assert_eq!(define(&mut state, "ci-124", &edited), Err("BTN-0101".to_owned()));
    }

    /// The cluster was recovered from a backup in which automatic failover was not enabled. The operator then applies a
    /// newer group file that enables it.
    #[test]
    fn enabling_automatic_failover_pauses_it_while_primary_is_unconfirmed() {
        let (group, observes) = stored(&UNFENCED.replace("mode: on", "mode: observe"), FAILOVER);
        let definition = (*stored(UNFENCED, FAILOVER).1.definition).clone();
        let command = LogCommand::DefineGroup { group: group.name.clone(), definition, as_before: None };
        let updates = [GroupDefinitionUpdate { id: None, command }];
        let mut state =
            ReplicatedState { groups: [(group.name.clone(), observes)].into(), ..ReplicatedState::default() };
        assert!(newly_automatic_unconfirmed_groups(&state, &updates).is_empty());
        state.groups.values_mut().for_each(|stored| stored.unsettled = Some(Moment(1)));
        assert_eq!(newly_automatic_unconfirmed_groups(&state, &updates), [group.name]);
    }

    #[tokio::test]
    async fn lease_must_outlast_leader_election() {
        use baton_proto::v1::{ApplyRequest, SourceFile};

        let leased = |lasts: &str| {
            let exclusive = "{ process: { program: db } }, exclusive: true";
            let file = crate::fixtures::group_file().replace("{ service: { name: db } }", exclusive);
            format!("{file}lease: {lasts}\n")
        };
        let directory = tempfile::tempdir().expect("a directory");
        let api = crate::api::views::tests::api(directory.path(), &leased("5s")).await;
        let status = api.status(&Default::default()).await.expect("a status");
        let status: serde_json::Value = serde_json::from_slice(&status).expect("a document");
        assert_eq!(status["groups"][0]["lease"]["lasts"], "5s");
        assert!(check_lease_outlasts_election(&stored(&leased("5s"), FAILOVER).0, api.election_max).is_ok());

        let files = crate::fixtures::with_failover(&leased("1s").replace("shop", "bank"), FAILOVER);
        let request =
            ApplyRequest { files: files.map(|(path, text)| SourceFile { path, text }).into(), ..Default::default() };
        let Err(refused) = api.apply(ChangeActor::Operator("ana".to_owned()), request).await else {
            panic!("the lease is too short")
        };
        assert!(refused.message().starts_with("BTN-0187 ") && refused.message().contains("x 5/4 ="), "{refused}");
    }
}
