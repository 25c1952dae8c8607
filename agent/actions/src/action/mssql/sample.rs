//! `mssql.ag.sample`: the replication state of one instance, for the standby assessment and the data-loss estimate. It
//! runs regularly, so that figures exist after the primary has failed. It queries only its own instance, and also works
//! during a split brain.

use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use baton_model::{
    action::mssql::AgSample,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use super::{
    decide::own,
    replica_sessions::ReplicaSessions,
    state::{Availability, Copy, Movement, Replica, Role},
};
use crate::action::{Context, Effect, Failure, Perform};

#[async_trait]
impl Perform for AgSample {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let (note, _) = take(self, context).await?;
        Ok(Observation::InPlace { note })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let (summary, data) = take(self, context).await?;
        Ok(Effect { summary, data, changed: Some(false) })
    }

    fn repeatable(&self) -> bool {
        true
    }

    fn only_observes(&self) -> bool {
        true
    }
}

async fn take(params: &AgSample, context: &Context) -> Result<(String, Value), Fault> {
    let mut sessions = ReplicaSessions::new(&params.group, &params.connection, &[], context).await?;
    // Taken before the question, so that the figures are never older than the time says.
    let taken_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64);
    let state = sessions.glance().await;
    let replica = own(&state)?;
    Ok((sentence(replica), data(replica, taken_ms)))
}

fn sentence(replica: &Replica) -> String {
    let copies = replica.own_copies().map(|copy| {
        let lsn = copy.end_of_log.or(copy.hardened).map_or("unknown".to_owned(), |lsn| lsn.to_string());
        format!("{}, log to {lsn}", copy.describe())
    });
    let copies = copies.chain(replica.unjoined().map(|database| format!("{database} not joined")));
    format!("{} {}: {}", replica.name, replica.standing(), copies.collect::<Vec<_>>().join("; "))
}

fn data(replica: &Replica, taken_ms: u64) -> Value {
    let lsn = |lsn: Option<u128>| lsn.map(|lsn| lsn.to_string());
    let row = |copy: &Copy| {
        let membership = replica.membership(&copy.replica, &copy.database);
        let mut row = json!({
            "name": copy.database,
            "replica": copy.replica,
            "is_local": copy.local,
            "is_joined": membership.and_then(|one| one.joined) != Some(false),
            "synchronization_state": copy.movement.map(Movement::word),
            "is_failover_ready": membership.and_then(|one| one.ready),
            "is_suspended": copy.suspended,
            "end_of_log_lsn": lsn(copy.end_of_log),
            "last_hardened_lsn": lsn(copy.hardened),
            "last_commit_time": copy.last_commit,
            "recovery_lsn": lsn(copy.recovery),
            "log_send_queue_kb": copy.send_queue_kb,
            "database_state": copy.state,
        });
        // A sample's size is limited, so these appear only where they are read.
        if copy.local {
            row["last_commit_lsn"] = json!(lsn(copy.last_commit_lsn));
            if let Some(reason) = &copy.reason {
                row["suspend_reason"] = json!(reason);
            }
        }
        row
    };
    let unjoined = |name: &str| json!({ "name": name, "replica": replica.name, "is_local": true, "is_joined": false });
    json!({
        "taken_ms": taken_ms,
        "replica": replica.name,
        "role": replica.role.word(),
        "availability_mode": replica.mode(&replica.name).and_then(|mode| mode.availability).map(Availability::word),
        "connected": replica.connected.filter(|_| replica.role != Role::Primary),
        "databases": replica.copies.iter().map(row).chain(replica.unjoined().map(unjoined)).collect::<Vec<_>>(),
    })
}
