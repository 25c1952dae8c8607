//! Alerts about failing notification channels. They are reported through the other channels and by `baton status`.

use super::{Alert, AlertSeverity};
use crate::view::ClusterView;

pub(super) fn failing(cluster: &ClusterView) -> impl Iterator<Item = Alert> {
    cluster.mute.iter().map(|mute| Alert {
        key: format!("notices/{}", mute.channel),
        grade: AlertSeverity::Warning,
        group: None,
        since: Some(mute.since),
        says: format!("cannot deliver notifications to channel {}: {}", mute.channel, mute.why.trim_end_matches('.')),
        command: Some("baton notifications".to_owned()),
    })
}
