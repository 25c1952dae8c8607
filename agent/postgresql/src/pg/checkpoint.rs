//! Runs checkpoints before a shutdown, so that the shutdown has little left to write.

use std::time::Duration;

use baton_agent_host::action::ActionContext;
use baton_model::outcome::Fault;
use tokio::time::{Instant, timeout};

use super::server::open_session;
use crate::postmaster::{LocalPgServer, LocalPgServerStatus};

/// Clients change too little during such a checkpoint to make another one worthwhile.
const QUICK_CHECKPOINT: Duration = Duration::from_millis(200);
/// The part of a step's timeout reserved for the shutdown, so that the preceding checkpoint cannot use it up.
const SHUTDOWN_TIME_RESERVE: Duration = Duration::from_secs(15);

pub(super) async fn checkpoint(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<(), Fault> {
    context.progress(format!("running a checkpoint on {}", server.name), None);
    Ok(open_session(server, status, context).await?.batch("CHECKPOINT").await?)
}

/// The shutdown must write what clients changed during the last checkpoint. This repeats the checkpoint while that
/// shrinks the remainder, and another one fits well into `time_limit`.
pub(super) async fn checkpoint_until_quick(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    time_limit: Duration,
    context: &ActionContext,
) -> Result<(), Fault> {
    let started = Instant::now();
    checkpoint(server, status, context).await?;
    let mut took = started.elapsed();
    while took >= QUICK_CHECKPOINT && started.elapsed() + took < time_limit / 2 {
        let (begun, previous) = (Instant::now(), took);
        // A repetition that fails or is no faster must not prevent the shutdown.
        let repeated = timeout(previous, checkpoint(server, status, context)).await;
        took = begun.elapsed();
        if let Ok(Err(fault)) = &repeated {
            context.output().line(format!("another checkpoint before the shutdown failed: {fault}"));
        }
        if !matches!(repeated, Ok(Ok(()))) || took > previous / 2 {
            break;
        }
    }
    Ok(())
}

/// Returns the timeout for the checkpoint before a shutdown. `left` is the time available for the checkpoint and the
/// shutdown together.
pub(super) fn checkpoint_timeout(left: Duration) -> Duration {
    left.saturating_sub(SHUTDOWN_TIME_RESERVE).max(left / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_timeout_reserves_time_for_shutdown() {
        for (left, time_limit) in [(60, 45), (20, 10), (0, 0)] {
            assert_eq!(checkpoint_timeout(Duration::from_secs(left)), Duration::from_secs(time_limit));
        }
    }
}
