//! `mssql.ag.synchronized`: checks that a replica has all commits that the primary acknowledged, or waits for that and
//! reports progress.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::{AgSynchronizationState, AgSynchronizedParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;
use tokio::time::Instant;

use super::{
    clusterless::FailoverProgressFile,
    decide::{RESTORE_REMEDY, ReplicaSynchronizationProgress, catch_up_positions, check_synchronization},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::wait_for_next_poll,
};
use crate::SqlServer;

#[async_trait]
impl HostAction<SqlServer> for AgSynchronizedParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match check_synchronization(&read_group_state(self, context).await?, is_strict(self))? {
            ReplicaSynchronizationProgress::Reached(note) => DryRunObservation::InPlace { note },
            ReplicaSynchronizationProgress::CatchingUp { note, .. } => DryRunObservation::Differs { change: note },
            ReplicaSynchronizationProgress::Blocked(fault) => DryRunObservation::Differs { change: fault.message },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        // The old primary of an unfinished failover may be offline, so waiting for it would never end. The undo's
        // `mssql.ag.failover` deals with that, and does its own check before it moves the role.
        if context.is_undo()
            && let Some(unfinished) = FailoverProgressFile::new(&self.group, context).load()?
        {
            let summary = format!("not checked: the {unfinished} is unfinished");
            return Ok(ActionSuccess::unchanged(summary, json!({ "primary": null })));
        }
        // The largest send queue seen so far. Progress is reported as a percentage of this size.
        let mut max_queue_kb = 0_i64;
        let (mut positions, mut advanced_at) = (None, Instant::now());
        loop {
            let state = sessions.read_state().await?;
            let pending = match check_synchronization(&state, is_strict(self)) {
                Ok(ReplicaSynchronizationProgress::Reached(note)) => {
                    let data = json!({ "primary": state.primary().map(|one| &one.name) });
                    return Ok(ActionSuccess::unchanged(note, data));
                }
                Ok(ReplicaSynchronizationProgress::Blocked(fault)) => return Err(fault.into()),
                Ok(ReplicaSynchronizationProgress::CatchingUp { note, behind_kb, rate_kb }) => {
                    max_queue_kb = max_queue_kb.max(behind_kb.unwrap_or(0));
                    let (estimate_text, percent) = estimate(behind_kb, rate_kb, max_queue_kb);
                    context.progress(format!("{note}{estimate_text}"), percent);
                    Fault::new(
                        btn::AG_NOT_SYNCHRONIZED,
                        format!("the availability replica is not synchronized: {note}{estimate_text}"),
                        "Set \"wait: true\" to wait for the replica, or investigate why it is lagging.",
                    )
                }
                // The error may only mean that the instance is restarting, so keep waiting. A split brain never gets
                // here, because `read_state` above fails on it.
                Err(fault) => {
                    // Show the reason to the operator, since the wait may take hours.
                    context.progress(&fault.message, None);
                    fault
                }
            };
            if !self.wait {
                return Err(pending.into());
            }

            let current = catch_up_positions(&state, is_strict(self));
            if current != positions {
                (positions, advanced_at) = (current, Instant::now());
            }
            if let Some(stalled) = positions.as_ref().filter(|own| advanced_at.elapsed() >= own.stall_timeout) {
                let message = format!("no progress for {} s: {}", stalled.stall_timeout.as_secs(), pending.message);
                return Err(Fault::new(btn::AG_CANNOT_SYNCHRONIZE, message, RESTORE_REMEDY).into());
            }

            if !wait_for_next_poll(context).await {
                let message = format!("{} (still unmet when the step timed out or was cancelled)", pending.message);
                return Err(Fault::new(&pending.code, message, pending.remedy).into());
            }
        }
    }
}

fn is_strict(params: &AgSynchronizedParams) -> bool {
    params.state == AgSynchronizationState::Synchronized
}

/// Formats an estimate such as `, 12 MB to send at 3 MB/s, about 4 s`, and returns the percentage complete. Unknown
/// values are omitted.
fn estimate(behind_kb: Option<i64>, rate_kb: Option<i64>, max_queue_kb: i64) -> (String, Option<u8>) {
    let Some(behind) = behind_kb else { return (String::new(), None) };
    let mut estimate_text = format!(", {behind} KB to send");
    if let Some(rate) = rate_kb.filter(|rate| *rate > 0) {
        estimate_text.push_str(&format!(" at {rate} KB/s, about {} s", (behind + rate - 1) / rate));
    }
    let percent = (max_queue_kb > 0)
        .then(|| u8::try_from((max_queue_kb - behind).max(0) * 100 / max_queue_kb).unwrap_or(100).min(99));
    (estimate_text, percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_up_estimate_omits_queue_size_and_rate_when_unknown() {
        assert_eq!(estimate(None, Some(3), 10), (String::new(), None));
        assert_eq!(estimate(Some(10), None, 40), (", 10 KB to send".to_owned(), Some(75)));
        assert_eq!(estimate(Some(10), Some(0), 0), (", 10 KB to send".to_owned(), None));
        assert_eq!(estimate(Some(10), Some(3), 10), (", 10 KB to send at 3 KB/s, about 4 s".to_owned(), Some(0)));
        assert_eq!(estimate(Some(0), Some(3), 10).1, Some(99), "not yet synchronized is not done");
    }
}
