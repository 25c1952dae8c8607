//! The key-value API and client used to benchmark both Baton's Raft log and etcd.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use baton_platform::{address::HostPort, tls::MtlsConnector};
use bytes::Bytes;
use futures::future::try_join_all;
use tonic::{Status, transport::Channel};

use crate::sample::LatencyDistribution;

tonic::include_proto!("etcdserverpb");

use kv_client::KvClient;
use maintenance_client::MaintenanceClient;

/// The size of each value that the benchmark writes, similar to the size of a small Baton command.
pub const VALUE_BYTES: usize = 256;
/// The number of keys that the benchmark repeatedly overwrites, in both Baton's Raft log and etcd.
const KEYS: usize = 1000;
/// A benchmark request that takes longer than this timeout counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection details of a key-value cluster under benchmark: either etcd or Baton's Raft log.
pub struct KvCluster {
    pub name: &'static str,
    connector: MtlsConnector,
    addresses: Vec<HostPort>,
}

/// The key-value operation that a benchmark client sends repeatedly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KvOperation {
    Put,
    /// A linearizable read.
    Get,
}

/// The throughput and latencies measured during one fixed-length interval of the benchmark.
pub struct KvBenchmarkMeasurement {
    pub per_second: f64,
    pub times: LatencyDistribution,
}

impl KvCluster {
    pub fn new(name: &'static str, connector: MtlsConnector, addresses: Vec<HostPort>) -> Self {
        Self { name, connector, addresses }
    }

    /// Returns a client for node `number`, with its own connection.
    pub fn client(&self, number: usize) -> KvClient<Channel> {
        KvClient::new(self.connector.channel(&self.addresses[number]))
    }

    pub async fn status(&self, number: usize) -> Result<StatusResponse, Status> {
        let mut client = MaintenanceClient::new(self.connector.channel(&self.addresses[number]));
        let request = tokio::time::timeout(Duration::from_secs(1), client.status(StatusRequest {}));
        Ok(request.await.map_err(|_| Status::deadline_exceeded("the status request timed out"))??.into_inner())
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self, timeout: Duration) -> Result<usize> {
        let begun = Instant::now();
        loop {
            let mut last = None;
            for number in 0..self.addresses.len() {
                match self.status(number).await {
                    Ok(status) if status.leader != 0 && status.header.is_some_and(|h| h.member_id == status.leader) => {
                        return Ok(number);
                    }
                    Ok(_) => {}
                    Err(status) => last = Some(status),
                }
            }
            if begun.elapsed() > timeout {
                bail!("{} elected no leader within {timeout:?}; last error: {last:?}", self.name);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns clients that are already connected to the leader.
    pub async fn clients(&self, count: usize) -> Result<Vec<KvClient<Channel>>> {
        let begun = Instant::now();
        loop {
            let leader = self.leader(Duration::from_secs(30)).await?;
            let connecting = (0..count).map(|number| async move {
                let mut client = self.client(leader);
                send_request(&mut client, KvOperation::Put, number).await?;
                Ok::<_, Status>(client)
            });
            match try_join_all(connecting).await {
                Ok(clients) => return Ok(clients),
                // Retry, because a newly elected leader may reject requests until it has confirmed its quorum.
                Err(_) if begun.elapsed() < Duration::from_secs(30) => {
                    tokio::time::sleep(Duration::from_millis(50)).await
                }
                Err(status) => return Err(status).with_context(|| format!("write to {}", self.name)),
            }
        }
    }
}

pub async fn send_request(client: &mut KvClient<Channel>, operation: KvOperation, number: usize) -> Result<(), Status> {
    let key = Bytes::from(format!("key{:04}", number % KEYS));
    let request = async {
        match operation {
            KvOperation::Put => {
                let value = Bytes::from_static(&[0x42; VALUE_BYTES]);
                client.put(PutRequest { key, value }).await.map(drop)
            }
            KvOperation::Get => client.range(RangeRequest { key }).await.map(drop),
        }
    };
    tokio::time::timeout(REQUEST_TIMEOUT, request)
        .await
        .map_err(|_| Status::deadline_exceeded("the request timed out"))?
}

/// Measures throughput and latency for the duration `length`. Each client sends its next request as soon as the
/// previous one completes.
pub async fn measure_window(
    clients: &[KvClient<Channel>],
    operation: KvOperation,
    length: Duration,
) -> Result<KvBenchmarkMeasurement> {
    let begun = Instant::now();
    let tasks: Vec<_> = clients
        .iter()
        .cloned()
        .enumerate()
        .map(|(client_index, mut client)| {
            tokio::spawn(async move {
                let mut times = Vec::new();
                let mut number = client_index * 7919;
                while begun.elapsed() < length {
                    let at = Instant::now();
                    send_request(&mut client, operation, number).await?;
                    times.push(at.elapsed());
                    number += 1;
                }
                Ok::<_, Status>(times)
            })
        })
        .collect();
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await.context("run a client")?.context("send a request")?);
    }
    Ok(KvBenchmarkMeasurement {
        per_second: times.len() as f64 / begun.elapsed().as_secs_f64(),
        times: LatencyDistribution::of(times),
    })
}
