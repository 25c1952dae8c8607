//! The view of a scheduled run.

use baton_engine::state::ScheduledRun;
use baton_model::ids::GroupName;
use baton_status::view::ScheduledRunView;

pub fn view(group: &GroupName, booking: &ScheduledRun) -> ScheduledRunView {
    let ScheduledRun { at, by, runbook, to, missed, .. } = booking;
    ScheduledRunView {
        group: group.clone(),
        runbook: runbook.clone(),
        to: to.clone(),
        at: *at,
        by: by.clone(),
        drill: booking.drill.is_some(),
        missed: missed.clone(),
    }
}
