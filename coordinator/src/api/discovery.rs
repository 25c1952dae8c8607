//! Asks a host's agent what runs on the host, for `baton init`. The result is not stored.

use std::time::Duration;

use baton_model::{
    discovery::{DISCOVER_CHECK, DiscoveryResponse},
    ids::HostName,
    outcome::Fault,
};
use serde_json::json;

use super::operator::OperatorApi;

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);

impl OperatorApi {
    pub(super) async fn discover(&self, host: &HostName) -> DiscoveryResponse {
        let response = self.sessions.sample(host, DISCOVER_CHECK, &json!({}), DISCOVERY_TIMEOUT).await;
        let parsed = response.and_then(|data| {
            serde_json::from_value(data).map_err(|error| {
                let message = format!("cannot parse the response of host {host} to {DISCOVER_CHECK}: {error}.");
                Fault::new(btn::INVALID_DISCOVERY, message, "Install the same version on agents and coordinators.")
            })
        });
        parsed.map_or_else(DiscoveryResponse::Error, DiscoveryResponse::Found)
    }
}
