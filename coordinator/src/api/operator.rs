//! The operator gRPC service. Reads are linearizable, changes go through the proposer, and followers redirect to the
//! leader.

use std::{pin::Pin, sync::Arc};

use baton_engine::{
    apply::skips_all_hosts,
    command::{DefinitionSource, LogCommand, Proposal, TaskSelector},
    level::GatedClusterFeature,
    state::{self, ReplicatedState},
};
use baton_log::RaftLog;
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{GroupName, HostName, RunId, SiteMoveId, StepId},
    outcome::Fault,
    time::TimeSpan,
    view::{AppliedGroupChange, ApplyResultView, ClusterView},
};
use baton_platform::identity::{OperatorRole, require_operator};
use baton_proto::v1::{
    ActReply, ActRequest, ApplyReply, ApplyRequest, BackupRequest, ClusterRequest, Document, FileChunk, GetRequest,
    ListRequest, PlanReply, PlanRequest, ReadTaskFileRequest, SitePlanRequest, SiteStartRequest, StartReply,
    StartRequest, WatchReply, WatchRequest, operator_server::Operator,
};
use baton_wire::fault::to_status;
use futures::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::{
    admission::{readiness_task::RunbookReadinessChecker, validate_runbooks},
    agents::sessions::AgentSessionRegistry,
    api::{
        apply::{GroupDefinitionUpdate, check_lease_outlasts_election, rejected_before_write, try_definition},
        errors::{error_status, invalid_files, parse_name, status_of, status_of_read},
        group_commands::{
            ANYWAY_GUARD, parse_auto_command, predates_recovery_warning, primary_mismatch_warning, similar_name_warning,
        },
        members::resolve_transfer_target,
        notifications,
        streams::forward_file,
        views::{document, json, parse_run_and_task},
    },
    authorization::{
        AuthorizationTarget, OperatorApiCall,
        host_access::{self, HOST_GRANTS},
    },
    blocking,
    cluster::{backup, restore::DisasterRecoveryHandle},
    leases::{renewal::LeaseRenewalManager, requirements},
    monitoring::{config_drift::ConfigDriftChecker, sampler::HostStatusSampler},
    notifications::notifier::AlertNotifier,
    peers::{discovery::PeerAnnouncements, reachability::ReachabilityPoller},
    proposer::{RaftProposer, scoped_request_id},
    state::{definitions, replica::StateReplica},
    triggers::scheduler,
    views,
};

#[derive(Clone)]
pub struct OperatorApi {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub sessions: AgentSessionRegistry,
    pub reachability: ReachabilityPoller,
    pub sampler: HostStatusSampler,
    pub comparer: ConfigDriftChecker,
    pub readiness: RunbookReadinessChecker,
    pub lease_renewal: LeaseRenewalManager,
    pub greetings: PeerAnnouncements,
    pub notifier: AlertNotifier,
    /// The cluster's longest Raft election timeout. A primary lease must last longer than this.
    pub election_max: TimeSpan,
    pub home: DisasterRecoveryHandle,
}

type GrpcResult<T> = Result<Response<T>, Status>;

impl OperatorApi {
    /// Returns the calling operator, or an error if the role in the operator's certificate is below `required_role`.
    fn caller<T>(&self, request: &Request<T>, required_role: OperatorRole) -> Result<ChangeActor, Status> {
        let (actor, role) = require_operator(request)?;
        if role < required_role {
            return Err(error_status(
                "BTN-0305",
                format!(
                    "{actor} has the role {}, but this operation requires {}.",
                    role.as_str(),
                    required_role.as_str()
                ),
                &format!(
                    "Use a certificate with that role: \"baton ca operator NAME --role {role}\".",
                    role = required_role.as_str()
                ),
            ));
        }
        Ok(ChangeActor::Operator(actor.as_str().to_owned()))
    }

