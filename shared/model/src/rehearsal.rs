//! Rehearsals: tests of a failover on a copy of a standby, which leave production alone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::RunbookName,
    size::ByteSize,
    time::{DayCount, TimeSpan, display::format_duration},
};

/// The names of the built-in checks that a rehearsal may omit.
pub const TABLE_CHECK: &str = "Read every table";
pub const INDEX_CHECK: &str = "Verify every B-tree index";

/// When the coordinators start a rehearsal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Rehearsal")]
pub struct RehearsalSchedule {
    /// Time from a rehearsal that passed to the next one.
    pub every: DayCount,
    /// The name of a maintenance window. At most one rehearsal starts each time it opens.
    pub window: String,
    /// The runbook to start.
    #[serde(default = "rehearse")]
    pub runbook: RunbookName,
}

fn rehearse() -> RunbookName {
    RunbookName::new("rehearse").expect("a valid runbook name")
}

/// What a rehearsal has measured. One that failed lacks the figures of the phases that it did not finish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RehearsalResult {
    /// Whether a backup was restored, instead of copying the standby.
    pub is_restore: bool,
    pub bytes: u64,
    pub copy_time: Option<TimeSpan>,
    /// The age of the newest commit when the rehearsal began, or zero if no WAL of the primary was missing. It is an
    /// upper bound, because the missing WAL may contain no commit.
    pub data_age: Option<TimeSpan>,
    /// From the end of the copy until the server accepted connections as a primary.
    pub recovery_time: Option<TimeSpan>,
    pub checks: Vec<RehearsalCheckResult>,
    pub discard_time: Option<TimeSpan>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RehearsalCheckResult {
    pub name: String,
    pub time: TimeSpan,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl RehearsalResult {
    /// Such as `copied 212 GiB in 6 min 12 s`, for each phase that has finished.
    pub fn describe_phases(&self) -> Vec<String> {
        let (verb, size) = (if self.is_restore { "restored" } else { "copied" }, ByteSize(self.bytes).format_rounded());
        let phases = [
            (format!("{verb} {size}"), self.copy_time),
            ("recovered and promoted".to_owned(), self.recovery_time),
            ("discarded the copy".to_owned(), self.discard_time),
        ];
        phases.into_iter().filter_map(|(phase, time)| Some(format!("{phase} in {}", format_duration(time?)))).collect()
    }

    /// The kinds of damage that this rehearsal would not have found.
    pub fn list_unchecked(&self) -> [&'static str; 2] {
        let has_run = |name: &str| self.checks.iter().any(|check| check.name == name);
        [
            if has_run(TABLE_CHECK) { "truncated table files, and pages without checksums" } else { "tables" },
            if has_run(INDEX_CHECK) { "indexes other than B-trees" } else { "indexes, which need amcheck" },
        ]
    }

    pub fn describe_data_age(&self) -> String {
        match self.data_age {
            None => "the age of the data is unknown".to_owned(),
            Some(TimeSpan(0)) => "the data was current".to_owned(),
            Some(age) => format!("the data was at most {} old", format_duration(age)),
        }
    }
}
