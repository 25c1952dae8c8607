//! Makes the coordinators try TCP connections to a service's endpoints.

use baton_engine::connection_check::{ConnectionOutcome, CoordinatorConnectivityReport};
use baton_model::time::TimeSpan;
use baton_proto::v1::{TryConnectionsRequest, coordinators_client::CoordinatorsClient};
use futures::future::join_all;

use super::{PEER_TIMEOUT, ReachabilityPoller};
use crate::peers::tcp_probe::{self, MAX_PROBE_TIMEOUT};

impl ReachabilityPoller {
    /// Makes every coordinator, including this one, try to connect to the endpoints. Coordinators that do not respond
    /// are omitted from the result.
    pub async fn check_connections(
        &self,
        endpoints: &[String],
        timeout: TimeSpan,
    ) -> (Vec<CoordinatorConnectivityReport>, usize) {
        let endpoint_count = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
        // Compute the worst-case duration. Endpoints are tried in batches, and each may use the full timeout for its
        // DNS lookup and again for connecting.
        let request_timeout =
            PEER_TIMEOUT + timeout.to_std().min(MAX_PROBE_TIMEOUT) * (endpoint_count.div_ceil(8).max(1) + 1);
        let others = self.peer_clients();
        let requests = others.iter().filter(|peer| peer.is_voter).map(|peer| async move {
            let mut client = CoordinatorsClient::new(peer.channel());
            let message = TryConnectionsRequest { endpoints: endpoints.to_vec(), timeout_ms: timeout.as_millis() };
            let mut request = tonic::Request::new(message);
            request.set_timeout(request_timeout);
            match tokio::time::timeout(request_timeout, client.try_connections(request)).await {
                Ok(Ok(reply)) if peer.has_expected_identity() => {
                    let observations =
                        reply.into_inner().tried.into_iter().take(endpoints.len()).map(tcp_probe::from_wire);
                    Some(CoordinatorConnectivityReport {
                        coordinator: peer.name.clone(),
                        endpoints: observations.collect(),
                    })
                }
                Ok(Err(status)) => {
                    tracing::debug!(coordinator = peer.name, %status, "peer connection check failed");
                    None
                }
                Ok(Ok(_)) | Err(_) => None,
            }
        });
        let own = self.probes.probe_all(endpoints.to_vec(), timeout);
        let (own, others) = futures::join!(own, join_all(requests));
        let own = CoordinatorConnectivityReport { coordinator: self.local_name.clone(), endpoints: own };
        let mut checks: Vec<CoordinatorConnectivityReport> = others.into_iter().flatten().chain([own]).collect();
        checks.sort_by(|a, b| a.coordinator.cmp(&b.coordinator));
        (checks, self.voters())
    }

    /// Whether this coordinator can connect to all of these endpoints.
    pub async fn can_connect(&self, endpoints: Vec<String>, timeout: TimeSpan) -> bool {
        self.probes.probe_all(endpoints, timeout).await.iter().all(|tried| tried.connection == ConnectionOutcome::Made)
    }
}
