//! Where timelines forked. A server can follow another on a later timeline only if its own log does not go beyond the
//! fork.

use std::collections::BTreeSet;

use super::Lsn;

/// The length of a log segment's file name. It begins with the digits of the timeline.
const SEGMENT: usize = 24;
const TIMELINE: usize = 8;

/// Where this timeline ended, by a later one's history file; `None` if it is not an ancestor.
pub fn left_at(history: &str, timeline: u32) -> Option<Lsn> {
    history.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let is_meant = words.next()?.parse() == Ok(timeline);
        words.next()?.parse().ok().filter(|_| is_meant)
    })
}

/// Whether this file of the log's folder is a segment.
pub fn is_segment(name: &str) -> bool {
    name.len() == SEGMENT
}

/// The newest timeline that a server is on, by the files of its log. A history file alone proves nothing: a standby
/// gets it from its upstream, which may then refuse the standby because their logs have diverged.
pub fn newest(files: &[String]) -> Option<u32> {
    let segments = files.iter().filter(|name| is_segment(name));
    let has_log: BTreeSet<u32> =
        segments.filter_map(|name| u32::from_str_radix(name.get(..TIMELINE)?, 16).ok()).collect();
    told(files).filter(|timeline| has_log.contains(timeline)).max()
}

/// All timelines for which it has a history file.
pub fn told(files: &[String]) -> impl Iterator<Item = u32> {
    files.iter().filter_map(|name| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_that_a_server_has_only_heard_of_is_not_its_own() {
        let files = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<String>>();
        let diverged = files(&["000000010000000000000003", "00000002.history", "archive_status"]);
        assert_eq!((newest(&diverged), told(&diverged).max()), (None, Some(2)));
        let follows = files(&["000000010000000000000003", "000000020000000000000003", "00000002.history"]);
        assert_eq!(newest(&follows), Some(2));
        // A promotion broke off before its history was written.
        assert_eq!(newest(&files(&["000000010000000000000003", "000000020000000000000003"])), None);
        assert_eq!(newest(&files(&["0000000A.history", "0000000A0000000000000003"])), Some(10));
    }

    #[test]
    fn a_timeline_was_left_where_the_file_says() {
        let history = "1\t0/3000158\tno recovery target specified\n\n2\t0/5000060\tno recovery target specified\n";
        assert_eq!(left_at(history, 1), Some(Lsn(0x300_0158)));
        assert_eq!(left_at(history, 2), Some(Lsn(0x500_0060)));
        assert_eq!((left_at(history, 3), left_at("", 1)), (None, None));
    }
}
