//! Makes the sample of an availability group fit into the Raft log, however many databases it has.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{RECORDS_PER_BLOCK, is_suspended_by_failover, position, state::DatabaseReplicaRow};
use crate::{data_loss::FailoverTargetEligibility::Unfit, digest::Digest};

/// More databases are merged into one row. The limit is a count, so that all replicas merge theirs or none does.
const DATABASES_MAX: usize = 300;

/// Drops the rows that describe other replicas, and merges the rest if there are too many.
pub(super) fn shrink(data: &mut Value) {
    let Some(rows) = data.get_mut("databases").and_then(Value::as_array_mut) else { return };
    rows.retain(|row| row["is_local"] == true);
    if rows.len() <= DATABASES_MAX {
        return;
    }

    let row = merge(&Vec::from_iter(rows.iter().filter_map(DatabaseReplicaRow::parse)));
    if let Some(names) = data.pointer_mut("/log_truncation_blocked/databases") {
        *names = json!(["some databases"]);
    }
    data["databases"] = json!([row]);
    data["is_merged"] = json!(true);
}

/// The row has the worst state, and the sum of the positions. It has no end of log and no commit time, so the data loss
/// is unknown unless every database is ready for a failover.
fn merge(rows: &[DatabaseReplicaRow]) -> Value {
    let names = BTreeSet::from_iter(rows.iter().map(|row| &row.name));
    let worst = rows.iter().max_by_key(|row| {
        let state = row.state.as_deref();
        (matches!(row.eligibility(), Unfit(_)), state != Some("SYNCHRONIZED"), state != Some("SYNCHRONIZING"))
    });
    // Only a change of the sum matters, so it may wrap around.
    let blocks = rows.iter().filter_map(position).fold(0, u64::wrapping_add);

    json!({
        "name": format!("set of {} with checksum {}", names.len(), Digest::of(&names).short()),
        "is_local": true,
        "is_joined": rows.iter().all(|row| row.joined),
        "synchronization_state": worst.and_then(|row| row.state.as_ref()),
        "database_state": worst.and_then(|row| row.database_state.as_ref()),
        "is_failover_ready": rows.iter().all(|row| row.failover_ready == Some(true)),
        "is_suspended": rows.iter().any(|row| row.suspended != Some(false)),
        "suspend_reason": rows.iter().find(|row| is_suspended_by_failover(row)).map(|row| &row.suspend_reason),
        "last_commit_lsn": (u128::from(blocks) * RECORDS_PER_BLOCK).to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        database::{AvailabilityGroup, Database, ServerSample},
        group::STORED_SAMPLE_BYTES_MAX,
        replication::ReplicationState::{Broken, Disconnected, Paused, Replicating},
    };

    /// The first database differs from the others by `changes`.
    fn shrunk_sample(role: &str, count: usize, changes: &Value) -> Value {
        let lsn = "1234567000012345600001";
        let row = |n: usize| {
            json!({
                "name": format!("{n:0128}"), "replica": "R".repeat(32), "is_local": true, "is_joined": true,
                "synchronization_state": "SYNCHRONIZED", "database_state": "ONLINE", "is_failover_ready": true,
                "is_suspended": false, "end_of_log_lsn": lsn, "last_hardened_lsn": lsn, "recovery_lsn": lsn,
                "last_commit_lsn": lsn, "last_commit_time": "2026-11-21T10:00:07.123", "log_send_queue_kb": 0,
            })
        };
        let mut data = json!({ "role": role, "databases": Vec::from_iter((0..count).map(row)) });
        changes.as_object().unwrap().iter().for_each(|(key, value)| data["databases"][0][key] = value.clone());

        <dyn Database>::shrink_if_too_large(&AvailabilityGroup, &mut data);
        assert!(data.to_string().len() <= STORED_SAMPLE_BYTES_MAX, "{count} databases");
        data
    }

    #[test]
    fn merged_databases_may_have_diverged_after_a_failover() {
        let primary = shrunk_sample("PRIMARY", DATABASES_MAX + 1, &json!({}));
        for (reason, expected) in [("SUSPEND_FROM_USER", false), ("SUSPEND_FROM_PARTNER", true)] {
            let changes = json!({ "is_suspended": true, "suspend_reason": reason });
            let (host, data) = ("h".parse().unwrap(), &shrunk_sample("SECONDARY", DATABASES_MAX + 1, &changes));
            let sample = ServerSample { host: &host, data, primary: Some(&primary), peers: &[], databases: &[] };
            assert_eq!(AvailabilityGroup.read(&sample).unwrap().has_diverged, expected, "{reason}");
        }
    }

    #[test]
    fn state_and_position_survive_any_number_of_databases() {
        let (host, databases) = ("h".parse().unwrap(), [format!("{:0128}", 7)]);
        for count in [50, DATABASES_MAX, 2000] {
            let primary = shrunk_sample("PRIMARY", count, &json!({}));
            let goal = <dyn Database>::status(&AvailabilityGroup, &host, &primary, None).unwrap();

            for (changes, state, has_caught_up) in [
                (json!({}), Replicating, true),
                (json!({ "last_commit_lsn": "1234566000012345600001" }), Replicating, false),
                (json!({ "database_state": "SUSPECT" }), Broken, true),
                (json!({ "is_suspended": true }), Paused, true),
                (json!({ "synchronization_state": "NOT SYNCHRONIZING" }), Disconnected, true),
            ] {
                let data = &shrunk_sample("SECONDARY", count, &changes);
                let sample =
                    ServerSample { host: &host, data, primary: Some(&primary), peers: &[], databases: &databases };
                let status = AvailabilityGroup.read(&sample).unwrap().status;

                assert_eq!((status.state, status.positions == goal.positions), (state, has_caught_up), "{changes}");
                assert!(
                    status.objects == goal.objects && status.not_replicated.is_empty() && !goal.positions.is_empty()
                );
            }
        }
    }
}
