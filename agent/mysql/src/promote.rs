//! `mysql.start` and `mysql.promote`: make a server writable once it has shown that it can commit.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::mysql::{MySqlPromoteParams, MySqlStartParams},
    database::mysql::{MySqlState, SemiSyncSettings},
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::{
    POLL_INTERVAL_MAX, admin_privilege, client::Client, self_verifying, semi_sync::Side, state::describe,
    unexpected_state,
};
use crate::MySql;

/// How long the first commit waits for the replicas, which connect at the same time.
const FIRST_ACKNOWLEDGEMENT_MS: u64 = 3000;
const HOST_CACHE_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes nothing, but is written to the binary log. MySQL refuses it while it is read-only.
pub(super) const COMMIT_CHECK: &str = "DROP TABLE IF EXISTS mysql.baton_commit_check;";

impl Client<'_> {
    /// Reverses `mysql.stop`.
    fn open_script(self) -> String {
        format!("SET GLOBAL read_only = 0; {}", self.flavor().pick(admin_privilege::resume_script(), String::new()))
    }

    /// If the first commit times out, the server is asynchronous until a replica has caught up, and no setting differs.
    async fn open(self, state: &MySqlState, wanted: Option<&SemiSyncSettings>, wait_ms: u64) -> Result<String, Fault> {
        if let Some(refusal) = &state.refusal {
            let message = format!("clients could not commit on {}: {refusal}", self.host);
            return Err(unexpected_state(message, "Turn it off, and retry the step."));
        }

        let number = state.executed.last_of(&state.origin) + 1;
        let commit = self.flavor().pick(
            COMMIT_CHECK.to_owned(),
            format!("SET gtid_next = '{}:{number}'; BEGIN; COMMIT; SET gtid_next = AUTOMATIC;", state.origin),
        );
        let commit = format!("SET lock_wait_timeout = 10; {commit}");
        let open = self.open_script();
        let Some(settings) = wanted.or(state.semi_sync.source.as_ref()) else {
            self.execute(&format!("{commit} {open}")).await?;
            return Ok(format!("{} is writable", self.flavor().name()));
        };

        let plugin = self.ensure_plugin(Side::Source).await?;
        let first = SemiSyncSettings { timeout_ms: wait_ms, waits_without_replica: true, ..settings.clone() };
        let committed = self.execute(&format!("{} {commit}", plugin.enable_source(&first))).await;
        let restore = plugin.restore_source(settings);
        let restored = self.execute(&(restore + if committed.is_ok() { open.as_str() } else { "" })).await;
        committed.and(restored)?;
        let mode = match self.read_state().await?.semi_sync.is_waiting {
            true => "semi-synchronous",
            false => "asynchronous until a replica has caught up",
        };
        Ok(format!("{} is writable, and {mode}", self.flavor().name()))
    }

    /// Health checks without a login count toward `max_connect_errors`, and on a replica no client resets that count.
    /// MySQL empties the cache when its size is set. Neither statement creates a GTID.
    async fn unblock_hosts(self) {
        let statement = self.flavor().pick("FLUSH LOCAL HOSTS", "SET GLOBAL host_cache_size = @@host_cache_size");
        if let Err(fault) = self.within(HOST_CACHE_TIMEOUT, self.execute(statement)).await {
            tracing::warn!(%fault, "cannot empty the host cache");
        }
    }

    /// Commits that waited for a replica before must do so again, because another failover may follow.
    async fn reopen(self, state: &MySqlState, wanted: Option<&SemiSyncSettings>) -> Result<String, Fault> {
        if let Some(settings) = wanted.filter(|_| state.semi_sync.source.is_none()) {
            self.execute(&self.ensure_plugin(Side::Source).await?.enable_source(settings)).await?;
        }
        self.execute(&self.open_script()).await?;
        Ok(format!("{} is writable again", self.flavor().name()))
    }

    /// Waits until the replica has applied its relay log, or will not do so soon.
    pub async fn apply_relay_log(self) -> Result<MySqlState, Fault> {
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        loop {
            let state = self.read_state().await?;
            if !state.has_backlog() || state.applier_obstacle().is_some() {
                return Ok(state);
            }

            self.context.progress(format!("applying the relay log: {}", state.unapplied()), None);
            if !backoff.pause(self.context).await {
                let message = format!("{} has not applied {}", self.host, state.unapplied());
                return Err(unexpected_state(message, "Look for a lock with SHOW PROCESSLIST, and retry the step."));
            }
        }
    }
}

fn observe_writable(state: &MySqlState, is_done: bool) -> DryRunObservation {
    match is_done {
        true => DryRunObservation::InPlace { note: describe(state) },
        false => DryRunObservation::Differs { change: format!("make {} writable", state.flavor.name()) },
    }
}

fn is_started(params: &MySqlStartParams, state: &MySqlState) -> bool {
    state.is_writable && !(params.asynchronous && state.semi_sync.source.is_some())
}

#[async_trait]
impl HostAction<MySql> for MySqlStartParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = Client::new(&self.server, context).read_state().await?;
        Ok(observe_writable(&state, is_started(self, &state)))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let mut state = match client.read_state().await {
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING && context.is_undo() => {
                return Ok(ActionSuccess::unchanged(fault.message, Value::Null));
            }
            state => state?,
        };
        if is_started(self, &state) {
            return Ok(ActionSuccess::unchanged(describe(&state), Value::Null));
        }

        if self.asynchronous && state.semi_sync.source.take().is_some() {
            client.execute(&client.find_plugin(Side::Source).await?.0.set("enabled", 0)).await?;
        }
        let wanted = self.semi_sync.as_ref().filter(|_| !self.asynchronous);
        let summary = match state.is_writable {
            true => "turned semi-synchronous replication off".to_owned(),
            false if context.is_undo() => client.reopen(&state, wanted).await?,
            false => client.open(&state, wanted, FIRST_ACKNOWLEDGEMENT_MS).await?,
        };
        Ok(ActionSuccess::changed(summary, Value::Null))
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlPromoteParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = Client::new(&self.server, context).read_state().await?;
        Ok(observe_writable(&state, state.is_writable && state.replica.is_none()))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let mut state = client.read_state().await?;
        let is_replica = state.replica.is_some();
        if is_replica {
            client.execute(&client.channel_statement("STOP", "IO_THREAD")).await?;
            state = client.apply_relay_log().await?;
            client.stop_channel().await?;
            client.execute(&client.channel_statement("RESET", "ALL")).await?;
        }
        if state.is_writable {
            return Ok(ActionSuccess::changed_if(is_replica, describe(&state), Value::Null));
        }

        let wait_ms = if self.alone { 1 } else { FIRST_ACKNOWLEDGEMENT_MS };
        let ((), opened) = tokio::join!(client.unblock_hosts(), client.open(&state, self.semi_sync.as_ref(), wait_ms));
        Ok(ActionSuccess::changed(opened?, Value::Null))
    }

    self_verifying!();
}
