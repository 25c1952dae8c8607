//! Parses a SQL Server sample field by field. A missing, null or mistyped field is *unknown* and is never defaulted.

use serde_json::Value;

use crate::data_loss::{FailoverTargetEligibility, Lsn};

/// States in which a database cannot be failed over to: it is being seeded, reverted, or is damaged.
const INELIGIBLE_STATES: &[&str] =
    &["INITIALIZING", "REVERTING", "SUSPECT", "RECOVERY PENDING", "EMERGENCY", "OFFLINE"];

/// The state of one replica, and of the databases on all replicas that it knows.
pub(super) struct AvailabilityReplicaState {
    pub(super) replica: Option<String>,
    pub(super) role: Option<String>,
    pub(super) is_asynchronous: Option<bool>,
    pub(super) connected: Option<bool>,
    pub(super) rows: Vec<DatabaseReplicaRow>,
    /// Whether one row stands for all databases.
    pub(super) is_merged: bool,
}

/// The state of one database on one replica, as reported by the sampled host.
pub(super) struct DatabaseReplicaRow {
    pub(super) name: String,
    pub(super) replica: Option<String>,
    pub(super) local: bool,
    /// A replica has no copy of a database that it has not joined.
    pub(super) joined: bool,
    pub(super) state: Option<String>,
    pub(super) database_state: Option<String>,
    pub(super) failover_ready: Option<bool>,
    pub(super) suspended: Option<bool>,
    pub(super) suspend_reason: Option<String>,
    /// On a primary, the point at which its log forked from the previous primary's.
    pub(super) fork_point: Option<Lsn>,
    pub(super) last_commit_lsn: Option<Lsn>,
    pub(super) end_of_log: Option<Lsn>,
    pub(super) hardened: Option<Lsn>,
    pub(super) last_commit: Option<String>,
    pub(super) send_queue_kb: Option<u64>,
}

impl AvailabilityReplicaState {
    pub(super) fn parse(data: &Value) -> Result<Self, &'static str> {
        let rows = data["databases"].as_array().ok_or("it lists no databases")?.iter().map(DatabaseReplicaRow::parse);
        Ok(Self {
            replica: text(data, "replica"),
            role: text(data, "role"),
            is_asynchronous: text(data, "availability_mode").map(|mode| mode != "SYNCHRONOUS_COMMIT"),
            connected: data["connected"].as_bool(),
            is_merged: data["is_merged"] == true,
            rows: rows.collect::<Option<_>>().ok_or("a database has no name")?,
        })
    }

    pub(super) fn joined(&self) -> impl Iterator<Item = &DatabaseReplicaRow> {
        self.rows.iter().filter(|row| row.joined)
    }

    pub(super) fn local_copies(&self) -> impl Iterator<Item = &DatabaseReplicaRow> {
        self.joined().filter(|row| row.local)
    }

    /// The row of a database on the sampled replica itself.
    pub(super) fn local(&self, name: &str) -> Option<&DatabaseReplicaRow> {
        self.local_copies().find(|row| row.name == name)
    }

    /// Whether the database belongs to the availability group, joined or not. A group file may spell its name in
    /// another case than SQL Server does.
    pub(super) fn lists(&self, name: &str) -> bool {
        self.is_merged || self.rows.iter().any(|row| row.name.to_lowercase() == name.to_lowercase())
    }

    pub(super) fn unjoined(&self) -> impl Iterator<Item = &DatabaseReplicaRow> {
        self.rows.iter().filter(|row| row.local && !row.joined)
    }

    pub(super) fn suspended(&self) -> impl Iterator<Item = &DatabaseReplicaRow> {
        self.local_copies().filter(|row| row.suspended == Some(true))
    }
}

impl DatabaseReplicaRow {
    pub(super) fn parse(value: &Value) -> Option<Self> {
        let flag = |key: &str| value.get(key).and_then(Value::as_bool);
        let lsn =
            |key: &str| value.get(key).and_then(Value::as_str).and_then(|digits| digits.trim().parse().ok()).map(Lsn);
        Some(Self {
            name: text(value, "name")?,
            replica: text(value, "replica"),
            local: flag("is_local") == Some(true),
            joined: flag("is_joined") != Some(false),
            state: text(value, "synchronization_state"),
            database_state: text(value, "database_state"),
            failover_ready: flag("is_failover_ready"),
            suspended: flag("is_suspended"),
            suspend_reason: text(value, "suspend_reason"),
            fork_point: lsn("recovery_lsn"),
            last_commit_lsn: lsn("last_commit_lsn"),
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
pub(super) fn parse_timestamp_ms(text: &str) -> Option<i64> {
    if let Ok(moment) = text.parse::<jiff::Timestamp>() {
        return Some(moment.as_millisecond());
    }
    let civil: jiff::civil::DateTime = text.parse().ok()?;
    civil.to_zoned_datetime(jiff::tz::TimeZone::UTC).ok().map(|zoned| zoned.timestamp().as_millisecond())
}
