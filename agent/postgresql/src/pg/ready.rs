//! `pg.ready`: checks whether a standby could take over now, and lists all blockers at once.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::pg::PgReadyParams,
    outcome::{DryRunObservation, Fault},
    size::ByteSize,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::checks::find_promotion_obstacles;
use super::server::{
    ConnectedServer, POLL_INTERVAL_MAX,
    conflict::{CONFLICT_THRESHOLD, RecoveryConflict, current_conflict, lasting_conflict},
    conninfo::{application_name, standby_name},
    find_and_inspect,
    proof::{NoDataLossProof, PromotionCandidate},
    slots,
    state::{StandbyReplicationState, read_confirmed_standby_state, read_standby_state},
};
use crate::{PostgreSql, postgres::PgSession, postmaster::PgServerMode};

/// The reasons why a standby cannot be promoted, and whether waiting will resolve them.
struct StandbyPromotionBlockers {
    replication: StandbyReplicationState,
    reasons: Vec<String>,
    /// Whether the only problem is that the standby is still receiving or replaying WAL, so that waiting may resolve
    /// it.
    is_catching_up: bool,
    /// The session with the standby, or `None` if the server is not running.
    session: Option<PgSession>,
}

/// Reads the standby's system identifier, timeline, and the name under which its primary lists it. The name may have to
/// be queried from the running server, because Patroni and many DBAs set `primary_conninfo` in `postgresql.conf` or an
/// included file.
pub(super) async fn read_promotion_candidate(standby: &ConnectedServer<'_>) -> Result<PromotionCandidate, Fault> {
    let ConnectedServer { server, status, session, .. } = standby;
    let conninfo = match server.auto_conf_value("primary_conninfo") {
        Some(conninfo) => conninfo,
        None => session.row("SELECT current_setting('primary_conninfo')", &[]).await?.get(0),
    };
    let (system, timeline) = (status.control.system, server.timeline(&status.control));
    let name = match application_name(&conninfo) {
        Some(name) => name,
        None => standby_name(&conninfo, session.row("SELECT current_setting('cluster_name')", &[]).await?.get(0)),
    };
    Ok(PromotionCandidate { system, timeline, name: Some(name) })
}

fn describe_conflict(conflict: RecoveryConflict) -> String {
    let remedy = conflict.pid().map(|pid| format!(". To terminate that session: SELECT pg_terminate_backend({pid})"));
    format!("its WAL replay is blocked by {conflict}{}", remedy.unwrap_or_default())
}

/// Collects the reasons why the standby cannot be promoted. The cause of slow WAL replay is investigated only if
/// `is_slow` is true, because every extra query extends the outage.
async fn check_takeover_blockers(
    ready: &PgReadyParams,
    is_slow: bool,
    context: &ActionContext,
) -> Result<StandbyPromotionBlockers, Fault> {
    let (server, status) = find_and_inspect(&ready.server, context).await?;
    if status.mode() != PgServerMode::ReadOnly {
        let reasons = vec![format!("it is not a running standby: {}", status.describe())];
        return Ok(StandbyPromotionBlockers {
            replication: StandbyReplicationState::default(),
            reasons,
            is_catching_up: false,
            session: None,
        });
    }
    let standby = ConnectedServer::connect(server, status, context).await?;
    let session = &standby.session;
    // Confirming that the standby is streaming takes time, and clients are waiting for the new primary. Skip that check
    // if an earlier step supplied `proof` that no commit is lost, because the standby then need not be streaming.
    let replication = match ready.proof {
        Some(_) => read_standby_state(session).await?,
        None => read_confirmed_standby_state(session).await?,
    };
    let mut reasons = find_promotion_obstacles(&standby, ready.proof.is_some()).await?;
    if replication.is_paused {
        // The message advises resuming replay only if an operator paused it. If PostgreSQL paused replay itself,
        // resuming would shut the standby down or promote it.
        reasons.push(
            "WAL replay is paused; see the PostgreSQL log for the reason. Only if an operator paused it, \
             run: SELECT pg_wal_replay_resume()"
                .to_owned(),
        );
    }
    if replication.delay_ms > 0 {
        reasons.push(format!("WAL replay is delayed by {} ms (recovery_min_apply_delay)", replication.delay_ms));
    }
    let is_healthy = reasons.is_empty();
    let mut may_catch_up = ready.proof.is_some();
    match &ready.proof {
        Some(registered) => {
            let proof = NoDataLossProof::from_registered(registered, &read_promotion_candidate(&standby).await?)?;
            if !proof.is_met(replication.replayed) {
                reasons.push(format!(
                    "{}, but the standby has replayed only up to {}",
                    proof.describe(),
                    replication.replayed
                ));
                may_catch_up = can_still_catch_up(registered, &proof, &replication);
                if is_slow {
                    reasons.extend(current_conflict(session).await?.map(describe_conflict));
                }
            }
        }
        None if replication.upstream.is_none() => reasons.push("it is not streaming from any server".to_owned()),
        None => {
            let end = replication.upstream_wal_end.unwrap_or(replication.replayed);
            if end < replication.replayed {
                reasons.push(format!(
                    "its WAL has diverged: it reaches {}, but the upstream's WAL ends at {end}",
                    replication.replayed
                ));
            }
            let lag_bytes = end.0.saturating_sub(replication.replayed.0);
            if lag_bytes > ready.lag.0 {
                reasons.push(format!(
                    "its replication lag is {}, above the limit of {}",
                    ByteSize(lag_bytes).format_rounded(),
                    ready.lag.format_rounded()
                ));
            }
            reasons.extend(lasting_conflict(session).await?.map(describe_conflict));
        }
    }
    Ok(StandbyPromotionBlockers {
        replication,
        is_catching_up: is_healthy && !reasons.is_empty() && may_catch_up,
        reasons,
        session: Some(standby.session),
    })
}

