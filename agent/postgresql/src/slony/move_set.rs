//! `slony.move_set`: planned switchover of the Slony replication set to a new origin, without data loss.
//!
//! LOCK SET first blocks writes in all databases. MOVE SET then moves each database's set, and for a moment no node is
//! the origin. If the task fails or is cancelled between these two commands, a separate session runs UNLOCK SET to
//! restore the original state. A retry reads the state of both nodes and resumes the move.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    system::deadline::DeadlineAndCancellation,
};
use baton_model::{
    action::slony::SlonyMoveSetParams,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use futures::future::{join_all, try_join_all};
use serde_json::json;
use tokio::time::Instant;

use super::{
    blockers::{BlockingLockScope, blocked_fault, find_blockers},
    catch_up::SlonyNodePair,
    combine_observations,
    coverage::abbreviate,
    join_summaries,
    node::SlonyNode,
    node_pairs,
    slonik::SlonikScript,
    state::{SET_ID, SlonyNodeRole, SlonyNodeStatus, connect_and_read_status},
};
use crate::{PostgreSql, postgres::PgSession, sql::lock_timeout};

/// How long the subscriber may take to catch up before any lock is taken. A subscriber that needs longer is not ready
/// for a switchover.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a slon daemon to reconnect. A slon that loses its connection retries after 10 s.
const SLON_RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for LOCK SET, which waits for every open transaction on the server and blocks applications meanwhile.
const LOCK_SET_TIMEOUT: Duration = Duration::from_secs(30);
/// `lock_timeout` for the table locks that LOCK SET takes to create its triggers.
const LOCK_TIMEOUT: TimeSpan = TimeSpan::from_secs(2);
/// How long the subscriber may take to catch up while the replication set is locked. It allows for slon's 10 s retry
/// interval.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const MOVE_SET_TIMEOUT: Duration = Duration::from_secs(60);
const UNLOCK_SET_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How far one database's MOVE SET has progressed, derived from the state of both nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlonyMoveSetStage {
    /// The replication set is still on the old origin. An interrupted attempt may have left it locked.
    OnOldOrigin { locked: bool },
    /// No node is the origin: one node has sent MOVE SET, but the other node's slon daemon has not applied it yet. The
    /// pending move may be in either direction.
    NoOrigin,
    /// The replication set is on the new origin, but the old origin's subscription to it is not active yet.
    AwaitingSubscription,
    /// The replication set is on the new origin. `locked` is true if an earlier attempt to move the set off that node
    /// was interrupted after LOCK SET.
    OnNewOrigin { locked: bool },
    /// The replication set is on the new origin, and the old origin cannot be reached.
    OldOriginUnreachable { locked: bool },
}

impl SlonyMoveSetStage {
    fn is_moved(self) -> bool {
        matches!(self, SlonyMoveSetStage::OnNewOrigin { .. } | SlonyMoveSetStage::OldOriginUnreachable { .. })
    }
    fn is_left_locked(self) -> bool {
        matches!(
            self,
            SlonyMoveSetStage::OnNewOrigin { locked: true } | SlonyMoveSetStage::OldOriginUnreachable { locked: true }
        )
    }
}

fn derive_stage(
    old: (&SlonyNode, Option<&SlonyNodeStatus>),
    new: (&SlonyNode, Option<&SlonyNodeStatus>),
) -> Result<SlonyMoveSetStage, Fault> {
    let invalid = |message: String| {
        Fault::new(
            btn::SET_CANNOT_MOVE,
            message,
            "Check both nodes with slony.state. A set can only be moved between an origin and its subscriber.",
        )
    };
    let (old_node, Some(old_view)) = old else {
        return Err(invalid(format!("cannot move the replication set: {} has no Slony schema", old.0)));
    };
    let (new_node, Some(new_view)) = new else {
        return Err(invalid(format!("cannot move the replication set: {} has no Slony schema", new.0)));
    };
    let (Some(old_set), Some(new_set)) = (old_view.set(), new_view.set()) else {
        return Err(invalid(format!("{old_node} or {new_node} has no replication set")));
    };
    let (from, to) = (old_view.local_id, new_view.local_id);
    match (old_set.origin, new_set.origin) {
        (a, b) if a == from && b == from && from != to => match new_view.receives_from(from) {
            true => Ok(SlonyMoveSetStage::OnOldOrigin { locked: old_set.locked }),
            false => Err(invalid(format!("{new_node} has no active subscription to {old_node}"))),
        },
        (a, b) if a == to && b == from && from != to => Ok(SlonyMoveSetStage::NoOrigin),
        (a, b) if a == to && b == to && from != to => Ok(if old_view.receives_from(to) {
            SlonyMoveSetStage::OnNewOrigin { locked: new_set.locked }
        } else {
            SlonyMoveSetStage::AwaitingSubscription
        }),
        (a, b) if a == from && b == to => {
            Err(invalid(format!("both {old_node} and {new_node} report being the origin: split brain")))
        }
        (a, b) => Err(invalid(format!(
            "the nodes disagree on the origin: {old_node} (node {from}) reports node {a}, {new_node} (node \
             {to}) reports node {b}"
        ))),
    }
}

