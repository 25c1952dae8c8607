//! Reads PostgreSQL timeline history. A standby can follow a server on a later timeline only if the standby's WAL does
//! not extend past the point where that timeline forked.

use std::collections::BTreeSet;

use super::Lsn;

/// Length of a WAL segment's file name, which begins with the timeline's digits.
const SEGMENT_NAME_LEN: usize = 24;
const TIMELINE_DIGITS: usize = 8;

/// Returns each ancestor in a history file with the LSN at which it ended, oldest first.
pub fn switch_points(history: &str) -> impl Iterator<Item = (u32, Lsn)> {
    history.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    })
}

/// Returns the LSN at which `timeline` ended, according to the history file of a later timeline. Returns `None` if
/// `timeline` is not an ancestor of that later timeline.
pub fn switch_point(history: &str, timeline: u32) -> Option<Lsn> {
    switch_points(history).find(|(ancestor, _)| *ancestor == timeline).map(|(_, end)| end)
}

/// Returns the ancestor timeline that contains the record ending at `end`, or `None` if the record is on the history
/// file's own timeline.
pub fn timeline_at(history: &str, end: Lsn) -> Option<u32> {
    switch_points(history).find(|(_, switch)| end <= *switch).map(|(ancestor, _)| ancestor)
}

/// Whether this file in `pg_wal` is a WAL segment.
pub fn is_segment(name: &str) -> bool {
    name.len() == SEGMENT_NAME_LEN
}

/// Returns the newest timeline that has both a history file and a WAL segment in `pg_wal`. A history file alone does
/// not prove that the server is on that timeline, because a standby fetches it even if its WAL has diverged from the
/// upstream's.
pub fn newest(files: &[String]) -> Option<u32> {
    let segments = files.iter().filter(|name| is_segment(name));
    let with_segments: BTreeSet<u32> =
        segments.filter_map(|name| u32::from_str_radix(name.get(..TIMELINE_DIGITS)?, 16).ok()).collect();
    timelines_with_history(files).filter(|timeline| with_segments.contains(timeline)).max()
}

/// All timelines that have a history file.
pub fn timelines_with_history(files: &[String]) -> impl Iterator<Item = u32> {
    files.iter().filter_map(|name| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeline_counts_only_if_history_file_and_wal_segment_exist() {
        let files = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<String>>();
        let diverged = files(&["000000010000000000000003", "00000002.history", "archive_status"]);
        assert_eq!((newest(&diverged), timelines_with_history(&diverged).max()), (None, Some(2)));
        let follows = files(&["000000010000000000000003", "000000020000000000000003", "00000002.history"]);
        assert_eq!(newest(&follows), Some(2));
        // Timeline 2 has a WAL segment but no history file, as after an interrupted promotion.
        assert_eq!(newest(&files(&["000000010000000000000003", "000000020000000000000003"])), None);
        assert_eq!(newest(&files(&["0000000A.history", "0000000A0000000000000003"])), Some(10));
    }

    #[test]
    fn timeline_switch_point_is_parsed_from_history_file() {
        let history = "1\t0/3000158\tno recovery target specified\n\n2\t0/5000060\tno recovery target specified\n";
        assert_eq!(switch_point(history, 1), Some(Lsn(0x300_0158)));
        assert_eq!(switch_point(history, 2), Some(Lsn(0x500_0060)));
        assert_eq!((switch_point(history, 3), switch_point("", 1)), (None, None));
        assert_eq!(
            [0x300_0158, 0x300_0160, 0x500_0068].map(|end| timeline_at(history, Lsn(end))),
            [Some(1), Some(2), None]
        );
    }
}
