//! Detects standbys whose WAL replay is delayed, paused or blocked by a query.
//!
//! PostgreSQL connects to a new upstream only after it has replayed the WAL that it already has. Until then the standby
//! does not stream, although its data is fine. Such a standby must not be rewound or replaced.

use baton_model::outcome::Fault;

use super::context::PgFollowContext;
use crate::{
    pg::server::{
        conflict::{RecoveryConflict, current_conflict},
        state::{StandbyReplicationState, read_replay_wait_event},
        upstream::UpstreamServerIdentity,
    },
    postgres::PgSession,
    postmaster::Lsn,
};

/// Why a standby does not replay the WAL that it has.
pub(super) enum WalReplayStallReason {
    /// Delayed by `recovery_min_apply_delay`.
    Delayed,
    Paused,
    Blocked(RecoveryConflict),
}

/// Returns the reason why the standby is not replaying its WAL. Returns `None` if nothing stops replay, or if the
/// standby has WAL that the upstream lacks.
///
/// `own` is the standby's timeline. `fork` is the LSN at which the upstream left that timeline for a newer one.
pub(super) async fn replay_hold(
    session: &PgSession,
    now: &StandbyReplicationState,
    (own, fork): (u32, Option<Lsn>),
    upstream: &UpstreamServerIdentity,
) -> Result<Option<WalReplayStallReason>, Fault> {
    let common_end = if own == upstream.timeline { Some(upstream.end) } else { fork };
    // If both servers are on the same timeline, ignore the received LSN. It may be ahead of the upstream's end-of-WAL
    // LSN simply because that value was read earlier.
    let position = if own == upstream.timeline { now.replayed } else { now.received.max(now.replayed) };
    if common_end.is_none_or(|end| position > end) {
        return Ok(None);
    }
    if now.is_paused {
        return Ok(Some(WalReplayStallReason::Paused));
    }
    if now.delay_ms > 0 && read_replay_wait_event(session).await? == "RecoveryApplyDelay" {
        return Ok(Some(WalReplayStallReason::Delayed));
    }
    Ok(current_conflict(session).await?.map(WalReplayStallReason::Blocked))
}

impl PgFollowContext<'_> {
    pub(super) fn describe_hold(&self, hold: &WalReplayStallReason) -> String {
        let cause = match hold {
            WalReplayStallReason::Delayed => "delayed by recovery_min_apply_delay".to_owned(),
            WalReplayStallReason::Paused => "paused".to_owned(),
            WalReplayStallReason::Blocked(conflict) => format!("blocked by {conflict}"),
        };
        let (server, upstream) = (&self.server.name, self.address());
        format!(
            "{server} will stream from {upstream} once it has replayed the WAL that it has already received, \
         but replay is {cause}"
        )
    }

    pub(super) fn hold_fault(&self, hold: &WalReplayStallReason) -> Fault {
        let remedy = "The standby's data was not changed. Cancel the blocking query or run SELECT \
         pg_wal_replay_resume(), then retry the step.";
        Fault::new(btn::PG_REPLAY_PAUSED, self.describe_hold(hold), remedy)
    }
}
