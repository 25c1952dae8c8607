//! A maintenance window in a plan: the time intervals in which a step may start, computed at planning time.
//!
//! The intervals are stored as absolute timestamps, so coordinators with different time zone databases still agree.
//! They are part of the plan's digest.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{group::MaintenanceWindow, time::Moment};

/// The maximum number of maintenance window occurrences stored in a plan. This covers a month of a nightly window, or
/// over half a year of a weekly one.
pub const OPENINGS_MAX: usize = 32;

/// The maintenance window in which a step may start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepMaintenanceWindow {
    /// The maintenance window's name in the group definition.
    pub name: String,
    /// The maintenance window's schedule, such as `sun 02:30 to 05:00 Europe/Berlin`.
    pub definition: String,
    /// The occurrences of the maintenance window that had not yet ended at planning time, in chronological order.
    pub openings: Vec<MaintenanceWindowOccurrence>,
}

/// One occurrence of a maintenance window, from `opens` (inclusive) to `closes` (exclusive).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWindowOccurrence {
    pub opens: Moment,
    pub closes: Moment,
    /// `opens` formatted for display: `2026-11-22 01:00 UTC (02:00 Europe/Berlin)`.
    #[serde(rename = "told")]
    pub description: String,
}

impl StepMaintenanceWindow {
    pub fn new(name: &str, window: &MaintenanceWindow, now: Moment) -> Self {
        let openings = window.openings(now, OPENINGS_MAX).into_iter();
        let openings = openings
            .map(|(opens, closes)| MaintenanceWindowOccurrence {
                opens,
                closes,
                description: window.format_time(opens),
            })
            .collect();
        Self { name: name.to_owned(), definition: window.to_string(), openings }
    }

    pub fn is_open(&self, moment: Moment) -> bool {
        self.openings.iter().any(|opening| opening.opens <= moment && moment < opening.closes)
    }

    /// Returns the maintenance window's next occurrence after `moment`, or `None` if the plan contains no more.
    pub fn next_opening(&self, moment: Moment) -> Option<&MaintenanceWindowOccurrence> {
        self.openings.iter().find(|opening| opening.opens > moment)
    }

    /// Whether the maintenance window is open according to the clocks of a majority of the coordinators. This prevents
    /// a single wrong clock, even the leader's, from opening it.
    pub fn is_open_for_majority<'a>(&self, clocks: impl Iterator<Item = &'a Moment>, coordinators: u32) -> bool {
        let inside = clocks.filter(|clock| self.is_open(**clock)).count();
        inside > usize::try_from(coordinators.max(1)).unwrap_or(usize::MAX) / 2
    }

    /// Describes the maintenance window that a step is waiting for, such as `window maintenance, which opens 2026-11-22
    /// 01:00 UTC (02:00 Europe/Berlin)`.
    pub fn describe_wait(&self, now: Moment) -> String {
        match self.next_opening(now) {
            _ if self.is_open(now) => {
                format!("window {}, which is open: the coordinators compare their clocks", self.name)
            }
            Some(opening) => format!("window {}, which opens {}", self.name, opening.description),
            None => format!("window {}, which does not open again in this plan", self.name),
        }
    }
}
