//! Alerts for coordinators that are too far apart for their Raft timeouts.

use super::{Alert, AlertSeverity};
use crate::view::ClusterView;

pub(super) fn slow(cluster: &ClusterView) -> impl Iterator<Item = Alert> {
    cluster.members.iter().filter_map(|member| {
        let round_trip_ms = member.slow_round_trip_ms?;
        let election_ms = round_trip_ms.next_multiple_of(50) * 10;
        let message = format!(
            "round trips to coordinator {} take {round_trip_ms} ms, which can cause needless elections; under \
             [raft] on every coordinator, set election_min_ms = {election_ms} and election_max_ms = {}, and remove \
             heartbeat_ms; lengthen any lease first, so that it outlasts two elections",
            member.name,
            election_ms * 3 / 2
        );
        Some(Alert::for_coordinators(&format!("round-trip/{}", member.name), AlertSeverity::Warning, message))
    })
}
