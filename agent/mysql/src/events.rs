//! Moves scheduled events with the role. A replica stores enabled and disabled events alike, so their states are saved.

use std::{collections::BTreeMap, path::PathBuf};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::{blocking, files},
};
use baton_model::{
    action::mysql::{MySqlDisableEventsParams, MySqlRestoreEventsParams, MySqlSaveEventsParams},
    database::mysql::{MySqlFlavor, SampledEvents},
    outcome::{DryRunObservation, Fault},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    POLL_INTERVAL_MAX,
    client::{Client, Row, ServerError, quote, quote_name},
    not_previewed, self_verifying,
    stop::LIFT_SUPER_READ_ONLY,
    unexpected_state,
};
use crate::MySql;

/// Longer names are not sampled, so that the sample can be stored.
const SAMPLED_NAMES_BYTES_MAX: usize = 4000;

pub(super) const EVENTS: &str = "SELECT event_schema, event_name, definer, status, collation_connection
    FROM information_schema.events WHERE status IN ('ENABLED', 'DISABLED')";
const REPLICA_DISABLED: &str = "SELECT event_schema, event_name, definer, collation_connection
    FROM information_schema.events WHERE status LIKE '%SIDE_DISABLED'";
const MARIADB_RUNNING: &str = "SELECT id FROM information_schema.processlist
    WHERE command = 'Connect' AND db IS NOT NULL AND user != 'system user'";
const MYSQL_RUNNING: &str =
    "SELECT processlist_id AS id FROM performance_schema.threads WHERE name = 'thread/sql/event_worker'";

#[derive(Debug, Serialize, Deserialize)]
struct EventStates {
    /// `ON`, `OFF` or `DISABLED`, which cannot be changed while the server runs.
    scheduler: String,
    /// The start of an `ALTER EVENT` statement, and whether the event is enabled.
    events: Vec<(String, bool)>,
}

/// The statement would otherwise give the event the agent's user as its definer, and the session's collation.
fn alter_event(row: &Row) -> String {
    let definer = match row.text("definer").rsplit_once('@') {
        Some((user, host)) if !host.is_empty() => format!("{}@{}", quote_name(user), quote_name(host)),
        _ => quote_name(row.text("definer").trim_end_matches('@')),
    };
    let collation = quote(row.text("collation_connection"));
    format!("SET collation_connection = {collation}; ALTER DEFINER = {definer} EVENT {}", qualified_name(row))
}

fn qualified_name(row: &Row) -> String {
    ["event_schema", "event_name"].map(|column| quote_name(row.text(column))).join(".")
}

fn set_state(alter: &str, is_enabled: bool) -> String {
    format!("{alter} {};\n", if is_enabled { "ENABLE" } else { "DISABLE" })
}

/// `events` is the result of [`EVENTS`].
pub(super) fn sample(events: &[Row], is_scheduler_on: bool) -> Option<SampledEvents> {
    let enabled = BTreeMap::from_iter(events.iter().map(|row| (qualified_name(row), row.text("status") == "ENABLED")));
    let bytes = Value::from_iter(enabled.clone()).to_string().len();
    (!enabled.is_empty() && bytes <= SAMPLED_NAMES_BYTES_MAX).then_some(SampledEvents { is_scheduler_on, enabled })
}

fn file_error(error: impl std::fmt::Display) -> Fault {
    Fault::new(btn::TASK_FILE_UNWRITABLE, format!("cannot use the file with the events' states: {error}"), "")
}

/// The file outlives the run, because a later run may have to finish its steps.
fn saved_states_path(context: &ActionContext) -> Result<PathBuf, Fault> {
    Ok(context.group_directory().ok_or_else(|| file_error("it needs a run"))?.join("mysql-events.json"))
}

