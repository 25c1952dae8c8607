//! Alerts about configuration drift from the primary, which would otherwise surface only after a failover.

use super::{Alert, AlertSeverity, remedy::status_command};
use crate::view::{ConfigDriftView, GroupView};

/// Maximum names listed per kind of difference; `baton status GROUP` shows all of them.
const NAMES_MAX: usize = 3;

pub(super) fn drift_alerts(group: &GroupView) -> impl Iterator<Item = Alert> {
    group.alike.iter().filter(|view| !view.only_told).map(|view| {
        let ConfigDriftView { name, host, with, since, unknown, .. } = view;
        let message = match unknown.is_empty() {
            true => format!("{host} differs from {with} in {name}: it {}", view.describe(NAMES_MAX)),
            false => format!("{name} of {host} {}", view.describe(NAMES_MAX)),
        };
        let alert = Alert::for_group(group, &format!("alike/{name}/{host}"), AlertSeverity::Warning, message);
        alert.with_since(Some(*since)).with_command(status_command(group))
    })
}