struct ReplicationSetMove {
    old: SlonyNode,
    new: SlonyNode,
}

impl ReplicationSetMove {
    async fn read_both_nodes(
        &self,
        context: &ActionContext,
    ) -> Result<(SlonyMoveSetStage, SlonyNodeStatus, SlonyNodeStatus), Fault> {
        let ((_, old), (_, new)) =
            tokio::try_join!(connect_and_read_status(&self.old, context), connect_and_read_status(&self.new, context))?;
        let stage = derive_stage((&self.old, old.as_ref()), (&self.new, new.as_ref()))?;
        Ok((stage, old.expect("a stage needs both views"), new.expect("a stage needs both views")))
    }

    /// Reads how far the move has progressed. If the new node reports being the origin, the move counts as complete
    /// even if the old origin is unreachable. This is safe because the old node gives up the origin role before the new
    /// node takes it.
    async fn stage(&self, context: &ActionContext) -> Result<SlonyMoveSetStage, Fault> {
        let fault = match self.read_both_nodes(context).await {
            Err(fault) if fault.code == btn::POSTGRES_CONNECTION_FAILED => fault,
            result => return result.map(|(stage, ..)| stage),
        };
        match connect_and_read_status(&self.new, context).await {
            Ok((_, Some(view))) if view.is_origin() => {
                Ok(SlonyMoveSetStage::OldOriginUnreachable { locked: view.role() == SlonyNodeRole::OriginLocked })
            }
            _ => Err(fault),
        }
    }

    /// Describes the final state for the operator.
    fn describe_result(&self, stage: SlonyMoveSetStage) -> String {
        let old = &self.old.name;
        let rest = if matches!(stage, SlonyMoveSetStage::OldOriginUnreachable { .. }) {
            "is unreachable"
        } else {
            "is a subscriber"
        };
        format!("{} is the origin, {old} {rest}", self.new.name)
    }

    /// Checks that both slon daemons are connected. Without them, MOVE SET returns immediately and leaves neither node
    /// as the origin.
    fn check_slons_connected(&self, old: &SlonyNodeStatus, new: &SlonyNodeStatus) -> Result<(), Fault> {
        for (node, view) in [(&self.old, old), (&self.new, new)] {
            if view.slons == 0 {
                let message = format!(
                    "cannot move the replication set: no slon is connected to {node}, so the move would \
                     leave no origin to accept writes"
                );
                return Err(Fault::new(
                    btn::MOVE_NEEDS_SLON,
                    message,
                    "Start slon (slony.start), check its log, then retry.",
                ));
            }
        }
        Ok(())
    }

    /// Like [`Self::check_slons_connected`], but gives the slon daemons time to reconnect after a server outage.
    async fn wait_for_slons(&self, context: &ActionContext) -> Result<(), Fault> {
        let end = context.limits().at_most(SLON_RECONNECT_TIMEOUT);
        loop {
            let (_, old, new) = self.read_both_nodes(context).await?;
            let Err(fault) = self.check_slons_connected(&old, &new) else { return Ok(()) };
            context.progress(format!("{}: waiting for both slon daemons", self.old.database), None);
            if !end.sleep(POLL_INTERVAL).await {
                return Err(fault);
            }
        }
    }

    /// The old origin's applications need no check, because LOCK SET fails cleanly if they block it.
    async fn read_blockers(&self, context: &ActionContext) -> Result<Vec<String>, Fault> {
        let mut sessions = Vec::new();
        for (node, scope) in [(&self.old, BlockingLockScope::SlonyTables), (&self.new, BlockingLockScope::AllTables)] {
            let session = node.open(context).await?;
            sessions.extend(find_blockers(&session, node, scope).await?);
        }
        Ok(sessions)
    }

