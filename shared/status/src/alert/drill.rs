//! Raises an alert when a failover drill is overdue: the primary role has not moved for longer than the group's
//! recovery objective allows.

use baton_model::plan::RunbookKind;

use super::{
    Alert, AlertSeverity,
    remedy::{plan_command, status_command},
};
use crate::view::GroupView;

pub(super) fn overdue(group: &GroupView) -> Option<Alert> {
    let due = group.drill_due.filter(|due| *due <= group.now)?;
    let every = group.objective.as_ref()?.drill_every?;
    let message =
        format!("a drill has been overdue since {}: the objective requires a role change every {every}", due.utc());
    let planned = group.runbooks.iter().filter(|runbook| runbook.transfers && runbook.kind == RunbookKind::Planned);
    let direction = planned.min_by_key(|runbook| runbook.name.as_str() != "switchover");
    let command = direction.map_or_else(|| status_command(group), |direction| plan_command(group, direction, None));
    Some(Alert::for_group(group, "drill", AlertSeverity::Warning, message).with_since(Some(due)).with_command(command))
}
