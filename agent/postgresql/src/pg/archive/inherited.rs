//! Lists the files in `pg_wal` that a restore along the server's history needs from before its promotion.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    ops::Range,
};

use baton_agent_host::system::files::if_found;

use crate::postmaster::{LocalPgServer, switch_point};

pub(super) struct InheritedWal {
    /// The server's own timeline.
    pub timeline: u32,
    /// The segments of each earlier timeline in order, and then each earlier history file alone.
    pub series: Vec<Vec<String>>,
    /// The files of earlier timelines that are queued for the archiver, from when the server was last primary or from a
    /// rewind. Those of the promotion itself are left out.
    pub queued: Vec<String>,
    /// Each earlier timeline, with the numbers of the segments that were completed on it.
    ancestors: Vec<(u32, Range<u64>)>,
    segment_size: u64,
}

impl InheritedWal {
    pub fn list(server: &LocalPgServer, timeline: u32, segment_size: u64) -> io::Result<Self> {
        let directory = server.data.join("pg_wal");
        let history = if_found(fs::read_to_string(directory.join(format!("{timeline:08X}.history"))))?;
        let ancestors = parse_ancestors(&history.unwrap_or_default(), timeline, segment_size);
        let mut wal = Self { timeline, series: Vec::new(), queued: Vec::new(), ancestors, segment_size };
        let mut files = server.wal_files();
        files.retain(|file| timeline_of(file).is_some_and(|own| own < timeline));
        files.sort();
        for (ancestor, range) in &wal.ancestors {
            let is_inherited = |file: &&String| {
                let number = wal.segment_number(file).filter(|number| range.contains(number));
                // A recycled file has the name of a later segment, but the content of an old one.
                timeline_of(file) == Some(*ancestor)
                    && number.is_some_and(|number| {
                        read_start(File::open(directory.join(file))) == Some(number * segment_size)
                    })
            };
            wal.series.push(files.iter().filter(is_inherited).cloned().collect());
        }
        // A server keeps history files for ever. Older ones than its WAL were handled when that WAL was new.
        let first =
            wal.oldest_segment().and_then(|file| timeline_of(file)).or(wal.ancestors.last().map(|(parent, _)| *parent));
        let histories = files.iter().filter(|file| file.ends_with(".history") && timeline_of(file) >= first);
        wal.series.extend(histories.map(|file| vec![file.clone()]));
        let own_partial = wal.ancestors.last().map(|(parent, range)| wal.segment_name(*parent, range.end) + ".partial");
        files.retain(|file| {
            Some(file) != own_partial.as_ref() && directory.join(format!("archive_status/{file}.ready")).exists()
        });
        Ok(Self { queued: files, ..wal })
    }

    pub fn oldest_segment(&self) -> Option<&String> {
        self.series.iter().flatten().find(|file| self.segment_number(file).is_some())
    }

    /// The segment that a restore reads before this one.
    pub fn previous_segment(&self, file: &str) -> Option<String> {
        // A cluster's WAL begins with segment 1.
        let number = self.segment_number(file)?.checked_sub(1).filter(|number| *number > 0)?;
        let (timeline, _) = self.ancestors.iter().find(|(_, range)| range.contains(&number))?;
        Some(self.segment_name(*timeline, number))
    }

    fn segments_per_id(&self) -> u64 {
        (1 << 32) / self.segment_size
    }

    fn segment_name(&self, timeline: u32, number: u64) -> String {
        format!("{timeline:08X}{:08X}{:08X}", number / self.segments_per_id(), number % self.segments_per_id())
    }

    fn segment_number(&self, file: &str) -> Option<u64> {
        let part = |range: Range<usize>| u64::from_str_radix(file.get(range)?, 16).ok().filter(|_| file.len() == 24);
        Some(part(8..16)? * self.segments_per_id() + part(16..24)?)
    }
}

fn timeline_of(file: &str) -> Option<u32> {
    u32::from_str_radix(file.get(..8)?, 16).ok()
}

/// The segment in which a timeline ends belongs to the next timeline, which copies its beginning.
fn parse_ancestors(history: &str, timeline: u32, segment_size: u64) -> Vec<(u32, Range<u64>)> {
    let mut start = 0;
    let ends = (1..timeline).filter_map(|ancestor| Some((ancestor, switch_point(history, ancestor)?.0 / segment_size)));
    ends.map(|(ancestor, end)| (ancestor, std::mem::replace(&mut start, end)..end)).collect()
}

/// Returns the WAL position in the header of a segment's first page. A checkpoint may have removed the file.
fn read_start(file: io::Result<File>) -> Option<u64> {
    let mut header = [0; 16];
    file.ok()?.read_exact(&mut header).ok()?;
    Some(u64::from_ne_bytes(header[8..].try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_of_a_fork_belongs_to_the_later_timeline() {
        let segment_size = 16 << 20;
        let ancestors = parse_ancestors("1\t0/3000158\treason\n\n3\t1/2000000\treason\n", 4, segment_size);
        assert_eq!(ancestors, [(1, 0..3), (3, 3..0x102)]);
        let wal = InheritedWal { timeline: 4, series: Vec::new(), queued: Vec::new(), ancestors, segment_size };
        let previous = |file| wal.previous_segment(file);
        assert_eq!(previous("000000030000000000000003").as_deref(), Some("000000010000000000000002"));
        assert_eq!(previous("000000030000000100000000").as_deref(), Some("0000000300000000000000FF"));
        assert_eq!(previous("000000010000000000000001"), None);
    }
}
