//! Moves scheduled events with the role. A replica stores enabled and disabled events alike, so their states are saved.

use std::path::PathBuf;

use baton_macros::async_trait;
use baton_model::{
    action::mysql::{MySqlDisableEventsParams, MySqlRestoreEventsParams, MySqlSaveEventsParams},
    database::mysql::MySqlFlavor,
    outcome::{DryRunObservation, Fault},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    POLL_INTERVAL_MAX,
    client::{Client, Row, ServerError, quote_name},
    not_previewed, self_verifying, unexpected_state,
};
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    host::{blocking, files},
};

const EVENTS: &str = "SELECT event_schema, event_name, definer, status FROM information_schema.events
    WHERE status IN ('ENABLED', 'DISABLED')";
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

/// Without `DEFINER`, the statement would make the agent's user the definer.
fn alter_event(row: &Row) -> String {
    let definer = match row.text("definer").rsplit_once('@') {
        Some((user, host)) if !host.is_empty() => format!("{}@{}", quote_name(user), quote_name(host)),
        _ => quote_name(row.text("definer").trim_end_matches('@')),
    };
    let [schema, name] = ["event_schema", "event_name"].map(|column| quote_name(row.text(column)));
    format!("ALTER DEFINER = {definer} EVENT {schema}.{name}")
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
            script = format!("SET GLOBAL super_read_only = 0;\n{script}SET GLOBAL super_read_only = 1;");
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
impl HostAction for MySqlSaveEventsParams {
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
impl HostAction for MySqlDisableEventsParams {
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
impl HostAction for MySqlRestoreEventsParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("restore the events' states")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let path = saved_states_path(context)?;
        let read = blocking::run_blocking_io(context.lookup_timeout(), move |_| files::read_json::<EventStates>(&path));
        let saved = read.await.map_err(file_error)?.ok_or_else(|| file_error("mysql.save_events has not run"))?;

        let client = Client::new(&self.server, context);
        let restore = |(alter, is_enabled): &(String, bool)| {
            format!("{alter} {};\n", if *is_enabled { "ENABLE" } else { "DISABLE" })
        };
        let mut script = String::from_iter(saved.events.iter().map(restore));
        // The probe of the scheduler reports one that is disabled.
        if client.read_events().await?.scheduler != "DISABLED" {
            script += &format!("SET GLOBAL event_scheduler = {};", u8::from(saved.scheduler == "ON"));
        }

        client.alter_events(&script).await?;
        Ok(ActionSuccess::changed(format!("restored {} event(s)", saved.events.len()), Value::Null))
    }

    self_verifying!();
}
