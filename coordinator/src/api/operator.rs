//! The state behind the operator API, and its handlers for `baton apply` and for commands. Requests reach it through
//! `gate.rs`, authorized and after a read barrier.

use std::{sync::Arc, time::Duration};

use baton_engine::{
    command::{DefinitionSource, LogCommand, Proposal, TaskSelector},
    level::FeatureLevel,
    state::{self, ReplicatedState},
};
use baton_log::RaftLog;
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{GroupName, HostName, RunId, SiteMoveId, StepId},
    outcome::Fault,
    time::TimeSpan,
};
use baton_proto::{
    act::{ActCommand, AutoAction, RunAction, VERBS},
    v1::{ActRequest, ApplyRequest},
};
use baton_status::view::{AppliedGroupChange, ApplyResultView, ClusterView};
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::host_comparison::{self, HostComparison};
use crate::{
    admission::{readiness_task::RunbookReadinessChecker, validate_runbooks},
    agents::sessions::AgentSessionRegistry,
    api::{
        apply::{GroupDefinitionUpdate, check_lease_outlasts_election, rejected_before_write, try_definition},
        errors::{error_status, invalid_files, parse_name, status_of, status_of_read},
        gate::StateFreshness,
        group_commands::{
            parse_auto_command, predates_recovery_warning, primary_mismatch_warning, similar_name_warning,
        },
        notifications,
        views::json,
    },
    authorization::{AuthorizationTarget, OperatorApiCall, host_access},
    blocking,
    cluster::restore::DisasterRecoveryHandle,
    leases::{renewal::LeaseRenewalManager, requirements},
    monitoring::{config_drift::ConfigDriftChecker, sampler::HostStatusSampler},
    notifications::notifier::AlertNotifier,
    peers::{discovery::PeerAnnouncements, reachability::ReachabilityPoller},
    proposer::{RaftProposer, scoped_request_id},
    state::{definitions, replica::StateReplica},
    triggers::{decisions::AssessedGroups, scheduler},
    views,
};

/// How often a read that accepts stale state checks whether waiting for a quorum is still worthwhile.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct OperatorApi {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub sessions: AgentSessionRegistry,
    pub reachability: ReachabilityPoller,
    pub sampler: HostStatusSampler,
    pub comparer: ConfigDriftChecker,
    pub readiness: RunbookReadinessChecker,
    pub assessed: AssessedGroups,
    pub lease_renewal: LeaseRenewalManager,
    pub greetings: PeerAnnouncements,
    pub notifier: AlertNotifier,
    /// The cluster's longest Raft election timeout. A primary lease must last longer than this.
    pub election_max: TimeSpan,
    pub home: DisasterRecoveryHandle,
}

impl OperatorApi {
    /// Linearizable read barrier: on return, this node's state reflects every entry committed before the call.
    pub(super) async fn read_barrier(&self) -> Result<(), Status> {
        let read = self.log.read_index().await;
        read.map_err(|error| {
            status_of_read(error, self.log.status().members.len(), self.log.quorum_confirmation_age())
        })?;
        self.proposer.require_level(FeatureLevel::OLDEST_LIVE).await.map_err(status_of)
    }

