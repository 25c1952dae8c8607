//! Recognizes a standby that cannot finish its start, because no source has the WAL that it needs to become consistent.
//!
//! `pg_rewind` leaves such a server if the upstream has removed WAL since the fork point. The server refuses sessions
//! and waits for ever, so only its process titles tell.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{STREAMING_TIMEOUT, context::PgFollowContext};
use crate::{
    action::{ActionFailure, pg::stop::stop_standby},
    host::processes::{self, ProcessInfo},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One observation of a startup process that waits for a WAL segment.
struct SegmentWait {
    /// The segment's name without the timeline, because recovery tries several timelines in turn.
    segment: String,
    /// The pids of the WAL receiver and of `restore_command`.
    fetchers: BTreeSet<i32>,
    at: Instant,
}

impl PgFollowContext<'_> {
    /// Runs beside the server's start, and makes that fail. Cancelling the start instead would kill the server, and
    /// leave its lock files behind.
    pub(super) async fn stop_whenever_wal_is_missing(&self, lacks_wal: &mut bool) -> Result<Infallible, ActionFailure> {
        loop {
            self.wait_until_wal_is_missing().await?;
            *lacks_wal = true;
            stop_standby(self.server, self.context).await?;
        }
    }

    /// Returns only once the server has tried in vain to get one segment for [`STREAMING_TIMEOUT`].
    async fn wait_until_wal_is_missing(&self) -> Result<(), Fault> {
        let mut earlier: Option<SegmentWait> = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(wait) = self.read_segment_wait().await? else { continue };
            match earlier.as_ref().filter(|earlier| wait.segment <= earlier.segment) {
                Some(earlier) if earlier.at.elapsed() < STREAMING_TIMEOUT => {}
                // A fetcher that has run all the time is slow, and may still succeed.
                Some(earlier) if earlier.fetchers.is_disjoint(&wait.fetchers) => return Ok(()),
                _ => earlier = Some(wait),
            }
        }
    }

    async fn read_segment_wait(&self) -> Result<Option<SegmentWait>, Fault> {
        let status = self.server.inspect(self.context.lookup_timeout()).await?;
        let waiting = status.processes.iter().find_map(|process| Some((process.pid, awaited_segment(process)?)));
        let Some((startup, segment)) = waiting.filter(|_| status.is_starting()) else { return Ok(None) };

        let all = processes::all().await?;
        let commands = all.iter().filter(|process| process.parent == startup);
        let receivers = status.processes.iter().filter(|process| process.command_line().contains(": walreceiver"));
        let fetchers = commands.chain(receivers).map(|process| process.pid).collect();
        Ok(Some(SegmentWait { segment, fetchers, at: Instant::now() }))
    }
}

/// Parses a title such as `postgres: 15/main: startup waiting for 000000020000000000000008`.
fn awaited_segment(process: &ProcessInfo) -> Option<String> {
    let title = process.command_line();
    let (_, file) = title.split_once(": startup waiting for ")?;
    file.get(8..24).map(str::to_owned)
}
