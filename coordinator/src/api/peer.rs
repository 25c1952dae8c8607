//! Requests of the other coordinators outside of the log.

use std::sync::Arc;

use baton_engine::level::Level;
use baton_model::time::{Moment, Span};
use baton_planner::bind::ENDPOINTS_MAX;
use baton_platform::{clock::Clock, identity::require_coordinator, tls::ReloadableTls};
use baton_proto::v1::{
    Greeting, ReachedReply, ReachedRequest, ReadAuditTrailReply, ReadAuditTrailRequest, TryChannelReply,
    TryChannelRequest, TryConnectionsReply, TryConnectionsRequest, coordinators_server::Coordinators,
};
use baton_wire::fault::to_status;
use tonic::{Request, Response, Status};

use crate::{
    api::documents::json,
    aside,
    audit::backfill,
    greetings::{Greetings, Introduction},
    notices::Courier,
    probes::{self, Probes},
    sessions::Sessions,
};

pub struct PeerApi {
    pub sessions: Sessions,
    pub clock: Arc<dyn Clock>,
    pub probes: Probes,
    pub tls: Arc<ReloadableTls>,
    pub itself: Introduction,
    pub greetings: Greetings,
    pub courier: Courier,
}

/// The end of a certificate, as agents and coordinators report it. `None` if they do not.
pub fn certificate_end(unix_s: u64) -> Option<Moment> {
    (unix_s > 0).then(|| Moment(unix_s.saturating_mul(1000)))
}

#[tonic::async_trait]
impl Coordinators for PeerApi {
    async fn reached(&self, request: Request<ReachedRequest>) -> Result<Response<ReachedReply>, Status> {
        require_coordinator(&request)?;
        let (state_index, state_digest) =
            self.itself.log.with(|replica| (replica.state.index, replica.state.audit.digest.to_string()));
        let (hosts, seen) = if request.get_ref().clock_only {
            Default::default()
        } else {
            (self.sessions.hosts(), self.sessions.seen())
        };
        Ok(Response::new(ReachedReply {
            hosts: hosts.iter().map(ToString::to_string).collect(),
            state_index,
            state_digest,
            now_unix_ms: self.clock.now_unix_ms(),
            seen: (seen.iter())
                .map(|(host, seen)| (host.to_string(), baton_wire::assignment::seen(seen).into()))
                .collect(),
            settled: self.sessions.is_settled(),
            level: Level::OURS.0,
            certificate_ends_unix_s: self.tls.certificate_ends_unix_s(),
            authorities: self.tls.material().authorities().to_vec(),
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
        let seen = self.probes.try_all(request.endpoints, Span(request.timeout_ms)).await;
        let tried = seen.into_iter().map(probes::to_wire).collect();
        Ok(Response::new(TryConnectionsReply { tried }))
    }

    async fn greet(&self, request: Request<Greeting>) -> Result<Response<Greeting>, Status> {
        let name = require_coordinator(&request)?;
        let said = request.into_inner();
        if said.cluster != self.itself.cluster {
            let text = format!("this is a coordinator of {:?}, and not of {:?}", self.itself.cluster, said.cluster);
            return Err(Status::failed_precondition(text));
        }
        self.greetings.note(name.as_str(), said);
        Ok(Response::new(self.itself.greeting()))
    }

    async fn read_audit_trail(
        &self,
        request: Request<ReadAuditTrailRequest>,
    ) -> Result<Response<ReadAuditTrailReply>, Status> {
        require_coordinator(&request)?;
        let (from, trail) = (request.into_inner().from, self.itself.log.with(|replica| replica.audit.clone()));
        let part =
            aside::in_turn(|| trail.read(from, backfill::REPLY_BYTES_MAX)).await.map_err(|fault| to_status(&fault))?;
        Ok(Response::new(ReadAuditTrailReply { lines: part.lines, next: part.next }))
    }

    async fn try_channel(&self, request: Request<TryChannelRequest>) -> Result<Response<TryChannelReply>, Status> {
        require_coordinator(&request)?;
        let TryChannelRequest { notices, channel } = request.into_inner();
        let tried = self.courier.try_channel(&notices, &channel, &self.itself.node.name).await;
        let fault = tried.err().as_ref().map(json).unwrap_or_default();
        Ok(Response::new(TryChannelReply { fault }))
    }
}
