//! `mysql.read_options`, `mysql.follow` and `mysql.wait_for_source`: point a replica at a source, and wait for it.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::mysql::{MySqlFollowParams, MySqlReadOptionsParams, MySqlWaitForSourceParams, ReplicaOptions},
    database::mysql::{MySqlFlavor, MySqlState, ReceiverState},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    POLL_INTERVAL_MAX, channel::default_options, client::Client, not_previewed, self_verifying, semi_sync::Side,
    state::describe, unexpected_state,
};
use crate::MySql;

const MYSQL_PASSWORD_BYTES_MAX: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that responds at all has done so by then, also under a global read lock.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const REJOIN_REMEDY: &str = "Correct that and retry the step, or run the rejoin runbook.";

/// Why the replica makes no progress by itself.
fn find_stopped_thread(state: &MySqlState) -> Option<String> {
    let Some(channel) = &state.replica else { return Some(describe(state)) };
    let error = channel.receiver_error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    match (channel.is_applying, channel.receiver) {
        (false, _) => state.applier_obstacle(),
        (true, ReceiverState::Stopped) => Some(format!("the I/O thread on {} is stopped{error}", state.address)),
        (true, ReceiverState::Connecting | ReceiverState::Connected) => None,
    }
}

#[async_trait]
impl HostAction<MySql> for MySqlReadOptionsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let read = self.act(context).await.map_err(ActionFailure::into_fault)?;
        Ok(DryRunObservation::InPlace { note: read.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let flavor = self.server.flavor;
        let password = context.resolve(&self.server.password).await?;
        if flavor == MySqlFlavor::MySql && password.expose().len() > MYSQL_PASSWORD_BYTES_MAX {
            let message = format!("the password of {} is too long for replication", self.server.user);
            return Err(unexpected_state(message, "Give the user a password of at most 32 bytes.").into());
        }

        let client = Client::new(&self.server, context);
        let (summary, options) = match client.read_options(&client.read_state().await?).await? {
            Some(own) => ("read the replica's options", own),
            None => ("the server is no replica", self.earlier.clone().unwrap_or_else(|| default_options(flavor))),
        };
        Ok(ActionSuccess::unchanged(summary.to_owned(), json!(options)))
    }
}

/// Returns the options to use, or `None` if there is nothing to do.
async fn choose_options(
    params: &MySqlFollowParams,
    client: Client<'_>,
    state: &MySqlState,
) -> Result<Option<ReplicaOptions>, Fault> {
    let own = client.read_options(state).await?;
    let Some(mut wanted) = params.options.clone().or(own.clone()) else { return Ok(None) };
    wanted.acknowledges |= state.semi_sync.acknowledges;
    if params.without_delay {
        wanted.output += client.no_delay_option();
    }

    let follows = state.replica.as_ref().is_some_and(|channel| channel.source_host == params.source);
    let is_done = match client.context.is_undo() {
        // The source may be down, so that the relay log is the only copy.
        true => (follows && own.as_ref() == Some(&wanted)) || state.replica.is_none() || state.has_backlog(),
        false => follows && own.as_ref() == Some(&wanted) && state.is_replicating(),
    };
    Ok((!is_done).then_some(wanted))
}

async fn check_history(params: &MySqlFollowParams, client: Client<'_>, state: &MySqlState) -> Result<(), Fault> {
    if state.is_writable {
        return Err(unexpected_state(describe(state), "Save what was written there, and run the rejoin runbook."));
    }

    let source = client.at(&params.source);
    let source = source.within(RESPONSE_TIMEOUT, source.read_state()).await?;
    let stranded = state.stranded_commits(&source);
    if !stranded.is_empty() && !params.without_delay {
        let message = format!("{} lacks {stranded}, which is in the relay log of {}", params.source, state.address);
        return Err(unexpected_state(message, "Save those commits, and run the rejoin runbook, which deletes them."));
    }

    let extra = state.errant_transactions(&source).minus(&source.unapplied()).without_origins(&state.local_origins());
    match extra.is_empty() {
        true => Ok(()),
        false => Err(unexpected_state(format!("{} lacks {extra} of {}", params.source, state.address), REJOIN_REMEDY)),
    }
}

