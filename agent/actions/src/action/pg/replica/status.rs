//! `replica.status`: the data of `pg.state`, and the server's [`ReplicaState`].

use async_trait::async_trait;
use baton_model::{
    action::replica::ReplicaStatusParams,
    outcome::{DryRunObservation, Fault},
    replication::ReplicaState,
};

use super::{inspect, position, quorum, read_incarnation, replay_position, streaming_standbys, with_state};
use crate::action::{
    ActionContext, ActionFailure, ActionSuccess, HostAction,
    pg::{
        open_session,
        state::{ServerReplication, collect_state},
    },
};

async fn read_status(params: &ReplicaStatusParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    let (server, status) = inspect(&params.server, context).await?;
    let (data, summary, warnings, replication) = collect_state(&server, &status, context).await?;
    let own_position = |lsn| position(&status, server.timeline(&status.control), lsn);
    let state = match replication {
        ServerReplication::Down => ReplicaState { position: status.wal_end().map(own_position), ..Default::default() },
        ServerReplication::Standby { standby, senders } => ReplicaState {
            position: Some(replay_position(&server, &status, standby.replayed)),
            // A standby that is ahead of its upstream has diverged, although it stays connected.
            is_streaming: standby.upstream.is_some()
                && standby.upstream_wal_end.is_none_or(|end| end >= standby.replayed),
            is_delayed: standby.delay_ms > 0,
            downstreams: streaming_standbys(&senders),
            ..Default::default()
        },
        ServerReplication::Primary { flushed, senders } => {
            let text = |key: &str| data[key].as_str().unwrap_or_default();
            let quorum = match quorum::waits_for_standbys(text("synchronous_commit")) {
                true => quorum::parse_standby_names(text("synchronous")),
                // The value may be an override for the agent's own role.
                false => quorum::read_setting(&open_session(&server, &status, context).await?).await?.quorum(),
            };
            ReplicaState {
                is_primary: true,
                position: Some(own_position(flushed)),
                downstreams: streaming_standbys(&senders),
                quorum: Some(quorum),
                ..Default::default()
            }
        }
    };
    let state = ReplicaState { incarnation: read_incarnation(&server, &status)?, ..state };
    Ok(ActionSuccess { summary: summary + &warnings, data: with_state(data, &state), changed: Some(false) })
}

#[async_trait]
impl HostAction for ReplicaStatusParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: read_status(self, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(read_status(self, context).await?)
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        true
    }
}
