//! The `mssql.ag.role` action, which reports the state of all replicas of an availability group and can check it
//! against expectations. The other availability group actions base their decisions on the same state.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, expect::evaluate_expect};
use baton_model::{
    action::mssql::{AG_ROLE_VARIABLES, AgReplicaRole as DesiredRole, AgRoleParams},
    outcome::{DATA_BYTES_MAX, DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    decide::{blocking_requirement, has_diverged, target_replica},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::wait_for_next_poll,
    state::{AvailabilityGroupState, AvailabilityReplicaRole, same_name},
};
use crate::SqlServer;

/// Maximum size of the role report. It leaves room in the task's result for the data that the executor adds.
const BYTES_MAX: usize = DATA_BYTES_MAX - 512;

#[async_trait]
impl HostAction<SqlServer> for AgRoleParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        Ok(match check_conditions(self, &state)? {
            None => DryRunObservation::InPlace { note: state.summary() },
            Some(fault) => DryRunObservation::Differs { change: fault.message },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        loop {
            let state = sessions.read_state().await?;
            let Some(unmet) = check_conditions(self, &state)? else {
                let data = truncate_to_limit(report(self, &state));
                return Ok(ActionSuccess::unchanged(state.summary(), data));
            };
            if !self.wait {
                return Err(unmet.into());
            }
            context.progress(&unmet.message, None);
            if !wait_for_next_poll(context).await {
                let message = format!("{} (still unmet when the step timed out or was cancelled)", unmet.message);
                return Err(Fault::new(&unmet.code, message, unmet.remedy).into());
            }
        }
    }
}

/// Returns the availability group's state as JSON. Each suspended database replica gets a `diverged` field, which is
/// true if it has transaction log that the primary lacks.
fn report(params: &AgRoleParams, state: &AvailabilityGroupState) -> Value {
    let mut data = state.json();
    for (entry, (replica, database, _)) in data["paused"].as_array_mut().into_iter().flatten().zip(state.suspended()) {
        entry["diverged"] = json!(has_diverged(state, &replica, &database));
        entry["replica"] = json!(configured_name(params, &replica));
    }

    if let Some(primary) = state.primary() {
        data["replicas"][primary.name.as_str()]["commits_blocked"] = json!(blocking_requirement(primary).is_some());
    }

    data["primary"] = json!(state.primary().map(|primary| configured_name(params, &primary.name)));
    if let Some(replicas) = data["replicas"].as_object_mut() {
        let reported = std::mem::take(replicas);
        replicas.extend(reported.into_iter().map(|(name, replica)| (configured_name(params, &name), replica)));
    }
    data
}

/// Spells a replica's name as its connection's `server_name`, by which runbooks look it up. SQL Server keeps the case
/// that CREATE AVAILABILITY GROUP used, which may differ from that of @@SERVERNAME.
fn configured_name(params: &AgRoleParams, replica: &str) -> String {
    let connections = std::iter::once(&params.connection).chain(&params.replicas);
    let mut names = connections.filter_map(|connection| connection.server_name.as_deref());
    names.find(|name| same_name(name, replica)).unwrap_or(replica).to_owned()
}

/// Checks the `is` and `expect` parameters against the availability group's state. Returns `Ok(Some(fault))` if a
/// condition is not met, and `Err` if the parameters are invalid.
fn check_conditions(params: &AgRoleParams, state: &AvailabilityGroupState) -> Result<Option<Fault>, Fault> {
    let mismatch = |message: String| {
        Ok(Some(Fault::new(
            btn::AG_UNEXPECTED_ROLES,
            message,
            "Compare the replica state with what the runbook expects before you continue.",
        )))
    };
    if let Some(requested) = params.is {
        let expected = match requested {
            DesiredRole::Primary => AvailabilityReplicaRole::Primary,
            DesiredRole::Secondary => AvailabilityReplicaRole::Secondary,
        };
        match target_replica(state) {
            Ok(replica) if replica.role == expected => {}
            Ok(replica) => {
                return mismatch(format!(
                    "the role of replica {} is {}, expected {} ({})",
                    replica.name,
                    replica.role.description(),
                    expected.description(),
                    state.summary()
                ));
            }
            Err(fault) => return Ok(Some(fault)),
        }
    }
    let Some(expect) = &params.expect else { return Ok(None) };
    let data = report(params, state);
    let part = |name: &str| (name.to_owned(), data.get(name).cloned().unwrap_or(Value::Null));
    let scope = AG_ROLE_VARIABLES.map(part).into_iter().collect();
    match evaluate_expect(expect, &scope)? {
        true => Ok(None),
        false => mismatch(format!("{}; paused: {}, which does not satisfy {expect}", state.summary(), data["paused"])),
    }
}

/// Shrinks the report of a large availability group until it fits in `BYTES_MAX`. Healthy databases are omitted first.
/// If that is not enough, all databases are omitted.
fn truncate_to_limit(mut data: Value) -> Value {
    for keep_unhealthy in [true, false] {
        if data.to_string().len() <= BYTES_MAX {
            return data;
        }
        let mut omitted = 0;
        for replica in data["replicas"].as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
            if let Some(databases) = replica.get_mut("databases").and_then(Value::as_object_mut) {
                let before = databases.len();
                databases.retain(|_, database| keep_unhealthy && !is_healthy(database));
                omitted += before - databases.len();
            }
        }
        let so_far = data["left_out"].as_u64().unwrap_or(0);
        data["left_out"] = json!(so_far + omitted as u64);
    }
    if data.to_string().len() > BYTES_MAX {
        let count = data["paused"].as_array().map_or(0, Vec::len);
        data["paused"] = json!([]);
        data["paused_left_out"] = json!(count);
    }
    data
}

fn is_healthy(database: &Value) -> bool {
    database["suspended"] != json!(true)
        && matches!(database["synchronization_state"].as_str(), Some("SYNCHRONIZED" | "SYNCHRONIZING"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncating_availability_group_report_omits_healthy_databases_first() {
        let database = |suspended: bool| json!({ "suspended": suspended, "synchronization_state": if suspended { "NOT SYNCHRONIZING" } else { "SYNCHRONIZED" }, "hardened_lsn": "34000000025600001" });
        let databases: serde_json::Map<String, Value> =
            (0..200).map(|number| (format!("database-{number}"), database(number == 7))).collect();
        let data = json!({ "primary": "SQL1", "replicas": { "SQL1": { "role": "PRIMARY", "databases": databases } }, "paused": [] });
        assert!(data.to_string().len() > BYTES_MAX, "the test's group is large");
        let truncated = truncate_to_limit(data);
        assert!(truncated.to_string().len() <= BYTES_MAX);
        assert_eq!(truncated["left_out"], json!(199));
        assert_eq!(truncated["replicas"]["SQL1"]["databases"], json!({ "database-7": database(true) }));
        let small = json!({ "replicas": {}, "paused": [] });
        assert_eq!(truncate_to_limit(small.clone()), small);
    }
}
