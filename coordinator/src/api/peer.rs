//! The gRPC service for non-Raft requests between coordinators.

use std::sync::Arc;

use baton_engine::level::FeatureLevel;
use baton_model::{ids::SiteName, time::TimeSpan};
use baton_planner::bind::ENDPOINTS_MAX;
use baton_platform::{clock::Clock, identity::require_coordinator, tls::ReloadableTlsIdentity};
use baton_proto::v1::{
    Greeting, ReachedReply, ReachedRequest, ReadAuditTrailReply, ReadAuditTrailRequest, TryChannelReply,
    TryChannelRequest, TryConnectionsReply, TryConnectionsRequest, coordinators_server::Coordinators,
};
use baton_wire::fault::to_status;
use tonic::{Request, Response, Status};

use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    api::views::json,
    blocking,
    notifications::delivery::NotificationSender,
    peers::{
        audit_backfill,
        discovery::{CoordinatorAddressAnnouncer, PeerAnnouncements},
        raft_connections::RaftConnectionMonitor,
        tcp_probe::{self, TcpProber},
    },
};

pub struct PeerApi {
    pub sessions: AgentSessionRegistry,
    pub clock: Arc<dyn Clock>,
    pub probes: TcpProber,
    pub raft_connections: RaftConnectionMonitor,
    pub site: Option<SiteName>,
    pub tls: Arc<ReloadableTlsIdentity>,
    pub local: CoordinatorAddressAnnouncer,
    pub greetings: PeerAnnouncements,
    pub notification_sender: NotificationSender,
}

#[async_trait::async_trait]
impl Coordinators for PeerApi {
    async fn reached(&self, request: Request<ReachedRequest>) -> Result<Response<ReachedReply>, Status> {
        require_coordinator(&request)?;
        let (state_index, state_digest) =
            self.local.log.with(|replica| (replica.state.index, replica.state.audit.digest.to_string()));
        let (hosts, seen) = if request.get_ref().clock_only {
            Default::default()
        } else {
            (silence::reachable_hosts(&self.local.log, &self.sessions), self.sessions.observations())
        };
        Ok(Response::new(ReachedReply {
            hosts: hosts.iter().map(ToString::to_string).collect(),
            state_index,
            state_digest,
            log_write_pending_ms: u64::try_from(self.local.log.write_pending_for().as_millis()).unwrap_or(u64::MAX),
            site: self.site.as_ref().map(ToString::to_string).unwrap_or_default(),
            now_unix_ms: self.clock.now_unix_ms(),
            seen: (seen.iter())
                .map(|(host, seen)| (host.to_string(), baton_wire::assignment::encode_component_reports(seen).into()))
                .collect(),
            settled: self.sessions.is_warmed_up(),
            level: FeatureLevel::SUPPORTED.0,
            certificate_ends_unix_s: self.tls.certificate_ends_unix_s(),
            identity_error: self.tls.reload_error().as_deref().cloned().unwrap_or_default(),
            authorities: self.tls.material().authorities().to_vec(),
            unreachable_voters: self.raft_connections.unreachable_voters(),
        }))
    }

    async fn try_connections(
        &self,
        request: Request<TryConnectionsRequest>,
    ) -> Result<Response<TryConnectionsReply>, Status> {
        require_coordinator(&request)?;
        let request = request.into_inner();
        if request.endpoints.len() > ENDPOINTS_MAX {
            return Err(Status::invalid_argument(format!("at most {ENDPOINTS_MAX} endpoints can be tried at once")));
        }
        let seen = self.probes.probe_all(request.endpoints, TimeSpan(request.timeout_ms)).await;
        let tried = seen.into_iter().map(tcp_probe::to_wire).collect();
        Ok(Response::new(TryConnectionsReply { tried }))
    }

    async fn greet(&self, request: Request<Greeting>) -> Result<Response<Greeting>, Status> {
        let name = require_coordinator(&request)?;
        let announcement = request.into_inner();
        if announcement.cluster != self.local.cluster {
            let text = format!(
                "cluster name mismatch: this coordinator belongs to {:?}, not {:?}",
                self.local.cluster, announcement.cluster
            );
            return Err(Status::failed_precondition(text));
        }
        self.greetings.record(name.as_str(), announcement);
        Ok(Response::new(self.local.announcement()))
    }

    async fn read_audit_trail(
        &self,
        request: Request<ReadAuditTrailRequest>,
    ) -> Result<Response<ReadAuditTrailReply>, Status> {
        require_coordinator(&request)?;
        let (from, trail) = (request.into_inner().from, self.local.log.with(|replica| replica.audit.clone()));
        let part = blocking::run_queued(|| trail.read(from, audit_backfill::REPLY_BYTES_MAX))
            .await
            .map_err(|fault| to_status(&fault))?;
        Ok(Response::new(ReadAuditTrailReply { lines: part.lines, next: part.next }))
    }

    async fn try_channel(&self, request: Request<TryChannelRequest>) -> Result<Response<TryChannelReply>, Status> {
        require_coordinator(&request)?;
        let TryChannelRequest { notices, channel } = request.into_inner();
        let tried = self.notification_sender.test_channel(&notices, &channel, &self.local.node.name).await;
        let fault = tried.err().as_ref().map(json).unwrap_or_default();
        Ok(Response::new(TryChannelReply { fault }))
    }
}
