//! The `mysql` probe of a component.

use baton_agent_host::{action::ActionContext, probe_result::ProbeResult};
use baton_model::{
    action::mysql::{MySqlProbe, MySqlProbeKind},
    outcome::Fault,
};

use super::{
    client::{Client, Row},
    own_address,
    state::describe,
};

/// Not part of the server's state, because it fails with outdated system tables, while clients commit.
const EVENTS: &str = "SELECT status, MIN(CONCAT(event_schema, '.', event_name)) AS name FROM information_schema.events
    GROUP BY status";

pub async fn probe(params: &MySqlProbe, context: &ActionContext) -> ProbeResult {
    // Without a lease, nothing else checks a primary's address.
    own_address::record(&params.server, context);

    match check(params, Client::new(&params.server, context)).await {
        Ok(result) => result,
        Err(fault) if context.is_overdue() => ProbeResult::Unhealthy(fault.message),
        Err(fault) => ProbeResult::Unknown(fault.message),
    }
}

async fn check(params: &MySqlProbe, client: Client<'_>) -> Result<ProbeResult, Fault> {
    let state = client.read_state().await?;
    let problem = match (params.check, state.events.is_scheduler_on) {
        _ if !state.is_writable => None,
        (MySqlProbeKind::Commits, _) => state.missing_acknowledgement().or_else(|| state.commit_obstacle()),
        (MySqlProbeKind::Events, true) => {
            let [events] = client.query([EVENTS]).await?;
            find_replica_disabled(&events)
                .map(|name| format!("event {name} is disabled as on a replica: run ALTER EVENT with ENABLE or DISABLE"))
        }
        (MySqlProbeKind::EventScheduler, false) => {
            let [events] = client.query([EVENTS]).await?;
            check_stopped_scheduler(client, &events, &params.servers).await
        }
        (MySqlProbeKind::Events, false) | (MySqlProbeKind::EventScheduler, true) => None,
    };
    Ok(problem.map_or_else(|| ProbeResult::Healthy(describe(&state)), ProbeResult::Stopped))
}

/// Names one of the events that are disabled as on a replica.
fn find_replica_disabled(events: &[Row]) -> Option<&str> {
    events.iter().find(|row| row.text("status").ends_with("SIDE_DISABLED")).map(|row| row.text("name"))
}

/// A scheduler that is off on all servers is off on purpose. While no other server responds, only the events that a
/// failover has left disabled count.
async fn check_stopped_scheduler(client: Client<'_>, events: &[Row], servers: &[String]) -> Option<String> {
    let replica_disabled = find_replica_disabled(events);
    if replica_disabled.is_none() && events.iter().all(|row| row.text("status") != "ENABLED") {
        return None;
    }

    let others = client.read_others(servers, client.context.time_left() / 2).await;
    match others.iter().find(|other| other.events.is_scheduler_on) {
        Some(other) => Some(format!("event_scheduler is off, but on {} it is on", other.address)),
        None if others.is_empty() => {
            replica_disabled.map(|name| format!("event_scheduler is off, and event {name} is disabled as on a replica"))
        }
        None => None,
    }
}
