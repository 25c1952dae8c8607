//! Keeps logical consumers behind the synchronous standbys, and `pg.check_consumers`, which lists those that were not.
//!
//! PostgreSQL sends a commit to consumers without waiting for a standby. From version 17, a slot with the option
//! `failover` waits for the physical slots in `synchronized_standby_slots`.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pg::PgCheckConsumersParams,
    outcome::{DryRunObservation, Fault},
    replication::slots::member_slot_name,
};
use serde_json::{Value, json};

use super::{
    replica::quorum::read_setting,
    server::{find_and_inspect, open_session},
};
use crate::{
    PostgreSql,
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// Records on each server that Baton manages [`AWAITED_SLOTS`].
const HOLD_SETTING: &str = "baton.hold_consumers";
const AWAITED_SLOTS: &str = "synchronized_standby_slots";

/// A missing or lost slot would hold the consumers forever.
const AWAITABLE_SLOTS_QUERY: &str = "SELECT coalesce(string_agg(slot_name, ',' ORDER BY slot_name), '')
    FROM pg_replication_slots WHERE slot_name = ANY($1::text[]) AND wal_status IS DISTINCT FROM 'lost'
    AND NOT pg_is_in_recovery()";

const CONSUMERS_QUERY: &str = "SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots s
    WHERE slot_type = 'logical' AND NOT ($1 AND coalesce((to_jsonb(s) ->> 'failover')::bool, false))
    AND slot_name = ANY(string_to_array(coalesce(current_setting('baton.permanent_slots', true), ''), ',')) ORDER BY 1)";

pub(super) fn are_held(server: &LocalPgServer) -> bool {
    server.auto_conf_value(HOLD_SETTING).is_some_and(|value| value == "on")
}

/// Returns the settings that must change, so that consumers wait for the current synchronous standbys, or no longer wait.
pub(super) async fn pending_settings(
    should_hold: bool,
    server: &LocalPgServer,
    session: &PgSession,
) -> Result<Vec<(&'static str, String)>, Fault> {
    let mut wanted = Vec::new();
    let is_users_setting = || !are_held(server) && server.configured_value(AWAITED_SLOTS).is_some();
    if should_hold && !is_users_setting() {
        let standbys = read_setting(session).await?.quorum().standbys;
        let names = Vec::from_iter(standbys.iter().map(|name| member_slot_name(name)));
        let slots = session.row(AWAITABLE_SLOTS_QUERY, &[&names]).await?.get(0);
        wanted.extend([(HOLD_SETTING, "on".to_owned()), (AWAITED_SLOTS, slots)]);
    } else if are_held(server) {
        wanted.extend([(HOLD_SETTING, String::new()), (AWAITED_SLOTS, String::new())]);
    }

    wanted.retain(|(name, value)| server.auto_conf_value(name).as_ref() != Some(value));
    Ok(wanted)
}

/// Writes the [`pending_settings`].
pub(super) async fn update_settings(
    should_hold: bool,
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    session: &PgSession,
) -> Result<(), Fault> {
    let pending = pending_settings(should_hold, server, session).await?;
    let settings = Vec::from_iter(pending.iter().map(|(name, value)| (*name, value.as_str())));
    if settings.is_empty() { Ok(()) } else { server.write_settings(status, &settings) }
}

async fn check_consumers(params: &PgCheckConsumersParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    if params.confirmed {
        return Ok(ActionSuccess::unchanged(
            "an operator has checked the consumers".to_owned(),
            json!({ "slots": [] }),
        ));
    }

    let list = async {
        let (server, status) = find_and_inspect(&params.server, context).await?;
        let have_waited = params.has_synchronous_wal && are_held(&server);
        let session = open_session(&server, &status, context).await?;
        Ok::<Vec<String>, Fault>(session.row(CONSUMERS_QUERY, &[&have_waited]).await?.get(0))
    };
    let no_response = |_| Err(Fault::new(btn::PG_LOCAL_CONNECTION, "the server does not respond", ""));
    let slots = match tokio::time::timeout(context.time_left() / 2, list).await.unwrap_or_else(no_response) {
        Err(fault) if !params.slots.is_empty() => {
            context.output().line(format!("Cannot check the consumers, so each of them counts: {fault}"));
            params.slots.clone()
        }
        listed => listed?,
    };

    // An empty result keeps the list of an earlier failover.
    Ok(match slots.is_empty() {
        true => ActionSuccess::unchanged("no consumer can be ahead".to_owned(), Value::Null),
        false => ActionSuccess::unchanged(
            format!("the consumer of {} may be ahead", slots.join(", ")),
            json!({ "slots": slots }),
        ),
    })
}

#[async_trait]
impl HostAction<PostgreSql> for PgCheckConsumersParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: check_consumers(self, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(check_consumers(self, context).await?)
    }
}
