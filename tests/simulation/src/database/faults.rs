//! Makes a model server pause or slow down its replay, or refuse the agent's queries.

use serde::{Deserialize, Serialize};

use super::ModelServers;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerFault {
    PausedReplay,
    /// The standby replays half as fast as the primary writes.
    SlowReplay,
    /// Replication continues, and so do the client's commits.
    FailingQueries,
}

#[derive(Debug, Clone)]
pub(super) struct HeldReplay {
    /// The number of records that have been replayed.
    pub length: usize,
    pub is_paused: bool,
    /// The upstream that has streamed without a break since the fault began, and its number of starts.
    pub receiver: Option<(String, u64)>,
    advances: u64,
}

impl ModelServers {
    pub fn inject(&mut self, host: &str, fault: ServerFault) {
        let receiver = self.streams_from(host).map(|upstream| (upstream.to_owned(), self.servers[upstream].starts));
        let own = self.server(host);
        if fault == ServerFault::FailingQueries {
            own.refuses_queries = true;
        } else if own.is_standby() {
            let is_paused = fault == ServerFault::PausedReplay;
            own.replay = Some(HeldReplay { length: own.replayed().len(), is_paused, receiver, advances: 0 });
        }
    }

    pub fn end_faults(&mut self, host: &str) {
        let own = self.server(host);
        (own.replay, own.refuses_queries) = (None, false);
    }

    pub(super) fn advance_replay(&mut self, host: &str) {
        let is_streaming = self.streams_from(host).is_some();
        let own = self.server(host);
        let Some(replay) = &mut own.replay else { return };

        replay.advances += 1;
        replay.receiver.take_if(|_| !is_streaming);
        if !replay.is_paused && replay.advances.is_multiple_of(2) {
            replay.length = own.wal.len().min(replay.length + 1);
        }
    }
}
