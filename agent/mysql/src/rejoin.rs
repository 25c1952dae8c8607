//! `mysql.choose_rejoin`, `mysql.disconnect` and `mysql.clone`.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mysql::{MySqlChooseRejoinParams, MySqlCloneParams, MySqlDisconnectParams},
    database::mysql::{GtidSet, MySqlFlavor, MySqlRejoinMethod, MySqlState, RejoinFacts, SemiSyncSettings},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    client::{Client, DEFAULT_PORT, ServerError, quote},
    not_previewed,
    promote::COMMIT_CHECK,
    self_verifying,
    semi_sync::Side,
    state::{USER_SCHEMAS, parse_gtids},
    stop::LIFT_SUPER_READ_ONLY,
    unexpected_state,
};
use crate::MySql;

const RESTART_POLL_INTERVAL: Duration = Duration::from_secs(1);
const RECOVERY: &str = "SELECT state FROM performance_schema.clone_progress WHERE stage = 'RECOVERY'";

impl Client<'_> {
    async fn read_rejoin_facts(self) -> Result<RejoinFacts, Fault> {
        let purged = self.flavor().pick("''", "@@global.gtid_purged");
        let query = format!(
            "SELECT {purged} AS purged,
               CONCAT(COUNT(*), '/', IFNULL(SUM(CRC32(CONCAT_WS('.', table_schema, table_name, column_name))), 0)) AS checksum
             FROM information_schema.columns WHERE {USER_SCHEMAS}"
        );
        let [mut rows] = self.query([&query]).await?;
        let row = rows.pop().unwrap_or_default();
        let (purged, columns) = (parse_gtids(self, row.text("purged"))?, row.text("checksum").to_owned());
        Ok(RejoinFacts { state: self.read_state().await?, purged, columns })
    }

    /// MariaDB has no `gtid_purged`. Returns the GTID that a replica needs in order to start in the oldest binary log.
    async fn read_binlog_start(self, state: &MySqlState) -> Result<GtidSet, Fault> {
        // The empty name means the oldest file. Unlike the SHOW statements, this does not wait behind blocked commits.
        let [rows] = self.query(["SELECT BINLOG_GTID_POS('', 4) AS gtids"]).await?;
        let start = parse_gtids(self, rows.first().and_then(|row| row.get("gtids")).unwrap_or_default())?;
        if !start.is_empty() || state.may_have_blocked_commits() {
            return Ok(start);
        }

        // After a restore, the file does not record what came before its first transaction.
        let [events] = self.query(["SHOW BINLOG EVENTS LIMIT 4"]).await?;
        let first = events.iter().find(|event| event.text("event_type") == "Gtid");
        let gtid = first.and_then(|event| event.text("info").split(' ').skip_while(|word| *word != "GTID").nth(1));
        parse_gtids(self, gtid.unwrap_or_default())
    }

    async fn check_clone_source(self) -> Result<(), Fault> {
        let obstacle = self.find_clone_obstacle().await?;
        obstacle.map_or(Ok(()), |reason| Err(unexpected_state(reason, "Then repeat the rejoin.")))
    }

    /// The server is down for a part of this time, so an error is only reported in the end.
    async fn wait_for_restart(self) -> Result<(), Fault> {
        self.context.progress("waiting for MySQL to restart; start it if nothing else does", None);
        loop {
            let recovery = self.query([RECOVERY]).await;
            if recovery.as_ref().is_ok_and(|[rows]| rows.iter().any(|row| row.text("state") == "Completed")) {
                return Ok(());
            }
            if !self.context.sleep(RESTART_POLL_INTERVAL).await {
                return Err(recovery.err().unwrap_or_else(|| self.fault("it has not restarted on the clone")));
            }
        }
    }
}

