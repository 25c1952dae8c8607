//! Makes gRPC calls directly, for requests that the `baton` command cannot send. For example, a test may authenticate
//! with an agent's certificate, or call a service that is not meant for operators.

use std::{path::Path, sync::Arc, time::Instant};

use baton_lab::cluster::TestBatonCluster;
use baton_platform::{
    dial::TcpDialer,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use baton_proto::v1::{self as pb, operator_client::OperatorClient};
use baton_wire::fault::LeaderRedirect;
use tonic::{Response, Status, transport::Channel};

use crate::WAIT_TIMEOUT;

/// A channel to one coordinator, using the certificate in the `identity` directory.
pub fn channel(cluster: &TestBatonCluster, number: usize, identity: &Path) -> Channel {
    let tls = ReloadableTlsIdentity::load(identity).expect("an identity");
    let connector = MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default());
    connector.channel(&cluster.coordinator_address(number).into())
}

/// An operator service client for the leader, using the certificate in the `identity` directory.
pub fn operator(cluster: &TestBatonCluster, identity: &Path) -> OperatorClient<Channel> {
    OperatorClient::new(channel(cluster, cluster.leader().expect("a leader"), identity))
}

/// Makes an operator API call to the leader, and retries if the leader changes. Returns the reply or Baton's error.
/// Requires a multi-threaded runtime.
pub async fn call_leader<T>(
    cluster: &TestBatonCluster,
    identity: &Path,
    call: impl AsyncFn(OperatorClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let started = Instant::now();
    loop {
        let leader = tokio::task::block_in_place(|| cluster.wait_for_leader(WAIT_TIMEOUT)).expect("a leader");
        match call(OperatorClient::new(channel(cluster, leader, identity))).await {
            Err(status) if baton_wire::fault::from_status(&status).is_none() && started.elapsed() < WAIT_TIMEOUT => {}
            response => return response.map(Response::into_inner),
        }
    }
}

/// Formats a gRPC error as the `baton` command would print it.
pub fn format_error(status: &Status) -> String {
    match (baton_wire::fault::from_status(status), baton_wire::fault::redirect(status)) {
        (Some(fault), _) => fault.to_string(),
        (None, Some(LeaderRedirect::To(leader))) => format!("ask {leader}"),
        _ => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// Builds a request to plan `runbook` for the test group `shop`.
pub fn plan_request(runbook: &str, to: &str) -> pb::PlanRequest {
    pb::PlanRequest {
        group: "shop".to_owned(),
        runbook: runbook.to_owned(),
        to: to.to_owned(),
        reason: "a test".to_owned(),
        ..pb::PlanRequest::default()
    }
}