    async fn check_not_blocked(&self, context: &ActionContext) -> Result<(), Fault> {
        let sessions = self.read_blockers(context).await?;
        if sessions.is_empty() { Ok(()) } else { Err(blocked_fault(&sessions)) }
    }

    /// Returns a suffix for the messages of a wait that began at `started`. It is empty while the wait is normal.
    async fn describe_blockers(&self, started: Instant, context: &ActionContext) -> String {
        if started.elapsed() < LOCK_TIMEOUT.to_std() {
            return String::new();
        }
        match self.read_blockers(context).await {
            Ok(sessions) if !sessions.is_empty() => format!("; blocked by {}", abbreviate(&sessions)),
            Ok(_) | Err(_) => String::new(),
        }
    }

    /// Waits until a slon has applied the MOVE SET sent by an interrupted attempt, in either direction.
    async fn wait_for_pending_move(&self, context: &ActionContext) -> Result<SlonyMoveSetStage, Fault> {
        let started = Instant::now();
        let mut slons_last_seen = started;
        loop {
            let (stage, old, new) = self.read_both_nodes(context).await?;
            if stage != SlonyMoveSetStage::NoOrigin {
                return Ok(stage);
            }
            let without_slon = [(&self.old, &old), (&self.new, &new)].into_iter().find(|(_, view)| view.slons == 0);
            match without_slon {
                None => slons_last_seen = Instant::now(),
                Some((node, _)) if slons_last_seen.elapsed() > SLON_RECONNECT_TIMEOUT => {
                    return Err(self.no_origin_fault(node));
                }
                Some(_) => {}
            }
            let blocked = self.describe_blockers(started, context).await;
            context.progress(
                format!("{}: no origin, waiting for MOVE SET to be applied{blocked}", self.old.database),
                None,
            );
            if !context.sleep(POLL_INTERVAL).await {
                let message = format!(
                    "neither Slony node accepts writes, because database {} has no origin: slon did not apply \
                 MOVE SET in time{blocked}",
                    self.old.database
                );
                return Err(Fault::new(
                    btn::MOVE_TIMED_OUT,
                    message,
                    "Check the logs of both slon daemons, then retry this step.",
                ));
            }
        }
    }

    /// Builds the error for a pending MOVE SET that cannot be applied because no slon daemon is connected to `node`.
    fn no_origin_fault(&self, node: &SlonyNode) -> Fault {
        let message = format!(
            "neither Slony node accepts writes, because database {} has no origin: MOVE SET was sent, but \
             no slon is connected to {} to apply it",
            self.old.database, node.name
        );
        let remedy = "Start that slon (slony.start) and retry this step. Both nodes reject writes until then. If the old origin is down, use slony.failover.";
        Fault::new(btn::SET_HAS_NO_ORIGIN, message, remedy)
    }

    /// Waits until the slon daemons are connected and the subscriber has caught up, so that the replication set can be
    /// locked and moved. Changes nothing.
    async fn wait_until_ready(&self, stage: SlonyMoveSetStage, context: &ActionContext) -> Result<(), Fault> {
        let stage =
            if stage == SlonyMoveSetStage::NoOrigin { self.wait_for_pending_move(context).await? } else { stage };
        if matches!(stage, SlonyMoveSetStage::OnOldOrigin { .. }) {
            self.wait_for_slons(context).await?;
        }
        if stage == (SlonyMoveSetStage::OnOldOrigin { locked: false }) {
            context.progress(format!("{}: waiting for {} to catch up", self.old.database, self.new.name), None);
            self.wait_for_catch_up(context, READY_TIMEOUT).await?;
            self.check_not_blocked(context).await?;
        }
        Ok(())
    }

    fn script(&self, old: &SlonyNodeStatus, new: &SlonyNodeStatus) -> SlonikScript {
        let mut script = SlonikScript::new(&[(old.local_id, &self.old), (new.local_id, &self.new)]);
        script.lock_timeout = (old.bounds_locks && new.bounds_locks).then(|| LOCK_TIMEOUT.to_std());
        script
    }

    async fn wait_for_catch_up(&self, context: &ActionContext, time_limit: Duration) -> Result<(), Fault> {
        SlonyNodePair::open(&self.old, &self.new, context).await?.sync(context, time_limit).await.map(drop)
    }

    async fn lock(&self, context: &ActionContext) -> Result<(), Fault> {
        let (SlonyMoveSetStage::OnOldOrigin { locked: false }, old, new) = self.read_both_nodes(context).await? else {
            return Ok(());
        };
        let mut script = self.script(&old, &new);
        script.add_statement(format!("lock set (id = {SET_ID}, origin = {});", old.local_id));
        script.run(&format!("{}: lock", self.old), LOCK_SET_TIMEOUT.min(context.time_left()), context).await
    }

