//! The service for operators. Reads are linearizable, changes go through the proposer, and
//! followers name the leader.

use std::{pin::Pin, sync::Arc};

use baton_engine::{
    apply::leaves_out_all_hosts,
    command::{Command, Proposal, Source, Target},
    level::Level,
    state::{self, State},
};
use baton_log::Log;
use baton_model::{
    author::{Actor, Author},
    ids::{GroupName, HostName, RunId, StepId},
    outcome::Fault,
    time::Span,
    view::{AppliedChange, AppliedView, ClusterView},
};
use baton_platform::identity::{Role, require_operator};
use baton_proto::v1::{
    ActReply, ActRequest, ApplyReply, ApplyRequest, BackupRequest, ClusterRequest, Document, FileChunk, GetRequest,
    ListRequest, PlanReply, PlanRequest, ReadTaskFileRequest, StartReply, StartRequest, WatchReply, WatchRequest,
    operator_server::Operator,
};
use baton_wire::fault::to_status;
use futures::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::{
    anew::Home,
    api::{
        apply::{Wanted, attempt, outlives_a_leader, refused},
        documents::{document, json, run_and_task},
        host_access::{self, HOST_GRANTS},
        members::successor,
        notices,
        refusal::{bad, faulty, name, status_of, status_of_read},
        rights::{About, Call},
        streams::forward,
        word::{ANYWAY, alike, automatic_word, may_be_older, stays},
    },
    aside, backup, definitions, demands,
    greetings::Greetings,
    leader::{Comparer, LeaseRenewal, Notifier, Reachability, ReadinessCheck, Sampler},
    proposer::{Proposer, request_of},
    replica::Replica,
    sessions::Sessions,
    trial, views,
};

#[derive(Clone)]
pub struct OperatorApi {
    pub log: Log<Replica>,
    pub proposer: Proposer,
    pub sessions: Sessions,
    pub reachability: Reachability,
    pub sampler: Sampler,
    pub comparer: Comparer,
    pub readiness: ReadinessCheck,
    pub lease_renewal: LeaseRenewal,
    pub greetings: Greetings,
    pub notifier: Notifier,
    /// The longest election timeout of this cluster, which a lease must outlive.
    pub election_max: Span,
    pub home: Home,
}

type Reply<T> = Result<Response<T>, Status>;

impl OperatorApi {
    /// The caller, if the role in the certificate allows the call.
    fn caller<T>(&self, request: &Request<T>, least: Role) -> Result<Actor, Status> {
        let (who, role) = require_operator(request)?;
        if role < least {
            return Err(bad(
                "BTN-0305",
                format!("{who} is {}, and this takes {}.", role.as_str(), least.as_str()),
                &format!(
                    "Use a certificate with that role: \"baton ca operator NAME --role {role}\".",
                    role = least.as_str()
                ),
            ));
        }
        Ok(Actor::Operator(who.as_str().to_owned()))
    }

    /// When this returns, this node's state shows everything that was committed before the call.
    pub(super) async fn fresh(&self) -> Result<(), Status> {
        self.log.read_index().await.map_err(|error| status_of_read(error, self.log.status().members.len()))
    }

    /// Looks at a copy of the group outside of the log's lock, because files are read and plans made there.
    pub(super) fn with_group<T>(
        &self,
        name: &GroupName,
        read: impl FnOnce(&state::Group) -> Result<T, Fault>,
    ) -> Result<T, Status> {
        let group = self.log.with(|replica| {
            replica.state.groups.get(name).cloned().ok_or_else(|| {
                let known: Vec<&str> = replica.state.groups.keys().map(GroupName::as_str).collect();
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                // With an access file, not every operator may see all groups.
                let known = replica.state.access.is_none().then(|| format!(" (there is: {known})"));
                bad(
                    "BTN-0110",
                    format!("there is no group {name}{}.", known.unwrap_or_default()),
                    "Check the spelling; a new group is defined with \"baton apply FILE\".",
                )
            })
        })?;
        read(&group).map_err(|fault| to_status(&fault))
    }

