//! Standbys whose WAL replay is held up: delayed, paused or blocked by a query.
//!
//! PostgreSQL connects to a new upstream only after it has replayed the WAL that it already has. Until then such a
//! standby does not stream, although nothing is wrong with its data. It must not be rewound or replaced for that.

use baton_model::outcome::Fault;

use super::Way;
use crate::{
    action::pg::{
        conflict::{RecoveryConflict, current_conflict},
        state::{Following, replay_waits_for},
        upstream::Identity,
    },
    host::{postgres::Session, postmaster::Lsn},
};

/// Why a standby does not replay the WAL that it has.
pub(super) enum ReplayHold {
    /// By `recovery_min_apply_delay`.
    Delayed,
    Paused,
    Blocked(RecoveryConflict),
}

/// `None` if replay is not held up, or if the standby has received WAL that the upstream lacks. `fork` is where the
/// upstream left the standby's timeline, `own`.
pub(super) async fn replay_hold(
    session: &Session,
    now: &Following,
    (own, fork): (u32, Option<Lsn>),
    upstream: &Identity,
) -> Result<Option<ReplayHold>, Fault> {
    let common_end = if own == upstream.timeline { Some(upstream.end) } else { fork };
    // On one timeline the standby may have received more since the upstream was asked.
    let position = if own == upstream.timeline { now.replayed } else { now.received.max(now.replayed) };
    if common_end.is_none_or(|end| position > end) {
        return Ok(None);
    }
    if now.is_paused {
        return Ok(Some(ReplayHold::Paused));
    }
    if now.delay_ms > 0 && replay_waits_for(session).await? == "RecoveryApplyDelay" {
        return Ok(Some(ReplayHold::Delayed));
    }
    Ok(current_conflict(session).await?.map(ReplayHold::Blocked))
}

impl Way<'_> {
    pub(super) fn describe_hold(&self, hold: &ReplayHold) -> String {
        let cause = match hold {
            ReplayHold::Delayed => "delayed by recovery_min_apply_delay".to_owned(),
            ReplayHold::Paused => "paused".to_owned(),
            ReplayHold::Blocked(conflict) => format!("blocked by {conflict}"),
        };
        let (server, upstream) = (&self.server.name, self.address());
        format!("{server} will stream from {upstream} once it has replayed the WAL that it has; replay is {cause}")
    }

    pub(super) fn hold_fault(&self, hold: &ReplayHold) -> Fault {
        let remedy = "Its data was not changed. End the blocking query or run SELECT pg_wal_replay_resume(), then \
                      retry the step. If the server paused by itself, correct the setting that its log names and \
                      restart it instead.";
        Fault::new("BTN-0845", self.describe_hold(hold), remedy)
    }
}