    async fn send_move_set(&self, context: &ActionContext) -> Result<(), Fault> {
        let (SlonyMoveSetStage::OnOldOrigin { .. }, old, new) = self.read_both_nodes(context).await? else {
            return Ok(());
        };
        self.check_slons_connected(&old, &new)?;
        let mut script = self.script(&old, &new);
        script.add_statement(format!(
            "move set (id = {SET_ID}, old origin = {}, new origin = {});",
            old.local_id, new.local_id
        ));
        script.run(&format!("{}: move", self.old), MOVE_SET_TIMEOUT.min(context.time_left()), context).await
    }

    /// Waits until the new origin accepts writes and the old origin is subscribed to it.
    async fn wait_for_new_origin(&self, context: &ActionContext) -> Result<Instant, Fault> {
        let mut writable = None;
        let started = Instant::now();
        let mut slon_seen = started;
        loop {
            let (stage, _, new) = self.read_both_nodes(context).await?;
            if new.slons > 0 {
                slon_seen = Instant::now();
            }
            match stage {
                SlonyMoveSetStage::OnNewOrigin { .. } | SlonyMoveSetStage::OldOriginUnreachable { .. } => {
                    return Ok(writable.unwrap_or_else(Instant::now));
                }
                SlonyMoveSetStage::AwaitingSubscription => {
                    writable.get_or_insert_with(Instant::now);
                }
                SlonyMoveSetStage::NoOrigin | SlonyMoveSetStage::OnOldOrigin { .. } => {}
            }
            let blocked = self.describe_blockers(started, context).await;
            context.progress(
                format!(
                    "{}: waiting for {} ({}){blocked}",
                    self.old.database,
                    self.new.name,
                    if stage == SlonyMoveSetStage::NoOrigin { "no origin yet" } else { "subscription not active yet" }
                ),
                None,
            );
            if stage == SlonyMoveSetStage::NoOrigin && slon_seen.elapsed() > SLON_RECONNECT_TIMEOUT {
                return Err(self.no_origin_fault(&self.new));
            }
            if !context.sleep(POLL_INTERVAL).await {
                let message = format!(
                    "database {}: MOVE SET was sent, but the new origin {} did not take over in time \
                     (stage: {stage:?}){blocked}",
                    self.old.database, self.new.name
                );
                return Err(Fault::new(
                    btn::MOVE_TIMED_OUT,
                    message,
                    "Check the logs of both slon daemons, then retry this step. It resumes where it stopped.",
                ));
            }
        }
    }
}

async fn build_moves(params: &SlonyMoveSetParams, context: &ActionContext) -> Result<Vec<ReplicationSetMove>, Fault> {
    let pairs = node_pairs(&params.old_origin, &params.new_origin, &params.databases, &params.cluster, context).await?;
    Ok(pairs.into_iter().map(|(old, new)| ReplicationSetMove { old, new }).collect())
}

/// Reads the stage of each database concurrently.
async fn read_stages(moves: &[ReplicationSetMove], context: &ActionContext) -> Result<Vec<SlonyMoveSetStage>, Fault> {
    try_join_all(moves.iter().map(|set_move| set_move.stage(context))).await
}

