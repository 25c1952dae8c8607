//! A fake agent controlled by the test. It uses the real protocol and the host's certificate. When asked for
//! replication status, it returns data that the test provides. It records the tasks that it receives, but does not
//! execute them.
//!
//! Use it in tests where a database server must report exact figures and then become unreachable.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use baton_lab::cluster::TestBatonCluster;
use baton_model::{
    order::TaskOrder,
    outcome::{DryRunObservation, TaskOutcome, TaskReport},
    time::Moment,
};
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, to_agent::Message as Down,
};
use baton_wire::agent as wire;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::transport::Channel;

use crate::{TestInstallation, calls::channel};

/// A fake agent. Dropping it closes its sessions immediately, as if the host had died.
pub struct FakeAgent {
    state: Arc<FakeAgentState>,
    _runtime: tokio::runtime::Runtime,
}

#[derive(Default)]
struct FakeAgentState {
    sample_data: Mutex<Value>,
    sample_requests: AtomicUsize,
    orders: Mutex<BTreeMap<String, TaskOrder>>,
}

impl FakeAgent {
    /// Kills the host's real agent and starts a fake agent in its place.
    pub fn start(world: &mut TestInstallation, host: &str, sample_data: Value) -> Self {
        Self::start_in(&mut world.cluster, host, sample_data)
    }

    /// Like `start`, for a cluster that is not part of a [`TestInstallation`].
    pub fn start_in(cluster: &mut TestBatonCluster, host: &str, sample_data: Value) -> Self {
        cluster.kill_agent(host);
        let identity: PathBuf = cluster.agent_identity(host);
        let state = Arc::new(FakeAgentState { sample_data: Mutex::new(sample_data), ..FakeAgentState::default() });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        for number in 0..cluster.coordinator_count() {
            let state = state.clone();
            // Create the gRPC channel inside the runtime that will use it, because a channel is bound to its runtime.
            let channel = runtime.block_on(async { channel(cluster, number, &identity) });
            runtime.spawn(async move {
                loop {
                    session(channel.clone(), &state).await;
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            });
        }
        Self { state, _runtime: runtime }
    }

    /// Sets the data that the fake agent returns for later replication status requests.
    pub fn set_sample_data(&self, data: Value) {
        *self.state.sample_data.lock().expect("the lock is not poisoned") = data;
    }

    /// The number of replication status requests that the fake agent has received.
    pub fn sample_request_count(&self) -> usize {
        self.state.sample_requests.load(Ordering::Relaxed)
    }

    /// Returns all tasks that the coordinators have sent to the fake agent, keyed by task ID.
    pub fn orders(&self) -> BTreeMap<String, TaskOrder> {
        self.state.orders.lock().expect("the lock is not poisoned").clone()
    }
}

async fn session(channel: Channel, state: &FakeAgentState) {
    let (up, messages) = mpsc::channel(64);
    let send = async |message| {
        let _ = up.send(pb::FromAgent { message: Some(message) }).await;
    };
    send(Up::Hello(pb::Hello { version: "0".into(), boot: "1".into(), cluster: String::new() })).await;
    let Ok(down) = AgentSessionsClient::new(channel).session(ReceiverStream::new(messages)).await else { return };
    let mut down = down.into_inner();
    while let Some(Ok(pb::ToAgent { message: Some(message) })) = down.next().await {
        match message {
            Down::Reign(reign) => {
                let pb::Reign { request, generation, term, .. } = reign;
                let answer = pb::Acknowledged { request, generation, term, ..pb::Acknowledged::default() };
                send(Up::Acknowledged(answer)).await;
            }
            Down::Raise(raise) => {
                let fence = raise.fence.expect("a raise has a fence");
                let (generation, term, index) = (fence.generation, fence.term, fence.index);
                let answer = pb::Acknowledged { request: raise.request, generation, term, index, open_tasks: vec![] };
                send(Up::Acknowledged(answer)).await;
            }
            Down::Sample(sample) => {
                state.sample_requests.fetch_add(1, Ordering::Relaxed);
                let sample_data = state.sample_data.lock().expect("the lock is not poisoned").clone();
                send(Up::Sampled(wire::sampled(sample.request, &Ok(sample_data)))).await;
            }
            Down::Observe(observe) => {
                let answer = Ok(DryRunObservation::Differs { change: format!("{} would be done", observe.action) });
                send(Up::Observed(wire::observed(observe.request, &answer))).await;
            }
            Down::Execute(execute) => {
                let order = wire::parse_execute(execute).expect("well formed");
                state.orders.lock().expect("the lock is not poisoned").insert(order.task.to_string(), order.clone());
                let report = TaskReport {
                    outcome: TaskOutcome::Changed,
                    summary: "done".to_owned(),
                    fault: None,
                    output: Default::default(),
                    data: Value::Null,
                    attachments: Vec::new(),
                    started: Moment(1),
                    ended: Moment(2),
                };
                send(Up::Finished(wire::finished(&order.task, order.fence, &report))).await;
            }
            Down::Welcome(_)
            | Down::HeartbeatReply(_)
            | Down::Forget(_)
            | Down::ReadFile(_)
            | Down::Assign(_)
            | Down::Amend(_)
            | Down::DeedsKept(_) => {}
        }
    }
}
