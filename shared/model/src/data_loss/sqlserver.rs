//! Parses a SQL Server sample field by field. A missing, null or mistyped field is *unknown* and is never defaulted.

use serde_json::Value;

use super::{FailoverTargetEligibility, Lsn, TimestampedHostSample};
use crate::{ids::HostName, time::Moment};

/// States in which a database cannot be failed over to: it is being seeded, reverted, or is damaged.
const INELIGIBLE_STATES: &[&str] =
    &["INITIALIZING", "REVERTING", "SUSPECT", "RECOVERY PENDING", "EMERGENCY", "OFFLINE"];

/// The replication status that one SQL Server host reported.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SqlServerReplicaSample {
    pub(super) host: HostName,
    pub(super) sampled_at: Moment,
    pub(super) replica: Option<String>,
    pub(super) role: Option<String>,
    pub(super) rows: Vec<DatabaseReplicaRow>,
}

/// The state of one database on one replica, as reported by the sampled host.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct DatabaseReplicaRow {
    pub(super) name: String,
    pub(super) replica: Option<String>,
    pub(super) local: bool,
    pub(super) state: Option<String>,
    pub(super) database_state: Option<String>,
    pub(super) failover_ready: Option<bool>,
    pub(super) suspended: Option<bool>,
    pub(super) end_of_log: Option<Lsn>,
    pub(super) hardened: Option<Lsn>,
    pub(super) last_commit: Option<String>,
    pub(super) send_queue_kb: Option<u64>,
}

impl SqlServerReplicaSample {
    pub(super) fn parse(host: &HostName, sampled: &TimestampedHostSample) -> Result<Self, String> {
        let databases = sampled.data.get("databases").and_then(Value::as_array);
        let databases = databases.ok_or_else(|| "it lists no databases".to_owned())?;
        // A replica has no copy of a database that it has not joined.
        let joined = databases.iter().filter(|row| row["is_joined"] != false);
        let rows = joined.map(DatabaseReplicaRow::parse).collect::<Option<Vec<DatabaseReplicaRow>>>();
        Ok(Self {
            host: host.clone(),
            sampled_at: sampled.seen,
            replica: text(&sampled.data, "replica"),
            role: text(&sampled.data, "role"),
            rows: rows.ok_or_else(|| "a database has no name".to_owned())?,
        })
    }

    /// The row of a database on the sampled replica itself.
    pub(super) fn local(&self, name: &str) -> Option<&DatabaseReplicaRow> {
        self.rows.iter().find(|row| row.local && row.name == name)
    }

    /// The replica and host for display, e.g. `SQL1 (db1)`.
    pub(super) fn display_name(&self) -> String {
        self.replica.as_ref().map_or_else(|| self.host.to_string(), |replica| format!("{replica} ({})", self.host))
    }
}

impl DatabaseReplicaRow {
    fn parse(value: &Value) -> Option<Self> {
        let flag = |key: &str| value.get(key).and_then(Value::as_bool);
        let lsn =
            |key: &str| value.get(key).and_then(Value::as_str).and_then(|digits| digits.trim().parse().ok()).map(Lsn);
        Some(Self {
            name: text(value, "name")?,
            replica: text(value, "replica"),
            local: flag("is_local") == Some(true),
            state: text(value, "synchronization_state"),
            database_state: text(value, "database_state"),
            failover_ready: flag("is_failover_ready"),
            suspended: flag("is_suspended"),
            end_of_log: lsn("end_of_log_lsn"),
            hardened: lsn("last_hardened_lsn"),
            // Treat an unparsable time as missing.
            last_commit: text(value, "last_commit_time").filter(|text| parse_timestamp_ms(text).is_some()),
            send_queue_kb: value.get("log_send_queue_kb").and_then(Value::as_u64),
        })
    }

    pub(super) fn eligibility(&self) -> FailoverTargetEligibility {
        let states = [&self.state, &self.database_state]
            .map(|state| state.as_ref().map(|state| state.to_ascii_uppercase().replace('_', " ")));
        match states.iter().flatten().find(|state| INELIGIBLE_STATES.contains(&state.as_str())) {
            Some(state) => FailoverTargetEligibility::Unfit(state.clone()),
            None if self.state.is_some() => FailoverTargetEligibility::Fit,
            None => FailoverTargetEligibility::Unknown,
        }
    }
}

fn text(value: &Value, key: &str) -> Option<String> {
    value.get(key).and_then(Value::as_str).map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Parses a server timestamp, with or without a UTC offset, into milliseconds. A timestamp without an offset is read as
/// UTC. That is safe because only differences between times from the same server are used.
pub(crate) fn parse_timestamp_ms(text: &str) -> Option<i64> {
    if let Ok(moment) = text.parse::<jiff::Timestamp>() {
        return Some(moment.as_millisecond());
    }
    let civil: jiff::civil::DateTime = text.parse().ok()?;
    civil.to_zoned(jiff::tz::TimeZone::UTC).ok().map(|zoned| zoned.timestamp().as_millisecond())
}