    /// Like [`Self::read_barrier`], but settles for this node's last known state if it has lost the quorum.
    pub(super) async fn read_barrier_or_stale(&self) -> Result<StateFreshness, Status> {
        // An election takes about two election timeouts.
        let election_time = self.election_max.to_std() * 3;
        let is_stale = || {
            let has_state = self.log.with(|replica| replica.state.index > 0);
            has_state && self.log.quorum_confirmation_age().is_none_or(|age| age >= election_time)
        };
        let quorum_lost = async {
            loop {
                tokio::time::sleep(QUORUM_POLL_INTERVAL).await;
                if is_stale() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            confirmed = self.read_barrier() => match confirmed {
                Err(_) if is_stale() => Ok(StateFreshness::Stale),
                confirmed => confirmed.map(|()| StateFreshness::Current),
            },
            () = quorum_lost => Ok(StateFreshness::Stale),
        }
    }

    /// Copies the group's state, if the group exists.
    pub(crate) fn stored_group(&self, name: &GroupName) -> Option<state::Group> {
        self.log.with(|replica| replica.state.groups.get(name).cloned())
    }

    /// Copies the group's state and calls `read` on the copy. The state lock is not held during the call, because
    /// `read` may parse files and build plans.
    pub(super) fn with_group<T>(
        &self,
        name: &GroupName,
        read: impl FnOnce(&state::Group) -> Result<T, Fault>,
    ) -> Result<T, Status> {
        let group = self.log.with(|replica| {
            replica.state.groups.get(name).cloned().ok_or_else(|| {
                let known: Vec<&str> = replica.state.groups.keys().map(GroupName::as_str).collect();
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                // List the known groups only if no access file restricts what operators may see. Otherwise the list
                // could reveal groups that are hidden from this operator.
                let known = replica.state.access.is_none().then(|| format!(" (known: {known})"));
                error_status(
                    btn::NO_SUCH_GROUP,
                    format!("group {name} does not exist{}.", known.unwrap_or_default()),
                    "Check the spelling, or define the group with \"baton apply FILE\".",
                )
            })
        })?;
        read(&group).map_err(|fault| to_status(&fault))
    }

    /// Returns a partial copy of the replicated state, on which `baton apply` tries out new definitions. The copy has
    /// the groups and the responses to earlier requests, but no runs.
    fn state_for_apply(&self) -> ReplicatedState {
        self.log.with(|replica| {
            let (requests, removed) = (replica.state.requests.clone(), replica.state.removed.clone());
            ReplicatedState { requests, removed, ..replica.groups() }
        })
    }

    /// Builds the status of the coordinator cluster. This also queries the other coordinators, because operators use
    /// the status to find an unreachable one.
    pub(super) async fn cluster_view(&self) -> ClusterView {
        let (recovery, survey) = (self.recovery().status().await, self.reachability.snapshot().await);
        recovery.add_to(views::cluster::view(&self.log, &self.greetings, &survey, self.proposer.now()))
    }

    pub(super) async fn apply(&self, actor: ChangeActor, request: ApplyRequest) -> Result<ApplyResultView, Status> {
        let files: Vec<DefinitionSource> =
            request.files.into_iter().map(|file| DefinitionSource { path: file.path, text: file.text }).collect();
        let state = self.state_for_apply();
        let stored = |name: &GroupName| state.groups.get(name).and_then(|group| definitions::group_of(group).ok());
        let groups = blocking::run_queued(|| definitions::read(&files, stored)).await;
        let groups = groups.map_err(|diagnostics| invalid_files(&diagnostics))?;
        let access = self.new_access(&actor, &files)?;
        let notifications = notifications::find_notifications_file(&files)?;
        if notifications.is_some() {
            self.authorize(&actor, OperatorApiCall::DefineNotices, AuthorizationTarget::default())?;
        }
        if groups.is_empty() && access.is_none() && notifications.is_none() {
            return Err(error_status(
                btn::NO_GROUP_FILE,
                "none of the files defines a group.",
                "Apply a group file. Its runbooks are included automatically.",
            ));
        }
        let mut warnings: Vec<Vec<String>> = Vec::new();
        for (group, definition) in &groups {
            self.authorize(&actor, OperatorApiCall::Define, AuthorizationTarget::group(&group.name))?;
            for dependency in &group.depends_on {
                self.authorize(&actor, OperatorApiCall::View, AuthorizationTarget::group(dependency))?;
            }
            check_lease_outlasts_election(group, self.election_max)?;
            let stored = state.groups.get(&group.name);
            let fencing_gaps = definitions::check_fencing_gaps(group, &definition.source, stored)
                .map_err(|refused| invalid_files(&refused))?;
            let validated = blocking::run_queued(|| {
                validate_runbooks::validate(
                    group,
                    definition,
                    stored,
                    &definitions::declared_dependencies(group, &groups, &state),
                )
            })
            .await;
            let validated = validated.map_err(|refused| invalid_files(&refused))?;
            warnings.push(fencing_gaps.iter().map(ToString::to_string).chain(validated).collect());
        }
        let invalid = blocking::run_queued(|| definitions::check_dependencies(&groups, &state)).await;
        if !invalid.is_empty() {
            return Err(invalid_files(&invalid));
        }
        if let Some(fault) = definitions::check_groups_per_host(&groups, &state) {
            return Err(to_status(&fault));
        }
        if let Some(level) = groups.iter().map(|(_, definition)| validate_runbooks::required_level(definition)).max() {
            self.proposer.require_level(level).await.map_err(status_of)?;
        }
        // Read the state again, because it may have changed while the checks above were awaited.
        let mut state = self.state_for_apply();
        let (count, mut changes, mut updates) = (groups.len(), Vec::new(), Vec::new());
        let author = ChangeAuthor { who: actor.clone(), when: self.proposer.now(), why: request.reason.clone() };
        let permissions = access.clone().map(Arc::new).or_else(|| self.access());
        let mut comparisons = Vec::new();
        let validated = blocking::run_queued(|| -> Result<(), Fault> {
            let check_hosts = |permissions| host_access::check_apply(&state, permissions, &actor.to_string(), &groups);
            if let Some(fault) = permissions.as_deref().and_then(check_hosts) {
                return Err(fault);
            }
            for (number, ((group, definition), mut warnings)) in groups.into_iter().zip(warnings).enumerate() {
                let runbooks = definition.runbooks.keys().cloned().collect();
                let definition = definitions::reuse_stored_paths(definition, state.groups.get(&group.name));
                let as_before = requirements::unchanged_requirements(&state, &group);
                let primary_warning = primary_mismatch_warning(&group, state.groups.get(&group.name));
                let command = LogCommand::DefineGroup { group: group.name.clone(), definition, as_before };
                let id = (!request.request_id.is_empty()).then(|| format!("{}/{number}", request.request_id));
                let request_key = id.as_ref().map(|id| scoped_request_id(&actor, id));
                let proposal = Proposal { author: author.clone(), request: request_key, command };
                let before = state.groups.get(&group.name).filter(|stored| stored.booking.is_some()).cloned();
                let comparison = HostComparison::plan(&state, &group);
                let (change, revision) = try_definition(&mut state, &proposal)?;
                let is_compared =
                    change != "unchanged" && state.groups.get(&group.name).is_some_and(|own| own.unsettled.is_none());
                comparisons.push(is_compared.then_some(comparison));
                if let Some((before, after)) = before.zip(state.groups.get(&group.name)) {
                    warnings.extend(scheduler::definition_change_warning(&state, &group.name, &before, after));
                }
                updates.push(GroupDefinitionUpdate { id, command: proposal.command });
                warnings.extend(similar_name_warning(&group.name, &state).filter(|_| change == "created"));
                warnings.extend(predates_recovery_warning(&group.name, &state).filter(|_| change == "created"));
                warnings.extend(host_access::warning(&state, permissions.as_deref(), &group.name));
                // Warn only if the group changed, so that a script that reapplies the same files every night gets no
                // warning.
                warnings.extend(primary_warning.filter(|_| change == "changed"));
                let change = change.to_owned();
                changes.push(AppliedGroupChange { group: group.name, change, revision, runbooks, warnings });
            }
            Ok(())
        });
        validated.await.map_err(|fault| rejected_before_write(fault, count))?;
        host_comparison::compare_all(&self.sessions, &comparisons, &mut changes)
            .await
            .map_err(|fault| rejected_before_write(fault, count))?;
        if !request.dry_run {
            self.define(&actor, &request.reason, updates, &mut changes).await?;
        }
        let access = self.define_access(author, &request.request_id, access, request.dry_run).await?;
        let notices = match notifications {
            Some(notifications) => {
                let id = (!request.dry_run).then_some(request.request_id.as_str());
                Some(self.apply_notices(&actor, &request.reason, id, notifications).await?)
            }
            None => None,
        };
        Ok(ApplyResultView { changes, access, notices })
    }

    pub(super) async fn act(&self, actor: ChangeActor, request: ActRequest) -> Result<Bytes, Status> {
        if request.run.starts_with(SiteMoveId::PREFIX) {
            return self.control_site_move(&actor, request).await;
        }
        let command = match ActCommand::from(&request) {
            ActCommand::TestChannel { channel } => return self.test_channel(channel).await,
            ActCommand::ScheduleRun { start, must_complete } => {
                let start = start.cloned().unwrap_or_default();
                return self.schedule_run(actor, &request.request_id, start, must_complete).await;
            }
            ActCommand::Revoke(revocation) => {
                return self.revoke(actor, &request.request_id, &request.reason, revocation).await;
            }
            ActCommand::ControlRun { run, action } => {
                let run: RunId = parse_name(run)?;
                match action {
                    RunAction::Retry { step, host } => LogCommand::RetryTasks { run, target: parse_tasks(step, host)? },
                    RunAction::Skip { step, host, .. } => {
                        LogCommand::SkipTasks { run, target: parse_tasks(step, host)? }
                    }
                    RunAction::Pause { before } => {
                        LogCommand::PauseRun { run, before: parse_tasks(before, &request.host)?.step }
                    }
                    RunAction::Resume => LogCommand::ResumeRun { run },
                    RunAction::Abort => LogCommand::AbortRun { run },
                    RunAction::Override { guard } => LogCommand::OverrideGuard { run, guard: guard.to_owned() },
                    RunAction::Confirm { step } => self.confirm_command(&run, step, false)?,
                    RunAction::Approve { step } => self.confirm_command(&run, step, true)?,
                }
            }
            ActCommand::AutoFailover { group, action } => {
                LogCommand::SetAutomatic { group: parse_name(group)?, word: parse_auto_command(action)? }
            }
            ActCommand::DeclareLost { group, member, anyway } => {
                let (group, member) = (parse_name(group)?, parse_name(member)?);
                if !anyway {
                    self.check_declare_lost(&group, &member)?;
                }
                LogCommand::DeclareLost { group, member }
            }
            ActCommand::ConfirmPrimary { group, member, anyway } => {
                let (group, member) = (parse_name(group)?, parse_name(member)?);
                self.check_recovered(&actor, &request.reason, &group, anyway).await?;
                if !anyway {
                    self.check_confirm_primary(&group, &member)?;
                }
                LogCommand::ConfirmPrimary { group, member }
            }
            ActCommand::Drill { group, action } => {
                self.drill_command(&actor, &request.request_id, group, action).await?
            }
            ActCommand::CancelScheduledRun { group } => LogCommand::Unbook { group: parse_name(group)? },
            ActCommand::RemoveGroup { group } => LogCommand::RemoveGroup { group: parse_name(group)? },
            ActCommand::Unknown { verb } => {
                let remedy = format!("Valid commands: {VERBS}.");
                return Err(error_status(btn::UNKNOWN_REQUEST, format!("unknown command {verb:?}."), &remedy));
            }
        };

        if let LogCommand::ResumeRun { run } | LogCommand::PauseRun { run, before: Some(_) } = &command {
            self.admission().check_resume(run).map_err(|fault| to_status(&fault))?;
        }
        let accepts_loss = accepts_data_loss(&request);
        if let LogCommand::SkipTasks { run, target } = &command {
            self.admission().check_skip(run, target, accepts_loss).map_err(|fault| to_status(&fault))?;
        }
        let id = (!request.request_id.is_empty()).then_some(request.request_id.clone());
        // The engine refuses a skip without a reason.
        let reason = match accepts_loss && !request.reason.trim().is_empty() {
            true => format!("{} (data loss accepted)", request.reason),
            false => request.reason.clone(),
        };
        self.proposer.propose(actor.clone(), &reason, id, command).await.map_err(status_of)?;
        if let ActCommand::AutoFailover { group, action: AutoAction::PauseKeepRunning } = ActCommand::from(&request) {
            self.await_suspension(&parse_name(group)?).await?;
        }
        // The command is already committed, so the request must succeed even if the run's status is too large to
        // return.
        let response =
            || match parse_name::<RunId>(&request.run).and_then(|id| self.truncated_run_view(&actor, &id, None)) {
                Ok(view) => json(&view),
                Err(_) => json(&self.group_command_response(ActCommand::from(&request))),
            };
        Ok(blocking::run_now(response))
    }
}

pub(super) fn accepts_data_loss(request: &ActRequest) -> bool {
    matches!(
        ActCommand::from(request),
        ActCommand::ControlRun { action: RunAction::Skip { accept_data_loss: true, .. }, .. }
    )
}

fn parse_tasks(step: &str, host: &str) -> Result<TaskSelector, Status> {
    let host = if host.is_empty() { None } else { Some(parse_name::<HostName>(host)?) };
    let step = (!step.is_empty()).then(|| StepId(step.to_owned()));
    Ok(TaskSelector { step, host })
}