impl Client<'_> {
    async fn wait_until_connected(self) -> Result<MySqlState, Fault> {
        let (deadline, mut backoff) = (Instant::now() + CONNECT_TIMEOUT, PollBackoff::up_to(POLL_INTERVAL_MAX));
        loop {
            let state = self.read_state().await?;
            if let Some(reason) = find_stopped_thread(&state) {
                return Err(unexpected_state(reason, REJOIN_REMEDY));
            }
            if state.is_replicating() {
                return Ok(state);
            }

            if Instant::now() >= deadline || !backoff.pause(self.context).await {
                let error = state.replica.and_then(|channel| channel.receiver_error).unwrap_or_default();
                return Err(unexpected_state(format!("{} has not connected: {error}", self.host), REJOIN_REMEDY));
            }
        }
    }
}

async fn follow(params: &MySqlFollowParams, client: Client<'_>) -> Result<ActionSuccess, Fault> {
    let state = client.within(RESPONSE_TIMEOUT, client.read_state()).await?;
    let Some(options) = choose_options(params, client, &state).await? else {
        return Ok(ActionSuccess::unchanged(describe(&state), Value::Null));
    };
    if client.context.is_undo() {
        client.change_source(&state, &params.source, &options.output).await?;
        return Ok(ActionSuccess::changed(format!("the source is {} again", params.source), Value::Null));
    }
    if state.replica.is_some() && (state.has_global_lock || state.applier_waits_for_lock) {
        let message = format!("a lock on {} would block stopping its replication", client.host);
        return Err(unexpected_state(message, REJOIN_REMEDY));
    }
    check_history(params, client, &state).await?;

    // The applier's commits would wait for an acknowledgement too.
    if params.options.is_some() && state.semi_sync.source.is_some() {
        client.execute(&client.find_plugin(Side::Source).await?.0.set("enabled", 0)).await?;
    }
    if options.acknowledges && !state.semi_sync.acknowledges {
        client.execute(&client.ensure_plugin(Side::Replica).await?.set("enabled", 1)).await?;
    }

    client.change_source(&state, &params.source, &options.output).await?;
    Ok(ActionSuccess::changed(describe(&client.wait_until_connected().await?), Value::Null))
}

#[async_trait]
impl HostAction<MySql> for MySqlFollowParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed(&format!("replicate from {}", self.source))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        Ok(client.before_timeout(follow(self, client)).await?)
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlWaitForSourceParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let source = Client::new(&self.server, context).at(&self.source).read_state().await?;
        not_previewed(&format!("wait for the transactions of {}", source.address))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let source = client.at(&self.source).read_state().await?;
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        loop {
            let state = client.read_state().await?;
            let missing = source.position().minus(&state.executed);
            let errant = state.errant_transactions(&source);
            if !errant.is_empty() {
                let message = format!("{} has the errant transaction {errant}", client.host);
                return Err(unexpected_state(message, REJOIN_REMEDY).into());
            }
            if let Some(reason) = find_stopped_thread(&state) {
                return Err(unexpected_state(reason, REJOIN_REMEDY).into());
            }
            if missing.is_empty() {
                // MySQL's super_read_only exempts no account.
                if !source.is_writable && source.flavor == MySqlFlavor::MariaDb {
                    client.at(&self.source).check_admin_writes(&source).await?;
                }
                return Ok(ActionSuccess::unchanged(
                    format!("it has everything that {} had", self.source),
                    Value::Null,
                ));
            }

            context.progress(format!("waiting for {missing}"), None);
            if !backoff.pause(context).await {
                let message = format!("{} has not applied {missing}", client.host);
                return Err(unexpected_state(message, "Look for a lock or a replication delay.").into());
            }
        }
    }
}
