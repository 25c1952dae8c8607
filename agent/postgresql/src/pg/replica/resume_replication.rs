//! `replica.resume_replication`: undoes `replica.stop_replication`. It contacts no server, so an abort can finish while
//! the primary is down.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::replica::ReplicaResumeReplicationParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;

use super::read_unverified_state;
use crate::{
    PostgreSql,
    pg::server::{conninfo::move_password_to_passfile, find_and_inspect},
};

#[async_trait]
impl HostAction<PostgreSql> for ReplicaResumeReplicationParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, _) = find_and_inspect(&self.server, context).await?;
        // The earlier run may have moved the role. This standby then fences the server that it used to follow.
        let undone = context.task().filter(|task| task.step.0.ends_with("/undo"));
        if let Some((task, run)) = undone.zip(server.run_that_stopped_replication())
            && task.run.to_string() != run
        {
            return Ok(DryRunObservation::InPlace {
                note: format!("replication on {} was stopped by {run}", server.name),
            });
        }

        Ok(match server.has_saved_wal_sources() {
            true => DryRunObservation::Differs { change: format!("resume replication on {}", server.name) },
            false => DryRunObservation::InPlace { note: format!("replication on {} is not stopped", server.name) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        if let Some(conninfo) = server.saved_primary_conninfo() {
            server.write_settings(&status, &[("primary_conninfo", &move_password_to_passfile(&server, &conninfo)?)])?;
        }
        server.enable_restore_command(&status)?;
        server.remove_saved_wal_sources()?;
        let summary = format!("resumed replication on {}", server.name);
        Ok(ActionSuccess::changed(summary, self.unchanged_data(context).await?))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        read_unverified_state(&self.server, context).await
    }
}
