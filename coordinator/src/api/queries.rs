//! Parses the requests that name their operation in a string. The permission and the handler both match on the result,
//! so neither can omit an operation.

use baton_model::ids::{GroupName, HostName, RunId, SiteMoveId, StepId};
use baton_planner::discovery::DiscoveryQuery;
use baton_proto::v1::{ClusterRequest, GetRequest, ListRequest};
use tonic::Status;

use super::{
    discovery::parse_host_and_query,
    errors::{error_status, parse_name},
    run_views::parse_run_and_task,
};

pub(super) enum DocumentQuery {
    /// A run, and optionally the task whose output is wanted in full.
    Run(RunId, Option<(StepId, HostName)>),
    SiteMove(SiteMoveId),
    Group(GroupName),
    Files(GroupName),
    /// A host, and optionally a query of its database server.
    Discovery(HostName, Option<DiscoveryQuery>),
    Status,
    Audit,
    Notices,
    Quarter,
}

impl DocumentQuery {
    pub fn parse(GetRequest { kind, name, .. }: &GetRequest) -> Result<Self, Status> {
        Ok(match kind.as_str() {
            "run" => parse_run_and_task(name).map(|(run, task)| Self::Run(run, task))?,
            "site-move" => Self::SiteMove(parse_name(name)?),
            "group" => Self::Group(parse_name(name)?),
            "files" => Self::Files(parse_name(name)?),
            "discovery" => parse_host_and_query(name).map(|(host, query)| Self::Discovery(host, query))?,
            "status" => Self::Status,
            "audit" => Self::Audit,
            "notices" => Self::Notices,
            "quarter" => Self::Quarter,
            other => {
                let known = "Valid kinds: run, site-move, group, discovery, files, status, audit, notices, quarter.";
                return Err(error_status(btn::UNKNOWN_REQUEST, format!("unknown document kind {other:?}."), known));
            }
        })
    }
}

pub(super) enum ListQuery {
    Runs(Option<GroupName>),
    SiteMoves,
    Hosts,
    Members,
}

impl ListQuery {
    pub fn parse(ListRequest { kind, group }: &ListRequest) -> Result<Self, Status> {
        Ok(match kind.as_str() {
            "runs" => Self::Runs((!group.is_empty()).then(|| parse_name(group)).transpose()?),
            "site-moves" => Self::SiteMoves,
            "hosts" => Self::Hosts,
            "members" => Self::Members,
            other => {
                let known = "Valid kinds: runs, site-moves, hosts, members.";
                return Err(error_status(btn::UNKNOWN_REQUEST, format!("unknown list kind {other:?}."), known));
            }
        })
    }
}

pub(super) enum ClusterVerb {
    Status,
    Transfer,
    ChangeMembers,
    ForceQuorum,
    Recover,
}

impl ClusterVerb {
    pub fn parse(request: &ClusterRequest) -> Result<Self, Status> {
        Ok(match request.verb.as_str() {
            "status" => Self::Status,
            "transfer" => Self::Transfer,
            "add" | "replace" | "remove" => Self::ChangeMembers,
            "force-quorum" => Self::ForceQuorum,
            "recover" => Self::Recover,
            other => {
                let known = "Valid commands: transfer, status, add, replace, remove, force-quorum, recover.";
                return Err(error_status(btn::UNKNOWN_REQUEST, format!("unknown cluster command {other:?}."), known));
            }
        })
    }
}
