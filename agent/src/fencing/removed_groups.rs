//! Leaves ordinary PostgreSQL servers behind when their group is removed.

use std::time::Duration;

use baton_agent_postgresql::pg::release_server;
use baton_model::assignment::HostRole;
use tokio_util::sync::CancellationToken;

use crate::{assignments::server_of, runner::ActionRunner, state::shared_state::SharedHostState};

const TIMEOUT: Duration = Duration::from_secs(30);

pub async fn maintain(host_state: SharedHostState, runner: ActionRunner, stop: CancellationToken) {
    let mut changes = host_state.watch_changes();
    let mut before = host_state.read(|state, _| state.assigned().clone());
    while stop.run_until_cancelled(changes.changed()).await.is_some() {
        let changed =
            host_state.read(|state, _| (state.assigned().index != before.index).then(|| state.assigned().clone()));
        let Some(now) = changed else { continue };

        let removed =
            before.list.iter().filter(|own| now.of(&own.group).is_some_and(|own| own.part == HostRole::Shared));
        let mut servers = Vec::from_iter(
            removed.flat_map(|own| own.components.iter().filter_map(server_of).map(|server| (server, own.part))),
        );
        servers.retain(|(server, _)| {
            now.list.iter().flat_map(|own| &own.components).all(|own| server_of(own).as_ref() != Some(server))
        });
        for (server, role) in servers {
            if let Err(fault) = release_server(&server, role == HostRole::Standby, &runner.context(TIMEOUT)).await {
                tracing::error!(%fault, "cannot clean up after a removed group: check postgresql.auto.conf");
            }
        }
        before = now;
    }
}
