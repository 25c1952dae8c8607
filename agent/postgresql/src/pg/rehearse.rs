//! `pg.rehearse`: tests a failover on a copy of the local standby, or on a restored backup.
//!
//! One task holds the copy's whole life, so no state spans steps and nothing needs an undo. A failover may be waiting
//! for the task to end, so a cancellation waits neither for the copy's processes nor for its deletion.

use std::{fmt::Display, time::Duration};

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_encoding::count;
use baton_model::{
    action::pg::PgRehearseParams,
    outcome::{DryRunObservation, Fault},
    rehearsal::RehearsalResult,
    time::TimeSpan,
};
use serde_json::json;
use tokio::time::Instant;

use self::{source::RehearsalSource, workspace::RehearsalWorkspace};
use crate::PostgreSql;

mod checks;
mod copy;
mod data_age;
mod server;
mod source;
mod workspace;

/// A rehearsal whose directory and sandbox exist.
struct Rehearsal<'a> {
    params: &'a PgRehearseParams,
    source: &'a RehearsalSource,
    workspace: &'a RehearsalWorkspace,
    context: &'a ActionContext,
}

fn failed(message: impl Display) -> Fault {
    let remedy = "Production was not changed. \"baton output RUN 1 HOST\" prints the log of the copy's server.";
    Fault::new(btn::REHEARSAL_FAILED, message.to_string(), remedy)
}

fn time_since(start: Instant) -> TimeSpan {
    TimeSpan(u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX))
}

impl Rehearsal<'_> {
    async fn run(&self, result: &mut RehearsalResult) -> Result<(), Fault> {
        if !result.is_restore {
            result.data_age = self.read_standby_age().await?;
        }
        let started = Instant::now();
        self.copy(result).await?;
        result.copy_time = Some(time_since(started));

        self.context.progress("recovering and promoting the copy", None);
        let started = Instant::now();
        self.write_configuration().await?;
        if result.is_restore {
            result.data_age = self.replay_archive().await?;
        }
        let isolated = self.workspace.disconnect(self.context).await?;
        let test = async {
            self.wait_until_promoted().await?;
            result.recovery_time = Some(time_since(started));
            self.run_checks(&isolated, &mut result.checks).await
        };
        tokio::select! {
            tested = test => tested,
            stopped = self.run_server(&isolated) => Err(stopped),
        }
    }

    /// Returns when too little space is free.
    async fn watch_space(&self) -> Fault {
        const INTERVAL: Duration = Duration::from_millis(200);
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Err(fault) = self.source.check_space(self.params, 0, self.context).await {
                return fault;
            }
        }
    }
}

async fn rehearse(
    params: &PgRehearseParams,
    result: &mut RehearsalResult,
    context: &ActionContext,
) -> Result<(), Fault> {
    RehearsalWorkspace::remove_leftovers(context).await?;
    let source = RehearsalSource::read(params, context).await?;
    source.check_room_for_copy(params, context).await?;
    let workspace = RehearsalWorkspace::create(&source, context).await?;
    let rehearsal = Rehearsal { params, source: &source, workspace: &workspace, context };
    let tested = tokio::select! {
        tested = rehearsal.run(result) => tested,
        fault = rehearsal.watch_space() => Err(fault),
    };
    context.progress("discarding the copy", None);
    let started = Instant::now();
    let discarded = workspace.discard().await.inspect(|()| result.discard_time = Some(time_since(started)));
    tested.and(discarded)
}

#[async_trait]
impl HostAction<PostgreSql> for PgRehearseParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let source = RehearsalSource::read(self, context).await?;
        // The task first deletes an earlier copy, which may be using the space.
        if context.task().is_none() {
            source.check_room_for_copy(self, context).await?;
        }
        let copy = match self.restore.is_empty() {
            true => format!("copy {} of {}", source.size.format_rounded(), source.server.name),
            false => "restore a backup".to_owned(),
        };
        let change = format!("{copy} into {}, then promote, check and delete the copy", self.directory);
        Ok(DryRunObservation::Differs { change })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut result = RehearsalResult { is_restore: !self.restore.is_empty(), ..RehearsalResult::default() };
        let ended = tokio::select! {
            biased;
            () = context.cancelled() => Err(failed("the rehearsal was stopped")),
            ended = rehearse(self, &mut result, context) => ended,
        };
        ended.inspect_err(|_| context.set_failure_data(json!(result)))?;
        let passed = format!("{} passed", count(result.checks.len(), "check"));
        let summary = [vec![passed, result.describe_data_age()], result.describe_phases()].concat().join("; ");
        Ok(ActionSuccess::changed(summary, json!(result)))
    }

    /// The rehearsal may have caused the crash.
    fn repeatable(&self) -> bool {
        false
    }

    fn verifies_effect(&self) -> bool {
        true
    }
}
