//! Decides whether a server has WAL that its upstream lacks, and that no permit covers. This module does no I/O.

use baton_model::replication::ReplicationPosition;

use crate::postmaster::{Lsn, switch_points};

/// Stands for an end of WAL that cannot be read. Only a permit covers such WAL.
pub(super) const UNKNOWN_END: Lsn = Lsn(u64::MAX);

/// The WAL that a server has on one timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimelineSpan {
    pub timeline: u32,
    pub start: Lsn,
    pub end: Lsn,
}

/// All WAL that has led to a server's data, whether or not its files still exist.
pub(super) struct WalHistory {
    pub system: u64,
    spans: Vec<TimelineSpan>,
}

impl WalHistory {
    /// `history` is the history file of `timeline`, or of a descendant.
    pub fn new(system: u64, history: &str, timeline: u32, end: Lsn) -> Self {
        let ancestors = switch_points(history).filter(|(ancestor, _)| *ancestor < timeline);
        let mut spans: Vec<TimelineSpan> = Vec::new();
        for (timeline, end) in ancestors.chain([(timeline, end)]) {
            let start = spans.last().map_or(Lsn(0), |parent| parent.end);
            spans.push(TimelineSpan { timeline, start, end });
        }
        Self { system, spans }
    }
}

/// Returns the oldest WAL of `own` that may hold an acknowledged commit which `upstream` lacks.
pub(super) fn find_protected_wal(
    own: &WalHistory,
    upstream: &WalHistory,
    permits: &[ReplicationPosition],
) -> Option<TimelineSpan> {
    own.spans.iter().find_map(|span| {
        let shared =
            upstream.spans.iter().find(|other| own.system == upstream.system && other.timeline == span.timeline);
        let start = match shared {
            // Two promotions have taken the same number, and a permit concerns the one that the upstream descends from.
            Some(shared) if shared.start != span.start => return Some(*span),
            Some(shared) => shared.end,
            None => span.start,
        };

        let covers = |permit: &ReplicationPosition| {
            permit.system_id == own.system.to_string()
                && permit
                    .streams
                    .values()
                    .any(|after| after.timeline == u64::from(span.timeline) && after.offset <= start.0)
        };
        (span.end > start && !permits.iter().any(covers)).then_some(TimelineSpan { start, ..*span })
    })
}

#[cfg(test)]
mod tests {
    use baton_model::replication::StreamPosition;

    use super::*;

    /// Each pair is a timeline, and the offset at which the server's WAL on it ends.
    fn wal(system: u64, ends: &[(u32, u64)]) -> WalHistory {
        let history = Vec::from_iter(ends.iter().map(|(timeline, end)| format!("{timeline}\t{}\treason", Lsn(*end))));
        let (timeline, end) = ends[ends.len() - 1];
        WalHistory::new(system, &history.join("\n"), timeline, Lsn(end))
    }

    fn permit(&(timeline, offset): &(u64, u64)) -> ReplicationPosition {
        let streams = [("wal".to_owned(), StreamPosition { timeline, offset })].into();
        ReplicationPosition { system_id: "7".to_owned(), streams }
    }

    fn protected(own: &[(u32, u64)], upstream: &[(u32, u64)], permits: &[(u64, u64)]) -> Option<(u32, u64)> {
        let permits = Vec::from_iter(permits.iter().map(permit));
        find_protected_wal(&wal(7, own), &wal(7, upstream), &permits).map(|span| (span.timeline, span.start.0))
    }

    #[test]
    fn server_that_is_only_behind_needs_no_permit() {
        for own in [&[(1, 90)][..], &[(1, 100)], &[(1, 100), (2, 150)], &[(1, 100), (2, 200)]] {
            assert_eq!(protected(own, &[(1, 100), (2, 200)], &[]), None, "{own:?}");
        }
    }

    #[test]
    fn permit_covers_old_primary_after_any_number_of_failovers() {
        let (upstream, permits) = ([(1, 100), (2, 200), (4, 300)], [(1, 100), (2, 200), (3, 200)]);
        for own in [&[(1, 120)][..], &[(1, UNKNOWN_END.0)], &[(1, 100), (2, 250)], &[(1, 100), (2, 200), (3, 210)]] {
            assert_eq!(protected(own, &upstream, &permits), None, "{own:?}");
            assert!(protected(own, &upstream, &[]).is_some(), "{own:?}");
        }
    }

    #[test]
    fn standby_of_restored_primary_is_protected() {
        let permits = [(1, 100)];
        assert_eq!(protected(&[(1, 100), (2, 200)], &[(1, 100), (2, 150), (3, 900)], &permits), Some((2, 150)));
        assert_eq!(protected(&[(1, 100), (2, 200)], &[(1, 100), (2, 150)], &permits), Some((2, 150)));
        assert_eq!(protected(&[(1, 100), (2, 200)], &[(1, 100), (3, 900)], &permits), Some((2, 100)));
        assert_eq!(protected(&[(1, 120)], &[(1, 80), (3, 900)], &permits), Some((1, 80)), "before the failover");
    }

    #[test]
    fn timeline_of_promotion_by_hand_is_protected() {
        let (upstream, permits) = ([(1, 100), (2, 200), (3, 300)], [(1, 100), (2, 200)]);
        assert_eq!(protected(&[(1, 120), (4, 130)], &upstream, &permits), Some((4, 120)));
        assert_eq!(protected(&[(1, 90), (2, 130)], &upstream, &permits), Some((2, 90)), "the same number");
        assert_eq!(protected(&[(1, 210), (2, 230)], &upstream, &permits), Some((2, 210)), "the same number");
    }

    #[test]
    fn other_system_is_protected_as_a_whole() {
        let found = find_protected_wal(&wal(8, &[(1, 50)]), &wal(7, &[(1, 100)]), &[permit(&(1, 0))]);
        assert_eq!(found, Some(TimelineSpan { timeline: 1, start: Lsn(0), end: Lsn(50) }));
    }
}
