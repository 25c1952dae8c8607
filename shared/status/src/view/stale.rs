//! The mark on a status that a coordinator without a quorum built from its last known state.

use baton_model::{
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleStateView {
    /// The coordinator that responded.
    pub coordinator: String,
    /// The state may lack changes made after this time.
    pub as_of: Moment,
    /// The time from `as_of` to the response.
    pub age_ms: u64,
    /// The voters that did not respond to this coordinator.
    #[serde(default)]
    pub unreachable: Vec<String>,
    /// The address of the last leader that this coordinator knew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_leader: Option<String>,
}

impl StaleStateView {
    /// Says whose state this is and how old, without a final period.
    pub fn describe(&self) -> String {
        let age = TimeSpan::from_secs(self.age_ms / 1000);
        format!("coordinator {} has no quorum, and its last known state is {age} old", self.coordinator)
    }

    /// Says how to restore the quorum, without a final period.
    pub fn remedy(&self) -> String {
        let first = match self.unreachable.as_slice() {
            [] => "The other coordinators respond: check their logs and disks".to_owned(),
            names => format!("Start baton-coordinator on {}, or repair the network", names.join(", ")),
        };
        format!("{first}. If a majority is permanently lost, see docs/how-to/disaster-recovery.md")
    }

    /// The error for a caller that needs the current state.
    pub fn fault(&self) -> Fault {
        Fault::new(btn::NO_LEADER, format!("{}.", self.describe()), format!("{}.", self.remedy()))
    }
}
