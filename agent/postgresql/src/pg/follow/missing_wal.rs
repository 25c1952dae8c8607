//! Recognizes a standby that cannot finish its start, because no source has the WAL that it needs to become consistent.
//!
//! `pg_rewind` leaves such a server if the upstream has removed WAL since the fork point. The server refuses sessions
//! and waits for ever, so only its processes tell. Recovery starts a WAL receiver only when the archive and `pg_wal`
//! have nothing more, and another one only if that has failed.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use baton_agent_host::action::ActionFailure;
use tokio::time::Instant;

use super::{context::PgFollowContext, join::STREAMING_TIMEOUT};
use crate::pg::stop::stop_standby;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A WAL receiver that the upstream refuses lives for milliseconds.
const STALLED_POLL_INTERVAL: Duration = Duration::from_millis(30);
/// If this many WAL receivers bring no progress, the WAL is missing.
const RECEIVERS_MAX: usize = 3;

#[derive(Default)]
struct RecoveryProgress {
    /// The WAL files that recovery has read or awaited. It goes back from the checkpoint to the redo point, and tries
    /// several timelines, so any new one is progress.
    files: BTreeSet<String>,
    last_progress: Option<Instant>,
    /// The pids of the WAL receivers since recovery has stalled.
    receivers: BTreeSet<i32>,
}

impl RecoveryProgress {
    /// Takes a title such as `postgres: 15/main: startup waiting for 000000020000000000000008`.
    fn observe(&mut self, pid: i32, title: &str, now: Instant) {
        let startup = title.split_once(": startup waiting for ").or_else(|| title.split_once(": startup recovering "));
        if startup.is_some_and(|(_, file)| self.files.insert(file.trim().to_owned())) {
            self.last_progress = Some(now);
            self.receivers.clear();
        } else if title.contains(": walreceiver") && self.is_stalled(now) {
            self.receivers.insert(pid);
        }
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.last_progress.is_some_and(|last| now - last >= STREAMING_TIMEOUT)
    }

    fn lacks_wal(&self) -> bool {
        self.receivers.len() >= RECEIVERS_MAX
    }
}

impl PgFollowContext<'_> {
    /// Runs beside the server's start, and makes that fail. Cancelling the start instead would kill the server, and
    /// leave its lock files behind.
    pub(super) async fn stop_whenever_wal_is_missing(&self, lacks_wal: &mut bool) -> Result<Infallible, ActionFailure> {
        let mut progress = RecoveryProgress::default();
        loop {
            let pause = if progress.is_stalled(Instant::now()) { STALLED_POLL_INTERVAL } else { POLL_INTERVAL };
            tokio::time::sleep(pause).await;
            let status = self.server.inspect(self.context.lookup_timeout()).await?;
            for process in &status.processes {
                progress.observe(process.pid, &process.command_line(), Instant::now());
            }

            if (status.is_starting() || status.is_locked) && progress.lacks_wal() {
                *lacks_wal = true;
                progress = RecoveryProgress::default();
                stop_standby(self.server, self.context).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a minute of recovery. `sample` returns each second's activity and segment, and the WAL receiver's pid.
    fn lacks_wal(sample: impl Fn(u8) -> (&'static str, u8, Option<u8>)) -> bool {
        let started = Instant::now();
        let mut progress = RecoveryProgress::default();
        (0..60).any(|second| {
            let now = started + Duration::from_secs(second.into());
            let (activity, segment, receiver) = sample(second);
            progress.observe(1000, &format!("postgres: 15/main: startup {activity} 00000002{segment:016X}"), now);
            if let Some(pid) = receiver {
                progress.observe(pid.into(), "postgres: 15/main: walreceiver ", now);
            }
            progress.lacks_wal()
        })
    }

    #[test]
    fn absent_or_partial_segment_with_failing_receivers_is_missing() {
        assert!(lacks_wal(|second| ("waiting for", 8, Some(second))));
        assert!(lacks_wal(|second| ("recovering", 8, Some(second))));
        assert!(lacks_wal(|second| ("waiting for", 8 + second % 2, Some(second))));
    }

    #[test]
    fn replay_from_redo_point_to_checkpoint_is_progress() {
        assert!(!lacks_wal(|second| ("waiting for", if second == 0 { 99 } else { second }, Some(second))));
    }

    #[test]
    fn slow_archive_or_replay_is_not_missing_wal() {
        assert!(!lacks_wal(|_| ("waiting for", 8, None)));
        assert!(!lacks_wal(|second| ("recovering", 8, Some(second.min(10)))));
    }
}
