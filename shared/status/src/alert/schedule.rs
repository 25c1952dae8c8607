//! Alerts about a scheduled run that did not start, since the operator who scheduled it may not be watching.

use super::{Alert, AlertSeverity};
use crate::view::GroupView;

pub(super) fn missed(group: &GroupView) -> Option<Alert> {
    let booking = group.booking.as_ref()?;
    let reason = booking.missed.as_ref()?;
    // Find out whether the missed run is the failback of a failover drill. A drill consists of a switchover and a
    // failback, and only the failback names a target member.
    let home = booking.to.as_ref().filter(|_| booking.drill);
    let drill_note =
        home.map_or_else(String::new, |_| format!("; after the drill, {} is still primary", group.primary));
    let message = format!(
        "{}, scheduled by {} for {}, did not start: {}{drill_note}",
        booking.runbook,
        booking.by.who,
        booking.at.utc(),
        reason.trim_end_matches('.')
    );
    let alert = Alert::for_group(group, "booking", AlertSeverity::Warning, message).with_since(Some(booking.at));
    Some(alert.with_command(match home {
        Some(home) => format!("baton plan {} {} --to {home}", group.name, booking.runbook),
        None => format!("baton schedule cancel {}", group.name),
    }))
}
