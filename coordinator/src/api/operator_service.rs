//! The operator gRPC service. Every call passes [`OperatorGate`], which also makes reads linearizable and redirects a
//! follower's clients to the leader.

use std::pin::Pin;

use baton_model::{
    author::ChangeActor,
    ids::{HostName, RunId},
};
use baton_proto::v1::{
    ActReply, ActRequest, ApplyReply, ApplyRequest, BackupRequest, ClusterRequest, Document, FileChunk, GetRequest,
    ListRequest, PlanReply, PlanRequest, ReadTaskFileRequest, SitePlanRequest, SiteStartRequest, StartReply,
    StartRequest, WatchReply, WatchRequest, operator_server::Operator,
};
use baton_wire::fault::to_status;
use bytes::Bytes;
use futures::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{
    errors::parse_name,
    gate::{Caller, OperatorGate, StateFreshness},
    masking::{MaskScope, ResponseMasker, mask_error},
    operator::OperatorApi,
    queries::{ClusterVerb, DocumentQuery, ListQuery},
    streams::forward_file,
    views::{document, json},
};
use crate::{authorization::OperatorApiCall, blocking, cluster::backup};

type GrpcResult<T> = Result<Response<T>, Status>;
type GrpcStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

pub struct OperatorService {
    gate: OperatorGate,
    masker: ResponseMasker,
}

impl OperatorService {
    pub fn new(api: OperatorApi) -> Self {
        Self { gate: OperatorGate::new(api), masker: ResponseMasker::default() }
    }
}

#[async_trait::async_trait]
impl Operator for OperatorService {
    type WatchStream = GrpcStream<WatchReply>;
    type ReadTaskFileStream = GrpcStream<FileChunk>;
    type BackupStream = GrpcStream<FileChunk>;

    async fn apply(&self, request: Request<ApplyRequest>) -> GrpcResult<ApplyReply> {
        let (api, caller, request) = self.gate.admit(request).await?;
        Ok(Response::new(ApplyReply { document: json(&api.apply(caller.actor, request).await?) }))
    }

    async fn plan(&self, request: Request<PlanRequest>) -> GrpcResult<PlanReply> {
        let (api, caller, request) = self.gate.admit(request).await?;
        // A dry run that queries hosts needs its own permission, because the hosts run commands and queries with inputs
        // from the request.
        let may_query_hosts =
            caller.has_role_for(OperatorApiCall::QueryHosts) && api.may_query_hosts(&caller.actor, &request);
        let plan = api.show_plan(&caller.actor, &request, may_query_hosts).await;
        let document = self.masker.mask(api, &caller, &MaskScope::of_plan(Some(&request)), plan).await?;
        Ok(Response::new(PlanReply { document }))
    }

