//! Listens on the instance's own address, and on the listener address of each availability group for which it is
//! primary.
//!
//! A listener address follows the primary role: the old primary releases it, and the new primary binds it as soon as it
//! is free.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::instance::SimulatedSqlServerProcess;
use crate::interface::SqlBackend;
use crate::tds::{self, CertificateError, ConnectionAdmissionPolicy, TdsServerOptions};
use crate::world::fault::ClientConnectionMode;

/// How often the instance checks which availability groups it is primary for, and how it should handle client
/// connections.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The server task for one listening address.
struct TdsListenerTask {
    stop: CancellationToken,
    task: JoinHandle<Result<(), CertificateError>>,
}

impl TdsListenerTask {
    fn spawn(
        instance: &Arc<SimulatedSqlServerProcess>,
        listener: TcpListener,
        options: TdsServerOptions,
        shutdown: &CancellationToken,
    ) -> Self {
        let stop = shutdown.child_token();
        let server: Arc<dyn SqlBackend> = Arc::clone(instance) as _;
        Self { task: tokio::spawn(tds::serve(listener, server, options, stop.clone())), stop }
    }
}

/// Serves connections until shutdown, and closes all sessions before returning.
pub async fn serve(
    instance: Arc<SimulatedSqlServerProcess>,
    own: TcpListener,
    options: TdsServerOptions,
    shutdown: CancellationToken,
) -> Result<(), CertificateError> {
    let (admission, admitted) = watch::channel(admission_for(instance.clients()));
    let options = TdsServerOptions { admission: admitted, ..options };
    let mut own = TdsListenerTask::spawn(&instance, own, options.clone(), &shutdown).task;
    let mut listeners: BTreeMap<String, TdsListenerTask> = BTreeMap::new();
    let mut stopping = Vec::new();
    loop {
        tokio::select! {
            biased;
            // The task that listens on the instance's own address has ended although no shutdown was requested. It must
            // have failed, so return its error.
            result = &mut own, if !shutdown.is_cancelled() => return flatten_join_result(result),
            () = shutdown.cancelled() => break,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        admission.send_replace(admission_for(instance.clients()));
        let addresses = instance.listener_addresses();
        for (address, listener_task) in listeners.extract_if(.., |address, _| !addresses.contains(address)) {
            info!(address, "released availability group listener address");
            listener_task.stop.cancel();
            stopping.push(listener_task.task);
        }
        for address in addresses {
            if listeners.contains_key(&address) {
                continue;
            }
            // The old primary may not have released the address yet.
            let Ok(listener) = TcpListener::bind(&address).await else { continue };
            info!(address, "listening on availability group listener address");
            listeners.insert(address, TdsListenerTask::spawn(&instance, listener, options.clone(), &shutdown));
        }
        stopping.retain(|task| !task.is_finished());
    }
    stopping.extend(listeners.into_values().map(|listener_task| listener_task.task));
    for task in stopping {
        flatten_join_result(task.await)?;
    }
    flatten_join_result(own.await)
}

fn flatten_join_result(result: Result<Result<(), CertificateError>, JoinError>) -> Result<(), CertificateError> {
    result.unwrap_or_else(|panic| {
        warn!(%panic, "listener task panicked");
        Ok(())
    })
}

fn admission_for(clients: ClientConnectionMode) -> ConnectionAdmissionPolicy {
    match clients {
        ClientConnectionMode::Served => ConnectionAdmissionPolicy::Served,
        ClientConnectionMode::Refused => ConnectionAdmissionPolicy::Refused,
        ClientConnectionMode::Silent => ConnectionAdmissionPolicy::Unresponsive,
    }
}