impl Client<'_> {
    async fn read_events(self) -> Result<EventStates, Fault> {
        let [scheduler, events] = self.query(["SELECT @@event_scheduler AS value", EVENTS]).await?;
        Ok(EventStates {
            scheduler: scheduler.first().map_or("", |row| row.text("value")).to_owned(),
            events: events.iter().map(|row| (alter_event(row), row.text("status") == "ENABLED")).collect(),
        })
    }

    /// An event can end, or be dropped, after it was listed.
    async fn alter_events(self, script: &str) -> Result<(), Fault> {
        let script = format!("SET sql_log_bin = 0, lock_wait_timeout = 5;\n{script}");
        self.execute_despite(&script, ServerError::UnknownEvent).await.map(drop)
    }

    /// An event that is newer than the sample stays as it is, and the `events` probe reports it.
    async fn restore_sampled_events(self, sampled: &SampledEvents) -> Result<usize, Fault> {
        let [scheduler, events] = self.query(["SELECT @@event_scheduler AS value", REPLICA_DISABLED]).await?;
        let restore = |row: &Row| Some(set_state(&alter_event(row), *sampled.enabled.get(&qualified_name(row))?));
        let statements = Vec::from_iter(events.iter().filter_map(restore));

        let mut script = statements.concat();
        if sampled.is_scheduler_on && scheduler.iter().any(|row| row.text("value") == "OFF") {
            script += "SET GLOBAL event_scheduler = ON;";
        }
        self.alter_events(&script).await.map(|()| statements.len())
    }

    async fn disable_events(self) -> Result<usize, Fault> {
        let is_writable = self.accepts_writes().await?;
        let count = self.disable_enabled_events(is_writable).await?;
        self.wait_for_running_events(is_writable).await?;

        // The scheduler stores an event's status when it starts the event, which can undo a concurrent `ALTER EVENT`.
        // The event has then left the scheduler's queue, so this cannot happen twice.
        if count > 0 {
            self.disable_enabled_events(is_writable).await?;
        }
        Ok(count)
    }

    async fn disable_enabled_events(self, is_writable: bool) -> Result<usize, Fault> {
        let EventStates { scheduler, events } = self.read_events().await?;
        let enabled = Vec::from_iter(events.iter().filter(|(_, is_enabled)| *is_enabled));
        let state = self.flavor().pick("DISABLE ON SLAVE", "DISABLE ON REPLICA");
        let mut script = String::from_iter(enabled.iter().map(|(alter, _)| format!("{alter} {state};\n")));

        // The statements need super_read_only off, and an administrator's event ignores read_only.
        if self.flavor() == MySqlFlavor::MySql && !enabled.is_empty() && !is_writable {
            script = format!("{LIFT_SUPER_READ_ONLY}\n{script}SET GLOBAL super_read_only = 1;");
            if scheduler == "ON" {
                script = format!("SET GLOBAL event_scheduler = OFF; {script} SET GLOBAL event_scheduler = ON;");
            }
        }

        self.alter_events(&script).await.map(|()| enabled.len())
    }

    /// On a read-only server, an event may wait for a replica that has left.
    async fn wait_for_running_events(self, is_writable: bool) -> Result<(), Fault> {
        let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
        loop {
            let [running] = self.query([self.flavor().pick(MARIADB_RUNNING, MYSQL_RUNNING)]).await?;
            let Some(session) = running.first() else { return Ok(()) };
            if !is_writable {
                self.kill_sessions(&running).await?;
            }
            if !backoff.pause(self.context).await {
                let message = format!("a scheduled event is still running in session {}", session.text("id"));
                return Err(unexpected_state(message, "Let it end, and try again."));
            }
        }
    }
}

#[async_trait]
impl HostAction<MySql> for MySqlSaveEventsParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("save the events' states")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let states = Client::new(&self.server, context).at(&self.source).read_events().await?;
        let (path, summary) = (saved_states_path(context)?, format!("saved {} event(s)", states.events.len()));
        let written = blocking::run_blocking_io(context.lookup_timeout(), move |_| files::write_json(&path, &states));
        written.await.map_err(file_error)?;
        Ok(ActionSuccess::unchanged(summary, Value::Null))
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlDisableEventsParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("disable the scheduled events")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let count = match client.before_timeout(client.disable_events()).await {
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => 0,
            disabled => disabled?,
        };
        Ok(ActionSuccess::changed_if(count > 0, format!("disabled {count} event(s)"), Value::Null))
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlRestoreEventsParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("restore the events' states")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        if let Some(sampled) = &self.sampled {
            let count = client.before_timeout(client.restore_sampled_events(sampled)).await?;
            return Ok(ActionSuccess::changed(format!("restored {count} event(s)"), Value::Null));
        }

        let path = saved_states_path(context)?;
        let read = blocking::run_blocking_io(context.lookup_timeout(), move |_| files::read_json::<EventStates>(&path));
        let saved = read.await.map_err(file_error)?.ok_or_else(|| file_error("mysql.save_events has not run"))?;

        let mut script =
            String::from_iter(saved.events.iter().map(|(alter, is_enabled)| set_state(alter, *is_enabled)));
        // The probe of the scheduler reports one that is disabled.
        if client.read_events().await?.scheduler != "DISABLED" {
            script += &format!("SET GLOBAL event_scheduler = {};", u8::from(saved.scheduler == "ON"));
        }

        client.alter_events(&script).await?;
        Ok(ActionSuccess::changed(format!("restored {} event(s)", saved.events.len()), Value::Null))
    }

    self_verifying!();
}
