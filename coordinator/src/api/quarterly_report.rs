//! Builds the quarterly report.

use baton_model::{author::ChangeActor, ids::GroupName};
use baton_status::{quarter::CalendarQuarter, view::QuarterlyReportView};
use bytes::Bytes;
use tonic::Status;

use super::{errors::parse_name, operator::OperatorApi, views::document};
use crate::{
    authorization::{AuthorizationTarget, OperatorApiCall},
    blocking,
    state::definitions,
    views,
};

impl OperatorApi {
    /// Builds the quarterly report. `selection` is a quarter such as `2026-Q4`, optionally followed by the names of the
    /// groups to include.
    pub(super) async fn quarterly_report(&self, actor: &ChangeActor, selection: &str) -> Result<Bytes, Status> {
        let mut parts = selection.split(' ');
        let quarter: CalendarQuarter = parse_name(parts.next().unwrap_or_default())?;
        let mut groups: Vec<GroupName> = parts.map(parse_name).collect::<Result<_, _>>()?;
        for group in &groups {
            self.authorize(actor, OperatorApiCall::View, AuthorizationTarget::group(group))?;
            self.with_group(group, |_| Ok(()))?;
        }
        let (visibility, now) = (self.visible_groups(actor), self.proposer.now());
        if groups.is_empty() {
            let visible = |group: &&GroupName| visibility.contains(group);
            groups = self.log.with(|replica| replica.state.groups.keys().filter(visible).cloned().collect());
        }
        blocking::run_queued(|| {
            let line = |name: &GroupName| {
                let group = self.stored_group(name)?;
                let definition = definitions::group_of(&group).ok();
                let objective = definition.as_ref().and_then(|definition| definition.objective.as_ref());
                Some(views::quarter::group_report(name, &group, objective, quarter, now))
            };
            let groups = groups.iter().filter_map(line).collect();
            document(&QuarterlyReportView { quarter: quarter.to_string(), groups, now })
        })
        .await
    }
}
