//! The `mysql` probe of a component.

use baton_agent_host::{action::ActionContext, probe_result::ProbeResult};
use baton_model::{
    action::mysql::{MySqlProbe, MySqlProbeKind},
    database::mysql::{MySqlState, ScheduledEventsState},
};

use super::{client::Client, own_address, state::describe};

pub async fn probe(params: &MySqlProbe, context: &ActionContext) -> ProbeResult {
    // Without a lease, nothing else checks a primary's address.
    own_address::record(&params.server, context);

    let client = Client::new(&params.server, context);
    let state = match client.read_state().await {
        Ok(state) => state,
        Err(fault) if context.is_overdue() => return ProbeResult::Unhealthy(fault.message),
        Err(fault) => return ProbeResult::Unknown(fault.message),
    };

    let problem = match params.check {
        _ if !state.is_writable => None,
        MySqlProbeKind::Commits => state.missing_acknowledgement().or_else(|| state.commit_obstacle()),
        MySqlProbeKind::Events => {
            let event = state.events.replica_disabled.as_ref().filter(|_| state.events.is_scheduler_on);
            event
                .map(|name| format!("event {name} is disabled as on a replica: run ALTER EVENT with ENABLE or DISABLE"))
        }
        MySqlProbeKind::EventScheduler => check_scheduler(client, &state, &params.servers).await,
    };
    problem.map_or_else(|| ProbeResult::Healthy(describe(&state)), ProbeResult::Stopped)
}

/// A scheduler that is off on all servers is off on purpose. While no other server responds, only the events that a
/// failover has left disabled count.
async fn check_scheduler(client: Client<'_>, state: &MySqlState, servers: &[String]) -> Option<String> {
    let ScheduledEventsState { is_scheduler_on, has_enabled, replica_disabled } = &state.events;
    if *is_scheduler_on || !(*has_enabled || replica_disabled.is_some()) {
        return None;
    }

    let others = client.read_others(servers, client.context.time_left() / 2).await;
    match others.iter().find(|other| other.events.is_scheduler_on) {
        Some(other) => Some(format!("event_scheduler is off, but on {} it is on", other.address)),
        None if others.is_empty() => replica_disabled
            .as_ref()
            .map(|name| format!("event_scheduler is off, and event {name} is disabled as on a replica")),
        None => None,
    }
}
