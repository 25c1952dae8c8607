//! Determines the LSN at which a standby's WAL ends. That LSN is known only once the standby has replayed all its local
//! WAL.
//!
//! A standby that accepts connections has not necessarily finished that replay. Most have, but a standby that crashed
//! between its promotion and its first checkpoint accepts connections much earlier. This module therefore waits for the
//! replay to finish.

use std::time::Duration;

use baton_agent_host::action::{ActionContext, PollBackoff};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::{
    POLL_INTERVAL_MAX, closed_standby, open_session,
    state::{read_replay_wait_event, read_standby_state},
};
use crate::postmaster::{LocalPgServer, LocalPgServerStatus, Lsn};

/// If the replay LSN does not advance for this long and replay is not blocked, the standby is assumed to have replayed
/// all its WAL. This fallback is needed because PostgreSQL shows no wait event while a slow `restore_command` runs.
const REPLAY_IDLE_THRESHOLD: Duration = Duration::from_secs(5);

/// Returns the LSN at which the standby's WAL ends. If that is uncertain, returns `None` and writes the reason to the
/// task output.
pub async fn read_standby_wal_end(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<Option<Lsn>, Fault> {
    if status.is_closed_standby() {
        return closed_standby::read_wal_end(server, status, context).await;
    }

    let session = open_session(server, status, context).await?;
    let deadline = Instant::now() + context.time_left() / 2;
    let (mut backoff, mut previous_lsn, mut last_advance) =
        (PollBackoff::up_to(POLL_INTERVAL_MAX), Lsn::default(), Instant::now());
    loop {
        // Query the wait event before the replay LSN, so that the LSN is at least as recent as the event.
        let wait_event = read_replay_wait_event(&session).await?;
        let replication = read_standby_state(&session).await?;
        if replication.replayed != previous_lsn {
            (previous_lsn, last_advance) = (replication.replayed, Instant::now());
        }
        match has_replayed_all(&wait_event, replication.upstream.is_some(), last_advance.elapsed()) {
            Some(true) => return Ok(Some(replication.replayed)),
            None if Instant::now() < deadline => {}
            Some(false) | None => {
                context.output().line(format!(
                    "could not determine the end of WAL on {}: replay is at {}, with wait event {wait_event:?}",
                    server.name, replication.replayed
                ));
                return Ok(None);
            }
        }
        backoff.pause(context).await;
    }
}

/// Whether a standby has replayed all its local WAL. Returns `Some(false)` if replay is paused or delayed, and `None`
/// if it may still be in progress. `idle_time` is the time since the replay LSN last advanced.
fn has_replayed_all(wait_event: &str, is_streaming: bool, idle_time: Duration) -> Option<bool> {
    // A standby starts streaming only at the end of its local WAL.
    if is_streaming {
        return Some(true);
    }
    match wait_event {
        "RecoveryWalStream" | "RecoveryRetrieveRetryInterval" => Some(true),
        "RecoveryPause" | "RecoveryApplyDelay" => Some(false),
        "" | "RestoreCommand" if idle_time >= REPLAY_IDLE_THRESHOLD => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: replay paused for a millisecond to wait for the disk, and this was mistaken for the end of WAL.
    /// A standby that lacked the remaining WAL could then be promoted.
    #[test]
    fn end_of_standby_wal_replay_is_detected_from_wait_event() {
        let briefly = Duration::from_millis(50);
        for (wait_event, is_streaming, idle_time, expected) in [
            ("DataFileRead", false, briefly, None),
            ("DataFileRead", false, REPLAY_IDLE_THRESHOLD, None),
            ("RecoveryConflictSnapshot", false, REPLAY_IDLE_THRESHOLD, None),
            ("", false, briefly, None),
            ("", false, REPLAY_IDLE_THRESHOLD, Some(true)),
            ("RestoreCommand", false, briefly, None),
            ("RestoreCommand", false, REPLAY_IDLE_THRESHOLD, Some(true)),
            ("RecoveryRetrieveRetryInterval", false, Duration::ZERO, Some(true)),
            ("RecoveryWalStream", false, Duration::ZERO, Some(true)),
            ("RecoveryApplyDelay", false, REPLAY_IDLE_THRESHOLD, Some(false)),
            ("RecoveryPause", false, REPLAY_IDLE_THRESHOLD, Some(false)),
            ("RecoveryApplyDelay", true, Duration::ZERO, Some(true)),
        ] {
            assert_eq!(
                has_replayed_all(wait_event, is_streaming, idle_time),
                expected,
                "{wait_event:?} {is_streaming} {idle_time:?}"
            );
        }
    }
}
