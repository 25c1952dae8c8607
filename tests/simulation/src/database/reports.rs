//! The results of the actions, in the types that the real agent sends.

use baton_model::{
    database::{PgServerRole, PgServerState, WalSender},
    replication::{ReplicaState, ReplicationPosition, StreamPosition},
};

use super::{ModelServer, ModelServers, WalRecord};

const SYSTEM: &str = "1";

/// An odd number, because a position at the end of a WAL page has a special meaning.
pub(super) fn offset_after(records: usize) -> u64 {
    records as u64 * 100 + 1
}

pub(super) fn position_after(wal: &[WalRecord]) -> ReplicationPosition {
    let timeline = wal.last().map_or(1, |record| record.timeline);
    let stream = StreamPosition { timeline: timeline.into(), offset: offset_after(wal.len()) };
    ReplicationPosition { system_id: SYSTEM.to_owned(), streams: [("wal".to_owned(), stream)].into() }
}

impl ModelServer {
    fn offset(&self) -> u64 {
        offset_after(self.wal.len())
    }

    /// The end of the WAL that the server has written or replayed.
    pub(super) fn position(&self) -> ReplicationPosition {
        position_after(self.replayed())
    }
}

impl ModelServers {
    pub(super) fn replica_state(&self, host: &str) -> ReplicaState {
        let own = &self.servers[host];
        ReplicaState {
            is_primary: own.is_primary(),
            incarnation: own.is_running.then(|| own.starts.to_string()),
            position: (own.is_running || own.was_stopped_cleanly).then(|| own.position()),
            is_streaming: self.streams_from(host).is_some(),
            is_paused: own.is_paused(),
            downstreams: self.downstreams(host),
            quorum: own.is_primary().then(|| own.quorum.clone()),
            ..ReplicaState::default()
        }
    }

    pub(super) fn server_state(&self, host: &str) -> PgServerState {
        let own = &self.servers[host];
        let role = match (own.is_running, own.is_in_recovery) {
            (true, false) => PgServerRole::Primary,
            (true, true) => PgServerRole::Standby,
            (false, true) => PgServerRole::StoppedStandby,
            (false, false) if own.was_stopped_cleanly => PgServerRole::StoppedPrimary,
            (false, false) => PgServerRole::CrashedPrimary,
        };
        let synchronous = match own.quorum.required_acks {
            0 => String::new(),
            acks => format!("ANY {acks} ({})", Vec::from_iter(own.quorum.standbys.clone()).join(", ")),
        };
        let sender = |name: String| WalSender {
            address: name.clone(),
            state: "streaming".to_owned(),
            sync: if own.quorum.standbys.contains(&name) { "quorum" } else { "async" }.to_owned(),
            behind: own.offset() - self.servers[&name].offset(),
            replayed: offset_after(self.servers[&name].replayed().len()),
            name_is_shared: false,
            is_stalled: false,
            is_confirming: true,
            name,
        };

        PgServerState {
            starts_without_recovery: role == PgServerRole::StoppedPrimary,
            role,
            system: SYSTEM.to_owned(),
            timeline: own.timeline(),
            wal: own.is_running.then(|| own.offset()),
            replayed: own.is_standby().then(|| offset_after(own.replayed().len())),
            paused: own.is_paused(),
            upstream: self.streams_from(host).map(|upstream| format!("{upstream}:5432")),
            streaming: self.streams_from(host).is_some(),
            name: Some(host.to_owned()),
            synchronous,
            standbys: self.downstreams(host).into_iter().filter(|_| own.is_primary()).map(sender).collect(),
            replica: Some(self.replica_state(host)),
            ..PgServerState::default()
        }
    }
}
