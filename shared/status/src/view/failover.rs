//! A group's last automatic failover.

use baton_model::{
    data_loss::format_duration,
    ids::{MemberName, RunId},
    outage::Outage,
    time::Moment,
};
use serde::{Deserialize, Serialize};

use super::GroupView;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticFailoverView {
    pub run: RunId,
    pub from: MemberName,
    pub to: MemberName,
    /// The evidence that started it.
    pub cause: String,
    pub ended: Moment,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// Whether acknowledged commits may have been lost.
    pub may_have_lost_data: bool,
}

impl AutomaticFailoverView {
    pub fn describe(&self) -> String {
        let downtime = self.outage.and_then(|outage| Some(outage.to?.since(outage.from)));
        let downtime = downtime.map(|span| format!(", downtime at most {}", format_duration(span))).unwrap_or_default();
        let loss = if self.may_have_lost_data { "commits may be lost" } else { "no data loss" };
        format!("{} failed; automatic failover to {} ({}){downtime}, {loss}", self.from, self.to, self.run)
    }

    /// Whether the old primary has not rejoined since.
    pub fn is_unhealed(&self, group: &GroupView) -> bool {
        group.members.iter().any(|member| member.by.as_ref() == Some(&self.run))
    }
}