/// Returns the first error in `results`, or all values if there is none. Callers wait for every operation to finish
/// first, so that none is still running when they start to undo changes.
fn first_error<T>(results: Vec<Result<T, Fault>>) -> Result<Vec<T>, Fault> {
    results.into_iter().collect()
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyMoveSetParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let moves = build_moves(self, context).await?;
        let stages = read_stages(&moves, context).await?;
        let mut parts = Vec::new();
        for (set_move, stage) in moves.iter().zip(stages) {
            parts.push((
                set_move.old.database.clone(),
                match stage {
                    SlonyMoveSetStage::OnNewOrigin { locked: false }
                    | SlonyMoveSetStage::OldOriginUnreachable { locked: false } => Ok(set_move.describe_result(stage)),
                    SlonyMoveSetStage::OnNewOrigin { locked: true }
                    | SlonyMoveSetStage::OldOriginUnreachable { locked: true } => Err(format!(
                        "unlock the set on {}, left locked by an earlier attempt to move it to {}",
                        set_move.new.name, set_move.old.name
                    )),
                    SlonyMoveSetStage::OnOldOrigin { locked: false } => {
                        Err(format!("move the origin from {} to {}", set_move.old.name, set_move.new.name))
                    }
                    SlonyMoveSetStage::OnOldOrigin { locked: true } => Err(format!(
                        "resume the move from {}, where an earlier attempt left the set locked, to {}",
                        set_move.old.name, set_move.new.name
                    )),
                    SlonyMoveSetStage::NoOrigin => Err(format!(
                        "no node is the origin: wait for slon to apply MOVE SET, then make {} the origin",
                        set_move.new.name
                    )),
                    SlonyMoveSetStage::AwaitingSubscription => Err(format!(
                        "{} is the origin, but {} is not subscribed yet",
                        set_move.new.name, set_move.old.name
                    )),
                },
            ));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let moves = build_moves(self, context).await?;
        // Run every possible check before taking the first lock.
        let stages = read_stages(&moves, context).await?;
        // Unlock any replication set that is already on the target node but is locked. This happens when this task
        // undoes a move that was interrupted after LOCK SET: the set was locked, but never left its node.
        let still_locked = moves.iter().zip(&stages).filter(|(_, stage)| stage.is_left_locked());
        first_error(join_all(still_locked.map(|(set_move, _)| unlock(&set_move.new, context))).await)?;
        if stages.iter().all(|stage| stage.is_moved()) {
            let parts: Vec<(String, String)> = moves
                .iter()
                .zip(&stages)
                .map(|(set_move, stage)| (set_move.old.database.clone(), set_move.describe_result(*stage)))
                .collect();
            let changed = stages.iter().any(|stage| stage.is_left_locked());
            return Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), json!({ "outage_ms": 0 })));
        }
        let started = Instant::now();
        // Check all databases concurrently and fail on the first error. Waiting would prolong the downtime, because the
        // applications may already be stopped.
        let ready =
            try_join_all(moves.iter().zip(&stages).map(|(set_move, stage)| set_move.wait_until_ready(*stage, context)))
                .await;
        if let Err(fault) = ready {
            // If an interrupted attempt left a replication set locked, unlock it before failing. Nothing else would
            // remove that lock.
            let left_locked = stages.contains(&SlonyMoveSetStage::OnOldOrigin { locked: true });
            return Err(if left_locked { unlock_after_failure(&moves, fault, context).await } else { fault }.into());
        }
        let locking = if stages.contains(&SlonyMoveSetStage::NoOrigin) { started } else { Instant::now() };
        let prepared = async {
            first_error(join_all(moves.iter().map(|set_move| set_move.lock(context))).await)?;
            context.progress("all replication sets are locked; writes are blocked", None);
            let waits = moves.iter().map(async |set_move| match set_move.read_both_nodes(context).await?.0 {
                SlonyMoveSetStage::OnOldOrigin { .. } => {
                    set_move.wait_for_catch_up(context, CATCH_UP_TIMEOUT).await?;
                    set_move.check_not_blocked(context).await
                }
                _ => Ok(()),
            });
            first_error(join_all(waits).await).map(drop)
        };
        if let Err(fault) = prepared.await {
            return Err(unlock_after_failure(&moves, fault, context).await.into());
        }
        // Sending MOVE SET is the point of no return for each database.
        if let Err(fault) = first_error(join_all(moves.iter().map(|set_move| set_move.send_move_set(context))).await) {
            return Err(unlock_after_failure(&moves, fault, context).await.into());
        }
        let settled = first_error(join_all(moves.iter().map(|set_move| set_move.wait_for_new_origin(context))).await)?;
        let outage = settled.iter().max().map_or(Duration::ZERO, |last| last.duration_since(locking));
        let parts: Vec<(String, String)> = moves
            .iter()
            .map(|set_move| {
                (
                    set_move.old.database.clone(),
                    set_move.describe_result(SlonyMoveSetStage::OnNewOrigin { locked: false }),
                )
            })
            .collect();
        Ok(ActionSuccess::changed(
            format!("{}; writes were blocked for {:.1} s", join_summaries(&parts), outage.as_secs_f64()),
            json!({ "outage_ms": outage.as_millis() as u64 }),
        ))
    }
}

