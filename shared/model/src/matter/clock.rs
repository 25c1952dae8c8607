//! Alerts for coordinators whose clock differs from the majority's.

use super::{Grade, Matter};
use crate::{time::Span, view::ClusterView};

pub(super) fn skewed(cluster: &ClusterView) -> impl Iterator<Item = Matter> {
    cluster.members.iter().filter_map(|member| {
        let skew_ms = member.clock_skew_ms?;
        let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
        let skew = Span::from_secs(skew_ms.unsigned_abs().saturating_add(500) / 1000);
        Some(Matter {
            key: format!("coordinators/clock/{}", member.name),
            grade: Grade::Warning,
            group: None,
            since: None,
            says: format!(
                "clock skew: coordinator {} is {skew} {direction} the cluster's time; check NTP on the coordinators",
                member.name
            ),
            command: None,
        })
    })
}