    /// Linearizable read barrier: on return, this node's state reflects every entry committed before the call.
    pub(super) async fn read_barrier(&self) -> Result<(), Status> {
        self.log.read_index().await.map_err(|error| status_of_read(error, self.log.status().members.len()))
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
                    "BTN-0110",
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
}

#[tonic::async_trait]
impl Operator for OperatorApi {
    async fn apply(&self, request: Request<ApplyRequest>) -> GrpcResult<ApplyReply> {
        let actor = self.caller(&request, OperatorApiCall::Define.required_role())?;
        let request = request.into_inner();
        self.read_barrier().await?;
        let files: Vec<DefinitionSource> =
            request.files.into_iter().map(|file| DefinitionSource { path: file.path, text: file.text }).collect();
        let state = self.state_for_apply();
        let stored = |name: &GroupName| state.groups.get(name).and_then(|group| definitions::group_of(group).ok());
        let groups = blocking::run_queued(|| definitions::read(&files, stored)).await;
        let groups = groups.map_err(|diagnostics| invalid_files(&diagnostics))?;
        let access = self.new_access(&actor, &files)?;
        let notifications = notifications::find_notifications_file(&files)?;
        if let Some(update) = &notifications {
            self.authorize(&actor, OperatorApiCall::DefineNotices, AuthorizationTarget::default())?;
            self.require_notifications_level(update).await?;
        }
        if groups.is_empty() && access.is_none() && notifications.is_none() {
            return Err(error_status(
                "BTN-0147",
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
        let needed = groups.iter().filter_map(|(group, definition)| {
            validate_runbooks::required_level(definition).or_else(|| {
                definitions::accepts_two_primaries(group).then_some(GatedClusterFeature::AcceptTwoPrimaries.level())
            })
        });
        let access_level = access.as_ref().map(|access| {
            if access.operators.values().any(|right| right.hosts.is_some()) {
                HOST_GRANTS
            } else {
                GatedClusterFeature::AccessRules.level()
            }
        });
        if let Some(level) = needed.chain(access_level).max() {
            self.proposer.require_level(level).await.map_err(status_of)?;
        }
        // Read the state again, because it may have changed while the checks above were awaited.
        let mut state = self.state_for_apply();
        let (count, mut changes, mut updates) = (groups.len(), Vec::new(), Vec::new());
        let author = ChangeAuthor { who: actor.clone(), when: self.proposer.now(), why: request.reason.clone() };
        let permissions = access.clone().map(Arc::new).or_else(|| self.access());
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
                let (change, revision) = try_definition(&mut state, &proposal)?;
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
        Ok(Response::new(ApplyReply { document: json(&ApplyResultView { changes, access, notices }) }))
    }

    async fn plan(&self, request: Request<PlanRequest>) -> GrpcResult<PlanReply> {
        let actor = self.caller(&request, OperatorApiCall::Plan.required_role())?;
        // A dry run that queries hosts needs its own permission, because the hosts run commands and queries with inputs
        // from the request.
        let may_query_hosts = self.caller(&request, OperatorApiCall::QueryHosts.required_role()).is_ok();
        let plan_request = request.into_inner();
        self.read_barrier().await?;
        let may_query_hosts = self.authorize_plan(&actor, &plan_request)? && may_query_hosts;
        Ok(Response::new(PlanReply { document: self.show_plan(&actor, &plan_request, may_query_hosts).await? }))
    }

    async fn start(&self, request: Request<StartRequest>) -> GrpcResult<StartReply> {
        let actor = self.caller(&request, OperatorApiCall::Start.required_role())?;
        let request = request.into_inner();
        Ok(Response::new(self.start_plan(actor, request).await?))
    }

    async fn plan_site(&self, request: Request<SitePlanRequest>) -> GrpcResult<Document> {
        let actor = self.caller(&request, OperatorApiCall::Plan.required_role())?;
        let is_operator = self.caller(&request, OperatorApiCall::QueryHosts.required_role()).is_ok();
        self.read_barrier().await?;
        let view = self.preview_site_move(&actor, request.get_ref(), is_operator).await?;
        Ok(Response::new(Document { json: blocking::run_queued(|| document(&view)).await? }))
    }

    async fn start_site(&self, request: Request<SiteStartRequest>) -> GrpcResult<Document> {
        let actor = self.caller(&request, OperatorApiCall::Start.required_role())?;
        self.read_barrier().await?;
        let id = self.start_site_move(&actor, request.get_ref()).await?;
        Ok(Response::new(Document { json: self.site_move(&actor, &id)? }))
    }

    async fn act(&self, request: Request<ActRequest>) -> GrpcResult<ActReply> {
        // Every command requires at least the role for controlling runs, so check that first. If the caller lacks it,
        // check again with this command's own required role, so that the error names the role that is really needed.
        let actor = self.caller(&request, OperatorApiCall::ControlRun.required_role());
        let actor = actor.or_else(|_| self.caller(&request, self.call_of(request.get_ref()).required_role()))?;
        // Wait for up-to-date state, because the required permission depends on the step that the command refers to.
        self.read_barrier().await?;
        let call = self.call_of(request.get_ref());
        self.caller(&request, call.required_role())?;
        self.authorize_act(&actor, call, request.get_ref())?;
        let request = request.into_inner();
        if request.run.starts_with(SiteMoveId::PREFIX) {
            return Ok(Response::new(ActReply { document: self.control_site_move(&actor, request).await? }));
        }
        if request.verb == "notify" {
            return Ok(Response::new(ActReply { document: self.test_channel(&request.guard).await? }));
        }
        if request.verb == "book" {
            return Ok(Response::new(ActReply { document: self.schedule_run(actor, request).await? }));
        }
        if request.verb == "revoke" {
            return Ok(Response::new(ActReply { document: self.revoke(actor, request).await? }));
        }
        let run = || parse_name::<RunId>(&request.run);
        let target = || -> Result<TaskSelector, Status> {
            let host = if request.host.is_empty() { None } else { Some(parse_name::<HostName>(&request.host)?) };
            let step = (!request.step.is_empty()).then(|| StepId(request.step.clone()));
            Ok(TaskSelector { step, host })
        };
        let command = match request.verb.as_str() {
            "retry" => LogCommand::RetryTasks { run: run()?, target: target()? },
            "skip" => LogCommand::SkipTasks { run: run()?, target: target()? },
            "pause" => LogCommand::PauseRun { run: run()?, before: target()?.step },
            "resume" => LogCommand::ResumeRun { run: run()? },
            "abort" => LogCommand::AbortRun { run: run()? },
            "override" => LogCommand::OverrideGuard { run: run()?, guard: request.guard.clone() },
            "confirm" | "approve" => self.confirm_command(&run()?, &request.step, request.verb == "approve")?,
            "auto" => LogCommand::SetAutomatic {
                group: parse_name(&request.group)?,
                word: parse_auto_command(&request.guard)?,
            },
            "lost" => {
                let (group, member) = (parse_name(&request.group)?, parse_name(&request.member)?);
                if request.guard != ANYWAY_GUARD {
                    self.check_declare_lost(&group, &member)?;
                }
                LogCommand::DeclareLost { group, member }
            }
            "primary" => {
                let (group, member) = (parse_name(&request.group)?, parse_name(&request.member)?);
                self.check_recovered(&actor, &request.reason, &group, request.guard == ANYWAY_GUARD).await?;
                if request.guard != ANYWAY_GUARD {
                    self.check_confirm_primary(&group, &member)?;
                }
                LogCommand::ConfirmPrimary { group, member }
            }
            "drill" => self.drill_command(&actor, &request).await?,
            "unbook" => LogCommand::Unbook { group: parse_name(&request.group)? },
            "remove" => LogCommand::RemoveGroup { group: parse_name(&request.group)? },
            other => {
                return Err(error_status(
                    "BTN-0149",
                    format!("unknown command {other:?}."),
                    "Valid commands: retry, skip, pause, resume, abort, confirm, approve, override, lost, primary, \
                     auto, remove, revoke, notify, book, unbook, drill.",
                ));
            }
        };
        if let LogCommand::ResumeRun { run } | LogCommand::PauseRun { run, before: Some(_) } = &command {
            self.admission().check_resume(run).map_err(|fault| to_status(&fault))?;
        }
        if let LogCommand::SkipTasks { run, target } = &command
            && self.log.with(|replica| skips_all_hosts(&replica.state, run, target))
        {
            self.proposer.require_level(GatedClusterFeature::SkipOneHost.level()).await.map_err(status_of)?;
        }
        let id = (!request.request_id.is_empty()).then_some(request.request_id.clone());
        self.proposer.propose(actor.clone(), &request.reason, id, command).await.map_err(status_of)?;
        // The command is already committed, so the request must succeed even if the run's status is too large to
        // return.
        let response =
            || match parse_name::<RunId>(&request.run).and_then(|id| self.truncated_run_view(&actor, &id, None)) {
                Ok(view) => json(&view),
                Err(_) => json(&self.group_command_response(&request)),
            };
        Ok(Response::new(ActReply { document: blocking::run_now(response) }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchReply, Status>> + Send>>;

    async fn watch(&self, request: Request<WatchRequest>) -> GrpcResult<Self::WatchStream> {
        let actor = self.caller(&request, OperatorApiCall::View.required_role())?;
        let id: RunId = parse_name(&request.into_inner().run)?;
        self.read_barrier().await?;
        self.authorize_run(&actor, OperatorApiCall::View, &id)?;
        if !self.log.with(|replica| replica.state.runs.contains_key(&id)) {
            return Err(self.run_not_found(&id));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let api = self.clone();
        tokio::spawn(async move { api.stream_run(&actor, &id, sender).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get(&self, request: Request<GetRequest>) -> GrpcResult<Document> {
        let call = match request.get_ref().kind.as_str() {
            "files" => OperatorApiCall::Files,
            "discovery" => OperatorApiCall::Discover,
            _ => OperatorApiCall::View,
        };
        let actor = self.caller(&request, call.required_role())?;
        let request = request.into_inner();
        self.read_barrier().await?;
        let json = match request.kind.as_str() {
            "run" => {
                let (run, updates) = parse_run_and_task(&request.name)?;
                self.authorize_run(&actor, OperatorApiCall::View, &run)?;
                blocking::run_queued(|| document(&self.truncated_run_view(&actor, &run, updates.as_ref())?)).await?
            }
            "group" => {
                let group = parse_name(&request.name)?;
                self.authorize(&actor, OperatorApiCall::View, AuthorizationTarget::group(&group))?;
                self.recovery().check_hosts().await;
                self.group(&group).await?
            }
            "files" => {
                let group = parse_name(&request.name)?;
                self.authorize(&actor, OperatorApiCall::Files, AuthorizationTarget::group(&group))?;
                self.group_files(&group).await?
            }
            "site-move" => self.site_move(&actor, &parse_name(&request.name)?)?,
            "status" => self.status(&self.visible_groups(&actor)).await?,
            "audit" => {
                self.authorize(&actor, OperatorApiCall::Audit, AuthorizationTarget::default())?;
                self.audit(&request.name).await?
            }
            "notices" => {
                self.authorize(&actor, OperatorApiCall::Notices, AuthorizationTarget::default())?;
                self.notices()?
            }
            "discovery" => {
                self.authorize(&actor, OperatorApiCall::Discover, AuthorizationTarget::default())?;
                document(&self.discover(&parse_name(&request.name)?).await)?
            }
            "quarter" => self.quarterly_report(&actor, &request.name).await?,
            other => {
                let known = "Valid kinds: run, site-move, group, discovery, files, status, audit, notices, quarter.";
                return Err(error_status("BTN-0149", format!("unknown document kind {other:?}."), known));
            }
        };
        Ok(Response::new(Document { json }))
    }

    async fn list(&self, request: Request<ListRequest>) -> GrpcResult<Document> {
        let actor = self.caller(&request, OperatorApiCall::View.required_role())?;
        let request = request.into_inner();
        self.read_barrier().await?;
        let json = match request.kind.as_str() {
            "runs" => {
                let group: Option<GroupName> =
                    if request.group.is_empty() { None } else { Some(parse_name(&request.group)?) };
                if let Some(group) = &group {
                    self.authorize(&actor, OperatorApiCall::View, AuthorizationTarget::group(group))?;
                    self.with_group(group, |_| Ok(()))?;
                }
                self.runs(group.as_ref(), &self.visible_groups(&actor))?
            }
            "site-moves" => self.site_moves(&actor)?,
            "hosts" => self.hosts(&self.visible_groups(&actor)).await?,
            "members" => json(&self.cluster_view().await),
            other => {
                return Err(error_status(
                    "BTN-0149",
                    format!("unknown list kind {other:?}."),
                    "Valid kinds: runs, site-moves, hosts, members.",
                ));
            }
        };
        Ok(Response::new(Document { json }))
    }

    type ReadTaskFileStream = Pin<Box<dyn Stream<Item = Result<FileChunk, Status>> + Send>>;

    async fn read_task_file(&self, request: Request<ReadTaskFileRequest>) -> GrpcResult<Self::ReadTaskFileStream> {
        let actor = self.caller(&request, OperatorApiCall::View.required_role())?;
        let request = request.into_inner();
        self.read_barrier().await?;
        self.authorize_run(&actor, OperatorApiCall::View, &parse_name(&request.run)?)?;
        let host: HostName = parse_name(&request.host)?;
        let parts = self.task_file(&host, request).map_err(|fault| to_status(&fault))?;
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        tokio::spawn(forward_file(parts, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> GrpcResult<Document> {
        let actor = self.caller(&request, OperatorApiCall::Cluster.required_role())?;
        // Only a leader enforces the per-operator permissions in the access file, because only a leader is sure to have
        // the latest version. An admin who repairs a cluster without a leader therefore cannot be locked out by that
        // file.
        if self.log.leadership().borrow().ready {
            self.authorize(&actor, OperatorApiCall::Cluster, AuthorizationTarget::default())?;
        }
        let request = request.into_inner();
        match request.verb.as_str() {
            "transfer" => {
                // Confirm leadership first, because a follower's list of cluster members may be stale.
                self.read_barrier().await?;
                let to = resolve_transfer_target(&self.log.status().members, &request.to)?;
                self.log.transfer_leadership(to).await.map_err(|error| match error {
                    // Do not return the gRPC status `unavailable`, because the CLI would retry the request.
                    baton_log::RaftLogError::IneligibleLeader(reason) => error_status(
                        "BTN-0150",
                        format!("cannot transfer leadership: {reason}."),
                        "Run \"baton cluster members\" to see which coordinators are up.",
                    ),
                    error => Status::unavailable(format!("leadership transfer failed: {error}")),
                })?;
                Ok(Response::new(Document { json: json(&self.cluster_view().await) }))
            }
            "status" => Ok(Response::new(Document { json: json(&self.cluster_view().await) })),
            "force-quorum" => Ok(Response::new(Document { json: json(&self.force_quorum(actor, request).await?) })),
            "recover" => Ok(Response::new(Document { json: json(&self.recover(actor, request).await?) })),
            "add" | "replace" | "remove" => {
                Ok(Response::new(Document { json: json(&self.change_members(actor, request).await?) }))
            }
            other => {
                let known = "Valid commands: transfer, status, add, replace, remove, force-quorum, recover.";
                Err(error_status("BTN-0149", format!("unknown cluster command {other:?}."), known))
            }
        }
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<FileChunk, Status>> + Send>>;

    async fn backup(&self, request: Request<BackupRequest>) -> GrpcResult<Self::BackupStream> {
        let actor = self.caller(&request, OperatorApiCall::Backup.required_role())?;
        self.read_barrier().await?;
        self.authorize(&actor, OperatorApiCall::Backup, AuthorizationTarget::default())?;
        let (state, trail) = self.log.with(|replica| (replica.state.clone(), replica.audit.clone()));
        let now = self.proposer.now();
        let file =
            blocking::run_queued(|| backup::create(self.log.cluster(), self.log.ids(), &state, &trail, now)).await;
        Ok(Response::new(Box::pin(tokio_stream::iter(backup::into_chunks(file)))))
    }
}
