//! The parts of a run's summary that say what started the run, and how far its role transfer has come.

use baton_model::{
    ids::{MemberName, StepId},
    outage::Outage,
    time::Moment,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunTriggerKind {
    Operator,
    Schedule,
    Drill,
    AutomaticFailover,
    AutomaticRepair,
    /// A kind from a newer coordinator.
    #[serde(other)]
    Other,
}

/// A run's role transfer, and the times of the phases before it. A time is absent until the run has reached it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoleTransferView {
    pub from: MemberName,
    pub to: MemberName,
    pub step: StepId,
    pub prechecks_ended: Option<Moment>,
    /// The start of the steps between the prechecks and the transfer, which usually stop the old primary.
    pub stop_began: Option<Moment>,
    pub stop_ended: Option<Moment>,
    /// When the role moved.
    pub at: Option<Moment>,
    pub outage: Option<Outage>,
}