#[async_trait]
impl HostAction<MySql> for MySqlChooseRejoinParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let chosen = self.act(context).await.map_err(ActionFailure::into_fault)?;
        Ok(DryRunObservation::InPlace { note: chosen.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let member = client.read_rejoin_facts().await?;
        let source = client.at(&self.source);
        let mut primary = source.read_rejoin_facts().await?;
        if client.flavor() == MySqlFlavor::MariaDb {
            primary.purged = source.read_binlog_start(&primary.state).await?;
        }

        let method = MySqlRejoinMethod::choose(&member, &primary);
        if method != MySqlRejoinMethod::Follow {
            source.check_clone_source().await?;
        }
        let summary = match method {
            MySqlRejoinMethod::Follow => "it can follow the primary",
            MySqlRejoinMethod::Clone => "it needs a clone",
            MySqlRejoinMethod::SaveAndClone => "it has errant transactions, and needs a clone",
            MySqlRejoinMethod::DumpAndClone => "it may have data that no binary log has, and needs a new copy",
        };
        let data = json!({ "method": method, "executed": primary.state.executed });
        Ok(ActionSuccess::unchanged(summary.to_owned(), data))
    }
}

#[async_trait]
impl HostAction<MySql> for MySqlDisconnectParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("stop the I/O thread")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let source = client.at(&self.source);
        let (member, primary) = (client.read_state().await?, source.read_state().await?);
        let stop = member.replica.as_ref().map(|_| client.channel_statement("STOP", "IO_THREAD")).unwrap_or_default();

        // An interrupted attempt has left the short timeout.
        let is_interrupted = primary.semi_sync.source.as_ref().is_some_and(|own| own.timeout_ms == 1);
        let must_fall_back = primary.is_writable && (primary.blocks_without(&member) || is_interrupted);
        let Some(settings) = self.semi_sync.as_ref().filter(|_| must_fall_back) else {
            client.execute(&stop).await?;
            return Ok(ActionSuccess::changed("the I/O thread is stopped".to_owned(), Value::Null));
        };

        let (plugin, _) = source.find_plugin(Side::Source).await?;
        let time_out = async {
            source.execute(&plugin.enable_source(&SemiSyncSettings { timeout_ms: 1, ..settings.clone() })).await?;
            client.execute(&stop).await?;
            source.execute(COMMIT_CHECK).await
        };
        let timed_out = source.within(context.time_left() / 2, time_out).await;
        timed_out.and(source.execute(&plugin.restore_source(settings)).await)?;
        let summary =
            format!("the I/O thread is stopped, and {} is asynchronous until a replica has caught up", self.source);
        Ok(ActionSuccess::changed(summary, Value::Null))
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlCloneParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed(&format!("replace the data with a clone of {}", self.source))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        // Saving the member's data may have taken hours since the method was chosen.
        client.at(&self.source).check_clone_source().await?;

        // The server refuses a donor that has a plugin which it lacks.
        for side in [Side::Source, Side::Replica] {
            let (plugin, is_needed) = client.at(&self.source).find_plugin(side).await?;
            if is_needed && !client.find_plugin(side).await?.1 {
                client.install_plugin(plugin).await?;
            }
        }

        client.execute("STOP REPLICA").await?;
        let password = context.resolve(&self.server.password).await?;
        let (password, user, source) = (quote(password.expose()), quote(&self.server.user), quote(&self.source));
        let port = self.server.port.unwrap_or(DEFAULT_PORT);
        let donor = quote(&format!("{}:{port}", self.source));
        let tls = if self.options.output.contains("SOURCE_SSL=1") { "REQUIRE SSL" } else { "" };
        let script = format!(
            "SET GLOBAL clone_valid_donor_list = {donor}; {LIFT_SUPER_READ_ONLY}
             CLONE INSTANCE FROM {user}@{source}:{port} IDENTIFIED BY {password} {tls};"
        );
        if let Err(mut fault) = client.execute_despite(&script, ServerError::RestartFailed).await {
            if let Err(other) = client.execute("SET GLOBAL super_read_only = 1").await {
                fault.message += &format!("; then {}", other.message);
            }
            return Err(fault.into());
        }

        client.wait_for_restart().await?;
        client.execute("STOP REPLICA; RESET REPLICA ALL").await?;
        Ok(ActionSuccess::changed(format!("cloned {}", self.source), Value::Null))
    }

    self_verifying!();
}
