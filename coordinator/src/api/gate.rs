//! The only way from a gRPC request to the operator API.
//!
//! [`OperatorGate`] hands out the API only together with an authorized request, and accepts only a request that states
//! its permission. A call that skips authorization therefore does not compile.

use baton_model::{
    author::ChangeActor,
    ids::{GroupName, RunId},
    outcome::OUTPUT_FILE,
};
use baton_platform::identity::{OperatorRole, require_operator};
use baton_proto::v1::{
    ActRequest, ApplyRequest, BackupRequest, ClusterRequest, GetRequest, ListRequest, PlanRequest, ReadTaskFileRequest,
    SitePlanRequest, SiteStartRequest, StartRequest, WatchRequest,
};
use baton_wire::fault::mark_stale;
use tonic::{Request, Status};

use super::{
    errors::{error_status, parse_name},
    operator::OperatorApi,
    permissions::call_of_command,
    queries::{ClusterVerb, DocumentQuery, ListQuery},
};
use crate::authorization::{AuthorizationTarget, OperatorApiCall};

/// An operator, as identified by the connection's certificate.
pub(super) struct Caller {
    pub actor: ChangeActor,
    role: OperatorRole,
}

impl Caller {
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let (name, role) = require_operator(request)?;
        Ok(Self { actor: ChangeActor::Operator(name.as_str().to_owned()), role })
    }

    pub fn has_role_for(&self, call: OperatorApiCall) -> bool {
        self.role >= call.required_role()
    }

    pub fn require_role_for(&self, call: OperatorApiCall) -> Result<(), Status> {
        if self.has_role_for(call) {
            return Ok(());
        }
        let (Self { actor, role: held }, role) = (self, call.required_role());
        Err(error_status(
            btn::ROLE_DENIED,
            format!("{actor} has the role {held}, but this operation requires {role}."),
            &format!("Use a certificate with that role: \"baton ca operator NAME --role {role}\"."),
        ))
    }
}

