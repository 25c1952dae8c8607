//! The values of the system view columns that come as a pair: a number, and its name in a `_desc` column.
//!
//! Actions read only the names, because Microsoft's documentation has been wrong about the numbers. The numbers are
//! kept for the self-test, which uses them to detect a server that reports a state differently than Baton expects.
//!
//! Sources: "SMO" is `SqlEnum/enumstructs.cs` in microsoft/sqlmanagementobjects. A view's name stands for its page in
//! MicrosoftDocs/sql-docs.

use serde_json::{Map, Value};

use crate::client::SqlServerRow;

/// A numeric column and its `_desc` column, with the values that Baton knows.
pub struct CodedColumn {
    name: &'static str,
    values: &'static [(i64, &'static str)],
}

/// SMO, `AvailabilityGroupClusterType`. An older page of sys.availability_groups has NONE and EXTERNAL swapped.
pub(super) const CLUSTER_TYPE: CodedColumn =
    CodedColumn { name: "cluster_type", values: &[(0, "WSFC"), (1, "NONE"), (2, "EXTERNAL")] };
/// SMO, `AvailabilityReplicaRole`; sys.dm_hadr_availability_replica_states.
pub(super) const ROLE: CodedColumn =
    CodedColumn { name: "role", values: &[(0, "RESOLVING"), (1, "PRIMARY"), (2, "SECONDARY")] };
/// SMO, `AvailabilityReplicaOperationalState`; sys.dm_hadr_availability_replica_states.
pub(super) const OPERATIONAL_STATE: CodedColumn = CodedColumn {
    name: "operational_state",
    values: &[
        (0, "PENDING_FAILOVER"),
        (1, "PENDING"),
        (2, "ONLINE"),
        (3, "OFFLINE"),
        (4, "FAILED"),
        (5, "FAILED_NO_QUORUM"),
    ],
};
/// SMO, `AvailabilityReplicaConnectionState`; sys.dm_hadr_availability_replica_states.
pub(super) const CONNECTED_STATE: CodedColumn =
    CodedColumn { name: "connected_state", values: &[(0, "DISCONNECTED"), (1, "CONNECTED")] };
/// sys.dm_hadr_availability_replica_states. SMO has the same three levels under other names, as
/// `AvailabilityReplicaRollupSynchronizationState`.
pub(super) const SYNCHRONIZATION_HEALTH: CodedColumn = CodedColumn {
    name: "synchronization_health",
    values: &[(0, "NOT_HEALTHY"), (1, "PARTIALLY_HEALTHY"), (2, "HEALTHY")],
};
/// SMO, `AvailabilityReplicaAvailabilityMode`. The names are the keywords of ALTER AVAILABILITY GROUP.
pub(super) const AVAILABILITY_MODE: CodedColumn = CodedColumn {
    name: "availability_mode",
    values: &[(0, "ASYNCHRONOUS_COMMIT"), (1, "SYNCHRONOUS_COMMIT"), (4, "CONFIGURATION_ONLY")],
};
/// SMO, `AvailabilityReplicaFailoverMode`. The names are the keywords of ALTER AVAILABILITY GROUP.
pub(super) const FAILOVER_MODE: CodedColumn =
    CodedColumn { name: "failover_mode", values: &[(0, "AUTOMATIC"), (1, "MANUAL"), (2, "EXTERNAL")] };
/// SMO, `AvailabilityDatabaseSynchronizationState`; sys.dm_hadr_database_replica_states.
pub(super) const SYNCHRONIZATION_STATE: CodedColumn = CodedColumn {
    name: "synchronization_state",
    values: &[
        (0, "NOT SYNCHRONIZING"),
        (1, "SYNCHRONIZING"),
        (2, "SYNCHRONIZED"),
        (3, "REVERTING"),
        (4, "INITIALIZING"),
    ],
};
/// sys.dm_hadr_database_replica_states. `mssqlcommon/ag/lib.go` in microsoft/mssql-server-ha confirms 1, 2, 3 and 6.
pub(super) const DATABASE_STATE: CodedColumn = CodedColumn {
    name: "database_state",
    values: &[
        (0, "ONLINE"),
        (1, "RESTORING"),
        (2, "RECOVERING"),
        (3, "RECOVERY_PENDING"),
        (4, "SUSPECT"),
        (5, "EMERGENCY"),
        (6, "OFFLINE"),
    ],
};

/// `suspend_reason` is not listed, because SMO and the documentation disagree about its numbers 3, 4 and 7.
const COLUMNS: [CodedColumn; 9] = [
    CLUSTER_TYPE,
    ROLE,
    OPERATIONAL_STATE,
    CONNECTED_STATE,
    SYNCHRONIZATION_HEALTH,
    AVAILABILITY_MODE,
    FAILOVER_MODE,
    SYNCHRONIZATION_STATE,
    DATABASE_STATE,
];

impl CodedColumn {
    fn description_column(&self) -> String {
        format!("{}_desc", self.name)
    }

    /// Returns Baton's spelling of a name. Servers report the cluster type in lower case.
    fn known_name(&self, description: &str) -> Option<&'static str> {
        self.values.iter().map(|(_, name)| *name).find(|name| name.eq_ignore_ascii_case(description))
    }

    /// Reads the `_desc` column. Returns `None` if it is NULL, and `UNKNOWN` for a name that Baton does not know.
    pub(super) fn read(&self, row: &SqlServerRow) -> Option<&'static str> {
        row.text(&self.description_column()).map(|description| self.known_name(&description).unwrap_or("UNKNOWN"))
    }

    fn disagreement(&self, row: &Map<String, Value>) -> Option<String> {
        let (column, description_column) = (self.name, self.description_column());
        let (number, description) = (row.get(column)?.as_i64()?, row.get(&description_column)?.as_str()?);
        let expected = self.values.iter().find(|(known, _)| *known == number).map(|(_, name)| *name);
        let expectation = match expected {
            Some(name) if self.known_name(description) == Some(name) => return None,
            Some(name) => format!("Baton expects {name} for that number"),
            None => "Baton does not know that number".to_owned(),
        };
        Some(format!(
            "SQL Server reports {column} = {number} with {description_column} = {description:?}, but {expectation}. \
             Baton may misread this server: rehearse a failover, and send this report to Baton's maintainers"
        ))
    }
}

/// Checks the rows in the result of a `sql.query` action. Returns one message for each distinct pair of a number and
/// its `_desc` value that differs from what Baton expects.
pub fn find_disagreements(result: &Value) -> Vec<String> {
    let rows = result["rows"].as_array().into_iter().flatten().filter_map(Value::as_object);
    let mut messages: Vec<String> =
        rows.flat_map(|row| COLUMNS.into_iter().filter_map(move |column| column.disagreement(row))).collect();
    messages.sort();
    messages.dedup();
    messages
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn number_that_contradicts_its_description_is_reported_once() {
        let count = |row: Value| find_disagreements(&json!({ "rows": [row, row] })).len();
        assert_eq!(count(json!({ "cluster_type": 1, "cluster_type_desc": "none" })), 0);
        assert_eq!(count(json!({ "cluster_type": 2, "cluster_type_desc": "none" })), 1);
        assert_eq!(count(json!({ "role": 9, "role_desc": "PRIMARY" })), 1);
        assert_eq!(
            count(json!({ "role": 1, "role_desc": "LEADER", "failover_mode": 0, "failover_mode_desc": "MANUAL" })),
            2
        );
        assert_eq!(count(json!({ "role": null, "role_desc": null, "failover_mode": 7 })), 0);
    }
}