/// Whether the standby can still get all of the old primary's WAL.
///
/// If the primary has crashed, the standby can only replay what it has already received. That amount is known only
/// after the standby stops streaming, because until then it may still be flushing received WAL.
fn can_still_catch_up(registered: &Value, proof: &NoDataLossProof, replication: &StandbyReplicationState) -> bool {
    registered["role"] != "dead" || replication.upstream.is_some() || proof.is_met(replication.received)
}

#[async_trait]
impl HostAction<PostgreSql> for PgReadyParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let found = check_takeover_blockers(self, false, context).await?;
        // Check for unused replication slots only here, in `observe`. The `act` method skips this check, because it
        // runs during the outage and must be fast.
        let slots = match &found.session {
            Some(session) => slots::format_slot_warnings(self.server.name(), session).await,
            None => String::new(),
        };
        Ok(match found.reasons.is_empty() {
            true => DryRunObservation::InPlace {
                note: format!("the standby is ready to take over at {}{slots}", found.replication.replayed),
            },
            false => DryRunObservation::Differs {
                change: format!("the standby must be ready to take over: {}", found.reasons.join("; ")),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
        let mut found = check_takeover_blockers(self, false, context).await?;
        while found.is_catching_up && backoff.pause(context).await {
            found = match check_takeover_blockers(self, started.elapsed() >= CONFLICT_THRESHOLD, context).await {
                // The step timed out during this check. Report the problems that the previous check found, which are
                // more useful than a timeout error.
                Err(_) if context.is_overdue() => break,
                next => next?,
            };
        }
        if !found.reasons.is_empty() {
            let message = format!("standby {} cannot take over: {}", self.server.name(), found.reasons.join("; "));
            return Err(Fault::new(btn::PG_STANDBY_UNFIT, message, "Fix these problems, then retry the step.").into());
        }
        let summary = format!("the standby is ready to take over at {}", found.replication.replayed);
        Ok(ActionSuccess::unchanged(summary, json!({ "wal": found.replication.replayed.0 })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::Lsn;

    #[test]
    fn standby_does_not_wait_for_wal_from_crashed_primary() {
        let waits_for = |role: &str, received: u64, upstream: Option<&str>| {
            let replication = StandbyReplicationState {
                received: Lsn(received),
                upstream: upstream.map(str::to_owned),
                ..StandbyReplicationState::default()
            };
            can_still_catch_up(&json!({ "role": role, "wal": 100 }), &NoDataLossProof::WalEnd(Lsn(100)), &replication)
        };
        let waits = |role: &str, received: u64| waits_for(role, received, None);
        assert!(!waits("dead", 99));
        assert!(waits_for("dead", 99, Some("10.0.0.11:5432")), "a slow disk has not flushed the last WAL yet");
        assert!(waits("dead", 100), "all WAL is received and is being replayed");
        assert!(waits("stopped", 99) && waits("standby", 99));
    }
}