/// What a request refers to, for the access file.
pub(super) enum RequestScope<'a> {
    /// The cluster as a whole.
    Cluster,
    /// The cluster as a whole, in a call that must work without a leader. Only a leader is sure to have the latest
    /// access file, so elsewhere the certificate alone authorizes it. That file cannot lock out the admin who repairs
    /// the cluster.
    ClusterWithoutLeader,
    /// Groups that only the handler can determine. It checks each, or omits those that the caller may not see.
    SeveralGroups,
    Group(GroupName),
    Run(RunId),
    Plan(&'a PlanRequest),
    Start(&'a StartRequest),
    Command(&'a ActRequest),
}

/// Whether the state from which a request is answered has passed a read barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StateFreshness {
    Current,
    /// The last known state of a coordinator without a quorum.
    Stale,
}

impl StateFreshness {
    /// Tells the client if an error is based on stale state.
    pub fn mark(self, error: Status) -> Status {
        match self {
            Self::Current => error,
            Self::Stale => mark_stale(error),
        }
    }
}

pub(super) trait OperatorRequest {
    fn permission(&self) -> Result<(OperatorApiCall, RequestScope<'_>), Status>;
}

pub(super) struct OperatorGate(OperatorApi);

impl OperatorGate {
    pub fn new(api: OperatorApi) -> Self {
        Self(api)
    }

    /// Checks the caller's role, waits until this node's state is current, and checks the access file.
    pub async fn admit<T: OperatorRequest>(&self, request: Request<T>) -> Result<(&OperatorApi, Caller, T), Status> {
        let (api, caller, request) = (&self.0, Caller::of(&request)?, request.into_inner());
        let (call, scope) = request.permission()?;
        caller.require_role_for(call)?;
        if !matches!(scope, RequestScope::ClusterWithoutLeader) {
            api.read_barrier().await?;
        } else if !api.log.leadership().borrow().ready {
            return Ok((api, caller, request));
        }
        self.check_access(&caller, call, scope)?;
        Ok((api, caller, request))
    }

    /// Like [`Self::admit`], but a request for the status that allows stale state is also admitted without a quorum.
    /// The last known access file then applies.
    pub async fn admit_get(
        &self,
        request: Request<GetRequest>,
    ) -> Result<(&OperatorApi, Caller, GetRequest, StateFreshness), Status> {
        let (api, caller, request) = (&self.0, Caller::of(&request)?, request.into_inner());
        let (call, scope) = request.permission()?;
        caller.require_role_for(call)?;
        let freshness = match DocumentQuery::parse(&request)? {
            DocumentQuery::Status | DocumentQuery::Group(_) if request.allow_stale => {
                api.read_barrier_or_stale().await?
            }
            _ => api.read_barrier().await.map(|()| StateFreshness::Current)?,
        };
        self.check_access(&caller, call, scope).map_err(|refusal| freshness.mark(refusal))?;
        Ok((api, caller, request, freshness))
    }

    fn check_access(&self, caller: &Caller, call: OperatorApiCall, scope: RequestScope<'_>) -> Result<(), Status> {
        let (api, actor) = (&self.0, &caller.actor);
        api.authorize(actor, call, AuthorizationTarget::default())?;
        match scope {
            RequestScope::Cluster | RequestScope::ClusterWithoutLeader | RequestScope::SeveralGroups => {}
            RequestScope::Group(group) => api.authorize(actor, call, AuthorizationTarget::group(&group))?,
            RequestScope::Run(run) => api.authorize_run(actor, call, &run)?,
            RequestScope::Plan(plan) => api.authorize_plan(actor, plan)?,
            RequestScope::Start(StartRequest { plan, accepted_data_loss, .. }) => {
                if let Some(plan) = plan {
                    // The flag lets a step discard WAL, even if the plan shows no estimate that needs the group's name.
                    api.authorize_start(actor, plan, plan.accept_data_loss || !accepted_data_loss.is_empty())?;
                }
            }
            RequestScope::Command(command) => {
                // Skipping a step can require more than the verb alone does.
                let call = api.call_of(command);
                caller.require_role_for(call)?;
                api.authorize_act(actor, call, command)?;
            }
        }
        Ok(())
    }
}

/// States the permission of each request type.
macro_rules! permissions {
    ($($request:ty => |$this:pat_param| $permission:expr,)*) => {$(
        impl OperatorRequest for $request {
            fn permission(&self) -> Result<(OperatorApiCall, RequestScope<'_>), Status> {
                let $this = self;
                Ok($permission)
            }
        }
    )*};
}

permissions! {
    ApplyRequest => |_| (OperatorApiCall::Define, RequestScope::SeveralGroups),
    PlanRequest => |request| (OperatorApiCall::Plan, RequestScope::Plan(request)),
    StartRequest => |request| (OperatorApiCall::Start, RequestScope::Start(request)),
    SitePlanRequest => |_| (OperatorApiCall::Plan, RequestScope::SeveralGroups),
    SiteStartRequest => |_| (OperatorApiCall::Start, RequestScope::SeveralGroups),
    ActRequest => |request| (call_of_command(request.into()), RequestScope::Command(request)),
    WatchRequest => |request| (OperatorApiCall::View, RequestScope::Run(parse_name(&request.run)?)),
    ReadTaskFileRequest => |request| {
        let call = if request.name == OUTPUT_FILE { OperatorApiCall::View } else { OperatorApiCall::ReadData };
        (call, RequestScope::Run(parse_name(&request.run)?))
    },
    BackupRequest => |_| (OperatorApiCall::Backup, RequestScope::Cluster),
    GetRequest => |request| match DocumentQuery::parse(request)? {
        DocumentQuery::Run(run, _) => (OperatorApiCall::View, RequestScope::Run(run)),
        DocumentQuery::Group(group) => (OperatorApiCall::View, RequestScope::Group(group)),
        DocumentQuery::Files(group) => (OperatorApiCall::Files, RequestScope::Group(group)),
        DocumentQuery::SiteMove(_) | DocumentQuery::Status | DocumentQuery::Quarter => {
            (OperatorApiCall::View, RequestScope::SeveralGroups)
        }
        DocumentQuery::Audit => (OperatorApiCall::Audit, RequestScope::Cluster),
        DocumentQuery::Notices => (OperatorApiCall::Notices, RequestScope::Cluster),
        DocumentQuery::Discovery(..) => (OperatorApiCall::Discover, RequestScope::Cluster),
    },
    ListRequest => |request| match ListQuery::parse(request)? {
        ListQuery::Runs(Some(group)) => (OperatorApiCall::View, RequestScope::Group(group)),
        ListQuery::Runs(None) | ListQuery::SiteMoves | ListQuery::Hosts => {
            (OperatorApiCall::View, RequestScope::SeveralGroups)
        }
        ListQuery::Members => (OperatorApiCall::Members, RequestScope::Cluster),
    },
    ClusterRequest => |request| match ClusterVerb::parse(request)? {
        ClusterVerb::Status | ClusterVerb::ForceQuorum => {
            (OperatorApiCall::Cluster, RequestScope::ClusterWithoutLeader)
        }
        ClusterVerb::Transfer | ClusterVerb::Recover | ClusterVerb::ChangeMembers => {
            (OperatorApiCall::Cluster, RequestScope::Cluster)
        }
    },
}