    async fn start(&self, request: Request<StartRequest>) -> GrpcResult<StartReply> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let scope = MaskScope::of_plan(request.plan.as_ref());
        match api.start_plan(caller.actor.clone(), request).await {
            Ok(started) => Ok(Response::new(started)),
            Err(error) => Err(mask_error(&self.masker.mask_for(api, &caller, &scope).await, error)),
        }
    }

    async fn plan_site(&self, request: Request<SitePlanRequest>) -> GrpcResult<Document> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let is_operator = caller.has_role_for(OperatorApiCall::QueryHosts);
        let plan = match api.preview_site_move(&caller.actor, &request, is_operator).await {
            Ok(view) => blocking::run_queued(|| document(&view)).await,
            Err(error) => Err(error),
        };
        Ok(Response::new(Document {
            json: self.masker.mask(api, &caller, &MaskScope::of_site(Some(&request)), plan).await?,
        }))
    }

    async fn start_site(&self, request: Request<SiteStartRequest>) -> GrpcResult<Document> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let actor = &caller.actor;
        let started = match request.plan.as_ref().filter(|plan| plan.at_unix_ms != 0) {
            Some(plan) => api.schedule_site_move(actor, plan, &request).await,
            None => api.start_site_move(actor, &request).await.and_then(|id| api.site_move(actor, &id)),
        };
        let scope = MaskScope::of_site(request.plan.as_ref());
        Ok(Response::new(Document { json: self.masker.mask(api, &caller, &scope, started).await? }))
    }

    async fn act(&self, request: Request<ActRequest>) -> GrpcResult<ActReply> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let scope = MaskScope::of_command(&request);
        let response = api.act(caller.actor.clone(), request).await;
        Ok(Response::new(ActReply { document: self.masker.mask(api, &caller, &scope, response).await? }))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> GrpcResult<Self::WatchStream> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let id: RunId = parse_name(&request.run)?;
        if !api.log.with(|replica| replica.state.runs.contains_key(&id)) {
            return Err(api.run_not_found(&id));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let masker = self.masker.clone();
        let api = api.clone();
        tokio::spawn(async move { api.stream_run(&caller, &id, &masker, sender).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get(&self, request: Request<GetRequest>) -> GrpcResult<Document> {
        let (api, caller, request, freshness) = self.gate.admit_get(request).await?;
        let query = DocumentQuery::parse(&request)?;
        let scope = match &query {
            // Masking would break the hash chain of the audit trail, which holds no files, inputs or output.
            DocumentQuery::Audit => None,
            DocumentQuery::Run(RunId { group, .. }, _) | DocumentQuery::Group(group) => {
                Some(MaskScope::of_group(group))
            }
            _ => Some(MaskScope::default()),
        };
        let response = get_document(api, &caller.actor, query, &request.name, freshness).await;
        let json = match scope {
            Some(scope) => self.masker.mask(api, &caller, &scope, response).await?,
            None => response?,
        };
        Ok(Response::new(Document { json }))
    }

    async fn list(&self, request: Request<ListRequest>) -> GrpcResult<Document> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let actor = &caller.actor;
        let list = match ListQuery::parse(&request)? {
            ListQuery::Runs(group) => {
                group.iter().try_for_each(|group| api.with_group(group, |_| Ok(())))?;
                api.runs(group.as_ref(), &api.visible_groups(actor))
            }
            ListQuery::SiteMoves => api.site_moves(actor),
            ListQuery::Hosts => api.hosts(&api.visible_groups(actor)).await,
            ListQuery::Members => Ok(json(&api.cluster_view().await)),
        };
        Ok(Response::new(Document { json: self.masker.mask(api, &caller, &MaskScope::default(), list).await? }))
    }

    async fn read_task_file(&self, request: Request<ReadTaskFileRequest>) -> GrpcResult<Self::ReadTaskFileStream> {
        let (api, caller, request) = self.gate.admit(request).await?;
        let host: HostName = parse_name(&request.host)?;
        let run: RunId = parse_name(&request.run)?;
        let mask = self.masker.mask_for(api, &caller, &MaskScope::of_group(&run.group)).await;
        let parts = api.task_file(&host, request).map_err(|fault| to_status(&fault))?;
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        tokio::spawn(forward_file(parts, mask, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> GrpcResult<Document> {
        let (api, Caller { actor, .. }, request) = self.gate.admit(request).await?;
        let json = match ClusterVerb::parse(&request)? {
            ClusterVerb::Status => json(&api.cluster_view().await),
            ClusterVerb::Transfer => json(&api.transfer_leadership(&request.to).await?),
            ClusterVerb::ChangeMembers => json(&api.change_members(actor, request).await?),
            ClusterVerb::ForceQuorum => json(&api.force_quorum(actor, request).await?),
            ClusterVerb::Recover => json(&api.recover(actor, request).await?),
        };
        Ok(Response::new(Document { json }))
    }

    async fn backup(&self, request: Request<BackupRequest>) -> GrpcResult<Self::BackupStream> {
        let (api, ..) = self.gate.admit(request).await?;
        let (state, trail) = api.log.with(|replica| (replica.state.clone(), replica.audit.clone()));
        let now = api.proposer.now();
        let file = blocking::run_queued(|| backup::create(api.log.cluster(), api.log.ids(), &state, &trail, now)).await;
        Ok(Response::new(Box::pin(tokio_stream::iter(backup::into_chunks(file)))))
    }
}

async fn get_document(
    api: &OperatorApi,
    actor: &ChangeActor,
    query: DocumentQuery,
    name: &str,
    freshness: StateFreshness,
) -> Result<Bytes, Status> {
    match query {
        DocumentQuery::Run(run, task) => {
            blocking::run_queued(|| document(&api.truncated_run_view(actor, &run, task.as_ref())?)).await
        }
        DocumentQuery::Group(group) => api.group(&group, freshness).await.map_err(|error| freshness.mark(error)),
        DocumentQuery::Files(group) => api.group_files(&group).await,
        DocumentQuery::SiteMove(id) => api.site_move(actor, &id),
        DocumentQuery::Status => match freshness {
            StateFreshness::Current => api.status(&api.visible_groups(actor)).await,
            StateFreshness::Stale => api.stale_status(&api.visible_groups(actor)).await,
        },
        DocumentQuery::Audit => api.audit(name).await,
        DocumentQuery::Notices => api.notices(),
        DocumentQuery::Discovery(host, None) => document(&api.discover(&host).await),
        DocumentQuery::Discovery(host, Some(query)) => {
            api.audit_query(actor, &host, &query).await?;
            document(&api.query_server(&host, &query).await)
        }
        DocumentQuery::Quarter => api.quarterly_report(actor, name).await,
    }
}
