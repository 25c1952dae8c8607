//! The `replica.*` actions for PostgreSQL. Their results carry a [`ReplicaState`], from which the coordinators verify
//! that a promotion loses no acknowledged commit.

use std::collections::BTreeSet;

use baton_agent_host::{
    action::{ActionContext, ActionSuccess},
    system::processes::ProcessHandle,
};
use baton_model::{
    action::pg::PgServer,
    outcome::Fault,
    replication::{REPLICA_KEY, ReplicaState, ReplicationPosition, StreamPosition},
};
use serde_json::{Value, json};

use super::server::{
    ConnectedServer, find_and_inspect,
    state::{WalSenderState, is_name_shared},
    wal_reader::find_wal_end,
};
use crate::postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, switch_points, timeline_at};

mod catch_up;
mod check_upstream;
mod closed_standby;
pub(super) mod durable_log;
mod promote;
pub(super) mod quorum;
mod resume_replication;
mod status;
mod stop;
mod stop_replication;
pub(super) mod unmanaged;

/// The name of PostgreSQL's only log in a [`ReplicationPosition`].
const WAL_STREAM: &str = "wal";
/// A standby's name while `replica.catch_up` fetches WAL. No synchronous setting lists it.
const CATCH_UP_APPLICATION_NAME: &str = "baton_catch_up";

impl<'a> ConnectedServer<'a> {
    /// Connects if `is_expected` accepts the server's status. `role` describes that status for the error message.
    async fn expect(
        (server, status): (LocalPgServer, LocalPgServerStatus),
        role: &str,
        is_expected: fn(&LocalPgServerStatus) -> bool,
        context: &'a ActionContext,
    ) -> Result<Self, Fault> {
        if !is_expected(&status) {
            let message = format!("{} is not a running {role}: {}", server.name, status.describe());
            return Err(Fault::new(
                btn::PG_START_FAILED,
                message,
                "Start the server in that role, then retry the step.",
            ));
        }
        Self::connect(server, status, context).await
    }

    fn replay_position(&self, replayed: Lsn) -> ReplicationPosition {
        replay_position(&self.server, &self.status, replayed)
    }

    /// Builds the action's result, adding the server's incarnation to `state`.
    fn report(&self, summary: String, changed: bool, state: ReplicaState) -> Result<ActionSuccess, Fault> {
        let state = ReplicaState { incarnation: read_incarnation(&self.server, &self.status)?, ..state };
        Ok(ActionSuccess::changed_if(changed, summary, with_state(json!({}), &state)))
    }
}

/// Identifies the postmaster in `status`. Call this after the queries: it fails if that postmaster has exited, because
/// their results could then come from its successor.
fn read_incarnation(server: &LocalPgServer, status: &LocalPgServerStatus) -> Result<Option<String>, Fault> {
    let Some(postmaster) = status.postmaster() else { return Ok(None) };
    if matches!(ProcessHandle::open(postmaster), Ok(None)) {
        let message = format!("{} stopped while its state was being read", server.name);
        return Err(Fault::new(btn::PG_START_FAILED, message, "Retry the step."));
    }
    Ok(server.incarnation(status))
}

fn position(status: &LocalPgServerStatus, timeline: u32, lsn: Lsn) -> ReplicationPosition {
    let wal = StreamPosition { timeline: timeline.into(), offset: lsn.0 };
    ReplicationPosition { system_id: status.control.system.to_string(), streams: [(WAL_STREAM.to_owned(), wal)].into() }
}

/// The position at which the server's timeline left the one before.
pub(super) fn fork_position(server: &LocalPgServer, status: &LocalPgServerStatus) -> Option<ReplicationPosition> {
    let history = server.read_history(server.timeline(&status.control))?;
    let (parent, end) = switch_points(&history).last()?;
    Some(position(status, parent, end))
}

/// The position of a primary that was shut down cleanly: the end of its checkpoint record, where its standbys end too.
async fn shutdown_position(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Option<ReplicationPosition>, Fault> {
    if status.wal_end().is_none() {
        return Ok(None);
    }
    let (timeline, checkpoint) = (server.timeline(&status.control), status.control.checkpoint);
    let end = find_wal_end(server, timeline, checkpoint, checkpoint, context).await?;
    Ok(end.map(|end| position(status, timeline, end)))
}

fn replay_position(server: &LocalPgServer, status: &LocalPgServerStatus, replayed: Lsn) -> ReplicationPosition {
    position(status, replay_timeline(server, status, replayed), replayed)
}

/// A standby may have received WAL of a timeline that its replay has not reached, and `pg_control` lags until the next
/// restartpoint, so the timeline comes from the history file.
fn replay_timeline(server: &LocalPgServer, status: &LocalPgServerStatus, replayed: Lsn) -> u32 {
    let newest = server.timeline(&status.control);
    let timeline = match server.read_history(newest) {
        Some(history) => timeline_at(&history, replayed).unwrap_or(newest),
        None => status.control.timeline,
    };
    timeline.max(status.control.timeline)
}

/// The standbys that stream from a primary. A name that two servers use identifies neither.
fn streaming_standbys(senders: &[WalSenderState]) -> BTreeSet<String> {
    let streaming = senders.iter().filter(|sender| sender.is_streaming_standby());
    streaming.filter(|sender| !is_name_shared(&sender.name, senders)).map(|sender| sender.name.clone()).collect()
}

fn format_position(position: &ReplicationPosition) -> String {
    let wal = position.streams.get(WAL_STREAM);
    wal.map_or_else(
        || "an unknown position".to_owned(),
        |wal| format!("{} on timeline {}", Lsn(wal.offset), wal.timeline),
    )
}

fn with_state(mut data: Value, state: &ReplicaState) -> Value {
    data[REPLICA_KEY] = json!(state);
    data
}

/// The result data of a task that was superseded before it could finish. It has no position, so it proves nothing.
async fn read_unverified_state(location: &PgServer, context: &ActionContext) -> Result<Value, Fault> {
    let (server, status) = find_and_inspect(location, context).await?;
    let incarnation = read_incarnation(&server, &status)?;
    Ok(with_state(json!({}), &ReplicaState { is_primary: status.accepts_writes(), incarnation, ..Default::default() }))
}

fn missing_parameter(name: &str) -> Fault {
    let message = format!("the parameter {name:?} is missing; the coordinators set it");
    Fault::new(btn::INVALID_PARAMS, message, "Run the step in a group that has a \"replication\" section.")
}
