//! `pg.sync_slots`: keeps copies of the primary's permanent replication slots on the standbys.
//!
//! A copy is never ahead of its consumer, so a stale copy repeats changes but leaves no gap. A copy that could not serve
//! its consumer is not created at all, because it would hide the gap.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::pg::PgSyncSlotsParams,
    outcome::{DryRunObservation, Fault},
    replication::slots::check_names,
};
use serde::Deserialize;
use serde_json::Value;

use crate::PostgreSql;

mod packing;
mod primary;
mod server;
mod standby;
mod unverified;

use server::{PrimarySlots, SlotServer};
pub(super) use unverified::{drop_unverified_copies, mark_all_unverified};

fn primary_slots(params: &PgSyncSlotsParams) -> Result<Option<PrimarySlots>, Fault> {
    let parsed = params.primary.as_ref().map(PrimarySlots::deserialize).transpose().map_err(|error| {
        let message = format!("\"primary\" is not a result of pg.sync_slots: {error}");
        Fault::new(btn::INVALID_PARAMS, message, "Register the result of pg.sync_slots on the primary, and pass it.")
    })?;
    // The names become paths, and only those in `permanent` have been validated.
    Ok(parsed.map(|mut primary| {
        primary.slots.retain(|slot| params.permanent.contains(&slot.name));
        primary
    }))
}

#[async_trait]
impl HostAction<PostgreSql> for PgSyncSlotsParams {
    fn validate(&self) -> Result<(), Fault> {
        check_names(&self.permanent)
            .map_err(|message| Fault::new(btn::INVALID_PARAMS, message, "Correct \"permanent\"."))?;
        primary_slots(self).map(drop)
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let local = SlotServer::connect(self, context).await?;
        let changes = match primary_slots(self)? {
            Some(primary) => standby::pending_changes(&local, &primary).await?,
            // The dry run of a switchover checks this step on the future primary.
            None if local.is_standby && context.task().is_none() => {
                vec!["read the slots once it is primary".to_owned()]
            }
            None => primary::pending_changes(&local).await?,
        };
        let name = &local.server.name;
        Ok(match changes.is_empty() {
            true => DryRunObservation::InPlace { note: format!("the replication slots of {name} are up to date") },
            false => DryRunObservation::Differs { change: format!("on {name}, {}", changes.join("; ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let local = SlotServer::connect(self, context).await?;
        let summary = format!("synchronized the replication slots of {}", local.server.name);
        match primary_slots(self)? {
            Some(primary) => standby::synchronize(local, &primary).await?,
            None => primary::prepare(&local).await?,
        }
        Ok(ActionSuccess::changed(summary, self.unchanged_data(context).await?))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        match self.primary {
            Some(_) => Ok(Value::Null),
            None => Ok(serde_json::json!(primary::export(&SlotServer::connect(self, context).await?).await?)),
        }
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
