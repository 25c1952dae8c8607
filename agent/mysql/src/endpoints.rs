//! The checks behind the agent's `/writable` and `/readable`. Their errors are the reasons that a response gives.

use std::time::Duration;

use baton_agent_host::action::ActionContext;
use baton_model::{
    action::{
        Action,
        mysql::{MySqlServer, MySqlStateParams},
    },
    outcome::Fault,
    policy::policy_requirements,
};

use super::{client::Client, state::is_writable};

/// After an idle period, a replica gets this long to apply what its source has just written.
const APPLY_GRACE: Duration = Duration::from_millis(200);

async fn connect<'a>(server: &'a MySqlServer, context: &'a ActionContext) -> Result<Client<'a>, Fault> {
    let action = Action::MySqlState(MySqlStateParams {
        server: server.clone(),
        tables: false,
        servers: Vec::new(),
        expect: None,
    });
    context.policy().check_with_timeout(policy_requirements(&action), context.lookup_timeout()).await?;
    Ok(Client::new(server, context))
}

/// The endpoints need no login, and a message may name hosts and users.
fn hide(fault: Fault) -> String {
    format!("cannot check the server ({})", fault.code)
}

pub async fn check_writable(server: &MySqlServer, context: &ActionContext) -> Result<(), String> {
    let client = connect(server, context).await.map_err(hide)?;
    let query = client.query_unless_refused("SELECT @@global.read_only AS value");
    let passes = match client.within(context.time_left(), query).await {
        Ok(Some(rows)) => rows.iter().all(|row| is_writable(row.text("value"))),
        // The server is up, and the caller has checked the role. A change of Baton's password must not cause an outage.
        Ok(None) => true,
        Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => false,
        Err(fault) => return Err(hide(fault)),
    };
    passes.then_some(()).ok_or_else(|| format!("{} is read-only or down", server.flavor.name()))
}

pub async fn check_readable(server: &MySqlServer, max_lag: Duration, context: &ActionContext) -> Result<(), String> {
    let client = connect(server, context).await.map_err(hide)?;
    client.within(context.time_left(), find_read_obstacle(client, max_lag)).await.map_err(hide)?.map_or(Ok(()), Err)
}

async fn find_read_obstacle(client: Client<'_>, max_lag: Duration) -> Result<Option<String>, Fault> {
    let state = client.read_state().await?;
    let Some(channel) = state.replica.as_ref().filter(|_| state.is_replicating() && !state.is_writable) else {
        return Ok(Some(format!("{} is not replicating", state.flavor.name())));
    };
    let too_late = || Some(format!("the replication lag exceeds {max_lag:?}"));
    if channel.lag_seconds.is_none_or(|lag| Duration::from_secs(lag) > max_lag) {
        return Ok(too_late());
    }

    // The reported lag is 0 for as long as a broken link goes unnoticed.
    let source = client.at(&channel.source_host).read_position().await?;
    if state.executed.contains(&source) {
        return Ok(None);
    }
    client.context.sleep(APPLY_GRACE).await;
    let later = client.read_state().await?;
    let has_received = later.replica.is_some_and(|own| own.received_bytes != channel.received_bytes);
    Ok(too_late().filter(|_| !has_received && !state.executed.union(&channel.received).contains(&source)))
}