/// Unlocks the set on the origin. Uses a separate session, which works even after the task is cancelled or times out.
async fn unlock(origin: &SlonyNode, context: &ActionContext) -> Result<(), Fault> {
    let own_limits = DeadlineAndCancellation::detached(UNLOCK_SET_TIMEOUT);

    let session: PgSession = PgSession::open(&origin.target, &own_limits).await?;
    let view = super::state::read_node_status(&session, origin).await?;
    if view.is_some_and(|view| view.role() == SlonyNodeRole::OriginLocked) {
        let (bound, schema) = (lock_timeout(&session, LOCK_TIMEOUT), origin.schema());
        let sql = format!("BEGIN; {bound}; SELECT {schema}.unlockSet({SET_ID}); COMMIT");
        session.batch(&sql).await?;
        context.output().line(format!("{origin}: replication set unlocked"));
    }
    Ok(())
}

/// After a failed move, unlocks the replication sets that are still on the old origin. Returns `fault` with a note on
/// whether unlocking succeeded.
async fn unlock_after_failure(moves: &[ReplicationSetMove], fault: Fault, context: &ActionContext) -> Fault {
    let failed: Vec<String> = join_all(moves.iter().map(|set_move| unlock(&set_move.old, context)))
        .await
        .into_iter()
        .zip(moves)
        .filter_map(|(result, set_move)| result.err().map(|error| format!("{}: {}", set_move.old, error.message)))
        .collect();
    match failed.is_empty() {
        true => Fault::new(
            &fault.code,
            format!("{}; all sets that had not moved were unlocked", fault.message),
            fault.remedy,
        ),
        false => {
            let message = format!(
                "{}; a replication set may still be LOCKED, blocking application writes: {}",
                fault.message,
                failed.join("; ")
            );
            Fault::new(&fault.code, message, "Run UNLOCK SET on the old origin, or retry this step to resume the move.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slony::state::{ReplicationSetStatus, SlonySubscription};

    fn view(local: i64, origin: i64, locked: bool, receives: Option<i64>) -> SlonyNodeStatus {
        SlonyNodeStatus {
            schema_oid: 1,
            version: "2.2.11".into(),
            local_id: local,
            sets: vec![ReplicationSetStatus { id: 1, origin, locked, comment: String::new(), tables: 1, sequences: 0 }],
            subscriptions: receives
                .into_iter()
                .map(|provider| SlonySubscription { provider, receiver: local, active: true })
                .collect(),
            nodes: Default::default(),
            paths: Vec::new(),
            triggers: Default::default(),
            slons: 1,
            applied: None,
            bounds_locks: true,
        }
    }

    fn node(name: &str) -> SlonyNode {
        SlonyNode {
            name: name.into(),
            database: "fdb".into(),
            cluster: super::super::node::SlonyClusterName::parse("slony").expect("a name"),
            target: crate::postgres::PgConnectParams {
                host: "127.0.0.1".into(),
                port: 1,
                database: "fdb".into(),
                user: "slony".into(),
                password: None,
                encryption: crate::postgres::PgTlsMode::Off,
                connect_timeout: Duration::from_secs(1),
            },
        }
    }

    #[test]
    fn switchover_progress_is_derived_from_status_of_both_slony_nodes() {
        let (a, b) = (node("A"), node("B"));
        let stage_of =
            |old: SlonyNodeStatus, new: SlonyNodeStatus| derive_stage((&a, Some(&old)), (&b, Some(&new))).ok();
        assert_eq!(
            stage_of(view(1, 1, false, None), view(2, 1, false, Some(1))),
            Some(SlonyMoveSetStage::OnOldOrigin { locked: false })
        );
        assert_eq!(
            stage_of(view(1, 1, true, None), view(2, 1, false, Some(1))),
            Some(SlonyMoveSetStage::OnOldOrigin { locked: true })
        );
        assert_eq!(stage_of(view(1, 2, false, None), view(2, 1, false, Some(1))), Some(SlonyMoveSetStage::NoOrigin));
        assert_eq!(
            stage_of(view(1, 2, false, None), view(2, 2, false, None)),
            Some(SlonyMoveSetStage::AwaitingSubscription)
        );
        assert_eq!(
            stage_of(view(1, 2, false, Some(2)), view(2, 2, false, None)),
            Some(SlonyMoveSetStage::OnNewOrigin { locked: false })
        );
        assert_eq!(
            stage_of(view(1, 2, false, Some(2)), view(2, 2, true, None)),
            Some(SlonyMoveSetStage::OnNewOrigin { locked: true })
        );
        assert_eq!(stage_of(view(1, 1, false, None), view(2, 2, false, None)), None, "split brain");
        assert_eq!(stage_of(view(1, 1, false, None), view(2, 1, false, None)), None, "no subscription");
        assert_eq!(derive_stage((&a, None), (&b, Some(&view(2, 1, false, Some(1))))).ok(), None, "no schema");
    }
}