    /// The state with which definitions are compared: every group without its runs, and the answers
    /// to earlier requests.
    fn stored(&self) -> State {
        self.log.with(|replica| {
            let (requests, removed) = (replica.state.requests.clone(), replica.state.removed.clone());
            State { requests, removed, ..replica.groups() }
        })
    }

    /// Asks the other coordinators too, because people look here for the one that does not answer.
    pub(super) async fn coordinators(&self) -> ClusterView {
        let (recovery, survey) = (self.recovery().status().await, self.reachability.survey().await);
        recovery.add_to(views::cluster::view(&self.log, &self.greetings, &survey, self.proposer.now()))
    }
}

#[tonic::async_trait]
impl Operator for OperatorApi {
    async fn apply(&self, request: Request<ApplyRequest>) -> Reply<ApplyReply> {
        let who = self.caller(&request, Call::Define.least())?;
        let request = request.into_inner();
        self.fresh().await?;
        let files: Vec<Source> =
            request.files.into_iter().map(|file| Source { path: file.path, text: file.text }).collect();
        let state = self.stored();
        let stored = |name: &GroupName| state.groups.get(name).and_then(|group| definitions::group_of(group).ok());
        let groups = aside::in_turn(|| definitions::read(&files, stored)).await;
        let groups = groups.map_err(|diagnostics| faulty(&diagnostics))?;
        let access = self.new_access(&who, &files)?;
        let told = notices::among(&files)?;
        if told.is_some() {
            self.allow(&who, Call::DefineNotices, About::default())?;
            self.take_notices().await?;
        }
        if groups.is_empty() && access.is_none() && told.is_none() {
            return Err(bad(
                "BTN-0147",
                "none of the files defines a group.",
                "Apply a group file; it brings its runbooks along.",
            ));
        }
        let mut warnings: Vec<Vec<String>> = Vec::new();
        for (group, definition) in &groups {
            self.allow(&who, Call::Define, About::group(&group.name))?;
            outlives_a_leader(group, self.election_max)?;
            let stored = state.groups.get(&group.name);
            let gaps = definitions::gaps(group, &definition.source, stored).map_err(|refused| faulty(&refused))?;
            let tried = aside::in_turn(|| trial::judge(group, definition, stored)).await;
            let tried = tried.map_err(|refused| faulty(&refused))?;
            warnings.push(gaps.iter().map(ToString::to_string).chain(tried).collect());
        }
        if let Some(fault) = definitions::crowded(&groups, &state) {
            return Err(to_status(&fault));
        }
        let needed = groups.iter().filter_map(|(group, definition)| {
            trial::level_of(definition).or_else(|| definitions::accepts_two_primaries(group).then_some(Level(3)))
        });
        let access_level = access.as_ref().map(|access| {
            if access.operators.values().any(|right| right.hosts.is_some()) { HOST_GRANTS } else { Level(5) }
        });
        if let Some(level) = needed.chain(access_level).max() {
            self.proposer.require(level).await.map_err(status_of)?;
        }
        // This comes after everything that was waited for, so that the state is up to date.
        let mut state = self.stored();
        let (count, mut changes, mut wanted) = (groups.len(), Vec::new(), Vec::new());
        let author = Author { who: who.clone(), when: self.proposer.now(), why: request.reason.clone() };
        let rights = access.clone().map(Arc::new).or_else(|| self.access());
        let tried = aside::in_turn(|| -> Result<(), Fault> {
            let check_hosts = |rights| host_access::check_apply(&state, rights, &who.to_string(), &groups);
            if let Some(fault) = rights.as_deref().and_then(check_hosts) {
                return Err(fault);
            }
            for (number, ((group, definition), mut warnings)) in groups.into_iter().zip(warnings).enumerate() {
                let runbooks = definition.runbooks.keys().cloned().collect();
                let definition = definitions::from_anywhere(definition, state.groups.get(&group.name));
                let as_before = demands::as_before(&state, &group);
                let stays = stays(&group, state.groups.get(&group.name));
                let command = Command::DefineGroup { group: group.name.clone(), definition, as_before };
                let id = (!request.request_id.is_empty()).then(|| format!("{}/{number}", request.request_id));
                let named = id.as_ref().map(|id| request_of(&who, id));
                let proposal = Proposal { author: author.clone(), request: named, command };
                let (change, revision) = attempt(&mut state, &proposal)?;
                wanted.push(Wanted { id, command: proposal.command });
                warnings.extend(alike(&group.name, &state).filter(|_| change == "created"));
                warnings.extend(may_be_older(&group.name, &state).filter(|_| change == "created"));
                warnings.extend(host_access::warning(&state, rights.as_deref(), &group.name));
                // A script that applies the same files every night did not ask for a change, so it
                // gets no such warning.
                warnings.extend(stays.filter(|_| change == "changed"));
                let change = change.to_owned();
                changes.push(AppliedChange { group: group.name, change, revision, runbooks, warnings });
            }
            Ok(())
        });
        tried.await.map_err(|fault| refused(fault, count))?;
        if !request.dry_run {
            self.define(&who, &request.reason, wanted, &mut changes).await?;
        }
        let access = self.define_access(author, &request.request_id, access, request.dry_run).await?;
        let notices = match told {
            Some(told) => {
                let id = (!request.dry_run).then_some(request.request_id.as_str());
                Some(self.apply_notices(&who, &request.reason, id, told).await?)
            }
            None => None,
        };
        Ok(Response::new(ApplyReply { document: json(&AppliedView { changes, access, notices }) }))
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Reply<PlanReply> {
        let who = self.caller(&request, Call::Plan.least())?;
        // For the observations, hosts run programs and queries with the inputs of the request.
        let asks = self.caller(&request, Call::Ask.least()).is_ok();
        let wish = request.into_inner();
        self.fresh().await?;
        let asks = self.allow_plan(&who, &wish)? && asks;
        Ok(Response::new(PlanReply { document: self.show_plan(&wish, asks).await? }))
    }

    async fn start(&self, request: Request<StartRequest>) -> Reply<StartReply> {
        let who = self.caller(&request, Call::Start.least())?;
        let request = request.into_inner();
        Ok(Response::new(self.start_plan(who, request).await?))
    }

    async fn act(&self, request: Request<ActRequest>) -> Reply<ActReply> {
        // Every command takes this role. Whoever has a lesser one is told which this command takes.
        let who = self.caller(&request, Call::Steer.least());
        let who = who.or_else(|_| self.caller(&request, self.call_of(request.get_ref()).least()))?;
        // The rights that a command needs depend on its target, and an outdated state might not have the step.
        self.fresh().await?;
        let call = self.call_of(request.get_ref());
        self.caller(&request, call.least())?;
        self.allow_act(&who, call, request.get_ref())?;
        let request = request.into_inner();
        if request.verb == "notify" {
            return Ok(Response::new(ActReply { document: self.try_channel(&request.guard).await? }));
        }
        if request.verb == "book" {
            return Ok(Response::new(ActReply { document: self.book(who, request).await? }));
        }
        if request.verb == "revoke" {
            return Ok(Response::new(ActReply { document: self.revoke(who, request).await? }));
        }
        let run = || name::<RunId>(&request.run);
        let target = || -> Result<Target, Status> {
            let host = if request.host.is_empty() { None } else { Some(name::<HostName>(&request.host)?) };
            let step = (!request.step.is_empty()).then(|| StepId(request.step.clone()));
            Ok(Target { step, host })
        };
        let command = match request.verb.as_str() {
            "retry" => Command::RetryTasks { run: run()?, target: target()? },
            "skip" => Command::SkipTasks { run: run()?, target: target()? },
            "resume" => Command::ResumeRun { run: run()? },
            "abort" => Command::AbortRun { run: run()? },
            "override" => Command::OverrideGuard { run: run()?, guard: request.guard.clone() },
            "confirm" | "approve" => self.confirmation(&run()?, &request.step, request.verb == "approve")?,
            "auto" => Command::SetAutomatic { group: name(&request.group)?, word: automatic_word(&request.guard)? },
            "lost" => {
                let (group, member) = (name(&request.group)?, name(&request.member)?);
                if request.guard != ANYWAY {
                    self.may_be_lost(&group, &member)?;
                }
                Command::DeclareLost { group, member }
            }
            "primary" => {
                let (group, member) = (name(&request.group)?, name(&request.member)?);
                self.check_recovered(&who, &request.reason, &group, request.guard == ANYWAY).await?;
                if request.guard != ANYWAY {
                    self.may_be_primary(&group, &member)?;
                }
                Command::ConfirmPrimary { group, member }
            }
            "drill" => self.drill(&who, &request).await?,
            "unbook" => Command::Unbook { group: name(&request.group)? },
            "remove" => Command::RemoveGroup { group: name(&request.group)? },
            other => {
                return Err(bad(
                    "BTN-0149",
                    format!("there is no verb {other:?}."),
                    "Verbs: retry, skip, resume, abort, confirm, approve, override, lost, primary, auto, remove, revoke, notify, book, unbook, drill.",
                ));
            }
        };
        if let Command::SkipTasks { run, target } = &command
            && self.log.with(|replica| leaves_out_all_hosts(&replica.state, run, target))
        {
            self.proposer.require(Level(2)).await.map_err(status_of)?;
        }
        let id = (!request.request_id.is_empty()).then_some(request.request_id.clone());
        self.proposer.propose(who.clone(), &request.reason, id, command).await.map_err(status_of)?;
        // The change is done, so the answer about the run must not fail because it is too long.
        let said = || match name::<RunId>(&request.run).and_then(|id| self.run_that_fits(&who, &id, None)) {
            Ok(view) => json(&view),
            Err(_) => json(&self.done(&request)),
        };
        Ok(Response::new(ActReply { document: aside::now(said) }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchReply, Status>> + Send>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Reply<Self::WatchStream> {
        let who = self.caller(&request, Call::See.least())?;
        let id: RunId = name(&request.into_inner().run)?;
        self.fresh().await?;
        self.allow_run(&who, Call::See, &id)?;
        if !self.log.with(|replica| replica.state.runs.contains_key(&id)) {
            return Err(self.no_run(&id));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let api = self.clone();
        tokio::spawn(async move { api.follow(&who, &id, sender).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get(&self, request: Request<GetRequest>) -> Reply<Document> {
        let who = self.caller(&request, Call::See.least())?;
        let request = request.into_inner();
        self.fresh().await?;
        let json = match request.kind.as_str() {
            "run" => {
                let (run, wanted) = run_and_task(&request.name)?;
                self.allow_run(&who, Call::See, &run)?;
                aside::in_turn(|| document(&self.run_that_fits(&who, &run, wanted.as_ref())?)).await?
            }
            "group" => {
                let group = name(&request.name)?;
                self.allow(&who, Call::See, About::group(&group))?;
                self.recovery().check_hosts().await;
                self.group(&group).await?
            }
            "status" => self.status(&self.sight(&who)).await?,
            "audit" => {
                self.allow(&who, Call::Audit, About::default())?;
                self.audit(&request.name).await?
            }
            "notices" => {
                self.allow(&who, Call::Notices, About::default())?;
                self.notices()?
            }
            "quarter" => self.quarter(&who, &request.name).await?,
            other => {
                let known = "run, group, status, audit, notices, quarter";
                return Err(bad("BTN-0149", format!("there is no document {other:?}."), known));
            }
        };
        Ok(Response::new(Document { json }))
    }

    async fn list(&self, request: Request<ListRequest>) -> Reply<Document> {
        let who = self.caller(&request, Call::See.least())?;
        let request = request.into_inner();
        self.fresh().await?;
        let json = match request.kind.as_str() {
            "runs" => {
                let group: Option<GroupName> =
                    if request.group.is_empty() { None } else { Some(name(&request.group)?) };
                if let Some(group) = &group {
                    self.allow(&who, Call::See, About::group(group))?;
                    self.with_group(group, |_| Ok(()))?;
                }
                self.runs(group.as_ref(), &self.sight(&who))?
            }
            "hosts" => self.hosts(&self.sight(&who)).await?,
            "members" => json(&self.coordinators().await),
            other => return Err(bad("BTN-0149", format!("there is no list {other:?}."), "runs, hosts, members")),
        };
        Ok(Response::new(Document { json }))
    }

    type ReadTaskFileStream = Pin<Box<dyn Stream<Item = Result<FileChunk, Status>> + Send>>;

    async fn read_task_file(&self, request: Request<ReadTaskFileRequest>) -> Reply<Self::ReadTaskFileStream> {
        let who = self.caller(&request, Call::See.least())?;
        let request = request.into_inner();
        self.fresh().await?;
        self.allow_run(&who, Call::See, &name(&request.run)?)?;
        let host: HostName = name(&request.host)?;
        let parts = self.task_file(&host, request).map_err(|fault| to_status(&fault))?;
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        tokio::spawn(forward(parts, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> Reply<Document> {
        let who = self.caller(&request, Call::Cluster.least())?;
        // A leader has the newest access file. Without a leader the file is ignored, so that it
        // cannot keep out an admin who repairs the cluster.
        if self.log.leadership().borrow().ready {
            self.allow(&who, Call::Cluster, About::default())?;
        }
        let request = request.into_inner();
        match request.verb.as_str() {
            "transfer" => {
                // A follower may have old members.
                self.fresh().await?;
                let to = successor(&self.log.status().members, &request.to)?;
                self.log.transfer_leadership(to).await.map_err(|error| match error {
                    // A command repeats what is unavailable.
                    baton_log::Error::Unfit(why) => bad(
                        "BTN-0150",
                        format!("{why}, and cannot lead."),
                        "\"baton cluster members\" shows who is up.",
                    ),
                    error => Status::unavailable(format!("leadership was not handed over: {error}")),
                })?;
                Ok(Response::new(Document { json: json(&self.coordinators().await) }))
            }
            "status" => Ok(Response::new(Document { json: json(&self.coordinators().await) })),
            "force-quorum" => Ok(Response::new(Document { json: json(&self.force_quorum(who, request).await?) })),
            "recover" => Ok(Response::new(Document { json: json(&self.recover(who, request).await?) })),
            "add" | "replace" | "remove" => {
                Ok(Response::new(Document { json: json(&self.change_members(who, request).await?) }))
            }
            other => {
                let known = "transfer, status, add, replace, remove, force-quorum, recover";
                Err(bad("BTN-0149", format!("there is no verb {other:?}."), known))
            }
        }
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<FileChunk, Status>> + Send>>;

    async fn backup(&self, request: Request<BackupRequest>) -> Reply<Self::BackupStream> {
        let who = self.caller(&request, Call::Backup.least())?;
        self.fresh().await?;
        self.allow(&who, Call::Backup, About::default())?;
        let (state, trail) = self.log.with(|replica| (replica.state.clone(), replica.audit.clone()));
        let now = self.proposer.now();
        let file = aside::in_turn(|| backup::of(self.log.cluster(), self.log.ids(), &state, &trail, now)).await;
        Ok(Response::new(Box::pin(tokio_stream::iter(backup::parts(file)))))
    }
}
