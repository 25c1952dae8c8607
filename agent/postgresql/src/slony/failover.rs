//! `slony.failover`: runs Slony's FAILOVER from a dead origin to a subscriber. It does not fence the old origin: if
//! that were alive, both nodes would be origins and accept writes. So the action is refused while the old origin
//! accepts connections.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::slony::SlonyFailoverParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::json;

use super::{
    combine_observations, join_summaries,
    node::SlonyNode,
    node_pairs,
    slonik::SlonikScript,
    state::{SlonyNodeRole, connect_and_read_status},
};
use crate::{PostgreSql, postgres::PgSession};

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the old origin's node id, the new origin's node id and the last applied SYNC, or `None` if the failover has
/// already happened. Fails if a failover is unsafe or impossible.
async fn plan_failover(
    failed: &SlonyNode,
    backup: &SlonyNode,
    context: &ActionContext,
) -> Result<Option<(i64, i64, serde_json::Value)>, Fault> {
    let (_, view) = connect_and_read_status(backup, context).await?;
    let reject = |message: String, remedy: &str| Fault::new(btn::SLONY_FAILOVER_REFUSED, message, remedy);
    let Some(view) = view else {
        return Err(reject(
            format!("cannot fail over: {backup} has no Slony schema"),
            "Initialize the node instead (slony.init).",
        ));
    };
    match (view.role(), view.set()) {
        (SlonyNodeRole::Origin | SlonyNodeRole::OriginLocked, _) => Ok(None),
        (SlonyNodeRole::Subscriber, Some(set)) => {
            // Refuse the failover if the old origin still accepts connections. A server that is merely slow would keep
            // accepting writes.
            if PgSession::open(&failed.target, context.limits()).await.is_ok() {
                let message = format!(
                    "cannot fail over: {failed} still accepts connections, so FAILOVER would create two origins"
                );
                return Err(reject(message, "Move the set (slony.move_set), or stop that server first."));
            }
            let applied = serde_json::to_value(&view.applied).unwrap_or_default();
            Ok(Some((set.origin, view.local_id, applied)))
        }
        (role, _) => Err(reject(
            format!("cannot fail over: {backup} is not a subscriber: {}", role.as_str()),
            "Check the node with slony.state.",
        )),
    }
}

#[async_trait]
impl HostAction<PostgreSql> for SlonyFailoverParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let mut parts = Vec::new();
        for (failed, backup) in node_pairs(&self.failed, &self.backup, &self.databases, &self.cluster, context).await? {
            parts.push((
                backup.label(),
                match plan_failover(&failed, &backup, context).await? {
                    None => Ok("is the origin".to_owned()),
                    Some((from, to, _)) => Err(format!("fail over from node {from} to node {to}")),
                },
            ));
        }
        Ok(combine_observations(parts))
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut parts = Vec::new();
        let mut data = serde_json::Map::new();
        let mut changed = false;
        for (failed, backup) in node_pairs(&self.failed, &self.backup, &self.databases, &self.cluster, context).await? {
            let Some((from, to, applied)) = plan_failover(&failed, &backup, context).await? else {
                parts.push((backup.label(), "already the origin".to_owned()));
                continue;
            };
            // FAILOVER deletes the subscriber's record of its last applied SYNC, so save it in the task output.
            context.output().line(format!("{backup}: last applied SYNC: {applied}"));
            let mut script = SlonikScript::new(&[(to, &backup)]);
            script.add_statement(format!("failover (id = {from}, backup node = {to});"));
            script.run(&format!("{backup}: failover"), FAILOVER_TIMEOUT.min(context.time_left()), context).await?;
            changed = true;
            let (_, view) = connect_and_read_status(&backup, context).await?;
            if !view.is_some_and(|view| view.is_origin()) {
                let message = format!("{backup} is not the origin, although slonik reported a successful FAILOVER");
                return Err(
                    Fault::new(btn::SLONY_FAILOVER_FAILED, message, "Check slony.state and the task output.").into()
                );
            }
            data.insert(backup.database.clone(), json!({ "applied": applied, "failed_node": from }));
            parts.push((backup.label(), format!("is now the origin; node {from} was abandoned")));
        }
        Ok(ActionSuccess::changed_if(changed, join_summaries(&parts), data.into()))
    }
}
