//! Alerts for coordinators whose clock differs from the majority's.

use baton_model::time::TimeSpan;

use super::{Alert, AlertSeverity};
use crate::view::ClusterView;

pub(super) fn skewed(cluster: &ClusterView) -> impl Iterator<Item = Alert> {
    cluster.members.iter().filter_map(|member| {
        let skew_ms = member.clock_skew_ms?;
        let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
        let skew = TimeSpan::from_secs(skew_ms.unsigned_abs().saturating_add(500) / 1000);
        let message = format!(
            "clock skew: coordinator {} is {skew} {direction} the cluster's time; check NTP on the coordinators",
            member.name
        );
        Some(Alert::for_coordinators(&format!("clock/{}", member.name), AlertSeverity::Warning, message))
    })
}
